"""The resources of the running Ray cluster, and checks that the workers can ever fit on it.

Ray waits for ever, without a message, for workers that no node can hold. If the cluster cannot grow, or not far
enough, these checks raise an error before anything waits.
"""

import logging
from collections.abc import Sequence

import ray

from gblend.config import ComputeConfig
from gblend.errors import InputError
from gblend.process.machine_limits import can_add_nodes, read_gpu_limit, read_node_types
from gblend.process.reservation import own_reservation
from gblend.runs.plan import Plan
from gblend.workers.in_trial import nodes_beside_trials, trial_bundles
from gblend.workers.placement import (
    DRIVER_NODE,
    Resources,
    amounts_text,
    count_fitting_workers,
    count_workers_at_limit,
    require_gpu_limit,
    require_group_beside,
    require_readers,
    require_workers,
    resources_of,
    runs_at_once,
    runs_on_added_nodes,
)

logger = logging.getLogger(__name__)

OPEN_SETS = 8
"""Number of sets of clips that a Ray process keeps open if Ray Data reads them. Each split and each selection of
modalities is one set."""


def cluster_nodes() -> list[Resources]:
    """Return the resources that workers can have on every live node. That of this process has `DRIVER_NODE`."""
    marks = {ray.get_runtime_context().get_node_id(): {DRIVER_NODE: 1.0}}
    alive = (node for node in ray.nodes() if node["Alive"])
    return [{**own_reservation().left_of(node), **marks.get(node["NodeID"], {})} for node in alive]


def free_nodes() -> Sequence[Resources]:
    """Return the unused resources of every live node.

    Ray tells only how much of the whole cluster is free. The used amount is subtracted from the first nodes that have
    the resource.
    """
    nodes, free = [dict(node) for node in cluster_nodes()], ray.available_resources()
    for name in {name for node in nodes for name in node}:
        used = sum(node.get(name, 0.0) for node in nodes) - free.get(name, 0.0)
        for node in nodes:
            taken = min(used, node.get(name, 0.0))
            if taken > 0:
                node[name] -= taken
                used -= taken
    return nodes


def wait_text(compute: ComputeConfig, waiting: int = 1, started: int = 0) -> str:
    """Return a log line with the reason why some groups of workers are ``waiting``, beside those that have started."""
    worker = resources_of(compute)
    nodes = cluster_nodes()
    fewest = compute.min_workers or compute.world_size
    room = count_fitting_workers(nodes, worker)
    if room < fewest * (started + 1):
        remedy = "the autoscaler has to add nodes" if can_add_nodes() else "add a node with `ray start --address`"
        reason = f"the cluster has room for {room}, so {remedy}"
    else:
        free, names = ray.available_resources(), [name for name in ("CPU", "GPU") if name in worker]
        amounts = (f"{free.get(name, 0):g} of {sum(node.get(name, 0) for node in nodes):g} {name}s" for name in names)
        reason = f"they are starting, or other jobs use the cluster ({' and '.join(amounts)} are free)"
    which = f" for {waiting} of {waiting + started} parallel runs" if started else ""
    need = f"a run needs {fewest} with {amounts_text(worker)} each"
    return f"no workers yet{which}: {need}; {reason}{own_reservation().remark}"


def most_gpus() -> float | None:
    """Return the GPUs of a cluster of ``ray up`` at its largest size; None if that is unknown.

    Nodes may have joined beside those of the autoscaler, so it is at least the present number.
    """
    limit = read_gpu_limit()
    return None if limit is None else float(max(limit, sum(node.get("GPU", 0) for node in cluster_nodes())))


def most_workers(compute: ComputeConfig) -> int:
    """Return the number of workers that a group asks for. An elastic one stays within the limit of the autoscaler.

    Ray Train requests all of them at once, and the autoscaler adds no node for a request that it cannot meet in full.
    """
    types = read_node_types()
    if compute.min_workers is None or types is None:
        return compute.world_size
    worker = resources_of(compute)
    # Nodes may have joined beside those of the autoscaler.
    limit = max(count_workers_at_limit(types, worker), count_fitting_workers(cluster_nodes(), worker))
    return min(limit, compute.world_size) if limit >= compute.min_workers else compute.world_size


def count_runs_at_once(
    nodes: Sequence[Resources], compute: ComputeConfig, plans: Sequence[Plan], *, requested_runs: int | None
) -> tuple[int, str | None]:
    """Return `runs_at_once` on these nodes, or more if an autoscaler can add the nodes for ``requested_runs``."""
    count, hint = runs_at_once(nodes, compute, plans)
    added = min(added_runs(compute, plans, requested_runs=requested_runs), sum(plan.pending for plan in plans))
    return max(count, added), hint


def added_runs(compute: ComputeConfig, plans: Sequence[Plan], *, requested_runs: int | None) -> int:
    """Return `runs_on_added_nodes` for the connected cluster; 0 if it cannot grow."""
    if not requested_runs or not can_add_nodes():
        return 0
    return runs_on_added_nodes(cluster_nodes(), compute, plans, wanted=requested_runs, gpus=most_gpus())


def this_node() -> Resources:
    """Return the resources of the node that this process runs on."""
    node_id = ray.get_runtime_context().get_node_id()
    return next(node["Resources"] for node in ray.nodes() if node["NodeID"] == node_id)


def require_room(compute: ComputeConfig, *, spread: bool) -> None:
    """Raise `InputError` if the cluster will never have the resources for a run.

    With ``spread``, probes train on groups of workers beside the run's own.
    """
    is_beside_trial = compute.world_size > 1 and bool(trial_bundles())
    if can_add_nodes():
        require_gpu_limit(most_gpus(), compute)
        if (most := most_workers(compute)) < compute.world_size:
            logger.warning(
                f"note: the run asks for {most} of its {compute.world_size} workers, because the autoscaler may grow "
                "the cluster no further; for more, raise max_workers in the file of `ray up`"
            )
        if is_beside_trial:
            logger.warning(
                "note: workers start beside the trials of Ray Tune, and wait if those fill all nodes that the "
                "autoscaler may add; then lower max_concurrent_trials"
            )
        return
    nodes = nodes_beside_trials() if is_beside_trial else cluster_nodes()
    try:
        require_workers(nodes, compute)
        if compute.ingest == "ray":
            require_readers(nodes, compute)
        if spread:
            require_group_beside(nodes, compute)
    except InputError as error:
        if is_beside_trial:
            raise InputError(
                f"{compute.world_size} workers of {amounts_text(resources_of(compute))} each start beside the trials "
                "of Ray Tune, which leave too little room; leave workers out, give each trial only "
                '{"cpu": 0.01}, lower max_concurrent_trials, or use gblend.tune'
            ) from error
        if not (remark := own_reservation().remark):
            raise
        raise InputError(f"{str(error).removesuffix('.')}{remark}") from None
