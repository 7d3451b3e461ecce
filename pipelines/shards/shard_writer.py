"""Writes the files of a shard. Every shard is written here: clips of videos, tensors and tables, columns, embeddings,
copies, and modalities that are added later.

Files appear under their names when all of them are complete, and ``done.json`` is written last. Without it, a shard
counts as unfinished. So a process can be killed at any moment, and the next job writes the same bytes. Adding or
replacing a modality changes only its own file and ``done.json``.

Every shard keeps its rows of the ledger in ``ledger.arrow``. A resumed job joins them into ``ledger.parquet`` and so
accounts for the clips of shards that it did not write.
"""

import os
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa

from gblend.pipelines.decoding.clip_types import ClipFailure, EncodedClip
from gblend.pipelines.settings import PreprocessConfig
from gblend.pipelines.shards.finished_shards import rows_hash
from gblend.schemas.clip_notes import ClipNote
from gblend.schemas.features import STORED_MODALITIES
from gblend.schemas.indexes import range_index_file
from gblend.schemas.layout import CLIPS_FILE, DONE_FILE, SHARD_LEDGER_FILE, ShardDone, feature_file
from gblend.schemas.shard_specs import COPY_KEY, ORIGINS_KEY, origin_of
from gblend.schemas.tables import (
    LEDGER_SCHEMA,
    PRESENCE_COLUMNS,
    SOURCE_COLUMNS,
    Status,
    arrow_fields,
    clips_schema,
)
from gblend.schemas.task import decode_tasks
from gblend.storage.files import Store, sha256_of
from gblend.storage.own_files import delete_own
from gblend.storage.range_index import make_range_index
from gblend.storage.upgrades import with_notes
from gblend.storage.wrong_colors import WRONG_COLORS_KEY

SHARD_FILES = r".+\.(arrow|index)(\.partial-\d+)?"
"""Pattern of the files that gblend writes into a shard, besides ``done.json``."""

COPY_NOTE = ClipNote(what="the file is a copy of another")
"""Note on clips whose file has the same contents as that of another clip. Only the dataset's ledger has it."""


class ShardWriter:
    """The new files of a shard, which `write_new_shard` or `write_modalities` keeps open for a ``with`` block."""

    def __init__(self, modalities: Mapping[str, Any], done: ShardDone) -> None:
        self.done = done
        """Contents of ``done.json``. They are complete after the block."""
        self.versions = done.versions
        """Versions of the libraries that affect the stored values."""
        self.ledger = LEDGER_SCHEMA.empty_table()
        """The ledger of a new shard, after the block."""
        self.outcomes: list[EncodedClip | ClipFailure] = []
        """The outcome of each manifest row of a new shard, in order, without its features."""
        self._files = modalities
        self._present = dict.fromkeys(modalities, 0)
        self._fingerprints: dict[str, str] = {}
        self._specs: dict[str, dict[str, Any]] = {}
        self._origins: dict[str, str] = {}

    def write(self, modality: str, rows: pa.Table) -> None:
        """Append rows of any number of clips to the file of a modality. Its last column is null for clips that lack it.

        Each clip gets a record batch, because readers in random order load whole batches, and readers of earlier
        releases find a clip by the number of its batch.
        """
        self._files[modality].write_table(rows, max_chunksize=1)
        self._present[modality] += rows.num_rows - rows.column(rows.num_columns - 1).null_count

    def write_clip(self, modality: str, row: pa.RecordBatch) -> None:
        """Append the row of one clip, as `write` does."""
        self._files[modality].write_batch(row)
        self._present[modality] += 1 - row.column(row.num_columns - 1).null_count

    def inherit(self, modality: str, source: ShardDone) -> None:
        """Enter into ``done.json`` that no clip has other values of a modality than it had in a former file."""
        self._origins[feature_file(modality)] = origin_of(source, feature_file(modality))

    def mark_as_copy(self, spec: dict[str, Any]) -> None:
        """Enter into ``done.json`` that the shard replaces another one (`gblend.pipelines.shards.copy_shard`)."""
        self._specs[COPY_KEY] = spec

    def describe(self, modality: str, *, fingerprint: str, spec: dict[str, Any]) -> None:
        """Enter into ``done.json`` how a modality was made."""
        self._fingerprints[modality], self._specs[modality] = fingerprint, spec

    def list_wrong_colors(self, rows: list[int]) -> None:
        """Enter into ``done.json`` which H.264 clips have wrong colors (`gblend.storage.wrong_colors`)."""
        self._specs[WRONG_COLORS_KEY] = {"rows": rows}

    def add(self, clip: EncodedClip | ClipFailure) -> None:
        """Add the clip of the next manifest row to a new shard, or the reason why there is none."""
        if isinstance(clip, EncodedClip):
            for modality, batch in clip.batches.items():
                self.write(modality, pa.Table.from_batches([batch]))
            clip = replace(clip, batches={})  # A shard can be larger than the memory of a core.
        self.outcomes.append(clip)

    def finish(self, files: Mapping[str, str], checksums: Mapping[str, str]) -> None:
        """Complete `done` after the files are closed, given their paths and checksums by name."""
        failed = sum(isinstance(clip, ClipFailure) for clip in self.outcomes)
        origins = {checksums[file]: origin for file, origin in self._origins.items() if origin != checksums[file]}
        if origins:
            self._specs[ORIGINS_KEY] = self.done.specs.get(ORIGINS_KEY, {}) | origins
        self.done = replace(
            self.done,
            clips=self.done.clips + len(self.outcomes) - failed,
            failed=self.done.failed + failed,
            present={**self.done.present, **self._present},
            fingerprints={**self.done.fingerprints, **self._fingerprints},
            specs={**self.done.specs, **self._specs},
            checksums={**self.done.checksums, **checksums},
            sizes={**self.done.sizes, **{name: os.path.getsize(path) for name, path in files.items()}},
            versions=self.versions,
        )


