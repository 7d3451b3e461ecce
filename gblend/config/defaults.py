"""Defaults that can be told from the same value given by a user. ``--gpus`` replaces only these.

Anywhere else they are plain numbers and texts.
"""

from typing import Any


class _Int(int):
    pass


class _Float(float):
    pass


class _Text(str):
    pass


def default(value: int | float | str) -> Any:
    """Mark a value as one that nobody has chosen."""
    return {int: _Int, float: _Float, str: _Text}[type(value)](value)


def is_default(value: object) -> bool:
    """Return whether a value is None, or comes from `default`.

    >>> is_default(default("fp32")), is_default("fp32")
    (True, False)
    """
    return value is None or isinstance(value, _Int | _Float | _Text)
