"""Reading clips with Ray Data (``--ingest ray``): CPUs anywhere in the cluster decode them for workers on GPUs.

A worker sends out the window indices of its next batches, and gets the batches back in the same order. The samples
equal those of its own loader processes to the bit, in training and in measuring. Ray Data only changes where the work
is done; the price is that the windows travel through Ray's object store.

Each pass over the data is a Ray Data execution of its own, with tasks and not actors. Ray keeps the processes of tasks,
so an execution starts in milliseconds, while each new actor would import torch again. Every worker has an equal share
of the CPUs that training leaves.
"""

import json
import logging
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict
from functools import lru_cache, partial
from itertools import groupby
from typing import cast

import numpy as np
import pyarrow as pa
import ray
import ray.data
import torch
from ray.data import ExecutionResources, TaskPoolStrategy

from gblend.data.batches import Batch, read_batch
from gblend.data.run_data import RunData
from gblend.data.shared_loader import Failure
from gblend.data.stored_clip_dataset import BatchIndex, StoredClipDataset
from gblend.errors import InputError
from gblend.pipelines.node_expectations import PACKAGES, expect_packages
from gblend.process.node_check import MISMATCH, checked_task, expect_gblend
from gblend.ray_internals.data import LOG_LEVELS, request_no_spare_nodes, reserve_nothing
from gblend.workers.resources import OPEN_SETS
from gblend.workers.task_expectations import KnownDatasets, expect_dataset

Columns = dict[str, np.ndarray]
"""A batch as columns with one row per clip: ``position``, ``enlarged``, ``labels.KEY``, ``arrays.NAME`` and
``present.NAME``."""

FAILURE = "failure"
"""The only column of a batch that could not be read."""

CLIPS_PER_TASK = 32
"""Small batches are read together, because starting a task takes as long as reading several clips."""

TASKS_PER_READER = 4
"""Number of tasks that each CPU gets at least, so that all of them have work until the end."""

PREFETCHED_BATCHES = 2
"""Number of batches that are on their way while a worker trains on another."""


def feed_from_ray(data: RunData, *, readers: int, device: torch.device) -> None:
    """Let Ray Data read all clips of this worker, with this number of CPUs. The worker trains on ``device``."""
    for name, level in LOG_LEVELS.items():
        logging.getLogger(name).setLevel(level)
    sets = {"train": data.train, "heldout": data.heldout, **data.splits}
    stored_sets = {name: clips for name, clips in sets.items() if isinstance(clips, StoredClipDataset)}
    loader = RayLoader(stored_sets, readers=readers, device=device)
    for name, clips in stored_sets.items():
        clips.feed = partial(loader.batches, name)


class RayLoader:
    """Loads the batches of several sets of clips for one training worker."""

    def __init__(self, sets: Mapping[str, StoredClipDataset], *, readers: int, device: torch.device) -> None:
        self._sets = {name: ray.put(clips.without_metadata()) for name, clips in sets.items()}
        self._readers, self._device = readers, device
        self._paths = {name: clips.reader.files.data for name, clips in sets.items()}
        self._known: KnownDatasets = {}
        self._installation = [expect_gblend(), *expect_packages(PACKAGES)]

    def batches(self, name: str, modalities: tuple[str, ...], indices: Sequence[BatchIndex]) -> Iterator[Batch]:
        """Load batches of one set in order."""
        # `ray.data.from_arrow` would start a task for every batch to read its schema.
        tasks = [_to_table(task) for task in join_batches(indices, readers=self._readers)]
        windows = ray.data.from_blocks(tasks)
        reserve_nothing(windows.context)  # There is only one step.
        request_no_spare_nodes(windows.context)
        windows.context.execution_options.preserve_order = True
        windows.context.execution_options.resource_limits = ExecutionResources.for_limits(cpu=self._readers)
        windows.context.enable_progress_bars = False
        # This worker has passed the check, and so stands for the driver. It sends the labels itself.
        expected = self._installation + expect_dataset(self._paths[name], modalities, self._known, reads_labels=False)
        loaded = windows.map_batches(
            checked_task(_load_windows, expectations=expected, clips=self._sets[name], modalities=modalities),
            batch_size=None,
            batch_format="pyarrow",
            compute=TaskPoolStrategy(size=max(1, min(self._readers, len(tasks)))),  # Ray would warn of more.
            num_cpus=1,
        )
        blocks = loaded.iter_batches(batch_size=None, batch_format="numpy", prefetch_batches=PREFETCHED_BATCHES)
        for columns in split_blocks(
            _raise_failures(cast(Iterable[Columns], blocks)), [len(positions) for positions, _ in indices]
        ):
            batch = _to_batch(columns)
            # From other memory, a copy to a GPU may wait for the steps before it.
            yield batch.pin_memory() if self._device.type == "cuda" else batch


