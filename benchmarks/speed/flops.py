"""FLOPs of training, and the peaks of GPUs to compare them with.

A multiply-add counts as 2 FLOPs. Only convolutions, matrix products and attention count. What BatchNorm, activations
and the optimizer compute is little, although it takes time.
"""

import copy
import math
from collections.abc import Mapping
from typing import Any

import numpy as np
import torch
from torch.utils.flop_counter import FlopCounterMode

from gblend.data.inputs import to_inputs
from gblend.networks.model import BlendModel
from gblend.schemas import FeatureSpec

PEAKS_TFLOPS = {
    "A100": 312.0,
    "H100 NVL": 835.0,
    "H100 PCIe": 756.0,
    "H100": 989.0,
    "H200": 989.0,
    "B200": 2250.0,
}
"""Datasheet peaks in bfloat16 without sparsity, by words in the name of the GPU. The first match counts."""

CLIPS = 2
"""Clips in the batch that is counted. BatchNorm may refuse a single one."""


def peak_tflops(gpu: str) -> float | None:
    """Return the peak of a GPU in bfloat16, or None if it is not known.

    >>> peak_tflops("NVIDIA A100-SXM4-80GB"), peak_tflops("NVIDIA H100 PCIe"), peak_tflops("NVIDIA H100 80GB HBM3")
    (312.0, 756.0, 989.0)
    >>> peak_tflops("Tesla T4")
    """
    words = set(gpu.replace("-", " ").split())
    return next((peak for name, peak in PEAKS_TFLOPS.items() if words.issuperset(name.split())), None)


def training_flops(model: BlendModel, arrays: Mapping[str, np.ndarray]) -> float:
    """Count the FLOPs per clip of a forward and a backward pass through all heads.

    The model is copied to a device without values, so counting is fast and does not change it.

    Args:
        model: A model that is not compiled.
        arrays: Per modality, two clips or more as they come from the loader.
    """
    network = copy.deepcopy(model).train().to("meta")
    batch = {name: torch.from_numpy(values[:CLIPS]).to("meta") for name, values in arrays.items()}
    with FlopCounterMode(display=False, custom_mapping=CORRECTIONS) as counter:
        logits = network(to_inputs(batch, FeatureSpec()))
        torch.stack([values.sum() for values in logits.values()]).sum().backward()
    return counter.get_total_flops() / CLIPS


def convolution_backward_flops(
    gradient: tuple[int, ...], _x: tuple[int, ...], weight: tuple[int, ...], *settings: Any, **_options: Any
) -> int:
    """Return the FLOPs of the gradients of a convolution that are needed, from the shapes of its output and weights.

    Each takes as many as the forward pass. PyTorch 2.14 counts too many for the weights of a grouped convolution.

    >>> needed = (False, True, False)  # of input, weights and bias
    >>> convolution_backward_flops((1, 8, 5, 5), (1, 8, 5, 5), (8, 1, 3, 3), None, 1, 1, 1, False, 0, 8, needed)
    3600
    """
    *_, transposed, _output_padding, _groups, needed = settings
    assert not transposed, "the encoders have no transposed convolutions"
    return 2 * math.prod(gradient) * math.prod(weight[1:]) * sum(needed[:2])


CORRECTIONS = {torch.ops.aten.convolution_backward: convolution_backward_flops}
"""Own formulas for `FlopCounterMode`."""
