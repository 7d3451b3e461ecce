"""Find methods of a custom class that were meant to override one of its base class, and are never called."""

import difflib
import inspect
import logging
import sys
from collections.abc import Iterator
from types import CodeType

from gblend.config.custom_code import is_user_file
from gblend.errors import InputError

logger = logging.getLogger(__name__)

MISSPELT_FROM = 0.88
"""Similarity of two names from which one counts as a misspelling of the other: one letter in nine may differ."""

CALLBACK_PREFIXES = ("before_", "after_", "on_")


def check_overrides(code: object, base: type) -> None:
    """Raise `InputError` for a misspelt method of ``base``, and warn of others that are named like callbacks.

    A method whose name the custom code itself uses is a helper, and may have any name.

    >>> class Base:
    ...     def after_backward(self): ...
    >>> class Mine(Base):
    ...     def after_backwards(self): ...
    >>> check_overrides(Mine(), Base)
    Traceback (most recent call last):
        ...
    gblend.errors.InputError: gblend never calls Mine.after_backwards; rename it to after_backward
    """
    known = [name for name, value in vars(base).items() if inspect.isfunction(value) and not name.startswith("_")]
    classes = [each for each in type(code).__mro__ if each is not base and issubclass(each, base)]
    defined = {name for each in classes for name, value in vars(each).items() if inspect.isfunction(value)}
    used = names_in_custom_code(code, base)
    for name in sorted(name for name in defined - used if not name.startswith("_") and not hasattr(base, name)):
        problem = f"gblend never calls {type(code).__name__}.{name}"
        meant = difflib.get_close_matches(name, [each for each in known if each not in defined], 1, MISSPELT_FROM)
        if meant:
            raise InputError(f"{problem}; rename it to {meant[0]}")
        if name.startswith(CALLBACK_PREFIXES):
            logger.warning(f"warning: {problem}; the methods of {base.__name__} are {', '.join(known)}")


def names_in_custom_code(code: object, base: type) -> set[str]:
    """Return `names_used` of the modules that define a custom subclass of ``base``, and of the user's that they use."""
    classes = [each for each in type(code).__mro__ if issubclass(each, base)]
    parts: list[object] = [each for each in classes if not each.__module__.startswith("gblend.")]
    modules = [each.__module__ for each in parts]
    for module in modules:  # The list grows.
        for value in list(getattr(sys.modules.get(module), "__dict__", {}).values()):
            if inspect.ismodule(value) or inspect.isclass(value) or inspect.isfunction(value):
                home = value.__name__ if inspect.ismodule(value) else value.__module__
                if home == module:
                    parts.append(value)
                elif home not in modules and is_user_file(getattr(sys.modules.get(home), "__file__", None) or "<>"):
                    modules.append(home)
    return {name for part in parts for name in names_used(part)}


def names_used(code: object) -> Iterator[str]:
    """Yield the attributes, globals and string constants that a function uses, or the methods of a class."""
    if isinstance(code, str):
        yield code
    if isinstance(code, CodeType):
        yield from code.co_names
        parts = code.co_consts
    elif isinstance(code, type):
        parts = [value for value in vars(code).values() if not isinstance(value, type)]
    elif isinstance(code, property):
        parts = [code.fget]
    else:
        parts = [getattr(inspect.unwrap(code), "__code__", None)] if callable(code) else []
    for part in parts:
        yield from names_used(part)
