"""A dict of Ray Tune's domains as a search space. Its name is its JSON, so a search stores it like any other."""

import json
import math
from collections.abc import Mapping, Sequence
from decimal import Decimal
from typing import Any

from gblend.config import TrainConfig
from gblend.config.settings import flatten_settings
from gblend.errors import InputError
from gblend.methods import Online
from gblend.search.sampling import Draw, plain_value
from gblend.search.trial_config import TrialConfig

OWN_TUNER = "call gblend.fit(..., after_epoch=tune.report) in your own Tuner (docs/ray-programs.md)"


def refuse_tune_objects(**arguments: object) -> None:
    """Raise `InputError` for an argument such as a scheduler of Tune, which a search could not store."""
    for name, value in arguments.items():
        if any(kind.__module__.startswith("ray.") for kind in type(value).__mro__):
            raise InputError(f"{name} cannot be Tune's {type(value).__name__}; give a name, or {OWN_TUNER}")


def space_text(space: Mapping[str, Any]) -> str:
    """Return the name of a space, given domains and constants by the dotted or nested names of settings."""
    domains = {name: _describe(name, value) for name, value in flatten_settings(space).items()}
    return json.dumps(domains, sort_keys=True)


def draw_from_text(text: str, draw: Draw, config: TrainConfig, heads: Sequence[str]) -> TrialConfig:
    """Draw a trial of the space that `space_text` has named."""
    by_kind = {"choice": draw.choice, "integer": draw.integer, "real": draw.real}
    settings = {name: by_kind[kind](name, **arguments) for name, (kind, arguments) in json.loads(text).items()}
    return TrialConfig(method=settings.pop("method", Online().name), settings=settings)


def _describe(name: str, value: Any) -> tuple[str, dict[str, Any]]:
    """Return the method of `Draw` for a domain, and its arguments."""
    from ray.tune.search import sample  # Only here, because reading a stored search needs no Ray.

    if name.endswith(".grid_search"):
        raise InputError(f'space cannot have {name}; use tune.choice with search="grid", or {OWN_TUNER}')
    items = value.categories if isinstance(value, sample.Categorical) else value
    if isinstance(items, list | tuple) and any(isinstance(item, sample.Domain) for item in items):
        raise InputError(f"space: {name} has domains within a list; use tune.choice of whole values, or {OWN_TUNER}")
    if not isinstance(value, sample.Domain):
        return "choice", {"values": [plain_value(value, name)]}
    if isinstance(value, sample.Categorical):
        return "choice", {"values": plain_value(value.categories, name)}
    domain: Any = value
    sampler = domain.get_sampler()
    is_integer = isinstance(value, sample.Integer)
    if isinstance(sampler, sample.Quantized) and is_integer and sampler.q == 1:
        sampler = sampler.sampler
    if isinstance(sampler, sample.Quantized) and isinstance(sampler.sampler, sample.Uniform):
        low, high, step = (Decimal(str(number)) for number in (domain.lower, domain.upper, sampler.q))
        multiples = range(math.ceil(low / step), math.floor(high / step) + 1)
        return "choice", {"values": [domain.cast(multiple * step) for multiple in multiples]}
    if not isinstance(sampler, sample.Uniform | sample.LogUniform):
        raise InputError(
            f"space: {name} must be a constant, choice, uniform, quniform, loguniform, randint, qrandint or "
            f"lograndint; for other domains, {OWN_TUNER}"
        )
    scale = "log" if isinstance(sampler, sample.LogUniform) else "linear"
    if is_integer:  # Tune excludes the upper end.
        return "integer", {"low": int(domain.lower), "high": int(domain.upper) - 1, "scale": scale}
    return "real", {"low": float(domain.lower), "high": float(domain.upper), "scale": scale}
