"""Pre-trained encoders of images and videos by name, each with the preprocessing that it was trained with.

    timm:NAME              a model of timm, with weights from the Hugging Face hub or its cache
    timm:FOLDER            the same from a folder with config.json and model.safetensors
    torchvision:NAME       a model of torchvision with its default weights
    transformers:NAME      a model of the Hugging Face hub or a folder, such as ``facebook/dinov2-small``
    module:callable        your own function or model: uint8 images (n, 3, height, width) to features (n, channels)

Weights are never unpickled: timm reads safetensors or tensors only, torchvision tensors only.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial

import torch
from jaxtyping import Float32
from torch import Tensor, nn

from gblend.config.custom_code import import_callable
from gblend.embedding.layer_outputs import LayerOutputs, mean_over_positions
from gblend.embedding.precision import in_precision
from gblend.embedding.video_models import as_in_library, usual_frames
from gblend.errors import InputError
from gblend.networks.backbones.backbone import ImageFormat, Images
from gblend.networks.backbones.encoder import LOADERS, load_backbone
from gblend.networks.backbones.identity import Identity, identify
from gblend.networks.prepare import require_working_cudnn
from gblend.schemas.checks import require
from gblend.schemas.embedding_options import DEFAULT_OPTIONS, EmbeddingOptions, Precision

Features = Float32[Tensor, "image channel"]


@dataclass(frozen=True, kw_only=True, slots=True)
class ImageEncoder:
    """A frozen encoder of images, or of videos."""

    name: str
    """As the user gave it."""
    network: Callable[[Tensor], Tensor]
    """Maps the images to features."""
    format: ImageFormat | None
    """None if the model takes images as they are stored."""
    identity: Identity
    precision: Precision = "fp32"
    position: float = 0.5
    """Where the crop lies along the longer side of an image, from 0 to 1."""
    frames: int | None = None
    """Of an encoder of videos: the number of frames that give one feature vector."""
    antialias: bool = True

    def prepare(self, images: Images) -> Tensor:
        """Return the input of the model. This is the part for CPU cores."""
        if self.format is None:
            return images
        prepared = self.format.apply(images, position=self.position, antialias=self.antialias)
        return prepared if self.frames is None else prepared.unflatten(0, (-1, self.frames)).transpose(1, 2)

    def encode(self, prepared: Tensor) -> Features:
        """Return the features of prepared images."""
        with torch.inference_mode(), in_precision(self.precision, prepared.device):
            features = self.network(prepared)
        if not isinstance(features, Tensor) or features.ndim != 2 or len(features) != len(prepared):
            shape = tuple(features.shape) if isinstance(features, Tensor) else type(features).__name__
            raise InputError(f"encoder {self.name} must return ({len(prepared)}, channels), returned {shape}")
        return features.float()


def load_encoder(
    name: str, *, device: torch.device | None = None, options: EmbeddingOptions = DEFAULT_OPTIONS
) -> ImageEncoder:
    """Load an encoder by its name."""
    library, _, model = name.partition(":")
    if not model:
        raise InputError(f"encoder {name!r} must be timm:NAME, torchvision:NAME, transformers:NAME or module:callable")
    if frames := usual_frames(name):
        options.require_only(("frames", "size_px", "crop", "precision"), encoder=f"{name}, which encodes videos")
        frames = options.frames or frames
    if library in LOADERS:
        allowed = ("layers", "frames", "max_frames", "size_px", "crop", "precision")
        options.require_only(allowed, encoder=f"{name}, which encodes images")
        network, image_format = _pretrained(name, options.size_px, frames)
        if image_format is not None and not options.crop:
            image_format = replace(image_format, short_side_px=None, squeezed_px=None)
    else:
        options.require_only(
            ("frames", "max_frames", "crop", "precision"), encoder=f"{name}, a custom encoder of images"
        )
        network, image_format = _own(name), None
    if isinstance(network, nn.Module):
        network = network.eval().requires_grad_(False).to(device or torch.device("cpu"))
        if frames and device is not None and device.type == "cuda":
            require_working_cudnn(network)
    identity = identify(network, name)
    if options.layers:
        layers = LayerOutputs(network, options.layers, pool=mean_over_positions, name=name)
        network = partial(_join_layers, network, layers)
    return ImageEncoder(
        name=name,
        network=network,
        format=image_format,
        identity=identity,
        precision=options.precision,
        frames=frames,
        antialias=not (frames and library == "torchvision"),
    )


def _pretrained(name: str, size_px: int | None, frames: int | None) -> tuple[nn.Module, ImageFormat | None]:
    """Return a model of a library. With ``size_px``, it reads the central square of an image."""
    backbone = load_backbone(name, size_px=size_px)
    if (counts := backbone.frames) is not None:
        require((frames or 0) in counts, "frames", f"{'at least ' * (len(counts) > 1)}{counts[0]} for {name}", frames)
    if size_px is None or backbone.format is None:
        return backbone.network, as_in_library(name, backbone.format) if frames and backbone.format else backbone.format
    return backbone.network, replace(backbone.format, short_side_px=size_px, squeezed_px=None)


def _join_layers(network: Callable[[Tensor], Tensor], layers: LayerOutputs, prepared: Tensor) -> Features:
    return torch.cat([output.float() for output in layers.compute(lambda: network(prepared))], dim=1)


def _own(name: str) -> Callable[[Tensor], Tensor]:
    made = import_callable("encoder", name, purpose="no argument, or with images")
    if isinstance(made, type) and issubclass(made, nn.Module):
        return made()
    return made
