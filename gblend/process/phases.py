"""Names for the phases of a run. Only a dry run records them; otherwise `phase` does nothing."""

from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field

PhasePath = tuple[str, ...]
"""The name of a phase, after those of the phases around it."""


@dataclass(kw_only=True)
class PhaseLog:
    """The times of the phases of one run, and where it has failed."""

    clock: Callable[[], float]
    announce: Callable[[PhasePath], object]
    """Called when a phase begins, and when it continues after an inner one."""
    seconds: dict[PhasePath, list[float]] = field(default_factory=lambda: defaultdict(list))
    """The duration of every occurrence of a phase, with its inner phases."""
    path: PhasePath = ()
    """The present phase. An exception leaves it as it is."""

    @contextmanager
    def recording(self) -> Iterator[None]:
        """Record the phases of this thread during a ``with`` block."""
        token = _log.set(self)
        try:
            yield
        finally:
            _log.reset(token)


_log: ContextVar[PhaseLog | None] = ContextVar("phase_log", default=None)


@contextmanager
def phase(name: str) -> Iterator[None]:
    """Mark a block as a phase."""
    log = _log.get()
    if log is None:
        yield
        return
    path = (*log.path, name)
    started_s = log.clock()
    log.path = path
    log.announce(path)
    yield
    log.seconds[path].append(log.clock() - started_s)
    log.path = path[:-1]
    log.announce(log.path)
