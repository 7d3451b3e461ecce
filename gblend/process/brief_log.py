"""The brief output of the demo's jobs. Whatever they do not print is still in their log files."""

import logging
import os
from collections import Counter

from gblend.process.logs import COUNTS, ENGINE, SUMMARY

BRIEF_VARIABLE = "GBLEND_BRIEF_LOG"
"""Environment variable that the demo sets for its cluster, so that it need not add a flag to the commands it shows."""


def is_brief() -> bool:
    """Tell whether this process is a job of the demo."""
    return BRIEF_VARIABLE in os.environ


class BriefFilter(logging.Filter):
    """Keeps a job's warnings, its summary, its own engine, and a few lines on its progress."""

    def __init__(self) -> None:
        super().__init__()
        self._seen = Counter[str]()

    def filter(self, record: logging.LogRecord) -> bool:
        """Tell whether to print a record."""
        if record.levelno >= logging.WARNING or record.name == SUMMARY:
            return True
        self._seen[record.name] += 1
        number = self._seen[record.name]
        if record.name == COUNTS:
            return number.bit_count() == 1  # The 1st, 2nd, 4th, 8th...: a slow machine prints hardly more.
        return record.name == ENGINE and number == 1
