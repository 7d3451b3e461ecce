"""Metrics on arrays: top-k, balanced accuracy and F1 for single-label tasks; mAP, mAUC, d' and LRAP for multi-label
tasks; top-k over several tasks.

Top-k and LRAP have a value per clip, so they can be paired and averaged like a loss. Average precision and the area
under the ROC curve exist per class only. Both follow from where the few clips of a class lie among the sorted others,
which takes a small part of the time that general implementations need. Clips and classes are independent, so workers
can divide the computation (`gblend.training.measure`).

Classes with equal scores are ranked by index, as in argmax. A prediction that contains NaN is never right: it is in no
top-k, its LRAP is 0, and its clip is ranked on the wrong side of all others.
"""

import itertools
import math
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
import torch
from jaxtyping import Bool, Float, Int

from gblend.errors import InputError

Scores = Float[np.ndarray, "clips classes"]
Labels = Int[np.ndarray, " clips"]
Truth = Bool[np.ndarray, "clips classes"]

CHUNK_VALUES = 2**20
"""Number of scores that are processed at once, so that temporary arrays stay small."""

CLASSES_AT_ONCE = 16
"""Number of columns of scores that are copied together. They share a cache line."""


@dataclass(frozen=True, kw_only=True, slots=True)
class MultiLabelScore:
    """Metrics of a multi-label task on a set of clips."""

    mean_average_precision: float
    """mAP: mean of the average precision over classes that at least one clip has. NaN if there are none."""
    mean_auc: float
    """mAUC: mean of the area under the ROC curve over classes that some clips have and others have not. NaN if there
    are none."""
    d_prime: float
    """sqrt(2) times the normal quantile of mAUC."""
    label_ranking: float
    """LRAP: mean of `label_ranking` over the clips."""
    clips: int


@dataclass(frozen=True, kw_only=True, slots=True)
class ClassRanking:
    """How well the scores of every class order the clips."""

    average_precision: Float[np.ndarray, " classes"]
    """Mean precision over the clips of the class, each with its score as the threshold. NaN for a class without
    clips."""
    roc_auc: Float[np.ndarray, " classes"]
    """Probability that a clip of the class scores higher than another clip; equal scores count half. NaN for a class
    that no clip or every clip has."""


def score_multi_label(scores: Scores, truth: Truth) -> MultiLabelScore:
    """Compute all metrics of a multi-label task from logits or probabilities. Only their order matters.

    >>> result = score_multi_label(np.array([[0.9, 0.1], [0.2, 0.3]]), np.array([[True, False], [True, False]]))
    >>> result.mean_average_precision, result.mean_auc, result.label_ranking
    (1.0, nan, 0.75)
    """
    return summarise(rank_clips(scores, truth), label_ranking(scores, truth))


def summarise(ranking: ClassRanking, ranking_of_clips: Float[np.ndarray, " clips"]) -> MultiLabelScore:
    """Combine the results of `rank_clips` and `label_ranking` to the metrics of a multi-label task."""
    auc = _mean(ranking.roc_auc)
    return MultiLabelScore(
        mean_average_precision=_mean(ranking.average_precision),
        mean_auc=auc,
        d_prime=d_prime(auc),
        label_ranking=_mean(ranking_of_clips),
        clips=len(ranking_of_clips),
    )


def top_k_right(scores: Scores, labels: Labels, *, k: int) -> Bool[np.ndarray, " clips"]:
    """Return whether the label is among the ``k`` classes with the highest scores.

    With ``k`` or fewer classes, every finite prediction is right.

    >>> top_k_right(np.array([[0.2, 0.5, 0.3]] * 3), np.array([0, 1, 2]), k=2).tolist()
    [False, True, True]
    """
    _require_k(k)
    return ranks(scores, labels) < k


def class_averages(scores: Scores, labels: Labels) -> tuple[float, float]:
    """Return balanced accuracy and macro F1: means over classes, in which a rare class counts as much as others.

    As in scikit-learn, balanced accuracy is the mean recall of the classes that clips have. F1 also counts classes that
    are only predicted.

    >>> class_averages(np.array([[0.9, 0.1], [0.8, 0.2], [0.7, 0.3], [0.6, 0.4]]), np.array([0, 0, 0, 1]))
    (0.5, 0.428...)
    """
    classes = scores.shape[1]
    predicted_counts = ~np.isnan(scores.max(axis=1))
    labelled, has_prediction, right = (
        np.bincount(chosen, minlength=classes)
        for chosen in (labels, scores.argmax(axis=1)[predicted_counts], labels[top_k_right(scores, labels, k=1)])
    )
    recall, f1 = right[labelled > 0] / labelled[labelled > 0], 2 * right / np.maximum(labelled + has_prediction, 1)
    return float(recall.mean()), float(f1[labelled + has_prediction > 0].mean())


