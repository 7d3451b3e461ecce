"""Counts the memory that a worker needs on its GPU, by running its steps on meta tensors."""

import math
import weakref

import torch
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves

from gblend.config import TrainConfig
from gblend.networks.model import make_model
from gblend.training.measure import MEASURE_BATCH

CONTEXT_BYTES = 2 * 2**30
"""Allowance for the CUDA context, NCCL and the workspace of cuDNN."""

FRAGMENTATION = 1.1

PARAMETER_COPIES = 4.5
"""In fp32: parameters, gradients, momentum, the buckets of DistributedDataParallel, and autocast's copy."""


class PeakBytes(TorchDispatchMode):
    """Tracks the most bytes that the results of operations hold at once."""

    def __init__(self):
        super().__init__()
        self.peak, self._live = 0, {}

    def __torch_dispatch__(self, operation, types, args=(), kwargs=None):
        results = operation(*args, **(kwargs or {}))
        for storage in (each.untyped_storage() for each in tree_leaves(results) if isinstance(each, torch.Tensor)):
            if id(storage) not in self._live:
                self._live[id(storage)] = storage.nbytes()
                weakref.finalize(storage, self._live.pop, id(storage))
        self.peak = max(self.peak, sum(self._live.values()))
        return results


def gpu_bytes(config: TrainConfig, modalities, *, workers: int, classes: int = 527) -> float:
    """Return the peak of a training step or a measurement, with the three probes of `online` beside the model."""
    with torch.device("meta"):
        model = make_model(tuple(modalities), classes, config.model, seed=0)
    parameter_bytes = 4 * sum(parameter.numel() for parameter in model.parameters())
    window = (config.input.frames, config.input.crop_px, config.input.crop_px)
    shapes = {"rgb": (3, *window), "flow": (2, *window), "logmel": (1, config.input.mel_frames, 40)}

    def inputs(clips, dtype):
        return {name: torch.empty(clips, *shapes[name], device="meta", dtype=dtype) for name in modalities}

    with PeakBytes() as measuring, torch.no_grad():
        model.eval()(inputs(MEASURE_BATCH, torch.float32))
    dtype = torch.bfloat16 if config.precision == "bf16" else torch.float32  # Autocast ignores meta tensors.
    model.to(dtype).train()
    clips = math.ceil(config.batch_size / workers)
    with PeakBytes() as training:
        batch = inputs(clips, torch.float32)
        logits = model(inputs(math.ceil(clips / config.micro_batches), dtype))
        sum(values.sum() for values in logits.values()).backward()
        del batch
    models = 3  # The probes together have every encoder twice.
    return (
        FRAGMENTATION * (max(measuring.peak, training.peak) + models * PARAMETER_COPIES * parameter_bytes)
        + CONTEXT_BYTES
    )
