"""Sampling of search spaces: random points, points of a grid, known points and perturbed points.

A search space is a function that draws its settings one after another. Later draws can depend on earlier ones, so the
space has no invalid points:

    def space(draw: Draw) -> ...:
        first = draw.integer("blend.first_epochs", 1, 12)
        if first < 12:  # otherwise there is no second super-epoch
            draw.integer("blend.next_epochs", 1, 12 - first)

A `Domain` has the values that one setting can take. The caller of the space decides how `Draw` chooses one of them.
Optuna's suggestions use the same functions (`gblend.search.optuna_search`).
"""

import itertools
import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal, TypeVar

import numpy as np

from gblend.errors import InputError

Scale = Literal["linear", "log"]

RESAMPLE_PROBABILITY = 0.25
"""Probability that `Domain.perturb` draws a new random value. Otherwise it moves to a neighbour."""

PERTURB_FACTORS = (0.8, 1.25)
"""`Domain.perturb` multiplies a number by one of these. Their product is 1, so two opposite steps cancel."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Domain:
    """The values that one setting can take."""

    name: str
    kind: Literal["choice", "integer", "real"]
    """``choice``: a list of values. ``integer`` and ``real``: a closed range of numbers."""
    values: tuple[Any, ...] = ()
    """Values of a choice. Adjacent values are neighbours."""
    low: int | float = 0.0
    """Lower end of a range."""
    high: int | float = 0.0
    """Upper end of a range."""
    scale: Scale = "linear"
    """Scale on which random values of a range are uniform and grid values are equidistant."""
    points: int | None = None
    """Number of grid values in a range. None: every integer."""

    def grid(self) -> tuple[Any, ...]:
        """Return the grid values in ascending order, without duplicates.

        >>> Domain(name="n", kind="integer", low=1, high=12, scale="log", points=3).grid()
        (1, 3, 12)
        >>> Domain(name="s", kind="real", low=0.0, high=0.8, points=3).grid()
        (0.0, 0.4, 0.8)
        """
        if self.kind == "choice":
            return self.values
        if self.kind == "integer" and (self.points is None or self.points > self.high - self.low):
            return tuple(range(int(self.low), int(self.high) + 1))
        assert self.points is not None
        return tuple(dict.fromkeys(self._value_at(share) for share in np.linspace(0, 1, self.points)))

    def random(self, rng: np.random.Generator) -> Any:
        """Draw a random value, uniformly on `scale`."""
        if self.kind == "choice":
            return self.values[int(rng.integers(len(self.values)))]
        if self.kind == "integer" and self.scale == "linear":
            return int(rng.integers(int(self.low), int(self.high) + 1))
        return self._value_at(float(rng.random()))

    def contains(self, value: Any) -> bool:
        """Return whether the setting can take this value."""
        if self.kind == "choice":
            return value in self.values
        is_number = isinstance(value, int) if self.kind == "integer" else isinstance(value, int | float)
        return is_number and not isinstance(value, bool) and self.low <= value <= self.high

    def perturb(self, value: Any, rng: np.random.Generator) -> Any:
        """Return a neighbour of the value, or sometimes a new random value."""
        if not self.contains(value) or rng.random() < RESAMPLE_PROBABILITY:
            return self.random(rng)
        if self.kind == "choice":
            position = self.values.index(value) + int(rng.choice((-1, 1)))
            return self.values[min(max(position, 0), len(self.values) - 1)]
        factor = float(rng.choice(PERTURB_FACTORS))
        if self.kind == "integer":
            # Rounding may give the old value again, so the step is at least 1.
            step, further = (1, max) if factor > 1 else (-1, min)
            return int(min(max(further(round(value * factor), value + step), self.low), self.high))
        return float(min(max(value * factor, self.low), self.high))

    def _value_at(self, share: float) -> Any:
        """Return the value at a share, from 0 to 1, of the way from `low` to `high`."""
        if self.kind == "integer" and self.scale == "log":
            # An integer n covers the interval from log(n) to log(n + 1).
            low, high = np.log(self.low), np.log(self.high + 1)
            return int(min(np.floor(np.exp(low + share * (high - low)) + 1e-9), self.high))
        if self.scale == "log":
            value = float(np.exp(np.log(self.low) + share * (np.log(self.high) - np.log(self.low))))
        else:
            value = float(self.low + share * (self.high - self.low))
        value = min(max(value, self.low), self.high)
        return round(value) if self.kind == "integer" else value


Value = TypeVar("Value", bound=str | int | float | bool | tuple[Any, ...] | None)
Output = TypeVar("Output")

Point = dict[str, Any]
"""Drawn values by the name of their setting, in the order of the draws."""

RANDOM_STREAM, GRID_STREAM, PERTURB_STREAM = 0x5EA2C4, 0x6819, 0x30FE
"""Keep the random numbers of a search independent of those of training."""

MAX_REPEATS = 100
"""A search for new points ends after this many known points in a row: the space probably has no others."""

MAX_GRID_POINTS = 2000
"""Larger grids are sampled, because listing them would take too long."""


@dataclass(kw_only=True)
class Draw:
    """Draws the values of a search space, and records them."""

    choose: Callable[[Domain], Any]
    """Returns the value of the next draw."""
    point: Point = field(default_factory=dict)
    """Values drawn so far."""
    domains: dict[str, Domain] = field(default_factory=dict)
    """Domain of each value."""

    def choice(self, name: str, values: Sequence[Value]) -> Value:
        """Return one of the values: texts, numbers, None, or tuples of them. Adjacent values should be similar."""
        if not len(values):
            raise InputError(f"{name} has no value to choose from")
        return self._draw(Domain(name=name, kind="choice", values=tuple(plain_value(each, name) for each in values)))

    def integer(self, name: str, low: int, high: int, *, scale: Scale = "linear", points: int | None = None) -> int:
        """Return an integer of a closed range. A grid has ``points`` of them, or all if that is None."""
        return self._draw(Domain(name=name, kind="integer", low=low, high=high, scale=scale, points=points))

    def real(self, name: str, low: float, high: float, *, scale: Scale = "linear", points: int = 3) -> float:
        """Return a number of a closed range. A grid has ``points`` of them."""
        return self._draw(Domain(name=name, kind="real", low=low, high=high, scale=scale, points=points))

    def _draw(self, domain: Domain) -> Any:
        name = domain.name
        if name in self.point:
            raise InputError(f"{name} is drawn twice")
        if domain.kind != "choice":
            if domain.low > domain.high:
                raise InputError(f"{name} must have low <= high, got {domain.low} and {domain.high}")
            if domain.scale == "log" and domain.low <= 0:
                raise InputError(f"{name} must be positive on a log scale, got {domain.low}")
        value = self.choose(domain)
        self.point[name], self.domains[name] = value, domain
        return value


Space = Callable[[Draw], Output]
"""Draws a point and returns what it means, for example a `gblend.search.trial_config.TrialConfig`."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Sample:
    """A point of a search space."""

    point: Point
    domains: Mapping[str, Domain]
    output: Any
    """What the space returned."""


