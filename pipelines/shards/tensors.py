"""Writes the tensors of shards, ``<name>.arrow`` for each modality, and compares them with their source.

They come from files of tensors or a table, of which a whole dataset is made, or are added to a finished dataset.
"""

from collections.abc import Collection
from dataclasses import replace
from typing import Any

import numpy as np
import pyarrow as pa
from jaxtyping import Int

from gblend.pipelines.decoding.clip_types import ClipFailure, EncodedClip
from gblend.pipelines.decoding.errors import BadSpanError, UnreadableError
from gblend.pipelines.settings import PreprocessConfig
from gblend.pipelines.shards.finished_shards import FinishedShard, is_stored
from gblend.pipelines.shards.shard_writer import write_modalities, write_new_shard
from gblend.pipelines.tensor_files import TensorColumn, TensorFiles
from gblend.schemas.clip_notes import ClipNote
from gblend.schemas.layout import CLIPS_FILE, DatasetInfo, ShardDone, feature_file
from gblend.schemas.shard_specs import COPY_KEY
from gblend.schemas.tables import pc
from gblend.schemas.tensor import TensorForm, TensorSpec, tensor_schema
from gblend.storage.dataset_files import read_shard_table
from gblend.storage.files import Store
from gblend.storage.tensor_specs import no_tensors

SHARD_BYTES = 128 << 20
"""About how large the shards are."""

FILE_SHARDS = 64
"""Files of tensors are divided into more shards than that, if these have 50 clips, so that all cores can read them."""

STORED = EncodedClip(
    presence={"duration_s": 0.0, "frames": 0, "has_rgb": False, "has_audio": False, "silent": False, "still": False},
    batches={},
)
"""What ``clips.arrow`` says about a clip without a video."""


def open_source(config: PreprocessConfig) -> Any:
    """Open the files of tensors, or the table of features."""
    if not config.media.is_table:
        return TensorFiles(config.media, config.limits)
    # Imported here, because datasets of videos do not need it.
    from gblend.pipelines.feature_table import open_features

    return open_features(config.videos, config.limits)


