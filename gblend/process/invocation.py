"""The command that has called the library, which reports and schedules cite. It is empty in a script or a notebook."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, replace


@dataclass(frozen=True, kw_only=True, slots=True)
class Invocation:
    """What a job tells the library about itself."""

    command: str = ""
    """The running command, as a user would type it."""
    example_file: str = ""
    """A media file to name in the command that tries a model. Empty: a placeholder."""


_NONE = Invocation()
_current = ContextVar("invocation", default=_NONE)

current_invocation = _current.get


@contextmanager
def invoked_as(**changes: str) -> Iterator[None]:
    """Change fields of the current `Invocation` during a ``with`` block."""
    token = _current.set(replace(_current.get(), **changes))
    try:
        yield
    finally:
        _current.reset(token)
