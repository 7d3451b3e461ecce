"""Windows of stored clips, as a map-style PyTorch dataset.

The index of a window (`WindowIndex`) includes the seed of its random position. So a window does not depend on which
process reads it, or when.
"""

import copy
import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import replace
from functools import partial
from itertools import product
from typing import Any, LiteralString, Protocol, runtime_checkable

import numpy as np
import pyarrow as pa
from torch.utils.data import Dataset

from gblend.config import InputConfig
from gblend.data.choose_window import CENTRAL, Views, Window, choose_window, window_parts
from gblend.data.clip_index import ClipIndex
from gblend.data.clip_memory import ClipMemory, decode_for_views, decode_once, decoded_bytes
from gblend.data.inputs import cut_window, enlargement
from gblend.data.shard_reader import ClipReader
from gblend.data.split import label_value, label_values
from gblend.data.stored_clip import StoredClip
from gblend.data.text_column import TextColumn
from gblend.schemas import FeatureSpec, Task, TensorSpec
from gblend.storage.range_file import RangeFile, request_pool

WindowIndex = tuple[int, tuple[int, ...] | None]
"""Position in the dataset, and the entropy of the random window; None for the central window."""

Sample = dict[str, Any]
"""``position`` int; ``labels`` per task key (`gblend.data.split.label_value`); ``arrays`` and ``present`` (bool) per
modality. ``enlarged`` (`gblend.data.inputs.enlargement`) is optional and defaults to 1."""

BatchIndex = tuple[Sequence[int], tuple[int, ...] | None]
"""Positions of the clips of a batch, and an entropy.
The entropy and a clip's position seed its random window; None selects central windows."""

Feed = Callable[[tuple[str, ...], Sequence[BatchIndex]], Iterator[Any]]
"""Maps modalities and the indices of batches to batches (`gblend.data.batches.Batch`)."""

Layout = Mapping[str, tuple[tuple[int, ...], np.dtype]]
"""Shape and type of the array of each modality."""

_Request = tuple[tuple[WindowIndex, ...], tuple[str, ...]]
"""Windows of one clip, and the modalities to read for them."""


def window_indices(batch: BatchIndex) -> list[WindowIndex]:
    """Return the index of each window of a batch.

    >>> window_indices(([4, 2], (7,))), window_indices(([4], None))
    ([(4, (7, 4)), (2, (7, 2))], [(4, None)])
    """
    positions, entropy = batch
    return [(i, None if entropy is None else (*entropy, i)) for i in map(int, positions)]


@runtime_checkable
class WindowDataset(Protocol):
    """Interface of the datasets that models are trained and measured on."""

    @property
    def tasks(self) -> Mapping[str, Task]:
        """Tasks by key (`gblend.schemas.heads`)."""
        ...

    def __len__(self) -> int:
        """Number of samples."""
        ...

    def __getitem__(self, window_index: WindowIndex) -> Sample:
        """Return a window of one clip."""
        ...

    def select_modalities(self, modalities: tuple[str, ...]) -> "WindowDataset":
        """Return a dataset with the same windows, whose samples hold only these modalities."""
        ...


