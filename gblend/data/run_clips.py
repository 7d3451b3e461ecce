"""Which clips a run uses for what: T for training, V and T' for measuring O and G, and the splits for the scores.

The first process of a machine makes this choice. The others map its result from shared memory.
"""

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial

import numpy as np
import pyarrow as pa
from jaxtyping import Bool, Int

from gblend.config import BlendConfig, TrainConfig
from gblend.data.annotations import read_annotations
from gblend.data.clip_index import ClipIndex, resolve_modalities
from gblend.data.clip_memory import ClipMemory
from gblend.data.fingerprints import annotations_fingerprint, fingerprints, sources_fingerprint
from gblend.data.fold_notes import fold_notes
from gblend.data.run_dataset_info import RunDatasetInfo
from gblend.data.run_source import RunSource
from gblend.data.shard_reader import ClipReader
from gblend.data.split import (
    MODALITY_TEXTS,
    Split,
    count_classes,
    left_out_notes,
    open_split,
    strata,
    untrained_classes,
    untrained_note,
)
from gblend.data.wrong_color_notes import wrong_color_notes
from gblend.errors import InputError, shorten
from gblend.holdout import hold_out, sample_groups
from gblend.schemas import SPLITS, DatasetInfo, FeatureSpec, Task, TensorSpec
from gblend.schemas.heads import tasks_by_key
from gblend.storage.channel_statistics import channel_statistics

CANDIDATES = 5
"""If V is limited, V and T' are chosen from a random sample with this many times their clips. That is enough to
stratify them, and takes the same time for any dataset."""

FORMER_STATISTICS = (
    "This work began with an earlier release, and keeps lengths or statistics of features that count removed clips or "
    "shards without features; for corrected ones, choose another --out."
)


@dataclass(frozen=True, kw_only=True, slots=True)
class RunClips:
    """The clips of a run. `gblend.data.run_data.RunData` describes the other fields."""

    indexes: dict[str, ClipIndex]
    """T (``train``), V (``heldout``), and the splits that are scored."""
    train_slice: list[int]
    probe_part: list[int] | None
    columns: dict[str, TensorSpec]
    """Custom modalities, with their statistics over the training split."""
    fingerprints: list[str]
    """One for each version of the features that was asked for."""
    annotations: str
    sources: str
    shards: list[str]
    """Those that hold the clips."""
    excluded: dict[str, int]
    unlabelled: dict[str, int]
    notes: list[str]
    trains_on_heldout: bool
    class_counts: dict[str, list[int]]

    def to_arrow(self) -> pa.Buffer:
        """Return an Arrow IPC file with a record batch for each index, and the rest as JSON in its metadata."""
        values = {name: getattr(self, name) for name in self.__slots__}
        values |= {"indexes": list(self.indexes), "columns": {n: spec.to_json() for n, spec in self.columns.items()}}
        batches, sink = [index.to_arrow() for index in self.indexes.values()], pa.BufferOutputStream()
        with pa.ipc.new_file(sink, batches[0].schema.with_metadata({"clips": json.dumps(values)})) as writer:
            for batch in batches:
                writer.write_batch(batch)
        return sink.getvalue()

    @classmethod
    def from_arrow(cls, stored: pa.Buffer) -> "RunClips":
        """Read the result of `to_arrow`. The indexes point into it."""
        file = pa.ipc.open_file(stored)
        values = json.loads(file.schema.metadata[b"clips"])
        values["indexes"] = {
            name: ClipIndex.from_arrow(file.get_batch(at)) for at, name in enumerate(values["indexes"])
        }
        values["columns"] = {name: TensorSpec.from_json(spec) for name, spec in values["columns"].items()}
        return cls(**values)


