"""Apply ``ComputeConfig.gpus``: settings when work begins, and resources whenever it trains or evaluates.

The two are apart so that repeating a finished command makes no autoscaler start a node.
"""

import logging
from collections.abc import Sequence
from dataclasses import replace

from gblend.api.settings import started_settings
from gblend.config import ComputeConfig, TrainConfig
from gblend.config.compute_config import GPU_RESOURCES, GPU_SETTINGS
from gblend.config.settings import to_flags
from gblend.data.batches import batch_sizes
from gblend.data.run_data import load_run_data
from gblend.methods import find_method
from gblend.networks.batch_norm import can_sync_batch_norm
from gblend.networks.model import make_model
from gblend.runs.memory_count import count_memory, empty_inputs
from gblend.workers.gpu_choice import choose_resources, choose_settings
from gblend.workers.gpu_nodes import find_gpus, gpu_nodes

logger = logging.getLogger(__name__)


def with_gpu_settings(
    config: TrainConfig, compute: ComputeConfig, methods: Sequence[str] = (), *, data: str, out: str, fold: str = ""
) -> TrainConfig:
    """Return the settings that the work in ``out`` began with, or else those that suit the GPUs.

    Of a cross-validation, ``fold`` is the one that stands for all.
    """
    unchosen = [name for name in GPU_SETTINGS if compute.leaves_open(name, config)]
    if not (compute.gpus and unchosen):
        return config
    if started := started_settings(out, has_multi_label=False):
        return config.with_settings({name: started[name] for name in unchosen if name in started})
    if not compute.gpus_per_worker:
        return config
    copies = max((find_method(name).encoder_copies for name in methods), default=1)
    loaded = load_run_data(data, replace(config, fold=fold or config.fold))
    gpus = find_gpus(compute)
    model = make_model(loaded.modalities, loaded.classes, config.model, seed=0, shapes=loaded.shapes)
    memory = count_memory(model, empty_inputs(loaded, config), config, copies=copies)
    sizes = [
        size
        for clips in (loaded.train, loaded.probe_part)
        if clips
        for size in batch_sizes(len(clips), config.batch_size)
    ]
    return choose_settings(
        config, compute, gpus, memory, batch_sizes=sizes, can_sync=can_sync_batch_norm(model.train())
    )


def with_gpu_resources(compute: ComputeConfig, config: TrainConfig | None = None) -> ComputeConfig:
    """Return resources in which nothing is left to choose, and log them as flags, with the settings of a training."""
    if not compute.gpus:
        return compute
    chosen = choose_resources(compute, gpu_nodes(compute)) if compute.gpus_per_worker else compute
    values = {name: f"{getattr(chosen, name):g}" for name in GPU_RESOURCES}
    values |= {name: getattr(config, name) for name in GPU_SETTINGS if config is not None}
    logger.info(f"--gpus {compute.gpus} stands for {' '.join(to_flags(values))}")
    return replace(chosen, gpus=None)
