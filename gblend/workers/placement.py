"""How many workers fit on the nodes of a cluster: arithmetic that needs no cluster."""

import math
from collections.abc import Iterable, Mapping, Sequence

import torch

from gblend.config import ComputeConfig
from gblend.errors import InputError
from gblend.process.machine_limits import NodeTypes, count_cores, free_memory_bytes
from gblend.runs.plan import Plan
from gblend.storage.shard_cache import GIB
from gblend.storage.shared_memory import FREE_SHARE

MIN_LOGGED_BYTES = 2**27
"""The memory for clips is logged if it is at least this large."""

ACCELERATOR, ACCELERATOR_AMOUNT = "accelerator_type:", 0.001
"""Prefix of the resource that Ray gives a node for its type of GPU, and the amount that a worker requests."""

DRIVER_NODE = "gblend:driver"
"""Key that marks the resources of the driver's node. Ray Train puts the controller of a run there, head or not."""

GROUP_DRIVER_BYTES = 940_000_000
"""Memory that a run of several workers takes on the driver's node, as measured with Ray 2.61: the controller of Ray
Train with its helpers, the group's relay, and in a search Tune's process."""

Resources = Mapping[str, float]
"""Amounts by Ray's names, such as ``CPU`` and ``GPU``."""


def this_machine() -> dict[str, float]:
    """Return the resources of this machine: ``CPU``, ``GPU``, and ``memory`` in bytes."""
    return {"CPU": float(count_cores()), "GPU": float(torch.cuda.device_count()), "memory": float(free_memory_bytes())}


def resources_of(compute: ComputeConfig) -> dict[str, float]:
    """Return the resources of one worker.

    >>> resources_of(ComputeConfig(cpus_per_worker=2.0))
    {'CPU': 2.0}
    """
    gpus = {"GPU": compute.gpus_per_worker} if compute.gpus_per_worker > 0 else {}
    return {"CPU": compute.cpus_per_worker, **gpus, **accelerator_of(compute)}


def accelerator_of(compute: ComputeConfig) -> dict[str, float]:
    """Return the resource that keeps a worker on nodes with its type of GPU, if it asks for one."""
    return {f"{ACCELERATOR}{compute.accelerator_type}": ACCELERATOR_AMOUNT} if compute.accelerator_type else {}


def require_accelerator(nodes: Iterable[Resources], compute: ComputeConfig) -> None:
    """Raise `InputError` if no node has the type of GPU that the workers ask for."""
    types = {name.removeprefix(ACCELERATOR) for node in nodes for name in node if name.startswith(ACCELERATOR)}
    if compute.accelerator_type and compute.accelerator_type not in types:
        remedy = f"use one of {', '.join(sorted(types))}" if types else "there is none with a type, so leave it out"
        raise InputError(
            f"--accelerator-type {compute.accelerator_type}: no node of a Ray cluster has this type of GPU; {remedy}"
        )


def count_fitting_workers(nodes: Iterable[Resources], worker: Resources) -> int:
    """Return the number of workers that fit on empty nodes.

    >>> count_fitting_workers([{"CPU": 4.0, "GPU": 1.0}, {"CPU": 3.0}], {"CPU": 1.5})
    4
    >>> count_fitting_workers([{"CPU": 9.0, "GPU": 2.0}, {"CPU": 3.0}], {"CPU": 1.0, "GPU": 0.4})
    4
    """
    return sum(
        min(_count_parts(node.get(name, 0.0), amount, whole=name == "GPU") for name, amount in worker.items())
        for node in nodes
    )


def workers_per_gpu(compute: ComputeConfig) -> int:
    """Return how many workers share a GPU.

    No worker uses parts of two GPUs.

    >>> [workers_per_gpu(ComputeConfig(gpus_per_worker=share)) for share in (1.0, 0.5, 0.4)]
    [1, 2, 2]
    """
    return _count_parts(1.0, compute.gpus_per_worker)


def _count_parts(available: float, amount: float, *, whole: bool = False) -> int:
    """Return how many times ``amount`` fits into ``available``.

    With ``whole``, no part spans two units, such as GPUs.
    """
    if whole and amount < 1:
        units, rest = divmod(available, 1.0)
        return int(units) * _count_parts(1.0, amount) + _count_parts(rest, amount)
    # The small addend makes up for rounding: 1 CPU has room for 10 workers of 0.1 CPU, not 9.
    return math.floor(available / amount + 1e-6)


