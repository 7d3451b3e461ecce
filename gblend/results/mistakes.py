"""Which predictions are wrong, and how confident they are."""

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
from jaxtyping import Bool, Float, Int

from gblend.results.score_warnings import class_masks
from gblend.schemas import Task
from gblend.scoring.head_outputs import HeadOutputs


@dataclass(frozen=True, kw_only=True, slots=True)
class JudgedClips:
    """The labelled clips of one task that a model has predicted without having seen them."""

    task: Task
    clip_ids: list[str]
    heads: tuple[str, ...]
    """The main predictor, and then single modalities."""
    probabilities: Float[np.ndarray, "heads clips classes"]
    """NaN where a modality is missing."""
    truth: Bool[np.ndarray, "clips classes"]
    scored: int
    """Number of the first clips, from which the score comes."""

    @classmethod
    def of(cls, task: Task, parts: Sequence[tuple[Sequence[str], HeadOutputs]]) -> "JudgedClips":
        """Join the ids and outputs of the scored clips, and those of others."""
        heads, kept = min((each.heads for _, each in parts), key=len), [each.counted[0] for _, each in parts]
        values = [np.where(each.counted[..., None], np.exp(each.log_probs), np.nan)[: len(heads)] for _, each in parts]
        labels = np.concatenate([each.labels[each.counted[0]] for _, each in parts])
        return cls(
            task=task,
            clip_ids=[name for ids, each in parts for name, has in zip(ids, each.counted[0], strict=True) if has],
            heads=heads,
            probabilities=np.concatenate(values, axis=1)[:, np.concatenate(kept)],
            truth=class_masks(labels, len(task.classes)),
            scored=int(kept[0].sum()),
        )

    def predicted(self, head: int = 0) -> Bool[np.ndarray, "clips classes"]:
        """Return the predicted classes; none without a prediction."""
        values = self.probabilities[head]
        if self.task.kind == "multi":
            return values >= 0.5
        return class_masks(values.argmax(axis=1), values.shape[1]) & ~np.isnan(values)

    def confidence(self, head: int = 0) -> Float[np.ndarray, " clips"]:
        """Return the probability of the prediction; in a multi-label task, that of its least certain class."""
        values = self.probabilities[head]
        return np.maximum(values, 1 - values).min(axis=1) if self.task.kind == "multi" else values.max(axis=1)

    def mistakes(self) -> Int[np.ndarray, " mistakes"]:
        """Return the wrong clips, from the least probable label on. Wrong labels are mostly among the first.

        In a multi-label task, the class with the largest error counts, whether it is missed or added.
        """
        values = self.probabilities[0].astype(np.float64)
        order = np.argsort(np.where(self.truth, values, 1 - values).min(axis=1), kind="stable")
        return order[(self.predicted() != self.truth).any(axis=1)[order]]


def accuracy_by_threshold(
    confidence: Float[np.ndarray, " clips"], is_right: Bool[np.ndarray, " clips"], thresholds: Sequence[float]
) -> list[tuple[float, float, float]]:
    """Return each threshold that some clips reach, with the fraction of these clips and their accuracy.

    >>> accuracy_by_threshold(np.array([0.6, 0.7, 0.9, 0.95]), np.array([False, True, True, True]), [0.5, 0.9, 0.99])
    [(0.5, 1.0, 0.75), (0.9, 0.5, 1.0)]
    """
    masks = ((threshold, confidence >= threshold) for threshold in thresholds)
    return [(threshold, float(mask.mean()), float(is_right[mask].mean())) for threshold, mask in masks if mask.any()]
