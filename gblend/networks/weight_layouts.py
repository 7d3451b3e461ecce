"""The state dicts of other libraries: their names as a trunk's, and what their networks had besides the tensors.

The names and shapes tell the library. Its source tells the rest:

    torchvision    ``models/video/resnet.py`` and ``models/resnet.py``
    VMZ            ``pt/vmz/models`` and ``c2/tutorials/model_zoo.md`` of facebookresearch/VMZ. The port has
                   torchvision's names, but torchvision has no CSN, and its R(2+1)D has other widths.
    MMAction2      ``configs/recognition`` of open-mmlab/mmaction2, and the configuration in the file
    PyTorchVideo   ``models/hub/csn.py`` of facebookresearch/pytorchvideo, trained with ``configs/Kinetics`` of
                   facebookresearch/SlowFast

All of them read RGB, and have the stride of a bottleneck in its second convolution, as the trunks do.
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Literal, TypeGuard

from torch import Tensor

from gblend.config.model_config import DEFAULT_EPS
from gblend.errors import InputError
from gblend.networks.mmaction_config import backbone_differences, parse_config, section, with_backbone_defaults
from gblend.networks.resnet3d import matched_width
from gblend.networks.weight_files import WeightFile

State = dict[str, Tensor]
Rules = Sequence[tuple[str, str]]

FIRST_CONV = "stem.0.weight"

CAFFE2_EPS = 1e-3
"""The eps of BatchNorm with which VMZ's models were trained."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Normalization:
    """Mean and standard deviation of red, green and blue, for values from 0 to 255."""

    mean: tuple[float, ...]
    std: tuple[float, ...]


IMAGENET = Normalization(mean=(123.675, 116.28, 103.53), std=(58.395, 57.12, 57.375))
SLOWFAST = Normalization(mean=(0.45 * 255,) * 3, std=(0.225 * 255,) * 3)


@dataclass(frozen=True, kw_only=True, slots=True)
class Windows:
    """The windows on which a library's published models were trained."""

    frames: tuple[int, ...]
    """The number of frames, or several if its models differ."""
    fps: float
    """Frames per second. Every second frame of Kinetics counts as 15."""
    crop_px: int


CSN_WINDOWS = Windows(frames=(32,), fps=15.0, crop_px=224)


@dataclass(frozen=True, kw_only=True, slots=True)
class TrainedWith:
    """What the network of some weights had, and their tensors do not show."""

    source: str
    """Whose network it is, for messages."""
    pooling: Literal["max", "none"]
    """The pooling after the stem."""
    has_either_pooling: bool = False
    """Whether only the published weights have ``pooling``, and the library makes the other network by default."""
    eps: float = DEFAULT_EPS
    """The eps of BatchNorm."""
    normalization: Normalization | None = None
    """The normalization of frames that the trunk must apply. None keeps gblend's, which is VMZ's."""
    windows: Windows | None = None
    caveats: tuple[str, ...] = ()
    """What gblend does not reproduce on frames, or cannot know. Each is a sentence that follows the file's path."""


_PREFIXES = ("module.", "model.", "backbone.")
"""Of `DistributedDataParallel`, of SlowFast's wrapper of PyTorchVideo, and of MMAction2's recognizers."""

_IGNORED = r"(fc|cls_head|data_preprocessor|blocks\.\d+\.proj)\."
"""Classifiers, and the copy of its configuration's mean and std that MMAction2 may store."""

_OTHER_R2PLUS1D = {
    "conv1.conv.conv_s.weight": ("MMAction2", "its stem is wider, and its shortcuts have two convolutions"),
    "blocks.1.res_blocks.0.branch2.conv_b.conv_xy.weight": ("PyTorchVideo", "its blocks convolve over time first"),
}
"""By a parameter that only such a network has: its library, and a difference to gblend's."""

_FROM_TORCHVISION: Rules = (
    (r"^conv1\.", "stem.0."),
    (r"^bn1\.", "stem.1."),
    (r"^layer(\d+)\.(\d+)\.downsample\.", r"layer\1.\2.shortcut."),
    # Video models name convolution and norm "conv2.0" and "conv2.1", image models "conv2" and "bn2".
    (r"^layer(\d+)\.(\d+)\.conv(\d)\.(?=\d)", r"layer\1.\2.convs.\3."),
    (r"^layer(\d+)\.(\d+)\.conv(\d)\.", r"layer\1.\2.convs.\3.0."),
    (r"^layer(\d+)\.(\d+)\.bn(\d)\.", r"layer\1.\2.convs.\3.1."),
)

