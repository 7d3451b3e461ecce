"""The cores, memory and GPUs that a process may use: its allocation on this machine, or a Ray cluster.

``ray up`` puts the node types of a cluster into a file on the head node, where submitted jobs run. Ray has no public
function that returns them, and on Kubernetes only KubeRay knows them.
"""

import json
import os
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from numbers import Integral
from pathlib import Path
from typing import Any

from gblend.errors import InputError
from gblend.process import system
from gblend.process.system import free_memory_bytes

__all__ = [
    "CLUSTER_CONFIG_FILE",
    "GPU_LABEL",
    "NodeLimits",
    "NodeTypes",
    "can_add_nodes",
    "count_cores",
    "count_threads",
    "cpu_limit",
    "free_memory_bytes",
    "is_on_cluster",
    "limit_cpus",
    "read_gpu_limit",
    "read_node_limits",
    "read_node_types",
    "visible_gpus",
    "within_cpu_limit",
]

_max_cpus: int | None = None
"""Global, so that it also holds in the threads of a job."""


@contextmanager
def limit_cpus(max_cpus: int | None) -> Iterator[None]:
    """Use at most ``max_cpus`` of this machine or of a cluster during a ``with`` block.

    None changes nothing.
    """
    global _max_cpus
    if max_cpus is None:
        yield
        return
    if not isinstance(max_cpus, Integral) or max_cpus < 1:
        raise InputError(f"max_cpus must be a whole number of at least 1, got {max_cpus}; leave it out to use all CPUs")
    former, _max_cpus = _max_cpus, int(max_cpus)
    try:
        yield
    finally:
        _max_cpus = former


def cpu_limit() -> int | None:
    """Return the limit of `limit_cpus`, if there is one."""
    return _max_cpus


def within_cpu_limit(cpus: int) -> int:
    """Return a number of CPUs, or the limit of `limit_cpus` if that is lower."""
    return min(cpus, _max_cpus or cpus)


def count_cores() -> int:
    """Return the cores of this machine that a job may use."""
    return within_cpu_limit(system.count_cores())


def count_threads() -> int:
    """Return the number of threads for a model: one per core, or OMP_NUM_THREADS if that is lower.

    PyTorch's own default ignores cgroup quotas. OpenMP ignores a value that is no positive number, and reads a
    list as the threads of nested levels.
    """
    wanted = os.environ.get("OMP_NUM_THREADS", "").partition(",")[0].strip()
    return min(int(wanted), count_cores()) if wanted.isdecimal() and int(wanted) else count_cores()


def visible_gpus() -> list[str]:
    """Return the names of the GPUs that this process may use, as CUDA_VISIBLE_DEVICES has them."""
    import torch  # It takes a second, and few callers need GPUs.

    visible = os.environ.get("CUDA_VISIBLE_DEVICES")
    return visible.split(",") if visible else [str(index) for index in range(torch.cuda.device_count())]


CLUSTER_CONFIG_FILE = "ray_bootstrap_config.yaml"
"""File in the home directory in which ``ray up`` writes the configuration of the cluster, as JSON."""


GPU_LABEL = "gblend-gpu"
"""Label of nodes with GPUs, with the value ``yes``.
CPU tasks avoid these nodes."""


def is_on_cluster() -> bool:
    """Whether this process is connected to a Ray cluster, or told to use one."""
    ray = sys.modules.get("ray")  # Importing it takes half a second. A program that is connected has imported it.
    return bool(os.environ.get("RAY_ADDRESS")) or (ray is not None and ray.is_initialized())