def joint_top_k_right(
    log_probs: Sequence[Float[np.ndarray, "clips _"]], labels: Sequence[Labels], *, k: int
) -> Bool[np.ndarray, " clips"]:
    """Return whether the labels of all tasks form one of the ``k`` likeliest combinations of classes.

    The probability of a combination is the product of the tasks' probabilities. Equal combinations are ordered by the
    rank of the class in the first task, then in the second, and so on. So for k = 1, the best class of every task must
    be right.

    Only combinations that can be among the first k are computed. A combination of classes with the ranks r_t (from 0)
    comes after the prod(r_t + 1) - 1 combinations whose ranks are nowhere worse. So this product must be at most k.
    With three tasks and k = 5, 16 combinations remain.

    >>> verb, noun = np.log([[0.6, 0.4]]), np.log([[0.3, 0.5, 0.2]])  # 0.30 0.20 0.18 0.12 0.12 0.08
    >>> [bool(joint_top_k_right([verb, noun], [np.array([1]), np.array([1])], k=k)[0]) for k in (1, 2)]
    [False, True]
    """
    _require_k(k)
    if not log_probs or len(log_probs) != len(labels):
        raise InputError(
            f"got predictions to {len(log_probs)} tasks and labels of {len(labels)}; give both for every task"
        )
    clips = np.arange(len(labels[0]))
    # (tasks, clips)
    label_ranks = np.stack([ranks(values, task_labels) for values, task_labels in zip(log_probs, labels, strict=True)])
    sorted_scores = [np.sort(values.astype(np.float64), axis=1)[:, ::-1] for values in log_probs]
    last_ranks = [values.shape[1] - 1 for values in log_probs]
    is_possible = (label_ranks <= np.array(last_ranks)[:, None]).all(axis=0)
    clipped_ranks = np.minimum(label_ranks, np.array(last_ranks)[:, None])
    label_scores = [values[clips, rank] for values, rank in zip(sorted_scores, clipped_ranks, strict=True)]
    label_score = np.sum(label_scores, axis=0)
    better_count = np.zeros(clips.size, dtype=np.int64)
    for combination in _possible_combinations(k, last_ranks):
        score = np.sum([values[:, rank] for values, rank in zip(sorted_scores, combination, strict=True)], axis=0)
        precedes = np.zeros(clips.size, dtype=bool)
        for rank, label_rank in reversed(list(zip(combination, label_ranks, strict=True))):
            precedes = (rank < label_rank) | ((rank == label_rank) & precedes)
        better_count += (score > label_score) | ((score == label_score) & precedes)
    return is_possible & (np.prod(label_ranks + 1, axis=0, dtype=np.float64) <= k) & (better_count < k)


def label_ranking(scores: Scores, truth: Truth) -> Float[np.ndarray, " clips"]:
    """Return the label ranking average precision of every clip.

    This is the mean precision over the classes of the clip, each with its score as the threshold. It is 1 if the
    classes of the clip have the highest scores. It is also 1 for a clip without classes, as in scikit-learn and
    torchmetrics, which only return the mean over clips.

    >>> label_ranking(np.array([[0.9, 0.8, 0.1]] * 2), np.array([[True, False, True], [False] * 3])).round(3)
    array([0.833, 1.   ])
    """
    clips, classes = np.divmod(np.flatnonzero(truth), max(1, truth.shape[1]))
    precision = np.empty(len(clips))
    for part in chunks(len(clips), scores.shape[1]):
        is_above = scores[clips[part]] >= scores[clips[part], classes[part], None]
        precision[part] = (is_above & truth[clips[part]]).sum(axis=1) / np.maximum(is_above.sum(axis=1), 1)
    count, total = (np.bincount(clips, weights, minlength=len(scores)) for weights in (None, precision))
    has_nan = np.isnan(scores.max(axis=1, initial=-np.inf))
    return np.where(has_nan, 0.0, np.where(count > 0, total / np.maximum(count, 1), 1.0))