def plain_value(value: Any, name: str) -> Any:
    """Return a drawn value in the form that it has again after it was stored as JSON.

    >>> plain_value([np.int64(2), [0.5, None]], "shape")
    (2, (0.5, None))
    """
    if isinstance(value, np.generic | np.ndarray):
        value = value.tolist()
    if isinstance(value, list | tuple):
        return tuple(plain_value(each, name) for each in value)
    if not isinstance(value, str | int | float | None):
        raise InputError(
            f"{name} must choose among texts, numbers, None or tuples of them, got {value!r}; choose among names, and "
            "look the value up"
        )
    return value


def is_same_point(first: Any, second: Any) -> bool:
    """Return whether two points, or values in them, are equal but for rounding.

    The last digits of NumPy's ``exp`` and ``log`` depend on the processor, and a search may continue on another one.

    >>> is_same_point({"rate": 0.1 + 0.2, "n": 3}, {"rate": 0.3, "n": 3}), is_same_point({"n": 3}, {"n": 4})
    (True, False)
    """
    if isinstance(first, dict) and isinstance(second, dict):
        return first.keys() == second.keys() and all(is_same_point(first[name], second[name]) for name in first)
    if isinstance(first, list | tuple) and isinstance(second, list | tuple):
        return len(first) == len(second) and all(map(is_same_point, first, second))
    return math.isclose(first, second) if isinstance(first, float) and isinstance(second, float) else first == second


def sample_space(space: Space[Any], choose: Callable[[Domain], Any]) -> Sample:
    """Sample one point. ``choose`` returns the value for each domain."""
    draw = Draw(choose=choose)
    output = space(draw)
    return Sample(point=draw.point, domains=draw.domains, output=output)


