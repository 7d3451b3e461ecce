"""Settings as JSON values and by dotted name: read them, change them, and say which differ.

``blend.first_epochs`` is the field ``first_epochs`` of ``blend``. Flags, reports and search results
use such names. ``config.json`` nests the sections instead, as ``TrainConfig.to_json`` returns them.

Some settings can change during a run, each after a given epoch:

    --later "4 optim.learning_rate 0.02" "8 blend.fixed_weights [0.2, 0.3, 0.5]"

Up to the first change, the run is identical to one without changes. So a trial of population based training
(`gblend.search.population_based_training`) can continue from the state of another trial with other settings, and the
result is a run that anybody can repeat from the start.
"""

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import Any

from gblend.config.automatic_rules import idle_rules
from gblend.config.dotted_names import Settings, checked_name, setting_names, with_settings
from gblend.config.roles import Role, names_with
from gblend.config.train_config import Auto, TrainConfig
from gblend.errors import InputError
from gblend.storage.urls import hide_signature


def setting_of(config: TrainConfig, name: str) -> Any:
    """Return the value of a setting, as jobs read it.

    >>> setting_of(TrainConfig(name="doc"), "optim.learning_rate")
    0.01
    """
    return _value(config, checked_name(config, name))


def _value(config: TrainConfig, name: str) -> Any:
    section, _, last = name.rpartition(".")
    return config.blend.value_of(last) if section == "blend" else attrgetter(name)(config)


def settings_to_repeat(before: TrainConfig, now: TrainConfig) -> dict[str, Any]:
    """Return the changes with which `with_settings` turns ``before`` into ``now``.

    >>> settings_to_repeat(TrainConfig(name="doc"), TrainConfig(name="doc", epochs=3))
    {'epochs': 3}
    """
    values = {name: _value(now, name) for name in setting_names(now)}
    return {name: value for name, value in values.items() if _differ(value, _value(before, name))}


def _differ(value: Any, other: Any) -> bool:
    return value != other or isinstance(value, Auto) != isinstance(other, Auto)


def with_defaults(settings: Settings, defaults: Settings | None = None) -> dict[str, Any]:
    """Return the nested settings of a run, with today's defaults for the settings that an earlier version lacked.

    >>> new = with_defaults({"name": "doc", "epochs": 3, "optim": {"name": "adamw"}})
    >>> new["epochs"], new["micro_batches"], new["optim"]["name"], new["optim"]["clip_norm"]
    (3, 1, 'adamw', None)
    """
    complete = dict(TrainConfig(name="").to_json() if defaults is None else defaults)
    for name, value in settings.items():
        section = complete.get(name)
        both = isinstance(value, Mapping) and isinstance(section, Mapping)
        complete[name] = with_defaults(value, section) if both else value
    return complete


def differing_settings(runs: Sequence[Settings]) -> list[str]:
    """Name the settings and sections that differ between runs, also between runs of different versions.

    >>> differing_settings([{"epochs": 3, "optim": {"name": "sgd"}}, {"epochs": 4, "optim": {"clip_norm": None}}])
    ['epochs']
    """
    complete = [with_defaults(run) for run in runs]
    idle = set.intersection(*map(idle_rules, complete))
    first, *others = [nest_settings(run | dict.fromkeys(idle)) for run in complete]
    names = sorted({*first, *(name for other in others for name in other)})
    return [name for name in names if any(other.get(name) != first.get(name) for other in others)]


def flatten_settings(settings: Settings) -> dict[str, Any]:
    """Return nested settings as one dictionary with dotted names. Sections without settings disappear.

    >>> flatten_settings({"epochs": 3, "optim": {"name": "adamw"}})
    {'epochs': 3, 'optim.name': 'adamw'}
    """
    flat: dict[str, Any] = {}
    for name, value in settings.items():
        nested = flatten_settings(value) if isinstance(value, Mapping) else None
        flat |= {name: value} if nested is None else {f"{name}.{key}": each for key, each in nested.items()}
    return flat


def nest_settings(settings: Settings) -> dict[str, Any]:
    """Return settings with a dictionary for each section, whether they have dotted names or are nested already.

    >>> nest_settings({"optim": {"name": "adamw"}, "optim.momentum": None})
    {'optim': {'name': 'adamw', 'momentum': None}}
    """
    nested: dict[str, Any] = {}
    for name, value in settings.items():
        section, _, rest = name.partition(".")
        if rest or isinstance(value, Mapping):
            nested[section] = nest_settings({**nested.get(section, {}), **({rest: value} if rest else value)})
        else:
            nested[name] = value
    return nested


def changed_settings(before: Settings, now: Settings) -> dict[str, Any]:
    """Return the settings of ``now`` that ``before`` lacks or has with another value, by dotted name.

    >>> changed_settings({"epochs": 3, "optim": {"name": "sgd"}}, {"epochs": 3, "optim": {"name": "adamw"}})
    {'optim.name': 'adamw'}
    """
    known = flatten_settings(before)
    return {name: value for name, value in flatten_settings(now).items() if known.get(name) != value}


