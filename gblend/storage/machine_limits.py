"""What a process may use: cores, memory and GPUs of this machine, within the limits of a container, or a Ray cluster.

``ray up`` puts the node types of a cluster into a file on the head node, where submitted jobs run. Ray has no public
function that returns them, and on Kubernetes only KubeRay knows them.
"""

import json
import os
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

CGROUP = Path("/sys/fs/cgroup")
"""Where Linux shows the limits of a container (version 2)."""


def count_cores(cgroup: Path = CGROUP) -> int:
    """Return the number of cores, at least one."""
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    quota, _, period = _read(cgroup / "cpu.max").partition(" ")
    return max(1, min(cores, int(quota) // int(period))) if quota.isdecimal() else cores


def free_memory_bytes(cgroup: Path = CGROUP, meminfo: Path = Path("/proc/meminfo")) -> int:
    """Return the memory that new processes can use. Without Linux, it is all memory of the machine."""
    rows = dict(line.split(":", 1) for line in _read(meminfo).splitlines())
    if "MemAvailable" in rows:
        free = int(rows["MemAvailable"].split()[0]) * 1024
    else:
        free = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    limit, used = _read(cgroup / "memory.max"), _read(cgroup / "memory.current")
    if not limit.isdecimal() or not used.isdecimal():
        return free
    # The kernel frees cached files when memory is needed.
    statistics = dict(line.split() for line in _read(cgroup / "memory.stat").splitlines())
    return min(free, int(limit) - int(used) + int(statistics.get("inactive_file", 0)))


def visible_gpus() -> list[str]:
    """Return the names of the GPUs that this process may use, as CUDA_VISIBLE_DEVICES has them."""
    import torch  # It takes a second, and few callers need GPUs.

    visible = os.environ.get("CUDA_VISIBLE_DEVICES")
    return visible.split(",") if visible else [str(index) for index in range(torch.cuda.device_count())]


def _read(path: Path) -> str:
    try:
        return path.read_text().strip()
    except OSError:  # Another system, or no container.
        return ""


CLUSTER_CONFIG_FILE = "ray_bootstrap_config.yaml"
"""File in the home directory in which ``ray up`` writes the configuration of the cluster, as JSON."""


GPU_LABEL = "gblend-gpu"
"""Label of nodes with GPUs, with the value ``yes``. Work for CPUs stays away from them."""


def is_on_cluster() -> bool:
    """Whether this process is connected to a Ray cluster, or told to use one."""
    ray = sys.modules.get("ray")  # Importing it takes half a second. A program that is connected has imported it.
    return bool(os.environ.get("RAY_ADDRESS")) or (ray is not None and ray.is_initialized())


@dataclass(frozen=True, kw_only=True, slots=True)
class NodeLimits:
    """What all nodes together can have after an autoscaler has added as many as it may."""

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
            count = node.get("max_workers", 0) + (name == cluster["head_node_type"])
            gpus += int(resources.get("GPU", 0)) * count
            if resources.get("GPU", 0):
                labelled = labelled and node.get("labels", {}).get(GPU_LABEL) == "yes"
            else:
                cpus += int(resources.get("CPU", 0)) * count
        return cls(cpus=cpus, gpus=gpus, gpus_are_labelled=labelled)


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


def _read_cluster_config() -> Mapping[str, Any] | None:
    """Return the configuration of a cluster of ``ray up``. Other heads have no such file, or an empty one."""
    return json.loads(_read(Path.home() / CLUSTER_CONFIG_FILE) or "{}") or None
