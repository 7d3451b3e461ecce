"""Writes the shards of a job, on this machine or a Ray cluster.

On one machine, threads write the shards, one for each core. Decoding takes 97 % of the time, and every thread has a
child process for it. So threads hardly wait for each other, and start at once. If the job is killed, its decoders end,
and nothing goes on writing. Ray is needed for several machines, and takes as long to start as a core needs for twenty
clips.
"""

from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from itertools import islice
from typing import Protocol, runtime_checkable

from gblend.pipelines.decoding.subprocess_client import DecoderClient, shared_decoder
from gblend.pipelines.settings import PreprocessConfig
from gblend.pipelines.shards.finished_shards import FinishedShard
from gblend.pipelines.shards.shard_task import DECODERS_PER_GPU, ShardTask, group_tasks, hold_source, write_task
from gblend.process.logs import log_engine
from gblend.process.machine_limits import count_cores, is_on_cluster, visible_gpus
from gblend.schemas.features import FeatureSpec
from gblend.storage.scratch import process_scratch

MAX_THREADS = 16
"""With more cores, Ray's processes are used. Threads compute for a thirtieth of the time, one of them at once."""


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
def open_engine(
    config: PreprocessConfig, *, cluster: Callable[[], AbstractContextManager[object]], only_copies: bool = False
) -> Iterator[Engine]:
    """Provide the engine for a job. ``cluster`` connects to a Ray cluster, and is called only if Ray is needed."""
    cores, features = count_cores(), config.features
    if config.media.is_table and not only_copies:  # It is read once, by one process.
        log_engine("preprocess", "this process")
        with LocalEngine(features, threads=1) as engine:
            yield engine
    elif uses_ray():
        from gblend.pipelines.ray_writer import RayEngine  # Only here, because importing Ray takes a second.

        log_engine("preprocess", "Ray Data")
        with cluster():
            yield RayEngine(features=features)
    else:
        gpus = visible_gpus() if features.wants_gpu else []
        threads = min(cores, DECODERS_PER_GPU * len(gpus)) if gpus else cores
        log_engine("preprocess", "local processes")
        with LocalEngine(features, threads=threads, gpus=gpus) as engine:
            yield engine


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