def setting_differences(before: Settings, now: Settings, *, places: tuple[str, str] = ("there", "now")) -> list[str]:
    """Describe the settings that differ, sorted by name. ``places`` says where the two values come from.

    >>> setting_differences({"epochs": 3, "rgb": {"fps": 15.0}}, {"epochs": 4, "rgb": {"fps": 8.0}})
    ['epochs: 3 there, 4 now', 'rgb.fps: 15.0 there, 8.0 now']
    """
    old, new = (  # Earlier releases stored the signatures of links.
        {name: hide_signature(v) if isinstance(v, str) else v for name, v in flatten_settings(each).items()}
        for each in (before, now)
    )
    differing = sorted(name for name in {*old, *new} if old.get(name) != new.get(name))
    return [f"{name}: {old.get(name)} {places[0]}, {new.get(name)} {places[1]}" for name in differing]


CHANGEABLE = names_with(TrainConfig, Role.CHANGEABLE)
"""Settings that can change. None of them decides which epochs, clips or models a run has."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Change:
    """New value of one setting from an epoch on."""

    epoch: int
    """Finished epochs when the new value starts to apply."""
    name: str
    """Dotted name of the setting."""
    value: Any
    """New value, as a JSON value."""

    def __str__(self) -> str:
        return f"{self.epoch} {self.name} {json.dumps(self.value)}"


def parse_change(text: str) -> Change:
    """Parse a change from the form of ``str(change)``. Text values need no quotes.

    >>> parse_change("8 blend.fixed_weights [0.2, 0.8]").value
    [0.2, 0.8]
    >>> str(parse_change("3 blend.scale heads"))
    '3 blend.scale "heads"'
    """
    epoch, _, rest = text.strip().partition(" ")
    name, _, value = rest.strip().partition(" ")
    if not re.fullmatch(r"\d{1,9}", epoch) or not value.strip():
        raise InputError(f"later must be of the form 'EPOCH NAME VALUE', got {text!r}")
    if name not in CHANGEABLE:
        raise InputError(f"later can change {', '.join(CHANGEABLE)}, got {name}")
    try:  # All numbers that can change are real numbers, so 1 means 1.0.
        parsed = json.loads(value, parse_int=float)
    except (json.JSONDecodeError, RecursionError):
        parsed = value.strip()
    return Change(epoch=int(epoch), name=name, value=parsed)


def changes_of(config: TrainConfig) -> list[Change]:
    """Return all changes of a configuration, ordered by epoch."""
    return sorted(map(parse_change, config.later), key=lambda change: change.epoch)


def change_epochs(config: TrainConfig) -> list[int]:
    """Return the epochs after which settings change, in ascending order."""
    return sorted({change.epoch for change in changes_of(config)})


def config_at(config: TrainConfig, epoch: int) -> TrainConfig:
    """Return the configuration that applies after this number of finished epochs.

    >>> config = TrainConfig(name="doc", later=("4 optim.learning_rate 0.02",))
    >>> [config_at(config, epoch).optim.learning_rate for epoch in (3, 4)]
    [0.01, 0.02]
    """
    values = {change.name: change.value for change in changes_of(config) if change.epoch <= epoch}
    return with_settings(config, values) if values else config


def next_change(config: TrainConfig, epoch: int, end: int) -> int:
    """Return the epoch until which the configuration at ``epoch`` applies. It is not later than ``end``.

    >>> next_change(TrainConfig(name="doc", later=("4 blend.smoothing 0.5",)), 2, 10)
    4
    """
    return min([end, *(changed for changed in change_epochs(config) if changed > epoch)])


def check_later(config: TrainConfig) -> None:
    """Raise `InputError` if a change is not possible or would never apply."""
    changes = changes_of(config)
    for change in changes:
        if not 0 < change.epoch < config.epochs:
            raise InputError(
                f"later changes {change.name} after epoch {change.epoch}; in a run of {config.epochs} epochs, the "
                f"epoch must be from 1 to {config.epochs - 1}"
            ).about("later", "epochs")
        try:
            with_settings(config, {change.name: change.value})
        except InputError as error:
            raise InputError(f"later cannot set {change.name} to {change.value!r}: {error}") from None
    times = [(change.epoch, change.name) for change in changes]
    if len(set(times)) < len(times):
        raise InputError(f"later changes a setting twice after the same epoch: {'; '.join(map(str, changes))}")


def to_flags(settings: Mapping[str, Any]) -> list[str]:
    """Return flags that set these settings.

    >>> to_flags({"optim.clip_norm": None, "input.jitter_px": [48, 64]})
    ['--optim.clip-norm', 'None', '--input.jitter-px', '48', '64']
    >>> to_flags({"in_process": True})
    ['--in-process']
    """
    flags = []
    for name, value in settings.items():
        words = [] if value is True else value if isinstance(value, list | tuple) else [value]
        flags += ["--" + name.replace("_", "-"), *map(str, words)]
    return flags
