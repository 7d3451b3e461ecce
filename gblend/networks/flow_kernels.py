"""The first layer of an encoder of optical flow, which alone can tell the two components of flow apart.

A network for frames gets the same kernel for both components (`gblend.networks.pretrained.adapt_channels`). It then
reads only their sum: motion to the right looks like motion downwards, and motion to the upper right like none. No later
layer can undo that, so this layer has to train.
"""

from collections.abc import Mapping

import torch
from torch import Tensor, nn

COMPONENTS = 2
"""Horizontal and vertical displacement."""


def first_weight(parameters: Mapping[str, Tensor]) -> str | None:
    """Name the weight of an encoder's first convolution of two channels; None if it has no such convolution.

    >>> first_weight(nn.Sequential(nn.BatchNorm2d(2), nn.Conv2d(2, 2, 3), nn.Conv2d(2, 4, 1)).state_dict())
    '1.weight'
    """
    for name, values in parameters.items():
        if name.rpartition(".")[2] == "weight" and values.ndim > 3 and values.shape[1] == COMPONENTS:
            return name
    return None


def has_equal_kernels(parameters: Mapping[str, Tensor]) -> bool:
    """Return whether an encoder with these parameters reads only the sum of the two components.

    >>> has_equal_kernels({"weight": torch.ones(4, 2, 3, 3)}), has_equal_kernels({"weight": torch.rand(4, 2, 3, 3)})
    (True, False)
    """
    name = first_weight(parameters)
    return name is not None and torch.equal(*parameters[name].unbind(dim=1))


def blind_layer(encoder: nn.Module) -> nn.Module | None:
    """Return the first layer of an encoder if its kernels are equal, and stay so because it is frozen."""
    parameters = dict(encoder.named_parameters())
    name = first_weight(parameters)
    if name is None or parameters[name].requires_grad or not has_equal_kernels(parameters):
        return None
    return encoder.get_submodule(name.rpartition(".")[0])
