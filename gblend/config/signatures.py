"""Signatures of custom code, whose annotations may have names that only a type checker imports."""

import inspect
import sys
from collections.abc import Callable
from typing import Any


def signature_of(code: Callable[..., Any], *, follow_wrapped: bool = True) -> inspect.Signature:
    """Return `inspect.signature`, which by default evaluates the deferred annotations of Python 3.14."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        return inspect.signature(code, follow_wrapped=follow_wrapped, annotation_format=Format.STRING)
    return inspect.signature(code, follow_wrapped=follow_wrapped)
