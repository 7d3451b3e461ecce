"""Find the files of a table: one file, the matches of a pattern, or a directory as Ray Data and Spark write it."""

import logging
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cache
from urllib.parse import unquote

from gblend.errors import StoreError
from gblend.storage.files import Store
from gblend.storage.paths import absolute
from gblend.storage.patterns import expand_pattern
from gblend.storage.store_errors import is_refused

logger = logging.getLogger(__name__)

NULL_PARTITION = "__HIVE_DEFAULT_PARTITION__"

TABLE_LOGS = {"Delta": "_delta_log", "Hudi": ".hoodie", "Iceberg": "metadata"}
"""Formats that keep the files of former versions, and the folder that tells which files are current."""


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


def warn_of_deleted_rows(part: str) -> None:
    """Warn if a file is a part of a table with versions. gblend reads all of its files, and not its log."""
    if part.lower().endswith(".parquet") and "::" not in part and not Store(part).is_web:
        _warn_of_log(re.sub(r"(/[^/]*=[^/]*)*/[^/]*$", "", absolute(part)))


@cache  # A job opens its table many times.
def _warn_of_log(folder: str) -> None:
    roots = {"Delta": folder, "Hudi": folder}
    if folder.endswith("/data") and not folder.endswith("://data"):
        roots["Iceberg"] = folder.removesuffix("/data")
    for kind, root in roots.items():
        try:
            names = Store(f"{root}/{TABLE_LOGS[kind]}").entries()
        except (PermissionError, StoreError) as error:
            if isinstance(error, StoreError) and not is_refused(error):
                raise
            continue  # Reading the files may be allowed all the same.
        if any(kind != "Iceberg" or name.endswith(".metadata.json") for name in names):
            logger.warning(
                f"warning: all Parquet files of the {kind} table {root} are read, so deleted and outdated rows may be "
                f"included; export it first, as with ray.data.read_{kind.lower()}(...).write_parquet(DIRECTORY)"
            )
