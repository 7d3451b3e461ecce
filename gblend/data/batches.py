"""Batches: which clips form a batch, and the tensors that the model receives.

The seed, the random stream and the epoch alone decide the order of the clips. It depends neither on the number of
workers and loader processes nor on earlier measurements.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import accumulate, pairwise
from typing import Any

import numpy as np
import torch
from torch import Tensor

from gblend.config import TrainConfig
from gblend.data.sampler import ClipWeights, sample_epoch
from gblend.data.stored_clip_dataset import BatchIndex, Sample, StoredClipDataset, WindowDataset, window_indices
from gblend.errors import InputError

_DICT_FIELDS = ("labels", "arrays", "present")


@dataclass(frozen=True, kw_only=True, slots=True)
class Batch:
    """Samples, stacked along the first axis."""

    position: Tensor
    """int64 (batch): position of each clip in its dataset."""
    labels: dict[str, Tensor]
    """Per task key (`gblend.schemas.heads`): int64 (batch) for a single-label task, float32 (batch, classes) of 0 and 1
    for a multi-label task. Unlabelled clips have -1."""
    arrays: dict[str, Tensor]
    """Per modality, (batch, ...): arrays from `gblend.data.inputs.cut_window`. On the device, `to_inputs` replaces them
    by the floats that models read."""
    present: dict[str, Tensor]
    """Per modality, bool (batch): whether the clip has the modality."""
    enlarged: Tensor
    """float32 (batch): size of the clip's frames relative to central windows. Displacements grow by the same
    factor."""

    @property
    def is_complete(self) -> bool:
        """Whether every clip has every modality."""
        return all(bool(has.all()) for has in self.present.values())

    def split(self, count: int) -> list["Batch"]:
        """Split the batch into ``count`` nearly equal batches, in order."""
        if count == 1:
            return [self]
        ends = accumulate(len(part) for part in self.position.tensor_split(count))
        return [self.map(lambda values, part=slice(*span): values[part]) for span in pairwise([0, *ends])]

    def pin_memory(self) -> "Batch":
        """Copy the batch to pinned memory, which speeds up transfers to a GPU. PyTorch's `DataLoader` calls this."""
        return self.map(Tensor.pin_memory)

    def to(self, device: torch.device) -> "Batch":
        """Copy the batch to a device, except ``present``.

        The CPU reads ``present`` to decide what to compute (`gblend.networks.model.BlendModel.forward`). Copies from
        pinned memory are asynchronous.
        """
        moved = replace(self, present={}).map(lambda values: values.to(device, non_blocking=True))
        return replace(moved, present=self.present)

    def map(self, function: Callable[[Any], Any]) -> "Batch":
        """Apply a function to every tensor."""
        mapped = {name: {key: function(values) for key, values in getattr(self, name).items()} for name in _DICT_FIELDS}
        return Batch(position=function(self.position), enlarged=function(self.enlarged), **mapped)


def only_label(labels: Mapping[str, Tensor]) -> Tensor:
    """Return the labels of the only task."""
    if len(labels) > 1:
        raise InputError(f"a hook reads `label`, which needs one task; the dataset has {', '.join(labels)}")
    return next(iter(labels.values()))


MIN_CLIPS = 2
"""Smallest number of clips in a forward pass of training. BatchNorm has no variance for one clip with a feature map of
one position."""


def steps_per_epoch(count: int, batch_size: int) -> int:
    """Return the number of batches that ``count`` clips are divided into.

    >>> steps_per_epoch(100, 16), steps_per_epoch(10, 16)
    (6, 1)
    """
    return max(1, round(count / batch_size))


