"""The visual trunks: 3D residual networks with six kinds of convolution, from tiny ones for tests to depth 152.

    r3d        3x3x3 convolutions
    mc3        3x3x3 in the stem and the first stage, 1x3x3 after it
    r2d        1x3x3, with the stem of ImageNet models and no stride in time: a 2D ResNet on each frame
    r2plus1d   1x3x3 then 3x1x1, with as many channels between them as give the number of parameters of one 3x3x3
               (Tran et al., CVPR 2018, section 3.5)
    ir_csn     depthwise 3x3x3: channels interact only in the pointwise convolutions of the bottleneck
    ip_csn     a pointwise convolution before the depthwise one, so that channels interact as often as in r3d
               (Tran et al., ICCV 2019, figure 2)

The stem is a 3x7x7 convolution with stride (1, 2, 2). ``visual_pooling`` adds 1x3x3 max pooling with the same stride,
which is ``use_pool1`` in the authors' code (facebookresearch/VMZ). With it, ip-CSN-152 and ir-CSN-152 have the 108.8
and 96.7 GFLOPs of its model zoo. Every stage after the first halves time, height and width. Average pooling follows the
last stage.

Channel-separated models are published with bottlenecks only. In the basic blocks of depth 18 and 34, ip_csn replaces
both convolutions, as in the authors' code. For ir_csn, two depthwise convolutions in a row would never mix channels, so
the first of the two keeps its pointwise convolution.
"""

from collections.abc import Mapping

import torch
from torch import Tensor, nn

from gblend.config import ModelConfig
from gblend.networks import cuda_layers
from gblend.networks.cuda_layers import BatchNorm3d
from gblend.networks.resnet import EXPANSION, ResidualBlock, Trunk, initialise, stage_blocks

Size = tuple[int, int, int]
"""(time, height, width)."""

RENORMALIZATION = "renormalization"
"""Name of the buffer that a `FirstConv` may have."""


