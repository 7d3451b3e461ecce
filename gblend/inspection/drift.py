"""Drift: how much two splits of a dataset differ, and how much two random samples of their size would differ.

Class frequencies are compared by total variation, numbers by the Kolmogorov-Smirnov distance. Both distances are 0 for
equal distributions and 1 for distributions without overlap. Two random halves of one dataset also have a distance above
0, so each result comes with the value that 95 % of such pairs stay below.

SciPy has the Kolmogorov-Smirnov distance too, but is no dependency of gblend. The tests compare with it.
"""

from dataclasses import dataclass
from typing import Literal

import numpy as np
from jaxtyping import Float, Int

CHANCE = 0.05
"""Share of pairs of samples from one distribution whose distance is above ``by_chance``."""

DRAWS = 400
"""Number of pairs of samples drawn to simulate the distance of class frequencies by chance."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Drift:
    """Difference between two splits in one quantity."""

    quantity: str
    """What is compared, such as the class or the brightness."""
    splits: tuple[str, str]
    """Names of the two splits."""
    clips: tuple[int, int]
    """Number of clips compared in each split, or of labels if classes are compared."""
    measure: Literal["total variation", "Kolmogorov-Smirnov"]
    """Name of the distance."""
    distance: float
    """Distance between the splits, from 0 (equal) to 1."""
    by_chance: float
    """Value that 95 % of pairs of random samples of this size from one distribution stay below."""

    @property
    def beyond_chance(self) -> bool:
        """Whether the splits differ by more than chance explains."""
        return self.distance > self.by_chance


def class_drift(
    quantity: str, splits: tuple[str, str], first: Int[np.ndarray, " classes"], second: Int[np.ndarray, " classes"]
) -> Drift:
    """Compare how often each class occurs in two splits. Both splits must have labels."""
    return Drift(
        quantity=quantity,
        splits=splits,
        clips=(int(first.sum()), int(second.sum())),
        measure="total variation",
        distance=total_variation(first, second),
        by_chance=total_variation_by_chance(first, second),
    )


def number_drift(
    quantity: str, splits: tuple[str, str], first: Float[np.ndarray, " clips"], second: Float[np.ndarray, " other"]
) -> Drift:
    """Compare the distributions of a number, with one value per clip, in two splits. Neither split may be empty."""
    return Drift(
        quantity=quantity,
        splits=splits,
        clips=(len(first), len(second)),
        measure="Kolmogorov-Smirnov",
        distance=kolmogorov_smirnov(first, second),
        by_chance=kolmogorov_smirnov_by_chance(len(first), len(second)),
    )


def total_variation(first: Int[np.ndarray, " classes"], second: Int[np.ndarray, " classes"]) -> float:
    """Compute the total variation distance between the class frequencies of two lists of class counts.

    It is the share of labels that would have to change to make the frequencies equal.

    >>> total_variation(np.array([5, 5]), np.array([8, 2])).__round__(3)
    0.3
    """
    return float(np.abs(first / first.sum() - second / second.sum()).sum() / 2)


def total_variation_by_chance(
    first: Int[np.ndarray, " classes"], second: Int[np.ndarray, " classes"], *, seed: int = 0
) -> float:
    """Simulate the total variation that 95 % of pairs of samples stay below.

    The samples have the sizes of the given ones and are drawn from both together. Labels are drawn independently. The
    labels of one multi-label clip are not independent, so there chance explains more than this value.
    """
    rng = np.random.default_rng(seed)
    sizes, pooled = (int(first.sum()), int(second.sum())), (first + second)[first + second > 0]
    shares = pooled / pooled.sum()
    distances = [total_variation(*(rng.multinomial(size, shares) for size in sizes)) for _ in range(DRAWS)]
    return float(np.quantile(distances, 1 - CHANCE))


def kolmogorov_smirnov(first: Float[np.ndarray, " clips"], second: Float[np.ndarray, " other"]) -> float:
    """Compute the Kolmogorov-Smirnov distance: the largest difference between the cumulative distributions.

    >>> kolmogorov_smirnov(np.array([1.0, 2.0]), np.array([2.0, 3.0]))
    0.5
    """
    points = np.concatenate([first, second])
    below = [np.searchsorted(np.sort(values), points, side="right") / len(values) for values in (first, second)]
    return float(np.abs(below[0] - below[1]).max())


def kolmogorov_smirnov_by_chance(first: int, second: int) -> float:
    """Return the Kolmogorov-Smirnov distance that 95 % of pairs of samples of these sizes stay below.

    Both samples come from one distribution. The formula is the limit for large samples.

    >>> kolmogorov_smirnov_by_chance(100, 100).__round__(3)
    0.192
    """
    return min(1.0, float(np.sqrt(-np.log(CHANCE / 2) / 2 * (first + second) / (first * second))))
