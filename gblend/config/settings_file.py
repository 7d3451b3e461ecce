"""Reads a JSON file of settings that a user has written. Its errors advise a correction, and never a deletion."""

import json
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from gblend.errors import InputError
from gblend.storage.files import read_bytes

SYNTAX = "JSON has double quotes, no comments, and no comma after the last entry"


@dataclass(frozen=True, kw_only=True, slots=True)
class SettingsFile:
    """The content of a file."""

    values: dict[str, Any]
    repeated_keys: tuple[str, ...] = ()
    """Dotted names that one object has more than once. The last value counts."""


class _Object(dict[str, Any]):
    """A JSON object that remembers how often it had each key."""

    def __init__(self, pairs: list[tuple[str, Any]]) -> None:
        super().__init__(pairs)
        self.counts = Counter(key for key, _ in pairs)


def read_settings_file(path: str) -> SettingsFile:
    """Read a file that exists."""
    content = read_bytes(path)
    try:
        values = json.loads(content)
    except json.JSONDecodeError as error:
        place = f"line {error.lineno}, column {error.colno}"
        raise InputError(f"{path} is no valid JSON at {place} ({error.msg}); correct it: {SYNTAX}") from None
    except UnicodeDecodeError as error:
        raise InputError(f"{path} is no text at byte {error.start}; save it as UTF-8") from None
    if not isinstance(values, dict):
        raise InputError(f'{path} holds {json.dumps(values)[:20]}; write the settings as an object: {{"epochs": 10}}')
    return SettingsFile(values=values, repeated_keys=tuple(_repeated(json.loads(content, object_pairs_hook=_Object))))


def _repeated(section: _Object, prefix: str = "") -> Iterator[str]:
    for key, value in section.items():
        if section.counts[key] > 1:
            yield prefix + key
        if isinstance(value, _Object):
            yield from _repeated(value, f"{prefix}{key}.")
