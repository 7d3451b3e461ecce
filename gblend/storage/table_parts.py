"""Find the files of a table: one file, the matches of a pattern, or a directory as Ray Data and Spark write it."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from urllib.parse import unquote

from gblend.storage.files import Store
from gblend.storage.patterns import expand_pattern

NULL_PARTITION = "__HIVE_DEFAULT_PARTITION__"


@dataclass(frozen=True, kw_only=True, slots=True)
class TablePart:
    """A file with some rows of a table."""

    path: str
    partition: Mapping[str, str | None] = field(default_factory=dict)
    """The cells that its folders give to all rows, as ``split=train`` does. Writers leave them out of the file."""


def table_parts(path: str) -> list[TablePart]:
    """Return the files of a table, ordered by path. A path that does not exist is returned, too."""
    return [part for match in expand_pattern(path) for part in parquet_parts(match) or [TablePart(path=match)]]


def parquet_parts(path: str) -> list[TablePart]:
    """Return the files of a directory that has only Parquet files and partitions; none for any other path.

    As for Arrow and Spark, names that begin with ``_`` or ``.`` do not count.
    """
    store = Store(path)
    if store.is_web or not store.is_directory():  # On the web, directories look like files.
        return []
    return _parts_in(path.rstrip("/"), {}) or []


def _parts_in(folder: str, partition: Mapping[str, str | None]) -> list[TablePart] | None:
    """Return None if the folder has anything else, such as media files."""
    parts = []
    for name, kind in Store(folder).entries().items():
        if name.startswith(("_", ".")):
            continue
        if kind != "directory" and name.lower().endswith(".parquet"):
            parts.append(TablePart(path=f"{folder}/{name}", partition=partition))
            continue
        if kind != "directory" or "=" not in name:
            return None
        column, _, value = name.partition("=")
        cell = None if value == NULL_PARTITION else unquote(value)
        inner = _parts_in(f"{folder}/{name}", {**partition, unquote(column): cell})
        if inner is None:
            return None
        parts += inner
    return parts
