"""Writes one shard, or adds modalities to a finished one.

A shard depends only on its manifest rows and the settings, so a run that was killed can be repeated and gives the same
bytes. Clips are decoded source by source, in the order of the plan.
"""

import itertools
import logging
from collections.abc import Collection, Iterator
from dataclasses import replace
from typing import Any

import pyarrow as pa

from gblend.errors import InputError
from gblend.pipelines.decoding.clip_types import (
    ClipFailure,
    ClipRequest,
    DecodeJob,
    EncodedClip,
    SourceRequest,
)
from gblend.pipelines.decoding.subprocess_client import in_order, shared_decoder
from gblend.pipelines.settings import PreprocessConfig
from gblend.pipelines.shards.finished_shards import (
    FinishedShard,
    audio_file,
    clips_to_retry,
    read_ledgers,
    rows_hash,
    stored_modalities,
)
from gblend.pipelines.shards.shard_writer import ShardWriter, write_modalities, write_new_shard
from gblend.pipelines.shards.tensors import write_tensors
from gblend.schemas.features import VISUAL, StoredModality
from gblend.schemas.layout import CLIPS_FILE, ShardDone, feature_file
from gblend.schemas.tables import FRAME_RATE, feature_schema, has_modality
from gblend.storage.dataset_files import find_done, read_done, read_shard_table
from gblend.storage.files import Store
from gblend.storage.wrong_colors import listed_rows, with_old_embeddings

logger = logging.getLogger(__name__)


class LostClipError(RuntimeError):
    """A modality cannot be added, because a stored clip can no longer be decoded.

    Storing a null instead would state that the clip lacks this modality, and the presence flags would be wrong.
    """

    @classmethod
    def of(cls, clip_id: str, shard: str, problem: str) -> "LostClipError":
        """Return the error for a clip of a shard."""
        return cls(
            f"clip {clip_id!r} of shard {shard} is stored, but can no longer be decoded ({problem}); put its file "
            "back, or take the clip out of the manifest"
        )


def write_shard(name: str, rows: pa.Table, config: PreprocessConfig) -> FinishedShard:
    """Write the files that a shard lacks, and return the shard.

    A finished shard stays as it is, unless it was made from other rows or a failed clip may succeed now. This is
    checked here again, because a task of a stopped job may finish its shard after the next job has looked at it.

    A stored clip that can no longer be decoded is a `LostClipError` if ``config.on_change`` is "refuse".
    """
    store = Store(config.out)
    done = find_done(store, name)
    if done is None or done.manifest != rows_hash(rows) or not config.features.samples_like(done.sampling, done.specs):
        return _write_all(store, name, rows, config)
    if stored_modalities(done, config.features) != config.features.modalities:
        try:
            return extend_shard(name, rows, config)
        except LostClipError:
            if config.on_change == "refuse":
                raise
            return _write_all(store, name, rows, config)
    shard = read_ledgers(store, {name: done})[name]
    return _write_all(store, name, rows, config) if clips_to_retry(store, shard, config).any() else shard


def extend_shard(name: str, rows: pa.Table, config: PreprocessConfig) -> FinishedShard:
    """Add the modalities that a finished shard lacks, whatever manifest it was made from, and return the shard.

    ``rows`` are the manifest rows of the clips that the dataset uses. The shard's other clips need no file: if such a
    clip can no longer be decoded, it gets a null, and `clips_to_retry` has it decoded if the dataset uses it again.
    """
    store = Store(config.out)
    done = read_done(store, name)
    if done is None:
        raise InputError("it was finished when the job began, and is not now; run the job again")
    stored = stored_modalities(done, config.features)
    missing: tuple[StoredModality, ...] = tuple(m for m in config.features.modalities if m not in stored)
    if missing:
        done = add_modalities(store, name, missing, done, config, used=set(rows["clip_id"].to_pylist()))
    return read_ledgers(store, {name: done})[name]


def _written(store: Store, name: str, ledger: pa.Table) -> FinishedShard:
    """Return a shard that has just been written, as readers will find it."""
    done = find_done(store, name)
    if done is None:
        raise InputError("it was written, but its files are missing or damaged")
    return FinishedShard(name=name, done=done, ledger=ledger)


def _write_all(store: Store, name: str, rows: pa.Table, config: PreprocessConfig) -> FinishedShard:
    if not config.features.modalities:
        return _written(store, name, write_tensors(store, name, rows, config))
    modalities = config.features.modalities
    schemas = {modality: feature_schema(modality, config.features) for modality in modalities}
    with write_new_shard(store, name, rows, config, schemas) as shard:
        for _, clip in decode_rows(rows.to_pylist(), modalities, config):
            shard.add(clip)
        _describe(shard, modalities, config)
    return _written(store, name, shard.ledger)


