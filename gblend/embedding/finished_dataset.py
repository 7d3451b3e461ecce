"""A finished dataset that gets one more modality: tensors of the user, or the embedding of every clip.

Every shard gets one more file, and its ``done.json`` changes. Shards are finished one by one, and ``dataset.json`` is
written last. So a job that was stopped leaves the dataset as it was, and continues when it runs again.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Protocol, runtime_checkable

import pyarrow as pa

from gblend.data.clip_texts import speech_sources
from gblend.data.shard_reader import ClipReader
from gblend.data.split import open_split
from gblend.data.stored_clip import StoredClip
from gblend.errors import InputError
from gblend.pipelines.shards.shard_writer import write_modalities
from gblend.process.durations import Step
from gblend.schemas import DatasetInfo
from gblend.schemas.layout import CLIPS_FILE, DATASET_FILE, ShardDone
from gblend.schemas.tensor import TensorSpec
from gblend.storage.dataset_files import read_dataset_info, read_shard_table, require_done
from gblend.storage.files import Store
from gblend.storage.shard_files import ShardFiles


@dataclass(frozen=True, kw_only=True, slots=True)
class ShardColumn:
    """What a shard gets: a row for every clip, and for ``done.json`` a description and its checksum."""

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

    def is_done(self, shard: str, done: ShardDone) -> bool:
        """Whether a shard has the column."""
        ...

    def make(self, shard: str, clips: Iterable[StoredClip], clip_ids: Any) -> ShardColumn:
        """Return the column of a shard."""
        ...


def write_column(work: ShardWork, shard: str, *, before_clip: Callable[[], None] = lambda: None) -> ShardDone:
    """Write the column of one shard, unless it has it, and return its ``done.json``.

    This is checked here again, because Ray repeats a finished task if the machine with its result is lost.
    """
    store, name = Store(work.config.data), work.config.name
    done = require_done(store, shard)
    if work.is_done(shard, done):
        return done
    modalities = tuple(filter(None, (work.reads, getattr(work, "timed_by", None))))
    reader = ClipReader(ShardFiles.by_checked_ranges(work.config.data), work.info, modalities)

    def clips() -> Iterator[StoredClip]:
        for clip in reader.files.map(partial(reader.read, shard), range(done.clips)):
            before_clip()
            yield clip

    column = work.make(shard, clips(), read_shard_table(store, shard, CLIPS_FILE)["clip_id"])
    with write_modalities(store, shard, done, {name: column.table.schema}) as writer:
        writer.write(name, column.table)
        writer.describe(name, fingerprint=column.fingerprint, spec=column.spec)
    return writer.done


EmbedShards = Callable[[Any, Sequence[str]], Iterable[tuple[str, ShardDone]]]
"""Does a `ShardWork` in any order. Yields the name and the new ``done.json`` of each shard as it is finished."""


def embed_here(work: ShardWork, shards: Sequence[str]) -> Iterator[tuple[str, ShardDone]]:
    """Do the work in this process."""
    return ((shard, write_column(work, shard)) for shard in shards)


def used_clips(data: str, info: DatasetInfo) -> dict[tuple[str, int], str]:
    """Return `FinishedDataset.used_clips`, for workers, which must not clean the directory up."""
    clips = {}
    for split in info.splits:
        index = open_split(data, info, split, (), missing="keep", unlabelled="keep").stored
        clips |= dict.fromkeys(zip(index.shards, index.rows.tolist(), strict=True), split)
    return clips


class FinishedDataset:
    """A finished dataset, given as path or URL. An unfinished one is an `InputError`."""

    def __init__(self, data: str) -> None:
        self.info = read_dataset_info(data)
        """Contents of ``dataset.json``."""
        self.store = Store(data)
        self.store.clear_unfinished("")
        self.done = {shard.name: require_done(self.store, shard.name) for shard in self.info.shards}
        """Contents of ``done.json`` of every shard."""
        self._data = data

    def used_clips(self) -> dict[tuple[str, int], str]:
        """Return the split of every clip that is in use, by its shard and row."""
        return used_clips(self._data, self.info)

    def complete(
        self,
        work: ShardWork,
        embed_shards: EmbedShards,
        *,
        kept: Collection[str],
        step: Step,
    ) -> None:
        """Do the work in all shards but those that are kept, and report the progress in clips."""
        clips = {shard.name: shard.clips for shard in self.info.shards}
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
