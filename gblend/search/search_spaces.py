"""Search spaces by name, and parts for custom ones. A space is a function with the signature `SearchSpace`.

The spaces here do not contain the recipe's schedule. Custom spaces build on them, and searches that began with them
continue, so their draws must not change. New searches take the same names from `gblend.search.recipe_spaces`.

A space only draws settings that the trial reads: for example, no length of later super-epochs if there are none, and no
settings of probes for a method without probes. A custom space can call the functions below and draw some settings
itself.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from gblend.config import TrainConfig
from gblend.config.custom_code import import_callable
from gblend.methods import Fixed, Online, Tracked, find_method
from gblend.schedule import super_epochs
from gblend.schemas.checks import require_one_of
from gblend.schemas.heads import branches_of, heads_by_task
from gblend.search.sampling import Draw
from gblend.search.trial_config import TrialConfig
from gblend.search.tune_space import draw_from_text

SearchSpace = Callable[[Draw, TrainConfig, Sequence[str]], TrialConfig]
"""Draws the method and settings of a trial, given the recipe's configuration and the names of all heads."""

DRAWN_AROUND_RECIPE = ("optim.learning_rate", "optim.weight_decay")
"""Settings that vary around the recipe's value. A space ignores the recipe's value of every other setting it draws."""


def blends(draw: Draw, config: TrainConfig, heads: Sequence[str]) -> TrialConfig:
    """Draw the method, super-epochs, probes, rules for the weights, learning rate and weight decay."""
    method, settings = schedule(draw, config.epochs)
    lengths = super_epochs(config.epochs, settings["blend.first_epochs"], settings.get("blend.next_epochs", 1))
    if find_method(method).reads("probes"):
        settings |= probes(draw, lengths)
    # `tracked` estimates weights from every super-epoch except the last. A probe is at most as long as its super-epoch.
    estimated = lengths if find_method(method).reads("probes") else lengths[:-1]
    longest = min(max(estimated), settings.get("blend.probe_epochs", max(estimated)))
    settings |= rules(draw, estimates=len(estimated), longest=longest, branches=len(branches_of(heads)))
    return TrialConfig(method=method, settings={**settings, **optimizer(draw, config)})


def schedules(draw: Draw, config: TrainConfig, heads: Sequence[str]) -> TrialConfig:
    """Draw only the method, super-epochs and probes: a small space for searches with few trials."""
    method, settings = schedule(draw, config.epochs)
    lengths = super_epochs(config.epochs, settings["blend.first_epochs"], settings.get("blend.next_epochs", 1))
    if find_method(method).reads("probes"):
        settings |= reuse(draw)
        settings |= probes(draw, lengths[1:] if settings["blend.reuse"] == "offline" else lengths)
    return TrialConfig(method=method, settings=settings)


def weights(draw: Draw, config: TrainConfig, heads: Sequence[str]) -> TrialConfig:
    """Draw constant loss weights, whose sum is 1 in every task, and the learning rate.

    Population based training can change both during a run.
    """
    return TrialConfig(method=Fixed().name, settings=fixed_weights(draw, heads) | learning_rate(draw, config))


def fixed_weights(draw: Draw, heads: Sequence[str]) -> dict[str, Any]:
    """Draw a loss weight for each head. Their sum is 1 in every task."""
    drawn = {head: draw.real(f"weight.{head}", 0.02, 1.0, scale="log") for head in heads}
    shares = [
        drawn[head] / sum(drawn[other] for other in task) for task in heads_by_task(heads).values() for head in task
    ]
    return {"blend.fixed_weights": tuple(shares)}


SPACES: dict[str, SearchSpace] = {"blends": blends, "schedules": schedules, "weights": weights}
"""Search spaces by their names on the command line."""


def find_space(name: str) -> SearchSpace:
    """Return a search space by its name. A custom one, ``module:function``, is imported; see also `space_text`."""
    if name.startswith("{"):
        return partial(draw_from_text, name)
    if ":" in name:
        return import_callable("space", name, purpose="a Draw, the configuration and the names of the heads")
    require_one_of("--space", name, (*SPACES, "module:function"))
    return SPACES[name]


def schedule(draw: Draw, epochs: int) -> tuple[str, dict[str, Any]]:
    """Draw the method and the lengths of its super-epochs.

    `tracked` needs two super-epochs, because its weights come from the previous one.
    """
    method = draw.choice("method", (Online().name, Tracked().name) if epochs > 1 else (Online().name,))
    last = epochs if find_method(method).reads("probes") else epochs - 1
    first = draw.integer("blend.first_epochs", 1, last, scale="log", points=3)
    settings: dict[str, Any] = {"blend.first_epochs": first}
    if first < epochs:
        settings["blend.next_epochs"] = draw.integer("blend.next_epochs", 1, epochs - first, scale="log", points=3)
    return method, settings


def reuse(draw: Draw) -> dict[str, Any]:
    """Draw whether `online` takes its first weights from full-length probes.

    Trials share these probes only if they have the same optimizer settings. Otherwise the probes cost too much, so a
    space that varies the learning rate does not draw this.
    """
    return {"blend.reuse": draw.choice("blend.reuse", ("none", "offline"))}


def probes(draw: Draw, probed: Sequence[int]) -> dict[str, Any]:
    """Draw the size and length of the probes of `online`. ``probed`` are the super-epochs that start with probes, in
    epochs.
    """
    settings: dict[str, Any] = {}
    if probed:
        settings["blend.probe_fraction"] = draw.choice("blend.probe_fraction", (0.25, 0.5, 1.0))
        if max(probed) > 1:
            settings["blend.probe_epochs"] = draw.integer("blend.probe_epochs", 1, max(probed), scale="log", points=2)
    return settings


def rules(draw: Draw, *, estimates: int, longest: int, branches: int) -> dict[str, Any]:
    """Draw the rules (`gblend.rules`) that turn O and G into weights, beyond the paper's formula.

    ``estimates`` is how often the trial estimates weights, and ``longest`` the length of the longest probe in epochs.
    """
    settings: dict[str, Any] = {}
    if longest > 1:
        settings["blend.probe_end"] = draw.choice("blend.probe_end", ("last", "best-v"))
    settings |= {
        "blend.overfitting_floor": draw.choice("blend.overfitting_floor", ("none", "standard-error")),
        "blend.shrinkage": draw.choice("blend.shrinkage", (0.0, 0.25, 0.5, "noise")),
    }
    if estimates > 1:
        settings["blend.smoothing"] = draw.choice("blend.smoothing", (0.0, 0.3, 0.6))
    caps = [cap for cap in (0.5, 0.7, 1.0) if cap * branches >= 1.0]
    settings["blend.weight_cap"] = draw.choice("blend.weight_cap", caps)
    settings["blend.scale"] = draw.choice("blend.scale", ("one", "heads"))
    return settings


def optimizer(draw: Draw, config: TrainConfig) -> dict[str, Any]:
    """Draw the learning rate, and the weight decay up to a factor of 10 from the recipe's."""
    settings = learning_rate(draw, config)
    decay = config.optim.weight_decay
    if decay > 0:
        settings["optim.weight_decay"] = draw.real("optim.weight_decay", decay / 10, decay * 10, scale="log")
    return settings


def learning_rate(draw: Draw, config: TrainConfig) -> dict[str, Any]:
    """Draw the learning rate up to a factor of 3 from the recipe's."""
    rate = config.optim.learning_rate
    return {"optim.learning_rate": draw.real("optim.learning_rate", rate / 3, rate * 3, scale="log")}
