"""The checkpoints that a real run would save, from those of a short run and the trainer's rule."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from statistics import median

from gblend.runs.save_rule import least_work_s, steps_between_occasions
from gblend.schemas.steps import StepStage

KEPT_CHECKPOINTS = 2
"""A run keeps these while it writes the next, or its model."""

SaveKind = tuple[StepStage, bool]
"""The stage, and whether the model of the run has taken a step, so that its optimizer has a state."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Save:
    """One checkpoint."""

    seconds: float
    size_bytes: int


@dataclass(kw_only=True)
class SaveCounter:
    """Follows a run through its stages, as its `gblend.runs.saver.RunSaver` would."""

    tried: Mapping[SaveKind, Sequence[Save]]
    checkpoint_every: int | None
    saves: list[Save] = field(default_factory=list)
    work_s: float = 0.0
    """The time since the last save."""
    _saves_s: dict[StepStage, list[float]] = field(default_factory=lambda: defaultdict(list))
    _has_stepped: bool = False

    def train_epoch(self, stage: StepStage, *, steps: int, seconds: float) -> None:
        """Count the saves between the steps of an epoch."""
        self._has_stepped |= stage == "epochs"
        every_steps = steps_between_occasions(self.checkpoint_every)
        occasions = steps // every_steps if every_steps else 0
        interval_s = seconds * every_steps / steps
        for _ in range(occasions):
            self.work_s += interval_s
            self.save_if_worthwhile(stage)
        self.work_s += seconds - occasions * interval_s

    def save_if_worthwhile(self, stage: StepStage) -> None:
        """Count an optional save."""
        if self.work_s >= least_work_s(self.checkpoint_every, self._saves_s[stage]):
            self.save(stage)

    def save(self, stage: StepStage) -> None:
        """Count a save."""
        tried = self.tried.get((stage, self._has_stepped)) or self.tried[stage, not self._has_stepped]
        seconds = median(each.seconds for each in tried)
        self.saves.append(Save(seconds=seconds, size_bytes=max(each.size_bytes for each in tried)))
        self._saves_s[stage].append(seconds)
        self.work_s = 0.0


def peak_bytes(sizes_bytes: Sequence[int]) -> int:
    """Return the most storage that these checkpoints take at a time.

    >>> peak_bytes([5, 1, 2, 6, 2, 2])
    10
    """
    return max(sum(sizes_bytes[at : at + KEPT_CHECKPOINTS + 1]) for at in range(len(sizes_bytes)))
