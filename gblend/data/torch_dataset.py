"""`ClipDataset`: the clips of a dataset directory for any PyTorch code, without the training loop of gblend.

Its tensors have plain units:

    rgb       uint8 (time, 3, height, width), as torchvision's transforms take it
    flow      float32 (time, 2, height, width): horizontal and vertical displacement in pixels of this frame
    logmel    float32 (time, mel), natural logarithm
    waveform  float32 (sample), from -1 to 1
    custom    float32, as it was added: (channels), or (time, ..., channels)

`gblend.data.inputs.to_inputs` makes the standardized inputs of gblend's own models from the same windows.
"""

import copy
import os
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, Literal, TypeVar

import numpy as np
import torch
from torch import Tensor
from torch.utils.data import Dataset, default_collate

from gblend.config import ComputeConfig, InputConfig
from gblend.data.clip_index import resolve_modalities
from gblend.data.image_reader import ImageReader
from gblend.data.inputs import flow_to_pixels, require_size, window_spec
from gblend.data.shard_reader import ClipReader
from gblend.data.split import choose_clips, label_values, open_split, translate_clips
from gblend.data.stored_clip import StoredClip
from gblend.data.stored_clip_dataset import Sample, StoredClipDataset
from gblend.errors import InputError
from gblend.schemas import FeatureSpec, Task, TensorSpec
from gblend.schemas.checks import require_one_of
from gblend.schemas.heads import tasks_by_key
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.flac import from_flac
from gblend.storage.shard_cache import GIB, ShardCache
from gblend.storage.shard_files import ShardFiles
from gblend.storage.tensor_specs import with_columns_in_use

COMPUTE = ComputeConfig()

LOADERS = 16
"""Number of loader processes that the cache of remote data has room for. Each keeps its files open."""

Value = TypeVar("Value")


