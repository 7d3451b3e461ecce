"""Check the value of a setting against the annotation of its field. Each configuration checks the ranges itself."""

from collections.abc import Mapping
from dataclasses import fields
from functools import cache
from numbers import Real
from types import NoneType, UnionType
from typing import Any, Literal, LiteralString, Union, get_args, get_origin, get_type_hints

from gblend.errors import InputError

TYPE_NAMES = {int: "a whole number", float: "a number", str: "text", LiteralString: "text", NoneType: "None"}

THRESHOLDS = ("patience", "ogm_last_epoch", "holdout_max_clips")
"""Whole numbers that are mostly compared, so that stored runs may have other numbers there."""

_annotations = cache(get_type_hints)


def freeze_lists(section: Any) -> None:
    """Replace the lists in a frozen dataclass by tuples, so that one from JSON or YAML equals its original."""
    for item in fields(section):
        if isinstance(value := getattr(section, item.name), list):
            object.__setattr__(section, item.name, tuple(value))


def typed_value(section: type, name: str, value: Any, *, setting: str) -> Any:
    """Return the value for a field of a dataclass, with 3.0 as 3 where a whole number is needed.

    >>> from gblend.config import OptimConfig
    >>> typed_value(OptimConfig, "milestones", (3.0, 5), setting="optim.milestones")
    (3, 5)
    """
    annotation = float if name in THRESHOLDS else _annotations(section)[name]
    try:
        return _convert(value, annotation)
    except TypeError:
        raise InputError(
            f"{setting} has the wrong type or value; it must be {_describe(annotation)}, got {value!r}"
        ).about(setting) from None


def _convert(value: Any, annotation: Any) -> Any:
    origin, parts = get_origin(annotation), get_args(annotation)
    if origin in (Union, UnionType):
        for part in parts:
            try:
                return _convert(value, part)
            except TypeError:
                continue
    elif origin is Literal:
        if isinstance(value, str | Real) and value in parts:
            return parts[parts.index(value)]
    elif origin is tuple:
        if isinstance(value, tuple) and (parts[-1] is ... or len(value) == len(parts)):
            return tuple(_convert(item, parts[0]) for item in value)
    elif origin is dict:
        if isinstance(value, Mapping):
            return {_convert(key, parts[0]): _convert(item, parts[1]) for key, item in value.items()}
    elif annotation is int and isinstance(value, float) and value.is_integer():
        return int(value)
    elif isinstance(value, {float: Real, LiteralString: str}.get(annotation, annotation)):
        return value
    raise TypeError


def _describe(annotation: Any) -> str:
    origin, parts = get_origin(annotation), get_args(annotation)
    if origin in (Union, UnionType):
        return " or ".join(map(_describe, parts))
    if origin is Literal:
        return " or ".join(map(repr, parts))
    if origin is tuple:
        return f"a list of {'' if parts[-1] is ... else f'{len(parts)} '}values, each {_describe(parts[0])}"
    return "a dictionary of texts" if origin is dict else TYPE_NAMES.get(annotation, f"a {annotation.__name__}")
