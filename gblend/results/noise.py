"""How much scores vary by chance: between seeds, with the choice of the clips that are scored, and by lucky guesses.

A difference between two methods that is smaller than the noise shows nothing about the methods. Guessing has no seeds:
a model has learned something if it is right more often than a lucky guess.
"""

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

import numpy as np
from jaxtyping import Bool, Float, Int

from gblend.schemas.run import HeadScore
from gblend.scoring.head_metrics import ACCURACY

# Quantiles of Student's t, two-sided 95 %, for 1 to 30 degrees of freedom. SciPy has them, but is no dependency.
_T_95 = (12.706, 4.303, 3.182, 2.776, 2.571, 2.447, 2.365, 2.306, 2.262, 2.228, 2.201, 2.179, 2.160, 2.145, 2.131)
_T_95 += (2.120, 2.110, 2.101, 2.093, 2.086, 2.080, 2.074, 2.069, 2.064, 2.060, 2.056, 2.052, 2.048, 2.045, 2.042)

LARGEST_DIFFERENCE = 1.0
"""All metrics that methods are compared by lie between 0 and 1. So no two scores differ by more."""

Labels = Int[np.ndarray, " clips"] | Bool[np.ndarray, "clips classes"]


@dataclass(frozen=True, kw_only=True, slots=True)
class Spread:
    """Mean and standard deviation over seeds of one quantity."""

    values: tuple[float, ...]
    """One value per seed."""
    mean: float
    sd: float | None
    """Sample standard deviation (ddof = 1). None for a single value."""


def spread(values: Iterable[float]) -> Spread:
    """Compute mean and sample standard deviation.

    >>> spread([0.25, 0.75])
    Spread(values=(0.25, 0.75), mean=0.5, sd=0.353...)
    >>> spread([0.5]).sd is None
    True
    """
    numbers = tuple(float(value) for value in values)
    mean = math.fsum(numbers) / len(numbers)
    sd = math.sqrt(math.fsum((x - mean) ** 2 for x in numbers) / (len(numbers) - 1)) if len(numbers) > 1 else None
    return Spread(values=numbers, mean=mean, sd=sd)


def seed_noise(scores: Sequence[Spread], *, folds: int = 0) -> float | None:
    """Return how far the means of two methods may differ by the choice of seeds alone (95 %).

    This is the least significant difference: t * pooled sd * sqrt(2 / seeds). The standard deviation is pooled over all
    methods, so that two seeds per method are enough. None if every method has one seed.

    With ``folds``, some are easier than others, for all methods. So the mean of every fold is subtracted first. For two
    methods, this gives a paired t-test. Methods that were not scored on every fold are left out.
    """
    seeds = min((len(score.values) for score in scores), default=0)
    freedom = sum(len(score.values) - 1 for score in scores)
    on_all = [score.values for score in scores if len(score.values) == folds]
    if len(on_all) > 1:
        scores = [spread(values) for values in np.subtract(on_all, np.mean(on_all, axis=0))]
        freedom = (len(on_all) - 1) * (folds - 1)
    squares = math.fsum((len(score.values) - 1) * score.sd**2 for score in scores if score.sd is not None)
    if freedom == 0 or seeds == 0:
        return None
    difference = student_t_95(freedom) * math.sqrt(squares / freedom) * math.sqrt(2 / seeds)
    return min(difference, LARGEST_DIFFERENCE)


def clip_noise(scores: Sequence[HeadScore], *, clips: int) -> float | None:
    """Return how far the accuracies of two methods may differ by the choice of clips alone (95 %).

    This is 1.96 standard errors of the difference of two binomial shares: 1.96 * sqrt(2 p (1 - p) / clips), where p is
    the mean accuracy. The formula ignores that all methods are scored on the same clips, so it rather overestimates the
    noise. None for metrics other than accuracy: the formula holds for shares of clips only, and a bootstrap would need
    the predictions of every run. ``clips`` is the number of clips behind the mean score of a method.
    """
    if not scores or scores[0].metric != ACCURACY:
        return None
    p = spread(score.value for score in scores).mean
    return min(1.96 * math.sqrt(2 * p * (1 - p) / clips), LARGEST_DIFFERENCE)


def total_noise(seeds_95: float | None, clips_95: float | None) -> float | None:
    """Combine both kinds of noise. None if that of the seeds is unknown.

    >>> total_noise(0.03, 0.04), total_noise(0.03, None), total_noise(None, 0.04)
    (0.05, 0.03, None)
    """
    return None if seeds_95 is None else min(math.hypot(seeds_95, clips_95 or 0.0), LARGEST_DIFFERENCE)


