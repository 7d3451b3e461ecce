"""Adds tensors of the user to a finished dataset, as one more modality.

The flags that say which clips have the modality are in its new file, not in ``clips.arrow``. Readers can load them
without the values. The user's file is read and checked before the first shard changes.
"""

import logging
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, replace
from typing import Literal

import numpy as np
import pyarrow as pa

from gblend.data.embedding_source import read_embedding_sources
from gblend.embedding.column_values import OtherValuesError, Tensors, read_tensors
from gblend.embedding.finished_dataset import FinishedDataset, has_intact_file
from gblend.errors import InputError
from gblend.pipelines.shards.shard_writer import write_modalities
from gblend.pipelines.shards.tensors import columns_of, tensor_table
from gblend.pipelines.tensor_files import PART_BYTES, TensorColumn
from gblend.process.logs import PROGRESS
from gblend.schemas.layout import CLIPS_FILE, ShardDone, feature_file
from gblend.schemas.tables import pc
from gblend.schemas.tensor import TensorSpec, read_tensor_spec, require_custom_name, tensor_schema
from gblend.storage.dataset_files import damaged_file_error, read_ledger, read_shard_table
from gblend.storage.files import Store
from gblend.storage.scratch import process_scratch
from gblend.storage.urls import check_url

logger = logging.getLogger(PROGRESS)


__all__ = ["ColumnConfig", "ColumnSummary", "add_column", "columns_of"]


@dataclass(frozen=True, kw_only=True, slots=True)
class ColumnConfig:
    """Settings for `add_column`."""

    data: str
    """Dataset directory: local path or fsspec URL."""
    name: str
    """Name of the new modality."""
    values: str
    """Parquet file with the tensors: local path or fsspec URL."""
    on_change: Literal["refuse", "redo"] = "refuse"
    """Whether to refuse or replace a column of this name that has other values."""

    def __post_init__(self) -> None:
        for url in (self.data, self.values):
            check_url(url)
        require_custom_name(self.name, what="name")


@dataclass(frozen=True, kw_only=True, slots=True)
class ColumnSummary:
    """Result of `add_column`."""

    spec: TensorSpec
    """Shape and statistics of the stored tensors."""
    clips: int
    """Number of clips in the dataset."""
    present: int
    """Number of these clips that have a tensor."""
    elsewhere: int
    """Number of rows in the user's file whose clips preprocessing could not store."""
    shards: int
    """Number of shards in the dataset."""
    kept_shards: int
    """Number of these shards that had the same column already."""


def add_column(config: ColumnConfig, *, say: Callable[[str], object] | None = None) -> ColumnSummary:
    """Write ``<name>.arrow`` into every shard, then update ``dataset.json``.

    If the dataset has the column already, clips that the file leaves out keep their tensors.

    Args:
        config: The dataset, and the column to add.
        say: Gets a line of progress for every shard, instead of the logger ``gblend``.

    Raises:
        InputError: The dataset is unfinished, the tensors do not fit it, or it has another column of this name.
    """
    dataset, name = FinishedDataset(config.data), config.name
    dataset.require_no_text(name)
    store, info, done = dataset.store, dataset.info, dataset.done
    source = read_embedding_sources(config.data, info).get(name)
    if source is not None and config.on_change == "refuse":
        raise InputError(
            f"{config.data} has a modality {name!r} that was made by {source.text}; choose another --name, or "
            "replace it with --on-change redo"
        )
    shard_clips = {shard: read_shard_table(store, shard, CLIPS_FILE)["clip_id"].to_pylist() for shard in done}
    clip_ids = [clip_id for clips in shard_clips.values() for clip_id in clips]
    used_clips = {(shard, row) for shard, used in dataset.used.items() for row in used.rows.tolist()}
    is_used = [(shard, row) in used_clips for shard, clips in shard_clips.items() for row in range(len(clips))]
    used = {clip_id for clip_id, is_in_use in zip(clip_ids, is_used, strict=True) if is_in_use}
    # A clip whose span was corrected is stored twice. Only the version in use gets a tensor.
    names = [c if here or c not in used else f"{c} (former)" for c, here in zip(clip_ids, is_used, strict=True)]
    old = info.columns.get(name)
    extends = config.on_change == "refuse" and (old is not None or name in info.partial_columns)
    named = [shard for shard in done if feature_file(name) in done[shard].sizes]
    lost = {shard for shard in named if not has_intact_file(config.data, shard, done[shard], name)}
    try:
        tensors = read_tensors(
            config.values,
            name=name,
            clip_ids=names,
            training=np.concatenate([_is_training(dataset, shard) for shard in shard_clips]),
            failed=_failed_clips(config.data),
            directory=process_scratch(),
            before=_stored_tensors(store, name, shard_clips, lost=lost) if extends else (),
        )
    except OtherValuesError as error:
        example = f"clip {error.clip_id!r}"
        if old is not None and old.shape != error.shape:
            example = f"shape {old.shape}, these {error.shape}"
        raise InputError(
            f"{config.data} has a column {name!r} with other values ({example}); choose another --name, or replace it "
            "with --on-change redo"
        ) from None
    if old is not None and (old.sha256, old.shape) == (tensors.spec.sha256, tensors.spec.shape):
        tensors = replace(tensors, spec=old)  # Its statistics may be those of former splits. Runs compute their own.
    ends = np.cumsum([len(clips) for clips in shard_clips.values()]).tolist()
    rows_of = {shard: slice(end - len(shard_clips[shard]), end) for shard, end in zip(shard_clips, ends, strict=True)}
    counts = {shard: int(tensors.has[rows].sum()) for shard, rows in rows_of.items()}
    kept = {shard for shard in rows_of if _has_column(done[shard], name, tensors.spec, clips=counts[shard])} - lost
    for shard in sorted(lost) if extends else ():
        # The intact part of the file may have tensors that the user's file leaves out.
        lacks_some = (np.array(is_used[rows_of[shard]], dtype=bool) & ~tensors.has[rows_of[shard]]).any()
        if lacks_some and counts[shard] < done[shard].present[name] and store.size(f"{shard}/{feature_file(name)}"):
            problem = f"is damaged, and has the tensors of clips that {config.values} lacks"
            raise damaged_file_error(f"{config.data.rstrip('/')}/{shard}/{feature_file(name)}", problem)
    partial = tuple(column for column in info.partial_columns if column != name)
    if old is not None and len(kept) < len(done):
        dataset.hide(name, partial_columns=(*partial, name) if extends else partial)
    for shard, rows in rows_of.items():
        if shard not in kept:
            _write_column(store, shard, done[shard], name=name, tensors=tensors, rows=rows, clip_ids=clip_ids[rows])
        (say or logger.info)(f"column: {shard} has {name} for {counts[shard]} of {rows.stop - rows.start} clips")
    present = dataset.publish(name, tensors.spec, partial_columns=partial)
    return ColumnSummary(
        spec=tensors.spec,
        clips=len(used_clips),
        present=present,
        elsewhere=tensors.unstored,
        shards=len(info.shards),
        kept_shards=len(kept),
    )