@dataclass(frozen=True, kw_only=True, slots=True)
class NodeLimits:
    """The total resources of a cluster after its autoscaler has added as many nodes as it may."""

    cpus: int
    """CPUs of the nodes without GPUs."""
    gpus: int
    gpus_are_labelled: bool
    """Whether all nodes with GPUs have the label `GPU_LABEL`."""

    @classmethod
    def of(cls, cluster: Mapping[str, Any]) -> "NodeLimits":
        """Return the limits of a cluster from its configuration, with the resources of every node type.

        >>> cpu = {"resources": {"CPU": 16}, "max_workers": 3}
        >>> gpu = {"resources": {"CPU": 48, "GPU": 4}, "max_workers": 2}
        >>> types = {"head": {"resources": {"CPU": 2}, "max_workers": 0}, "cpu": cpu, "gpu": gpu}
        >>> NodeLimits.of({"head_node_type": "head", "available_node_types": types})
        NodeLimits(cpus=50, gpus=8, gpus_are_labelled=False)
        """
        cpus, gpus, labelled = 0, 0, True
        for name, node in cluster["available_node_types"].items():
            resources = node.get("resources", {})
            workers = node.get("max_workers", 0)
            count = min(workers, cluster.get("max_workers", workers)) + (name == cluster["head_node_type"])
            gpus += int(resources.get("GPU", 0)) * count
            if resources.get("GPU", 0):
                labelled = labelled and node.get("labels", {}).get(GPU_LABEL) == "yes"
            else:
                cpus += int(resources.get("CPU", 0)) * count
        return cls(cpus=cpus, gpus=gpus, gpus_are_labelled=labelled)


@dataclass(frozen=True, kw_only=True, slots=True)
class NodeTypes:
    """The resources of the nodes that an autoscaler may run."""

    head: Mapping[str, float]
    workers: tuple[Mapping[str, float], ...]
    """Each type occurs as often as its own limit allows."""
    max_workers: int
    """The limit of all types together."""

    @classmethod
    def of(cls, cluster: Mapping[str, Any]) -> "NodeTypes":
        """Return the nodes of a cluster from its configuration."""
        types = cluster["available_node_types"]
        resources = {
            name: {resource: float(amount) for resource, amount in node.get("resources", {}).items()}
            for name, node in types.items()
        }
        workers = tuple(resources[name] for name, node in types.items() for _ in range(node.get("max_workers", 0)))
        head = resources[cluster["head_node_type"]]
        return cls(head=head, workers=workers, max_workers=cluster.get("max_workers", len(workers)))


def can_add_nodes() -> bool:
    """Whether an autoscaler may add nodes, as far as the head node can tell. A private cluster of a job never grows."""
    if not os.environ.get("RAY_ADDRESS"):
        return False
    # KubeRay runs its autoscaler beside the head node, and tells the head node to run none.
    return _read_cluster_config() is not None or "--no-monitor" in os.environ.get("KUBERAY_GEN_RAY_START_CMD", "")


def read_node_limits() -> NodeLimits | None:
    """Return the limits of the cluster in ``RAY_ADDRESS``; None if it cannot grow, or if its node types are unknown."""
    cluster = _read_cluster_config() if can_add_nodes() else None
    return None if cluster is None else NodeLimits.of(cluster)


def read_gpu_limit() -> int | None:
    """Return the most GPUs that the autoscaler of ``ray up`` may provide; None if that is unknown."""
    cluster = _read_described_cluster()
    return None if cluster is None else NodeLimits.of(cluster).gpus


def read_node_types() -> NodeTypes | None:
    """Return the nodes that the autoscaler of ``ray up`` may run; None if they are unknown."""
    cluster = _read_described_cluster()
    return None if cluster is None else NodeTypes.of(cluster)


def _read_described_cluster() -> Mapping[str, Any] | None:
    """Return the configuration of a cluster that can grow, if it has the resources of all types of worker nodes.

    For machines of one's own, ``ray up`` records no resources. These are known only once the machines have joined.
    """
    cluster = _read_cluster_config() if can_add_nodes() else None
    if cluster is None:
        return None
    worker_types = [node for node in cluster["available_node_types"].values() if node.get("max_workers", 0)]
    return cluster if all(node.get("resources") for node in worker_types) else None


def _read_cluster_config() -> Mapping[str, Any] | None:
    """Return the configuration of a cluster of ``ray up``.

    Other head nodes lack the file, or have an empty one.
    """
    path = Path.home() / CLUSTER_CONFIG_FILE
    return (json.loads(path.read_text().strip() or "{}") or None) if os.access(path, os.R_OK) else None
