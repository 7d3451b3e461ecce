"""Replaces a finished shard by a copy under a new name: without some of its clips, and with others made again.

The old shard stays whole until ``dataset.json`` names the new one, so a killed job loses nothing, and no reader meets
other rows under a name that it knows. A clip that is made again keeps what is still valid of its added modalities:

    an embedding or a transcript    if the stored modalities that it is made of have the same values as before
    a column of the user            unless the clip's file has changed, and with it the stored values
"""

import tempfile
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import cache, cached_property
from typing import Any

import numpy as np
import pyarrow as pa

from gblend.pipelines.decoding.clip_types import ClipFailure, EncodedClip
from gblend.pipelines.settings import PreprocessConfig
from gblend.pipelines.shards.finished_shards import FinishedShard, read_ledgers
from gblend.pipelines.shards.plan import ShardCopy, place_of
from gblend.pipelines.shards.shard_writer import ShardWriter, delete_shard, without_values, write_new_shard
from gblend.pipelines.shards.write_shard import LostClipError, write_shard
from gblend.schemas.features import STORED_MODALITIES
from gblend.schemas.layout import CLIPS_FILE, feature_file
from gblend.schemas.shard_specs import (
    COPY_KEY,
    TEXT_DIGESTS_KEY,
    TEXTS_KEY,
    added_modalities,
    is_computed,
    modalities_read,
    skipped_rows,
    with_skipped_rows,
)
from gblend.schemas.tables import PRESENCE_COLUMNS
from gblend.schemas.task import decode_tasks
from gblend.storage.dataset_files import find_done, read_shard_table, require_done
from gblend.storage.files import Store
from gblend.storage.scratch import process_scratch
from gblend.storage.shard_files import ClipFile, ShardFiles
from gblend.storage.tensor_specs import with_summary
from gblend.storage.upgrades import notes_by_row
from gblend.storage.wrong_colors import listed_rows

NO_ROW = -1


class _Source:
    """A finished shard to copy from."""

    def __init__(self, data: str, shard: FinishedShard) -> None:
        self.done, self.name, self.ledger, self.lost = shard.done, shard.name, shard.ledger, shard.lost
        self.files = ShardFiles.by_checked_ranges(data)
        self.rows = shard.ledger["row"].fill_null(NO_ROW).to_numpy()
        """Row in the files, for each row of the ledger."""
        self.open = cache(self._open)
        self.table = cache(lambda name: self.files.read_table(self.name, feature_file(name)))

    def _open(self, name: str) -> ClipFile:
        file = self.files.open_clips(self.name, feature_file(name))
        if isinstance(file, pa.RecordBatchFileReader):  # It has no index. The copy would give damaged bytes a checksum.
            self.files.require_intact(self.name, feature_file(name))
        return file

    @cached_property
    def clips(self) -> pa.Table:
        """Contents of ``clips.arrow``."""
        return read_shard_table(Store(self.files.data), self.name, CLIPS_FILE, self.done)

    @property
    def modalities(self) -> list[str]:
        """The modalities that were made from the clips' files."""
        specs = self.done.specs.items()
        return [
            name for name, spec in specs if name in STORED_MODALITIES or ("tensors" in spec and not is_computed(spec))
        ]

    def outcomes(self) -> list[EncodedClip | ClipFailure]:
        """Return what became of each row of the ledger, without the features."""
        presence = self.clips.select([column.name for column in PRESENCE_COLUMNS]).to_pylist()
        notes, outcomes = notes_by_row(self.ledger), list[EncodedClip | ClipFailure]()
        for at, row in enumerate(self.rows.tolist()):
            if row == NO_ROW:
                failure = self.ledger.slice(at, 1).select(["stage", "reason", "message"]).to_pylist()[0]
                outcomes.append(ClipFailure(**failure, in_audio_file=bool(notes.get(at))))
            else:
                outcomes.append(EncodedClip(presence=presence[row], batches={}, notes=notes.get(at, ())))
        return outcomes

    def values(self, name: str, row: int) -> Any:
        """Return what a clip has of a modality, for a comparison; None if it lacks a tensor."""
        if name in STORED_MODALITIES:
            return self.open(name).get_batch(row)
        return self.table(name)["values"][row].values if name in self.modalities else None


