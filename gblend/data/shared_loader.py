"""Loader processes: they cut windows while the model computes, and run for as long as their worker trains.

All datasets of a worker share one pool, because only one dataset is read at a time and a process takes seconds to
start. Each request names the dataset and the windows to read, and alone decides the result. So neither the number of
processes nor their order changes a bit.

The processes come from `gblend.process.fork_server`. Each process ends when its parent does, even if the parent is
killed.

The process that makes a batch also pickles it (`gblend.data.batch_slots`), because it can still report an error. The
queue between the processes would pickle the batch in a thread that drops it on an error, for example if /dev/shm is
full, and the worker would wait forever.
"""

import logging
import traceback
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import cast

import cv2
import numpy as np
import torch
from torch.utils.data import DataLoader, Dataset

from gblend.config import ComputeConfig
from gblend.data.batch_slots import BatchSlots, Message
from gblend.data.batches import Batch, read_batch, upcoming
from gblend.data.prefetch import Prefetch
from gblend.data.shard_reader import INDEX_BYTES
from gblend.data.stored_clip_dataset import BatchIndex, StoredClipDataset, WindowDataset
from gblend.errors import InputError, StoreError
from gblend.process.durations import bytes_text
from gblend.process.fork_server import fork_server
from gblend.process.termination import defer_sigterm, end_with_parent, is_sigterm_deferred
from gblend.schemas import feature_file
from gblend.storage.range_file import RangeFile
from gblend.storage.shard_cache import GIB, ShardCache
from gblend.storage.shared_memory import leave_memory, room_for_batches
from gblend.storage.store_errors import is_storage_fault

logger = logging.getLogger(__name__)

Request = tuple[str, tuple[str, ...], BatchIndex, Sequence[BatchIndex]]
"""Name of a dataset, modalities, the index of a batch, and the indices of the same process's next batches."""

SAMPLED_WINDOWS = 8
"""Number of windows from which the bytes of an epoch are estimated."""

PREFETCHED_BATCHES = 2
"""Batches that each loader process has in shared memory."""

_HINT = "use fewer --loader-processes, or a smaller batch"


@dataclass(frozen=True, kw_only=True, slots=True)
class LoaderSettings:
    """How a worker loads its batches. These settings do not change the batches."""

    processes: int = 0
    """Number of loader processes. With 0, the training process cuts the windows between its steps."""
    device: torch.device = field(default_factory=lambda: torch.device("cpu"))
    """Device that the batches are for. Batches for a GPU are in pinned memory."""
    cache: ShardCache | None = None
    """Cache for datasets that are not on a local file system. None: remote files are read by byte ranges."""
    memory_bytes: int | None = None
    """Memory for the clips that this machine's processes share (`gblend.storage.shared_memory`).
    None: a fraction of the free memory."""
    workers_here: int = 1
    """Number of workers that share ``/dev/shm``."""

    @classmethod
    def of(cls, compute: ComputeConfig, *, device: torch.device, workers_here: int) -> "LoaderSettings":
        """Return the settings of one of ``workers_here`` workers on a node, which share its cache."""
        cache = ShardCache(
            compute.cache_dir,
            limit_bytes=int(compute.cache_gib * GIB),
            sharers=workers_here * max(1, compute.loader_processes),
        )
        return cls(
            processes=compute.loader_processes,
            device=device,
            cache=cache,
            memory_bytes=compute.memory_bytes,
            workers_here=workers_here,
        )


def describe_reading(dataset: WindowDataset) -> str | None:
    """Return a log line on how a remote dataset is read, and how many bytes that transfers.

    None for a local dataset.
    """
    if not isinstance(dataset, StoredClipDataset) or (cache := (files := dataset.reader.files).cache) is None:
        return None
    size, limit = bytes_text(files.total_bytes), bytes_text(cache.limit_bytes)
    if not files.by_ranges:
        return f"each node copies {files.data} ({size}) into its cache of {limit} once; later epochs transfer nothing"
    larger = f"{files.data} ({size}) is larger than the cache ({limit})"
    if not dataset.modalities_read:
        return f"{larger}, so each node reads it into its memory once"
    positions = np.unique(np.linspace(0, len(dataset) - 1, SAMPLED_WINDOWS).astype(int)).tolist()
    epoch_bytes = len(dataset) * sum(map(dataset.window_bytes, positions)) / len(positions)
    line = (
        f"{larger}, so windows are read by byte ranges: about {bytes_text(epoch_bytes)} per epoch on all nodes together"
    )
    sampled = [dataset.reader.file(dataset.index.shards[0], name) for name in dataset.modalities_read]
    per_clip = sum(file.index_bytes / file.num_record_batches for file in sampled if isinstance(file, RangeFile))
    if (index_bytes := per_clip * len(dataset)) > max(cache.limit_bytes, INDEX_BYTES):
        line += f"; its indexes ({bytes_text(index_bytes)}) will be fetched again and again: raise --cache-gib"
    return line