# The other layouts are first converted to the names of torchvision's video models.
_FROM_MMACTION: Rules = (
    (r"^conv1\.", "stem."),
    (r"\.conv2\.0\.(conv|bn)\.", r".conv2.\1."),  # An ir-CSN has a sequence of one convolution.
    (r"\.conv\.", ".0."),
    (r"\.bn\.", ".1."),
)
_FROM_MMACTION_IP_CSN: Rules = (
    (r"\.conv2\.0\.conv\.", ".conv2.0.0."),
    (r"\.conv2\.0\.bn\.", ".conv2.0.1."),
    (r"\.conv2\.1\.conv\.", ".conv2.0.2."),
    (r"\.conv2\.1\.bn\.", ".conv2.1."),
    *_FROM_MMACTION,
)
_FROM_PYTORCHVIDEO: Rules = (
    (r"^blocks\.0\.conv\.", "stem.0."),
    (r"^blocks\.0\.norm\.", "stem.1."),
    (r"^blocks\.(\d+)\.res_blocks\.", r"layer\1."),
    (r"\.branch1_conv\.", ".downsample.0."),
    (r"\.branch1_norm\.", ".downsample.1."),
    *((rf"\.branch2\.conv_{letter}\.", f".conv{number}.0.") for number, letter in enumerate("abc", 1)),
    *((rf"\.branch2\.norm_{letter}\.", f".conv{number}.1.") for number, letter in enumerate("abc", 1)),
)


def convert_layout(file: WeightFile, *, path: str) -> tuple[State, TrainedWith | None]:
    """Return a file's tensors by a trunk's names, and what their network had; None if the layout is no library's."""
    state = file.state
    for prefix in _PREFIXES:
        state = {name.removeprefix(prefix): values for name, values in state.items()}
    state = {name: values for name, values in state.items() if not re.match(_IGNORED, name)}
    _refuse_other_r2plus1d(state, path)
    if "conv1.conv.weight" in state:
        is_ip_csn = "layer1.0.conv2.1.conv.weight" in state
        renamed = _renamed(state, _FROM_MMACTION_IP_CSN if is_ip_csn else _FROM_MMACTION)
        return _of_mmaction(renamed, parse_config(file.mmaction_config))
    if "blocks.0.conv.weight" in state:
        renamed = _renamed(state, _FROM_PYTORCHVIDEO)
        return renamed, _of_pytorchvideo(renamed)
    renamed = _renamed(state)
    if "conv1.weight" in state and state["conv1.weight"].dim() == 4:
        return renamed, _of_image_model()
    has_video_names = FIRST_CONV in state and any(name.startswith("layer1.") for name in state)
    return renamed, _of_video_model(renamed) if has_video_names else None


def _renamed(state: State, to_torchvision: Rules = ()) -> State:
    return {_trunk_name(name, to_torchvision): values for name, values in state.items()}


def _trunk_name(name: str, to_torchvision: Rules = ()) -> str:
    """Convert the name of a parameter to ours.

    >>> _trunk_name("layer2.0.conv1.0.3.weight"), _trunk_name("layer4.1.bn2.bias"), _trunk_name("bn1.weight")
    ('stages.1.0.convs.0.0.3.weight', 'stages.3.1.convs.1.1.bias', 'stem.1.weight')
    >>> _trunk_name("blocks.1.res_blocks.2.branch2.norm_c.bias", _FROM_PYTORCHVIDEO)
    'stages.0.2.convs.2.1.bias'
    """
    for pattern, replacement in (*to_torchvision, *_FROM_TORCHVISION):
        name = re.sub(pattern, replacement, name)
    name = re.sub(r"(?<=\.convs\.)\d+", lambda match: str(int(match[0]) - 1), name)
    return re.sub(r"^layer(\d+)", lambda match: f"stages.{int(match[1]) - 1}", name)


def _refuse_other_r2plus1d(state: State, path: str) -> None:
    """Raise `InputError` for the networks that have the name of gblend's ``r2plus1d``, but other layers."""
    for name, (library, difference) in _OTHER_R2PLUS1D.items():
        if name in state:
            raise InputError(
                f"{path} has the R(2+1)D of {library}, which is not gblend's: {difference}; use an R(2+1)D of VMZ or "
                f"torchvision, or a CSN of {library}"
            )


def _is_csn(state: State) -> bool:
    """Return whether the first block has a depthwise convolution."""
    kernels = [values for name, values in state.items() if name.startswith("stages.0.0.") and values.dim() == 5]
    return any(kernel.shape[1:] == (1, 3, 3, 3) for kernel in kernels)


def _of_pytorchvideo(state: State) -> TrainedWith:
    trained = TrainedWith(source="PyTorchVideo", pooling="max", normalization=SLOWFAST)
    # The published CSN-101 pools after its stem, and ``create_csn`` by default does not.
    return replace(trained, has_either_pooling=True, windows=CSN_WINDOWS) if _is_csn(state) else trained