class ClipDataset(Dataset[dict[str, Any]]):
    """Clips of a dataset directory that `gblend preprocess` has made, for your own PyTorch code.

    Each clip is a dict, which PyTorch's `DataLoader` stacks to batches:

    - ``clip_id``: its name
    - ``label``: its class as int, -1 if unlabelled. For a multi-label task, a float tensor with 1 for each of its
      classes. With several tasks, a dict with the label of each.
    - ``inputs``: a tensor per modality. ``rgb`` is uint8 (time, 3, height, width), ``flow`` float32 (time, 2, height,
      width) in pixels, ``logmel`` float32 (time, mel), natural logarithm, and ``waveform`` float32 (sample) in [-1, 1].
      Your own modalities are as you stored them.
    - ``present``: for each modality, whether the clip has it. If not, its tensor is zero.

    Loader processes can be forked or spawned. Random windows follow PyTorch's random seed.

    Args:
        data: Dataset directory, a path or fsspec URL.
        split: ``train``, ``val`` or ``test``.
        modalities: Modalities to load. Empty: all that are stored.
        window: Size of the window to cut from each clip. None: whole clips in their stored size, whose batches need
            `ClipDataset.collate`.
        windows: ``central``, or ``random`` for training: another window each time, with the augmentation that
            ``window`` describes.
        missing: ``zero`` keeps clips that lack some of the modalities, ``drop`` leaves them out.
        unlabelled: ``drop`` leaves out clips without any label, ``keep`` returns them too.
        fold: Use this fold as the test split, as "COLUMN=VALUE", the next one as val, and the others as train.
        cache_dir: Directory for copies of remote data. Default: one in the directory for temporary files.
        cache_gib: Largest size of these copies together. A larger split is read by byte ranges instead.

    Raises:
        InputError: The dataset is not finished, lacks the split or a modality, or its frames are smaller than the
            window.
    """

    _clip_ids: frozenset[str] | None = None

    def __init__(
        self,
        data: str | os.PathLike[str],
        *,
        split: str = "train",
        modalities: Sequence[str] = (),
        window: InputConfig | None = None,
        windows: Literal["central", "random"] = "central",
        missing: Literal["zero", "drop"] = "zero",
        unlabelled: Literal["drop", "keep"] = "drop",
        fold: str = "",
        cache_dir: str | None = COMPUTE.cache_dir,
        cache_gib: float = COMPUTE.cache_gib,
    ) -> None:
        require_one_of("windows", windows, ("central", "random"))
        require_one_of("missing", missing, ("zero", "drop"))
        require_one_of("unlabelled", unlabelled, ("drop", "keep"))
        if window is None and windows == "random":
            raise InputError("windows must be central for whole clips, got 'random'; give the size of a window too")
        if isinstance(modalities, str):
            raise InputError(f"modalities must be a list of names, got {modalities!r}; write [{modalities!r}]")
        path = os.fspath(data)
        info = with_columns_in_use(path, read_dataset_info(path))
        selected = resolve_modalities(info, tuple(modalities), readers="all")
        if window is not None:
            if info.features.flow.pairs and not modalities:  # A few pairs fill no window.
                selected = tuple(name for name in selected if name != "flow")
            require_size(info.features, window, selected)
        compute = ComputeConfig(cache_dir=cache_dir, cache_gib=cache_gib)
        cache = ShardCache(compute.cache_dir, limit_bytes=int(compute.cache_gib * GIB), sharers=LOADERS)
        files = ShardFiles.by_checked_ranges(path)
        opened = open_split(
            files, info, split, selected, missing=missing, unlabelled=unlabelled, fold=fold, clip_ids=self._clip_ids
        )
        files = ShardFiles.for_reading(path, info, selected, cache, opened.clips.shards.counts())
        self._clips = StoredClipDataset(
            opened.clips,
            ClipReader(files, info, selected),
            config=window or InputConfig(),
            spec=info.features,
            tasks=tasks_by_key(info.tasks),
            columns={name: _as_stored(spec) for name, spec in info.columns.items() if name in selected},
        )
        self._window, self._windows = window, windows
        self.modalities = selected
        """Names of the modalities, in the order of ``inputs``."""
        self.features = info.features
        """How the modalities were computed: ``features.rgb.fps`` frames per second, and so on."""

    @property
    def classes(self) -> Any:
        """Class names, indexed by label.

        With several tasks, a dict with the class names of each task.
        """
        return single_or_dict({key: task.classes for key, task in self._clips.tasks.items()})

    @property
    def clip_ids(self) -> tuple[str, ...]:
        """Names of the clips, in order."""
        return tuple(self._clips.index.clip_ids)

    @property
    def labels(self) -> Any:
        """Label of every clip, as an array in the form that the clips have: for samplers and class weights."""
        index, tasks = self._clips.index, self._clips.tasks
        return single_or_dict({key: label_values(column, tasks[key]) for key, column in index.labels.items()})

    @property
    def groups(self) -> tuple[str, ...]:
        """Source video or participant of each clip. Clips of one group should not be on both sides of a split."""
        return tuple(self._clips.index.groups)

    def select_modalities(self, modalities: Sequence[str]) -> "ClipDataset":
        """Return a dataset with the same clips and windows that loads only some of the modalities.

        A window lies where all visual modalities of a clip have frames. So ``ClipDataset(..., modalities=["rgb"])`` can
        cut it at another place than a dataset with optical flow, which has fewer frames.
        """
        unknown = [name for name in modalities if name not in self.modalities]
        if unknown:
            raise InputError(f"there is no modality {unknown[0]!r}; this dataset has {', '.join(self.modalities)}")
        selection = copy.copy(self)
        selection._clips = self._clips.select_modalities(tuple(modalities))
        selection.modalities = selection._clips.modalities
        return selection

    def __len__(self) -> int:
        """Number of clips."""
        return len(self._clips)

    def __getitem__(self, position: int) -> dict[str, Any]:
        return self.__getitems__([position])[0]

    def __getitems__(self, positions: Sequence[int]) -> list[dict[str, Any]]:
        """Return the clips of a batch, for PyTorch's `DataLoader`. From a store, they are requested together."""
        for position in positions:
            if not -len(self) <= position < len(self):
                raise IndexError(f"there is no clip {position}; the dataset has {len(self)}")
        positions = [int(position) % len(self) for position in positions]
        if self._window is None:
            clips = self._clips.reader.files.map(lambda at: self._clips.read(at, self.modalities), positions)
            return [self._as_dict(at, *self._whole_clip(at, clip)) for at, clip in zip(positions, clips, strict=True)]
        is_random, spec = self._windows == "random", window_spec(self.features, self._window)
        indices = [(at, (int(torch.randint(2**63 - 1, ())),) if is_random else None) for at in positions]
        return [self._as_dict(s["position"], s, _window_tensors(s, spec)) for s in self._clips.samples(indices)]

    def _as_dict(self, position: int, sample: Sample, inputs: dict[str, Tensor]) -> dict[str, Any]:
        labels = {
            key: torch.from_numpy(label) if isinstance(label, np.ndarray) else label
            for key, label in sample["labels"].items()
        }
        return {
            "clip_id": self._clips.index.clip_ids[position],
            "label": single_or_dict(labels),
            "inputs": inputs,
            "present": sample["present"],
        }

    def _whole_clip(self, position: int, clip: StoredClip) -> tuple[Sample, dict[str, Tensor]]:
        present = {name: clip.has(name) for name in self.modalities}
        inputs = {name: _whole_tensor(clip, name, self.features, self._clips.columns) for name in self.modalities}
        return {"labels": self._clips.labels(position), "present": present}, inputs

    @staticmethod
    def collate(clips: Sequence[dict[str, Any]]) -> dict[str, Any]:
        """Stack clips of different lengths to a batch, for ``DataLoader(..., collate_fn=ClipDataset.collate)``.

        Shorter clips are padded with zeros at their end. The batch has one more entry, ``lengths``: for each modality
        with a time axis, the number of steps of every clip without padding.

        Raises:
            InputError: The frames differ in size.
        """
        batch = default_collate([{key: value for key, value in clip.items() if key != "inputs"} for clip in clips])
        tensors = {name: [clip["inputs"][name] for clip in clips] for name in clips[0]["inputs"]}
        batch["inputs"] = {name: _pad(values, name) for name, values in tensors.items()}
        batch["lengths"] = {
            name: torch.tensor([len(value) for value in values])
            for name, values in tensors.items()
            if name == "waveform" or values[0].ndim > 1
        }
        return batch