class StoredClipDataset(Dataset):
    """Windows of stored clips: a random or the central one of each clip, or all windows of multi-view evaluation.

    Training and measuring read whole batches, by `stacked`. Single samples are for other loaders.

    With several views, every window is a sample at position ``clip * views + view``. So the code that measures central
    windows measures these views too, on any number of workers. Successive windows of a clip share its decoded images.
    If batches with windows of one clip go to two processes, both decode the clip.
    """

    feed: Feed | None = None
    """The loader that makes the batches, in other processes if there are any. None: this process makes them."""

    def __init__(
        self,
        index: ClipIndex,
        reader: ClipReader,
        *,
        config: InputConfig,
        spec: FeatureSpec,
        tasks: Mapping[str, Task],
        columns: Mapping[str, TensorSpec],
        memory: ClipMemory | None = None,
        views: Views = CENTRAL,
    ) -> None:
        self.reader = reader
        self.modalities = reader.modalities
        self.views = views
        self._config = config
        self._spec = spec
        self._raw_spec = spec.as_raw()
        self.columns = columns
        self.memory = memory
        self._inputs: dict[str, np.ndarray | None] = {}
        self._layout: dict[str, tuple[tuple[int, ...], np.dtype]] = {}
        self._last: tuple[tuple[int, tuple[str, ...]], StoredClip, StoredClip] | None = None
        self._requested: dict[_Request, Future[StoredClip]] = {}
        self._set_clips(index, tasks)

    def _set_clips(self, index: ClipIndex, tasks: Mapping[str, Task]) -> None:
        self.index, self.tasks = index, tasks
        self._numbers = None if self.memory is None else self.memory.numbers(index)
        self._labels = {
            key: label_values(index.labels[key], task) for key, task in tasks.items() if task.kind == "single"
        }

    def __getstate__(self) -> dict:
        """Omit the caches and pending requests, which a copy or another process rebuilds."""
        return {**self.__dict__, "_last": None, "_inputs": {}, "_layout": {}, "_requested": {}}

    def select_modalities(self, modalities: tuple[str, ...]) -> "StoredClipDataset":
        """Return a dataset that decodes only these modalities.

        Its windows have the positions of the full dataset's.
        """
        selection = copy.copy(self)
        selection.modalities = tuple(name for name in self.modalities if name in modalities)
        return selection

    def for_network(
        self, index: ClipIndex, tasks: Mapping[str, Task], columns: Mapping[str, TensorSpec]
    ) -> "StoredClipDataset":
        """Return a dataset of the clips in ``index``, with the classes and custom tensors of a trained model."""
        changed = copy.copy(self)
        changed.columns = {name: columns[name] for name in self.columns}
        changed._set_clips(index, tasks)
        return changed

    def with_windows_of(self, features: FeatureSpec) -> "StoredClipDataset":
        """Return a dataset that pads flow and shortens log-mel by the rules of a model's training format."""
        changed = copy.copy(self)
        changed._spec = replace(self._spec, format_version=features.format_version)
        changed._raw_spec = changed._spec.as_raw()
        return changed

    def with_segment_flow(self, rule: LiteralString) -> "StoredClipDataset":
        """Return a dataset with this ``input.segment_flow``. If that changes its windows, this process reads them."""
        config = self._config
        if rule == config.segment_flow or config.frame_sampling != "segments" or "flow" not in self.modalities:
            return self
        changed = self.with_index(self.index)
        changed._config = replace(config, segment_flow=rule)
        return changed

    def with_index(self, index: ClipIndex) -> "StoredClipDataset":
        """Return other clips of the same dataset, from any splits. This process reads them."""
        other = self.for_network(index, self.tasks, self.columns)
        other.feed, other._last, other._requested = None, None, {}
        return other

    def without_metadata(self) -> "StoredClipDataset":
        """Return a copy without ids, groups and sources of the clips, which is small enough to send to a process."""
        small = copy.copy(self)
        unused = dict.fromkeys(("clip_ids", "groups", "uris"), TextColumn())
        shards = TextColumn(self.index.shards.array.dictionary_encode())
        small.feed, small.index = None, replace(self.index, shards=shards, **unused)
        return small

    @property
    def modalities_read(self) -> tuple[str, ...]:
        """Modalities whose files are read for every batch."""
        return self._files_of(others) if (others := self._others()) else ()

    def shards_of(self, positions: Sequence[int]) -> TextColumn:
        """Return the shard of the window at each position."""
        return self.index.shards.take(np.asarray(positions, dtype=np.int64) // self.views.count)

    def __len__(self) -> int:
        """Number of windows."""
        return len(self.index.rows) * self.views.count

    def __getitem__(self, window_index: WindowIndex) -> Sample:
        return self.samples([window_index])[0]

    def samples(self, indices: Sequence[WindowIndex]) -> list[Sample]:
        """Return several samples. From a store, their bytes are requested at the same time."""
        return [
            {"position": position, "labels": self.labels(position // self.views.count), **window}
            for (position, _), window in zip(indices, self._cut_all(indices, self.modalities), strict=True)
        ]

    def stacked(
        self, batch: BatchIndex, upcoming: Sequence[BatchIndex] = (), out: Mapping[str, np.ndarray] | None = None
    ) -> Sample:
        """Return the windows of a batch as one sample, stacked along the first axis.

        ``upcoming`` are the batches that this process reads next. From a store, their bytes are requested now.
        With ``out``, which has the arrays of `batch_layout`, the windows are written into these arrays.
        """
        positions = np.asarray(batch[0], dtype=np.int64)
        clips, in_memory, others = positions // self.views.count, self.inputs_in_memory(), self._others()
        sample: Sample = {"position": positions, "labels": {}, "arrays": {}, "present": {}}
        for key, task in self.tasks.items():
            if key in self._labels:
                sample["labels"][key] = self._labels[key][clips]
            else:
                sample["labels"][key] = label_values(self.index.labels[key].take(pa.array(clips)), task)
        windows = []
        if others:
            out = out or {name: np.empty(*each) for name, each in self.batch_layout(len(positions), others).items()}
            windows = self._cut_all(window_indices(batch), others, map(window_indices, upcoming), out)
        if "flow" in others:
            sample["enlarged"] = np.array([window["enlarged"] for window in windows], dtype=np.float32)
        for name in self.modalities:
            if name in in_memory:  # A batch is only an index into it.
                assert self._numbers is not None
                array, present = in_memory[name][self._numbers[clips]], self.index.present[name][clips]
                if not present.all():
                    array[~present] = 0.0
                if out and name in out:
                    out[name][:] = array
            else:
                assert out is not None
                array, present = out[name], np.array([window["present"][name] for window in windows])
            sample["arrays"][name], sample["present"][name] = array, present
        return sample

    def inputs_in_memory(self) -> dict[str, np.ndarray]:
        """Return the inputs of the custom modalities that are in memory (`gblend.data.clip_memory`)."""
        for name in self.modalities:
            if name not in self._inputs:
                is_fixed = name in self.columns and name not in self._config.transforms.other
                memory = self.memory if is_fixed else None
                self._inputs[name] = None if memory is None else memory.inputs(name, self.columns[name])
        return {name: inputs for name in self.modalities if (inputs := self._inputs[name]) is not None}

    def open_tensor_files(self) -> None:
        """Open the local files of the custom modalities that are not in memory, which batches would open later."""
        names = [name for name in self._others() if name in self.columns]
        if names and self.reader.files.is_local:
            for shard, name in product(self.index.shards.counts(), names):
                self.reader.file(shard, name)

    def memory_bytes(self) -> int:
        """Estimate the memory that all clips of the dataset take, from the first clip that has each modality."""
        clip_bytes = 0
        for name in self.modalities:
            if name in self.columns:
                clip_bytes += 2 * 4 * self.columns[name].size  # As stored, and standardized.
            elif self.index.present[name].any():
                clip = self.read(int(self.index.present[name].argmax()), (name,))
                clip_bytes += decoded_bytes(clip, name, self._config)
        return 0 if self.memory is None else clip_bytes * self.memory.clips

    def batch_layout(self, windows: int, modalities: tuple[str, ...] | None = None) -> Layout:
        """Return shape and dtype of each array of a batch, by default for all modalities.

        No clip is read.
        """
        names = self.modalities if modalities is None else modalities
        if missing := tuple(name for name in names if name not in self._layout):
            central = Window(start_frame=0, top=0.5, left=0.5, mirrored=False)
            arrays = cut_window(StoredClip(), central, self._config, self._spec, missing, columns=self.columns)
            self._layout |= {name: (array.shape, array.dtype) for name, array in arrays.items()}
        return {name: ((windows, *self._layout[name][0]), self._layout[name][1]) for name in names}

    def sample_bytes(self) -> int:
        """Return the bytes that a window takes in a batch."""
        return sum(math.prod(shape) * dtype.itemsize for shape, dtype in self.batch_layout(1).values())

    def window_bytes(self, position: int) -> int:
        """Return the number of bytes that a store transfers for the central window of a clip, by reading it."""
        files = [self.reader.file(self.index.shards[position], name) for name in self.modalities_read]
        counted = [file for file in files if isinstance(file, RangeFile)]
        before = sum(file.bytes_read for file in counted)
        self._read_part([(position, None)], self._others())
        return sum(file.bytes_read for file in counted) - before

    def _others(self) -> tuple[str, ...]:
        """Return the modalities that are read clip by clip."""
        in_memory = self.inputs_in_memory()
        return tuple(name for name in self.modalities if name not in in_memory)

    def _cut_all(
        self,
        indices: Sequence[WindowIndex],
        modalities: tuple[str, ...],
        upcoming: Iterable[Sequence[WindowIndex]] = (),
        out: Mapping[str, np.ndarray] | None = None,
    ) -> list[dict[str, Any]]:
        """Cut windows from some modalities of their clips, into the rows of ``out`` if it is given."""
        rows = [out and {name: out[name][row] for name in modalities} for row in range(len(indices))]
        if not self.reader.by_ranges:
            return [self._cut(index, modalities, row) for index, row in zip(indices, rows, strict=True)]
        current = self._by_clip(indices, modalities)
        requests = [*current.values(), *(r for later in upcoming for r in self._by_clip(later, modalities).values())]
        earlier, pool = self._requested, request_pool()
        requested = {r: earlier.get(r) or pool.submit(self._read_part, *r) for r in dict.fromkeys(requests)}
        self._requested = {request: requested[request] for request in requests[len(current) :]}
        parts = (requested[current[index[0] // self.views.count]].result() for index in indices)
        return [self._cut(index, modalities, row, part) for index, row, part in zip(indices, rows, parts, strict=True)]

    def _by_clip(self, indices: Sequence[WindowIndex], modalities: tuple[str, ...]) -> dict[int, _Request]:
        """Return a request for each clip, by its number."""
        by_clip: dict[int, list[WindowIndex]] = {}
        for index in indices:
            by_clip.setdefault(index[0] // self.views.count, []).append(index)
        return {number: (tuple(of_clip), modalities) for number, of_clip in by_clip.items()}

    def _read_part(self, indices: Sequence[WindowIndex], modalities: tuple[str, ...]) -> StoredClip:
        """Read the parts of a clip that some of its windows need, by byte ranges."""

        def choose(clip: StoredClip) -> dict[str, range]:
            return window_parts(clip, [self._window(clip, i) for i in indices], self._config, self._spec, modalities)

        number = indices[0][0] // self.views.count
        shard, row = self.index.shards[number], int(self.index.rows[number])
        return self.reader.read_part(shard, row, self._files_of(modalities), choose)

    def _window(self, clip: StoredClip, window_index: WindowIndex) -> Window:
        position, entropy = window_index
        rng, view = None if entropy is None else np.random.default_rng(entropy), position % self.views.count
        return choose_window(clip, self._config, rng, spec=self._spec, views=self.views, view=view)

    def _cut(
        self,
        window_index: WindowIndex,
        modalities: tuple[str, ...],
        out: Mapping[str, np.ndarray] | None,
        part: StoredClip | None = None,
    ) -> dict[str, Any]:
        """Cut a window from some modalities of a clip. ``part`` is what `_read_part` has read for it."""
        number = window_index[0] // self.views.count
        if self._last is None or self._last[0] != (number, modalities) or (part and part is not self._last[1]):
            shard, row = self.index.shards[number], int(self.index.rows[number])
            clip = part or self.reader.read_for_windows(shard, row, self._files_of(modalities))
            self._last = (number, modalities), clip, self._decode_once(clip, number, modalities)
        _, clip, decoded = self._last
        window = self._window(clip, window_index)
        spec = self._spec if decoded is clip else self._raw_spec
        if masked := [name for name, has in self.index.present.items() if name in clip.columns and not has[number]]:
            columns = {name: values for name, values in clip.columns.items() if name not in masked}
            clip, decoded = replace(clip, columns=columns), replace(decoded, columns=columns)
        return {
            "arrays": cut_window(decoded, window, self._config, spec, modalities, columns=self.columns, out=out),
            # The file decides, not the index: a clip of one frame has a frame, but no flow.
            "present": {name: clip.has(name) for name in modalities},
            "enlarged": enlargement(window, self._spec, self._config),
        }

    def _decode_once(self, clip: StoredClip, number: int, modalities: tuple[str, ...]) -> StoredClip:
        """Return a clip that caches its decoded images for other windows; the clip itself if no cache applies."""
        if self.views.count > 1:  # They are cut at once, so that other processes have no use for the images.
            return decode_for_views(clip, modalities, self._config, self._spec, views=self.views.count)
        if self.memory is None or self._numbers is None or not self.memory.may_keep(self._config, modalities):
            return clip
        share = partial(self.memory.share, int(self._numbers[number]), self._config)
        return decode_once(clip, modalities, self._config, self._spec, share)

    def labels(self, number: int) -> dict[str, Any]:
        """Return the labels of a clip per task key, as training takes them."""
        return {key: label_value(self.index.labels[key][number].as_py(), task) for key, task in self.tasks.items()}

    def read(self, number: int, modalities: tuple[str, ...]) -> StoredClip:
        """Read a whole clip."""
        files = self._files_of(modalities)
        return self.reader.read(self.index.shards[number], int(self.index.rows[number]), files)

    def _files_of(self, modalities: tuple[str, ...]) -> tuple[str, ...]:
        """Return the modalities whose files are read: also rgb and flow, whose lengths limit the windows."""
        return tuple(name for name in self.reader.modalities if name in modalities or name in ("rgb", "flow"))