@dataclass(frozen=True, kw_only=True, slots=True)
class Failure:
    """An error in another process, in a form that can be sent: a message in one line, and the traceback."""

    line: str
    trace: str
    of_the_user: bool
    """Whether the error was an `InputError`: the user can correct its cause, and the line says how."""
    of_storage: bool = False
    """Whether a disk or a store has failed."""

    @classmethod
    def of(cls, error: Exception) -> "Failure":
        """Describe an exception. Call this where the exception is caught, because it reads the current traceback."""
        line, of_storage = str(error), is_storage_fault(error) or is_storage_fault(error.__cause__ or error)
        if not isinstance(error, InputError):
            line = f"reading a clip failed: {type(error).__name__}: {line}"
        return cls(
            line=line, trace=traceback.format_exc(), of_the_user=isinstance(error, InputError), of_storage=of_storage
        )

    def as_error(self) -> Exception:
        """Return an exception to raise in this process. The original traceback is its cause."""
        error = InputError(self.line) if self.of_the_user else RuntimeError(self.line)
        error.__cause__ = (StoreError if self.of_storage else RuntimeError)(self.trace)
        return error


def _first_line(error: Exception) -> str:
    return str(error).partition("\n")[0]


def feed_from_loader(datasets: Mapping[str, StoredClipDataset], settings: LoaderSettings) -> None:
    """Let a shared pool of processes load the batches of these datasets."""
    loader = SharedLoader(datasets, settings)
    for name, dataset in datasets.items():
        dataset.feed = partial(loader.batches, name)


