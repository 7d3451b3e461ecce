"""Writes the tensors of shards, ``<name>.arrow`` for each modality, and joins what shards say of them.

They come from files of tensors or a table, of which a whole dataset is made, or are added to a finished dataset.
"""

import math
from collections.abc import Mapping
from dataclasses import asdict, replace
from typing import Any

import numpy as np
import pyarrow as pa

from gblend.errors import InputError
from gblend.pipelines.decoding.clip_types import ClipFailure, EncodedClip
from gblend.pipelines.decoding.errors import BadSpanError
from gblend.pipelines.settings import PreprocessConfig
from gblend.pipelines.shards.finished_shards import changed_files
from gblend.pipelines.shards.shard_writer import write_modalities, write_new_shard
from gblend.pipelines.tensor_files import TensorColumn, TensorFiles
from gblend.schemas.clip_notes import ClipNote
from gblend.schemas.layout import CLIPS_FILE, DatasetInfo, ShardDone, feature_file
from gblend.schemas.tables import pc
from gblend.schemas.tensor import MOST_STEPS, TensorForm, TensorSpec, read_tensor_spec, tensor_schema
from gblend.storage.channel_statistics import Moments
from gblend.storage.dataset_files import read_shard_table
from gblend.storage.files import Store

SHARD_BYTES = 128 << 20
"""About how large the shards are."""

FILE_SHARDS = 64
"""Files of tensors are divided into more shards than that, if these have 50 clips, so that all cores can read them."""

STORED = EncodedClip(
    presence={"duration_s": 0.0, "frames": 0, "has_rgb": False, "has_audio": False, "silent": False, "still": False},
    batches={},
)
"""What ``clips.arrow`` says about a clip without a video."""


