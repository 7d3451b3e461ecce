"""The log of gblend: the logger ``gblend`` and its children.

The library prints nothing. ``logging.basicConfig(level=logging.INFO)`` shows the lines that the commands print.
"""

import logging
import math
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext

LOGGER = logging.getLogger("gblend")

PROGRESS = "gblend.progress"
"""Name of the logger for lines on the progress of work. The commands print them to standard error."""

EPOCHS = "gblend.progress.epochs"
"""Name of the logger for the scores after each epoch. They count as progress."""

COUNTS = "gblend.progress.counts"
"""Name of the logger for the lines that replace a progress bar."""

ENGINE = "gblend.progress.engine"
"""Name of the logger for the engine that runs a job."""

SUMMARY = "gblend.summary"
"""Name of the logger for the lines that sum up what a job has made."""

RELAYED = "gblend.relayed"
"""Name of the logger for the output of another job, which has its times already."""

RESULT = "gblend.result"
"""Name of the logger for warnings that the commands print as a part of their result, and so not from the log."""

RUN_NOTES = "gblend.notes"
"""Name of the logger for caveats about the scores of a run.
The run's result and report have the same notes."""


@contextmanager
def muted(name: str, *, below: float = math.inf) -> Iterator[None]:
    """Drop a logger's records below a level during a ``with`` block, also those that workers forward."""

    def is_kept(record: logging.LogRecord) -> bool:
        return record.levelno >= below

    logging.getLogger(name).addFilter(is_kept)
    try:
        yield
    finally:
        logging.getLogger(name).removeFilter(is_kept)


def log_engine(job: str, engine: str) -> None:
    """Log the engine that runs a job.

    The line counts as progress, because programs read the output of some jobs.
    """
    logging.getLogger(ENGINE).info(f"engine of {job}: {engine}")


class CallbackHandler(logging.Handler):
    """Passes every record to a function. Unlike in other handlers, an error of that function is raised."""

    def __init__(self, callback: Callable[[logging.LogRecord], object]) -> None:
        super().__init__()
        self._callback = callback

    def emit(self, record: logging.LogRecord) -> None:
        """Call the function."""
        self._callback(record)


@contextmanager
def handle_log(callback: Callable[[logging.LogRecord], object], *, level: int = logging.INFO) -> Iterator[None]:
    """Pass the log to a function, and to no other handler, during a ``with`` block."""
    handlers, former_level, propagate = LOGGER.handlers, LOGGER.level, LOGGER.propagate
    LOGGER.handlers, LOGGER.propagate = [CallbackHandler(callback)], False
    LOGGER.setLevel(level)
    try:
        yield
    finally:
        LOGGER.handlers, LOGGER.propagate = handlers, propagate
        LOGGER.setLevel(former_level)


def redirect_log(write: Callable[[str], object] | None) -> AbstractContextManager[None]:
    """Pass every line of the log to a function during a ``with`` block. None changes nothing.

    >>> with redirect_log(print):
    ...     logging.getLogger("gblend.runs").info("one line")
    one line
    """
    return nullcontext() if write is None else handle_log(lambda record: write(record.getMessage()))
