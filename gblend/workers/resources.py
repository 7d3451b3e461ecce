"""The resources of the running Ray cluster, and checks that the workers can ever fit on it.

Ray waits for ever, without a message, for workers that no node can hold. If the cluster cannot grow, these checks
raise an error before anything waits.
"""

import logging
from collections.abc import Sequence

import ray

from gblend.config import ComputeConfig
from gblend.errors import InputError
from gblend.process.machine_limits import can_add_nodes
from gblend.process.reservation import own_reservation
from gblend.workers.in_trial import nodes_beside_trials, trial_bundles
from gblend.workers.placement import (
    Resources,
    amounts_text,
    count_fitting_workers,
    require_group_beside,
    require_readers,
    require_workers,
    resources_of,
)

logger = logging.getLogger(__name__)

OPEN_SETS = 8
"""Number of sets of clips that a Ray process keeps open if Ray Data reads them. Each split and each selection of
modalities is one set."""


def cluster_nodes() -> list[Resources]:
    """Return the resources that workers can have on every live node."""
    return [own_reservation().left_of(node) for node in ray.nodes() if node["Alive"]]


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


def wait_text(compute: ComputeConfig) -> str:
    """Return a log line with the reason why a run has no workers yet."""
    worker, nodes, fewest = resources_of(compute), cluster_nodes(), compute.min_workers or compute.world_size
    if (room := count_fitting_workers(nodes, worker)) < fewest:
        remedy = "the autoscaler has to add nodes" if can_add_nodes() else "add a node with `ray start --address`"
        reason = f"the cluster has room for {room}, so {remedy}"
    else:
        free, names = ray.available_resources(), [name for name in ("CPU", "GPU") if name in worker]
        amounts = (f"{free.get(name, 0):g} of {sum(node.get(name, 0) for node in nodes):g} {name}s" for name in names)
        reason = f"they are starting, or other jobs use the cluster ({' and '.join(amounts)} are free)"
    return f"no workers yet: a run needs {fewest} with {amounts_text(worker)} each; {reason}{own_reservation().remark}"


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
