"""Settings of one method of a comparison, which are part of its name: ``naive(optim.learning_rate=0.01)``."""

import re
from collections.abc import Iterable, Mapping
from functools import cache
from typing import Any

from gblend.config import TrainConfig
from gblend.config.custom_code import accepted_keywords, format_call, parse_keywords
from gblend.config.roles import Role, names_with
from gblend.config.settings import setting_names, setting_of
from gblend.errors import InputError
from gblend.methods.base import UNIMODAL_PREFIX
from gblend.methods.gradient_blending import PROBE_FREE, ProbeFree

TRAIN_ON = "blend.train_on"

DATA_SETTINGS = names_with(TrainConfig, Role.CLIPS | Role.SAMPLING)
"""The settings that decide the clips and windows of a run."""

SHARED_SETTINGS = names_with(TrainConfig, Role.CLIPS | Role.SAMPLING | Role.SHARED)
"""The settings that all methods of a comparison share, because they decide its clips, its scores or its workers."""

DEFAULTS = TrainConfig(name="")
SETTINGS = setting_names(DEFAULTS)


def is_custom(name: str) -> bool:
    """Return whether a name is that of a custom method."""
    return ":" in name.partition("(")[0] and not name.startswith(UNIMODAL_PREFIX)


def split_settings(name: str) -> tuple[str, dict[str, Any]]:
    """Return the name of a method without its settings, and the settings by dotted name.

    The end of a setting's name is enough if no other setting has that ending. A custom method keeps the arguments of
    its class.

    >>> split_settings("ogm-ge(alpha=0.8, optim.name='sgd')")
    ('ogm-ge', {'blend.ogm_alpha': 0.8, 'optim.name': 'sgd'})
    """
    path, parenthesis, text = name.partition("(")
    if not parenthesis:
        return name, {}
    try:
        given = parse_keywords(text)
    except (SyntaxError, ValueError) as error:
        if is_custom(name):
            return name, {}  # Creating it reports the error.
        raise InputError(f"cannot read method {name}: {error}; the form is {path}(learning_rate=0.01)") from None
    arguments = {}
    if is_custom(name):
        accepted = accepted_keywords("method", path, given)
        arguments = {key: value for key, value in given.items() if key in accepted or not _matches(key)}
        if len(arguments) == len(given):
            return name, {}
    settings = {_setting(key, name): value for key, value in given.items() if key not in arguments}
    return format_call(path, arguments), {key: _one_spelling(value, key) for key, value in settings.items()}


def join_settings(name: str, settings: Mapping[str, Any]) -> str:
    """Return the name of a method with settings.

    >>> join_settings("lab:Mix(rate=1)", {"epochs": 3})
    'lab:Mix(rate=1,epochs=3)'
    """
    if not settings:
        return name
    path, parenthesis, text = name.partition("(")
    return format_call(path, {**(parse_keywords(text) if parenthesis else {}), **dict(sorted(settings.items()))})


def implied_settings(name: str) -> dict[str, Any]:
    """Return the settings that the name of a method stands for, unless it has other values in parentheses."""
    return dict(PROBE_FREE) if name.partition("(")[0] == ProbeFree().name else {}


def own_settings(name: str) -> dict[str, Any]:
    """Return all settings that a method does not take from the shared configuration."""
    return implied_settings(name) | split_settings(name)[1]


def own_names(name: str) -> list[str]:
    """Name the settings and arguments of a stored run's method, without importing a custom one."""
    _, has_arguments, arguments = name.partition("(")
    return [*implied_settings(name), *(parse_keywords(arguments) if has_arguments else ())]


def override_implied(name: str, config: TrainConfig, chosen: Iterable[str]) -> str:
    """Return the name of a method whose implied settings yield to the ``chosen`` ones of a configuration.

    >>> override_implied("probe-free", TrainConfig(name="doc"), ["epochs", "blend.next_epochs"])
    'probe-free(blend.next_epochs=5)'
    """
    implied = implied_settings(name)
    values = {key: setting_of(config, key) for key in chosen if key in implied}
    overrides = {key: value for key, value in values.items() if value != implied[key]}
    if not overrides:
        return name
    method, settings = split_settings(name)
    return join_settings(method, overrides | settings)


def with_own_settings(name: str, config: TrainConfig) -> TrainConfig:
    """Return the configuration of a method, given the shared configuration of a comparison."""
    settings = own_settings(name)
    try:
        return config.with_settings(settings) if settings else config
    except InputError as error:
        raise InputError(f"method {name}: {error}") from None


def _one_spelling(value: Any, setting: str) -> Any:
    """Return a value in the type of its setting, so that equal methods have one name. `with_settings` checks it."""
    kind = type(setting_of(DEFAULTS, setting))
    is_whole = type(value) in (int, float) and abs(value) < 2**53 and value == int(value)
    return tuple(value) if isinstance(value, list) else kind(value) if is_whole and kind in (int, float) else value


@cache
def _matches(key: str) -> list[str]:
    """Return the settings that a key may mean: by their whole name, their last part, or their last words."""
    patterns = (re.escape(key), rf".*\.{re.escape(key)}", rf".*_{re.escape(key)}")
    matches = next(filter(None, ([name for name in SETTINGS if re.fullmatch(each, name)] for each in patterns)), [])
    return [
        name for name in matches if not name.startswith(names_with(TrainConfig, Role.AUGMENTATION))
    ] or matches  # No method has its own.


def _setting(key: str, method: str) -> str:
    matches = _matches(key)
    if len(matches) != 1:
        hint = f"write one of {', '.join(matches)}" if matches else "`gblend train --help-all` lists them"
        raise InputError(f"method {method}: {key} names {'several settings' if matches else 'no setting'}; {hint}")
    if matches[0].startswith(SHARED_SETTINGS):
        raise InputError(f"method {method}: all methods share {matches[0]}; set it by its flag or in the recipe")
    return matches[0]
