"""The networks of VMZ, MMAction2 and PyTorchVideo, made from torchvision's blocks, and files in each library's layout.

The networks are a quarter as wide as the published ones, and have one or two blocks in a stage.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass, field

import torch
from torch import nn
from torchvision.models import resnet
from torchvision.models.video import resnet as video

WIDTH, LAYERS = 16, (1, 2, 1, 1)

KINETICS = ((0.43216, 0.394666, 0.37645), (0.22803, 0.22145, 0.216989))
IMAGENET = ((0.485, 0.456, 0.406), (0.229, 0.224, 0.225))
SLOWFAST = ((0.45,) * 3, (0.225,) * 3)
"""Means and standard deviations of frames from 0 to 1."""


def depthwise(inputs, outputs, _middle, stride=1):
    return nn.Conv3d(inputs, outputs, 3, stride, 1, groups=inputs, bias=False)


def pointwise_and_depthwise(inputs, outputs, _middle, stride=1):
    pointwise = nn.Conv3d(inputs, outputs, 1, bias=False)
    return nn.Sequential(pointwise, nn.BatchNorm3d(outputs), depthwise(outputs, outputs, None, stride))


def matched_2plus1d(inputs, outputs, _middle, stride=1):
    """Unlike torchvision, VMZ computes the middle width for each convolution."""
    return video.Conv2Plus1D(inputs, outputs, 27 * inputs * outputs // (9 * inputs + 3 * outputs), stride)


def video_network(block, conv, *, pools: bool) -> nn.Module:
    """Return a network with the names of torchvision's video models, which maps windows to features."""
    if conv in (matched_2plus1d, video.Conv2Plus1D):
        stem = [nn.Conv3d(3, 11, (1, 7, 7), (1, 2, 2), (0, 3, 3), bias=False), nn.BatchNorm3d(11), nn.ReLU()]
        stem.append(nn.Conv3d(11, WIDTH, (3, 1, 1), 1, (1, 0, 0), bias=False))
    else:
        stem = [nn.Conv3d(3, WIDTH, (3, 7, 7), (1, 2, 2), (1, 3, 3), bias=False)]
    stem += [nn.BatchNorm3d(WIDTH), nn.ReLU()]
    if pools:
        stem.append(nn.MaxPool3d((1, 3, 3), (1, 2, 2), (0, 1, 1)))
    network, inputs = nn.Sequential(), WIDTH
    network.stem = nn.Sequential(*stem)
    for stage, count in enumerate(LAYERS):
        width, stride = WIDTH * 2**stage, 2 if stage else 1
        outputs, shortcut = width * block.expansion, None
        if inputs != outputs:
            shortcut = nn.Sequential(nn.Conv3d(inputs, outputs, 1, stride, bias=False), nn.BatchNorm3d(outputs))
        others = [block(outputs, width, conv) for _ in range(count - 1)]
        network.add_module(f"layer{stage + 1}", nn.Sequential(block(inputs, width, conv, stride, shortcut), *others))
        inputs = outputs
    network.pool = nn.Sequential(nn.AdaptiveAvgPool3d(1), nn.Flatten())
    return network


class FrameMean(resnet.ResNet):
    """The mean of torchvision's ResNet over the frames, as in a TSN. It has the published width."""

    def __init__(self):
        super().__init__(resnet.BasicBlock, [1, 1, 1, 1])
        self.fc = nn.Identity()

    def forward(self, x):
        return super().forward(x.transpose(1, 2).flatten(0, 1)).unflatten(0, (len(x), -1)).mean(dim=1)