def open_run_clips(source: RunSource, config: TrainConfig, *, features: Sequence[FeatureSpec] = ()) -> RunClips:
    """Choose the clips of a run, unless another process has. Without ``features``, those of the source are hashed."""
    blend, features = config.blend, features or [source.info.features]
    decisive = [source.info.annotations, config.modalities, config.missing, config.fold, blend.probe_fraction]
    decisive += [blend.holdout_share, blend.holdout_by, blend.holdout_seed, blend.holdout_max_clips, blend.train_on]
    decisive += [config.base_recipe, source.basis.to_json(), [each.to_json() for each in features]]
    choose = partial(_choose_clips, source, config, features)
    clips = RunClips.from_arrow(source.memory.buffer(f"run clips {json.dumps(decisive)}", lambda: choose().to_arrow()))
    pa.default_memory_pool().release_unused()  # Arrow would keep the memory of the annotations for its next table.
    return clips


def _choose_clips(source: RunSource, config: TrainConfig, features: Sequence[FeatureSpec]) -> RunClips:
    info, reader = source.info, source.reader
    tasks, modalities, blend = tasks_by_key(info.tasks), reader.modalities, config.blend
    opened = {
        split: open_split(
            reader.files,
            info,
            split,
            modalities,
            missing=config.missing,
            unlabelled="drop" if split == "train" else "allow",
            fold=config.fold,
        )
        for split in (SPLITS if config.fold else dict.fromkeys(("train", *info.splits)))
    }
    pool = opened["train"].clips
    scored = {name: split.clips for name, split in opened.items() if name != "train" and len(split.clips)}
    for name, clips in scored.items():
        require_disjoint(pool, clips, name, fold=config.fold)
    has_val = "val" in scored and all(labels.null_count < len(labels) for labels in scored["val"].labels.values())
    trains_on_heldout = blend.train_on == "all" and blend.holdout_share == 0.0 and not has_val
    if blend.holdout_share == 0.0 and has_val:
        train, heldout = pool, scored["val"]
        limit = blend.holdout_max_clips if len(heldout) > blend.holdout_max_clips else 0
        if limit:
            heldout = heldout.take(sample_groups(np.arange(len(heldout)), limit, seed=blend.holdout_seed))
    else:
        blend = replace(blend, holdout_share=blend.holdout_share or BlendConfig().holdout_share)
        limit, is_heldout = blend.holdout_limit(len(pool)), choose_heldout(pool, blend)
        train, heldout = pool if trains_on_heldout else pool.take(~is_heldout), pool.take(is_heldout)
    require_labels({"training": train, "holdout": heldout, **scored}, tasks)
    units = by_holdout_unit(train, blend)
    probe_part = candidates = choose_probe_clips(units, blend.probe_fraction, seed=blend.holdout_seed)
    if limit:
        candidates = probe_part[sample_groups(np.arange(len(probe_part)), CANDIDATES * limit, seed=blend.holdout_seed)]
    train_slice = candidates[choose_train_eval_positions(train.take(candidates), len(heldout), seed=blend.holdout_seed)]
    class_counts = {key: count_classes(train.labels[key], len(task.classes)) for key, task in tasks.items()}
    default = () if config.modalities else resolve_modalities(info, ())
    empty = [name for name in info.modalities if default and name not in (*modalities, *default)]
    standardised, used = standardise(source, opened["train"].stored), [pool, *scored.values()]
    sources = ""
    if info.annotations:
        clip_ids = pa.concat_arrays([index.clip_ids.array for index in used])
        sources = sources_fingerprint(read_annotations(reader.files.data, info), clip_ids)
    columns = dict(RunDatasetInfo.of(standardised, modalities).columns)
    notes = [*run_notes(opened, tasks, class_counts, empty=empty, by_split=not config.fold)]
    notes += info.split_warnings
    notes += fold_notes(reader.files.data, info, config.fold, recipe=config.base_recipe)
    notes += wrong_color_notes(reader.files.data, info, modalities)
    if source.basis.counts_removed:
        notes.append(FORMER_STATISTICS)
    if trains_on_heldout:
        notes.append(
            "There is no val, and no clip is held out: holdout losses, best-head and stack use training clips."
        )
    elif config.blend.holdout_share == 0.0 and not has_val:
        notes.append(f"There is no val, so {len(heldout)} of the {len(pool)} training clips are held out.")
    return RunClips(
        indexes={"train": train, "heldout": heldout, **scored},
        train_slice=train_slice.tolist(),
        probe_part=None if len(probe_part) == len(train) else probe_part.tolist(),
        columns=columns,
        fingerprints=fingerprints(features, used, columns=columns, holdout_limit=limit),
        sources=sources,
        shards=sorted({shard for index in used for shard in index.shards.array.unique().to_pylist()}),
        annotations=annotations_fingerprint(
            {name: split.stored for name, split in opened.items()}, tasks, splits="folds" if config.fold else "given"
        ),
        excluded={name: split.count("missing") for name, split in opened.items()},
        unlabelled={name: split.count("unlabelled") for name, split in opened.items()},
        notes=notes,
        trains_on_heldout=trains_on_heldout,
        class_counts=class_counts,
    )


