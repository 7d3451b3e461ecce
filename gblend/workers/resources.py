"""The resources of the running Ray cluster, and checks that the workers can ever fit on it.

Ray waits for ever, without a message, for workers that no node can hold. If the cluster cannot grow, these checks
raise an error before anything waits.
"""

from collections.abc import Sequence

import ray

from gblend.config import ComputeConfig
from gblend.process.machine_limits import can_add_nodes
from gblend.workers.placement import (
    Resources,
    require_group_beside,
    require_readers,
    require_workers,
)

OPEN_SETS = 8
"""Number of sets of clips that a Ray process keeps open if Ray Data reads them. Each split and each selection of
modalities is one set."""


def cluster_nodes() -> list[Resources]:
    """Return the resources of every live node."""
    return [node["Resources"] for node in ray.nodes() if node["Alive"]]


def free_nodes() -> Sequence[Resources]:
    """Return the resources of every live node that nothing uses now.

    Ray tells only how much of the whole cluster is free. What is in use is taken from the first nodes that have it.
    """
    nodes, free = [dict(node) for node in cluster_nodes()], ray.available_resources()
    for name, total in ray.cluster_resources().items():
        used = total - free.get(name, 0.0)
        for node in nodes:
            taken = min(used, node.get(name, 0.0))
            if taken > 0:
                node[name] -= taken
                used -= taken
    return nodes


def this_node() -> Resources:
    """Return the resources of the node that this process runs on."""
    node_id = ray.get_runtime_context().get_node_id()
    return next(node["Resources"] for node in ray.nodes() if node["NodeID"] == node_id)


def require_room(compute: ComputeConfig, *, spread: bool) -> None:
    """Raise `InputError` if the cluster will never have room for a run.

    With ``spread``, probes train on groups of workers beside the run's own.
    """
    if can_add_nodes():
        return
    nodes = cluster_nodes()
    require_workers(nodes, compute)
    if compute.ingest == "ray":
        require_readers(nodes, compute)
    if spread:
        require_group_beside(nodes, compute)