@torch.no_grad()
def as_after_training(network: nn.Module, inputs: torch.Tensor, *, eps: float) -> nn.Module:
    """Give a network random BatchNorms with the statistics of some inputs, and variances of 0.0025.

    Weight decay leaves such small weights before a BatchNorm, and then its eps matters.
    """

    def shrink(conv, _, output):
        factor = 0.05 / output.std()
        conv.weight.mul_(factor)
        return output * factor

    hooks = []
    for layer in network.modules():
        if isinstance(layer, nn.Conv2d | nn.Conv3d):
            hooks.append(layer.register_forward_hook(shrink))
        elif isinstance(layer, nn.BatchNorm2d | nn.BatchNorm3d):
            layer.eps, layer.momentum = eps, 1.0
            layer.weight.uniform_(0.3, 1.0)
            layer.bias.uniform_(0.0, 0.5)
    network.train()(inputs)
    for hook in hooks:
        hook.remove()
    return network.eval()


def normalized(frames: torch.Tensor, statistics) -> torch.Tensor:
    """Map uint8 (batch, time, height, width, 3) to a library's input, (batch, 3, time, height, width)."""
    mean, std = map(torch.tensor, statistics)
    return ((frames / 255 - mean) / std).permute(0, 4, 1, 2, 3)


def layers_of(network: nn.Module):
    """Yield the stage, the block, the part (``conv1``, ``downsample``), the number in it, and each layer with weights.

    The stem is stage 0. The number counts the convolutions of a part, and a BatchNorm has that of its convolution.
    """
    counts = {}
    for name, layer in network.named_modules():
        is_conv = isinstance(layer, nn.Conv2d | nn.Conv3d)
        if is_conv or isinstance(layer, nn.BatchNorm2d | nn.BatchNorm3d):
            match = re.match(r"layer(\d)\.(\d)\.(\w+)", name.replace("bn", "conv"))
            place = (int(match[1]), int(match[2]), match[3]) if match else (0, 0, "stem")
            counts[place] = counts.get(place, -1) + is_conv
            yield *place, counts[place], layer


def torchvision_file(network: nn.Module) -> dict:
    return {**network.state_dict(), "fc.weight": torch.zeros(4, 8), "fc.bias": torch.zeros(4)}


def mmaction_file(network: nn.Module, config: str = "") -> dict:
    state, is_csn = {"cls_head.fc_cls.weight": torch.zeros(4, 8)}, not isinstance(network, FrameMean)
    for stage, block, part, number, layer in layers_of(network):
        module = f"layer{stage}.{block}.{part}" if stage else "conv1"
        module += f".{number}" if is_csn and part == "conv2" else ""
        kind = "conv" if isinstance(layer, nn.Conv2d | nn.Conv3d) else "bn"
        state |= layer.state_dict(prefix=f"backbone.{module}.{kind}.")
    return {"meta": {"epoch": 58, **({"cfg": config} if config else {})}, "state_dict": state}


def pytorchvideo_file(network: nn.Module) -> dict:
    state = {"blocks.5.proj.weight": torch.zeros(4, 8)}
    parts = {"downsample": "branch1_{}", "conv1": "branch2.{}_a", "conv2": "branch2.{}_b", "conv3": "branch2.{}_c"}
    for stage, block, part, _, layer in layers_of(network):
        module = f"res_blocks.{block}.{parts[part]}" if stage else "{}"
        kind = "conv" if isinstance(layer, nn.Conv3d) else "norm"
        state |= layer.state_dict(prefix=f"blocks.{stage}.{module.format(kind)}.")
    return {"epoch": 195, "model_state": state, "cfg": "DATA:\n  NUM_FRAMES: 32\n"}


@dataclass(frozen=True, kw_only=True)
class Family:
    """A library's network, how it is stored, and the settings of the model that a user gives for it."""

    make: Callable[[], nn.Module]
    store: Callable[[nn.Module], dict] = torchvision_file
    eps: float = 1e-5
    statistics: tuple = KINETICS
    is_bgr: bool = False
    settings: dict = field(default_factory=dict)

    def publish(self, path, frames: torch.Tensor) -> torch.Tensor:
        """Write random weights to a file, and return the features that their network has for uint8 frames."""
        inputs = normalized(frames.flip(-1) if self.is_bgr else frames, self.statistics)
        network = as_after_training(self.make(), inputs, eps=self.eps)
        torch.save(self.store(network), path)
        with torch.no_grad():
            return network(inputs)

    def model_settings(self, path) -> dict:
        settings = {"visual_weights": str(path), "visual_depth": None, "visual_layers": LAYERS, "visual_width": WIDTH}
        return {f"model.{name}": value for name, value in (settings | self.settings).items()}


