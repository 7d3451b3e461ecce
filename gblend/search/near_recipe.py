"""The points of a search that starts from the recipe, after PriorBand (Mallik et al., NeurIPS 2023).

A recipe is a better guess than a random point, and a dozen trials cannot cover a dozen settings. So the recipe is the
first trial, the next ones make the changes that matter most, and the others change one or two settings at random.
Trials without probes cost a fraction of the others, so they look for the learning rate, and later trials adopt it.
"""

import math
from collections.abc import Collection, Mapping
from typing import Any

import numpy as np

from gblend.config import TrainConfig
from gblend.config.settings import flatten_settings
from gblend.methods import Fixed, Online, Tracked
from gblend.search.recipe_spaces import DECAY, RATE
from gblend.search.sampling import Domain, Point, Sample, Space, different_points, sample_at, sample_space
from gblend.search.trial_config import TrialConfig

NEAR_STREAM = 0x2EA7
"""Keeps the random numbers of these points independent of others."""

WEIGHTED = {"blend.encoder_rates": "weighted"}

WITHOUT_PROBES = {
    "method": Tracked().name,
    "blend.first_epochs": 1,
    "blend.next_epochs": 1,
    "blend.track_since": "start",
    **WEIGHTED,
}
"""The changes that replace the probes of a recipe (docs/results.md)."""

UNCUT_TRIALS = 2
"""The first trials are never stopped: the recipe, which the others must beat, and a schedule without probes."""

RATE_FACTORS = (2, 0.5, 4)
"""Learning rates of the next trials, relative to the recipe's."""

PROBES_EVERY = 3
"""One in so many of the random points has probes."""


def points_near_recipe(space: Space[TrialConfig], recipe: TrainConfig, *, seed: int, count: int) -> list[Sample]:
    """Return different points, the recipe's first. A larger ``count`` only adds points; small spaces give fewer."""
    own = flatten_settings(recipe.to_json()) | {"method": Online().name}
    first_changes = _first_changes(recipe)

    def sample_number(number: int) -> Sample:
        rng = np.random.default_rng((NEAR_STREAM, seed, number))

        def at(changes: Mapping[str, Any]) -> Sample:
            def choose(domain: Domain) -> Any:
                wanted = (values.get(domain.name) for values in (changes, own))
                return next(filter(domain.contains, wanted), domain.random(rng))

            return sample_space(space, choose)

        if number and at({}).domains["method"].contains(Fixed().name):  # No recipe has weights to stay near.
            rate = recipe.optim.learning_rate * dict(enumerate(RATE_FACTORS, UNCUT_TRIALS)).get(number, 1)
            rates = str(rng.choice(("equal", "weighted")))
            return at({"method": Fixed().name, RATE: rate, "blend.encoder_rates": rates})
        if number < len(first_changes):
            return at(first_changes[number])
        start = at({} if number % PROBES_EVERY == 0 else WITHOUT_PROBES)
        domains = [domain for name, domain in start.domains.items() if name != "method" and len(domain.grid()) > 1]
        # Long searches use up the nearest points, and then move further.
        point = dict(start.point)
        for position in rng.integers(len(domains), size=rng.integers(1, 3 + number // 32)):
            domain = domains[position]
            point[domain.name] = _neighbor(domain, point[domain.name], rng)
        return at(point)

    return different_points(sample_number, count)


def with_optimizer_of(
    best: Point, sample: Sample, space: Space[TrialConfig], recipe: TrainConfig, *, known: Collection[Point]
) -> Sample:
    """Give a point the learning rate and weight decay of the best trial, where it has the recipe's.

    Its cost stays the same, so a dry run knows it. The point does not move if it would become a ``known`` one.
    """
    point = sample.point | {name: best[name] for name in unvaried_optimizer(sample.point, recipe)}
    return sample if point in known else sample_at(space, point)


def unvaried_optimizer(point: Point, recipe: TrainConfig) -> list[str]:
    """Return the names of those optimizer settings of a point that have the recipe's value."""
    own = {RATE: recipe.optim.learning_rate, DECAY: recipe.optim.weight_decay}
    return [name for name, value in own.items() if point.get(name) == value]


def _first_changes(recipe: TrainConfig) -> list[Mapping[str, Any]]:
    """Return the changes of the first trials. A space that does not draw a setting skips its changes."""
    first = math.ceil(min(recipe.blend.first_epochs, recipe.epochs) / 2)
    following = math.ceil(min(recipe.blend.next_epochs, recipe.epochs - first) / 2)
    return [
        {},
        WITHOUT_PROBES,
        *({**WITHOUT_PROBES, RATE: recipe.optim.learning_rate * factor} for factor in RATE_FACTORS),
        {**WITHOUT_PROBES, "blend.shrinkage": "noise" if recipe.blend.shrinkage == 0 else 0.0},
        WEIGHTED,
        {"blend.first_epochs": first, "blend.next_epochs": following},
    ]


def _neighbor(domain: Domain, value: Any, rng: np.random.Generator) -> Any:
    """Return an adjacent choice, or a number within a quarter of the domain's logarithmic range."""
    if domain.kind == "choice":
        position = domain.values.index(value)
        return domain.values[rng.choice([at for at in (position - 1, position + 1) if 0 <= at < len(domain.values)])]
    moved = value * (domain.high / domain.low) ** rng.uniform(-0.25, 0.25)
    return float(min(max(moved, domain.low), domain.high))
