"""Where the records of steps go, on worker 0: ``steps.jsonl``, the trackers, and a warning of an idle GPU."""

import logging
import statistics
from collections.abc import Mapping, Sequence
from dataclasses import replace

from gblend.config import ComputeConfig
from gblend.process.durations import Timer
from gblend.runs.tracking.loggers import RunLog
from gblend.schemas.steps import STEPS_FILE, StepRecord, step_record
from gblend.storage.documents import read_lines, to_json, write_lines

logger = logging.getLogger(__name__)

WRITE_EVERY_S, PAUSE_PER_RECORD_S = 10.0, 0.02
"""Least time between two writes. A store cannot append, so a long file is written less often."""

MAX_WAITING_FRACTION, JUDGED_RECORDS = 0.2, 5
"""A GPU counts as idle by the median of this many records. Single ones include the start of the loaders."""


def read_steps(directory: str) -> list[StepRecord]:
    """Read the records of a run. Earlier releases wrote none, and a damaged log must not cost the run."""
    try:
        return [step_record(line) for line in read_lines(f"{directory}/{STEPS_FILE}")]
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        logger.warning(f"note: {directory}/{STEPS_FILE} is damaged ({error}), so its curves are left out")
        return []


class StepLog:
    """The records of one run."""

    def __init__(self, directory: str, *, steps: int, trackers: RunLog, compute: ComputeConfig, title: str) -> None:
        """Open the log of a run that resumes after this number of steps. It repeats the later ones."""
        self._path, self._trackers, self._compute, self._title = f"{directory}/{STEPS_FILE}", trackers, compute, title
        self._records = [record for record in read_steps(directory) if record.step <= steps] if steps else []
        self._lines = [to_json(record) for record in self._records]
        self._earlier, self._has_warned = len(self._records), False
        self._timer = Timer(every_s=0.0)
        trackers.steps = self._records

    def add(self, record: StepRecord) -> None:
        """Log a record."""
        self._records.append(record)
        self._lines.append(to_json(record))
        if not self._has_warned and (advice := waiting_advice(self._records[self._earlier :], self._compute)):
            self._has_warned = True
            logger.warning(f"warning: {self._title}: {advice}")
        if self._timer.is_due():
            self._timer.every_s = max(WRITE_EVERY_S, PAUSE_PER_RECORD_S * len(self._lines))
            write_lines(self._path, self._lines)
            self._trackers.write()

    def close(self, seconds: Mapping[str, float]) -> None:
        """Write all records. The last one gets the final times of the run."""
        if self._records:
            write_lines(self._path, [*self._lines[:-1], replace(self._records[-1], seconds=dict(seconds))])


def waiting_advice(records: Sequence[StepRecord], compute: ComputeConfig) -> str:
    """Name the flag that helps if a GPU has lately waited for data; empty if it has not."""
    if len(records) < JUDGED_RECORDS or records[-1].gpu_memory_bytes is None:
        return ""
    fraction = statistics.median(record.waiting_fraction for record in records[-JUDGED_RECORDS:])
    if fraction <= MAX_WAITING_FRACTION:
        return ""
    loaders = max(3, 2 * compute.loader_processes)
    remedy = (
        f"if the GPU nodes have free cores, use --loader-processes {loaders} --cpus-per-worker {loaders + 1}, and else "
        "--ingest ray with CPU nodes; the repeated command continues the run"
    )
    if compute.ingest == "ray":
        remedy = "add CPU nodes for --ingest ray"
    return f"a GPU waits for data {100 * fraction:.0f} % of the time; {remedy}"
