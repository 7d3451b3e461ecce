"""Find the GPUs of this machine or of a Ray cluster, whose resources tell their number, but not their memory."""

import logging
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import torch

from gblend.config import ComputeConfig
from gblend.errors import InputError
from gblend.process.machine_limits import can_add_nodes, is_on_cluster
from gblend.workers.gpu_choice import Gpu
from gblend.workers.placement import Resources, count_fitting_workers, this_machine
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
            return local_gpus()
        import ray  # Only here, because it takes a second.
        from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

        from gblend.process.node_check import call_checked, expect_gblend, send_later

        task: Any = ray.remote(num_cpus=0, max_calls=1, runtime_env={"env_vars": KEEP_DEVICES})(call_checked)
        on_nodes = (NodeAffinitySchedulingStrategy(node, soft=False) for node in nodes)
        arguments = [expect_gblend()], send_later(local_gpus)
        try:
            answers = ray.get([task.options(scheduling_strategy=each).remote(*arguments) for each in on_nodes])
        except InputError as error:  # Ray has put a traceback into its message.
            raise getattr(error, "cause", error) from None
    if mismatch := next((mismatch for mismatch, _ in answers if mismatch), None):
        raise InputError(mismatch)
    found = [gpus for _, gpus in answers]
    if not all(found):
        raise InputError(
            f"--gpus {compute.gpus}: PyTorch finds no GPU on {found.count([])} of the {len(found)} nodes on which Ray "
            "counts some; check their NVIDIA driver, and that their PyTorch is a CUDA build"
        )
    return [gpu for of_node in found for gpu in of_node]


def local_gpus() -> list[Gpu]:
    """Return the GPUs that this process sees. Before compute capability 8, bf16 is only emulated."""
    try:
        devices = [torch.cuda.get_device_properties(index) for index in range(torch.cuda.device_count())]
    except (RuntimeError, torch.cuda.DeferredCudaCallError) as error:  # Counting them does not start CUDA.
        raise InputError(
            f"--gpus: CUDA does not start on {socket.gethostname()}: {' '.join(str(error).split())}"
        ) from error
    return [Gpu(memory_bytes=each.total_memory, has_bf16=each.major >= 8) for each in devices]


def _is_local(compute: ComputeConfig) -> bool:
    return compute.in_process or not is_on_cluster()


@contextmanager
def _nodes(compute: ComputeConfig) -> Iterator[dict[str, Resources]]:
    """Yield the nodes with GPUs by id, while connected. If there is none yet, an autoscaler has to add the first."""
    if _is_local(compute):
        yield _require_gpus({"": this_machine()}, compute, "PyTorch finds {:g} on this machine")
        return
    import ray

    def alive() -> dict[str, Resources]:
        return {n["NodeID"]: n["Resources"] for n in ray.nodes() if n["Alive"] and n["Resources"].get("GPU")}

    with connect():
        while can_add_nodes() and not alive():
            logger.info("waiting for the autoscaler to add the first node with a GPU")
            ray.get(ray.remote(num_cpus=0, num_gpus=1)(lambda: None).remote())
        yield alive() if can_add_nodes() else _require_gpus(alive(), compute, "the cluster has {:g}")


def _require_gpus(nodes: dict[str, Resources], compute: ComputeConfig, finding: str) -> dict[str, Resources]:
    workers = compute.min_workers or compute.world_size
    if count_fitting_workers(nodes.values(), {"GPU": compute.gpus_per_worker}) < workers:
        count = sum(node["GPU"] for node in nodes.values())
        remedy = f"use --gpus {count:g}" if count else "leave --gpus out to use CPUs"
        needed = f"{workers} GPUs" if workers > 1 else "a GPU"
        raise InputError(f"--gpus {compute.gpus} needs {needed}, and {finding.format(count)}; {remedy}")
    return nodes