class SharedLoader:
    """Loads batches of several datasets in a shared pool of processes."""

    def __init__(self, datasets: Mapping[str, StoredClipDataset], settings: LoaderSettings) -> None:
        self._source = _DatasetsByName({name: dataset.without_metadata() for name, dataset in datasets.items()})
        self._settings = settings
        self._requests: list[Request] = []
        self._loader: DataLoader | None = None
        self._loop = 0
        self._processes, self._room_bytes = settings.processes, room_for_batches() / settings.workers_here

    def batches(self, name: str, modalities: tuple[str, ...], indices: Sequence[BatchIndex]) -> Iterator[Batch]:
        """Load batches of one dataset in order. The loop may be left early.

        If a clip cannot be read, that is an `InputError`, as without loader processes; any other error there is a
        ``RuntimeError``.
        """
        dataset = self._source.select(name, modalities)
        # An index into memory takes less time than a message.
        processes = self._fit_processes(dataset, indices) if self._processes and dataset.modalities_read else 0
        load = self._load_elsewhere if processes else self._load_here
        requests: list[Request] = [
            (
                name,
                modalities,
                index,
                upcoming(indices, at, processes=processes or 1) if dataset.reader.by_ranges else (),
            )
            for at, index in enumerate(indices)
        ]
        with self._prefetch(dataset, indices) as report_read:
            for step, batch in enumerate(load(requests)):
                report_read(step)
                yield batch

    def _fit_processes(self, dataset: StoredClipDataset, indices: Sequence[BatchIndex]) -> int:
        """Shrink the pool until these batches fit into ``/dev/shm``, and return the number of processes."""
        batch_bytes = dataset.sample_bytes() * max((len(positions) for positions, _ in indices), default=0)
        needed_bytes = batch_bytes * PREFETCHED_BATCHES * min(len(indices), self._processes)
        if needed_bytes > self._room_bytes:
            fitting = int(self._room_bytes / batch_bytes) // PREFETCHED_BATCHES
            logger.warning(
                f"warning: {fitting} of {self._settings.processes} loader processes are used, because a batch takes "
                f"{bytes_text(batch_bytes)}, and /dev/shm has {bytes_text(self._room_bytes)} for those of a worker; "
                "enlarge it, as with `docker run --shm-size`"
            )
            self._processes, self._loader = fitting, None
        return self._processes

    def _load_here(self, requests: list[Request]) -> Iterator[Batch]:
        for name, modalities, index, ahead in requests:
            batch = read_batch(self._source.select(name, modalities), index, ahead)
            yield batch.pin_memory() if self._settings.device.type == "cuda" else batch

    def _load_elsewhere(self, requests: list[Request]) -> Iterator[Batch]:
        self._loop += 1
        loop = self._loop
        self._requests[:] = requests
        if self._loader is None:
            self._loader = self._start()
        batches = iter(self._loader)
        while True:
            assert loop == self._loop, "only one loop over a SharedLoader at a time: its processes are shared"
            try:
                batch = next(batches)
            except StopIteration:
                return
            except (RuntimeError, OSError, EOFError) as error:
                if isinstance(error, RuntimeError) and not str(error).startswith("DataLoader worker"):
                    raise
                raise RuntimeError(
                    f"a loader process was killed ({_first_line(error)}): probably for lack of memory, or of room in "
                    f"/dev/shm; {_HINT}"
                ) from error
            if isinstance(batch, Failure):
                raise batch.as_error()
            yield batch

    @contextmanager
    def _prefetch(self, dataset: StoredClipDataset, indices: Sequence[BatchIndex]) -> Iterator[Callable[[int], object]]:
        """Prefetch the files of coming batches.

        Call the yielded function with the number of each batch that is read.
        """
        if (cache := dataset.reader.files.copies) is None or not dataset.modalities_read:
            yield lambda step: None
            return
        files = [feature_file(modality) for modality in dataset.modalities_read]
        steps = (
            [(shard, file) for shard in dataset.shards_of(positions) for file in files] for positions, _ in indices
        )
        prefetch = Prefetch(dataset.reader.files, steps, ahead_bytes=cache.mapped_bytes)
        try:
            yield prefetch.reached
        finally:
            prefetch.close()

    def _start(self) -> DataLoader:
        self._source.slots = BatchSlots(pinned=self._settings.device.type == "cuda")
        return DataLoader(
            cast(Dataset, self._source),
            sampler=self._requests,
            batch_size=None,  # PyTorch then passes on what it does not know, such as a `Message`.
            num_workers=self._processes,
            prefetch_factor=PREFETCHED_BATCHES,
            persistent_workers=True,
            multiprocessing_context=fork_server("--loader-processes", ["__main__", __name__]),
            worker_init_fn=partial(_initialise_process, defers_sigterm=is_sigterm_deferred()),
            pin_memory=self._source.slots.pinned,
            # Without a generator, a DataLoader draws its base seed from PyTorch's global one.
            generator=torch.Generator().manual_seed(0),
        )


class _DatasetsByName:
    """All datasets as one, indexed by requests."""

    slots: BatchSlots
    """The shared-memory slots of the current pool of processes."""

    def __init__(self, datasets: Mapping[str, StoredClipDataset]) -> None:
        self._datasets = dict(datasets)
        self._selections: dict[tuple[str, tuple[str, ...]], StoredClipDataset] = {}

    def select(self, name: str, modalities: tuple[str, ...]) -> StoredClipDataset:
        """Return a dataset with the given modalities."""
        selection = self._selections.get((name, modalities))
        if selection is None:
            selection = self._selections[name, modalities] = self._datasets[name].select_modalities(modalities)
        return selection

    def __getitem__(self, request: Request) -> Message | Failure:
        name, modalities, index, ahead = request
        return read_into_slot(self.slots, self.select(name, modalities), index, ahead)


def read_into_slot(
    slots: BatchSlots, dataset: StoredClipDataset, index: BatchIndex, ahead: Sequence[BatchIndex] = ()
) -> Message | Failure:
    """Read a batch in a loader process, and return what that sends to its worker."""
    try:
        slot = slots.take(dataset.batch_layout(len(index[0])))
        try:
            batch = read_batch(dataset, index, ahead, slot.arrays())
        except Exception as error:
            return Failure.of(error)
        return slot.message(batch, on_error=Failure.of)
    except (RuntimeError, OSError) as error:
        line = f"a batch could not be handed over ({_first_line(error)}): probably for lack of room in /dev/shm"
        return Failure(line=f"{line}; {_HINT}", trace=traceback.format_exc(), of_the_user=False)


def _initialise_process(_: int, *, defers_sigterm: bool) -> None:
    """Initialize a loader process: it uses one thread, and ends when its parent ends."""
    cv2.setNumThreads(1)
    if defers_sigterm:  # Slurm signals all processes, and the worker may need one more batch before it can save.
        defer_sigterm()
    end_with_parent(leave_memory)
