"""A copy of a command's log in its output directory, because Ray's own copy goes with the cluster.

Lines wait in memory until the job has checked its output and has work to do (`save_log`). So a job that is refused,
or finds all work done, changes no directory. Then a thread appends them, so that no line waits for a store.
"""

import os
import sys
import threading
import time
import traceback
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager

from gblend.process.termination import is_stop_requested
from gblend.storage.urls import without_secrets

LOG_FILE = "job.log"

WAITING_LINES = 10_000
"""Number of lines that are buffered until there is a directory.
A job without a directory may print millions."""

LOCAL_EVERY_S, REMOTE_EVERY_S = 1.0, 20.0
"""Time between two writes. Object stores cannot append, so each write moves the whole file."""

CLOSE_S, CLOSE_AFTER_SIGTERM_S = 20.0, 3.0
"""Timeout of the last write.
A store whose outage has ended the job would take minutes to fail again."""


class JobLog:
    """The lines of this process that are not saved yet."""

    def __init__(self) -> None:
        self._lines = deque[tuple[float, str]](maxlen=WAITING_LINES)
        self._lock, self._closed = threading.Lock(), threading.Event()
        self._writer: threading.Thread | None = None

    def add(self, text: str) -> None:
        """Add a message with the present time."""
        with self._lock:
            self._lines.append((time.time(), text))

    def save_to(self, path: str) -> None:
        """Append all lines to a file from now on, unless the log has a file already."""
        with self._lock:
            if self._writer is None:
                self._lines = deque(self._lines)
                self._writer = threading.Thread(target=self._write, args=(path,), daemon=True)
                self._writer.start()

    def close(self) -> None:
        """Write the remaining lines."""
        self._closed.set()
        if self._writer is not None:
            self._writer.join(CLOSE_AFTER_SIGTERM_S if is_stop_requested() else CLOSE_S)

    def _write(self, path: str) -> None:
        from gblend.storage.files import Store  # Not at the top, so that `gblend --help` responds at once.

        store, has_warned, has_saved, is_last = Store(path), False, False, False
        while not is_last:
            is_last = self._closed.is_set()
            with self._lock:
                lines = list(self._lines)
            try:
                if lines:
                    text = without_secrets("".join(_entry(*line) for line in lines), os.environ)
                    if store.is_local and not has_saved:
                        # A job that fails at once removes its empty directory before this thread has written.
                        os.makedirs(os.path.dirname(store.path("")), exist_ok=True)
                    store.append("", text.encode(errors="backslashreplace"))
                    has_saved = True
            except OSError as error:  # The work goes on without its log.
                if not has_warned:
                    print(f"warning: the log is not saved in {store.url}: {error}", file=sys.stderr, flush=True)
                has_warned = True
            else:
                with self._lock:
                    for _ in lines:
                        self._lines.popleft()
            self._closed.wait(LOCAL_EVERY_S if store.is_local else REMOTE_EVERY_S)


def _entry(time_s: float, text: str) -> str:
    """Prefix a message with its time.

    A multi-line message begins below the time, so that a table stays aligned.
    """
    stamp = time.strftime("%Y-%m-%d %H:%M:%S%z", time.localtime(time_s))
    return f"{stamp}\n{text.strip(chr(10))}\n" if "\n" in text else f"{stamp} {text}\n"


_log: JobLog | None = None


@contextmanager
def keeping_log(command: str) -> Iterator[None]:
    """Collect the lines of a command during a ``with`` block, and the traceback that may end it."""
    global _log
    _log = log = JobLog()
    log.add(f"$ {command}")
    try:
        yield
    except Exception:
        log.add(traceback.format_exc())
        raise
    finally:
        _log = None
        log.close()


def add_to_log(text: str) -> None:
    """Add a message to the log of the running command, if there is one."""
    if (log := _log) is not None:
        log.add(text)


def save_log(name: str = LOG_FILE) -> None:
    """Begin to save the log of the running command, in the first directory that the command has claimed."""
    from gblend.storage.outputs import held_claims  # Not at the top, so that `gblend --help` responds at once.

    if _log is not None and (claims := held_claims()):
        _log.save_to(f"{claims[0].rpartition('/')[0]}/{name}")
