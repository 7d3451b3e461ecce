"""Runs a step for many rows in a pool of Ray Data actors, each of which holds a model.

There is one actor for each GPU, or for each CPU if there are no GPUs. The pool grows with the cluster. If a cluster can
add GPU machines, but has none yet, the first actor makes the autoscaler start a GPU machine.
"""

import logging
from collections.abc import Callable, Generator, Sequence
from dataclasses import dataclass
from typing import Any, Literal

import ray

from gblend.config import ComputeConfig
from gblend.errors import InputError
from gblend.pipelines.node_expectations import expect_job
from gblend.pipelines.ray_rows import (
    actor_pool,
    count_attempts,
    cpu_nodes_only,
    make_rows,
    take_results,
    warn_of_held_gpus,
)
from gblend.process.machine_limits import can_add_nodes, read_node_limits
from gblend.process.node_check import Expectation, checked_actor
from gblend.process.reservation import own_reservation
from gblend.ray_internals.data import requests_gpu_type
from gblend.ray_internals.names import installed_ray
from gblend.workers.placement import Resources, accelerator_of, amounts_text, count_fitting_workers, require_accelerator
from gblend.workers.resources import cluster_nodes

logger = logging.getLogger(__name__)

WORKER_BYTES = 2 * 1024**3
"""Memory for a worker without a GPU: a model, and a batch of frames in it."""


@dataclass(frozen=True, kw_only=True, slots=True)
class GpuPlaces:
    """The actors with a GPU that a cluster has room for."""

    nodes: list[Resources]
    """The present nodes on which one fits."""
    now: int
    most: int
    """Their number after the cluster has grown."""
    of_type: dict[str, float]
    """The resource that keeps an actor on the wanted type of GPU; empty for any type."""


def find_gpu_places(actor: Resources, accelerator_type: str | None, *, most: int, is_required: bool) -> GpuPlaces:
    """Return the places for up to ``most`` actors with these resources. Having none may be an `InputError`."""
    compute = ComputeConfig(gpus_per_worker=1.0, accelerator_type=accelerator_type)
    nodes = cluster_nodes()
    limits = read_node_limits()
    grows = can_add_nodes()
    of_type = accelerator_of(compute)
    if not grows:
        require_accelerator(nodes, compute)
    elif of_type and not requests_gpu_type():
        logger.warning(
            f"warning: with {installed_ray()}, the autoscaler may also start machines with other GPUs than "
            f"--accelerator-type {accelerator_type}, which stay idle; use Ray 2.61 or newer"
        )
    actor = {**actor, **of_type}
    now = count_fitting_workers(nodes, actor)
    # On Kubernetes, the limits are unknown, so GPUs are only waited for if the user wants them.
    unknown = most if grows and is_required else 0
    most = min(most, max(now, unknown if limits is None else limits.gpus))
    if is_required and not most:
        if count_fitting_workers([node["Resources"] for node in ray.nodes() if node["Alive"]], actor):
            raise InputError(
                f"device cuda: no node has {amounts_text(actor)} left for a worker{own_reservation().remark}; reserve "
                "less, because only workers run the model"
            )
        raise InputError("device cuda: the cluster has no such GPU; leave --device out")
    nodes = [node for node in nodes if count_fitting_workers([node], actor)]
    return GpuPlaces(nodes=nodes, now=now, most=most, of_type=of_type)


def spread_rows(
    rows: Sequence[dict[str, Any]],
    worker: type,
    make_arguments: Callable[[Literal["cpu", "cuda"], Any], tuple[Any, ...]],
    *,
    device: Literal["auto", "cpu", "cuda"],
    accelerator_type: str | None = None,
    expectations: Sequence[Expectation] = (),
) -> Generator[dict[str, Any], None, None]:
    """Yield the result for each row, as soon as it is ready.

    Closing the generator ends the workers. ``worker`` is the class of the actors, each of which is called with a row
    and returns or yields result rows. ``make_arguments`` gets the actors' device and the actor that counts attempts
    (`gblend.pipelines.ray_rows.attempt_row`), and returns the arguments of ``worker``. The device auto takes GPUs if
    the cluster has some, or can add some; with ``accelerator_type``, it must have such GPUs. Each node must meet the
    ``expectations``, besides those of every job.
    """
    if not rows:
        return
    is_required = device == "cuda" or accelerator_type is not None
    gpus = find_gpu_places({"GPU": 1.0, "CPU": 1.0}, accelerator_type, most=len(rows), is_required=is_required)
    on_gpus = device != "cpu" and gpus.most > 0
    places = gpus.now
    most = gpus.most
    if not on_gpus:
        if device == "auto":
            warn_of_held_gpus()
        places = count_fitting_workers(cluster_nodes(), {"CPU": 1.0, "memory": float(WORKER_BYTES)})
        limits = read_node_limits()
        unknown = len(rows) if can_add_nodes() else 0
        most = unknown if limits is None else limits.cpus
    attempts = count_attempts()
    arguments = make_arguments("cuda" if on_gpus else "cpu", attempts)
    selector = None if on_gpus else cpu_nodes_only()
    dataset = make_rows(rows, label_selector=selector)
    dataset.context.target_max_block_size = 1  # Otherwise an actor would collect the results of a row until it ends.
    results = dataset.flat_map(
        checked_actor(worker, *arguments, expectations=[*expect_job(), *expectations]),
        compute=actor_pool(places, most=min(max(places, most), len(rows))),
        num_gpus=1 if on_gpus else None,  # Ray Data adds a CPU.
        resources=gpus.of_type,
        label_selector=selector,
    )
    yield from take_results(
        results, steps=[("GPU" if on_gpus else "CPU", attempts)], gpu_type=gpus.of_type, cpu_selector=selector
    )
