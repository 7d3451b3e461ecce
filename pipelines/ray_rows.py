"""Runs a step for every row of a job on a Ray cluster, with Ray Data: a task for each row.

Ray Data decides where and when a row is processed, retries the rows of a lost worker or node, and shows the job on
Ray's dashboard. Only small rows travel: names of shards, ledgers and ``done.json``. Decoded clips go through the
dataset directory, so that no clip has to wait in Ray's object store.

An autoscaler starts machines for tasks that wait. These settings keep it from starting the wrong machines:

- `ray.data.from_items` makes the input here. `ray.data.from_arrow` would start a task for every row to read its schema.
- On a cluster that can grow, as many tasks wait as the work is worth (`count_cpus`). By default, Ray Data has one task
  wait for the first machine, and doubles the cluster after the first rows are finished.
- Ray prefers machines without GPUs for tasks that need none, but when it can add no more of them, it starts GPU
  machines. So no more tasks wait than the other machines have CPUs for. And if GPU machines have the label
  ``gblend-gpu: "yes"``, such tasks never run there (`NOT_ON_GPU_NODES`). On Kubernetes, only the label helps, because
  KubeRay does not tell a job how many machines it can add.
- Ray Data asks for no spare machine (`request_no_spare_nodes`).
"""

import logging
import math
import os
import threading
from collections.abc import Collection, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cache
from typing import Any, Literal, cast

import ray
import ray.data
from ray.data import ActorPoolStrategy
from ray.exceptions import RayError
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from gblend.errors import InputError, JobError
from gblend.pipelines.media.digests import Digest
from gblend.pipelines.media.root import MediaRoot
from gblend.pipelines.node_expectations import COPY
from gblend.pipelines.row_attempts import Attempts
from gblend.pipelines.row_turns import Turns
from gblend.process.durations import LINE_EVERY_S
from gblend.process.logs import PROGRESS
from gblend.process.machine_limits import GPU_LABEL, can_add_nodes, read_node_limits, within_cpu_limit
from gblend.process.node_check import MISMATCH, mismatch_text, node_name
from gblend.process.reservation import own_reservation
from gblend.ray_internals.data import concurrency_options, request_cpu_nodes, request_no_spare_nodes, reserve_nothing
from gblend.storage.files import writing_as
from gblend.storage.outputs import new_owner, revoke

logger = logging.getLogger(PROGRESS)

FIRST_LINE_S = 10.0
"""A wait for resources is reported after this time. Workers on an idle cluster start sooner."""

MAX_ATTEMPTS = 4
"""Most attempts at a row.
If its worker dies, Ray Data retries a row for ever, even if the row is the cause."""

WORTH_A_CPU_S = 600.0
"""Seconds of work that justify one more CPU on a cluster.
A new machine takes minutes to start."""

NOT_ON_GPU_NODES = {GPU_LABEL: "!yes"}
"""Selects all nodes except those with this label. Nodes without any label are selected, too."""


class WorkerError(RayError):
    """Workers of the cluster failed, although nothing is known to be wrong with a row. The text is one line."""


class DeadlyRowError(JobError):
    """The workers of a row have died too often."""


def count_attempts() -> Any:
    """Start an actor with `Attempts`, for `attempt_row`. If it is killed, it starts again and counts from 0."""
    return _start_beside_driver(Attempts)


def take_turns() -> Any:
    """Start an actor with `Turns`."""
    return _start_beside_driver(Turns, max_concurrency=10**6)  # Waiting tasks must never keep the driver's call out.


def _start_beside_driver(kind: type, **options: Any) -> Any:
    here = NodeAffinitySchedulingStrategy(ray.get_runtime_context().get_node_id(), soft=False)
    actor: Any = ray.remote(kind)
    return actor.options(num_cpus=0, max_restarts=-1, max_task_retries=-1, scheduling_strategy=here, **options).remote()


@contextmanager
def attempt_row(attempts: Any, name: str, *, claim: str | None = None) -> Iterator[None]:
    """Work on a row during a ``with`` block.

    Earlier attempts at the row can no longer write to the claimed output. A step returns errors, also `DeadlyRowError`,
    as values in the row. Ray would turn an exception into a traceback of several processes.
    """
    with new_owner(claim) as owner:
        begun, earlier = cast(Any, ray.get(attempts.begin.remote(name, owner)))
        if begun > MAX_ATTEMPTS:
            raise DeadlyRowError(f"its worker died {MAX_ATTEMPTS} times, probably for lack of memory")
        # A node that comes back has seconds until it ends itself, in which it must not oust its successor.
        if earlier and not _is_node_alive():
            raise JobError(f"Ray has given up {node_name()}")
        for each in earlier:
            revoke(each)
        with writing_as(owner):
            yield


def forget_attempts(attempts: Any, name: str) -> None:
    """Let `attempt_row` count the attempts at a row from 0 again."""
    ray.get(attempts.forget.remote(name))


def _is_node_alive() -> bool:
    node_id = ray.get_runtime_context().get_node_id()
    return any(node["Alive"] for node in ray.nodes() if node["NodeID"] == node_id)


