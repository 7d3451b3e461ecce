"""Find the GPUs of this machine or of a Ray cluster, whose resources tell their number, but not their memory."""

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from gblend.config import ComputeConfig
from gblend.errors import InputError
from gblend.networks.gpu_support import OLDER_GPUS, usable_gpus
from gblend.process.durations import LINE_EVERY_S
from gblend.process.machine_limits import can_add_nodes, is_on_cluster
from gblend.process.reservation import own_reservation
from gblend.workers.gpu_choice import Gpu
from gblend.workers.placement import (
    Resources,
    accelerator_of,
    count_fitting_workers,
    require_accelerator,
    require_gpu_limit,
    this_machine,
)
from gblend.workers.session import connect

logger = logging.getLogger(__name__)

KEEP_DEVICES = {"RAY_EXPERIMENTAL_NOSET_CUDA_VISIBLE_DEVICES": "1"}
"""With this variable, a task sees the GPUs of its node without reserving one, so it does not wait for other jobs."""


def gpu_nodes(compute: ComputeConfig) -> list[Resources]:
    """Return the resources of the nodes with GPUs."""
    with _nodes(compute) as nodes:
        return list(nodes.values())


def find_gpus(compute: ComputeConfig) -> list[Gpu]:
    """Return the GPUs of all nodes."""
    with _nodes(compute) as nodes:
        if _is_local(compute):
            usable_gpus("--gpus", used=compute.world_size)
            return local_gpus()
        import ray  # Only here, because it takes a second.
        from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

        from gblend.process.node_check import call_checked, expect_gblend, send_later

        task: Any = ray.remote(num_cpus=0, max_calls=1, runtime_env={"env_vars": KEEP_DEVICES})(call_checked)
        on_nodes = (NodeAffinitySchedulingStrategy(node, soft=False) for node in nodes)
        arguments = [expect_gblend()], send_later(local_gpus)
        try:
            tasks = [task.options(scheduling_strategy=each).remote(*arguments) for each in on_nodes]
            answers = _get(tasks, waits="waiting for the nodes to report their GPUs; they may be installing packages")
        except InputError as error:  # Ray has put a traceback into its message.
            raise getattr(error, "cause", error) from None
    if mismatch := next((mismatch for mismatch, _ in answers if mismatch), None):
        raise InputError(mismatch)
    found = [gpus for _, gpus in answers]
    if not all(found):
        raise InputError(
            f"--gpus {compute.gpus}: PyTorch finds no GPU on {found.count([])} of the {len(found)} nodes on which Ray "
            f"counts some; check their NVIDIA driver ({OLDER_GPUS}), and that their PyTorch is a CUDA build"
        )
    return [gpu for of_node in found for gpu in of_node]


def local_gpus() -> list[Gpu]:
    """Return the GPUs that this process sees. Before compute capability 8, bf16 is only emulated."""
    devices = usable_gpus("--gpus", used=1)  # A further one may only drive a display. Workers check their own.
    return [Gpu(memory_bytes=each.total_memory, has_bf16=each.major >= 8) for each in devices]


def _is_local(compute: ComputeConfig) -> bool:
    return compute.in_process or not is_on_cluster()


@contextmanager
def _nodes(compute: ComputeConfig) -> Iterator[dict[str, Resources]]:
    """Yield the nodes with suitable GPUs by id, while connected.

    An autoscaler may have to add the first GPU node.
    """
    if _is_local(compute):
        require_accelerator([], compute)
        yield _require_gpus({"": this_machine()}, compute, "PyTorch finds {:g} on this machine")
        return
    import ray

    from gblend.workers.resources import most_gpus

    def alive() -> dict[str, Resources]:
        return {node["NodeID"]: own_reservation().left_of(node) for node in ray.nodes() if node["Alive"]}

    def suitable() -> dict[str, Resources]:
        needed = ("GPU", *accelerator_of(compute))
        return {name: node for name, node in alive().items() if all(map(node.get, needed))}

    of_type = f" of type {compute.accelerator_type}" if compute.accelerator_type else ""
    with connect():
        if not can_add_nodes():
            require_accelerator(alive().values(), compute)
            yield _require_gpus(suitable(), compute, f"the cluster has {{:g}}{of_type}{own_reservation().remark}")
            return
        require_gpu_limit(most_gpus(), compute)  # Before a node is paid for.
        while not suitable():
            request = ray.remote(num_cpus=0, num_gpus=1, resources=accelerator_of(compute))(lambda: None).remote()
            logger.info(line := f"waiting for the autoscaler to add the first node with a GPU{of_type}")
            _get([request], waits=line)
        yield suitable()


def _get(tasks: list[Any], *, waits: str) -> list[Any]:
    """Return the results of Ray tasks, and log the line ``waits`` periodically until they finish."""
    import ray

    while ray.wait(tasks, num_returns=len(tasks), timeout=LINE_EVERY_S)[1]:
        logger.info(waits)
    return ray.get(tasks)


def _require_gpus(nodes: dict[str, Resources], compute: ComputeConfig, finding: str) -> dict[str, Resources]:
    workers = compute.min_workers or compute.world_size
    if count_fitting_workers(nodes.values(), {"GPU": compute.gpus_per_worker}) < workers:
        count = sum(node["GPU"] for node in nodes.values())
        remedy = f"use --gpus {count:g}" if count else "leave --gpus out to use CPUs"
        needed = f"{workers} GPUs" if workers > 1 else "a GPU"
        raise InputError(f"--gpus {compute.gpus} needs {needed}, and {finding.format(count)}; {remedy}")
    return nodes
