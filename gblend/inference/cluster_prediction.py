"""Predict on the GPUs of a cluster with Ray Data, while all its CPUs decode.

    some clips of a part -> [tasks on CPUs: packets and log-mel] -> [an actor on each GPU: rows] -> the driver

Packets of H.264 are a sixtieth of their windows, so loader processes beside each GPU cut those. Ray Data pauses the
tasks while too many packets wait in its object store, and repeats what a lost node held. The driver gets the rows, of
which it writes each part as soon as that is complete. So a node that Ray has given up can write nothing.

The tasks also use the free cores of the GPU nodes, whatever their labels: a cluster may have no others.
"""

import logging
import math
import pickle
from collections import defaultdict
from collections.abc import Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing
from queue import Empty, SimpleQueue
from typing import Any

import cv2
import numpy as np
import pyarrow as pa
import ray
from ray.data import TaskPoolStrategy

from gblend.data.choose_window import Views
from gblend.errors import GblendError, JobError
from gblend.inference.batch_prediction import predict_in_batches
from gblend.inference.clip_keys import Clip, local_digests
from gblend.inference.file_decoding import FileDecoder
from gblend.inference.file_reading import by_file, read_file
from gblend.inference.loaded_model import LoadedModel
from gblend.inference.prediction_files import prediction_table
from gblend.pipelines.decoding.clip_types import ClipFailure, DecodeJob
from gblend.pipelines.decoding.subprocess_client import shared_decoder
from gblend.pipelines.node_expectations import expect_job, expect_media_store
from gblend.pipelines.ray_rows import (
    attempt_row,
    concurrent_actors,
    count_attempts,
    count_cpus,
    make_rows,
    require_same_media,
    take_results,
)
from gblend.pipelines.ray_writer import from_bytes, to_bytes
from gblend.process.logs import handle_log
from gblend.process.machine_limits import can_add_nodes, cpu_limit
from gblend.process.node_check import checked_actor, checked_task, node_name
from gblend.runs.trained_network import TrainedNetwork
from gblend.workers.embed_workers import find_gpu_places
from gblend.workers.gpu_choice import MAX_LOADERS
from gblend.workers.placement import Resources
from gblend.workers.resources import this_node
from gblend.workers.task_expectations import expect_prediction

logger = logging.getLogger(__name__)

Row = dict[str, Any]

CLIPS_PER_TASK, BLOCK_BYTES = 32, 32 * 2**20
"""Most clips of a task, and the size from which it sends those that it has decoded. Parts grow with the job."""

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
    tasks = [task for at, clips in enumerate(parts) for task in _tasks_of(at, clips)]
    gpus = find_gpu_places({"GPU": 1.0}, accelerator_type, most=len(tasks), is_required=True)
    cpus = count_cpus(CLIP_S * sum(map(len, parts)))
    reserved = cpus_of_actor(gpus.nodes, cpus=cpus)
    most_tasks = max(1, min(cpus - reserved * gpus.now, len(tasks)))
    entry, of_job = next(iter(parts[0].values())).source.entry, expect_job()
    for_tasks, for_actors = [*of_job, *expect_media_store(entry)], [*of_job, *expect_prediction(trained, None)]
    decoding, predicting = count_attempts(), count_attempts()
    reader, most_loaders = FileDecoder.of(trained, job, views), max(1, reserved) if cpu_limit() else MAX_LOADERS
    rows = make_rows(tasks, limits_memory=True)
    rows.context.target_max_block_size = 1  # Otherwise a task would collect its results until it ends.
    rows = rows.flat_map(
        checked_task(decode_clips, reader=reader, attempts=decoding, expectations=for_tasks),
        compute=TaskPoolStrategy(size=most_tasks if can_add_nodes() or cpu_limit() else None),
    ).flat_map(
        checked_actor(PredictClips, trained, job, views, predicting, most_loaders, expectations=for_actors),
        **concurrent_actors(gpus.now, most=gpus.most, calls=CALLS_PER_ACTOR),
        num_gpus=1,
        num_cpus=reserved,
        resources=gpus.of_type,
    )
    with closing(take_results(rows, steps=[("CPU", decoding), ("GPU", predicting)])) as results:
        yield from _complete_parts(results, [*map(len, parts)])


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


def _tasks_of(part: int, clips: Mapping[int, Clip]) -> Iterator[Row]:
    for rows in np.array_split([*clips], math.ceil(len(clips) / CLIPS_PER_TASK)):
        yield {"part": part, "first": int(rows[0]), "clips": pickle.dumps({row: clips[row] for row in rows.tolist()})}