def sample_at(space: Space[Any], point: Mapping[str, Any]) -> Sample:
    """Evaluate the space at a known point.

    Raises:
        InputError: The space does not contain the point.

    >>> sample_at(lambda draw: draw.integer("n", 1, 4) * 2, {"n": 3}).output
    6
    """

    def choose(domain: Domain) -> Any:
        if domain.name not in point:
            raise InputError(f"the point has no {domain.name}; it has {', '.join(point)}")
        if not domain.contains(point[domain.name]):
            raise InputError(f"{domain.name} cannot be {point[domain.name]!r} in this space")
        return point[domain.name]

    sample = sample_space(space, choose)
    unknown = [name for name in point if name not in sample.point]
    if unknown:
        raise InputError(f"this space does not draw {', '.join(unknown)} at this point")
    return sample


def random_point(space: Space[Any], *, seed: int, number: int) -> Sample:
    """Sample a random point that depends only on the space, the seed and the number."""
    rng = np.random.default_rng((RANDOM_STREAM, seed, number))
    return sample_space(space, lambda domain: domain.random(rng))


def random_points(space: Space[Any], *, seed: int, count: int) -> list[Sample]:
    """Sample different random points. Small spaces may give fewer than ``count``."""
    return different_points(lambda number: random_point(space, seed=seed, number=number), count)


def different_points(sample_number: Callable[[int], Sample], count: int) -> list[Sample]:
    """Call the function with 0, 1, 2, ... until it has returned ``count`` different points or only known ones."""
    samples: dict[tuple, Sample] = {}
    number = repeats = 0
    while len(samples) < count and repeats < MAX_REPEATS:
        sample = sample_number(number)
        key = tuple(sample.point.items())
        repeats = repeats + 1 if key in samples else 0
        samples.setdefault(key, sample)
        number += 1
    return list(samples.values())


def grid_points(space: Space[Any]) -> Iterator[Sample]:
    """Yield every point of the grid. The last draw changes fastest.

    >>> def space(draw):
    ...     return draw.choice("a", ("x", "y")) == "y" and draw.integer("n", 1, 2)
    >>> [sample.point for sample in grid_points(space)]
    [{'a': 'x'}, {'a': 'y', 'n': 1}, {'a': 'y', 'n': 2}]
    """
    prefix: list[Any] = []
    while True:
        sample, remaining = _first_with_prefix(space, prefix)
        yield sample
        while remaining and not remaining[-1]:
            remaining.pop()
        if not remaining:
            return
        prefix = [*list(sample.point.values())[: len(remaining) - 1], remaining[-1][0]]


def _first_with_prefix(space: Space[Any], prefix: Sequence[Any]) -> tuple[Sample, list[tuple[Any, ...]]]:
    """Return the first grid point whose values start with ``prefix``, and the later grid values of each draw."""
    remaining: list[tuple[Any, ...]] = []

    def choose(domain: Domain) -> Any:
        values = domain.grid()
        position = values.index(prefix[len(remaining)]) if len(remaining) < len(prefix) else 0
        remaining.append(values[position + 1 :])
        return values[position]

    return sample_space(space, choose), remaining


def random_grid_points(space: Space[Any], *, seed: int, count: int) -> list[Sample]:
    """Return different grid points in random order. Small grids may have fewer than ``count``.

    If the grid has more than `MAX_GRID_POINTS` points, the value of each setting is drawn at random from its grid.
    """
    points = list(itertools.islice(grid_points(space), MAX_GRID_POINTS + 1))
    if len(points) <= MAX_GRID_POINTS:
        order = np.random.default_rng((GRID_STREAM, seed)).permutation(len(points))
        return [points[position] for position in order[:count]]

    def sample_number(number: int) -> Sample:
        rng = np.random.default_rng((GRID_STREAM, seed, number))
        return sample_space(space, lambda domain: (values := domain.grid())[int(rng.integers(len(values)))])

    return different_points(sample_number, count)


def perturb_point(
    space: Space[Any], point: Mapping[str, Any], *, movable: Sequence[str], seed: Sequence[int]
) -> Sample:
    """Sample a point near another point of the same space.

    Only ``movable`` settings change. If the space then draws a setting that ``point`` lacks, its value is random.
    """
    rng = np.random.default_rng((PERTURB_STREAM, *seed))

    def choose(domain: Domain) -> Any:
        if domain.name in movable:
            return domain.perturb(point.get(domain.name), rng)
        if domain.contains(point.get(domain.name)):
            return point[domain.name]
        return domain.random(rng)

    return sample_space(space, choose)
