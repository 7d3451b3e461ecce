"""Datasets of a run: T for training, V and T' for measuring O and G, and the splits for the scores."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import LiteralString, cast

import numpy as np
import pyarrow as pa

from gblend.config import TrainConfig
from gblend.config.data_basis import DataBasis
from gblend.data.clip_index import ClipIndex
from gblend.data.fingerprints import ClipsIdentity, classes_fingerprint
from gblend.data.inputs import require_size, window_spec
from gblend.data.run_clips import by_holdout_unit, open_run_clips
from gblend.data.run_dataset_info import RunDatasetInfo
from gblend.data.run_source import open_source
from gblend.data.sampler import ClipWeights, balanced_weights
from gblend.data.shared_loader import LoaderSettings, feed_from_loader
from gblend.data.split import count_classes
from gblend.data.stored_clip_dataset import StoredClipDataset, WindowDataset
from gblend.errors import InputError
from gblend.schemas import FeatureSpec, Task, TensorSpec
from gblend.schemas.heads import tasks_by_key
from gblend.schemas.run import INPUTS_FILE
from gblend.storage.documents import read_object
from gblend.storage.files import exists

HOLDOUT_SPLIT = "holdout"
"""Name of V as the split that the trials of a search are scored on."""


@dataclass(frozen=True, kw_only=True)
class RunData:
    """The datasets of one configuration. They are the same for every method and seed."""

    train: WindowDataset
    """T: clips that runs and probes train on."""
    train_slice: Sequence[int]
    """T': positions in ``train`` of the clips on which training loss is measured. T' is as large as V and the same in
    every epoch."""
    heldout: WindowDataset
    """V: clips held out of the training split, or those of val (``blend.holdout_share``)."""
    splits: dict[str, WindowDataset]
    """The other splits (``val``, ``test``), which are only scored."""
    modalities: tuple[str, ...]
    """Modalities of the joint model, in the order of its heads."""
    spec: FeatureSpec
    """How the arrays of the windows are stored (`gblend.data.inputs.window_spec`)."""
    shapes: Mapping[str, tuple[int, ...]] = field(default_factory=dict)
    """Per custom modality, the shape of one clip's input, channels first."""
    trains_on_heldout: bool = False
    """Whether V is a part of T (``blend.train_on``), so that it shows only whether the model learns."""
    heldout_ids: tuple[str, ...] = ()
    """Ids of the clips in V."""
    groups: Mapping[str, Sequence[str]] = field(default_factory=dict)
    """Group or video (``blend.holdout_by``) of each clip of V (``heldout``) and of T' (``train``)."""
    fingerprint: str = ""
    """Hash of clip ids, groups, labels and feature specs. It differs if the data differ."""
    checksums: Mapping[str, str] = field(default_factory=dict)
    """Hash of the stored bytes of each modality, by which a dataset is known at another path; empty if unknown."""
    basis: DataBasis | None = None
    """How the dataset was read. None if the clips come from no dataset directory."""
    identity: ClipsIdentity | None = None
    """Hashes of the class names, and of the files, spans and contents of the clips. Likewise."""
    annotations: str = ""
    """Hash of the annotations of the clips (`gblend.data.fingerprints`); empty if unknown."""
    annotations_file: str = ""
    """Name of the annotation table in the dataset directory; empty if there is none."""
    excluded: dict[str, int] | None = None
    """Per split, number of clips that the missing-modality policy left out."""
    unlabelled: dict[str, int] | None = None
    """Per split, number of clips left out because no task has a label for them."""
    notes: tuple[str, ...] = ()
    """Notes for the user about the clips that are used, as sentences."""
    audio_notes: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """Notes on unread audio, for the methods whose plan has counted the clips. Other runs count them at their end."""
    probe_part: Sequence[int] | None = None
    """Positions in ``train`` of the clips that short probes train on; they include ``train_slice``. None: all clips."""
    class_counts: Mapping[str, Sequence[int]] | None = None
    """Per task key, the number of clips of every class in T, from which class weights are computed."""
    sampling_weights: ClipWeights | None = None
    """Sampling weight of every clip of T (`gblend.data.sampler`).
    None: every clip comes once per epoch."""
    inputs: RunDatasetInfo | None = None
    """The model's inputs and tasks, for ``inputs.json`` of a run.
    None if the clips come from no dataset directory."""

    @property
    def tasks(self) -> Mapping[str, Task]:
        """Tasks by key (`gblend.schemas.heads`)."""
        return self.train.tasks

    @property
    def classes(self) -> dict[str, int]:
        """Number of classes per task key."""
        return {key: len(task.classes) for key, task in self.tasks.items()}