@dataclass(frozen=True, kw_only=True, slots=True)
class _Clip:
    """A stored clip of the new shard."""

    old_row: int
    """`NO_ROW` if the clip had failed."""
    new_row: int = NO_ROW
    """Its row among the clips that were made again, if it is one of them."""
    changed: frozenset[str] = frozenset()
    """Its modalities that have other values now."""
    is_replaced: bool = False
    """Whether its file has other contents, as far as its stored values tell."""


def copy_shard(name: str, rows: pa.Table, copy: ShardCopy, config: PreprocessConfig) -> None:
    """Write the copy of a shard, unless a stopped job has. ``rows`` are the manifest rows of its clips in use."""
    store = Store(config.out)
    done = find_done(store, name)
    if done is not None and done.specs.get(COPY_KEY, {}).get("key") == copy.key:
        return
    delete_shard(store, name)
    source = read_ledgers(store, {copy.source: require_done(store, copy.source)})[copy.source]
    old = _Source(config.out, replace(source, lost=frozenset(copy.lost)))
    rows = _with_unused_rows(rows, old, copy)
    with ExitStack() as stack:
        new = None
        if copy.decoded:
            scratch = stack.enter_context(tempfile.TemporaryDirectory(dir=process_scratch()))
            decoded = rows.take(np.flatnonzero(np.isin(copy.rows, copy.decoded)))
            new = _Source(scratch, write_shard(name, decoded, _config_to_decode(config, old, copy, out=scratch)))
        _write_copy(store, name, rows, copy, config, old=old, new=new)


def _with_unused_rows(rows: pa.Table, old: _Source, copy: ShardCopy) -> pa.Table:
    """Return a manifest row for every clip of the copy. Removed clips that stay have no labels."""
    if not copy.unused:
        return rows
    labels = [task.column for task in decode_tasks(old.clips.schema.metadata, what=old.name)]
    unused = old.clips.drop_columns([*labels, *(column.name for column in PRESENCE_COLUMNS)])
    joined = pa.concat_tables([rows, unused.take(old.rows[[*copy.unused]])], promote_options="default")
    order = np.argsort(np.argsort(np.isin(copy.rows, copy.unused), kind="stable"))
    return joined.take(order).replace_schema_metadata(rows.schema.metadata)


def _config_to_decode(config: PreprocessConfig, old: _Source, copy: ShardCopy, *, out: str) -> PreprocessConfig:
    """Return the settings for the clips that are made again. They get no modality that the copied clips lack."""
    modalities = config.features.modalities
    if len(copy.decoded) < len(copy.rows):
        modalities = tuple(name for name in modalities if name in old.modalities)
    return replace(config, out=out, features=replace(config.features, modalities=modalities))


