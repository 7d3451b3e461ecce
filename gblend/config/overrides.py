"""Which attributes of a custom class override a method of its base class. Only names and signatures decide that.

Code that uses the name of such a method for anything else is refused before it trains. Its stored runs still load.
"""

import difflib
import inspect
import logging
from collections.abc import Callable
from functools import cache
from typing import Any

from gblend.config.signatures import signature_of
from gblend.errors import InputError

logger = logging.getLogger(__name__)

MISSPELT_FROM = 0.88
"""Similarity of two names from which one counts as a misspelling of the other: one letter in nine may differ."""

CALLBACK_PREFIXES = ("before_", "after_", "on_")

IF_HELPER = "if it is a helper, begin its name with an underscore"


def overrides(code: object, base: type, name: str) -> bool:
    """Return whether an object replaces a method of ``base`` by something that takes the arguments of that method."""
    value, original = getattr(code, name), getattr(base, name)
    if not inspect.ismethod(value):
        return callable(value)
    return value.__func__ is not original and _takes_arguments_of(value.__func__, original)


def require_signatures(code: object, base: type) -> None:
    """Raise `InputError` if an attribute has the name of a method of ``base``, and cannot be called like that."""
    for name, original in _methods_of(base).items():
        value = getattr(code, name)
        is_inherited = getattr(value, "__func__", None) is original
        if not (is_inherited or (callable(value) and _binds(value, original, skipped=1))):
            expected = ", ".join(_parameters(original))
            raise InputError(f"{type(code).__name__}.{name} must take the arguments ({expected}); {IF_HELPER}")


def _methods_of(base: type) -> dict[str, Callable[..., Any]]:
    return {name: value for name, value in vars(base).items() if inspect.isfunction(value) and name[0] != "_"}


@cache
def _takes_arguments_of(function: Callable[..., Any], original: Callable[..., Any]) -> bool:
    return _binds(function, original, skipped=0)


def _binds(function: Callable[..., Any], original: Callable[..., Any], *, skipped: int) -> bool:
    """Whether a function takes the arguments of ``original``, without the first ``skipped`` ones."""
    parameters = signature_of(original).parameters
    keywords = {name: None for name, each in parameters.items() if each.kind is each.KEYWORD_ONLY}
    positional = [None] * (len(parameters) - len(keywords) - skipped)
    try:
        signature_of(function, follow_wrapped=False).bind(*positional, **keywords)
    except (TypeError, ValueError):  # A bound method that does not even take `self` has no signature.
        return False
    return True


def check_overrides(code: object, base: type) -> None:
    """Apply `require_signatures`, and warn of methods that look like callbacks, and that gblend does not call.

    With nearly the name of a method of ``base`` and exactly its parameters, that is an `InputError`.

    >>> class Base:
    ...     def after_backward(self, model): ...
    >>> class Mine(Base):
    ...     def after_backwards(self, model): ...
    >>> check_overrides(Mine(), Base)
    Traceback (most recent call last):
        ...
    gblend.errors.InputError: gblend never calls Mine.after_backwards; rename it to after_backward, or, if it is ...
    """
    require_signatures(code, base)
    known = _methods_of(base)
    classes = [each for each in reversed(type(code).__mro__) if each is not base and issubclass(each, base)]
    defined = {name: value for each in classes for name, value in vars(each).items() if name[0] != "_"}
    for name in sorted(defined.keys() - getattr(code, "__dataclass_fields__", {}).keys()):
        value, own = defined[name], f"{type(code).__name__}.{name}"
        if hasattr(base, name) or not inspect.isfunction(value):
            continue
        if meant := difflib.get_close_matches(name, known.keys() - defined, 1, MISSPELT_FROM):
            problem = f"gblend never calls {own}; rename it to {meant[0]}, or, {IF_HELPER}"
            if _parameters(value) == _parameters(known[meant[0]]) or value.__code__.co_flags & inspect.CO_VARARGS:
                raise InputError(problem)
            logger.warning(f"warning: {problem}")
        elif name.startswith(CALLBACK_PREFIXES):
            logger.warning(f"warning: gblend never calls {own}; it calls {', '.join(known)}; {IF_HELPER}")


def _parameters(function: Callable[..., Any]) -> list[str]:
    return list(signature_of(function).parameters)