class ChosenClips(ClipDataset):
    """A `ClipDataset` whose split has the clips with some ids, unless these are None."""

    def __init__(self, data: str, *, clip_ids: frozenset[str] | None, **options: Any) -> None:
        self._clip_ids = clip_ids
        super().__init__(data, **options)


def for_network(
    clips: ClipDataset, tasks: Mapping[str, Task], columns: Mapping[str, TensorSpec], features: FeatureSpec
) -> ClipDataset:
    """Return a dataset with the classes of a model, matched by name, and with its lengths of custom tensors.

    Clips without a label that the model knows are left out, unless no clip has such a label.
    """
    changed, stored = copy.copy(clips), clips._clips.with_windows_of(features)
    index, _ = translate_clips(stored.index, stored.tasks, tasks)
    if index.labelled().any():
        index = choose_clips(index, missing="keep", unlabelled="drop").clips
    changed._clips = stored.for_network(index, tasks, {name: _as_stored(spec) for name, spec in columns.items()})
    return changed


def single_or_dict(by_key: Mapping[str, Value]) -> Any:
    """Return the only value, or with several tasks a dict by the name of the task.

    >>> single_or_dict({"": 3}), single_or_dict({"verb": 3, "noun": 1})
    (3, {'verb': 3, 'noun': 1})
    """
    return by_key[""] if "" in by_key else dict(by_key)


def _pad(tensors: Sequence[Tensor], name: str) -> Tensor:
    """Stack tensors that differ in their first axis. Empty ones can have any shape."""
    shapes = {tuple(tensor.shape[1:]) for tensor in tensors if len(tensor)}
    if len(shapes) > 1:
        one, other = sorted(shapes)[:2]
        raise InputError(
            f"{name} has clips of the shapes {list(one)} and {list(other)}, which cannot be one batch; give the "
            "dataset a window, or preprocess with --rgb.fixed-size-px"
        )
    shape = next(iter(shapes), tuple(tensors[0].shape[1:]))
    padded = tensors[0].new_zeros(len(tensors), max(map(len, tensors)), *shape)
    for row, tensor in zip(padded, tensors, strict=True):
        if len(tensor):
            row[: len(tensor)] = tensor
    return padded


def _as_stored(spec: TensorSpec) -> TensorSpec:
    """Return the spec of a custom modality that is not standardized."""
    return replace(spec, mean=(0.0,) * spec.channels, sd=(1.0,) * spec.channels)


def _window_tensors(sample: Sample, spec: FeatureSpec) -> dict[str, Tensor]:
    """Convert the arrays of a window to plain units. A modality that the clip lacks is zero."""
    tensors = {}
    for name, array in sample["arrays"].items():
        values = torch.from_numpy(array)
        if name == "rgb":
            values = values.permute(0, 3, 1, 2)
        elif name == "flow":
            pixels = flow_to_pixels(values.float(), spec.flow.bound_px, enlarged=sample["enlarged"])
            values = pixels if sample["present"][name] else torch.zeros_like(pixels)
        elif name == "waveform":
            values = values[0]
        elif name != "logmel":
            values = values.movedim(0, -1).contiguous()
        tensors[name] = values
    return tensors


def _whole_tensor(clip: StoredClip, name: str, spec: FeatureSpec, columns: Mapping[str, TensorSpec]) -> Tensor:
    """Return a modality of a whole clip in the stored size.

    The time of a modality that the clip lacks has length 0. A custom vector that it lacks is zero.
    """
    if name in columns:
        values, shape = clip.columns.get(name), columns[name].shape
        empty = shape if len(shape) == 1 else (0, *shape[1:])
        return torch.zeros(empty) if values is None else torch.from_numpy(np.array(values))
    if name == "waveform":
        return torch.zeros(0) if clip.waveform is None else torch.from_numpy(from_flac(memoryview(clip.waveform)))
    if name == "logmel":
        logmel = np.zeros((0, spec.logmel.mels)) if clip.logmel is None else clip.logmel
        return torch.from_numpy(logmel.astype(np.float32))
    if name == "rgb":
        frames = ImageReader(clip, "rgb", spec)
        return _stack([frame.transpose(2, 0, 1) for frame in frames], (3, clip.height, clip.width))
    levels = list(ImageReader(clip, "flow", spec))
    return flow_to_pixels(_stack(levels, (2, clip.height, clip.width)).float(), spec.flow.bound_px)


def _stack(images: Sequence[np.ndarray], shape: tuple[int, ...]) -> Tensor:
    return torch.from_numpy(np.stack(images)) if images else torch.zeros((0, *shape), dtype=torch.uint8)
