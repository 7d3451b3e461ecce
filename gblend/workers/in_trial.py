"""Training inside a trial of the user's own ``Tuner``.

Tune confines the actors of a trial to its placement group, which the trial itself usually fills. So one worker is the
trial's own process. Several workers are a group of Ray Train, which reserves its resources beside those of all trials.
"""

import logging
from dataclasses import replace
from typing import Any

import ray

from gblend.config import ComputeConfig
from gblend.errors import InputError
from gblend.workers.placement import Resources, count_fitting_workers, resources_of

logger = logging.getLogger(__name__)


def trial_bundles() -> list[dict[str, float]]:
    """Return the bundles of the placement group to which the actors of this process are confined, if there is one."""
    group = ray.util.get_current_placement_group() if ray.is_initialized() else None
    if group is None or not ray.get_runtime_context().should_capture_child_tasks_in_placement_group:
        return []
    return group.bundle_specs


def with_trial_resources(compute: ComputeConfig, *, in_process: bool) -> ComputeConfig:
    """Let one worker be the process of this trial, with its cores and its GPU.

    A trial that has reserved a further bundle for the worker keeps that worker, unless it must train ``in_process``.
    """
    if compute.world_size > 1 or compute.in_process or not (bundles := trial_bundles()):
        return compute
    own = ray.get_runtime_context().get_assigned_resources()
    bundles = [_without(bundles[0], own), *bundles[1:]]
    if not in_process and count_fitting_workers(bundles, resources_of(compute)):
        return compute
    gpus = own.get("GPU", 0.0)
    if compute.gpus_per_worker and not gpus:
        raise InputError('compute asks for a GPU, and this trial has none; use tune.with_resources(trial, {"gpu": 1})')
    if gpus > 1:
        logger.warning(f"warning: this trial has {gpus:g} GPUs, and a run in its process uses one; give it only one")
    if compute.leaves_open("gpus_per_worker") or compute.gpus_per_worker > gpus:
        compute = replace(compute, gpus_per_worker=min(gpus, 1.0))
    if compute.leaves_open("cpus_per_worker"):
        compute = replace(compute, cpus_per_worker=own.get("CPU") or 1.0, keep=(*compute.keep, "cpus_per_worker"))
    try:
        return replace(compute, in_process=True)
    except InputError as error:
        raise InputError(f"a trial of Ray Tune trains in its own process, and {error}") from None


def nodes_beside_trials() -> list[Resources]:
    """Return the resources of every node that the running trials leave, all of which may be waiting for workers.

    Ray does not tell which placement groups are trials, so all with as many bundles as this one count.
    """
    nodes = {node["NodeID"]: node["Resources"] for node in ray.nodes() if node["Alive"]}
    groups: Any = ray.util.placement_group_table()
    count = len(trial_bundles())
    for group in groups.values():
        if group["state"] == "CREATED" and len(group["bundles"]) == count:
            for index, node in group["bundles_to_node_id"].items():
                nodes[node] = _without(nodes.get(node, {}), group["bundles"][index])
    return list(nodes.values())


def _without(resources: Resources, taken: Resources) -> dict[str, float]:
    return {name: max(0.0, amount - taken.get(name, 0.0)) for name, amount in resources.items()}
