"""How much of its time a search has used."""

import logging
import math
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

from gblend.storage.documents import read_optional, write_json

logger = logging.getLogger(__name__)

BUDGET_FILE = "budget.json"

RECORD_EVERY_S = 60.0


class Budget:
    """The time of all starts of a search together. So a job that is submitted again gets no new time by that."""

    def __init__(self, out: str, *, samples: int, limit_s: float | None = None) -> None:
        self._out, self._samples = out, samples
        self._started_s = time.monotonic() - read_optional(f"{out}/{BUDGET_FILE}").get("seconds", 0.0)
        self.deadline_s = None if limit_s is None else self._started_s + limit_s
        """When the time is over, on the monotonic clock."""
        self.reserved_s = 0.0
        """What the trials leave for the race. Without one, none of them could win."""

    @property
    def used_s(self) -> float:
        """Time so far."""
        return time.monotonic() - self._started_s

    @property
    def left_s(self) -> float:
        """Time until the limit; infinite without one."""
        return math.inf if self.deadline_s is None else max(self.deadline_s - time.monotonic(), 0.0)

    @property
    def is_over(self) -> bool:
        """Whether there is no time left."""
        return self.deadline_s is not None and time.monotonic() >= self.deadline_s

    @property
    def is_over_for_trials(self) -> bool:
        """Whether no more than `reserved_s` is left."""
        return self.deadline_s is not None and time.monotonic() >= self.deadline_s - self.reserved_s

    @contextmanager
    def recorded(self) -> Iterator[None]:
        """Keep ``budget.json`` up to date during a ``with`` block, because the driver may be killed at any time."""
        ended = threading.Event()

        def write() -> None:
            try:
                write_json(f"{self._out}/{BUDGET_FILE}", {"trials": self._samples, "seconds": self.used_s})
            except OSError as error:  # It must not hide the error with which the same fault ends the search.
                logger.warning(f"warning: the time of the search is not recorded: {error}")

        def keep_writing() -> None:
            while not ended.wait(RECORD_EVERY_S):
                write()

        write()
        thread = threading.Thread(target=keep_writing, daemon=True)
        thread.start()
        try:
            yield
        finally:
            ended.set()
            thread.join()
            write()


def planned_trials(out: str) -> int:
    """Return the number of trials that the last start of a search asked for; 0 for one of an earlier release."""
    return read_optional(f"{out}/{BUDGET_FILE}").get("trials", 0)