def by_holdout_unit(index: ClipIndex, blend: BlendConfig) -> ClipIndex:
    """Return an index whose groups are what ``blend.holdout_by`` names."""
    return replace(index, groups=index.uris) if blend.holdout_by == "video" else index


def choose_heldout(pool: ClipIndex, blend: BlendConfig) -> Bool[np.ndarray, " clips"]:
    """Return the mask of V among the clips of the training split."""
    pool = by_holdout_unit(pool, blend)
    try:
        return _choose_heldout(pool, blend)
    except InputError:
        if blend.holdout_by == "group":
            raise
        raise InputError(
            f"cannot hold out {blend.holdout_share:.0%} of {len(pool)} clips in whole videos, of which there are "
            f"{len(pool.groups.counts())}; use another blend.holdout_share, or --blend.holdout-by group"
        ) from None


def _choose_heldout(pool: ClipIndex, blend: BlendConfig) -> Bool[np.ndarray, " clips"]:
    limit, seed = blend.holdout_limit(len(pool)), blend.holdout_seed
    groups, is_heldout = pool.groups.codes(), np.zeros(len(pool), bool)
    if not limit or not groups.any():
        return hold_out(strata(pool), pool.groups, blend.holdout_share, seed=seed)
    positions = sample_groups(groups, CANDIDATES * limit, seed=seed)
    sizes = np.bincount(groups[positions])
    if sizes[sizes > 0].min() >= limit:  # Groups are never divided, so V is the smallest one.
        return groups == np.bincount(groups).argmin()
    candidates = pool.take(positions)
    is_heldout[positions] = hold_out(strata(candidates), candidates.groups, limit / len(candidates), seed=seed)
    return is_heldout


def run_notes(
    opened: Mapping[str, Split],
    tasks: Mapping[str, Task],
    class_counts: Mapping[str, Sequence[int]],
    *,
    empty: list[str],
    by_split: bool = True,
) -> tuple[str, ...]:
    """Describe what users should know about the clips of a run. ``empty`` are the modalities that no clip has."""
    notes = [f"No clip has {shorten([MODALITY_TEXTS.get(name, name) for name in empty])}."] if empty else []
    notes += left_out_notes(opened, tasks, by_split=by_split)
    if not any(len(split.clips) for name, split in opened.items() if name != "train"):
        notes.append("There is no labelled clip in val or test, so the model is not scored.")
    notes += [untrained_note(tasks[key], names) for key, names in untrained_classes(tasks, class_counts).items()]
    return tuple(notes)


def require_labels(parts: Mapping[str, ClipIndex], tasks: Mapping[str, Task]) -> None:
    """Raise `InputError` if a task has no label at all in one of the parts (training, holdout, or a split)."""
    for part, index in parts.items():
        for key, task in tasks.items():
            if index.labels[key].null_count == len(index):
                raise InputError(
                    f"task {task.name!r} has no label on any of the {len(index)} {part} clips; label some, or leave "
                    "the task out of the manifest"
                )


