"""The fields of a spec that its JSON has, and with it its fingerprint."""

from collections.abc import Collection
from dataclasses import fields
from typing import Any


def stored_fields(spec: Any, *, always: Collection[str]) -> dict[str, Any]:
    """Return the fields that are named in ``always``, or differ from their defaults.

    ``always`` are those of a spec's first release. Add none, or every stored dataset would count as changed.
    """
    values = {item.name: (getattr(spec, item.name), item.default) for item in fields(spec)}
    return {name: value for name, (value, default) in values.items() if name in always or value != default}