def csn(block: str, **options) -> Family:
    conv = depthwise if block == "ir_csn" else pointwise_and_depthwise
    settings = {"visual_block": block, "visual_residual": "bottleneck"}
    return Family(make=lambda: video_network(video.Bottleneck, conv, pools=True), settings=settings, **options)


def with_config(config: str) -> Callable[[nn.Module], dict]:
    return lambda network: mmaction_file(network, config)


CSN_CONFIG = """
model = dict(
    backbone=dict(type='ResNet3dCSN', with_pool2=False),
    data_preprocessor=dict(mean=[110.2008, 100.63983, 95.99475], std=[58.14765, 56.46975, 55.332195]))
"""
FORMER_BGR_CONFIG = """
model = dict(backbone=dict(type='ResNet3dCSN', with_pool2=False, norm_cfg=dict(type='BN3d', eps=0.002)))
img_norm_cfg = dict(mean=[102, 127.5, 153], std=[51, 76.5, 102], to_bgr=True)
"""

FAMILIES = {
    "torchvision r3d": Family(make=lambda: video_network(video.BasicBlock, video.Conv3DSimple, pools=False)),
    "torchvision r2plus1d": Family(
        make=lambda: video_network(video.BasicBlock, video.Conv2Plus1D, pools=False),
        settings={"visual_block": "r2plus1d", "r2plus1d_middle": "block"},
    ),
    "VMZ ir-CSN": csn("ir_csn", eps=1e-3),
    "VMZ ip-CSN": csn("ip_csn", eps=1e-3),
    "VMZ R(2+1)D-34": Family(
        make=lambda: video_network(video.BasicBlock, matched_2plus1d, pools=False),
        eps=1e-3,
        settings={"visual_block": "r2plus1d"},
    ),
    "VMZ R(2+1)D-152": Family(
        make=lambda: video_network(video.Bottleneck, matched_2plus1d, pools=False),
        eps=1e-3,
        settings={"visual_block": "r2plus1d", "visual_residual": "bottleneck"},
    ),
    "VMZ R(2+1)D-152 with use_pool1": Family(
        make=lambda: video_network(video.Bottleneck, matched_2plus1d, pools=True),
        eps=1e-3,
        settings={"visual_block": "r2plus1d", "visual_residual": "bottleneck", "visual_pooling": "max"},
    ),
    "MMAction2 ir-CSN": csn("ir_csn", store=mmaction_file, eps=1e-3, statistics=IMAGENET),
    "MMAction2 ip-CSN": csn("ip_csn", store=with_config(CSN_CONFIG), eps=1e-3),
    "MMAction2 BGR": csn(
        "ir_csn",
        store=with_config(FORMER_BGR_CONFIG),
        eps=2e-3,
        statistics=((0.4, 0.5, 0.6), (0.2, 0.3, 0.4)),
        is_bgr=True,
    ),
    "MMAction2 TSN": Family(
        make=FrameMean,
        store=mmaction_file,
        statistics=IMAGENET,
        settings={"visual_block": "r2d", "visual_layers": (1, 1, 1, 1), "visual_width": 64},
    ),
    "PyTorchVideo CSN": csn("ir_csn", store=pytorchvideo_file, statistics=SLOWFAST),
    "PyTorchVideo create_csn": Family(
        make=lambda: video_network(video.Bottleneck, depthwise, pools=False),
        store=pytorchvideo_file,
        statistics=SLOWFAST,
        settings={"visual_block": "ir_csn", "visual_residual": "bottleneck", "visual_pooling": "none"},
    ),
}
