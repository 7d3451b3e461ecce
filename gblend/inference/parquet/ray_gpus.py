"""Predict on the GPUs of a cluster with Ray Data, while all its CPUs decode.

    some clips -> [tasks on CPUs: packets and log-mel] -> [an actor on each GPU: rows] -> the driver

Packets of H.264 are a sixtieth of their windows, so loader processes beside each GPU cut those. Ray Data pauses the
tasks while too many packets wait in its object store, and repeats what a lost node held. While no actor runs, the tasks
wait for their turn (`gblend.pipelines.row_turns`). The driver gets the rows, of which it writes each part as soon as
that is complete. So a node that Ray has given up can write nothing.

The tasks also use the free cores of the GPU nodes, except where an autoscaler would start such nodes for them.
"""

import logging
import math
import pickle
import threading
from collections import defaultdict
from collections.abc import Collection, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, nullcontext
from queue import Empty, SimpleQueue
from typing import Any

import cv2
import numpy as np
import pyarrow as pa
import ray
from ray.data import TaskPoolStrategy

from gblend.data.choose_window import Views
from gblend.errors import GblendError, JobError
from gblend.inference.actor_warnings import log_warnings
from gblend.inference.batch_prediction import predict_in_batches
from gblend.inference.file_decoding import FileDecoder
from gblend.inference.file_reading import by_file, read_file
from gblend.inference.inputs.clip_keys import Clip, local_digests
from gblend.inference.inputs.sources import Source
from gblend.inference.loaded_model import LoadedModel
from gblend.inference.parquet.decoding_tasks import plan_tasks
from gblend.inference.parquet.part_counts import rows_to_count
from gblend.networks.gpu_support import usable_gpus
from gblend.pipelines.decoding.clip_types import ClipFailure, DecodeJob
from gblend.pipelines.decoding.subprocess_client import shared_decoder
from gblend.pipelines.node_expectations import expect_job, expect_media_store
from gblend.pipelines.ray_rows import (
    DeadlyRowError,
    attempt_row,
    concurrent_actors,
    count_attempts,
    count_cpus,
    cpu_nodes_only,
    forget_attempts,
    make_rows,
    require_same_media,
    take_results,
    take_turns,
)
from gblend.pipelines.ray_writer import from_bytes, to_bytes
from gblend.process.logs import handle_log
from gblend.process.machine_limits import can_add_nodes, cpu_limit, read_node_limits
from gblend.process.node_check import checked_actor, checked_task, node_name
from gblend.runs.trained_network import TrainedNetwork
from gblend.workers.actor_pool import find_gpu_places
from gblend.workers.gpu_choice import MAX_LOADERS
from gblend.workers.placement import Resources
from gblend.workers.resources import this_node
from gblend.workers.task_expectations import expect_prediction

Row = dict[str, Any]

BLOCK_BYTES = 32 * 2**20
"""Size from which a task sends the clips that it has decoded."""

CALLS_PER_ACTOR = 4
"""Blocks that an actor works on at a time, so that its loaders cut the next ones while the GPU computes."""

CPUS_PER_LOADER = 4
"""Cutting the windows of a clip takes up to a quarter of all its CPU time (docs/benchmarks.md)."""

CLIP_S = 1.0
"""CPU time that is assumed for a clip when an autoscaler is asked for CPUs."""


