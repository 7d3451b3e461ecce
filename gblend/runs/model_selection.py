"""Model selection: the epoch whose model a run stores. It follows from the settings and the history alone."""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

from gblend.config import TrainConfig
from gblend.methods import Method
from gblend.runs.upgrades import with_one_metric
from gblend.schemas.run import EpochRecord
from gblend.scoring.compared_by import measured_by


@dataclass(frozen=True, kw_only=True, slots=True)
class ModelSelection:
    """The rule of one run."""

    config: TrainConfig
    method: Method
    has_val: bool

    @property
    def has_fitted_start(self) -> bool:
        """Whether the model of epoch 0 has fitted heads, and so counts like that of any other epoch."""
        return self.config.model.has_fitted_start and not self.method.has_solver

    @property
    def keep_epoch_0(self) -> Literal["if-better", "never", "always"]:
        """When the run ends with the model of epoch 0."""
        return self.config.keep_epoch_0 if self.has_fitted_start else "never"

    @property
    def rule(self) -> Literal["first", "best", "first-or-last", "last"]:
        """Which epoch the run keeps. The first is epoch 0."""
        if self.keep_epoch_0 == "always":
            return "first"
        if self.config.patience > 0 or self.method.keeps_best_epoch:
            return "best"
        return "first-or-last" if self.keep_epoch_0 == "if-better" and self.has_val else "last"

    def is_candidate(self, epoch: int) -> bool:
        """Return whether the run calls `epoch_to_keep` after this epoch."""
        return {
            "first": epoch == 0,
            "best": epoch > 0 or self.keep_epoch_0 == "if-better",
            "first-or-last": epoch in (0, self.config.epochs),
            "last": False,
        }[self.rule]

    def scores_val(self, epoch: int) -> bool:
        """Return whether the record of this epoch gets a score on val."""
        if self.config.patience > 0:
            return epoch > 0 or self.has_fitted_start
        return self.rule == "first-or-last" and self.is_candidate(epoch)

    def epoch_to_keep(self, history: Sequence[EpochRecord]) -> int | None:
        """Return the best candidate so far; None if the run ends with its current model, and needs no copy."""
        if self.rule == "best":
            return best_epoch(history, first_epoch=0 if self.is_candidate(0) else 1)
        return 0 if len(history) == 1 or _is_worse(history[-1], than=history[0]) else None


def _is_worse(last: EpochRecord, *, than: EpochRecord) -> bool:
    """Compare the metrics on val. Unlike in `best_epoch`, a tie goes to the trained model."""
    assert than.val is not None
    assert last.val is not None
    first = measured_by(than.val, last.val.metric)  # A stopped run may continue with another ``measure_by``.
    return math.isfinite(first.value) and not (last.val.value >= first.value and math.isfinite(last.val.loss_nats))


def best_epoch(history: Sequence[EpochRecord], *, first_epoch: int = 1) -> int:
    """Return the epoch with the best metric, from ``first_epoch`` on; ties go to the lower loss, then to the earlier.

    The metric decides and not the loss, because methods are compared by the metric, and the loss rises long before
    accuracy falls. It is that on val if the run has ``patience``. Otherwise, it is that on V of a run with a single
    branch (``early-stop``): with several tasks, the mean of their metrics and the sum of their losses. The first metric
    of a score counts.
    """
    trained = with_one_metric([record for record in history if record.epoch >= first_epoch])

    def sort_key(record: EpochRecord) -> tuple[float, float, int]:
        scores = record.heldout.values() if record.val is None else [record.val]
        loss_nats = math.fsum(score.loss_nats for score in scores)
        metric = math.fsum(score.value for score in scores) / len(scores)
        return (
            -metric if math.isfinite(metric) else math.inf,
            loss_nats if math.isfinite(loss_nats) else math.inf,
            record.epoch,
        )

    return min(trained, key=sort_key).epoch