def add_modalities(
    store: Store,
    name: str,
    modalities: tuple[StoredModality, ...],
    done: ShardDone,
    config: PreprocessConfig,
    *,
    used: Collection[str],
    restores: bool = False,
) -> ShardDone:
    """Write the files of some modalities into a finished shard, and return its ``done.json``.

    ``used`` has the ids of the clips that must be decoded. With ``restores``, the shard has had these files.
    """
    clips, has_wrong_colors = read_shard_table(store, name, CLIPS_FILE, done), bool(listed_rows(done))
    if restores and "rgb" in modalities and has_wrong_colors:
        done = with_old_embeddings(done)
    has = {modality: has_modality(clips, modality, config.features) for modality in modalities}
    schemas = {modality: feature_schema(modality, config.features) for modality in modalities}
    is_first_reading = VISUAL.isdisjoint(done.specs) and not VISUAL.isdisjoint(modalities)
    if is_first_reading:  # Until now, the shard has accepted any size of frames.
        done = replace(done, sampling=config.features.describe_clips())
    with write_modalities(store, name, done, schemas, restores=restores) as shard:
        for index, (row, clip) in enumerate(decode_rows(clips.to_pylist(), modalities, config)):
            problem, batches = "", {}
            if isinstance(clip, ClipFailure):
                problem = f"{clip.reason}: {clip.message}"
            else:
                if is_first_reading:
                    _warn_of_damaged_video(row, clip)
                batches = {modality: pa.Table.from_batches([batch]) for modality, batch in clip.batches.items()}
                for modality, batch in batches.items():
                    if (batch.column(1)[0].as_py() is not None) != has[modality][index]:
                        problem = f"{modality} does not agree with what is stored of it"
            if problem and row["clip_id"] in used:
                raise LostClipError.of(row["clip_id"], name, problem)
            for modality, schema in schemas.items():
                if problem:
                    batches[modality] = pa.Table.from_pylist([{"clip_id": row["clip_id"]}], schema=schema)
                shard.write(modality, batches[modality])
        _describe(shard, modalities, config)
        if restores and shard.versions == done.versions:  # Only removed clips can differ, so runs know the file still.
            for modality in modalities:
                if done.checksums[feature_file(modality)] and not (modality == "rgb" and has_wrong_colors):
                    shard.inherit(modality, done)
    return shard.done


def _warn_of_damaged_video(row: dict[str, Any], clip: EncodedClip) -> None:
    """Name damage that the ledger may lack, because the job that stored the audio skipped most frames."""
    notes = [str(note) for note in clip.notes if note.kind == "damaged-packets"]
    if clip.presence["frames"] < row["frames"]:
        notes.append(f"only {clip.presence['frames']} of {row['frames']} frames are stored")
    if notes:
        logger.warning(f"warning: the video of clip {row['clip_id']!r} is damaged: {'; '.join(notes)}")


def _describe(shard: ShardWriter, modalities: tuple[StoredModality, ...], config: PreprocessConfig) -> None:
    for modality in modalities:
        spec = config.features.describe(modality)
        shard.describe(modality, fingerprint=config.features.fingerprint(modality), spec=spec)
    if "rgb" in modalities and config.features.rgb.codec == "h264":
        shard.list_wrong_colors([])
    shard.versions = shared_decoder().versions()


def decode_rows(
    rows: list[dict[str, Any]], modalities: tuple[StoredModality, ...], config: PreprocessConfig
) -> Iterator[tuple[dict[str, Any], EncodedClip | ClipFailure]]:
    """Yield every row with its decoded clip or the reason why there is none. Each source file is decoded once."""
    media, job = config.media, DecodeJob(features=config.features, limits=config.limits)
    by_source = itertools.groupby(rows, key=lambda row: (row["uri"], audio_file(row), row.get(FRAME_RATE)))
    for (uri, audio, rate_hz), group in by_source:
        source_rows = list(group)
        clips = tuple(
            ClipRequest(
                clip_id=row["clip_id"], start_s=row["start_s"], end_s=row["end_s"], duration_s=row.get("duration_s")
            )
            for row in source_rows
        )
        entry = media.entry(uri, frame_rate_hz=rate_hz)
        request = SourceRequest(entry=entry, clips=clips, modalities=modalities, audio=audio)
        responses = shared_decoder().clips(request, job)
        for row, response in zip(source_rows, in_order(responses), strict=True):
            yield row, response.outcome