def predict_on_cluster(
    parts: Sequence[Mapping[int, Clip]],
    trained: TrainedNetwork,
    job: DecodeJob,
    *,
    views: Views,
    accelerator_type: str | None,
) -> Generator[tuple[int, pa.Table], None, None]:
    """Yield the position of each finished part with its `prediction_table`. A part has clips by their rows.

    Closing the generator ends the workers.
    """
    clips = {row: clip for part in parts for row, clip in part.items()}
    planned = plan_tasks([{row: clip.source for row, clip in part.items()} for part in parts])
    tasks = [{"at": at, "clips": pickle.dumps({row: clips[row] for row in rows})} for at, rows in enumerate(planned)]
    gpus = find_gpu_places({"GPU": 1.0}, accelerator_type, most=len(tasks), is_required=True)
    cpus = count_cpus(CLIP_S * len(clips))
    reserved = cpus_of_actor(gpus.nodes, cpus=cpus)
    most_tasks = max(1, min(cpus - reserved * gpus.now, len(tasks)))
    entry = next(iter(parts[0].values())).source.entry
    of_job = expect_job()
    for_tasks = [*of_job, *expect_media_store(entry)]
    for_actors = [*of_job, *expect_prediction(trained, None)]
    decoding = count_attempts()
    predicting = count_attempts()
    turns = take_turns()
    reader = FileDecoder.of(trained, job, views)
    most_loaders = max(1, reserved) if cpu_limit() else MAX_LOADERS
    selector = decoding_nodes()
    rows = make_rows(tasks, limits_memory=True)
    rows.context.target_max_block_size = 1  # Otherwise a task would collect its results until it ends.
    rows = rows.flat_map(
        checked_task(decode_clips, reader=reader, attempts=decoding, turns=turns, expectations=for_tasks),
        compute=TaskPoolStrategy(size=most_tasks if can_add_nodes() or cpu_limit() else None),
        label_selector=selector,
    ).flat_map(
        checked_actor(PredictClips, trained, job, views, predicting, most_loaders, expectations=for_actors),
        **concurrent_actors(gpus.now, most=gpus.most, calls=CALLS_PER_ACTOR),
        num_gpus=1,
        num_cpus=reserved,
        resources=gpus.of_type,
    )
    results = take_results(
        rows, steps=[("CPU", decoding), ("GPU", predicting)], gpu_type=gpus.of_type, cpu_selector=selector
    )
    with closing(results):
        yield from _complete_parts(_take_tables(results, turns), parts)


def cpus_of_actor(gpu_nodes: Sequence[Resources], *, cpus: int) -> int:
    """Return the CPUs that an actor reserves for itself and its loaders, out of all ``cpus`` of the job.

    Every node keeps a CPU for tasks, so that the job goes on after the loss of all others.

    >>> [cpus_of_actor([{"CPU": 8.0, "GPU": 1.0}], cpus=cpus) for cpus in (8, 72)]
    [2, 7]
    >>> cpus_of_actor([{"CPU": 4.0, "GPU": 4.0}], cpus=100), cpus_of_actor([], cpus=100)
    (0, 0)
    """
    if not gpu_nodes:
        return 0
    share = cpus / CPUS_PER_LOADER / sum(node["GPU"] for node in gpu_nodes)
    fitting = min((node.get("CPU", 0.0) - 1) / node["GPU"] for node in gpu_nodes)
    return max(0, int(min(share, fitting, MAX_LOADERS + 1)))


def decoding_nodes() -> dict[str, str]:
    """Return the labels that nodes must have to decode.

    `count_cpus` keeps an autoscaler from starting GPU nodes for the tasks, but only if its limits are known.
    """
    return cpu_nodes_only() if can_add_nodes() and read_node_limits() is None else {}


def _take_tables(results: Iterable[Row], turns: Any) -> Iterator[pa.Table]:
    """Yield the rows of each block, log its warnings, and let a task begin for each one that has ended."""
    finished = 0
    for result in log_warnings(results):
        if result["error"]:
            raise JobError(f"clips could not be predicted: {result['error']}")
        if result["ends_task"]:
            finished += 1
            turns.set_finished.remote(finished)
        yield from_bytes(result["rows"])


def _complete_parts(tables: Iterable[pa.Table], parts: Sequence[Collection[int]]) -> Iterator[tuple[int, pa.Table]]:
    """Join the rows of each part in their order. A task that Ray has repeated may have sent some of them twice."""
    pieces, unfinished = defaultdict[int, list[pa.Table]](list), {*range(len(parts))}
    part_of = {row: part for part, rows in enumerate(parts) for row in rows}
    for block in tables:
        of_rows = np.array([part_of[row] for row in block["row"].to_pylist()])
        for part in sorted(unfinished.intersection(of_rows.tolist())):
            pieces[part].append(block.filter(pa.array(of_rows == part)))
            table = pa.concat_tables(pieces[part])
            _, firsts = np.unique(table["row"].to_numpy(), return_index=True)
            if len(firsts) == len(parts[part]):
                unfinished.remove(part)
                del pieces[part]
                yield part, table.take(firsts)
    if unfinished:
        raise JobError(f"lost workers have cost clips of {len(unfinished)} parts; the same command continues")


