"""What all pre-trained models have in common, whichever library they come from."""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from typing import Any, ParamSpec, TypeVar

import torch
import torch.nn.functional as F
from jaxtyping import Float32, UInt8
from torch import Tensor, nn

from gblend.errors import InputError

Images = UInt8[Tensor, "image 3 height width"]
"""Red, green and blue."""

Arguments = ParamSpec("Arguments")
Result = TypeVar("Result")


@dataclass(frozen=True, kw_only=True, slots=True)
class ImageFormat:
    """What a model expects of its images."""

    height_px: int
    width_px: int
    short_side_px: int | None
    """Length of the shorter side before the centre is cropped. None: the image is squeezed."""
    squeezed_px: tuple[int, int] | None = None
    """Height and width to which it is squeezed before the centre is cropped. None: those that the model reads."""
    interpolation: str
    """``bilinear`` or ``bicubic``."""
    mean: tuple[float, float, float]
    """Of red, green and blue, in [0, 1]."""
    sd: tuple[float, float, float]

    def apply(self, images: Images, *, position: float = 0.5, antialias: bool = True) -> Float32[Tensor, "image 3 h w"]:
        """Scale, crop and standardize images. The crop lies at a ``position`` along their longer side, from 0 to 1.

        >>> import torch
        >>> images = torch.full((2, 3, 64, 96), 255, dtype=torch.uint8)
        >>> format = ImageFormat(height_px=28, width_px=28, short_side_px=32, interpolation="bicubic",
        ...                        mean=(0.5, 0.5, 0.5), sd=(0.25, 0.25, 0.25))
        >>> format.apply(images).shape, float(format.apply(images).mean())
        (torch.Size([2, 3, 28, 28]), 2.0)
        """
        from torchvision.transforms.v2 import InterpolationMode, functional  # Training needs none of it.

        size = [self.height_px, self.width_px]
        scaled = functional.resize(
            images,
            [*(self.squeezed_px or size)] if self.short_side_px is None else [self.short_side_px],
            interpolation=InterpolationMode(self.interpolation),
            antialias=antialias,
        )
        if position != 0.5:
            axis = 2 if scaled.shape[2] > scaled.shape[3] else 3
            length = min(size[axis - 2], scaled.shape[axis])
            scaled = scaled.narrow(axis, round(position * (scaled.shape[axis] - length)), length)
        cropped = functional.center_crop(scaled, size)
        return functional.normalize(cropped.float() / 255, list(self.mean), list(self.sd))


@dataclass(frozen=True, kw_only=True, slots=True)
class Backbone:
    """A pre-trained model without its classifier."""

    network: nn.Module
    """Maps standardized images (n, 3, height, width), or videos (n, 3, time, height, width), to (n, output_dim).
    One of audio maps samples from -1 to 1, (n, 1, samples)."""
    output_dim: int
    """Length of the features."""
    format: ImageFormat | None
    """What it expects of its images. None: it reads audio."""
    frames: range | None = None
    """Numbers of frames it can take. None: it takes single images."""
    sample_rate_hz: int | None = None
    """Samples per second of the audio that it reads."""
    architecture: Mapping[str, Any]
    """JSON values from which the library makes the same model without its weights."""


def one_line(error: Exception) -> str:
    """Return the message of a library's error in one short line."""
    return " ".join(str(error).split())[:200] or type(error).__name__


def no_weights(encoder: str, error: Exception, *, folder: str = "the folder of the Hugging Face cache") -> str:
    """Return the message for weights that cannot be loaded."""
    reason = f"{type(error).__name__}: {one_line(error)}"
    return (
        f"the weights of {encoder} cannot be loaded ({reason}); offline, copy them from a machine that has "
        f"them, with {folder}"
    )


