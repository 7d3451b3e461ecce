"""Counts the steps of a run, makes a record of every few, and divides the time of the run among its activities."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace

from gblend.schemas.steps import ACTIVITIES, StepRecord, StepStage
from gblend.training.step_summary import summarize_steps
from gblend.training.step_trace import StepTrace
from gblend.training.train_state import TrainState


@dataclass(kw_only=True)
class StepMonitor:
    """On several workers, all of them call its methods together."""

    every: int
    """Steps in a record. The last one of a stage may have fewer."""
    micro_batches: int
    steps: int = 0
    """Finished steps of all stages."""
    seconds: dict[str, float] = field(default_factory=lambda: dict.fromkeys(ACTIVITIES, 0.0))
    after_record: Callable[[StepRecord], object] | None = None
    _traces: list[StepTrace] = field(default_factory=list)
    _trained: tuple[TrainState, StepStage] | None = None
    _activities: list[str] = field(default_factory=list)
    _since_s: float = 0.0

    @contextmanager
    def timing(self, activity: str) -> Iterator[None]:
        """Count the time of a block for an activity, without that of such blocks within it."""
        self._count_time()
        self._activities.append(activity)
        try:
            yield
        finally:
            self._count_time()
            self._activities.pop()

    def count_step(self, state: TrainState, stage: StepStage) -> StepRecord | None:
        """Count the last step of a state, and return a record if one is due."""
        assert state.last_step is not None
        if self._trained is not None and self._trained[0] is not state:
            self.record()
        self.steps, self._trained = self.steps + 1, (state, stage)
        self._traces.append(state.last_step)
        return self.record() if len(self._traces) >= self.every else None

    def end_probes(self) -> None:
        """Record the last steps of probes, so that their models are freed."""
        if self._trained is not None and self._trained[1] == "probes":
            self.record()

    def record(self) -> StepRecord | None:
        """Make the record of the steps since the last one, if there are any."""
        if self._trained is None:
            return None
        (state, stage), traces = self._trained, self._traces
        self._trained, self._traces = None, []
        record = summarize_steps(traces, state.learners, step=self.steps, stage=stage, micro_batches=self.micro_batches)
        self._count_time()
        if stage != "probes":
            waiting_s = record.waiting_fraction * sum(each.clips for each in traces) / record.clips_per_s
            self.seconds["waiting"] += waiting_s
            self.seconds["steps"] -= waiting_s
        record = replace(record, seconds=dict(self.seconds))
        if self.after_record is not None:
            self.after_record(record)
        return record

    def _count_time(self) -> None:
        now_s = time.monotonic()
        if self._activities:
            self.seconds[self._activities[-1]] += now_s - self._since_s
        self._since_s = now_s
