"""When a scheduler may first stop a trial. docs/results.md has the replay by which the default was chosen.

Early scores rank trials by how fast they start, and during a warm-up even in reverse. So trials are first compared
at a rung after the warm-up, at the same fraction of their epochs. A trial whose settings apply late stops only at its
later cut. Comparing it there with the others' earlier epochs would favor it.
"""

import math

from gblend.config import TrainConfig
from gblend.config.settings import change_epochs
from gblend.methods import find_method

FIRST_CUT_FRACTION = 0.5
"""Fraction of its epochs that every trial trains by default."""


def default_first_cut(
    method: str, config: TrainConfig, recipe: TrainConfig, *, fraction: float = FIRST_CUT_FRACTION
) -> int:
    """Return the first epoch after which a trial with these settings may stop.

    By then, it has trained at least one epoch after its warm-up, with its second loss weights, and with every searched
    setting that applies only from some epoch on.

    >>> from gblend.recipes import paper_r3d50
    >>> late = paper_r3d50().with_settings({"blend.first_epochs": 30})
    >>> [default_first_cut("online", config, paper_r3d50()) for config in (paper_r3d50(), late)]
    [23, 31]
    """
    found = find_method(method)
    config = found.configure(config)
    starts = [math.ceil(config.optim.warmup_epochs), *change_epochs(config)]
    if len(lengths := found.super_epochs(config)) > 1:
        starts.append(sum(lengths[: 1 + config.blend.staleness]))
    moved = {*config.optim.milestones} ^ {*recipe.optim.milestones}
    starts += sorted(epoch for epoch in config.optim.milestones if moved and min(moved) <= epoch < config.epochs)[:1]
    return max(math.ceil(fraction * config.epochs), 1 + math.ceil(max(starts)))


def default_rung_fraction(recipe: TrainConfig, *, fraction: float = FIRST_CUT_FRACTION) -> float:
    """Return the fraction of their epochs at which all trials are first compared.

    >>> from gblend.recipes import paper_r3d50
    >>> [default_rung_fraction(paper_r3d50().with_settings({"epochs": epochs})) for epochs in (45, 20)]
    [0.5, 0.55]
    """
    return min(1.0, max(fraction, (math.ceil(recipe.optim.warmup_epochs) + 1) / recipe.epochs))
