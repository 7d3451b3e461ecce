"""Reads the documents and tables of a dataset: ``dataset.json``, its Parquet files, and ``done.json`` of its shards.

`gblend.storage.shard_files` reads the clips.
"""

import hashlib
import os
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache, partial

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from jaxtyping import Bool

from gblend.errors import InputError
from gblend.process.threads import map_in_threads
from gblend.schemas.checks import require_columns
from gblend.schemas.embedding_source import EmbeddingSource, SpeechSource
from gblend.schemas.features import STORED_MODALITIES
from gblend.schemas.indexes import DATASET_INDEX_FILE, ORIGIN_COLUMN
from gblend.schemas.layout import (
    CLIPS_FILE,
    DATASET_FILE,
    DONE_FILE,
    LEDGER_FILE,
    SHARD_LEDGER_FILE,
    DatasetInfo,
    ShardDone,
    feature_file,
    feature_name,
)
from gblend.schemas.shard_specs import SPEECH_KEY
from gblend.schemas.tables import LEDGER_SCHEMA, pc
from gblend.storage.files import Store
from gblend.storage.open_file import RemoteFile
from gblend.storage.store_errors import DeniedError

HINT = "rerun `gblend preprocess`"
"""Hint for missing or damaged documents and tables."""

ARROW_END = b"ARROW1"
"""The last bytes of every Arrow IPC file."""

UNKNOWN_SIZE = 0
"""Size in ``done.json`` of a file that was lost together with it. No Arrow file is complete with this size."""


class DamagedFileError(InputError):
    """A file of a shard is missing or damaged. Work that does not need the file goes on without it."""


def read_dataset_info(data: str) -> DatasetInfo:
    """Read ``dataset.json``. A directory without this file is not a finished dataset.

    A custom modality has a count of 0 in all splits only if the shards confirm that no clip in use has it.
    """
    path, stored = f"{data.rstrip('/')}/{DATASET_FILE}", Store(data).read(DATASET_FILE)
    if stored is None:
        raise InputError(f"{path} does not exist: {data} is not a finished dataset; {HINT}")
    try:
        info = DatasetInfo.loads(stored.decode(), what=path)
    except UnicodeDecodeError as error:
        raise InputError(f"{path} is damaged ({error}); {HINT}") from None
    for name in info.columns if info.present else ():
        if not any(counts.get(name) for counts in info.present.values()):
            info = _with_confirmed_absence(data, info, name, stored)
    return info


def _with_confirmed_absence(data: str, info: DatasetInfo, name: str, stored: bytes) -> DatasetInfo:
    """Set the counts of a modality to 0 if no clip in use has it, and otherwise leave them open.

    By default, runs leave out what no clip has. But release 0.17.0 counted the clips of a missing file as 0.
    """
    try:
        is_absent = not _is_in_use(data, name, stored)
    except (InputError, DeniedError, PermissionError):  # A job that needs the file names it.
        is_absent = False
    own = {name: 0} if is_absent else {}
    present = {split: {m: n for m, n in counts.items() if m != name} | own for split, counts in info.present.items()}
    return replace(info, present=present)


@lru_cache(maxsize=16)
def _is_in_use(data: str, name: str, stored: bytes) -> bool:
    """Whether a clip in use has a custom modality. ``stored`` is ``dataset.json``, which changes with the answer."""
    info, store = DatasetInfo.loads(stored.decode(), what=DATASET_FILE), Store(data)
    rows: dict[str, Sequence[int]] = {shard.name: range(shard.clips) for shard in info.shards if shard.clips}
    if info.annotations:
        table = read_annotations_table(data, info.annotations, columns=["ledger.status", "ledger.shard", "ledger.row"])
        used = table.filter(pc.equal(table["ledger.status"], "ok"))
        groups = used.group_by("ledger.shard", use_threads=False).aggregate([("ledger.row", "list")])
        rows = dict(zip(groups["ledger.shard"].to_pylist(), groups["ledger.row_list"].to_pylist(), strict=True))
    documents = map_in_threads(
        partial(read_done, store), [*rows], title=f"search for {name}", unit="shards", threads=store.listing_threads
    )
    return any(
        rows_with_tensor(store, shard, done, name)[rows[shard]].any()
        for shard, done in zip(rows, documents, strict=True)
    )


def rows_with_tensor(store: Store, shard: str, done: ShardDone | None, name: str) -> Bool[np.ndarray, " rows"]:
    """Return which rows of a shard have a custom modality; a `DamagedFileError` if only a lost file could tell."""
    file = feature_file(name)
    if done is not None and done.present.get(name) in (0, done.clips) and done.sizes.get(file) != UNKNOWN_SIZE:
        return np.full(done.clips, done.present[name] > 0)
    return read_shard_table(store, shard, file, done)[f"has_{name}"].to_numpy()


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
    """Read the ``done.json`` of a shard; None if it is missing or damaged, which only its writers must mind."""
    stored = store.read(f"{shard}/{DONE_FILE}")
    try:
        return None if stored is None else ShardDone.loads(stored.decode())
    except ValueError:
        return None