def _is_training(dataset: FinishedDataset, shard: str) -> np.ndarray:
    """Return the mask of the rows of a shard whose clips are in the split train now."""
    mask = np.zeros(dataset.done[shard].clips, dtype=bool)
    if (used := dataset.used.get(shard)) is not None:
        mask[used.rows] = used.is_training
    return mask


def _stored_tensors(
    store: Store, name: str, shard_clips: dict[str, list[str]], *, lost: Collection[str]
) -> Iterator[tuple[int, np.ndarray]]:
    """Yield the tensors that the shards have already, with the positions of their clips.

    Files that ``done.json`` does not name count too: a job that was stopped had begun to replace them. They hold the
    same tensors, or more. The files of ``lost`` shards are missing or damaged.
    """
    start = 0
    for shard, clip_ids in shard_clips.items():
        data = None if shard in lost else store.read(f"{shard}/{feature_file(name)}")
        if data is not None:
            file = pa.ipc.open_file(data)
            shape = read_tensor_spec(file.schema, what=store.path(f"{shard}/{feature_file(name)}")).shape
            for row in range(min(file.num_record_batches, len(clip_ids))):
                batch = file.get_batch(row)
                if batch["clip_id"][0].as_py() == clip_ids[row] and batch["values"].is_valid()[0].as_py():
                    yield start + row, batch["values"].flatten().to_numpy().reshape(shape)
        start += len(clip_ids)


def _failed_clips(data: str) -> set[str]:
    """Return the ids of the clips that preprocessing could not store."""
    ledger = read_ledger(data)
    return set() if ledger is None else set(ledger.filter(pc.not_equal(ledger["status"], "ok"))["clip_id"].to_pylist())


def _has_column(done: ShardDone, name: str, spec: TensorSpec, *, clips: int) -> bool:
    """Whether a shard has the column with the same values, for this number of clips.

    The number tells such a shard from one that was made after the column, whose clips have no tensor yet.
    """
    is_same = done.fingerprints.get(name) == spec.fingerprint() and feature_file(name) in done.sizes
    return is_same and done.present[name] == clips


def _write_column(
    store: Store, shard: str, done: ShardDone, *, name: str, tensors: Tensors, rows: slice, clip_ids: list[str]
) -> None:
    """Write the column of one shard."""
    schema, size = tensor_schema(name, tensors.spec), tensors.spec.size
    with write_modalities(store, shard, done, {name: schema}) as writer:
        at_once = max(1, PART_BYTES // (4 * size))
        for start in range(0, len(clip_ids), at_once):
            part = slice(rows.start + start, min(rows.start + start + at_once, rows.stop))
            has = tensors.has[part]
            column = TensorColumn(values=tensors.values[part][has].ravel(), sizes=np.where(has, size, 0))
            writer.write(name, tensor_table(clip_ids[start : start + at_once], column, schema))
        writer.describe(name, fingerprint=tensors.spec.fingerprint(), spec=tensors.spec.describe())