def require_disjoint(train: ClipIndex, other: ClipIndex, split: str, *, fold: str = "") -> None:
    """Raise `InputError` if train and ``split`` share a source video, because its clips would not be unseen data."""
    shared = train.uris.shared_with(other.uris)
    if shared:
        kind = f"value of {fold.partition('=')[0]}" if fold else "split"
        raise InputError(
            f"{len(shared)} source videos are both in train and in {split}, for example {min(shared)!r}: scores there "
            f"would not be of unseen data; give every video one {kind} in the manifest"
        )


def standardise(source: RunSource, train: ClipIndex) -> DatasetInfo:
    """Return the dataset with statistics of its custom modalities over these training clips.

    Those of embeddings and features are known if these are all clips of the training shards. Otherwise a fold may have
    chosen them. A column of the user has the statistics of the time when it was added, which earlier releases trusted.
    """
    info, reader = source.info, source.reader
    whole = {shard.name: shard.clips for shard in source.shards if shard.split == "train" and shard.clips}
    is_whole = train.shards.counts() == whole
    columns = dict(info.columns)
    for name, spec in info.columns.items():
        if name not in reader.modalities or (is_whole and (not spec.sha256 or source.basis.counts_removed)):
            continue
        exact = _standardised(name, spec, train.take(train.present[name]), reader, source.memory)
        # The last digit may depend on the order of the sums, and stored runs have that of the column.
        is_rounding = np.allclose([exact.mean, exact.sd], [spec.mean, spec.sd], rtol=1e-10, atol=1e-10 * min(spec.sd))
        columns[name] = spec if is_whole and is_rounding else exact
    return replace(info, columns=columns)


def _standardised(name: str, spec: TensorSpec, clips: ClipIndex, reader: ClipReader, memory: ClipMemory) -> TensorSpec:
    if not len(clips):
        raise InputError(f"no training clip has {name}; leave it out with --modalities, or change the splits")
    is_stretched = not spec.sha256 and len(spec.shape) > 1
    stored = None if is_stretched else memory.stored(name, spec)

    def tensors() -> Iterable[np.ndarray]:
        if stored is None:
            rows = zip(clips.shards, clips.rows.tolist(), strict=True)
            return reader.files.map(lambda clip: reader.read(*clip, (name,)).columns[name], rows)
        values = stored[memory.numbers(clips)]
        # One chunk is faster. For several channels, it adds the vectors in the same order, so no bit changes.
        return [values] if values.ndim == 2 and values.shape[1] > 1 else values

    mean, sd = channel_statistics(tensors, spec.channels)
    return replace(spec, mean=mean, sd=sd)


def choose_probe_clips(train: ClipIndex, fraction: float, *, seed: int) -> Int[np.ndarray, " chosen"]:
    """Return the positions of the clips that short probes train on.

    They are about ``fraction`` of every class, in whole groups, chosen in the same way as V.
    """
    if fraction == 1.0:
        return np.arange(len(train))
    try:
        return np.flatnonzero(hold_out(strata(train), train.groups, fraction, seed=seed))
    except ValueError:
        raise InputError(
            f"blend.probe_fraction ({fraction:g}) of {len(train)} training clips in {len(set(train.groups))} groups is "
            "none or all of them; use more clips, or 1"
        ) from None


def choose_train_eval_positions(train: ClipIndex, size: int, *, seed: int) -> Int[np.ndarray, " chosen"]:
    """Return the positions of T': ``size`` clips of T, stratified by class, the same for every run."""
    if size >= len(train):
        return np.arange(len(train))
    # Groups may be divided, because T' is not held out from anything.
    return np.flatnonzero(hold_out(strata(train), range(len(train)), size / len(train), seed=seed))