def passes_per_epoch(count: int, config: TrainConfig) -> int:
    """Return how often an epoch goes through ``count`` training clips.

    >>> config = TrainConfig(name="doc", batch_size=10, min_epoch_steps=50)
    >>> passes_per_epoch(200, config), passes_per_epoch(9000, config)
    (3, 1)
    """
    return max(config.epoch_passes, -(-config.min_epoch_steps // steps_per_epoch(count, config.batch_size)))


def batch_sizes(count: int, batch_size: int) -> list[int]:
    """Return the sizes of the batches of `training_batches`, on all workers together.

    >>> batch_sizes(11, 4)
    [4, 4, 3]
    """
    steps = steps_per_epoch(count, batch_size)
    return [count // steps + (step < count % steps) for step in range(steps)]


def training_batches(
    count: int,
    *,
    batch_size: int,
    entropy: tuple[int, ...],
    rank: int,
    world: int,
    micro_batches: int = 1,
    weights: ClipWeights | None = None,
) -> list[list[int]]:
    """Return one worker's share of the batches of an epoch, as positions of clips.

    The clips of `sample_epoch` are divided into nearly equal batches, and each batch is divided among the workers.
    Batch sizes differ by at most one clip, so no clip is dropped. The number of workers does not change the batches.
    With ``weights``, one for every clip, ``count`` clips are sampled by weight. Too many workers are an error, because
    larger batches with the same learning rate would be a different training.

    >>> a = training_batches(10, batch_size=4, entropy=(1,), rank=0, world=2)
    >>> b = training_batches(10, batch_size=4, entropy=(1,), rank=1, world=2)
    >>> [len(x) + len(y) for x, y in zip(a, b)], sorted(sum(a + b, []))
    ([5, 5], [0, 1, 2, 3, 4, 5, 6, 7, 8, 9])
    """
    steps = steps_per_epoch(count, batch_size)
    min_batch = count // steps
    if min_batch < MIN_CLIPS * world * micro_batches:
        max_workers = min_batch // (MIN_CLIPS * micro_batches)
        hint = f"use at most {max_workers} worker{'s' if max_workers > 1 else ''}, or" if max_workers else "use"
        micro_text = f" with {micro_batches} micro-batches each" if micro_batches > 1 else ""
        raise InputError(
            f"{count} training clips in batches of {min_batch} (batch_size {batch_size}) are too few for {world} "
            f"workers{micro_text}: a forward pass needs {MIN_CLIPS} clips for BatchNorm, and batches stay as near to "
            f"batch_size as their number allows; {hint} {'fewer micro_batches or ' if micro_text else ''}a larger "
            "batch_size"
        ).about("batch_size", "micro_batches")
    order = sample_epoch(count, entropy=entropy, weights=weights)
    return [batch[rank::world].tolist() for batch in np.array_split(order, steps)]


def training_loader(
    data: WindowDataset, batches: list[list[int]], entropy: tuple[int, ...], first_step: int | None = None
) -> Iterator[Batch]:
    """Load batches of random windows. ``entropy`` and the position of the clip decide a window.

    With ``first_step``, the number of the first batch, the step also decides the window. So a clip that is drawn many
    times in an epoch shows many windows.
    """
    if first_step is None:
        return _load(data, [(batch, entropy) for batch in batches])
    return _load(data, [(batch, (*entropy, step)) for step, batch in enumerate(batches, first_step)])


def measuring_loader(
    data: WindowDataset, positions: Sequence[int], *, batch_size: int, rank: int, world: int
) -> Iterator[Batch]:
    """Load batches of central windows of this worker's share of the clips. All shares together have every clip once."""
    share = positions[rank::world]
    starts = range(0, len(share), batch_size)
    return _load(data, [(share[start : start + batch_size], None) for start in starts])


BATCHES_AHEAD = 2
"""Number of upcoming batches whose bytes a process requests from a store while it decodes the current batch."""


def upcoming(batches: Sequence[BatchIndex], at: int, *, processes: int = 1) -> Sequence[BatchIndex]:
    """Return the batches that a process reads after batch ``at``, if several processes take turns.

    >>> upcoming([([i], None) for i in range(8)], 1, processes=3)
    [([4], None), ([7], None)]
    """
    return batches[at + processes : at + BATCHES_AHEAD * processes + 1 : processes]


def read_batch(
    data: WindowDataset,
    index: BatchIndex,
    ahead: Sequence[BatchIndex] = (),
    out: Mapping[str, np.ndarray] | None = None,
) -> Batch:
    """Read the clips of a batch in this process. ``ahead`` are the batches that it reads next (`upcoming`).

    For ``out``, see `StoredClipDataset.stacked`.
    """
    if isinstance(data, StoredClipDataset):
        stacked = data.stacked(index, ahead, out)
    else:
        stacked = _stack([data[window] for window in window_indices(index)])
    count = len(stacked["position"])
    return Batch(
        position=torch.as_tensor(stacked["position"]),
        enlarged=torch.from_numpy(stacked["enlarged"]) if "enlarged" in stacked else torch.ones(count),
        **{name: {key: torch.from_numpy(value) for key, value in stacked[name].items()} for name in _DICT_FIELDS},
    )


def _stack(samples: Sequence[Sample]) -> Sample:
    """Stack samples with the same modalities."""
    stacked: Sample = {
        name: {key: np.stack([sample[name][key] for sample in samples]) for key in samples[0][name]}
        for name in _DICT_FIELDS
    }
    return {
        "position": np.array([sample["position"] for sample in samples]),
        "enlarged": np.array([sample.get("enlarged", 1.0) for sample in samples], dtype=np.float32),
        **stacked,
    }


def _load(data: WindowDataset, batches: Sequence[BatchIndex]) -> Iterator[Batch]:
    if isinstance(data, StoredClipDataset) and data.feed is not None:
        return data.feed(data.modalities, batches)
    return (read_batch(data, index, upcoming(batches, at)) for at, index in enumerate(batches))
