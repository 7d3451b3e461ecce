"""Reads and writes JSON documents at any path or URL.

Documents are written atomically. A document that cannot be read is an error that names the file and the hint. Numbers
that are not finite are written as null, because JSON has no form for them.
"""

import dataclasses
import json
import math
import zipfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any

from gblend.errors import InputError
from gblend.storage.files import exists, read_bytes, write_bytes

DAMAGED = "restore it, or delete its directory and repeat the command that wrote it"
"""Hint for a document that cannot be read."""


def to_json(record: Any) -> Any:
    """Convert a dataclass to JSON values. Numbers that are not finite become null.

    >>> from gblend.schemas.run import HeadScore
    >>> to_json(HeadScore(loss_nats=float("nan"), metrics={"accuracy": 0.5}, count=2))
    {'loss_nats': None, 'metrics': {'accuracy': 0.5}, 'count': 2}
    """
    return finite_or_null(dataclasses.asdict(record))


def field_values(record: Any) -> dict[str, Any]:
    """Return the fields of a dataclass. As ``default`` of `json.dumps`, it saves the deep copy of `dataclasses.asdict`.

    >>> from gblend.schemas.run import HeadScore
    >>> json.dumps([HeadScore(loss_nats=0.7, metrics={"accuracy": 0.5}, count=2)], default=field_values)
    '[{"loss_nats": 0.7, "metrics": {"accuracy": 0.5}, "count": 2}]'
    """
    return {field.name: getattr(record, field.name) for field in dataclasses.fields(record)}


def write_json(path: str, values: Any) -> None:
    """Write JSON values to a file atomically."""
    write_text(path, json.dumps(values, indent=1, allow_nan=False) + "\n")


def write_text(path: str, text: str) -> None:
    """Write text to a file atomically."""
    write_bytes(path, text.encode())


def read_json(path: str) -> Any:
    """Read a JSON document. Raise a readable `InputError` if it is missing or damaged."""
    try:
        data = read_bytes(path)
    except FileNotFoundError:
        raise InputError(f"{path} does not exist; is the directory above it the result of a finished job?") from None
    try:
        return json.loads(data)
    except ValueError as error:
        raise InputError(f"{path} is damaged: it is no JSON document ({error}); {DAMAGED}") from None


@contextmanager
def reading(path: str) -> Iterator[None]:
    """Name the file in the errors that the readers of NumPy and Arrow raise for a damaged one."""
    try:
        yield
    except InputError:
        raise
    except (ValueError, EOFError, zipfile.BadZipFile) as error:
        raise InputError(f"{path} is damaged ({error}); {DAMAGED}") from error


def read_object(path: str) -> dict[str, Any]:
    """Read a JSON document that must be an object."""
    values = read_json(path)
    if not isinstance(values, dict):
        raise InputError(f"{path} is damaged: it holds {json.dumps(values)[:20]} instead of an object; {DAMAGED}")
    return values


def read_optional(path: str) -> dict[str, Any]:
    """Read a JSON object. If its file does not exist, it is empty."""
    return read_object(path) if exists(path) else {}


def write_lines(path: str, records: Iterable[Any]) -> None:
    """Write dataclasses, or JSON values, to a JSON-lines file atomically, one per line."""
    lines = (to_json(record) if dataclasses.is_dataclass(record) else record for record in records)
    write_text(path, "".join(json.dumps(line, allow_nan=False) + "\n" for line in lines))


def read_lines(path: str) -> list[dict[str, Any]]:
    """Read a JSON-lines file. If it does not exist, the list is empty."""
    try:
        return [json.loads(line) for line in read_bytes(path).splitlines()]
    except FileNotFoundError:
        return []


def finite_or_null(value: Any) -> Any:
    """Return JSON values with None for the numbers that are not finite."""
    if isinstance(value, dict):
        return {key: finite_or_null(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [finite_or_null(item) for item in value]
    if isinstance(value, float) and not math.isfinite(value):
        return None
    return value
