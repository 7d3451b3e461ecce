"""The choices of ``--gpus`` for `paper-r3d50`, without a dataset."""

import functools

import torch

from gblend.api.settings.resolve import resolve_compute
from gblend.config.compute_config import GPU_SETTINGS
from gblend.config.settings import settings_to_repeat
from gblend.data.empty_inputs import MEASURED_CLIPS
from gblend.networks.make_model import make_model
from gblend.recipes import paper_r3d50
from gblend.runs.memory_count import count_memory
from gblend.workers.gpu_choice import Gpu, choose_settings

T4 = Gpu(memory_bytes=15 * 2**30, has_bf16=False)
A4000, A10G, H100 = (Gpu(memory_bytes=gib * 2**30, has_bf16=True) for gib in (15, 22, 79))
"""Cards that are sold with 16, 24 and 80 GB."""


@functools.cache
def counted(modalities, settings=()):
    config = paper_r3d50().with_settings(dict(settings))
    window = (config.input.frames, config.input.crop_px, config.input.crop_px)
    shapes = {"rgb": (3, *window), "flow": (2, *window), "logmel": (1, config.input.mel_frames, 40)}
    with torch.device("meta"):
        model = make_model(modalities, 527, config.model, seed=0)
        inputs = {name: torch.empty(MEASURED_CLIPS, *shapes[name]) for name in modalities}
    return count_memory(model, inputs, config)


def chosen(config, compute, gpus, memory):
    """Return precision, micro-batches and BatchNorm. On a real dataset, some batches have one more clip."""
    sizes, compute = [config.batch_size, config.batch_size + 1], resolve_compute(compute, "data")
    names = {*GPU_SETTINGS} - {*compute.keep, *settings_to_repeat(paper_r3d50(), config)}
    config = choose_settings(names, config, compute, gpus, memory, batch_sizes=sizes, can_sync=True)
    return config.precision, config.micro_batches, config.batch_norm
