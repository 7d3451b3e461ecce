"""Writes the shards of a job on a Ray cluster. Resuming and the stored bytes depend on the plan, not on Ray.

Each CPU writes one shard at a time. The shards of one remote video are one row, so that one task downloads it; if its
worker dies, the next worker keeps the shards that are finished. A task yields each shard when it is written.

If a model computes the flow, and the cluster has GPUs or can add some, there are two steps, so that GPU machines only
do the work that needs a GPU:

    shard -> [CPUs: frames, log-mel, audio] -> [GPUs: flow of the same clips] -> result

Each step finishes the shard in the dataset directory. So both can be killed at any moment, and a job that runs again
sends a shard only through the step that it lacks. The second step decodes the videos again, because flow is computed
before frames are compressed, and uncompressed frames are too large to store.
"""

import json
from collections.abc import Generator, Iterable, Iterator
from contextlib import closing
from dataclasses import asdict, dataclass, replace
from itertools import chain
from typing import Any, Literal

import pyarrow as pa
import ray
from ray.data import TaskPoolStrategy

from gblend.errors import GblendError
from gblend.pipelines.decoding.subprocess_client import shared_decoder
from gblend.pipelines.media.digests import Digest
from gblend.pipelines.node_expectations import (
    expect_file,
    expect_job,
    expect_media_store,
    expect_packages,
)
from gblend.pipelines.ray_rows import (
    WorkerError,
    actor_pool,
    attempt_row,
    count_attempts,
    count_cpus,
    count_gpus,
    cpu_nodes_only,
    forget_attempts,
    make_rows,
    require_same_media,
    take_results,
    warn_of_held_gpus,
)
from gblend.pipelines.settings import PreprocessConfig
from gblend.pipelines.shards.finished_shards import FinishedShard
from gblend.pipelines.shards.plan import ShardCopy
from gblend.pipelines.shards.shard_task import (
    DECODERS_PER_GPU,
    ShardError,
    ShardTask,
    group_tasks,
    hold_source,
    write_task,
)
from gblend.process.machine_limits import can_add_nodes, cpu_limit
from gblend.process.node_check import checked_actor, checked_task
from gblend.schemas.features import FeatureSpec
from gblend.schemas.layout import DONE_FILE, ShardDone
from gblend.schemas.tables import AUDIO_URI, pc
from gblend.storage.files import Store
from gblend.storage.outputs import claim_of

Row = dict[str, Any]


@dataclass(frozen=True, kw_only=True, slots=True)
class RayEngine:
    """Writes shards on the Ray cluster that this process is connected to."""

    features: FeatureSpec

    @property
    def cpu_features(self) -> FeatureSpec:
        """The features that CPUs compute, which may be none."""
        others = tuple(name for name in self.features.modalities if name != "flow")
        return replace(self.features, modalities=others) if self._gpus() else self.features

    def count_cores(self, work_s: float) -> int:
        """As `gblend.pipelines.ray_rows.count_cpus`."""
        return count_cpus(work_s)

    def write(
        self, tasks: Iterable[ShardTask], config: PreprocessConfig, *, work_s: float
    ) -> Generator[FinishedShard, None, None]:
        """Run `write_task` for every shard and yield each finished shard.

        Closing the generator ends the tasks.
        """
        remaining = iter(tasks)
        claim = claim_of(config.out)
        has_paths = config.media.is_local
        if (first := next(remaining, None)) is None:
            return
        groups = group_tasks(chain([first], remaining))
        rows = [_to_row(source, group, with_digests=has_paths) for source, group in groups]
        expected = expect_job() + expect_media_store(next(map(config.media.entry, first.digests), None))
        with_flow = expected
        if self.features.wants_gpu:
            weights = expect_file(config.features.flow.raft_weights, role="the weights")
            with_flow = [*expected, *expect_packages(["torchvision"]), *weights]
        most = max(1, min(count_cpus(work_s), len(rows)))  # Ray would warn of more tasks than rows.
        gpus = self._gpus()
        if self.features.wants_gpu and not gpus:
            warn_of_held_gpus()
        cpu_features = self.cpu_features
        selector = cpu_nodes_only()
        # Ray Data asks for machines for all steps together, so its own requests cannot have the selector of one step.
        shards = make_rows(rows, label_selector=None if gpus else selector)
        shards.context.target_max_block_size = 1  # Otherwise a task would collect its results until it ends.
        steps: list[tuple[Literal["CPU", "GPU"], Any]] = []
        if not gpus or cpu_features.modalities:
            steps.append(("CPU", attempts := count_attempts()))
            shards = shards.flat_map(
                checked_task(
                    write_first if gpus else write_shard,
                    config=replace(config, features=cpu_features),
                    attempts=attempts,
                    claim=claim,
                    expectations=expected if gpus else with_flow,
                ),
                compute=TaskPoolStrategy(size=most if can_add_nodes() or cpu_limit() else None),
                label_selector=selector,
            )
        if gpus:
            steps.append(("GPU", attempts := count_attempts()))
            shards = shards.flat_map(
                checked_actor(AddFlow, config, attempts, claim, expectations=with_flow),
                compute=actor_pool(DECODERS_PER_GPU * count_gpus(), most=DECODERS_PER_GPU * gpus),
                num_gpus=1 / DECODERS_PER_GPU,
                num_cpus=0,  # Otherwise a small machine would have no CPU left for the first step.
            )
        try:
            with closing(take_results(shards, steps=steps, cpu_selector=selector)) as results:
                for row in results:
                    if row["error"] is not None:
                        raise ShardError(row["error"])
                    yield FinishedShard(
                        name=row["name"], done=ShardDone.loads(row["done"]), ledger=from_bytes(row["ledger"])
                    )
        except WorkerError as error:
            raise ShardError(f"workers died or failed, finished shards are kept: {error}") from error

    def _gpus(self) -> int:
        """Return the number of GPUs for flow that the cluster has or can add."""
        return count_gpus(can_be_added=True) if self.features.wants_gpu else 0