def load_run_data(
    data: str, config: TrainConfig, feeding: LoaderSettings | None = None, *, basis: DataBasis | None = None
) -> RunData:
    """Open a dataset directory for a configuration.

    This opens the training split, and those of ``val`` and ``test`` that have clips with labels. There may be none.

    Args:
        data: Dataset directory.
        config: Settings that select clips and modalities and shape the inputs.
        feeding: Loader processes and cache, which do not change the batches. None reads clips in this process.
        basis: The ``basis`` of an earlier result, to read a dataset as it was then, before modalities were added.

    Raises:
        InputError: The dataset is not finished, a split has no usable clip, train shares a source video with another
            split, a modality is not stored, a task has no labels, or stored frames are smaller than the model's
            input.
    """
    source = open_source(data, config, feeding, begun=basis)
    info, reader, memory, modalities = source.info, source.reader, source.memory, source.basis.modalities
    require_size(info.features, config.input, modalities)
    clips = open_run_clips(source, config)
    columns = _with_source_statistics({**info.columns, **clips.columns}, config)
    inputs = RunDatasetInfo.of(replace(info, columns=columns), modalities)
    datasets = {
        name: StoredClipDataset(
            index,
            reader,
            config=config.input,
            spec=info.features,
            tasks=tasks_by_key(info.tasks),
            columns=inputs.columns,
            memory=memory,
        )
        for name, index in clips.indexes.items()
    }
    if feeding is not None:
        feed_from_loader(datasets, feeding)
    train, heldout = (by_holdout_unit(clips.indexes[name], config.blend) for name in ("train", "heldout"))
    return RunData(
        train=datasets.pop("train"),
        train_slice=clips.train_slice,
        heldout=datasets.pop("heldout"),
        splits=dict(datasets),
        modalities=modalities,
        spec=window_spec(info.features, config.input),
        heldout_ids=tuple(heldout.clip_ids),
        groups={"heldout": tuple(heldout.groups), "train": [train.groups[i] for i in clips.train_slice]},
        trains_on_heldout=clips.trains_on_heldout,
        shapes=inputs.shapes,
        fingerprint=clips.fingerprints[0],
        checksums=reader.files.modality_checksums(info, modalities),
        basis=source.basis,
        identity=ClipsIdentity(
            classes=classes_fingerprint(info.tasks),
            sources=clips.sources,
            contents=reader.files.modality_checksums(info, modalities, clips.shards),
        ),
        annotations=clips.annotations,
        annotations_file=info.annotations,
        excluded=clips.excluded,
        unlabelled=clips.unlabelled,
        notes=tuple(clips.notes),
        probe_part=clips.probe_part,
        class_counts=clips.class_counts,
        sampling_weights=balanced_weights(train.labels, inputs.by_key) if config.sampling == "balanced" else None,
        inputs=inputs,
    )


def pinned(config: TrainConfig, loaded: RunData) -> TrainConfig:
    """Return the settings with which every process of a job opens these clips, together with their ``basis``.

    Labels may be corrected while the runs are trained.
    """
    return replace(config, annotations_file=loaded.annotations_file)


def _with_source_statistics(columns: dict[str, TensorSpec], config: TrainConfig) -> dict[str, TensorSpec]:
    """Standardize the inputs of loaded encoders with the statistics of the source run."""
    if not (config.init and config.standardized_by_source):
        return columns
    if not exists(path := f"{config.init}/{INPUTS_FILE}"):
        raise InputError(f"{path} is missing, which has the standardization of the features; restore the source run")
    source = RunDatasetInfo.from_json(read_object(path), what=path).columns
    names = [name for name in config.standardized_by_source if name in columns]
    return columns | {name: replace(columns[name], mean=source[name].mean, sd=source[name].sd) for name in names}


def join_clips(parts: Sequence[WindowDataset]) -> StoredClipDataset:
    """Return the clips of several sets of one dataset, each once."""
    stored = [part for part in parts if isinstance(part, StoredClipDataset)]
    if len(stored) < len(parts):
        raise InputError("only clips of a dataset directory can be joined; load them with load_run_data")
    table = pa.Table.from_batches([part.index.to_arrow() for part in stored]).combine_chunks()
    index = ClipIndex.from_arrow(table.to_batches()[0])
    _, first = np.unique(index.clip_ids.codes(), return_index=True)
    return stored[0].with_index(index if len(first) == len(index) else index.take(np.sort(first)))


def without_heldout(data: RunData) -> RunData:
    """Return the data without V among the training clips."""
    train = cast(StoredClipDataset, data.train)
    rest = train.with_index(train.index.take(~train.index.clip_ids.is_in(data.heldout_ids)))
    return replace(with_training_clips(data, rest), trains_on_heldout=False)


def with_training_clips(data: RunData, clips: WindowDataset) -> RunData:
    """Return the data with other training clips of the same dataset, and their class counts and sampling weights."""
    labels = cast(StoredClipDataset, clips).index.labels
    return replace(
        data,
        train=clips,
        train_slice=(),
        probe_part=None,
        class_counts={key: count_classes(labels[key], len(task.classes)) for key, task in data.tasks.items()},
        sampling_weights=None if data.sampling_weights is None else balanced_weights(labels, data.tasks),
    )


def with_segment_flow(data: RunData, rule: LiteralString) -> RunData:
    """Return the data with this ``input.segment_flow`` in all splits."""

    def changed(clips: WindowDataset) -> WindowDataset:
        return clips.with_segment_flow(rule) if isinstance(clips, StoredClipDataset) else clips

    splits = {name: changed(clips) for name, clips in data.splits.items()}
    return replace(data, train=changed(data.train), heldout=changed(data.heldout), splits=splits)


def without_test(data: RunData, where: str) -> RunData:
    """Return the data for the trials of a search, with only the split on which trials are ranked.

    That is val if there is also test. Otherwise it is V, because the final comparison needs the only split.
    """
    if not data.splits:
        raise InputError(
            f"{where} has no labelled clip in val or test, on which the winner of a search is compared; hold some "
            "training clips out as val in the manifest and run `gblend preprocess` again"
        )
    has_both = {"val", "test"} <= data.splits.keys()
    return replace(data, splits={"val": data.splits["val"]} if has_both else {HOLDOUT_SPLIT: data.heldout})
