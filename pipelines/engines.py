"""Writes the shards of a job, on this machine or a Ray cluster.

On one machine, threads write the shards, one for each core. Decoding takes 97 % of the time, and every thread has a
child process for it. So threads hardly wait for each other, and start at once. If the job is killed, its decoders end,
and nothing goes on writing. Ray is needed for several machines, and takes as long to start as a core needs for twenty
clips.
"""

from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, nullcontext
from dataclasses import dataclass, replace
from itertools import groupby, islice
from typing import Protocol, runtime_checkable

import pyarrow as pa

from gblend.errors import JobError, StoreError
from gblend.pipelines.decoding.downloads import keep_download
from gblend.pipelines.decoding.subprocess_client import DecoderClient, shared_decoder
from gblend.pipelines.settings import PreprocessConfig, is_table
from gblend.pipelines.shards.finished_shards import FinishedShard
from gblend.pipelines.shards.write_shard import LostClipError, extend_shard, write_shard
from gblend.process.machine_limits import count_cores, is_on_cluster, visible_gpus
from gblend.schemas.features import FeatureSpec
from gblend.storage.scratch import process_scratch

MAX_THREADS = 16
"""With more cores, Ray's processes are used. Threads compute for a thirtieth of the time, one of them at once."""

DECODERS_PER_GPU = 4
"""Decoders that share a GPU for optical flow. It computes flow faster than one CPU core decodes."""


class ShardError(JobError, RuntimeError):
    """A shard could not be written for a reason other than its clips, such as a full disk or workers that died."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ShardTask:
    """A shard to write or to complete."""

    name: str
    """Directory of the shard, relative to the dataset."""
    rows: pa.Table
    in_dataset: bool
    """Whether ``dataset.json`` names it. Otherwise it has no readers, and may be made again at will."""
    only_grows: bool = False
    """Whether it is finished and was made from other rows, so that it only gets modalities."""
    shared_source: str = ""
    """A remote video that neighbouring tasks read too, so that one download serves all. Empty if there is none."""


def group_tasks(tasks: Iterable[ShardTask]) -> Iterator[tuple[str, Iterator[ShardTask]]]:
    """Group the tasks that share a source file. Any other task is a group of its own, whose source is empty."""
    for (source, _), group in groupby(
        tasks, lambda task: (task.shared_source, "" if task.shared_source else task.name)
    ):
        yield source, group


def hold_source(source: str, config: PreprocessConfig) -> AbstractContextManager[object]:
    """Keep the download of a shared source during a ``with`` block."""
    return keep_download(config.videos, source) if source else nullcontext()


@runtime_checkable
class Engine(Protocol):
    """What writes the shards of a job."""

    @property
    def cpu_features(self) -> FeatureSpec:
        """The features that CPUs compute. GPUs may compute flow in a step of its own."""
        ...

    def count_cores(self, work_s: float) -> int:
        """Return the number of CPU cores that are used for a job that takes this time on one."""
        ...

    def write(self, tasks: Iterable[ShardTask], config: PreprocessConfig, *, work_s: float) -> Iterator[FinishedShard]:
        """Write shards and yield each as soon as it is finished. One that cannot be written is a `ShardError`."""
        ...


def uses_ray() -> bool:
    """Whether Ray decodes the media files, and not the threads of this process."""
    return is_on_cluster() or count_cores() > MAX_THREADS


@contextmanager
def open_engine(config: PreprocessConfig, *, cluster: Callable[[], AbstractContextManager[object]]) -> Iterator[Engine]:
    """Provide the engine for a job. ``cluster`` connects to a Ray cluster, and is called only if Ray is needed."""
    cores, features = count_cores(), config.features
    if is_table(config.videos):  # It is read once, by one process.
        with LocalEngine(features, threads=1) as engine:
            yield engine
    elif uses_ray():
        from gblend.pipelines.ray_writer import RayEngine

        with cluster():
            yield RayEngine(features=features)
    else:
        gpus = visible_gpus() if features.wants_gpu else []
        threads = min(cores, DECODERS_PER_GPU * len(gpus)) if gpus else cores
        with LocalEngine(features, threads=threads, gpus=gpus) as engine:
            yield engine


def write_task(task: ShardTask, config: PreprocessConfig) -> FinishedShard:
    """Write or complete a shard. Any error is a `ShardError` that names the shard and the reason."""
    if not task.in_dataset:
        config = replace(config, on_change="redo")
    try:
        if task.only_grows:
            return extend_shard(task.name, task.rows, config)
        return write_shard(task.name, task.rows, config)
    except Exception as error:
        readable = isinstance(error, StoreError | LostClipError)
        problem = str(error) if readable else f"{type(error).__name__}: {error}"
        raise ShardError(f"shard {task.name} could not be written: {problem}") from error


class LocalEngine:
    """Threads of this process that have a decoder each."""

    def __init__(self, features: FeatureSpec, *, threads: int, gpus: Sequence[str] = ()) -> None:
        self.cpu_features = features
        process_scratch()  # The threads share it.
        self._threads, self._gpus, self._decoders = threads, gpus, list[DecoderClient]()
        self._pool = ThreadPoolExecutor(threads, initializer=self._start_thread)

    def _start_thread(self) -> None:
        self._decoders.append(decoder := shared_decoder())
        if self._gpus:
            decoder.use_gpus([self._gpus[len(self._decoders) % len(self._gpus)]])

    def count_cores(self, work_s: float) -> int:
        """Return the number of threads."""
        return self._threads

    def write(
        self, tasks: Iterable[ShardTask], config: PreprocessConfig, *, work_s: float = 0.0
    ) -> Iterator[FinishedShard]:
        """Run `write_task` for every shard and yield each as soon as it is finished."""
        running = set[Future[FinishedShard]]()
        with closing(self._submit(tasks, config)) as futures:
            while True:
                running.update(islice(futures, self._threads - len(running)))
                if not running:
                    return
                finished, running = wait(running, return_when=FIRST_COMPLETED)
                for future in finished:
                    yield future.result()

    def _submit(
        self, tasks: Iterable[ShardTask], config: PreprocessConfig
    ) -> Generator[Future[FinishedShard], None, None]:
        """Start a task whenever one is asked for. A shared source is held until the last of its tasks has ended."""
        for source, group in group_tasks(tasks):
            with hold_source(source, config):
                for task in group:
                    held = ExitStack()
                    held.enter_context(hold_source(source, config))
                    future = self._pool.submit(write_task, task, config)
                    future.add_done_callback(lambda _, held=held: held.close())
                    yield future

    def __enter__(self) -> "LocalEngine":
        return self

    def __exit__(self, *_: object) -> None:
        """End the threads. One that still writes a shard fails at its next clip."""
        for decoder in self._decoders:
            decoder.stop()
        self._pool.shutdown()
        for decoder in self._decoders:
            decoder.close()