@contextmanager
def write_new_shard(
    store: Store, shard: str, rows: pa.Table, config: PreprocessConfig, schemas: Mapping[str, pa.Schema]
) -> Iterator[ShardWriter]:
    """Write all files of a shard, replacing existing files.

    ``schemas`` has the schema of each modality.
    """
    store.clear_unfinished(shard)
    store.remove(f"{shard}/{DONE_FILE}")  # First, so that nobody reads the shard while its files change.
    done = ShardDone(
        clips=0,
        failed=0,
        manifest=rows_hash(rows),
        present={},
        sampling=config.features.describe_clips(),
        fingerprints={},
        specs={},
        checksums={},
        sizes={},
        limits=asdict(config.limits),
        versions={},
    )
    with _open_files(store, shard, done, schemas, rows) as writer:
        yield writer


@contextmanager
def write_modalities(
    store: Store, shard: str, done: ShardDone, schemas: Mapping[str, pa.Schema], *, restores: bool = False
) -> Iterator[ShardWriter]:
    """Add modalities to a finished shard, or replace them. Its clips and its other files stay as they are.

    With ``restores``, lost files are made again with their settings, so ``done.json`` goes on listing them. It is then
    written before they appear: a file with other bytes but the same size would not count as lost after a kill.
    """
    store.clear_unfinished(shard)
    if not restores and any(feature_file(modality) in done.sizes for modality in schemas):
        # If this process is killed after replacing a file, done.json must not list the file with its old settings.
        done = without_modalities(done, schemas)
        store.write(f"{shard}/{DONE_FILE}", done.dumps().encode())
    with _open_files(store, shard, done, schemas, None, restores=restores) as writer:
        yield writer


@contextmanager
def _open_files(
    store: Store,
    shard: str,
    done: ShardDone,
    modalities: Mapping[str, pa.Schema],
    rows: pa.Table | None,
    *,
    restores: bool = False,
) -> Iterator[ShardWriter]:
    """Open a file for each modality. At the end, write the tables of a new shard of these rows, and ``done.json``."""
    tables = () if rows is None else (CLIPS_FILE, SHARD_LEDGER_FILE)
    names = {f"{shard}/{file}": file for file in (*map(feature_file, modalities), *tables)}
    # A custom modality is rarely larger than a cache. If it is, its first reader makes its index.
    indexed = [f"{shard}/{feature_file(modality)}" for modality in modalities if modality in STORED_MODALITIES]
    indexes = [*map(range_index_file, indexed)]
    # No job returns to a restored file, so its index must be there before it.
    with store.publish([*indexes, *names] if restores else [*names, *indexes]) as paths:
        files = {file: paths[name] for name, file in names.items()}
        with ExitStack() as stack:
            opened = {
                m: stack.enter_context(pa.ipc.new_file(files[feature_file(m)], modalities[m])) for m in modalities
            }
            writer = ShardWriter(opened, done)
            yield writer
        if rows is not None:
            writer.ledger = make_ledger(rows, writer.outcomes, shard=shard)
            for file, table in ((CLIPS_FILE, clips_table(rows, writer.outcomes)), (SHARD_LEDGER_FILE, writer.ledger)):
                with pa.ipc.new_file(files[file], table.schema) as opened_table:
                    opened_table.write_table(table)
        checksums = {names[name]: _write_range_index(paths[name], paths[range_index_file(name)]) for name in indexed}
        writer.finish(files, {file: checksums.get(file) or sha256_of(path) for file, path in files.items()})
        if restores:
            store.write(f"{shard}/{DONE_FILE}", writer.done.dumps().encode())
    if not restores:
        store.write(f"{shard}/{DONE_FILE}", writer.done.dumps().encode())


