"""The built-in search spaces. Each contains the recipe's own ``online``, and varies settings around its values.

None draws ``blend.scale``: with SGD, the sum of the weights is a second factor of the step size, and Adam cancels it.
A space draws only settings that the trial reads. `gblend.search.near_recipe` chooses the points.
"""

import math
from collections.abc import Iterable, Sequence
from typing import Any

from gblend.config import BlendConfig, TrainConfig
from gblend.config.settings import setting_of
from gblend.methods import Fixed, Method, Online, Tracked, find_method
from gblend.methods.planning import RECIPE_VALUES
from gblend.schemas.heads import branches_of
from gblend.search.sampling import Draw
from gblend.search.search_spaces import SearchSpace, fixed_weights
from gblend.search.trial_config import TrialConfig

RATE, DECAY = "optim.learning_rate", "optim.weight_decay"

RATE_RANGE, DECAY_RANGE = 4, 10
"""Largest factors between a drawn value and the recipe's."""


def schedules(draw: Draw, config: TrainConfig, heads: Sequence[str]) -> TrialConfig:
    """Draw the method, its super-epochs, the source of O and G, and the learning rates of the encoders."""
    method = find_method(draw.choice("method", (Online().name, Tracked().name)[: config.epochs]))
    blend, epochs = config.blend, config.epochs
    lengths = _lengths(blend.first_epochs, below=epochs)
    if method.reads("probes"):
        first = _choice(draw, config, "blend.first_epochs", lengths)
    else:  # It needs a second super-epoch.
        first = draw.choice("blend.first_epochs", lengths)
    if epochs - first > 1:
        _choice(draw, config, "blend.next_epochs", _lengths(blend.next_epochs, below=epochs - first))
    super_epochs = method.super_epochs(_drawn(draw, config, method).config(config))
    if method.reads("probes"):
        _choice(draw, config, "blend.probe_fraction", (0.5, 1.0))
        shorter = _lengths(max(super_epochs), below=max(super_epochs))
        whole = blend.probe_epochs if blend.probe_epochs >= max(super_epochs) else 0
        draw.choice("blend.probe_epochs", [*sorted({*shorter, blend.probe_epochs} - {whole}), whole])
    elif len(super_epochs) > 2:
        _choice(draw, config, "blend.track_since", ("super-epoch", "start"))
    _choice(draw, config, "blend.encoder_rates", ("equal", "weighted"))
    return _drawn(draw, config, method)


def blends(draw: Draw, config: TrainConfig, heads: Sequence[str]) -> TrialConfig:
    """Draw what `schedules` draws, the rules against noise (`gblend.rules`), the learning rate and the weight decay."""
    schedule = schedules(draw, config, heads)
    method, scheduled = find_method(schedule.method), schedule.config(config)
    blend, lengths = scheduled.blend, method.super_epochs(scheduled)
    probes = [*map(blend.probe_length, lengths)] if method.reads("probes") else lengths[:-1]
    if max(probes) > 1 or draw.point.get("blend.track_since") == "start":
        _choice(draw, config, "blend.probe_end", ("last", "best-v"))
    _choice(draw, config, "blend.overfitting_floor", ("none", "standard-error"))
    _choice(draw, config, "blend.shrinkage", (0.0, "noise", 0.25, 0.5))
    if len(probes) > 1:
        _choice(draw, config, "blend.smoothing", (0.0, 0.3, 0.6))
    least = max(1 / len(branches_of(heads)), blend.floor)
    _choice(draw, config, "blend.weight_cap", (cap for cap in (0.5, 0.7, 1.0) if cap >= least))
    _draw_rate(draw, config)
    if (decay := config.optim.weight_decay) > 0:
        draw.real(DECAY, decay / DECAY_RANGE, decay * DECAY_RANGE, scale="log")
    return _drawn(draw, config, method)


def weights(draw: Draw, config: TrainConfig, heads: Sequence[str]) -> TrialConfig:
    """Draw the learning rate, and constant loss weights unless the method is the recipe's own."""
    method = find_method(draw.choice("method", (Online().name, Fixed().name)))
    _choice(draw, config, "blend.encoder_rates", ("equal", "weighted"))
    _draw_rate(draw, config)
    settings = _drawn(draw, config, method).settings
    if method.reads("fixed_weights"):
        settings |= fixed_weights(draw, heads)
    return TrialConfig(method=method, settings=settings)


RECIPE_SPACES: dict[str, SearchSpace] = {"blends": blends, "schedules": schedules, "weights": weights}
"""Search spaces by their names on the command line."""


def _lengths(epochs: int, *, below: int) -> list[int]:
    """Return lengths around that of the recipe.

    >>> _lengths(10, below=45), _lengths(10, below=6)
    ([1, 3, 5, 10, 15, 20], [1, 2, 3])
    """
    around = {1, *(math.ceil(min(epochs, below) * factor) for factor in (0.25, 0.5, 1, 1.5, 2))}
    return sorted(length for length in around if length < below)


def _choice(draw: Draw, config: TrainConfig, name: str, values: Iterable[Any]) -> Any:
    """Draw one of the values, or the recipe's."""
    choices = [*dict.fromkeys([*values, setting_of(config, name)])]
    return draw.choice(name, choices if any(isinstance(each, str) for each in choices) else sorted(choices))


def _draw_rate(draw: Draw, config: TrainConfig) -> None:
    rate = config.optim.learning_rate
    draw.real(RATE, rate / RATE_RANGE, rate * RATE_RANGE, scale="log", points=5)


def _drawn(draw: Draw, config: TrainConfig, method: Method) -> TrialConfig:
    """Return the settings drawn so far. Flags for ``online`` that this method would refuse get their defaults."""
    unread = {
        f"blend.{name}": BlendConfig().value_of(name)
        for name in (*Online.settings, "scale")
        if not method.reads(name) and config.blend.value_of(name) not in RECIPE_VALUES[name]
    }
    return TrialConfig(method=method, settings=unread | draw.point).without(["method"])
