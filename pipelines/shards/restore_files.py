"""Makes the missing or damaged files of a finished shard again, and leaves its other files as they are.

``done.json`` describes a new file just before that appears. So after a kill or a failure, the file either counts as
lost or has its checksum, also if another processor has rounded it differently. Only the clips in use need their
sources: a removed clip whose source is gone gets no values.
"""

import hashlib
from collections.abc import Collection, Sequence
from dataclasses import replace
from itertools import groupby
from pathlib import Path

import pyarrow as pa

from gblend.pipelines.decoding.clip_types import ClipFailure, EncodedClip
from gblend.pipelines.settings import PreprocessConfig
from gblend.pipelines.shards.finished_shards import is_stored, rows_hash, stored_modalities
from gblend.pipelines.shards.shard_writer import clips_table, write_modalities
from gblend.pipelines.shards.tensors import STORED, open_source, tensor_table
from gblend.pipelines.shards.write_shard import LostClipError, add_modalities, decode_rows
from gblend.pipelines.tensor_files import TensorColumn
from gblend.schemas.features import StoredModality
from gblend.schemas.layout import CLIPS_FILE, DONE_FILE, SHARD_LEDGER_FILE, ShardDone, feature_file
from gblend.schemas.tensor import tensor_schema
from gblend.storage.dataset_files import lost_files, read_shard_table, require_done
from gblend.storage.files import Store
from gblend.storage.tensor_specs import TensorSummary, no_tensors


def restore_files(name: str, rows: pa.Table, files: Collection[str], config: PreprocessConfig) -> None:
    """Make those of some files again that are still lost. ``rows`` are the manifest rows of the clips in use."""
    store = Store(config.out)
    done = require_done(store, name)
    lost, used = lost_files(store, name, done).intersection(files), set(rows["clip_id"].to_pylist())
    if CLIPS_FILE in lost:
        done = _restore_clips(store, name, rows, done, config)
    if config.features.modalities:
        stored = stored_modalities(done, config.features)  # `extend_shard` makes those with other settings.
        modalities: tuple[StoredModality, ...] = tuple(m for m in stored if feature_file(m) in lost)
        if modalities:
            add_modalities(store, name, modalities, done, config, used=used, restores=True)
    elif names := [modality for modality in done.present if feature_file(modality) in lost]:
        _restore_features(store, name, names, done, config, used=used)


def _restore_clips(store: Store, name: str, rows: pa.Table, done: ShardDone, config: PreprocessConfig) -> ShardDone:
    """Write ``clips.arrow``. The span of a removed clip is not known, so it gets an empty one, which no clip has."""
    ledger = read_shard_table(store, name, SHARD_LEDGER_FILE, done)
    stored = ledger.filter(is_stored(ledger)).select(["clip_id", "uri", "split"]).to_pylist()
    used = {row["clip_id"]: row for row in rows.to_pylist()}
    outcomes = dict[str, EncodedClip | ClipFailure]()
    if config.features.modalities:
        # The job that stored only the audio has skipped most frames. Flow tells nothing that the frames do not.
        read = done.specs.keys() - ({"flow"} if "rgb" in done.specs else set())
        modalities: tuple[StoredModality, ...] = tuple(m for m in config.features.modalities if m in read)
        for row, clip in decode_rows([used[r["clip_id"]] for r in stored if r["clip_id"] in used], modalities, config):
            if isinstance(clip, ClipFailure):
                raise LostClipError.of(row["clip_id"], name, f"{clip.reason}: {clip.message}")
            outcomes[row["clip_id"]] = replace(clip, batches={})
    known = [used.get(row["clip_id"], row | {"group": "", "start_s": 0.0, "end_s": 0.0}) for row in stored]
    table = pa.Table.from_pylist(known, rows.schema)
    clips, file = clips_table(table, [outcomes.get(row["clip_id"], STORED) for row in stored]), f"{name}/{CLIPS_FILE}"
    store.clear_unfinished(name)
    with store.publish([file]) as paths:
        with pa.ipc.new_file(paths[file], clips.schema) as opened:
            opened.write_table(clips)
        written = Path(paths[file]).read_bytes()
        sha256 = hashlib.sha256(written).hexdigest()
        done = replace(
            done,
            manifest=done.manifest if sha256 == done.checksums[CLIPS_FILE] else rows_hash(table),
            sizes=done.sizes | {CLIPS_FILE: len(written)},
            checksums=done.checksums | {CLIPS_FILE: sha256},
        )
        store.write(f"{name}/{DONE_FILE}", done.dumps().encode())
    return done


def _restore_features(
    store: Store, shard: str, names: Sequence[str], done: ShardDone, config: PreprocessConfig, *, used: Collection[str]
) -> None:
    """Write the files of some modalities of a dataset of features."""
    clips, source = read_shard_table(store, shard, CLIPS_FILE, done), open_source(config)
    clip_ids, uris = clips["clip_id"].to_pylist(), clips["uri"].to_pylist()
    checked = source.check(uris)
    for at, error in checked.errors.items():
        if clip_ids[at] in used:
            raise LostClipError.of(clip_ids[at], shard, str(error))
    forms = {name: TensorSummary.of_spec(done.specs[name]).form for name in names}
    for name, form in forms.items():
        if checked.forms.get(name, form) != form:
            raise LostClipError(f"{name} has another shape now than in shard {shard}; write to another directory")
    schemas = {name: tensor_schema(name, form) for name, form in forms.items()}
    summaries = {name: no_tensors(form) for name, form in forms.items()}
    with write_modalities(store, shard, done, schemas, restores=True) as writer:
        for is_gone, group in groupby(range(len(uris)), lambda at: at in checked.errors):
            rows = list(group)
            for part, columns in [(slice(None), {})] if is_gone else source.read([uris[at] for at in rows]):
                of_part = clips["clip_id"][rows[0] : rows[-1] + 1][part]
                for name, schema in schemas.items():
                    column = columns.get(name) or TensorColumn.of([None] * len(of_part))
                    writer.write(name, tensor_table(of_part, column, schema))
                    summaries[name] = summaries[name].add(column.values, column.sizes)
        for name, form in forms.items():
            writer.describe(name, fingerprint=form.fingerprint(), spec=summaries[name].describe())