def delete_shard(store: Store, shard: str) -> None:
    """Delete what gblend has written of a shard."""
    store.remove(f"{shard}/{DONE_FILE}")  # First, so that a shard is never taken for whole while it is removed.
    delete_own(f"{store.url}/{shard}", SHARD_FILES)


def without_values(clip_ids: Any, schema: pa.Schema) -> pa.Table:
    """Return rows of a tensor's or a transcript's file for clips that lack it."""
    count, (_, *fields) = len(clip_ids), schema
    columns = [pa.nulls(count, field.type) if field.nullable else pa.array(np.zeros(count, bool)) for field in fields]
    return pa.table([clip_ids, *columns], schema=schema)


def _write_range_index(path: str, index_path: str) -> str:
    """Write the index of a modality's file, and return the SHA-256 of that file."""
    with open(path, "rb") as source:
        index, sha256 = make_range_index(source)
    Path(index_path).write_bytes(index)
    return sha256


def without_modalities(done: ShardDone, modalities: Collection[str]) -> ShardDone:
    """Return ``done.json`` without the entries of some modalities."""
    removed, kept = {*modalities, *map(feature_file, modalities)}, dict[str, Any]()
    for field in ("present", "fingerprints", "specs", "checksums", "sizes"):
        kept[field] = {name: value for name, value in getattr(done, field).items() if name not in removed}
    return replace(done, **kept)


def clips_table(rows: pa.Table, outcomes: Sequence[EncodedClip | ClipFailure]) -> pa.Table:
    """Return ``clips.arrow``: the manifest rows of the stored clips, with their presence columns."""
    schema = clips_schema(decode_tasks(rows.schema.metadata, what="manifest rows"))
    clips = [clip.presence for clip in outcomes if isinstance(clip, EncodedClip)]
    stored = rows.filter(pa.array([isinstance(clip, EncodedClip) for clip in outcomes], pa.bool_())).combine_chunks()
    presence = {
        column.name: pa.array([clip[column.name] for clip in clips], column.type) for column in PRESENCE_COLUMNS
    }
    for group in SOURCE_COLUMNS:
        if group[0].name in stored.column_names and stored[group[0].name].null_count < stored.num_rows:
            schema = pa.schema([*schema, *arrow_fields(group)], metadata=schema.metadata)
    return pa.table([presence[name] if name in presence else stored[name] for name in schema.names], schema=schema)


def make_ledger(
    rows: pa.Table, outcomes: Sequence[EncodedClip | ClipFailure], *, shard: str = "", status: Status = "failed"
) -> pa.Table:
    """Return the ledger of manifest rows.

    Rows without a stored clip get ``status``.
    """
    stored = np.array([isinstance(clip, EncodedClip) for clip in outcomes], bool)
    failures = [clip if isinstance(clip, ClipFailure) else None for clip in outcomes]
    columns = {
        **{name: rows[name] for name in ("clip_id", "uri", "split")},
        "status": np.where(stored, "ok", status),
        "stage": [failure and failure.stage for failure in failures],
        "reason": [failure and failure.reason for failure in failures],
        "message": [clip.message if isinstance(clip, ClipFailure) else clip.note for clip in outcomes],
        "shard": [shard if has else None for has in stored],
        "row": pa.array(np.cumsum(stored) - 1, pa.int32(), mask=~stored),
    }
    ledger = pa.table(columns, schema=LEDGER_SCHEMA).combine_chunks()
    return with_notes(ledger, {row: clip.notes for row, clip in enumerate(outcomes)})
