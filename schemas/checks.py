"""Checks of settings and schemas. Each raises a one-line `InputError` that says what is wrong and what is allowed."""

from dataclasses import fields
from types import NoneType
from typing import Any, Literal, get_args, get_origin

import pyarrow as pa

from gblend.errors import InputError


def require(condition: bool, name: str, rule: str, value: Any) -> None:
    """Raise `InputError` unless the condition holds.

    >>> require(False, "epochs", "at least 1", 0)
    Traceback (most recent call last):
        ...
    gblend.errors.InputError: epochs must be at least 1, got 0
    """
    if not condition:
        raise InputError(f"{name} must be {rule}, got {value}").about(name)


def require_number(name: str, value: Any, *, maximum: float) -> None:
    """Require a number above 0 and at most ``maximum``.

    >>> require_number("rgb.fps", 0.0, maximum=240.0)
    Traceback (most recent call last):
        ...
    gblend.errors.InputError: rgb.fps must be above 0 and at most 240, got 0.0
    """
    # NaN fails too, because every comparison with it is false.
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 < value <= maximum:
        raise InputError(f"{name} must be above 0 and at most {maximum:g}, got {value!r}")


def require_whole(name: str, value: Any, *, minimum: int, maximum: int) -> None:
    """Require an integer from ``minimum`` to ``maximum``, both included."""
    if isinstance(value, bool) or not isinstance(value, int) or not minimum <= value <= maximum:
        raise InputError(f"{name} must be a whole number in {minimum}..{maximum}, got {value!r}")


def require_one_of(name: str, value: Any, allowed: tuple[str, ...]) -> None:
    """Require one of the allowed values."""
    if value not in allowed:
        raise InputError(f"{name} must be {' or '.join(allowed)}, got {value!r}")


def require_choices(config: Any, section: str) -> None:
    """Require an allowed value in every field of a dataclass whose type is a ``Literal``, or a ``Literal`` or None.

    The command line checks such values itself, but a configuration that is made in Python can misspell them.
    ``section`` is the prefix of field names in errors, such as ``loss.``.
    """
    for item in fields(config):
        value, parts = getattr(config, item.name), get_args(item.type)
        optional = len(parts) == 2 and parts[1] is NoneType
        choices = parts[0] if optional else item.type
        if get_origin(choices) is Literal and not (optional and value is None):
            allowed = get_args(choices)
            require(value in allowed, section + item.name, f"one of {', '.join(map(str, allowed))}", repr(value))


def require_schema(found: pa.Schema, expected: pa.Schema, *, what: str, remedy: str) -> None:
    """As `require_columns`, with a plain ``ValueError``, which the example of earlier releases shows.

    >>> require_schema(pa.schema([("a", pa.int64())]), pa.schema([("a", pa.string())]), what="f", remedy="rewrite it")
    Traceback (most recent call last):
        ...
    ValueError: f does not fit its schema: column 'a' is int64, must be string; rewrite it
    """
    try:
        require_columns(found, expected, what=what, remedy=remedy)
    except InputError as error:
        raise ValueError(str(error)) from None


def require_columns(found: pa.Schema, expected: pa.Schema, *, what: str, remedy: str) -> None:
    """Require every expected column with its type. Other columns are allowed.

    Readers call this once, when they open a file, and trust the schema from then on. ``what`` names the file in the
    error, and ``remedy`` ends it with what the user can do.
    """
    problems = []
    for field in expected:
        index = found.get_field_index(field.name)
        if index < 0:
            problems.append(f"column {field.name!r} ({field.type}) is missing")
        elif not _is_compatible(found.field(index).type, field.type):
            problems.append(f"column {field.name!r} is {found.field(index).type}, must be {field.type}")
    if problems:
        raise InputError(f"{what} does not fit its schema: {'; '.join(problems)}; {remedy}")


def _is_compatible(found: pa.DataType, expected: pa.DataType) -> bool:
    """Compare types without the names of list elements and the offset width of strings, which Parquet may change."""
    if pa.types.is_list(expected):
        return (pa.types.is_list(found) or pa.types.is_large_list(found)) and found.value_type == expected.value_type
    if pa.types.is_string(expected):
        return pa.types.is_string(found) or pa.types.is_large_string(found)
    return found == expected
