"""A finished dataset that gets one more modality: tensors of the user, or the embedding of every clip.

Every shard gets one more file, and its ``done.json`` changes. Shards are finished one by one, and ``dataset.json`` is
written last. So a job that was stopped leaves the dataset as it was, and continues when it runs again. A model reads
only the clips in use. ``done.json`` lists the other rows, which get their values when their clips return.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Protocol, runtime_checkable

import numpy as np
import pyarrow as pa

from gblend.data.clip_texts import speech_sources
from gblend.data.shard_reader import ClipReader
from gblend.data.split import open_split
from gblend.data.stored_clip import StoredClip
from gblend.errors import InputError
from gblend.pipelines.shards.shard_writer import without_values, write_modalities
from gblend.process.durations import Step
from gblend.schemas import DatasetInfo
from gblend.schemas.layout import CLIPS_FILE, DATASET_FILE, ShardDone, feature_file
from gblend.schemas.shard_specs import skipped_rows, with_skipped_rows
from gblend.schemas.tensor import TensorSpec
from gblend.storage.dataset_files import (
    DamagedFileError,
    is_complete,
    read_dataset_info,
    read_shard_table,
    require_done,
)
from gblend.storage.files import Store
from gblend.storage.rows_in_use import rows_in_use, used_rows
from gblend.storage.shard_files import ShardFiles
from gblend.storage.tensor_specs import with_columns_in_use, with_summary


@dataclass(frozen=True, kw_only=True, slots=True)
class ShardColumn:
    """What a shard gets: a row for each clip that was read, and for ``done.json`` a description and its checksum."""

    table: pa.Table
    fingerprint: str
    spec: dict[str, Any]


@runtime_checkable
class ShardWork(Protocol):
    """A loaded model that makes a column for shards. No shard depends on another, so processes can share them."""

    config: Any
    """Settings, with the dataset (``data``) and the column (``name``)."""
    info: DatasetInfo
    """Contents of ``dataset.json``."""

    @property
    def reads(self) -> str:
        """The stored modality that the model reads."""
        ...

    def has_column(self, shard: str, done: ShardDone) -> bool:
        """Whether the values that a shard has under the name are those of this work. Rows may have been skipped."""
        ...

    def make(self, shard: str, rows: Sequence[int], clips: Iterable[StoredClip], clip_ids: Any) -> ShardColumn:
        """Return the column for some rows of a shard."""
        ...


def has_intact_file(data: str, shard: str, done: ShardDone, name: str) -> bool:
    """Whether a shard has the file of a modality as it was written. Of a remote file, only the size is compared."""
    file = feature_file(name)
    if file not in done.sizes or not is_complete(Store(data), f"{shard}/{file}", done.sizes[file]):
        return False
    try:
        ShardFiles(data).require_intact(shard, file)
    except DamagedFileError:
        return False
    return True


def _has_column(work: ShardWork, shard: str, done: ShardDone) -> bool:
    return work.has_column(shard, done) and has_intact_file(work.config.data, shard, done, work.config.name)


def is_done(work: ShardWork, shard: str, done: ShardDone) -> bool:
    """Whether a shard has the column for all clips in use."""
    skipped = skipped_rows(done, work.config.name)
    return _has_column(work, shard, done) and set(skipped).isdisjoint(used_rows(work.config.data, work.info, shard))


def write_column(work: ShardWork, shard: str, *, before_clip: Callable[[], None] = lambda: None) -> ShardDone:
    """Write the column of one shard, unless it has it, and return its ``done.json``.

    This is checked here again, because Ray repeats a finished task if the machine with its result is lost.
    """
    store, name = Store(work.config.data), work.config.name
    done = require_done(store, shard)
    if is_done(work, shard, done):
        return done
    is_extended = _has_column(work, shard, done)
    lacking = set(skipped_rows(done, name) if is_extended else range(done.clips))
    rows = [row for row in used_rows(work.config.data, work.info, shard) if row in lacking]
    modalities = tuple(filter(None, (work.reads, getattr(work, "timed_by", None))))
    reader = ClipReader(ShardFiles.by_checked_ranges(work.config.data), work.info, modalities)

    def clips() -> Iterator[StoredClip]:
        for clip in reader.files.map(partial(reader.read, shard), rows):
            before_clip()
            yield clip

    clip_ids = read_shard_table(store, shard, CLIPS_FILE, done)["clip_id"]
    column = work.make(shard, rows, clips(), clip_ids.take(pa.array(rows, pa.int64())))
    table, spec = column.table, column.spec
    if len(rows) < done.clips:
        file = feature_file(name)
        others = read_shard_table(store, shard, file, done) if is_extended else without_values(clip_ids, table.schema)
        order = np.arange(done.clips)
        order[rows] = done.clips + np.arange(len(rows))
        table = pa.concat_tables([others, table]).take(order)
        spec = with_skipped_rows(with_summary(spec, table), sorted(lacking - set(rows)))
    with write_modalities(store, shard, done, {name: table.schema}) as writer:
        writer.write(name, table)
        writer.describe(name, fingerprint=column.fingerprint, spec=spec)
        if is_extended:
            writer.inherit(name, done)
    return writer.done


EmbedShards = Callable[[Any, Sequence[str]], Iterable[tuple[str, ShardDone]]]
"""Does a `ShardWork` in any order. Yields the name and the new ``done.json`` of each shard as it is finished."""


def embed_here(work: ShardWork, shards: Sequence[str]) -> Iterator[tuple[str, ShardDone]]:
    """Do the work in this process."""
    return ((shard, write_column(work, shard)) for shard in shards)


class FinishedDataset:
    """A finished dataset, given as path or URL. An unfinished one is an `InputError`."""

    def __init__(self, data: str) -> None:
        self.info = with_columns_in_use(data, read_dataset_info(data))
        """Contents of ``dataset.json``."""
        self.store = Store(data)
        self.store.clear_unfinished("")
        self.done = {shard.name: require_done(self.store, shard.name) for shard in self.info.shards}
        """Contents of ``done.json`` of every shard."""
        self.used = rows_in_use(data, self.info)
        """The rows in use, by shard."""
        self._data = data

    def complete(
        self,
        work: ShardWork,
        embed_shards: EmbedShards,
        *,
        kept: Collection[str],
        step: Step,
    ) -> None:
        """Do the work in all shards but those that are kept, and report the progress in clips."""
        clips = {shard: len(self.used[shard].rows) if shard in self.used else 0 for shard in self.done}
        finished = sum(clips[shard] for shard in kept)
        for shard, document in embed_shards(work, [shard for shard in clips if shard not in kept]):
            self.done[shard] = document
            finished += clips[shard]
            step(finished, sum(clips.values()), shard)

    def require_no_text(self, name: str) -> None:
        """Raise `InputError` if a transcript has this name. A modality of that name would overwrite its file."""
        if any(name in speech_sources(done) for done in self.done.values()):
            raise InputError(f"{self._data} has a text {name!r}; choose another --name for the modality")

    def hide(self, name: str, **changes: Any) -> None:
        """Remove a modality from ``dataset.json``, and change other fields.

        While shards change, readers must find neither the old modality nor the new one.
        """
        self._write(columns={column: spec for column, spec in self.info.columns.items() if column != name}, **changes)

    def publish(self, name: str, spec: TensorSpec, **changes: Any) -> int:
        """Add a modality that all shards have to ``dataset.json``. Return how many clips in use have it."""
        # Counts of a modality of this name that was there before would hide which clips lack the new one.
        others = {split: {m: n for m, n in of.items() if m != name} for split, of in self.info.present.items()}
        info = replace(self.info, columns={**self.info.columns, name: spec}, present=others)
        counts = dict.fromkeys(info.present, 0)
        for split in info.splits:
            stored = open_split(self._data, info, split, (name,), missing="keep", unlabelled="keep").stored
            counts[split] = int(stored.present[name].sum())
        present = {split: {**others[split], name: counts[split]} for split in others}
        self._write(columns=info.columns, present=present, **changes)
        return sum(counts.values())

    def _write(self, **changes: Any) -> None:
        self.info = replace(self.info, **changes)
        self.store.write(DATASET_FILE, self.info.dumps().encode())
