"""Apply ``ComputeConfig.gpus``: settings when work begins, and resources whenever it trains or evaluates.

The two are apart so that repeating a finished command makes no autoscaler start a node.
"""

import logging
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from gblend.config import ComputeConfig, TrainConfig
from gblend.config.compute_config import GPU_RESOURCES, GPU_SETTINGS
from gblend.config.settings import Settings, to_flags
from gblend.data.batches import batch_sizes
from gblend.data.empty_inputs import empty_inputs
from gblend.data.run_data import load_run_data
from gblend.errors import InputError
from gblend.methods import find_method
from gblend.methods.own_settings import split_settings
from gblend.networks.batch_norm import can_sync_batch_norm
from gblend.networks.gpu_support import require_gpu_here, usable_gpus
from gblend.process.machine_limits import can_add_nodes, is_on_cluster
from gblend.runs.memory_count import count_memory
from gblend.runs.source_run import start_model
from gblend.schemas.checks import require_one_of
from gblend.workers.gpu_choice import choose_resources, choose_settings
from gblend.workers.gpu_nodes import find_gpus, gpu_nodes
from gblend.workers.placement import require_accelerator
from gblend.workers.session import connect

logger = logging.getLogger(__name__)


def gpu_settings(
    names: Sequence[str], config: TrainConfig, compute: ComputeConfig, methods: Sequence[str], *, data: str
) -> dict[str, Any]:
    """Return values that suit the GPUs for some of `GPU_SETTINGS`. The method that needs the most memory decides."""
    if not names:
        return {}
    copies = max((find_method(name).encoder_copies for name in methods), default=1)
    loaded, gpus = load_run_data(data, config), find_gpus(compute)

    def choose(own: Settings) -> dict[str, Any]:
        variant, left = config.with_settings(own), [name for name in names if name not in own]
        model = start_model(loaded, variant, seed=0).model
        memory = count_memory(model, empty_inputs(loaded, variant), variant, copies=copies)
        parts = filter(None, (loaded.train, loaded.probe_part))
        sizes = [size for clips in parts for size in batch_sizes(len(clips), variant.batch_size)]
        can_sync = can_sync_batch_norm(model.train())
        chosen = choose_settings(left, variant, compute, gpus, memory, batch_sizes=sizes, can_sync=can_sync)
        return {name: getattr(chosen, name) for name in left}

    variants = {repr(own): own for own in map(_own_memory_settings, methods)}
    choices = sorted(map(choose, variants.values() or [{}]), key=lambda each: each.get("micro_batches", 0))
    return {name: value for each in choices for name, value in each.items()}


def _own_memory_settings(method: str) -> Settings:
    own = split_settings(method)[1]
    return {name: value for name, value in own.items() if name.startswith(("model.", "batch_size", *GPU_SETTINGS))}


def require_gpu_type(accelerator_type: str | None, *, device: str, looks_at_nodes: bool = False) -> None:
    """Raise `InputError` unless a job that takes a ``device`` can use a type of GPU, if the user has named one.

    The nodes are checked again when workers start. ``looks_at_nodes`` is for a job that has other work before that.
    """
    if accelerator_type is None:
        return
    compute = ComputeConfig(gpus_per_worker=1.0, accelerator_type=accelerator_type)
    if device == "cpu":
        raise InputError(
            f"--accelerator-type {accelerator_type} selects GPUs, and the device is cpu; add --device cuda, or leave "
            "it out"
        )
    if not is_on_cluster():
        require_accelerator([], compute)
    if looks_at_nodes and not can_add_nodes():
        from gblend.workers.resources import cluster_nodes  # Only here, because Ray takes a second to load.

        with connect(uses_ray_data=True):
            require_accelerator(cluster_nodes(), compute)


def with_gpu_resources(compute: ComputeConfig, config: TrainConfig | None = None) -> ComputeConfig:
    """Return resources in which nothing is left to choose, and log them as flags, with the settings of a training."""
    if compute.gpus_per_worker and not is_on_cluster():
        usable_gpus("--gpus", used=compute.world_size)
    if not compute.gpus:
        return compute
    chosen = choose_resources(compute, gpu_nodes(compute)) if compute.gpus_per_worker else compute
    values = {name: f"{getattr(chosen, name):g}" for name in GPU_RESOURCES}
    values |= {name: getattr(config, name) for name in GPU_SETTINGS if config is not None}
    logger.info(f"--gpus {compute.gpus} stands for {' '.join(to_flags(values))}")
    return replace(chosen, gpus=None)


def require_device(device: str, *, may_be_remote: bool) -> None:
    """Refuse a GPU that this machine lacks, unless a cluster may do the work."""
    require_one_of("device", device, ("cpu", "cuda"))
    if device == "cuda" and not (may_be_remote and is_on_cluster()):
        require_gpu_here()
