"""How the workers of a group find each other, to form PyTorch's process group.

Gloo listens on the address of the host name, which Debian and Ubuntu resolve to 127.0.1.1. So each worker names the
interface that has its Ray address. Runs on GPUs use NCCL alone, for which Ray Train sets no interface either. NCCL
keeps its own choice, which ignores host names, prefers RDMA if it finds libibverbs, and may come from ``nccl.conf``.

Ray Train always lets workers meet at a ``TCPStore``, which listens on all interfaces and asks for no token. On a
cluster that listens on loopback alone, such as the private one, they meet at a file instead.
"""

import os
import socket
import uuid
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

import psutil
import ray
import ray.train
import torch.distributed as dist
from ray.train.torch import TorchConfig, get_device

from gblend.storage.scratch import process_scratch

_RayBackend: Any = TorchConfig().backend_cls


def torch_config(*, has_gpus: bool) -> TorchConfig:
    """Return the Ray Train backend configuration for the workers of a group on the connected cluster."""
    if any(node["NodeManagerAddress"] != "127.0.0.1" for node in ray.nodes()):
        return _NetworkConfig()
    return _LoopbackConfig(backend="nccl" if has_gpus else "gloo", directory=process_scratch())


class _NetworkConfig(TorchConfig):
    @property
    def backend_cls(self) -> Any:
        return _NetworkBackend


class _NetworkBackend(_RayBackend):
    def on_start(self, worker_group: Any, backend_config: TorchConfig) -> None:
        worker_group.execute(_choose_interface)
        super().on_start(worker_group, backend_config)


def _choose_interface() -> None:
    if (name := interface_of(ray.util.get_node_ip_address())) is not None:
        os.environ.setdefault("GLOO_SOCKET_IFNAME", name)


def interface_of(address: str) -> str | None:
    """Return the interface of this machine that has an address or a host name; None if none has, as behind NAT.

    Only the first address of each family counts, because Gloo would listen on that one.
    """
    wanted = {each[4][0] for each in socket.getaddrinfo(address, None)}
    interfaces = psutil.net_if_addrs().items()
    firsts = {name: {each.family: each.address for each in reversed(own)}.values() for name, own in interfaces}
    return next((name for name, addresses in firsts.items() if not wanted.isdisjoint(addresses)), None)


@dataclass
class _LoopbackConfig(TorchConfig):
    directory: str = ""

    @property
    def backend_cls(self) -> Any:
        return _LoopbackBackend


class _LoopbackBackend(_RayBackend):
    def on_start(self, worker_group: Any, backend_config: _LoopbackConfig) -> None:
        path = os.path.join(backend_config.directory, f"group-{uuid.uuid4().hex}")  # A restart needs a new file.
        worker_group.execute(_join, backend=backend_config.backend, path=path, timeout_s=backend_config.timeout_s)


def _join(*, backend: str, path: str, timeout_s: int) -> None:
    context = ray.train.get_context()
    rank, size = context.get_world_rank(), context.get_world_size()
    # Ray sets these for libraries that read them.
    variables = {
        "RANK": rank,
        "WORLD_SIZE": size,
        "LOCAL_RANK": context.get_local_rank(),
        "LOCAL_WORLD_SIZE": context.get_local_world_size(),
        "NODE_RANK": context.get_node_rank(),
        "ACCELERATE_TORCH_DEVICE": get_device(),
    }
    os.environ.update({name: str(value) for name, value in variables.items()})
    for name in ("GLOO_SOCKET_IFNAME", "NCCL_SOCKET_IFNAME"):
        os.environ.setdefault(name, socket.if_indextoname(1))  # The first interface is loopback.
    dist.init_process_group(backend, f"file://{path}", rank=rank, world_size=size, timeout=timedelta(seconds=timeout_s))
