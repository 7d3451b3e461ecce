"""Parts of all residual trunks: blocks, stages, and a trunk that can be divided in two.

`gblend.networks.resnet3d` and `gblend.networks.resnet2d` choose convolutions and stems. The code here works for any
number of axes. All convolutions and pooling layers have an odd kernel size k and padding k // 2. So a stride s reduces
n positions to ceil(n / s), and clips of any size can be processed.
"""

import math
from collections.abc import Mapping, Sequence
from typing import Literal

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from gblend.errors import InputError

BLOCKS: Mapping[int, tuple[int, ...]] = {
    18: (2, 2, 2, 2),
    34: (3, 4, 6, 3),
    50: (3, 4, 6, 3),
    101: (3, 4, 23, 3),
    152: (3, 8, 36, 3),
}
"""Number of residual blocks per stage, by depth (He et al., CVPR 2016, table 1)."""

EXPANSION: Mapping[str, int] = {"basic": 1, "bottleneck": 4}
"""Ratio of a block's output channels to its inner channels."""


def stage_blocks(depth: int | None, layers: tuple[int, ...]) -> tuple[int, ...]:
    """Return the number of residual blocks per stage.

    It follows from the depth, or is listed in ``layers``. By default, there are three stages with one block each.

    >>> stage_blocks(50, ()), stage_blocks(None, (2, 2)), stage_blocks(None, ())
    ((3, 4, 6, 3), (2, 2), (1, 1, 1))
    """
    return BLOCKS[depth] if depth is not None else layers or (1, 1, 1)


class ResidualBlock(nn.Module):
    """Residual block: relu(convolutions + shortcut).

    It has two spatial convolutions (basic), or one between two pointwise convolutions (bottleneck).
    """

    def __init__(self, *, convs: Sequence[nn.Module], shortcut: nn.Module) -> None:
        super().__init__()
        self.convs = nn.ModuleList(convs)
        self.shortcut = shortcut

    def forward(self, x: Tensor) -> Tensor:
        """Map (batch, inputs, ...) to (batch, outputs, ...), with every axis divided by its stride."""
        *first, last = self.convs
        y = x
        for conv in first:
            y = F.relu(conv(y), inplace=True)
        return F.relu(last(y) + self.shortcut(x), inplace=True)


class Trunk(nn.Module):
    """Stem, stages and pooling: (batch, channels, ...) to (batch, ``output_dim``), or to a feature map without pooling.

    ``channels`` and ``strides`` are those after the stem and after every stage; a stride has one number per axis. The
    channels of the ``pooled_cells``, the positions after pooling, are concatenated to one vector.
    """

    output_dim: int
    """Length of the feature vector, or number of channels of the feature map."""
    strides: tuple[int, ...]
    """Total stride of every axis of the feature map, whose size is ceil(n / stride). Empty if the output is a
    vector."""

    def __init__(
        self,
        *,
        stem: nn.Module,
        stages: Sequence[nn.Module],
        pool: nn.Module | None,
        channels: tuple[int, ...],
        strides: tuple[tuple[int, ...], ...],
        pooled_cells: int = 1,
    ) -> None:
        super().__init__()
        self.stem = stem
        self.stages = nn.Sequential(*stages)
        self.pool = pool
        self._channels, self._strides, self._pooled_cells = channels, strides, pooled_cells
        self.output_dim = channels[-1] * (1 if pool is None else pooled_cells)
        self.strides = tuple(math.prod(axis) for axis in zip(*strides, strict=True)) if pool is None else ()
        self._is_channel_separated = any(isinstance(part, nn.Conv3d) and part.groups > 1 for part in self.modules())
        # The result is the same, and narrow 3D convolutions on a CPU are 1.5 to 2 times faster.
        self.use_memory_format("channels-last")

    def use_memory_format(self, name: Literal["channels-last", "contiguous"]) -> None:
        """Set the memory format of parameters and feature maps."""
        channels_last = torch.channels_last_3d if len(self._strides[0]) == 3 else torch.channels_last
        self._memory_format = channels_last if name == "channels-last" else torch.contiguous_format
        for part in self.modules():
            if isinstance(part, nn.Conv2d | nn.Conv3d):
                part.weight.data = part.weight.data.contiguous(memory_format=self._memory_format)

    def in_memory_format(self, x: Tensor) -> Tensor:
        """Return an input in the memory format of the feature maps."""
        # Unlike `contiguous`, `to` also gives maps of one channel the strides by which layers tell the format.
        return x.to(memory_format=self._memory_format)

    def forward(self, x: Tensor) -> Tensor:
        """Map (batch, channels, time, height, width) or (batch, channels, time, mel) to features."""
        x = self.stem(self.in_memory_format(x))
        if x.is_cuda and self._is_channel_separated:
            # In channels-last, depthwise convolutions go to cuDNN, which computes the gradients of their weights one
            # channel at a time. A step of CSN-152 then takes six times as long on an H200.
            x = x.contiguous()
        x = self.stages(x)
        return x if self.pool is None else self.pool(x).flatten(1)

    def start(self, stages: int) -> "Trunk":
        """Return the stem and the first stages as a trunk that returns feature maps. It shares its modules."""
        self._check_cut(stages)
        return Trunk(
            stem=self.stem,
            stages=list(self.stages[:stages]),
            pool=None,
            channels=self._channels[: stages + 1],
            strides=self._strides[: stages + 1],
        )

    def end(self, stages: int) -> "Trunk":
        """Return the later stages as a trunk that maps feature maps to vectors. It shares its modules."""
        self._check_cut(stages)
        return Trunk(
            stem=nn.Identity(),
            stages=list(self.stages[stages:]),
            pool=self.pool,
            channels=self._channels[stages:],
            strides=self._strides[stages:],
            pooled_cells=self._pooled_cells,
        )

    def _check_cut(self, stages: int) -> None:
        if not 1 <= stages < len(self.stages):
            raise InputError(
                f"a trunk of {len(self.stages)} stages cannot be cut after stage {stages}; model.mid_stages must leave "
                "every trunk at least one stage on either side"
            )


def initialise(trunk: nn.Module) -> None:
    """Initialize convolutions with He et al.'s normal distribution, by fan-out. BatchNorm starts as the identity."""
    for module in trunk.modules():
        if isinstance(module, nn.Conv2d | nn.Conv3d):
            nn.init.kaiming_normal_(module.weight, mode="fan_out", nonlinearity="relu")
