"""Metrics on all clips and without each block of them, for a jackknife.

They equal those of `gblend.scoring.metrics` on each subset. But the counts of a block are subtracted from the totals,
so all subsets together take a few times as long as one. Results have the value on all clips first, and NaN for a subset
without clips.
"""

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
from jaxtyping import Bool, Float, Int, Shaped

from gblend.scoring.head_metrics import ACCURACY, BALANCED_ACCURACY, MEAN_OF_TASKS
from gblend.scoring.metrics import CLASSES_AT_ONCE, top_k_right

Blocks = Int[np.ndarray, " clips"]
Subsets = Float[np.ndarray, " subsets"]


@dataclass(frozen=True, kw_only=True, slots=True, eq=False)
class TaskScores:
    """The class scores of one predictor on one task, and the labels."""

    scores: Float[np.ndarray, "clips classes"]
    labels: Int[np.ndarray, " clips"] | Bool[np.ndarray, "clips classes"]


def block_metric(
    tasks: Sequence[TaskScores], *, metric: str, counted: Bool[np.ndarray, "tasks clips"], blocks: Blocks
) -> Subsets:
    """Return a metric by which methods are compared, of one task or of several together."""
    if metric == MEAN_OF_TASKS:
        by_task = [
            block_metric([task], metric=ACCURACY, counted=mask[None], blocks=blocks)
            for task, mask in zip(tasks, counted, strict=True)
        ]
        return _mean_of_known(np.stack(by_task, axis=1))
    count = int(blocks.max()) + 1
    clips = slice(None) if counted.all() else counted.all(axis=0)
    scores = tasks[0].scores[clips]
    labels = tasks[0].labels[clips]
    blocks = blocks[clips]
    if labels.ndim == 2:
        return _mean_average_precision(scores, labels, blocks, count)
    is_right = np.all([top_k_right(task.scores[clips], task.labels[clips], k=1) for task in tasks], axis=0)
    if metric == ACCURACY:
        return block_mean(is_right, blocks, count=count)
    shape = (count, scores.shape[1])
    right = _count(blocks[is_right], labels[is_right], shape)
    labelled = _count(blocks, labels, shape)
    if metric == BALANCED_ACCURACY:
        return _mean_of_known(_ratio(right, labelled))
    has_class = ~np.isnan(scores.max(axis=1))
    predicted = _count(blocks[has_class], scores.argmax(axis=1)[has_class], shape)
    return _mean_of_known(_ratio(2 * right, labelled + predicted))


def block_mean(values: Shaped[np.ndarray, " clips"], blocks: Blocks, *, count: int = 0) -> Subsets:
    """Return the mean of a value of each clip. ``count`` is the number of blocks, if the last ones may be empty.

    >>> block_mean(np.array([1.0, 0.0, 1.0, 1.0]), np.array([0, 0, 1, 1])).tolist()
    [0.75, 1.0, 0.5]
    """
    sums = np.bincount(blocks, weights=values, minlength=count)
    return _ratio(_subset_sums(sums), _subset_sums(np.bincount(blocks, minlength=count)))


def _mean_average_precision(scores: np.ndarray, truth: np.ndarray, blocks: Blocks, count: int) -> Subsets:
    by_class = []
    for first in range(0, scores.shape[1], CLASSES_AT_ONCE):
        columns = (values[:, first : first + CLASSES_AT_ONCE].copy().T.copy() for values in (scores, truth))
        for of_class, has_class in zip(*columns, strict=True):
            by_class.append(_average_precision(of_class, has_class, blocks, count))
    return _mean_of_known(np.stack(by_class, axis=1))


def _average_precision(scores: np.ndarray, has_class: np.ndarray, blocks: Blocks, count: int) -> Subsets:
    """Count the clips of each block between the thresholds, which are the scores of the clips that have the class."""
    order = -scores
    is_nan = np.isnan(order)
    order[is_nan] = np.where(has_class[is_nan], np.inf, -np.inf)
    thresholds = np.unique(order[has_class])
    bins = np.searchsorted(thresholds, order)
    shape = (count, len(thresholds) + 1)
    positives = _count(blocks[has_class], bins[has_class], shape)
    precision = positives.cumsum(axis=1) / _count(blocks, bins, shape).cumsum(axis=1).clip(min=1)
    return _ratio((positives * precision).sum(axis=1), positives.sum(axis=1))


def _count(blocks: Blocks, bins: Int[np.ndarray, " clips"], shape: tuple[int, int]) -> Int[np.ndarray, "subsets bins"]:
    """Count the clips of every bin. ``shape`` has the numbers of blocks and of bins."""
    return _subset_sums(np.bincount(blocks * shape[1] + bins, minlength=shape[0] * shape[1]).reshape(shape))


def _subset_sums(by_block: np.ndarray) -> np.ndarray:
    total = by_block.sum(axis=0, keepdims=True)
    return np.concatenate([total, total - by_block])


def _ratio(sums: np.ndarray, counts: np.ndarray) -> np.ndarray:
    return np.where(counts > 0, sums / counts.clip(min=1), np.nan)


def _mean_of_known(values: Float[np.ndarray, "subsets parts"]) -> Subsets:
    return _ratio(np.nansum(values, axis=1), (~np.isnan(values)).sum(axis=1))