@contextmanager
def attempt_files(attempts: Any, name: str, sources: Iterable[Source]) -> Iterator[None]:
    """Work on some files as in `attempt_row`, and name them if they have killed too many workers."""
    try:
        with attempt_row(attempts, name):
            yield
    except DeadlyRowError as error:
        files = ", ".join(dict.fromkeys(source.name for source in sources))
        raise DeadlyRowError(f"{error}; the cause may be one of {files}") from error
    # Ray also repeats finished work, if the node that holds its results is lost.
    forget_attempts(attempts, name)


def _problem(error: Exception) -> str:
    return str(error) if isinstance(error, ValueError | GblendError) else f"{type(error).__name__}: {error}"


def decode_clips(row: Row, reader: FileDecoder, attempts: Any, turns: Any) -> Iterator[Row]:
    """Decode some clips in a Ray task, which has this name on Ray's dashboard. Yield them in blocks, or an error."""
    clips: dict[int, Clip] = pickle.loads(row["clips"])
    media, sources = local_digests(clips.values()), [clip.source for clip in clips.values()]
    files = (file for of_file in by_file(sources) for file in read_file(of_file, reader, shared_decoder()))
    block, size_bytes = list[bytes](), 0
    try:
        ray.get(turns.wait.remote(row["at"]))
        require_same_media(attempts, media)
        with attempt_files(attempts, str(row["at"]), sources):
            for count, (number, file) in enumerate(zip(clips, files, strict=True), start=1):
                if isinstance(file.decoded, ClipFailure):  # The node may have lost a mount meanwhile.
                    require_same_media(attempts, local_digests([clips[number]]))
                block.append(pickle.dumps((number, file)))
                size_bytes += len(block[-1])
                if size_bytes >= BLOCK_BYTES or count == len(clips):
                    yield {"ends_task": count == len(clips), "files": pickle.dumps(block), "error": ""}
                    block, size_bytes = [], 0
    except Exception as error:
        yield {"ends_task": True, "files": b"", "error": _problem(error)}


class PredictClips:
    """Predicts decoded clips in an actor with a GPU. Several threads call it at a time."""

    def __init__(self, trained: TrainedNetwork, job: DecodeJob, views: Views, attempts: Any, most_loaders: int) -> None:
        usable_gpus("device cuda")
        node = this_node()
        gpus = math.ceil(node["GPU"])
        loaders = max(1, min(most_loaders, int(node.get("CPU", 0.0) // gpus)))
        self.model = LoadedModel(trained, device="cuda", loaders=loaders, sharers=gpus)
        self.job, self.views, self.attempts = job, views, attempts
        self._repeating = threading.Lock()
        self._warnings, self._relay = SimpleQueue[str](), ExitStack()
        self._relay.enter_context(
            handle_log(lambda record: self._warnings.put(record.getMessage()), level=logging.WARNING)
        )
        cv2.setNumThreads(1)  # Ray assigns the cores.

    def __call__(self, row: Row) -> Row:
        """Return the rows of a block's clips and the warnings since the last call, or an error."""
        result = {"ends_task": row["ends_task"], "rows": b"", "warnings": "", "error": row["error"]}
        if row["error"]:
            return result
        try:
            numbers, files = zip(*map(pickle.loads, pickle.loads(row["files"])), strict=True)
            name, sources = str(numbers[-1]), [file.source for file in files]
            # The blocks of a dead actor are repeated one at a time, so that only the cause uses up its attempts.
            alone = self._repeating if ray.get(self.attempts.count.remote(name)) else nullcontext()
            with alone, attempt_files(self.attempts, name, sources):
                predictions = [*predict_in_batches(files, self.model, self.job, views=self.views, catches=True)]
            table = rows_to_count(predictions, self.model.trained.inputs.by_key, rows=numbers)
        except Exception as error:  # Such as an encoder that this machine lacks.
            return {**result, "error": f"{_problem(error)} (on {node_name()})"}
        return {**result, "rows": to_bytes(table), "warnings": "\n".join(self._take_warnings())}

    def _take_warnings(self) -> Iterator[str]:
        while True:
            try:
                yield self._warnings.get_nowait()
            except Empty:
                return