def student_t_95(degrees_of_freedom: int) -> float:
    """Return the two-sided 95 % quantile of Student's t distribution.

    >>> student_t_95(1), student_t_95(10_000)
    (12.706, 1.96...)
    """
    if degrees_of_freedom <= len(_T_95):
        return _T_95[degrees_of_freedom - 1]
    # Expansion about the quantile of the normal distribution.
    return 1.95996 + 2.372 / degrees_of_freedom + 2.82 / degrees_of_freedom**2


@dataclass(frozen=True, kw_only=True, slots=True)
class Guess:
    """What is reached without any model."""

    score: float
    limit: float
    """The best of as many guesses as there are methods scores higher in 1 of 40 cases at most, by luck."""
    balanced_limit: float = math.inf
    """Same for balanced accuracy, if methods are compared by accuracy; otherwise infinite."""


def guess(labels_by_fold: Sequence[Labels], metric: str, *, methods: int = 1) -> Guess:
    """Return the score of guessing on clips with these labels, as a mean over folds.

    For accuracy, a guess names the most frequent class, and the number of right clips is binomial. For other metrics,
    the predictions are the labels of other clips. ``methods`` is the number of methods, the best of which is judged.

    >>> by_accuracy = guess([np.repeat([0, 1, 2], 100)], "accuracy")
    >>> round(by_accuracy.score, 3), round(by_accuracy.limit, 2)
    (0.333, 0.39)
    >>> round(guess([np.repeat([0, 1, 2], 100)], "accuracy", methods=10).limit, 2)
    0.41
    """
    return Guess(
        score=spread(score_of_guessing(labels, metric) for labels in labels_by_fold).mean,
        limit=_lucky(labels_by_fold, metric, methods),
        balanced_limit=_lucky(labels_by_fold, "", methods) if metric == ACCURACY else math.inf,
    )


def score_of_guessing(labels: Labels, metric: str = ACCURACY) -> float:
    """Return the accuracy of always naming the most frequent class, or the expected score of random predictions.

    Random predictions reach 1 / classes by balanced accuracy and F1, and for a multi-label task the mean frequency by
    mAP.

    >>> score_of_guessing(np.array([0, 1, 1, 2])), score_of_guessing(np.array([0, 1, 1, 1]), "f1")
    (0.5, 0.5)
    >>> score_of_guessing(np.array([[True, False], [True, True], [False, False], [True, False]]), "mAP")
    0.5
    """
    if labels.ndim == 2:
        frequencies = labels.mean(axis=0)
        return float(frequencies[frequencies > 0].mean())
    counts = np.bincount(labels)
    return float(counts.max() / len(labels)) if metric == ACCURACY else 1 / int(np.count_nonzero(counts))


def _lucky(labels_by_fold: Sequence[Labels], metric: str, methods: int) -> float:
    """Return the score that the best of some guesses exceeds in 1 of 40 cases at most (Bonferroni)."""
    rng = np.random.default_rng(0)
    scores = np.mean([_guessed_scores(labels, metric, rng) for labels in labels_by_fold], axis=0)
    return float(np.quantile(scores, 1 - 1 / (40 * methods), method="higher"))


def _guessed_scores(labels: Labels, metric: str, rng: np.random.Generator) -> Float[np.ndarray, " guesses"]:
    clips = len(labels)
    if metric == ACCURACY:
        return rng.binomial(clips, score_of_guessing(labels), size=10_000) / clips
    if labels.ndim == 2:
        counts = labels.sum(axis=0).tolist()
        return np.array([spread(_random_precision(clips, n, rng) for n in counts if n).mean for _ in range(100)])
    counts = np.bincount(labels)
    right = np.array(
        [np.bincount(labels[labels == rng.permutation(labels)], minlength=counts.size) for _ in range(200)]
    )
    return (right[:, counts > 0] / counts[counts > 0]).mean(axis=1)  # Predictions have the frequencies of the labels.


def _random_precision(clips: int, of_class: int, rng: np.random.Generator) -> float:
    """Return the average precision of a random order of the clips for a class with this number of clips."""
    ranks = np.sort(rng.choice(clips, of_class, replace=False, shuffle=False)) + 1
    return float((np.arange(1, of_class + 1) / ranks).mean())