def choose_shard_size(clips: pa.ChunkedArray, config: PreprocessConfig) -> int:
    """Return the number of clips in a shard, by the size of their tensors."""
    most = max(1, int(SHARD_BYTES / open_source(config).clip_bytes(clips)))
    if config.clips_per_shard is not None or config.media.is_table:  # One process writes what a table has.
        return config.clips_per_shard or most
    return min(most, max(50, len(clips) // FILE_SHARDS))


def write_tensors(store: Store, name: str, rows: pa.Table, config: PreprocessConfig) -> pa.Table:
    """Write all files of a shard and return its ledger.

    The source is read twice, first to learn which modalities the clips have, so that memory holds few clips at a time.
    """
    source = open_source(config)
    timed = pc.or_(pc.is_valid(rows["start_s"]), pc.is_valid(rows["end_s"])).to_numpy()
    error = BadSpanError("a file of tensors has no times; leave start and end out of the manifest")
    errors = dict.fromkeys(np.flatnonzero(timed).tolist(), error)
    untimed = np.flatnonzero(~timed)
    checked = source.check(rows["uri"].take(untimed).to_pylist())
    errors |= {int(untimed[at]): error for at, error in checked.errors.items()}
    notes, forms = {int(untimed[at]): note for at, note in checked.notes.items()}, checked.forms
    stored = rows.take(np.setdiff1d(np.arange(rows.num_rows), list(errors)))
    schemas = {modality: tensor_schema(modality, form) for modality, form in sorted(forms.items())}
    statistics = {modality: no_tensors(form) for modality, form in forms.items()}
    with write_new_shard(store, name, rows, config, schemas) as shard:
        for part, columns in source.read(stored["uri"].to_pylist()):
            clip_ids = stored["clip_id"][part]
            for modality, schema in schemas.items():
                column = columns.get(modality) or TensorColumn.of([None] * len(clip_ids))
                shard.write(modality, tensor_table(clip_ids, column, schema))
                statistics[modality] = statistics[modality].add(column.values, column.sizes)
        for index in range(rows.num_rows):
            clip = replace(STORED, notes=(ClipNote(what=notes[index]),)) if index in notes else STORED
            shard.add(ClipFailure.from_error(errors[index]) if index in errors else clip)
        for modality, form in forms.items():
            shard.describe(modality, fingerprint=form.fingerprint(), spec=statistics[modality].describe())
        shard.versions = {"numpy": np.__version__}
    return shard.ledger


def tensor_table(clip_ids: Any, column: TensorColumn, schema: pa.Schema) -> pa.Table:
    """Return the rows of some clips in ``<name>.arrow``. Without a tensor, the values of a clip are null."""
    has = column.sizes > 0
    ends = pa.array(np.append(0, np.cumsum(column.sizes)), pa.int32())
    values = pa.ListArray.from_arrays(ends, pa.array(column.values), mask=pa.array(~has))
    return pa.table([clip_ids, pa.array(has), values], schema=schema)


def compare_features(
    store: Store, shard: FinishedShard, rows: Int[np.ndarray, " clips"], config: PreprocessConfig
) -> tuple[str, set[str]]:
    """Compare some rows of a shard with their source.

    Returns:
        A line on the first clip whose features differ, or an empty text. And the files or ids that the source lacks
        now, or that cannot be opened.
    """
    source, uris = open_source(config), shard.ledger["uri"].filter(is_stored(shard.ledger)).take(rows).to_pylist()
    errors = source.check(uris).errors
    missing = {uris[at] for at, error in errors.items() if not isinstance(error, UnreadableError)}
    if damaged := [at for at in errors if uris[at] not in missing]:
        return f"clip {uris[damaged[0]]!r} can no longer be read in {config.videos} ({errors[damaged[0]]})", missing
    known = np.delete(np.arange(len(rows)), list(errors))
    stored = {
        name: read_shard_table(store, shard.name, feature_file(name), shard.done)["values"].take(rows[known])
        for name, spec in shard.done.specs.items()
        # That of an encoder is not in the table.
        if "tensors" in spec and "source" not in spec and feature_file(name) not in shard.lost
    }
    uris = [uris[at] for at in known]
    for part, columns in source.read(uris):
        without = TensorColumn.of([None] * (part.stop - part.start))
        cells = {name: column[part].combine_chunks() for name, column in stored.items()}
        names = [name for name in {*columns, *stored} if feature_file(name) not in shard.lost]
        changed = {name: _first_change(columns.get(name, without), cells.get(name)) for name in names}
        if found := sorted((clip, name) for name, clip in changed.items() if clip is not None):
            clip, name = found[0]
            return f"{name} of clip {uris[part][clip]!r} has other values in {config.videos}", missing
    return "", missing


def unreadable_features(uris: list[str], config: PreprocessConfig) -> list[str]:
    """Return those of some files or ids whose features cannot be read."""
    return [uris[at] for at in sorted(open_source(config).check(uris).errors)]


def corrected_features(shard: FinishedShard, uris: Collection[str], config: PreprocessConfig) -> set[str]:
    """Return those of some files or ids whose clips have failed in a shard, and would be stored now."""
    failed = shard.ledger.filter(pc.not_equal(shard.ledger["reason"], BadSpanError.reason))["uri"].to_pylist()
    if not (failed := [uri for uri in failed if uri in uris]):
        return set()
    # With the stored clips, because most clips decide which shape is the right one.
    stored = shard.ledger["uri"].filter(pa.array(is_stored(shard.ledger))).to_pylist()
    errors = open_source(config).check([*stored, *failed]).errors
    if any(isinstance(errors.get(at), UnreadableError) for at in range(len(stored))):
        return set()
    return {uri for at, uri in enumerate(failed, len(stored)) if at not in errors}


def _first_change(column: TensorColumn, cells: Any) -> int | None:
    """Return the first clip whose tensor is not the one in the cells of a shard; None if all are the same."""
    if cells is None:
        differs = column.sizes > 0
    else:
        differs = column.sizes != pc.fill_null(pc.list_value_length(cells), 0).to_numpy()
        if not differs.any():
            values = np.flatnonzero(cells.flatten().to_numpy() != column.values)
            differs[np.searchsorted(np.cumsum(column.sizes), values, side="right")] = True
    return int(np.argmax(differs)) if differs.any() else None


def unchanged_columns(
    done: dict[str, ShardDone], info: DatasetInfo | None
) -> tuple[dict[str, TensorSpec], tuple[str, ...]]:
    """Return the columns that `gblend column` has added and this job has not changed, and the names of incomplete ones.

    These are the columns that clips of new shards lack. ``info`` describes the dataset before this job.
    """
    if info is None:
        return {}, ()
    columns, incomplete = {}, []
    new = set(done) - {shard.name for shard in info.shards}

    def has_lost(document: ShardDone, name: str) -> bool:
        copy = document.specs.get(COPY_KEY)
        return not document.present[name] if copy is None else name in copy["dropped"]

    for name, spec in sorted(info.columns.items()):
        stored = {document.fingerprints.get(name) for document in done.values()}
        # Without any file, all clips were decoded again. Other fingerprints are those of a job that was stopped.
        if spec.sha256 and stored - {None} == {spec.fingerprint()}:
            columns[name] = spec
            # A job that was stopped may have written the files of new shards.
            if None in stored or any(has_lost(done[shard], name) for shard in new):
                incomplete.append(name)
    return columns, tuple(incomplete)


def add_missing_files(store: Store, done: dict[str, ShardDone], columns: dict[str, TensorSpec]) -> dict[str, ShardDone]:
    """Write the files of modalities that no clip of a shard has, so that all shards have the same files."""
    complete = dict(done)
    for shard in done:
        for name in sorted(set(columns) - set(done[shard].present)):
            spec = columns[name]
            schema = tensor_schema(name, spec if spec.sha256 else TensorForm.of(spec.shape))
            with write_modalities(store, shard, complete[shard], {name: schema}) as writer:
                clip_ids = read_shard_table(store, shard, CLIPS_FILE)["clip_id"]
                writer.write(name, tensor_table(clip_ids, TensorColumn.of([None] * len(clip_ids)), schema))
                if spec.sha256:
                    writer.describe(name, fingerprint=spec.fingerprint(), spec=spec.describe())
            complete[shard] = writer.done
    return complete


def kept_columns(shards: dict[str, ShardDone]) -> dict[str, TensorSpec]:
    """Return the custom modalities that all of these finished shards have with the same values, by name."""
    documents = list(shards.values())
    return {
        name: TensorSpec.from_json(documents[0].specs[name]["column"])
        for name in sorted(columns_of(shards))
        if len({done.fingerprints.get(name) for done in documents}) == 1
    }


def columns_of(shards: dict[str, ShardDone]) -> set[str]:
    """Return the names of the custom modalities that at least one of these shards has."""
    return {name for done in shards.values() for name, spec in done.specs.items() if "column" in spec}