def require_same_media(attempts: Any, media: Mapping[MediaRoot, Mapping[str, Digest]]) -> None:
    """Raise `InputError` unless this node has the local files of a row. ``media`` has their digests by root and path.

    A step calls this before the row, and again if clips have failed, because the node may have lost a mount meanwhile.
    As expectations of the job (`gblend.pipelines.node_expectations`), all files would be opened by every new worker.
    """
    for root, planned in media.items():
        if not planned:
            continue
        # Many rows may share a long file, so none reads it whole.
        here = root.digests(planned, only_samples=True)
        others = [uri for uri, digest in planned.items() if here.get(uri) != digest.of_samples()]
        # A file that has changed for the driver too is no fault of this node.
        for uri, digest in cast(Any, ray.get(attempts.digest.remote(root, others))).items() if others else ():
            if here.get(uri) != digest:
                value = f"checksum {here[uri]}" if uri in here else None
                raise InputError(mismatch_text(f"the media file {root.url}/{uri}", value, str(digest), COPY))


def cpu_nodes_only() -> dict[str, str]:
    """Return the labels that nodes must have for work without GPUs; none if only GPU nodes could do it."""
    limits = read_node_limits()
    can_be_added = can_add_nodes() if limits is None else limits.cpus > 0
    return NOT_ON_GPU_NODES if _has_unlabelled_cpu() or can_be_added else {}


def _has_unlabelled_cpu() -> bool:
    """Whether workers can have a CPU on a node that `NOT_ON_GPU_NODES` selects."""
    nodes = [node for node in ray.nodes() if node["Alive"] and (node.get("Labels") or {}).get(GPU_LABEL) != "yes"]
    return any(own_reservation().left_of(node).get("CPU", 0) >= 1 for node in nodes)


def count_cpus(work_s: float) -> int:
    """Return how many CPUs a job uses: the cluster's CPUs, or more if the work justifies autoscaling."""
    worth = math.ceil(work_s / WORTH_A_CPU_S) if can_add_nodes() else 0
    all_cpus = int(ray.cluster_resources().get("CPU", 0))
    cpus, limits = within_cpu_limit(max(int(_for_workers("CPU")), worth, 1)), read_node_limits()
    if limits is None or not limits.cpus or not limits.gpus:
        return cpus
    if limits.gpus_are_labelled:
        return min(cpus, limits.cpus)
    # Ray does not say which nodes other jobs use. What they use beyond the nodes without GPUs is on the others.
    without_gpus = sum(
        node["Resources"].get("CPU", 0) for node in ray.nodes() if node["Alive"] and not node["Resources"].get("GPU")
    )
    used = min(all_cpus - int(ray.available_resources().get("CPU", 0)), int(without_gpus))
    return max(1, min(cpus, limits.cpus - used))


def count_gpus(*, can_be_added: bool = False) -> int:
    """Return the number of GPUs of the cluster; with ``can_be_added``, the autoscaler's limit if that is higher."""
    limits = read_node_limits() if can_be_added else None
    return max(int(_for_workers("GPU")), 0 if limits is None else limits.gpus)


def warn_of_held_gpus() -> None:
    """Warn if the entrypoint holds GPUs, in a job that has found none for its workers and goes on without."""
    if "GPU" in own_reservation().amounts:
        logger.warning(f"warning: the workers have no GPU, so they use CPUs{own_reservation().remark}; reserve less")


def _for_workers(resource: str) -> float:
    return own_reservation().left_in(ray.cluster_resources(), resource)


def actor_pool(places: int, *, most: int) -> ActorPoolStrategy:
    """Return a pool of actors that grows with the cluster.

    ``places`` is the number of actors that fit now.
    """
    _skip_restart_warning()
    most = within_cpu_limit(most)
    # With fewer tasks for each actor, Ray Data would never add one.
    initial = max(1, min(places, most))
    return ActorPoolStrategy(min_size=1, initial_size=initial, max_size=max(1, most), max_tasks_in_flight_per_actor=2)


def concurrent_actors(places: int, *, most: int, calls: int) -> dict[str, Any]:
    """Return the options of a step for an `actor_pool` whose actors take several calls at a time.

    It keeps its first actors. Ray Data would end those that have half of their calls free, even with a busy GPU.
    """
    usual, (of_pool, of_step) = actor_pool(places, most=most), concurrency_options(calls)
    sizes: dict[str, Any] = {"min_size": usual.initial_size, "max_size": usual.max_size}
    return {"compute": ActorPoolStrategy(**sizes, max_tasks_in_flight_per_actor=2 * calls, **of_pool), **of_step}


class _Unused:
    """An actor that is killed before it starts."""

    def __init__(self, _: object) -> None: ...


@cache
def _skip_restart_warning() -> None:
    """Work around https://github.com/ray-project/ray/issues/53727 in Ray 2.60 and 2.61.

    Ray Data passes object references to the constructors of all its actors, and keeps them alive. Ray's C++ core still
    prints an error that their restart may fail, once in a process. So cause that line now, while nobody sees it.
    """
    actor, argument, stderr = ray.remote(_Unused).options(num_cpus=0, max_restarts=1), ray.put(None), os.dup(2)
    try:
        with open(os.devnull, "w") as nowhere:
            os.dup2(nowhere.fileno(), 2)
            handle: Any = actor.remote(argument)
    finally:
        os.dup2(stderr, 2)
        os.close(stderr)
    ray.kill(handle)


