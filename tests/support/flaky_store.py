"""A remote store whose requests fail regularly."""

import threading
from collections.abc import Callable

import pytest
from fsspec.implementations.memory import MemoryFileSystem

METHODS = ("cat_file", "info", "ls", "open", "pipe_file", "mv", "rm")
SECRET = "http://10.0.0.1/?key=AKIAKEY"


class ClientError(Exception):
    """An error as clients raise it: it is no `OSError`, and its message contains the endpoint."""


class Flaky:
    """Makes fsspec's memory file system a remote store whose requests fail regularly."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.period = 0  # Every third request fails with 3, all with 1, none with 0.
        self.error, self.requests, self.waits_s = ClientError(SECRET), 0, []
        for name in METHODS:  # The class is changed, because every thread has a file system of its own.
            monkeypatch.setattr(MemoryFileSystem, name, self._of(getattr(MemoryFileSystem, name)))
        monkeypatch.setattr("time.sleep", self.waits_s.append)
        self._inside = threading.local()

    def _of(self, method: Callable) -> Callable:
        def call(*args: object, **kwargs: object) -> object:
            if getattr(self._inside, "on", False):  # The methods call each other.
                return method(*args, **kwargs)
            self.requests += 1
            if self.period and self.requests % self.period == 0:
                raise self.error
            self._inside.on = True
            try:
                return method(*args, **kwargs)
            finally:
                self._inside.on = False

        return call
