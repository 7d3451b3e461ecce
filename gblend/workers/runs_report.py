"""What the driver shows of its runs: their progress together, and a line for each that has ended."""

import logging
import math
import threading
from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from gblend.process.durations import Report
from gblend.runs.plan import Plan
from gblend.runs.progress import with_label
from gblend.schemas.heads import heads_by_task
from gblend.schemas.run import RunResult
from gblend.scoring.head_metrics import metric_text
from gblend.workers.restarts import TaskError
from gblend.workers.worker import TrainRun

logger = logging.getLogger(__name__)


NAMED_RUNS = 2
"""Number of runs that the progress line names.
The other runs are only counted."""


@dataclass(kw_only=True)
class RunsReport:
    """Collects the reports of all workers, which may come from several threads."""

    runs: Sequence[TrainRun]
    report: Report
    finished: int = 0
    _ended_epochs: float = 0.0
    _current: dict[int, tuple[float, str]] = field(default_factory=dict)
    _lock: threading.Lock = field(default_factory=threading.Lock)

    def update(self, index: int, share: float, note: str) -> None:
        """Show the progress of all runs after the progress of one run has changed."""
        with self._lock:
            self._current[index] = share, note
            self._show()

    def finish(self, index: int, result: RunResult) -> None:
        """Show the scores of a finished run."""
        with self._lock:
            self.finished += 1
            logger.info(f"[{self.finished}/{len(self.runs)}] {planned_result_text(self.runs[index].plan, result)}")
            self._end(index)

    def fail(self, index: int, reason: TaskError) -> None:
        """Explain why a run has failed."""
        with self._lock:
            if len(self.runs) > 1:  # Otherwise the error follows at once.
                logger.warning(f"{self.runs[index].title} failed: {reason}")
            self._end(index)

    def _end(self, index: int) -> None:
        self._current.pop(index, None)
        self._ended_epochs += self.runs[index].epochs
        self._show()

    def _show(self) -> None:
        current = [*self._current.items()]
        done = self._ended_epochs + sum(self.runs[index].epochs * share for index, (share, _) in current)
        if len(current) == 1:
            note = current[0][1][1]
        else:
            others = len(current) - NAMED_RUNS
            note = ", ".join(self.runs[index].title for index, _ in current[:NAMED_RUNS])
            note += f" and {others} more" if others > 0 else ""
        total = sum(run.epochs for run in self.runs)
        self.report(done / total if total else 1.0, note)  # An ensemble takes no time.


def planned_result_text(plan: Plan, result: RunResult) -> str:
    """Return `result_text` with the label of a plan, and its name for the method."""
    return with_label(plan.label, result_text(replace(result, method=plan.shown_method(result.method))))


def result_text(result: RunResult) -> str:
    """Return one line with the scores of a finished run."""
    run = f"{result.method} seed {result.seed}{f' ({result.fold})' if result.fold else ''}"
    by_split = {split: score for split in result.scores if (score := result.primary_score(split)) is not None}
    if not by_split:
        return f"{run}: not scored, {result.seconds:.0f} s"
    heads = [score for of_split in result.scores.values() for score in of_split.values() if score.count]
    if heads and not any(math.isfinite(score.loss_nats) for score in heads):
        return f"{run}: it has diverged, {result.seconds:.0f} s"
    metric = metric_text(next(iter(by_split.values())).metric)
    others = {split: f" {text}" for split, score in by_split.items() if (text := metric_text(score.metric)) != metric}
    scores = ", ".join(f"{split}{others.get(split, '')} {score.value:.3f}" for split, score in by_split.items())
    together = " of all tasks together" if len(heads_by_task(result.heads)) > 1 else ""
    kept = "" if result.kept_epoch is None else f", epoch {result.kept_epoch} of {result.epochs}"
    return f"{run}: {result.primary} {metric}{together} {scores}{kept}, {result.seconds:.0f} s"
