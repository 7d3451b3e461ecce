"""The clips of a dry run. They go through the loader of the whole dataset, which has chosen caches by the real size."""

import math
import os
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Literal, cast

import numpy as np
import torch

from gblend.data.batches import Batch, measuring_loader, steps_per_epoch
from gblend.data.run_data import RunData
from gblend.data.stored_clip_dataset import BatchIndex, StoredClipDataset, WindowDataset
from gblend.networks import distributed
from gblend.process.system import free_memory_bytes
from gblend.schemas import feature_file
from gblend.storage.files import Store
from gblend.training.forward_pass import MEASURE_BATCH

MIN_TIMED_STEPS = 10

MAX_LOADERS = 32
"""More loaders of a worker add no steps, so that a dry run stays short on a large cluster."""

Reading = Literal["memory", "disk", "copies", "ranges"]
"""Where the real job gets its clips after the first epoch."""


def count_steps(loaders: int) -> int:
    """Return the steps of an epoch: whole rounds of a batch from each loader, of which the first is not timed.

    >>> [count_steps(loaders) for loaders in (1, 3, 8)]
    [11, 15, 32]
    """
    return loaders * (1 + max(3, math.ceil(MIN_TIMED_STEPS / loaders)))


def count_clips(steps: int, *, of_clips: int, batch_size: int) -> int:
    """Return the clips of that many steps. As in the real epoch, some batches are larger or smaller than the others.

    That decides the peak of memory.

    >>> [count_clips(10, of_clips=clips, batch_size=16) for clips in (1600, 1601, 1599)]
    [160, 161, 159]
    """
    real_steps = steps_per_epoch(of_clips, batch_size)
    if real_steps <= steps:
        return of_clips
    surplus = of_clips - real_steps * batch_size
    # Half a batch more or less would change the number of steps.
    kept = min(math.ceil(abs(surplus) * steps / real_steps), (batch_size - 1) // 2)
    return steps * batch_size + (kept if surplus > 0 else -kept)


def reading_of(data: RunData) -> Reading:
    """Tell how the real job reads. The page cache is taken to hold a dataset of half the free memory."""
    clips = cast(StoredClipDataset, data.train)
    files = clips.reader.files
    if not clips.modalities_read:
        return "memory"
    if not files.is_local:
        return "ranges" if files.by_ranges else "copies"
    shards = clips.index.shards.counts()
    paths = [files.path(shard, feature_file(name)) for shard in shards for name in clips.modalities_read]
    size_bytes = sum(os.path.getsize(Store(path).root) for path in paths)
    return "memory" if size_bytes < free_memory_bytes() / 2 else "disk"


def sample_data(data: RunData, *, steps: int, train_clips: int, reading: Reading) -> RunData:
    """Return the data with at most ``steps`` batches in each measured set, the same for all workers and methods."""
    measured = steps * MEASURE_BATCH * distributed.world_size()
    positions = _choose(data.train, train_clips, reading)
    train = _take(data.train, positions, reading)
    heldout = _take(data.heldout, _choose(data.heldout, measured, reading), reading)
    train_slice = list(range(min(len(train), len(heldout))))
    return replace(
        data,
        train=train,
        train_slice=train_slice,
        probe_part=None,
        heldout=heldout,
        heldout_ids=tuple(heldout.index.clip_ids),
        groups={"heldout": tuple(heldout.index.groups), "train": [train.index.groups[at] for at in train_slice]},
        splits={name: _take(clips, _choose(clips, measured, reading), reading) for name, clips in data.splits.items()},
        sampling_weights=None if data.sampling_weights is None else data.sampling_weights[positions],
    )


def start_reading(sample: RunData, reading: Reading) -> None:
    """Start the loaders and fill the cache. In the first phase that reads, this time would be scaled with its clips."""
    world = distributed.world_size()
    for clips in (sample.train, sample.heldout, *sample.splits.values()):
        positions = list(range(len(clips) if reading == "copies" else min(len(clips), world)))
        if len(positions) > distributed.rank():
            for _ in measuring_loader(clips, positions, batch_size=MEASURE_BATCH, rank=distributed.rank(), world=world):
                pass


def _choose(clips: WindowDataset, count: int, reading: Reading) -> np.ndarray:
    """Return random positions. Every modality and task is among the first, so that a rare one is tried too."""
    index = cast(StoredClipDataset, clips).index
    rng = np.random.default_rng(0)
    order = rng.permutation(len(index))
    if reading == "copies":  # A clip of every shard would download the whole dataset.
        shards = index.shards.codes()
        order = order[np.argsort(rng.permutation(shards.max() + 1)[shards[order]], kind="stable")]
    labelled = [labels.is_valid().to_numpy(zero_copy_only=False) for labels in index.labels.values()]
    first = np.unique(np.concatenate([order[mask[order]][:2] for mask in (*index.present.values(), *labelled)]))
    return np.concatenate([first, order[~np.isin(order, first)]])[:count]


def _take(clips: WindowDataset, positions: np.ndarray, reading: Reading) -> StoredClipDataset:
    whole = cast(StoredClipDataset, clips)
    sample = whole.with_index(whole.index.take(positions))
    sample.feed = partial(_load_from_whole, whole, positions, reading)
    return sample


def _load_from_whole(
    whole: StoredClipDataset,
    positions: np.ndarray,
    reading: Reading,
    modalities: tuple[str, ...],
    indices: Sequence[BatchIndex],
) -> Iterator[Batch]:
    assert whole.feed is not None, "workers open their clips with a loader"
    rng = np.random.default_rng()  # Unseeded, because the page cache may have the clips of an earlier dry run.
    requests = []
    for at, (places, entropy) in enumerate(indices):
        # The first step is not timed, and a compiled rehearsal must repeat its clips.
        is_new = reading == "disk" and entropy is not None and at > 0
        chosen = rng.integers(len(whole), size=len(places)) if is_new else positions[list(places)]
        requests.append((chosen.tolist(), entropy))
    for at, batch in enumerate(whole.feed(modalities, requests)):
        yield replace(batch, position=torch.tensor(indices[at][0]))