def _to_row(source: str, tasks: Iterable[ShardTask], *, with_digests: bool) -> Row:
    shards = [
        {
            "name": task.name,
            "rows": to_bytes(task.rows),
            "in_dataset": task.in_dataset,
            "restores": list(task.restores),
            "wrong_color_rows": list(task.wrong_color_rows),
            "copy": json.dumps(task.copy and asdict(task.copy)),
            "digests": json.dumps(_own_digests(task) if with_digests else {}),
        }
        for task in tasks
    ]
    return {"source": source, "tasks": to_bytes(pa.Table.from_pylist(shards))}


def _own_digests(task: ShardTask) -> dict[str, str]:
    uris = (uri for name in ("uri", AUDIO_URI) if name in task.rows.column_names for uri in task.rows[name].to_pylist())
    return {uri: str(task.digests[uri]) for uri in uris if uri in task.digests}


def write_shard(row: Row, config: PreprocessConfig, attempts: Any, claim: str | None) -> Iterator[Row]:
    """Run `write_task` for the shards of a row in a Ray task, which has this name on Ray's dashboard.

    Every shard yields a result, also after an error: if Ray repeats the task, Ray skips as many results as it has
    received already.
    """
    shared_decoder().use_gpus(ray.get_gpu_ids())  # Ray hides no GPU from a task that has none.
    error: str | None = row.get("error")
    with hold_source(row["source"], config):
        for values in from_bytes(row["tasks"]).to_pylist():
            digests = {uri: Digest.parse(text) for uri, text in json.loads(values["digests"]).items()}
            copy = ShardCopy(**stored) if (stored := json.loads(values["copy"])) else None
            task = ShardTask(**{**values, "rows": from_bytes(values["rows"]), "digests": digests, "copy": copy})
            result = {"name": task.name, "ledger": b"", "done": ""}
            if error is None:
                try:
                    require_same_media(attempts, {config.media: task.digests})
                    with attempt_row(attempts, task.name, claim=claim):
                        shard = write_task(task, config)
                        if shard.done.failed:
                            _require_media_still_there(task, config, attempts)
                except ShardError as failure:
                    error = str(failure)
                except (GblendError, OSError) as failure:
                    error = f"shard {task.name} could not be written: {failure}"
                else:
                    result |= {"ledger": to_bytes(shard.ledger), "done": shard.done.dumps()}
                    if row["source"]:  # A death at a later shard repeats the row, and must not count against this one.
                        forget_attempts(attempts, task.name)
            yield {**result, "error": error}


def _require_media_still_there(task: ShardTask, config: PreprocessConfig, attempts: Any) -> None:
    """Withdraw a new shard if this node has lost its media meanwhile. The next job would keep its failed clips."""
    try:
        require_same_media(attempts, {config.media: task.digests})
    except GblendError:
        if not task.in_dataset:  # Otherwise it was finished before.
            Store(config.out).remove(f"{task.name}/{DONE_FILE}")
        raise


def write_first(row: Row, config: PreprocessConfig, attempts: Any, claim: str | None) -> Iterator[Row]:
    """Write the part of the shards of a row that needs no GPU, and pass the row on."""
    tasks = from_bytes(row["tasks"])
    # The clips that a copy makes again need their flow at once, because the other clips bring theirs along.
    own = to_bytes(tasks.filter(pc.equal(tasks["copy"], json.dumps(None))))
    errors = [result["error"] for result in write_shard({**row, "tasks": own}, config, attempts, claim)]
    yield {**row, "error": errors[-1] if errors else None}


class AddFlow:
    """Adds flow to shards. An actor keeps its decoder, which has loaded the model."""

    def __init__(self, config: PreprocessConfig, attempts: Any, claim: str | None) -> None:
        self.config, self.attempts, self.claim = config, attempts, claim

    def __call__(self, row: Row) -> Iterator[Row]:
        """Add flow to a shard. If a clip fails now, the whole shard is written again, as it would be in one step."""
        yield from write_shard(row, self.config, self.attempts, self.claim)


def to_bytes(table: pa.Table) -> bytes:
    """Serialise a table as an Arrow IPC stream, to send it to another process.

    It is compressed, because the rows of all shards of a job wait in memory.
    """
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, table.schema, options=pa.ipc.IpcWriteOptions(compression="zstd")) as writer:
        writer.write_table(table)
    return sink.getvalue().to_pybytes()


def from_bytes(data: bytes) -> pa.Table:
    """Read the result of `to_bytes`."""
    return pa.ipc.open_stream(data).read_all()