def _of_image_model() -> TrainedWith:
    # Releases have loaded these files without ImageNet's normalization, and the runs that they began must go on so.
    caveat = (
        "has the layout of torchvision's image models, which expect ImageNet's mean and standard deviation, and this "
        "encoder normalizes frames with those of Kinetics; --model.encoders.rgb torchvision:NAME uses ImageNet's"
    )
    return TrainedWith(source="torchvision", pooling="max", caveats=(caveat,))


def _of_video_model(state: State) -> TrainedWith:
    """Tell VMZ's port from torchvision, whose names it has."""
    vmz = TrainedWith(source="VMZ's port", pooling="max", eps=CAFFE2_EPS, windows=CSN_WINDOWS)
    if _is_csn(state):
        return vmz
    # In the first block that widens, torchvision's R(2+1)D has fewer channels in the middle of this convolution.
    spatial = state.get("stages.1.0.convs.1.0.0.weight")
    if spatial is None or spatial.dim() != 5 or len(spatial) != matched_width(spatial.shape[1], spatial.shape[1]):
        return TrainedWith(source="torchvision", pooling="none", windows=Windows(frames=(16,), fps=15.0, crop_px=112))
    if "stages.0.0.convs.2.0.weight" in state:  # Bottlenecks, as in R(2+1)D-152.
        # The published weights were trained without pooling: VMZ's converter has none, and at their 112 px, Caffe2's
        # last layer averages 7x7 cells. Yet the port's ``r2plus1d_152`` pools by default, as do models trained with it.
        return replace(
            vmz, pooling="none", has_either_pooling=True, windows=Windows(frames=(32,), fps=15.0, crop_px=112)
        )
    return replace(vmz, pooling="none", windows=Windows(frames=(8, 32), fps=15.0, crop_px=112))


def _of_mmaction(state: State, config: Mapping[str, Any]) -> tuple[State, TrainedWith]:
    """Follow the configuration in the file, or else those that MMAction2 publishes."""
    caveats = []
    backbone = section(config, "model", "backbone")
    if not backbone:
        backbone, caveat = _published_backbone(state)
        caveats.append(f"does not contain its configuration of MMAction2, {caveat}")
    backbone = with_backbone_defaults(backbone)
    # Of gblend's trunks, those with 3x3x3 convolutions after the first stage have a stride in time.
    kernels = {values.shape[2:] for name, values in state.items() if name.startswith("stages.1.")}
    temporal_strides = (1, 2, 2, 2) if (3, 3, 3) in kernels else (1, 1, 1, 1)
    if differences := backbone_differences(backbone, temporal_strides=temporal_strides):
        caveats.append(
            f"is of a backbone of MMAction2 with {', '.join(differences)}, which gblend's network does not have, so "
            "its features differ"
        )
    # Before version 1.0, frames were normalized by the data pipeline.
    frames = section(config, "model", "data_preprocessor") or section(config, "img_norm_cfg")
    mean, std = frames.get("mean"), frames.get("std")
    normalization = Normalization(mean=mean, std=std) if _is_per_channel(mean) and _is_per_channel(std) else IMAGENET
    if config and normalization is IMAGENET:
        caveats.append("has no mean and standard deviation of RGB in its configuration, so it gets ImageNet's")
    if frames.get("to_bgr") or frames.get("to_rgb"):  # Either reverses the channels, and MMAction2 decodes to RGB.
        state = {**state, FIRST_CONV: state[FIRST_CONV].flip(1)}
        normalization = Normalization(mean=normalization.mean[::-1], std=normalization.std[::-1])
    eps = section(backbone, "norm_cfg").get("eps")
    return state, TrainedWith(
        source="MMAction2",
        pooling="max" if backbone.get("with_pool1", True) else "none",
        eps=eps if isinstance(eps, float) else DEFAULT_EPS,
        normalization=normalization,
        windows=CSN_WINDOWS if _is_csn(state) else None,
        caveats=tuple(caveats),
    )


def _published_backbone(state: State) -> tuple[Mapping[str, Any], str]:
    """Return the usual backbone with these tensors, and the end of a sentence on what else it could be."""
    if _is_csn(state):
        return {"type": "ResNet3dCSN", "with_pool2": False}, (
            "so it gets the mean and standard deviation of ImageNet, as MMAction2's CSNs from IG-65M do; those that "
            "it ported from Sports-1M or Kinetics alone expect VMZ's, so load these from VMZ's own files"
        )
    if state[FIRST_CONV].dim() == 4:
        return {"type": "ResNet"}, "so it is read as a TSN; a C2D has the same tensors, and pools in another way"
    return {"type": "ResNet3d"}, "so it is read as a ResNet3d with default arguments"


def _is_per_channel(values: object) -> TypeGuard[tuple[float, ...]]:
    return isinstance(values, tuple) and len(values) == 3 and all(isinstance(each, int | float) for each in values)
