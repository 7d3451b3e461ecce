"""Mean and standard deviation of the channels of tensors, which are standardized before a model reads them.

Most models do not undo the scale of a channel: one with values in the thousands would drown the others, and O and G
would measure its scale.
"""

import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass

import numpy as np

RGB_MEAN = (110.201, 100.64, 95.997)
"""Mean of the frames per channel, for values from 0 to 255, from the code released by the paper's authors."""
RGB_STD = (58.149, 56.470, 55.332)
"""Their standard deviation."""


def channel_statistics(
    chunks: Callable[[], Iterable[np.ndarray]], channels: int
) -> tuple[tuple[float, ...], tuple[float, ...]]:
    """Return the mean and the standard deviation (sd) of every channel, the last axis; an sd of 0 becomes 1.

    Both are rounded to twelve digits, the mean relative to the larger of the two. Single precision cannot resolve that,
    so nothing is lost, and the result does not depend on how the tensors were split into chunks. ``chunks`` is called
    twice.

    >>> channel_statistics(lambda: [np.array([[1.0, 5.0]]), np.array([[3.0, 5.0]])], 2)
    ((2.0, 5.0), (1.0, 1.0))
    """

    def moment(power: int, centre: np.ndarray) -> np.ndarray:
        total, count = np.zeros(channels), 0
        for chunk in chunks():
            values = chunk.astype(np.float64).reshape(-1, channels)
            total, count = total + ((values - centre) ** power).sum(axis=0), count + len(values)
        return total / count

    mean = moment(1, np.zeros(channels))
    return _rounded(mean, np.sqrt(moment(2, mean)))


@dataclass(frozen=True, kw_only=True, slots=True)
class Moments:
    """Moments of the channels of some tensors. Those of parts can be joined, so that no tensor is read twice."""

    count: int
    """Number of values per channel."""
    mean: tuple[float, ...]
    """Mean of each channel."""
    squares: tuple[float, ...]
    """Sum of the squared distances from the mean, per channel."""

    @classmethod
    def of(cls, tensor: np.ndarray) -> "Moments":
        """Return the moments of a tensor with the channels last."""
        values = tensor.astype(np.float64).reshape(-1, tensor.shape[-1])
        mean = values.mean(axis=0)
        squares = ((values - mean) ** 2).sum(axis=0)
        return cls(count=len(values), mean=tuple(mean.tolist()), squares=tuple(squares.tolist()))

    def join(self, other: "Moments") -> "Moments":
        """Return the moments of all tensors of both (Chan, Golub and LeVeque, 1979).

        >>> a, b = (Moments.of(np.array(values)) for values in ([[1.0], [2.0]], [[6.0]]))
        >>> a.join(b) == Moments.of(np.array([[1.0], [2.0], [6.0]]))
        True
        """
        count, mean, distance = self.count + other.count, np.array(self.mean), np.subtract(other.mean, self.mean)
        squares = np.add(self.squares, other.squares) + distance**2 * (self.count * other.count / count)
        mean = mean + distance * (other.count / count)
        return Moments(count=count, mean=tuple(mean.tolist()), squares=tuple(squares.tolist()))

    def statistics(self) -> tuple[tuple[float, ...], tuple[float, ...]]:
        """Return what `channel_statistics` returns."""
        return _rounded(np.array(self.mean), np.sqrt(np.array(self.squares) / self.count))


def _rounded(mean: np.ndarray, sd: np.ndarray) -> tuple[tuple[float, ...], tuple[float, ...]]:
    sd = np.where(sd > 1e-6 * np.maximum(np.abs(mean), 1e-30), sd, 1.0)
    scales = np.maximum(np.abs(mean), sd).tolist()
    rounded = tuple(round(v, 11 - math.floor(math.log10(s))) for v, s in zip(mean.tolist(), scales, strict=True))
    return rounded, tuple(float(f"{v:.12g}") for v in sd)
