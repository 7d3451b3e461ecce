"""Reads the documents and tables of a dataset: ``dataset.json``, its Parquet files, and ``done.json`` of its shards.

`gblend.storage.shard_files` reads the clips.
"""

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache

import pyarrow as pa
import pyarrow.parquet as pq

from gblend.errors import InputError
from gblend.schemas.checks import require_columns
from gblend.schemas.indexes import DATASET_INDEX_FILE, ORIGIN_COLUMN
from gblend.schemas.layout import (
    CLIPS_FILE,
    DATASET_FILE,
    DONE_FILE,
    LEDGER_FILE,
    SHARD_LEDGER_FILE,
    DatasetInfo,
    ShardDone,
)
from gblend.schemas.tables import LEDGER_SCHEMA
from gblend.storage.files import Store

HINT = "rerun `gblend preprocess`"
"""Hint for missing or damaged shard files."""


def read_dataset_info(data: str) -> DatasetInfo:
    """Read ``dataset.json``. A directory without this file is not a finished dataset."""
    path, stored = f"{data.rstrip('/')}/{DATASET_FILE}", Store(data).read(DATASET_FILE)
    if stored is None:
        raise InputError(f"{path} does not exist: {data} is not a finished dataset; {HINT}")
    try:
        return DatasetInfo.loads(stored.decode(), what=path)
    except UnicodeDecodeError as error:
        raise InputError(f"{path} is damaged ({error}); {HINT}") from None


def find_dataset_info(data: str) -> DatasetInfo | None:
    """Read ``dataset.json``; None if the dataset is not finished or the file cannot be read."""
    try:
        return read_dataset_info(data)
    except ValueError:
        return None


@dataclass(frozen=True, kw_only=True, slots=True)
class BegunDataset:
    """A dataset as a job has found it at its start."""

    data: str
    index: str
    """`DatasetInfo.index`, which changes with the shards."""

    def has_changed(self) -> bool:
        """Whether `gblend preprocess` has changed the shards since, or is making them again."""
        info = find_dataset_info(self.data)
        return info is None or info.index != self.index


def changed_dataset_error(data: str) -> InputError:
    """Return the error for a job whose shards another job has made again."""
    return InputError(f"the dataset {data} has changed since this job began: shards were made again; run the job again")


def read_done(store: Store, shard: str) -> ShardDone | None:
    """Read the ``done.json`` of a shard; None if there is none."""
    stored = store.read(f"{shard}/{DONE_FILE}")
    try:
        return None if stored is None else ShardDone.loads(stored.decode())
    except ValueError as error:
        path = f"{store.url.rstrip('/')}/{shard}/{DONE_FILE}"
        raise InputError(f"{path} cannot be read ({error}); {HINT}") from None


def find_done(store: Store, shard: str) -> ShardDone | None:
    """Read the ``done.json`` of a shard; None if the shard is not finished.

    A shard also counts as unfinished if its ``done.json`` cannot be read or one of its files has another size than
    stated there, as after a crash of the machine or an interrupted copy.
    """
    try:
        done = read_done(store, shard)
    except ValueError:
        return None
    if done is None or not {CLIPS_FILE, SHARD_LEDGER_FILE} <= set(done.sizes):
        return None
    return done if all(store.size(f"{shard}/{file}") == size for file, size in done.sizes.items()) else None


def require_done(store: Store, shard: str) -> ShardDone:
    """Read the ``done.json`` of a shard. An unfinished shard is an `InputError`."""
    done = find_done(store, shard)
    if done is None:
        raise InputError(f"shard {shard} of {store.url} is not finished; run `gblend preprocess` again first")
    return done


def read_shard_table(store: Store, name: str, file: str) -> pa.Table:
    """Read a whole Arrow file of a finished shard, such as ``clips.arrow``."""
    data = store.read(f"{name}/{file}")
    if data is None:
        raise InputError(f"shard {name} has a {DONE_FILE} but no {file}; delete its directory and rerun")
    try:
        return pa.ipc.open_file(data).read_all()
    except pa.ArrowInvalid as error:
        raise InputError(f"{file} of shard {name} is damaged ({error}); delete its directory and rerun") from None


def read_ledger(data: str) -> pa.Table | None:
    """Read the ledger of a dataset, with a row for every clip of its manifest; None if there is none."""
    ledger = _find_table(data, LEDGER_FILE, hint=f"delete it and {HINT}")
    if ledger is not None:
        require_columns(ledger.schema, LEDGER_SCHEMA, what=f"{data.rstrip('/')}/{LEDGER_FILE}", remedy=HINT)
    return ledger


def read_annotations_table(data: str, file: str, *, columns: list[str] | None = None) -> pa.Table:
    """Read the annotations that a dataset has beside its shards, from the file that ``dataset.json`` names.

    Without ``columns``, all are read.
    """
    hint = f"delete {DATASET_FILE} beside it and {HINT}"  # Otherwise that job would read the table, too.
    table = _find_table(data, file, hint=hint, columns=columns)
    if table is None:
        raise InputError(f"{data.rstrip('/')}/{file} is missing; {hint}")
    return table


def _find_table(data: str, file: str, *, hint: str, columns: list[str] | None = None) -> pa.Table | None:
    """Read a Parquet file of a dataset; None if there is none.

    Only this thread reads it: a thread of Arrow that still holds the bytes when Python ends would abort the process.
    `pq.read_table` starts such threads, and imports pandas.
    """
    stored = Store(data).read(file)
    try:
        return None if stored is None else pq.ParquetFile(pa.BufferReader(stored)).read(columns, use_threads=False)
    except pa.ArrowInvalid as error:
        raise InputError(f"{data.rstrip('/')}/{file} is not a Parquet file ({error}); {hint}") from None


@dataclass(frozen=True, kw_only=True, slots=True)
class IndexedFile:
    """A row of ``index.parquet`` (`gblend.schemas.indexes`)."""

    size: int
    sha256: str
    origin: str
    missing: list[int]


def read_dataset_index(data: str, info: DatasetInfo) -> Mapping[tuple[str, str], IndexedFile]:
    """Read ``index.parquet``, by shard and file name. It is empty unless it is the one that ``info`` names."""
    return _read_dataset_index(data.rstrip("/"), info.index) if info.index else {}


@lru_cache(maxsize=1)
def _read_dataset_index(data: str, sha256: str) -> Mapping[tuple[str, str], IndexedFile]:
    stored = Store(data).read(DATASET_INDEX_FILE)
    if stored is None or hashlib.sha256(stored).hexdigest() != sha256:
        return {}
    rows = pq.ParquetFile(pa.BufferReader(stored)).read(use_threads=False).to_pylist()
    return {
        (row["shard"], row["file"]): IndexedFile(
            size=row["bytes"],
            sha256=row["sha256"],
            origin=row.get(ORIGIN_COLUMN, row["sha256"]),
            missing=row["missing"],
        )
        for row in rows
    }
