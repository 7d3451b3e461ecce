"""How much scores vary by chance: between seeds, and with the choice of the clips that are scored.

A difference between two methods that is smaller than the noise shows nothing about the methods.
"""

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

import numpy as np

from gblend.schemas.run import HeadScore
from gblend.scoring.head_metrics import ACCURACY

# Quantiles of Student's t, two-sided 95 %, for 1 to 30 degrees of freedom. SciPy has them, but is slow to import.
_T_95 = (12.706, 4.303, 3.182, 2.776, 2.571, 2.447, 2.365, 2.306, 2.262, 2.228, 2.201, 2.179, 2.160, 2.145, 2.131)
_T_95 += (2.120, 2.110, 2.101, 2.093, 2.086, 2.080, 2.074, 2.069, 2.064, 2.060, 2.056, 2.052, 2.048, 2.045, 2.042)

LARGEST_DIFFERENCE = 1.0
"""All metrics that methods are compared by lie between 0 and 1. So no two scores differ by more."""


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
    if folds > 1 and len(on_all) > 1:
        scores = [spread(values) for values in np.subtract(on_all, np.mean(on_all, axis=0))]
        freedom = (len(on_all) - 1) * (folds - 1)
    squares = math.fsum((len(score.values) - 1) * score.sd**2 for score in scores if score.sd is not None)
    if freedom == 0 or seeds == 0:
        return None
    difference = student_t_95(freedom) * math.sqrt(squares / freedom) * math.sqrt(2 / seeds)
    return min(difference, LARGEST_DIFFERENCE)


def paired_noise(first: Sequence[HeadScore], second: Sequence[HeadScore], *, clips: int) -> float | None:
    """Return how far the means of two lists of scores may differ by chance (95 %). None for a single pair.

    The lists have a score for each seed or fold, in the same order. The noise of a paired t-test is combined with
    `clip_noise`. Unlike with `seed_noise`, no third method has a part in it.
    """
    differences = spread(one.value - other.value for one, other in zip(first, second, strict=True))
    if differences.sd is None or not math.isfinite(differences.sd):
        return None
    seeds_95 = student_t_95(len(first) - 1) * differences.sd / math.sqrt(len(first))
    return total_noise(seeds_95, clip_noise([*first, *second], clips=clips))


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
