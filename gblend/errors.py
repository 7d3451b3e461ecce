"""The exceptions of gblend. The message of each is one line for the user.

    GblendError
        InputError      a setting, a path, the data or custom code cannot be used; also a ``ValueError``
        StoreError      a disk or an object store cannot be read or written; also an ``OSError``
        ClusterError    a Ray cluster cannot be started or reached; also a ``ConnectionError``
        JobError        work has started and failed; the same call continues it

Errors of the operating system, such as ``FileNotFoundError``, keep their type.
"""

from collections.abc import Sequence
from typing import Self


class GblendError(Exception):
    """Base class of the exceptions of gblend."""


class InputError(GblendError, ValueError):
    """A setting, a path, the data or custom code cannot be used. The message has the value and the remedy."""

    settings: tuple[str, ...] = ()
    origins: tuple[str, ...] = ()

    def about(self, *settings: str) -> Self:
        """Name the settings that cause this error, so that its message can tell where their values come from."""
        self.settings = settings
        return self

    def __str__(self) -> str:
        return self._message() + (f" ({'; '.join(self.origins)})" if self.origins else "")

    def _message(self) -> str:
        return super().__str__()


class StoreError(GblendError, OSError):
    """A disk or an object store cannot be read or written. The message has the URL and the remedy."""


class ClusterError(GblendError, ConnectionError):
    """A Ray cluster cannot be started or reached."""


class JobError(GblendError):
    """Work has started and failed. What is finished is kept, and the same call continues the rest."""


def shorten(names: Sequence[str]) -> str:
    """Return the first names as text, and how many follow."""
    return ", ".join(names[:5]) + (f" and {len(names) - 5} more" if len(names) > 5 else "")
