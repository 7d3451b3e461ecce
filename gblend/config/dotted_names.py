"""Name and replace the fields of nested dataclasses, such as ``blend.first_epochs``."""

import difflib
import inspect
import os
from collections.abc import Mapping
from dataclasses import fields, is_dataclass, replace
from operator import attrgetter
from typing import Any, TypeVar

import numpy as np

from gblend.config.custom_code import name_of
from gblend.config.setting_types import typed_value
from gblend.config.transforms_config import SECTION, name_transforms
from gblend.errors import InputError

Settings = Mapping[str, Any]
"""Values of settings, by dotted name or nested."""

Config = TypeVar("Config")


def with_settings(config: Config, settings: Settings, prefix: str = "") -> Config:
    """Return the configuration with some settings changed. All changes to a section are checked together.

    A name or value that is not allowed is an `InputError`, in which ``prefix`` comes before the names.

    >>> from gblend.config import TrainConfig
    >>> with_settings(TrainConfig(name="doc"), {"epochs": 20, "blend.first_epochs": 4}).blend.first_epochs
    4
    >>> with_settings(TrainConfig(name="doc"), {"input": {"jitter_px": [48, 64]}}).input.jitter_px
    (48, 64)
    """
    part: Any = config
    changes: dict[str, Any] = {}
    sections: dict[str, dict[str, Any]] = {}
    for name, value in settings.items():
        first, _, rest = name.partition(".")
        if is_dataclass(getattr(part, first, None)) and (rest or isinstance(value, Mapping)):
            sections.setdefault(first, {}).update({rest: value} if rest else value)
        else:
            setting = prefix + checked_name(part, name, prefix)
            changes[name] = typed_value(type(part), name, _plain(value, setting), setting=setting)
    for name, section_settings in sections.items():
        changes[name] = with_settings(getattr(part, name), section_settings, f"{prefix}{name}.")
    try:
        return replace(part, **changes)
    except InputError as error:  # If the changes contradict each other, any of them may be the wrong one.
        error.about(*error.settings or (prefix + name for name in changes))
        raise


def _plain(value: Any, setting: str) -> Any:
    """Return a value as a configuration holds it: tuples, Python's numbers, paths as text, and code by its name."""
    if setting.startswith(SECTION):
        return name_transforms(value, setting)
    if isinstance(value, os.PathLike):
        return os.fspath(value)
    if inspect.isclass(value) or inspect.isfunction(value):
        return name_of(value, setting=setting)
    if isinstance(value, np.floating):
        return float(str(value))  # 0.01 in single precision is not 0.009999999776482582 to the user.
    if isinstance(value, np.generic | np.ndarray):
        value = value.tolist()
    return tuple(_plain(item, setting) for item in value) if isinstance(value, list | tuple) else value


def checked_name(part: Any, name: str, prefix: str = "") -> str:
    """Return ``name`` if it is a setting of ``part``. Otherwise, raise an error that suggests a similar name."""
    known = setting_names(part)
    if name not in known:
        close = difflib.get_close_matches(name, known, n=1)
        hint = f"; did you mean {prefix}{close[0]}?" if close else ""
        raise InputError(f"there is no setting {prefix}{name}{hint}").about(prefix + name)
    return name


def setting_names(config: Any, prefix: str = "") -> list[str]:
    """Return the dotted names of all settings."""
    names = []
    for field in fields(config):
        value = getattr(config, field.name)
        names += setting_names(value, f"{prefix}{field.name}.") if is_dataclass(value) else [f"{prefix}{field.name}"]
    return names


def dotted_names(config: Any, settings: Settings) -> list[str]:
    """Return the dotted names of settings that may be nested. A dictionary that is a setting's value stays whole.

    >>> from gblend.config import TrainConfig
    >>> dotted_names(TrainConfig(name="doc"), {"epochs": 3, "model.encoders": {"other": {"pose": "my:Encoder"}}})
    ['epochs', 'model.encoders.other']
    """
    names = []
    for name, value in settings.items():
        if isinstance(value, Mapping) and is_dataclass(section := attrgetter(name)(config)):
            names += [f"{name}.{inner}" for inner in dotted_names(section, value)]
        else:
            names.append(name)
    return names


def flag_text(value: Any) -> str:
    """Format the value of a flag as on the command line."""
    return " ".join(map(str, value)) if isinstance(value, list | tuple) else str(value)