def _write_copy(
    store: Store,
    name: str,
    rows: pa.Table,
    copy: ShardCopy,
    config: PreprocessConfig,
    *,
    old: _Source,
    new: _Source | None,
) -> None:
    outcomes, clips = _join_outcomes(copy, old, new)
    clip_ids = rows["clip_id"].filter(pa.array([isinstance(each, EncodedClip) for each in outcomes], pa.bool_()))
    made = new or old
    media = [modality for modality in made.modalities if modality in STORED_MODALITIES]
    features = sorted({*old.modalities, *made.modalities} - {*STORED_MODALITIES})
    tables = {modality: _features(modality, clips, clip_ids, old, new) for modality in features}
    tables |= {modality: _added_modality(modality, clips, clip_ids, old) for modality in added_modalities(old.done)}
    files = {modality: file for modality, file in tables.items() if file is not None}
    schemas = {modality: made.open(modality).schema for modality in media}
    schemas |= {modality: file.table.schema for modality, file in files.items()}
    with write_new_shard(store, name, rows, config, schemas) as shard:
        for modality in media:
            _write_media(shard, modality, clips, old, made)
            if not any(modality in clip.changed for clip in clips) and feature_file(modality) in old.done.checksums:
                shard.inherit(modality, old.done)
        for modality, file in files.items():
            shard.write(modality, file.table)
            shard.describe(modality, fingerprint=file.fingerprint, spec=file.spec)
            if file.is_unchanged:
                shard.inherit(modality, old.done)
        for outcome in outcomes:
            shard.add(outcome)
        if "rgb" in media and listed_rows(made.done) is not None:
            wrong = set(listed_rows(old.done) or ())
            shard.list_wrong_colors([at for at, c in enumerate(clips) if c.new_row == NO_ROW and c.old_row in wrong])
        dropped = [
            modality for modality in added_modalities(old.done) if not getattr(tables[modality], "is_unchanged", False)
        ]
        place = place_of(old.name, old.done)
        shard.mark_as_copy({"key": copy.key, "replaces": old.done.manifest, "place": place, "dropped": dropped})
        shard.versions = made.done.versions


def _join_outcomes(
    copy: ShardCopy, old: _Source, new: _Source | None
) -> tuple[list[EncodedClip | ClipFailure], list[_Clip]]:
    """Return what becomes of each row of the new ledger, and where the stored clips come from."""
    of_old = old.outcomes() if len(copy.decoded) < len(copy.rows) else []
    of_new = [] if new is None else new.outcomes()
    decoded, outdated = {at: number for number, at in enumerate(copy.decoded)}, set(copy.outdated)
    outcomes, clips = [], []
    for at in copy.rows:
        outcomes.append(of_new[decoded[at]] if at in decoded else of_old[at])
        if isinstance(failure := outcomes[-1], ClipFailure):
            if at in decoded and at not in outdated and old.rows[at] != NO_ROW and copy.lost:
                clip_id = old.ledger["clip_id"][at].as_py()
                raise LostClipError.of(clip_id, old.name, f"{failure.reason}: {failure.message}")
            continue
        clip = _Clip(old_row=int(old.rows[at]))
        if new is not None and at in decoded:
            clip = _compared(replace(clip, new_row=int(new.rows[decoded[at]])), old, new, is_outdated=at in outdated)
        clips.append(clip)
    return outcomes, clips


def _compared(clip: _Clip, old: _Source, new: _Source, *, is_outdated: bool) -> _Clip:
    """Compare a clip that was made again with its former version."""
    names = {*old.modalities, *new.modalities}
    if clip.old_row == NO_ROW:
        return replace(clip, changed=frozenset(names))
    alike = {
        name for name in names if name not in STORED_MODALITIES or old.done.specs.get(name) == new.done.specs.get(name)
    }
    lost = {name for name in alike if feature_file(name) in old.lost}
    changed = {name for name in alike - lost if old.values(name, clip.old_row) != new.values(name, clip.new_row)}
    if is_outdated:  # Otherwise the same file and the same settings give the same values.
        changed |= lost
    is_replaced = is_outdated and bool(changed or not alike)
    return replace(clip, changed=frozenset(changed | (names - alike)), is_replaced=is_replaced)


def _write_media(shard: ShardWriter, modality: str, clips: Sequence[_Clip], old: _Source, made: _Source) -> None:
    """Copy record batches one by one, because a shard can be larger than the memory of a core."""
    new_file = made.open(modality)
    old_file = old.open(modality) if any(clip.new_row == NO_ROW for clip in clips) else new_file

    def read(clip: _Clip) -> pa.RecordBatch:
        return old_file.get_batch(clip.old_row) if clip.new_row == NO_ROW else new_file.get_batch(clip.new_row)

    for batch in old.files.map(read, clips):
        shard.write_clip(modality, batch)
    shard.describe(modality, fingerprint=made.done.fingerprints[modality], spec=made.done.specs[modality])


