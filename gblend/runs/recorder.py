"""The logs that worker 0 writes while a run trains: its history and estimates, the trackers, and progress lines."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

from gblend.runs.progress import ProgressReporter
from gblend.runs.run_state import RunState
from gblend.runs.step_log import StepLog
from gblend.runs.tracking.curves import Record
from gblend.runs.tracking.loggers import RunLog
from gblend.schemas.run import HISTORY_FILE, WEIGHTS_FILE, EpochRecord, EstimateRecord
from gblend.schemas.steps import StepRecord
from gblend.storage.documents import to_json, write_lines


@dataclass(frozen=True, kw_only=True)
class RunRecorder:
    """The logs of one run."""

    directory: str
    trackers: RunLog
    steps: StepLog
    progress: ProgressReporter
    _history: list[dict[str, Any]] = field(default_factory=list)
    _estimates: list[dict[str, Any]] = field(default_factory=list)
    """History and estimates as JSON.
    Converting all records again after each new record would dominate short epochs."""

    @contextmanager
    def recording(self, run: RunState) -> Iterator[None]:
        """Write the records that a resumed run has, and close the log of steps after the block."""
        # In the order in which they were made: an estimate comes after the epoch from which it holds.
        self.write(*sorted([*run.history, *run.estimates], key=lambda record: record.epoch))
        try:
            yield
        finally:
            if not isinstance(sys.exception(), OSError):  # A store that has failed would take long to fail again.
                self.steps.close(run.monitor.seconds)

    def write(self, *records: Record) -> None:
        """Add records of epochs and estimates, and send the trackers the records that they lack."""
        if lines := [to_json(record) for record in records if isinstance(record, EpochRecord)]:
            optional = ("val", "values", "guessing")
            self._history.extend({k: v for k, v in line.items() if v or k not in optional} for line in lines)
            write_lines(f"{self.directory}/{HISTORY_FILE}", self._history)
        if estimates := [to_json(record) for record in records if isinstance(record, EstimateRecord)]:
            self._estimates.extend(estimates)
            write_lines(f"{self.directory}/{WEIGHTS_FILE}", self._estimates)
        self.trackers.write(*records)

    def add_steps(self, record: StepRecord) -> None:
        """Add a record of some steps."""
        self.progress.show(record)
        self.steps.add(record)