class FirstConv(nn.Conv3d):
    """The first convolution of a trunk. It converts frames to the normalization that its weights were trained with.

    The conversion is a buffer, so it goes wherever the weights go: into checkpoints, other runs and exported models.
    It cannot be folded into the weights, because the zeros of the padding stand for the mean of their normalization.
    """

    renormalization: Tensor | None
    """Factor and offset of each input channel, (2, channels). None unless a loaded state dict has it."""

    def __init__(self, inputs: int, outputs: int, *, frames: int) -> None:
        super().__init__(inputs, outputs, (frames, 7, 7), stride=(1, 2, 2), padding=(frames // 2, 3, 3), bias=False)
        self.register_buffer(RENORMALIZATION, None)
        self.register_load_state_dict_pre_hook(_expect_renormalization)

    def forward(self, x: Tensor) -> Tensor:  # type: ignore[override]
        """Map (batch, inputs, time, height, width) to (batch, outputs, ...), with half the height and width."""
        if self.renormalization is not None:
            factor, offset = self.renormalization.view(2, -1, 1, 1, 1)
            x = x * factor + offset
        if cuda_layers.has_faster_form(x):
            return cuda_layers.conv_on_blocks(x.to(torch.get_autocast_dtype("cuda")), self.weight)
        return super().forward(x)


def _expect_renormalization(conv: FirstConv, state: Mapping[str, Tensor], prefix: str, *_: object) -> None:
    if conv.renormalization is None and prefix + RENORMALIZATION in state:
        conv.renormalization = torch.empty(2, conv.in_channels, dtype=conv.weight.dtype, device=conv.weight.device)


def resnet3d(config: ModelConfig, *, in_channels: int) -> Trunk:
    """Create the visual trunk of a configuration: (batch, channels, time, height, width) to (batch, ``output_dim``)."""
    stem, stride = _stem(config, in_channels)
    return _trunk(config, stem=stem, stem_stride=stride, inputs=config.visual_width, first=0)


def last_stages(config: ModelConfig, *, inputs: int, first: int) -> Trunk:
    """Create the visual trunk from stage ``first`` (counted from 0) on, for feature maps with ``inputs`` channels."""
    return _trunk(config, stem=nn.Identity(), stem_stride=(1, 1, 1), inputs=inputs, first=first)


def _trunk(config: ModelConfig, *, stem: nn.Module, stem_stride: Size, inputs: int, first: int) -> Trunk:
    stages, channels, strides = [], [inputs], [stem_stride]
    for stage in range(first, len(stage_blocks(config.visual_depth, config.visual_layers))):
        stages.append(_stage(config, stage, inputs=channels[-1]))
        channels.append(config.visual_width * 2**stage * EXPANSION[config.visual_kind])
        strides.append(_stage_stride(config, stage))
    trunk = Trunk(
        stem=stem,
        stages=stages,
        pool=nn.AdaptiveAvgPool3d((1, config.visual_grid, config.visual_grid)),
        channels=tuple(channels),
        strides=tuple(strides),
        pooled_cells=config.visual_grid**2,
    )
    initialise(trunk)
    for module in trunk.modules():
        if isinstance(module, BatchNorm3d):
            module.eps = config.visual_eps
    return trunk


def _stage(config: ModelConfig, stage: int, *, inputs: int) -> nn.Sequential:
    count = stage_blocks(config.visual_depth, config.visual_layers)[stage]
    width = config.visual_width * 2**stage
    outputs = width * EXPANSION[config.visual_kind]
    blocks = [_block(config, stage, inputs=inputs, width=width, stride=_stage_stride(config, stage))]
    blocks += [_block(config, stage, inputs=outputs, width=width, stride=(1, 1, 1)) for _ in range(count - 1)]
    return nn.Sequential(*blocks)


def matched_width(inputs: int, outputs: int) -> int:
    """Return the number of channels between a 1x3x3 and a 3x1x1 convolution.

    With it, both together have as many parameters as one 3x3x3 convolution, rounded down.

    >>> matched_width(64, 64), matched_width(64, 128)
    (144, 230)
    """
    return (3 * 3 * 3 * inputs * outputs) // (3 * 3 * inputs + 3 * outputs)


def _stage_stride(config: ModelConfig, stage: int) -> Size:
    if stage == 0:
        return (1, 1, 1)
    return (1, 2, 2) if config.visual_block in ("mc3", "r2d") else (2, 2, 2)


def _stem(config: ModelConfig, in_channels: int) -> tuple[nn.Sequential, Size]:
    """Return the stem and its stride."""
    width = config.visual_width
    if config.visual_block == "r2plus1d":
        # The authors' code always uses 45 channels at width 64, not the matched width of 83.
        middle = max(1, round(45 * width / 64))
        first = FirstConv(in_channels, middle, frames=1)
        layers = [first, BatchNorm3d(middle), nn.ReLU(inplace=True), _conv(middle, width, (3, 1, 1))]
    else:
        layers = [FirstConv(in_channels, width, frames=1 if config.visual_block == "r2d" else 3)]
    layers += [BatchNorm3d(width), nn.ReLU(inplace=True)]
    if config.stem_pooling == "max":
        return nn.Sequential(*layers, nn.MaxPool3d((1, 3, 3), (1, 2, 2), (0, 1, 1))), (1, 4, 4)
    return nn.Sequential(*layers), (1, 2, 2)


def _block(config: ModelConfig, stage: int, *, inputs: int, width: int, stride: Size) -> ResidualBlock:
    outputs = width * EXPANSION[config.visual_kind]
    kind = "r3d" if config.visual_block == "mc3" and stage == 0 else config.visual_block
    if config.visual_kind == "basic":
        first, second = matched_width(inputs, width), matched_width(width, width)
        if config.r2plus1d_middle == "block":
            second = first
        convs = [
            _with_norm(_spatial("ip_csn" if kind == "ir_csn" else kind, inputs, width, stride, middle=first), width),
            _with_norm(_spatial(kind, width, width, (1, 1, 1), middle=second), width),
        ]
    else:
        convs = [
            _with_norm(_conv(inputs, width, (1, 1, 1)), width),
            _with_norm(_spatial(kind, width, width, stride, middle=matched_width(width, width)), width),
            _with_norm(_conv(width, outputs, (1, 1, 1)), outputs),
        ]
    same = inputs == outputs and stride == (1, 1, 1)
    shortcut = nn.Identity() if same else _with_norm(_conv(inputs, outputs, (1, 1, 1), stride), outputs)
    return ResidualBlock(convs=convs, shortcut=shortcut)


def _conv(inputs: int, outputs: int, kernel: Size, stride: Size = (1, 1, 1), groups: int = 1) -> nn.Conv3d:
    time, height, width = kernel
    padding = (time // 2, height // 2, width // 2)
    return nn.Conv3d(inputs, outputs, kernel, stride=stride, padding=padding, groups=groups, bias=False)


def _with_norm(conv: nn.Module, outputs: int) -> nn.Sequential:
    return nn.Sequential(conv, BatchNorm3d(outputs))


def _spatial(kind: str, inputs: int, outputs: int, stride: Size, *, middle: int) -> nn.Module:
    """Return the block's replacement for a 3x3x3 convolution.

    ``middle``: the channels between the parts of r2plus1d.
    """
    if kind == "r3d":
        return _conv(inputs, outputs, (3, 3, 3), stride)
    if kind in ("mc3", "r2d"):
        return _conv(inputs, outputs, (1, 3, 3), stride)
    if kind == "ir_csn":
        return _conv(inputs, outputs, (3, 3, 3), stride, groups=inputs)
    if kind == "ip_csn":
        depthwise = _conv(outputs, outputs, (3, 3, 3), stride, groups=outputs)
        return nn.Sequential(_conv(inputs, outputs, (1, 1, 1)), BatchNorm3d(outputs), depthwise)
    time, height, width = stride
    return nn.Sequential(
        _conv(inputs, middle, (1, 3, 3), (1, height, width)),
        BatchNorm3d(middle),
        nn.ReLU(inplace=True),
        _conv(middle, outputs, (3, 1, 1), (time, 1, 1)),
    )
