"""The settings that ``--gpus`` chooses for a model on some nodes: arithmetic that needs neither cluster nor GPU.

Every worker has an equal part of a batch, and may land on any node. So the weakest GPU and the node with the fewest
resources decide.
"""

import logging
import math
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace

from gblend.config import ComputeConfig, TrainConfig
from gblend.data.batches import MIN_CLIPS
from gblend.runs.memory_count import MemoryCount
from gblend.workers.placement import Resources

logger = logging.getLogger(__name__)

LOCAL_NORM_CLIPS = 8
"""Fewest clips per forward pass for which BatchNorm stays local.
It is the usual number per GPU in video models."""

MAX_LOADERS, LOADER_BYTES = 10, 2**30
"""Most loader processes per worker, and the memory of each.
An H200 needs four loaders for H.264 (docs/clusters.md), and more for transforms."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Gpu:
    """One device."""

    memory_bytes: int
    has_bf16: bool


def choose_resources(compute: ComputeConfig, nodes: Sequence[Resources]) -> ComputeConfig:
    """Choose cores and loader processes such that every GPU of the nodes can have its workers.

    >>> compute = ComputeConfig(workers=6, gpus_per_worker=1.0)
    >>> chosen = choose_resources(compute, [{"GPU": 4.0, "CPU": 48.0}, {"GPU": 2.0, "CPU": 9.0}, {"CPU": 1.0}])
    >>> chosen.cpus_per_worker, chosen.loader_processes
    (4.0, 3)
    """
    with_gpus = [node for node in nodes if node.get("GPU") and node.get("CPU")]
    cores, memory_bytes = (
        compute.gpus_per_worker * min((node.get(name, math.inf) / node["GPU"] for node in with_gpus), default=1.0)
        for name in ("CPU", "memory")
    )
    # Ray takes fractions only below one core.
    cores = float(math.floor(cores)) if cores >= 1 else math.floor(100 * cores) / 100
    cores = cores if compute.leaves_open("cpus_per_worker") else compute.cpus_per_worker
    loaders = compute.loader_processes
    if (
        compute.leaves_open("loader_processes") and compute.ingest == "torch"
    ):  # The worker itself needs a core, and memory.
        loaders = max(0, int(min(cores - 1, memory_bytes / LOADER_BYTES - 2, MAX_LOADERS)))
    cores = min(cores, loaders + 1.0) if compute.leaves_open("cpus_per_worker") else cores
    return replace(compute, cpus_per_worker=cores, loader_processes=loaders)


def choose_settings(
    names: Collection[str],
    config: TrainConfig,
    compute: ComputeConfig,
    gpus: Sequence[Gpu],
    memory: MemoryCount,
    *,
    batch_sizes: Sequence[int],
    can_sync: bool,
) -> TrainConfig:
    """Choose some of `GPU_SETTINGS`, for these sizes of the batches of all workers."""
    gpu_bytes = min(gpu.memory_bytes for gpu in gpus)
    available_bytes = compute.gpus_per_worker * gpu_bytes
    fewest = min(batch_sizes) // compute.world_size
    most = math.ceil(max(batch_sizes) / (compute.min_workers or compute.world_size))
    if "precision" in names:
        config = replace(config, precision="bf16" if all(gpu.has_bf16 for gpu in gpus) else "fp32")

    def peak_bytes(count: int) -> float:
        return memory.peak_bytes(clips=most, micro_batches=count, precision=config.precision, gpu_bytes=gpu_bytes)

    if "micro_batches" in names:
        counts = range(1, max(1, fewest // MIN_CLIPS) + 1)
        fitting = (count for count in counts if peak_bytes(count) <= available_bytes)
        config = replace(config, micro_batches=next(fitting, counts[-1]))
    if (needed_bytes := peak_bytes(config.micro_batches)) > available_bytes:
        logger.warning(
            f"warning: with --micro-batches {config.micro_batches}, a worker may need {needed_bytes / 2**30:.1f} GiB, "
            f"and has {available_bytes / 2**30:.1f}; if it runs out of memory, the error names what to change"
        )
    if "batch_norm" in names:
        # Rounded, because the batches of a dataset are a clip larger or smaller than ``batch_size``.
        clips = round(min(batch_sizes) / compute.world_size / config.micro_batches)
        needs_sync = can_sync and compute.world_size > 1 and clips < LOCAL_NORM_CLIPS
        config = replace(config, batch_norm="sync" if needs_sync else "local")
    return config