def driver_bytes_of(compute: ComputeConfig) -> int:
    """Return the memory of the processes that Ray starts for a run, beside its workers."""
    return GROUP_DRIVER_BYTES if compute.world_size > 1 else 0


def fitting_runs(
    nodes: Iterable[Resources], compute: ComputeConfig, *, memory_bytes: int, driver_bytes: int = 0
) -> int:
    """Return the number of runs that can train at the same time, at least one, because the memory is an estimate.

    ``nodes`` are the free resources of every node, with ``memory`` in bytes. Each worker needs ``memory_bytes``, and
    each run ``driver_bytes`` on the driver's node.

    >>> nodes = [{"CPU": 4.0, "memory": 8e9, DRIVER_NODE: 1.0}, {"CPU": 2.0, "memory": 8e9}]
    >>> [fitting_runs(nodes, ComputeConfig(), memory_bytes=size) for size in (0, 3_000_000_000, 9_000_000_000)]
    [6, 4, 1]
    >>> fitting_runs(nodes, ComputeConfig(), memory_bytes=3_000_000_000, driver_bytes=1_000_000_000)
    3
    """
    nodes = list(nodes)
    worker = {**resources_of(compute), **({"memory": float(memory_bytes)} if memory_bytes else {})}

    def fits(runs: int) -> bool:
        left = [
            {**node, "memory": node.get("memory", 0.0) - runs * driver_bytes} if DRIVER_NODE in node else node
            for node in nodes
        ]
        return count_fitting_workers(left, worker) >= runs * compute.world_size

    most = _within_driver(nodes, count_fitting_workers(nodes, worker) // compute.world_size, driver_bytes=driver_bytes)
    return next(filter(fits, range(most, 1, -1)), 1)


def _within_driver(nodes: Iterable[Resources], runs: int, *, driver_bytes: int) -> int:
    """Return a number of runs, or fewer if the driver's node lacks ``driver_bytes`` for each."""
    drivers = (node["memory"] for node in nodes if driver_bytes and DRIVER_NODE in node and "memory" in node)
    return min([runs, *(int(memory // driver_bytes) for memory in drivers)])


def needs_text(*, memory_bytes: int, driver_bytes: int) -> str:
    """Return the memory of a run, for a line that says why it limits the runs at the same time."""
    of_ray = f", and Ray {driver_bytes / 1e9:.1f} GB for each run" if driver_bytes else ""
    return f"each worker needs about {memory_bytes / 1e9:.1f} GB{of_ray}"


def runs_at_once(nodes: Iterable[Resources], compute: ComputeConfig, plans: Sequence[Plan]) -> tuple[int, str | None]:
    """Return how many runs should train at the same time, and a line for the user if memory decides it.

    ``nodes`` are as for `fitting_runs`.
    """
    nodes, pending = list(nodes), sum(plan.pending for plan in plans)
    if compute.parallel_runs is not None:
        return min(pending, compute.parallel_runs), None
    needs = {"memory_bytes": max(plan.memory_bytes for plan in plans), "driver_bytes": driver_bytes_of(compute)}
    nodes = without_clips(nodes, compute, plans)
    count = min(pending, fitting_runs(nodes, compute, **needs))
    if count == min(pending, fitting_runs(nodes, compute, memory_bytes=0)):
        return count, None
    return count, (
        f"memory limits the number of runs at the same time to {count}: {needs_text(**needs)}; "
        "--parallel-runs sets another number"
    )


def runs_on_added_nodes(
    nodes: Sequence[Resources], compute: ComputeConfig, plans: Sequence[Plan], *, wanted: int, gpus: float | None
) -> int:
    """Return how many of ``wanted`` parallel runs to ask an autoscaler for. ``gpus`` is its limit, if that is known.

    None are asked for if the user has set the number of runs, or if memory limits it. Ray reserves no memory for a
    worker, so it would put the further ones on the ``nodes`` whose memory is already used up.
    """
    worker = resources_of(compute)
    memory_bytes = max(plan.memory_bytes for plan in plans)
    with_memory = {**worker, "memory": float(memory_bytes)} if memory_bytes else worker
    in_memory = count_fitting_workers(without_clips(nodes, compute, plans), with_memory)
    if compute.parallel_runs is not None or in_memory < count_fitting_workers(nodes, worker):
        return 0
    wanted = _within_driver(nodes, wanted, driver_bytes=driver_bytes_of(compute))
    if gpus is None or compute.gpus_per_worker == 0:
        return wanted
    return min(wanted, _workers_on_gpus(gpus, compute) // compute.world_size)


def _workers_on_gpus(gpus: float, compute: ComputeConfig) -> int:
    return count_fitting_workers([{"GPU": gpus}], {"GPU": compute.gpus_per_worker})


def require_gpu_limit(gpus: float | None, compute: ComputeConfig) -> None:
    """Raise `InputError` if a run needs more than the ``gpus`` that an autoscaler may provide. None: they are unknown.

    >>> require_gpu_limit(4.0, ComputeConfig(workers=8, gpus_per_worker=1.0))
    Traceback (most recent call last):
    ...
    gblend.errors.InputError: a run needs 8 GPUs, and the autoscaler may grow the cluster to 4; use --gpus 4, or raise
    max_workers of a node type with GPUs in the file of `ray up`
    """
    fewest = compute.min_workers or compute.world_size
    if gpus is None or compute.gpus_per_worker == 0 or _workers_on_gpus(gpus, compute) >= fewest:
        return
    needed = fewest * compute.gpus_per_worker
    remedy = f"use --gpus {gpus:g}" if gpus else "train on CPUs"
    raise InputError(
        f"a run needs {needed:g} GPU{'s' if needed > 1 else ''}, and the autoscaler may grow the cluster to {gpus:g}; "
        f"{remedy}, or raise max_workers of a node type with GPUs in the file of `ray up`"
    )


def count_workers_at_limit(types: NodeTypes, worker: Resources) -> int:
    """Return the most workers for which an autoscaler is sure to find nodes.

    If it may not add all nodes that suit them, the smallest ones count, because it does not prefer the largest.

    >>> small, large = {"CPU": 2.0, "GPU": 1.0}, {"CPU": 6.0, "GPU": 4.0}
    >>> clusters = [NodeTypes(head={}, workers=(small, small, large), max_workers=most) for most in (2, 3)]
    >>> [count_workers_at_limit(types, {"CPU": 2.0, "GPU": 1.0}) for types in clusters]
    [2, 5]
    """
    counts = sorted(filter(None, (count_fitting_workers([node], worker) for node in types.workers)))
    return count_fitting_workers([types.head], worker) + sum(counts[: types.max_workers])


def without_clips(nodes: Iterable[Resources], compute: ComputeConfig, plans: Sequence[Plan]) -> list[Resources]:
    """Return the nodes with their memory reduced by the cached clips, where a worker and all clips fit."""
    needed, worker = max(plan.clips_bytes for plan in plans), resources_of(compute)
    return [
        {**node, "memory": node.get("memory", 0.0) - needed}
        if count_fitting_workers([node], worker) and needed <= _limit_for_clips(node, compute)
        else node
        for node in nodes
    ]


def clips_in_memory_text(nodes: Sequence[Resources], compute: ComputeConfig, plans: Sequence[Plan]) -> str | None:
    """Return a line about the memory for clips, unless it is small or the user wants none."""
    needed = max(plan.clips_bytes for plan in plans)
    if needed < MIN_LOGGED_BYTES or compute.memory_gib == 0:
        return None
    where = "" if len(nodes) == 1 else " on each node"
    smallest = min(_limit_for_clips(node, compute) for node in nodes)
    if needed <= smallest:
        return f"the clips take up to {needed / GIB:.1f} GiB of memory{where}, which all runs share"
    return (
        f"the clips would take {needed / GIB:.1f} GiB of memory{where}, and the limit is {smallest / GIB:.1f}: they "
        "are decoded again in every epoch; --memory-gib and the space in /dev/shm set the limit"
    )


def _limit_for_clips(node: Resources, compute: ComputeConfig) -> float:
    """Return the memory that clips may take on a node.

    For this machine, the node's entry ``clips`` gives the limit.
    """
    usual = FREE_SHARE * node.get("memory", 0.0) if compute.memory_bytes is None else float(compute.memory_bytes)
    return node.get("clips", usual)


def groups_beside(nodes: Iterable[Resources], worker: Resources, *, workers: int) -> int:
    """Return how many more groups fit beside the run's own, each with the same number of workers.

    >>> groups_beside([{"CPU": 8.0}], {"CPU": 1.0}, workers=2)
    3
    """
    return count_fitting_workers(nodes, worker) // workers - 1


def require_torch_ingest(compute: ComputeConfig) -> None:
    """Raise `InputError` if Ray Data reads clips on the CPUs that probe groups need."""
    if compute.ingest == "ray":
        raise InputError(
            "--ingest ray reads clips on all CPUs that training leaves, where --blend.probes spread would place its "
            "groups; use --ingest torch, or --blend.probes shared"
        )


def require_workers(nodes: Iterable[Resources], compute: ComputeConfig) -> None:
    """Raise `InputError` if the smallest allowed number of workers does not fit.

    >>> require_workers([{"CPU": 2.0}], ComputeConfig(workers=3))
    Traceback (most recent call last):
    ...
    gblend.errors.InputError: 3 workers of 1 CPU each do not fit on the cluster, which has room for 2; use fewer
    --workers, less for each of them, or more nodes. If nodes are still joining, try again later.
    """
    nodes, fewest, worker = list(nodes), compute.min_workers or compute.world_size, resources_of(compute)
    require_accelerator(nodes, compute)
    fitting = count_fitting_workers(nodes, worker)
    if fitting < fewest:
        raise InputError(
            f"{fewest} workers of {amounts_text(worker)} each do not fit on the cluster, which has room for {fitting}; "
            "use fewer --workers, less for each of them, or more nodes. If nodes are still joining, try again later."
        )


def readers_each(nodes: Iterable[Resources], compute: ComputeConfig) -> int:
    """Return the number of CPUs that read clips for each worker: an equal share of the CPUs that training leaves.

    >>> readers_each([{"CPU": 8.0}, {"CPU": 4.0}], ComputeConfig(workers=2))
    5
    """
    return max(1, int(_free_cpus(nodes, compute) // compute.world_size))


def require_readers(nodes: Iterable[Resources], compute: ComputeConfig) -> None:
    """Raise `InputError` if training leaves fewer CPUs to read clips than it has workers."""
    nodes = list(nodes)
    free = _free_cpus(nodes, compute)
    if free < compute.world_size:
        raise InputError(
            f"--ingest ray needs at least one free CPU per worker; the cluster has {_cpus(nodes):g} CPUs, and "
            f"{compute.world_size} workers with {compute.cpus_per_worker:g} each leave {max(free, 0.0):g}; add CPU "
            "nodes, use fewer workers, or use --ingest torch"
        )


def idle_gpus(nodes: Iterable[Resources], compute: ComputeConfig) -> str | None:
    """Return a line of advice if training uses only CPUs and there are GPUs.

    >>> idle_gpus([{"CPU": 8.0, "GPU": 4.0}], ComputeConfig())
    'training uses CPUs only, although there are 4 GPUs; to use one for each run, add --gpus 1'
    """
    gpus = int(sum(node.get("GPU", 0.0) for node in nodes))
    if compute.gpus_per_worker > 0 or gpus == 0:
        return None
    found = "there is 1 GPU" if gpus == 1 else f"there are {gpus} GPUs"
    return f"training uses CPUs only, although {found}; to use one for each run, add --gpus 1"


def require_group_beside(nodes: Iterable[Resources], compute: ComputeConfig) -> None:
    """Raise `InputError` if no second group of workers fits beside the run's own."""
    nodes, worker = list(nodes), resources_of(compute)
    if groups_beside(nodes, worker, workers=compute.world_size) < 1:
        raise InputError(
            f"--blend.probes spread needs a group of {compute.world_size} workers beside the run's own, so room for "
            f"{2 * compute.world_size} workers of {amounts_text(worker)}; the cluster has room for "
            f"{count_fitting_workers(nodes, worker)}: use --blend.probes shared, fewer --workers, or more nodes"
        )


def _cpus(nodes: Iterable[Resources]) -> float:
    return sum(node.get("CPU", 0.0) for node in nodes)


def _free_cpus(nodes: Iterable[Resources], compute: ComputeConfig) -> float:
    """Return the number of CPUs that training does not use."""
    return _cpus(nodes) - compute.world_size * compute.cpus_per_worker


def amounts_text(worker: Resources) -> str:
    """Return the resources of a worker for messages.

    >>> amounts_text(resources_of(ComputeConfig(gpus_per_worker=1.0, accelerator_type="L4")))
    '1 CPU and 1 GPU (L4)'
    """
    amounts = (f"{amount:g} {name}" for name, amount in worker.items() if not name.startswith(ACCELERATOR))
    types = (f" ({name.removeprefix(ACCELERATOR)})" for name in worker if name.startswith(ACCELERATOR))
    return " and ".join(amounts) + "".join(types)