def chunks(rows: int, values_per_row: int) -> list[slice]:
    """Divide rows into parts of about `CHUNK_VALUES` values.

    >>> chunks(3, 2**19)
    [slice(0, 2, None), slice(2, 4, None)]
    """
    step = max(1, CHUNK_VALUES // max(1, values_per_row))
    return [slice(start, start + step) for start in range(0, rows, step)]


def rank_clips(scores: Scores, truth: Truth) -> ClassRanking:
    """Return the average precision and the area under the ROC curve of every class.

    >>> scores, truth = np.array([[0.9, 0.1], [0.8, 0.2], [0.1, 0.3]]), np.array([[1, 0], [0, 0], [1, 0]]) > 0
    >>> result = rank_clips(scores, truth)
    >>> result.average_precision.round(3), result.roc_auc
    (array([0.833,   nan]), array([0.5, nan]))
    """
    precision, auc = np.full((2, scores.shape[1]), np.nan)
    for first in range(0, scores.shape[1], CLASSES_AT_ONCE):
        # Two copies are faster than one: the first reads whole cache lines, and the second stays in the cache.
        columns = (values[:, first : first + CLASSES_AT_ONCE].copy().T.copy() for values in (scores, truth))
        for label, (of_class, has_class) in enumerate(zip(*columns, strict=True), first):
            if (positive := of_class[np.flatnonzero(has_class)]).size:
                precision[label], auc[label] = _rank_class(positive, of_class)
    return ClassRanking(average_precision=precision, roc_auc=auc)


def d_prime(auc: float) -> float:
    """Return the distance, in standard deviations, of two normal distributions whose ROC curve has the area ``auc``.

    >>> d_prime(0.5), round(d_prime(0.973), 3), d_prime(1.0)  # the paper's naive AudioSet network: mAUC 0.973
    (0.0, 2.725, inf)
    """
    return math.sqrt(2.0) * float(torch.special.ndtri(torch.tensor(auc, dtype=torch.float64)))


def ranks(scores: Scores, labels: Labels) -> Int[np.ndarray, " clips"]:
    """Return the rank of the label, from 0.

    This is the number of classes with a higher score, or with the same score and a lower index. If the score of the
    label is not finite or any score is NaN, it is the number of classes, so no k is enough.

    >>> ranks(np.array([[0.2, 0.4, 0.4], [0.2, np.nan, 0.4]]), np.array([2, 2])).tolist()
    [1, 3]
    """
    classes = scores.shape[1]
    if labels.size and not 0 <= labels.min() <= labels.max() < classes:
        raise InputError(
            f"labels must be in 0..{classes - 1}, got {labels.min()} to {labels.max()}; leave unlabelled clips out"
        )
    label_scores = np.take_along_axis(scores, labels[:, None], axis=1)
    better_count = np.empty(len(labels), dtype=np.int64)
    for part in chunks(len(labels), classes):
        wins_tie = (scores[part] == label_scores[part]) & (np.arange(classes) < labels[part, None])
        better_count[part] = ((scores[part] > label_scores[part]) | wins_tie).sum(axis=1)
    return np.where(np.isfinite(label_scores[:, 0]) & ~np.isnan(scores.max(axis=1)), better_count, classes)


def _possible_combinations(k: int, last: Sequence[int]) -> list[tuple[int, ...]]:
    """Return the ranks, one per task, of all combinations that can be among the first k.

    >>> _possible_combinations(3, [1, 5])
    [(0, 0), (0, 1), (0, 2), (1, 0)]
    """
    grid = itertools.product(*(range(min(k, end + 1)) for end in last))
    return [ranks for ranks in grid if math.prod(rank + 1 for rank in ranks) <= k]


def _rank_class(positive: Float[np.ndarray, " some"], scores: Float[np.ndarray, " clips"]) -> tuple[float, float]:
    """Return average precision and the area under the ROC curve, from the scores of a class's clips and of all clips.

    NaN ranks below all other scores if the clip has the class, and above them if it has not.
    """
    positives, negatives = positive.size, scores.size - positive.size
    thresholds, scores = np.sort(positive[~np.isnan(positive)]), np.sort(scores)  # NaN is sorted last.
    # The numbers of clips without the class that score less than each threshold, and at most as much.
    below, up_to = (
        np.searchsorted(scores, thresholds, side) - np.searchsorted(thresholds, thresholds, side)
        for side in ("left", "right")
    )
    hits = thresholds.size - np.searchsorted(thresholds, thresholds)
    of_nan = (positives - thresholds.size) * positives / (positives + negatives)
    precision = ((hits / (hits + negatives - below)).sum() + of_nan) / positives
    return float(precision), float((below + up_to).sum() / (2 * positives * negatives)) if negatives else math.nan


def _mean(values: Float[np.ndarray, " values"]) -> float:
    """Return the mean of the values that are not NaN; NaN if there are none."""
    known = values[~np.isnan(values)]
    return float(known.mean()) if known.size else float("nan")


def _require_k(k: int) -> None:
    if k < 1:
        raise InputError(f"k must be at least 1, got {k}")