def join_batches(batches: Sequence[BatchIndex], *, readers: int) -> Iterator[BatchIndex]:
    """Yield the clips of each task: one batch, or several small ones with the same entropy.

    >>> batches = [([i] * 10, None) for i in range(14)]
    >>> [len(task) for task, _ in join_batches(batches, readers=1)], len([*join_batches(batches, readers=4)])
    ([40, 40, 40, 20], 14)
    """
    least = min(CLIPS_PER_TASK, sum(len(positions) for positions, _ in batches) // (TASKS_PER_READER * readers))
    for entropy, alike in groupby(batches, key=lambda batch: batch[1]):
        task: list[int] = []
        for positions, _ in alike:
            task += positions
            if len(task) >= least:
                yield task, entropy
                task = []
        if task:
            yield task, entropy


def split_blocks(blocks: Iterable[Columns], sizes: Sequence[int]) -> Iterator[Columns]:
    """Divide the same rows into batches of these sizes, because a block has the rows of a task, or a part of them.

    >>> blocks = [{"x": np.array([1, 2, 3])}, {"x": np.array([4])}, {"x": np.array([5, 6])}]
    >>> [batch["x"].tolist() for batch in split_blocks(blocks, [2, 2, 2])]
    [[1, 2], [3, 4], [5, 6]]
    """
    remaining, held, rows = iter(blocks), list[Columns](), 0
    for size in sizes:
        while rows < size:
            block = next(remaining)
            held.append(block)
            rows += len(next(iter(block.values())))
        joined = held[0] if len(held) == 1 else {key: np.concatenate([block[key] for block in held]) for key in held[0]}
        yield {key: values[:size] for key, values in joined.items()}
        rows -= size
        held = [{key: values[size:] for key, values in joined.items()}] if rows else []


def _load_windows(windows: pa.Table, *, clips: ray.ObjectRef, modalities: tuple[str, ...]) -> Columns:
    """Load the windows of one task in a Ray process.

    An error is returned and not raised, because Ray would hide its message among many other lines.
    """
    try:
        batch = read_batch(_open_set(clips, modalities), _to_index(windows))
    except Exception as error:
        return {FAILURE: np.array([json.dumps(asdict(Failure.of(error)))])}
    parts = {"labels": batch.labels, "arrays": batch.arrays, "present": batch.present}
    columns = {f"{part}.{key}": values for part, named in parts.items() for key, values in named.items()}
    columns |= {"position": batch.position, "enlarged": batch.enlarged}
    return {key: values.numpy() for key, values in columns.items()}


def _raise_failures(blocks: Iterable[Columns]) -> Iterator[Columns]:
    """Pass blocks on until one of them is a failure, and raise that."""
    for block in blocks:
        if MISMATCH in block:
            raise InputError(str(block[MISMATCH][0]))
        if FAILURE in block:
            raise Failure(**json.loads(str(block[FAILURE][0]))).as_error()
        yield block


@lru_cache(maxsize=OPEN_SETS)
def _open_set(clips: ray.ObjectRef, modalities: tuple[str, ...]) -> StoredClipDataset:
    """Open a set of clips. Its files stay open for later tasks of the same process."""
    torch.set_num_threads(1)
    return ray.get(clips).select_modalities(modalities)


def _to_table(index: BatchIndex) -> pa.Table:
    """Return the index of a batch as a table. The numbers in an entropy can exceed 64 bits, so it is stored as text."""
    positions, entropy = index
    return pa.table({"position": pa.array(positions, pa.int64()), "entropy": [json.dumps(entropy)] * len(positions)})


def _to_index(table: pa.Table) -> BatchIndex:
    """Return the index in a table of `_to_table`."""
    entropy = json.loads(table["entropy"][0].as_py())
    return table["position"].to_pylist(), None if entropy is None else tuple(entropy)


def _to_batch(columns: Columns) -> Batch:
    # The arrays are read-only views of Ray's object store, so they are copied.
    tensors = {key: torch.from_numpy(np.array(values)) for key, values in columns.items()}
    named = {
        part: {key.removeprefix(f"{part}."): value for key, value in tensors.items() if key.startswith(f"{part}.")}
        for part in ("labels", "arrays", "present")
    }
    return Batch(position=tensors["position"], enlarged=tensors["enlarged"], **named)
