"""Other forms of two layers of the 3D trunks, for which CUDA has faster kernels. They differ only by rounding.

Parameters and buffers keep their names and shapes. docs/gpus.md has the times on an H200.
"""

import torch
import torch.nn.functional as F
from jaxtyping import Float
from torch import Tensor, nn

CHANNEL_MULTIPLE = 16
"""Tensor cores take the channels of a convolution in such groups."""


def has_faster_form(x: Tensor) -> bool:
    """Whether a feature map gets these forms. They have been timed for training only in bf16."""
    return x.is_cuda and torch.is_autocast_enabled("cuda") and x.is_contiguous(memory_format=torch.channels_last_3d)


class BatchNorm3d(nn.BatchNorm3d):
    """PyTorch's layer, whose kernels for channels-last take only maps of four axes. So time and height become one."""

    def forward(self, input: Tensor) -> Tensor:
        """Normalize (batch, channels, time, height, width)."""
        if torch.compiler.is_compiling() or not has_faster_form(input):  # Inductor writes its own kernels.
            return super().forward(input)
        # Autograd would copy the whole gradient for an in-place ReLU on a view.
        return torch.ops.aten._unsafe_view(super().forward(input.flatten(2, 3)), input.shape)

    def _check_input_dim(self, input: Tensor) -> None:
        if input.dim() != 4:  # That is the call of `forward`.
            super()._check_input_dim(input)


def conv_on_blocks(
    x: Float[Tensor, "batch inputs time height width"], weight: Float[Tensor, "outputs inputs frames 7 7"]
) -> Float[Tensor, "batch outputs time _half_height _half_width"]:
    """Return the first convolution of a trunk, with stride (1, 2, 2) and the padding of its odd kernel.

    With three input channels, cuDNN hardly uses the tensor cores. So each block of 2x2 pixels becomes channels (space
    to depth), and so do the frames of the kernel. What is left is a 2D convolution of 4x4 blocks with stride 1.

    >>> x, weight = torch.randn(1, 3, 4, 9, 10), torch.randn(2, 3, 3, 7, 7)
    >>> torch.allclose(conv_on_blocks(x, weight), F.conv3d(x, weight, None, (1, 2, 2), (1, 3, 3)), atol=1e-3)
    True
    """
    batch, _, time, height, width = x.shape
    frames = weight.shape[2]
    # A row and a column of zeros make the kernel 8x8, so the input gets four pixels before it in place of three.
    kernel = _blocks_to_channels(F.pad(weight.movedim(1, -1), (0, 0, 1, 0, 1, 0)))
    padding = (0, 0, 4, 2 + width % 2, 4, 2 + height % 2, frames // 2, frames // 2)
    blocks = _blocks_to_channels(F.pad(x.movedim(1, -1), padding))
    images = _join_channels([blocks[:, frame : frame + time] for frame in range(frames)])
    y = F.conv2d(images.flatten(0, 1).movedim(-1, 1), _join_channels([*kernel.unbind(1)]).movedim(-1, 1))
    return y.unflatten(0, (batch, time)).transpose(1, 2)


def _blocks_to_channels(x: Tensor) -> Tensor:
    """Map (batch, time, 2 rows, 2 columns, channels) to (batch, time, rows, columns, 4 channels)."""
    rows, columns = x.shape[2] // 2, x.shape[3] // 2
    return x.unflatten(3, (columns, 2)).unflatten(2, (rows, 2)).transpose(3, 4).flatten(4)


def _join_channels(parts: list[Tensor]) -> Tensor:
    """Concatenate along the last axis, and fill it with zeros to a multiple of `CHANNEL_MULTIPLE`."""
    *axes, channels = parts[0].shape
    zeros = parts[0].new_zeros(*axes, -len(parts) * channels % CHANNEL_MULTIPLE)
    return torch.cat([*parts, zeros], dim=-1)