def _complete_parts(results: Iterable[Row], sizes: Sequence[int]) -> Iterator[tuple[int, pa.Table]]:
    """Join the rows of each part in their order. A task that Ray has repeated may have sent some of them twice."""
    pieces, unfinished, warned = defaultdict[int, list[pa.Table]](list), {*range(len(sizes))}, set[str]()
    for result in results:
        if result["error"]:
            raise JobError(f"clips could not be predicted: {result['error']}")
        for line in result["warnings"].splitlines():
            if line not in warned:
                warned.add(line)
                logger.warning(line)
        if (part := result["part"]) not in unfinished:
            continue
        pieces[part].append(from_bytes(result["rows"]))
        table = pa.concat_tables(pieces[part])
        _, firsts = np.unique(table["row"].to_numpy(), return_index=True)
        if len(firsts) == sizes[part]:
            unfinished.remove(part)
            del pieces[part]
            yield part, table.take(firsts)
    if unfinished:
        raise JobError(f"lost workers have cost clips of {len(unfinished)} parts; the same command continues")


def _problem(error: Exception) -> str:
    return str(error) if isinstance(error, ValueError | GblendError) else f"{type(error).__name__}: {error}"


def decode_clips(row: Row, reader: FileDecoder, attempts: Any) -> Iterator[Row]:
    """Decode some clips in a Ray task, which has this name on Ray's dashboard. Yield them in blocks, or an error."""
    clips: dict[int, Clip] = pickle.loads(row["clips"])
    media, name = local_digests(clips.values()), str(row["first"])
    groups = by_file(clip.source for clip in clips.values())
    files = (file for sources in groups for file in read_file(sources, reader, shared_decoder()))
    block, size_bytes = list[bytes](), 0
    try:
        require_same_media(attempts, media)
        with attempt_row(attempts, name):
            for count, (number, file) in enumerate(zip(clips, files, strict=True), start=1):
                if isinstance(file.decoded, ClipFailure):  # The node may have lost a mount meanwhile.
                    require_same_media(attempts, local_digests([clips[number]]))
                block.append(pickle.dumps((number, file)))
                size_bytes += len(block[-1])
                if size_bytes >= BLOCK_BYTES or count == len(clips):
                    yield {"part": row["part"], "last": number, "files": pickle.dumps(block), "error": ""}
                    block, size_bytes = [], 0
        # Ray also repeats a finished task, if the node that holds its blocks is lost.
        ray.get(attempts.forget.remote(name))
    except Exception as error:
        yield {"part": row["part"], "last": -1, "files": b"", "error": _problem(error)}


class PredictClips:
    """Predicts decoded clips in an actor with a GPU. Several threads call it at a time."""

    def __init__(self, trained: TrainedNetwork, job: DecodeJob, views: Views, attempts: Any, most_loaders: int) -> None:
        node = this_node()
        gpus = math.ceil(node["GPU"])
        loaders = max(1, min(most_loaders, int(node.get("CPU", 0.0) // gpus)))
        self.model = LoadedModel(trained, device="cuda", loaders=loaders, sharers=gpus)
        self.job, self.views, self.attempts = job, views, attempts
        self._warnings, self._relay = SimpleQueue[str](), ExitStack()
        self._relay.enter_context(
            handle_log(lambda record: self._warnings.put(record.getMessage()), level=logging.WARNING)
        )
        cv2.setNumThreads(1)  # Ray assigns the cores.

    def __call__(self, row: Row) -> Row:
        """Return the rows of a block's clips and the warnings since the last call, or an error."""
        result = {"part": row["part"], "rows": b"", "warnings": "", "error": row["error"]}
        if row["error"]:
            return result
        try:
            numbers, files = zip(*map(pickle.loads, pickle.loads(row["files"])), strict=True)
            with attempt_row(self.attempts, str(row["last"])):
                predictions = [*predict_in_batches(files, self.model, self.job, views=self.views, catches=True)]
            table = prediction_table(predictions, self.model.trained.inputs.by_key, rows=numbers)
        except Exception as error:  # Such as an encoder that this machine lacks.
            return {**result, "error": f"{_problem(error)} (on {node_name()})"}
        return {**result, "rows": to_bytes(table), "warnings": "\n".join(self._take_warnings())}

    def _take_warnings(self) -> Iterator[str]:
        while True:
            try:
                yield self._warnings.get_nowait()
            except Empty:
                return