def find_done(store: Store, shard: str) -> ShardDone | None:
    """Read the ``done.json`` of a shard that a job is writing; None unless all its files are there."""
    done = read_done(store, shard)
    if done is None or not {CLIPS_FILE, SHARD_LEDGER_FILE} <= set(done.sizes):
        return None
    return None if lost_files(store, shard, done) else done


def require_done(store: Store, shard: str) -> ShardDone:
    """Read the ``done.json`` of a shard of a dataset, which may have lost other files."""
    done = read_done(store, shard)
    if done is None:
        raise DamagedFileError(f"{store.url.rstrip('/')}/{shard}/{DONE_FILE} is missing or damaged; {HINT}")
    return done


def lost_files(store: Store, shard: str, done: ShardDone) -> frozenset[str]:
    """Return the files of a shard that are missing or incomplete, as after a crash or an interrupted copy."""
    return frozenset(file for file, size in done.sizes.items() if not is_complete(store, f"{shard}/{file}", size))


def is_complete(store: Store, name: str, size: int) -> bool:
    """Whether an Arrow file has its size, and on a disk also its end: some tools reserve the space before they copy."""
    if store.is_web:
        return _is_served(store, name, size)
    if not store.is_local:
        return store.size(name) == size
    try:
        with open(store.path(name), "rb", buffering=0) as file:
            file.seek(max(0, size - len(ARROW_END)))
            return file.read(len(ARROW_END) + 1) == ARROW_END
    except (FileNotFoundError, NotADirectoryError, IsADirectoryError):
        return False
    except PermissionError:  # A user may be denied a modality.
        return os.path.getsize(store.path(name)) == size


def _is_served(store: Store, name: str, size: int) -> bool:
    """A web server need not state a size, and some state 0 until they send the file. Its readers check the rest."""
    if (info := store.info(name)) is None:
        return False
    if info["size"]:
        return info["size"] == size
    with RemoteFile(store, name, block_size=0) as file:
        return bool(file.read_chunk(1))


def read_shard_table(store: Store, name: str, file: str, done: ShardDone | None = None) -> pa.Table:
    """Read a whole Arrow file of a finished shard, such as ``clips.arrow``.

    It is checked against ``done``. Without that, a local shard's own is read; for a remote one, that would double the
    requests.
    """
    path, data = f"{store.url.rstrip('/')}/{name}/{file}", store.read(f"{name}/{file}")
    if data is None:
        raise missing_file_error(path)
    if done is None and store.is_local:
        done = read_done(store, name)
    if done is not None and file in done.checksums and hashlib.sha256(data).hexdigest() != done.checksums[file]:
        raise checksum_error(path, done.checksums[file])
    try:
        return pa.ipc.open_file(data).read_all()
    except (pa.ArrowInvalid, OSError) as error:
        raise damaged_file_error(path, f"is not a whole Arrow file ({error})") from None


def missing_file_error(path: str) -> DamagedFileError:
    """Return the error for a file of a shard that does not exist."""
    return DamagedFileError(f"{path} is missing; copy it from another copy of the dataset, or {_remedy_at(path)}")


def damaged_file_error(path: str, problem: str = "is damaged: it has other bytes than were stored") -> DamagedFileError:
    """Return the error for a damaged file of a shard. Its intact clips may have no video, so it must not be deleted."""
    return DamagedFileError(f"{path} {problem}; move this file away and {_remedy_at(path)}")


def checksum_error(path: str, sha256: str) -> DamagedFileError:
    """Return the error for a file that does not have its checksum. That is empty beside `UNKNOWN_SIZE`."""
    if sha256:
        return damaged_file_error(path)
    return DamagedFileError(f"{path} has no checksum, because it was missing when its {DONE_FILE} was made; {HINT}")


def _remedy_at(path: str) -> str:
    directory, _, file = path.rpartition("/")
    is_built_in = file in (CLIPS_FILE, SHARD_LEDGER_FILE) or feature_name(file) in STORED_MODALITIES
    data = directory.rsplit("/", 2)[0]
    return remedy_for(data, file, None if is_built_in else read_done(Store(data), directory[len(data) + 1 :]))


def remedy_for(data: str, file: str, done: ShardDone | None) -> str:
    """Return how a file of a shard is made again.

    >>> remedy_for("data", "flow.arrow", None)
    'repeat `gblend preprocess` with flow among its --modalities, which needs the videos'
    """
    name = feature_name(file)
    if name in STORED_MODALITIES:
        return f"repeat `gblend preprocess` with {name} among its --modalities, which needs the videos"
    spec = {} if done is None else done.specs.get(name, {})
    if "source" in spec:
        return f"run `{EmbeddingSource.from_json(spec['source']).embed_command(data=data, name=name)}`"
    if SPEECH_KEY in spec:
        return f"run `{SpeechSource.from_json(spec[SPEECH_KEY]).transcribe_command(data=data, name=name)}`"
    if "column" in spec:
        return f"run `gblend column --data {shlex.quote(data)} --name {name} --values FILE` with its tensors"
    return "repeat `gblend preprocess`"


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
    except (pa.ArrowInvalid, OSError) as error:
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
