"""Means with their standard deviation, and the quantiles of Student's t."""

import math
from collections.abc import Iterable
from dataclasses import dataclass

# Quantiles of Student's t, two-sided 95 %, for 1 to 30 degrees of freedom. SciPy has them, but is slow to import.
_T_95 = (12.706, 4.303, 3.182, 2.776, 2.571, 2.447, 2.365, 2.306, 2.262, 2.228, 2.201, 2.179, 2.160, 2.145, 2.131)
_T_95 += (2.120, 2.110, 2.101, 2.093, 2.086, 2.080, 2.074, 2.069, 2.064, 2.060, 2.056, 2.052, 2.048, 2.045, 2.042)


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


def student_t_95(degrees_of_freedom: int) -> float:
    """Return the two-sided 95 % quantile of Student's t distribution.

    >>> student_t_95(1), student_t_95(10_000)
    (12.706, 1.96...)
    """
    if degrees_of_freedom <= len(_T_95):
        return _T_95[degrees_of_freedom - 1]
    # Expansion about the quantile of the normal distribution.
    return 1.95996 + 2.372 / degrees_of_freedom + 2.82 / degrees_of_freedom**2
