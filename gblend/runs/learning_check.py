"""Notices early that a run does not learn: after the warm-up, no head is better than guessing on V."""

import math
from collections.abc import Mapping
from functools import cached_property

import numpy as np

from gblend.config import TrainConfig
from gblend.data.run_data import RunData
from gblend.data.split import label_values
from gblend.data.stored_clip_dataset import StoredClipDataset
from gblend.estimation.estimate_weights import MIN_CLIPS
from gblend.schemas.heads import task_key_of
from gblend.schemas.run import EpochRecord
from gblend.scoring.guessing import Guess, Labels, guess
from gblend.scoring.head_metrics import ACCURACY, metrics_of
from gblend.scoring.head_outputs import HeadOutputs
from gblend.training.measure import HeadLosses

MIN_LEAD = 0.01
"""Least lead over a lucky guess. On a large V, a mAP of 0.009 beats one of 0.005, but is of no more use."""

NOT_LEARNING = "no head beats guessing"
"""Words in the warning."""


def first_judged_epoch(config: TrainConfig) -> int:
    """Return the end of the warm-up. Without one, a model gets two thirds of its epochs.

    >>> from gblend.recipes import paper_r3d50, small_cpu
    >>> first_judged_epoch(paper_r3d50()), first_judged_epoch(small_cpu())
    (10, 7)
    """
    return min(math.ceil(config.optim.warmup_epochs or 2 * config.epochs / 3), config.epochs)


def beats_guessing(outputs: HeadOutputs) -> bool:
    """Whether a head of a task clearly beats guessing on some clips, although it is the best of several."""
    metric = "mAP" if outputs.labels.ndim == 2 else ACCURACY
    limits: dict[bytes, float] = {}  # Most heads count the same clips, and guessing a mAP takes seconds.
    for log_probs, counted in zip(outputs.log_probs, outputs.counted, strict=True):
        labels = outputs.labels[counted]
        if len(labels) and (labels.ndim == 1 or labels.any()):
            if (clips := counted.tobytes()) not in limits:
                limits[clips] = guess([labels], metric, methods=len(outputs.heads)).limit
            if metrics_of(log_probs[counted], labels)[metric] > limits[clips] + MIN_LEAD:
                return True
    return False


class LearningCheck:
    """Compares the scores of a run on V with guessing."""

    def __init__(self, data: RunData) -> None:
        self._data = data

    def warning(self, record: EpochRecord, losses: Mapping[str, HeadLosses]) -> str:
        """Describe that no head beats guessing after an epoch. Empty if one does, or if V is too small to tell.

        ``losses`` are those on V after this epoch.
        """
        if not any(math.isfinite(score.loss_nats) for score in record.heldout.values()):
            return ""  # It has diverged, which has a message of its own.
        judged = {head: found for head in losses if (found := self._guesses.get(task_key_of(head))) is not None}
        if not judged or any(self._may_beat(head, record, losses[head], found) for head, found in judged.items()):
            return ""
        best = max(judged, key=lambda head: np.nan_to_num(self._score(head, record) - judged[head].limit, nan=-1.0))
        kind = "training" if self._data.trains_on_heldout else "holdout"
        return (
            f"{NOT_LEARNING} on the {len(self._data.heldout)} {kind} clips after epoch {record.epoch}: the best, "
            f"{best}, has {self._metric(task_key_of(best))} {self._score(best, record):.3f}, and a lucky guess "
            f"{judged[best].limit:.3f}; check the labels with `gblend inspect`, and the learning rate and weight decay"
        )

    def _may_beat(self, head: str, record: EpochRecord, losses: HeadLosses, found: Guess) -> bool:
        if self._score(head, record) > found.limit + MIN_LEAD:
            return True
        labels = self._labels[task_key_of(head)][losses.counted]
        if len(labels) and not found.rules_out_lead(self._score(head, record), clips=len(labels)):
            return True
        if labels.ndim == 2 or not len(labels):
            return False
        # A model that was trained for rare classes may be less accurate than always predicting the frequent one.
        counts, correct = np.bincount(labels), np.bincount(labels, weights=losses.correct[losses.counted])
        return bool((correct[counts > 0] / counts[counts > 0]).mean() > found.balanced_limit + MIN_LEAD)

    def _metric(self, key: str) -> str:
        return "mAP" if self._data.tasks[key].kind == "multi" else ACCURACY

    def _score(self, head: str, record: EpochRecord) -> float:
        return record.heldout[head].metrics.get(self._metric(task_key_of(head)), math.nan)

    @cached_property
    def _labels(self) -> dict[str, np.ndarray]:
        """Labels of V by task key, -1 where a clip has none. Empty for clips that come from no dataset directory."""
        clips = self._data.heldout
        if not isinstance(clips, StoredClipDataset):
            return {}
        return {key: label_values(clips.index.labels[key], task) for key, task in self._data.tasks.items()}

    @cached_property
    def _guesses(self) -> dict[str, Guess]:
        """What guessing reaches, for the tasks in which V can show more than that."""
        guesses = {}
        for key, values in self._labels.items():
            labels: Labels = values[values[:, 0] >= 0] > 0 if values.ndim == 2 else values[values >= 0]
            if len(labels) >= MIN_CLIPS and (labels.ndim == 1 or labels.any()):
                guesses[key] = guess([labels], self._metric(key))
        return {key: found for key, found in guesses.items() if min(found.limit, found.balanced_limit) + MIN_LEAD < 1}