def make_rows(
    rows: Iterable[dict[str, Any]], *, label_selector: dict[str, str] | None = None, limits_memory: bool = False
) -> ray.data.Dataset:
    """Return a Ray dataset with a block for each row, so that each row becomes a task.

    Tasks start in this order. ``label_selector`` is for a dataset without steps on GPUs; give it to each step, too.
    ``limits_memory`` is for steps with large results, which must pause while the next step is behind.
    """
    items = list(rows)
    dataset = ray.data.from_items(items, override_num_blocks=max(1, len(items)))
    context = dataset.context
    context.enable_progress_bars = context.print_on_execution_start = False
    context.execution_no_progress_timeout_s = -1  # A row may take an hour. What hangs is ended clip by clip.
    context.memory_usage_poll_interval_s = None
    request_no_spare_nodes(context)
    if not limits_memory:
        # It would limit the tasks to the CPUs that are there, or to a share of them if another job uses Ray Data.
        reserve_nothing(context)
    if label_selector:
        request_cpu_nodes(context, label_selector)
    return dataset


def take_results(
    dataset: ray.data.Dataset,
    *,
    steps: Sequence[tuple[Literal["CPU", "GPU"], Any]] = (),
    gpu_type: Collection[str] = (),
    cpu_selector: Mapping[str, str] | None = None,
) -> Generator[dict[str, Any], None, None]:
    """Run the steps of a Ray dataset and yield each finished row.

    Closing the generator ends the tasks. ``steps`` has the resource and the `count_attempts` of each step. The log says
    for which resource the job waits. ``gpu_type`` has the resource of the type of GPU, if the steps ask for one.
    ``cpu_selector`` is the label selector of the step on CPUs. A node that fails its check is an `InputError`.
    """
    for resource, _ in steps:
        if resource in own_reservation().amounts and _for_workers(resource) < 1 and not can_add_nodes():
            raise InputError(
                f"a worker needs 1 {resource}, and the cluster has {_for_workers(resource):g} for workers"
                f"{own_reservation().remark}; reserve less, or add a node"
            )
    batches: Any = iter(dataset.iter_batches(batch_size=None, batch_format="pyarrow", prefetch_batches=0))
    done = threading.Event()
    threading.Thread(target=_report_waits, args=(steps, done, gpu_type, cpu_selector), daemon=True).start()
    try:
        for table in batches:
            for row in table.to_pylist():
                if row.get(MISMATCH):
                    raise InputError(row[MISMATCH])
                yield row
    except RayError as error:
        raise WorkerError(f"{type(error).__name__}: {' '.join(str(error).split())[-500:]}") from error
    finally:
        done.set()
        batches.close()


def _report_waits(
    steps: Sequence[tuple[str, Any]],
    done: threading.Event,
    gpu_type: Collection[str] = (),
    cpu_selector: Mapping[str, str] | None = None,
) -> None:
    """Log now and then which resource a step waits for, because Ray waits for ever, and without a message."""
    wait_s = FIRST_LINE_S if _for_workers("CPU") else 0.0
    while not done.wait(wait_s):
        wait_s = LINE_EVERY_S
        for resource, attempts in steps:
            total = _for_workers(resource)
            free = ray.available_resources().get(resource, 0)
            remedy = "nodes may be starting" if can_add_nodes() else "add a node with `ray start --address`"
            if resource == "GPU" and (lack := _lack_of_type(gpu_type)):
                logger.warning(f"{lack}; check --accelerator-type, or {remedy}")
            elif resource == "CPU" and cpu_selector and not _has_unlabelled_cpu():
                if can_add_nodes() and read_node_limits() is None:
                    remedy += ", or the cluster needs a worker group without that label, as in rayjob-predict.yaml"
                logger.warning(
                    f"waiting for a CPU on a node without the label {GPU_LABEL}: the cluster has none; {remedy}"
                    f"{own_reservation().remark}"
                )
            elif not total:
                logger.warning(f"waiting for a {resource}: the cluster has none; {remedy}{own_reservation().remark}")
            elif ray.get(attempts.has_begun.remote()):
                continue
            else:
                logger.info(
                    f"waiting for workers: they are starting, or other jobs use the {resource}s ({free:g} of {total:g} "
                    f"are free){own_reservation().remark}"
                )
            break


def _lack_of_type(gpu_type: Collection[str]) -> str | None:
    """Name the awaited type of GPU and the present ones, if no node has it. Ray's resources are ``PREFIX:TYPE``."""
    resources = ray.cluster_resources()
    for awaited in gpu_type:
        if awaited not in resources:
            prefix, _, name = awaited.partition(":")
            present = sorted(each.partition(":")[2] for each in resources if each.startswith(f"{prefix}:"))
            return f"waiting for a GPU of type {name}: the cluster has {', '.join(present) or 'none with a type'}"
    return None