class TensorStatistics:
    """Length and moments of the tensors that the clips of a shard have of a modality."""

    def __init__(self, form: TensorForm) -> None:
        self._form = form
        self._steps = 0
        self._moments: Moments | None = None

    def add(self, column: TensorColumn) -> None:
        """Add the tensors of some clips."""
        if len(column.values):
            moments = Moments.of(column.values.reshape(-1, self._form.shape[-1]))
            self._moments = moments if self._moments is None else self._moments.join(moments)
            step = 1 if self._form.time == "none" else math.prod(self._form.shape)
            self._steps = max(self._steps, int(column.sizes.max()) // step)

    def describe(self) -> dict[str, Any]:
        """Return what ``done.json`` says of the modality."""
        moments = self._moments or Moments.of(np.zeros((1, self._form.shape[-1])))
        return {**self._form.describe(), "steps": self._steps, "moments": asdict(moments)}


def _open_source(config: PreprocessConfig) -> Any:
    if not config.media.is_table:
        return TensorFiles(config.media, config.limits)
    # Imported here, because datasets of videos do not need it.
    from gblend.pipelines.feature_table import open_features

    return open_features(config.videos, config.limits)


def choose_shard_size(clips: pa.ChunkedArray, config: PreprocessConfig) -> int:
    """Return the number of clips in a shard, by the size of their tensors."""
    most = max(1, int(SHARD_BYTES / _open_source(config).clip_bytes(clips)))
    if config.clips_per_shard is not None or config.media.is_table:  # One process writes what a table has.
        return config.clips_per_shard or most
    return min(most, max(50, len(clips) // FILE_SHARDS))


def write_tensors(store: Store, name: str, rows: pa.Table, config: PreprocessConfig) -> pa.Table:
    """Write all files of a shard and return its ledger.

    The source is read twice, first to learn which modalities the clips have, so that memory holds few clips at a time.
    """
    source = _open_source(config)
    timed = pc.or_(pc.is_valid(rows["start_s"]), pc.is_valid(rows["end_s"])).to_numpy()
    error = BadSpanError("a file of tensors has no times; leave start and end out of the manifest")
    errors = dict.fromkeys(np.flatnonzero(timed).tolist(), error)
    untimed = np.flatnonzero(~timed)
    checked = source.check(rows["uri"].take(untimed).to_pylist())
    errors |= {int(untimed[at]): error for at, error in checked.errors.items()}
    notes, forms = {int(untimed[at]): note for at, note in checked.notes.items()}, checked.forms
    stored = rows.take(np.setdiff1d(np.arange(rows.num_rows), list(errors)))
    schemas = {modality: tensor_schema(modality, form) for modality, form in sorted(forms.items())}
    statistics = {modality: TensorStatistics(form) for modality, form in forms.items()}
    with write_new_shard(store, name, rows, config, schemas) as shard:
        for part, columns in source.read(stored["uri"].to_pylist()):
            clip_ids = stored["clip_id"][part]
            for modality, schema in schemas.items():
                column = columns.get(modality) or TensorColumn.of([None] * len(clip_ids))
                shard.write(modality, tensor_table(clip_ids, column, schema))
                statistics[modality].add(column)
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


def find_changed_features(
    store: Store, finished: dict[str, ShardDone], config: PreprocessConfig
) -> dict[str, list[str]]:
    """Return a line for every shard with a clip whose features differ from the source. Clips may be missing there.

    Nobody sees from outside whether a clip's row of a table has changed, because adding clips changes the file as well.
    Reading all values again is cheap, compared with training on old ones unnoticed. Of files, those are read that have
    changed since, because opening thousands takes long.
    """
    source = _open_source(config)
    changes = {}
    for shard, done in finished.items():
        uris = read_shard_table(store, shard, CLIPS_FILE)["uri"]
        read = np.arange(len(uris))
        if not config.media.is_table:
            read = np.flatnonzero(changed_files(store, shard, config.media, uris.to_pylist()))
            if not len(read):
                continue
        known = np.delete(read, list(source.check(uris.take(read).to_pylist()).errors))
        stored = {
            name: read_shard_table(store, shard, feature_file(name))["values"].take(known)
            for name, spec in done.specs.items()
            if "tensors" in spec and "source" not in spec  # That of an encoder is not in the table.
        }
        uris = uris.take(known).to_pylist()
        for part, columns in source.read(uris):
            without = TensorColumn.of([None] * (part.stop - part.start))
            cells = {name: column[part].combine_chunks() for name, column in stored.items()}
            changed = {name: _first_change(columns.get(name, without), cells.get(name)) for name in {*columns, *stored}}
            found = sorted((clip, name) for name, clip in changed.items() if clip is not None)
            if found:
                clip, name = found[0]
                changes[shard] = [f"{name} of clip {uris[part][clip]!r} has other values in {config.videos}"]
                break
    return changes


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


def join_tensor_specs(done: dict[str, ShardDone], stored: Mapping[str, TensorSpec]) -> dict[str, TensorSpec]:
    """Return the modalities of a dataset of tensors. Their statistics are over the shards planned for train.

    Tensors whose shape in each step differs between shards are a `ValueError`. A modality that is ``stored`` with the
    same statistics keeps its way to shorten sequences, because runs know their dataset by it.
    """
    columns: dict[str, TensorSpec] = {}
    names = {name for document in done.values() for name, spec in document.specs.items() if "tensors" in spec}
    for name in sorted(names):
        specs = {shard: document.specs[name] for shard, document in done.items() if name in document.specs}
        first, form = next(iter(specs.items()))
        for shard, spec in specs.items():
            if spec["tensors"] != form["tensors"]:
                raise InputError(
                    f"{name} has the shape {spec['tensors']['shape']} a step in shard {shard} and "
                    f"{form['tensors']['shape']} in {first}; the time must be the first axis, and the others the same; "
                    "correct the files of one of these shards, delete its directory and run the job again"
                )
        if not any(spec["steps"] for spec in specs.values()):
            continue  # No clip has it.
        moments = [_moments(spec) for shard, spec in specs.items() if shard.startswith("train/")]
        total = moments[0] if moments else _moments(form)
        for other in moments[1:]:
            total = total.join(other)
        mean, sd = total.statistics()
        steps = min(MOST_STEPS, max(spec["steps"] for spec in specs.values()))
        shape = tuple(form["tensors"]["shape"])
        shape = shape if form["tensors"]["time"] == "none" else (steps, *shape)
        is_shortened = len(shape) > 1 and steps == MOST_STEPS
        sampled = TensorSpec(shape=shape, mean=mean, sd=sd, sha256="")
        columns[name] = sampled if stored.get(name) == sampled else replace(sampled, averaged=is_shortened)
    return columns


def shortened_tensors(done: dict[str, ShardDone], columns: dict[str, TensorSpec]) -> dict[str, int]:
    """Return the steps of the longest tensor of those modalities that have more than `MOST_STEPS`."""
    sequences = [name for name, spec in columns.items() if len(spec.shape) > 1]  # Of vectors, it counts the channels.
    steps = {name: max(each.specs.get(name, {}).get("steps", 0) for each in done.values()) for name in sequences}
    return {name: most for name, most in steps.items() if most > MOST_STEPS}


def _moments(spec: dict[str, Any]) -> Moments:
    stored = spec["moments"]
    return Moments(count=stored["count"], mean=tuple(stored["mean"]), squares=tuple(stored["squares"]))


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
    for name, spec in sorted(info.columns.items()):
        stored = {document.fingerprints.get(name) for document in done.values()}
        # Without any file, all clips were decoded again. Other fingerprints are those of a job that was stopped.
        if spec.sha256 and stored - {None} == {spec.fingerprint()}:
            columns[name] = spec
            # A job that was stopped may have written the files of new shards.
            if None in stored or any(not done[shard].present[name] for shard in new):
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


def kept_columns(store: Store, shards: dict[str, ShardDone]) -> dict[str, TensorSpec]:
    """Return the custom modalities that all of these finished shards have with the same values, by name."""
    documents = list(shards.values())
    columns = {}
    for name in sorted(columns_of(shards)):
        if len({done.fingerprints.get(name) for done in documents}) == 1:
            shard, file = next(iter(shards)), feature_file(name)
            schema = read_shard_table(store, shard, file).schema
            columns[name] = read_tensor_spec(schema, what=store.path(f"{shard}/{file}"))
    return columns


def columns_of(shards: dict[str, ShardDone]) -> set[str]:
    """Return the names of the custom modalities that at least one of these shards has."""
    return {name for done in shards.values() for name, spec in done.specs.items() if "column" in spec}