def require_size(
    network: nn.Module,
    size_px: int,
    *,
    name: str,
    set_size: Callable[[int], object] = lambda _: None,
    frames: int | None = None,
) -> None:
    """Raise `InputError` unless a model can read images of this height and width, or videos of so many frames.

    Some models take only multiples of 16 or 32 px, or one size. The message names sizes near this one that fit.
    ``set_size`` prepares the model for a size.
    """
    network.eval()

    def problem_with(side_px: int) -> str:
        time = () if frames is None else (frames,)
        try:
            set_size(side_px)
            with torch.no_grad():  # Not inference mode: some models keep what they compute for later steps.
                network(torch.zeros(1, 3, *time, side_px, side_px))
        except Exception as error:
            return one_line(error)
        return ""

    if problem := problem_with(size_px):
        near = [side for side in (size_px // 32 * 32, size_px // 32 * 32 + 32) if side and not problem_with(side)]
        hint = f"choose {' or '.join(map(str, near))}" if near else "leave it out"
        raise InputError(f"{name} cannot read images of size_px {size_px} ({problem}); {hint}")


def with_gradients(function: Callable[Arguments, Result]) -> Callable[Arguments, Result]:
    """Let a function record gradients, as `used_by` needs, also inside `torch.no_grad` or `torch.inference_mode`."""
    return torch.inference_mode(False)(torch.enable_grad()(function))


def used_by(features: Tensor, network: nn.Module) -> set[str]:
    """Return the names of the parameters of a model on which its features depend.

    >>> network = nn.Sequential(nn.Linear(2, 3), nn.Linear(3, 4))
    >>> sorted(used_by(network[0](torch.zeros(1, 2)), network))
    ['0.bias', '0.weight']
    """
    parameters = dict(network.named_parameters())
    gradients = torch.autograd.grad(features.sum(), [*parameters.values()], allow_unused=True)
    return {name for name, gradient in zip(parameters, gradients, strict=True) if gradient is not None}


@torch.no_grad()
def clear_unused(network: nn.Module, missing: Collection[str], used: Collection[str], *, name: str) -> None:
    """Set parameters that a checkpoint lacks to zero. If the features use one, they would be noise: an `InputError`.

    transformers fills them at random, so the same weights would have another checksum after every load. New norms stay,
    because they are always the same and only standardize.
    """
    for parameter_name, parameter in network.named_parameters():
        if parameter_name in missing and "norm" not in parameter_name:
            if parameter_name in used:
                raise InputError(
                    f"{name} has no weights for {parameter_name}, which its features need; choose a model that was "
                    "fine-tuned for classification"
                )
            parameter.zero_()


class PatchLayer(nn.Conv3d):
    """First layer of a video transformer: a 3D convolution whose stride equals its kernel, as a linear layer.

    So it reads patches that do not overlap. A matrix product of the patches and the weights gives the same result
    without the 3D convolutions of cuDNN, some versions of which are slow or wrong (`gblend.networks.prepare`). Its
    parameters are those of `torch.nn.Conv3d`.
    """

    def forward(self, x: Tensor) -> Tensor:  # type: ignore[override]
        """Map (batch, channels, time, height, width) to (batch, outputs, ...), with each axis divided by its stride."""
        for axis, size in enumerate(self.kernel_size, start=2):
            x = x.unfold(axis, size, size)
        patches = x.movedim(1, 4).flatten(4)  # (batch, time, height, width, channels * kernel)
        return F.linear(patches, self.weight.flatten(1), self.bias).movedim(4, 1)


def use_patch_layers(network: nn.Module) -> None:
    """Replace each ``Conv3d`` whose stride equals its kernel size by a `PatchLayer` with the same parameters.

    >>> import torch
    >>> first = nn.Conv3d(3, 8, kernel_size=(2, 4, 4), stride=(2, 4, 4))
    >>> video = torch.randn(1, 3, 5, 12, 8)
    >>> expected = first(video)
    >>> use_patch_layers(first)
    >>> type(first).__name__, torch.allclose(first(video), expected, atol=1e-5)
    ('PatchLayer', True)
    """
    for module in network.modules():
        if (
            type(module) is nn.Conv3d
            and module.stride == module.kernel_size != (1, 1, 1)
            and (module.groups, module.padding, module.dilation) == (1, (0, 0, 0), (1, 1, 1))
        ):
            module.__class__ = PatchLayer  # Copies of branches keep it, which a replaced method would not.