@dataclass(frozen=True, kw_only=True, slots=True)
class _File:
    """The file of a tensor or a transcript in the new shard.

    Its rows are taken into new buffers. A record batch of the old file may be padded with bytes of the next clip.
    """

    table: pa.Table
    fingerprint: str
    spec: dict[str, Any]
    is_unchanged: bool
    """Whether every clip has what it had before."""


def _features(name: str, clips: Sequence[_Clip], clip_ids: Any, old: _Source, new: _Source | None) -> _File | None:
    """Return a modality of a dataset of features; None if no clip of the new shard has it."""
    parts: list[tuple[_Source, dict[int, int]]] = []
    for source, is_copied in ((old, True), (new, False)):
        if source is not None and name in source.modalities and feature_file(name) not in source.lost:
            has = source.table(name)[f"has_{name}"].to_numpy()
            own = {
                at: c.old_row if is_copied else c.new_row
                for at, c in enumerate(clips)
                if (c.new_row == NO_ROW) == is_copied
            }
            if own := {at: row for at, row in own.items() if has[row]}:
                parts.append((source, own))
    if not parts:
        return None
    done = parts[-1][0].done
    if parts[0][0].done.fingerprints[name] != done.fingerprints[name]:
        raise LostClipError(
            f"{name} has another shape now than the stored clip {clip_ids[min(parts[0][1])].as_py()!r}, whose features "
            "are gone; put them back, or take the clip out of the manifest"
        )
    table = _take_rows(clip_ids, [(source.table(name), own) for source, own in parts])
    return _File(
        table=table,
        fingerprint=done.fingerprints[name],
        spec=with_summary(done.specs[name], table),
        is_unchanged=name in old.modalities and not any(name in clip.changed for clip in clips),
    )


def _added_modality(name: str, clips: Sequence[_Clip], clip_ids: Any, old: _Source) -> _File | None:
    """Return an embedding, a transcript or a column; None if it is valid for no clip."""
    spec, skipped = old.done.specs[name], set(skipped_rows(old.done, name))
    read = modalities_read(spec) if is_computed(spec) else None

    def is_valid(clip: _Clip) -> bool:
        return clip.old_row != NO_ROW and (not clip.is_replaced if read is None else read.isdisjoint(clip.changed))

    valid = {at: clip.old_row for at, clip in enumerate(clips) if is_valid(clip)}
    if clips and not valid:
        return None
    table = _take_rows(clip_ids, [(old.table(name), valid)])
    if read is not None:
        lacking = [at for at in range(len(clips)) if at not in valid or valid[at] in skipped]
        spec = with_skipped_rows(with_summary(spec, table), lacking)
    if TEXT_DIGESTS_KEY in spec:
        digests = [spec[TEXT_DIGESTS_KEY][valid[at]] if at in valid else "" for at in range(len(clips))]
        spec = spec | {TEXTS_KEY: "", TEXT_DIGESTS_KEY: digests}
    return _File(table=table, fingerprint=old.done.fingerprints[name], spec=spec, is_unchanged=len(valid) == len(clips))


def _take_rows(clip_ids: Any, parts: Sequence[tuple[pa.Table, Mapping[int, int]]]) -> pa.Table:
    """Return a row for each clip. A part is a table and its row by clip. Clips that are in no part have no values."""
    tables, order = [without_values(clip_ids, parts[-1][0].schema)], np.arange(len(clip_ids))
    for table, rows in parts:
        order[list(rows)] = np.array(list(rows.values()), np.int64) + sum(map(len, tables))
        tables.append(table)
    return pa.concat_tables(tables).take(order)
