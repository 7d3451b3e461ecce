"""Pre-trained image encoders by name, each with the preprocessing that it was trained with.

    timm:NAME              a model of timm, with weights from the Hugging Face hub or its cache
    timm:FOLDER            the same from a folder with config.json and model.safetensors
    torchvision:NAME       an image model of torchvision with its default weights
    transformers:NAME      an image model of the Hugging Face hub or a folder, such as ``facebook/dinov2-small``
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
from gblend.data.embedding_options import DEFAULT_OPTIONS, EmbeddingOptions, Precision
from gblend.embedding.layer_outputs import LayerOutputs, mean_over_positions
from gblend.embedding.precision import in_precision
from gblend.errors import InputError
from gblend.networks.backbones.backbone import ImageFormat, Images
from gblend.networks.backbones.encoder import LOADERS, load_backbone
from gblend.networks.backbones.identity import Identity, identify

Features = Float32[Tensor, "image channel"]


@dataclass(frozen=True, kw_only=True, slots=True)
class ImageEncoder:
    """A frozen encoder of images."""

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

    def prepare(self, images: Images) -> Tensor:
        """Return the input of the model. This is the part for CPU cores."""
        return images if self.format is None else self.format.apply(images, position=self.position)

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
    if library in LOADERS:
        allowed = ("layers", "frames", "max_frames", "size_px", "crop", "precision")
        options.require_only(allowed, encoder=f"{name}, which encodes images")
        network, image_format = _pretrained(name, options.size_px)
        if image_format is not None and not options.crop:
            image_format = replace(image_format, short_side_px=None, squeezed_px=None)
    else:
        options.require_only(
            ("frames", "max_frames", "crop", "precision"), encoder=f"{name}, a custom encoder of images"
        )
        network, image_format = _own(name), None
    if isinstance(network, nn.Module):
        network = network.eval().requires_grad_(False).to(device or torch.device("cpu"))
    identity = identify(network, name)
    if options.layers:
        layers = LayerOutputs(network, options.layers, pool=mean_over_positions, name=name)
        network = partial(_join_layers, network, layers)
    return ImageEncoder(name=name, network=network, format=image_format, identity=identity, precision=options.precision)


def _pretrained(name: str, size_px: int | None) -> tuple[nn.Module, ImageFormat | None]:
    """Return a model of a library. With ``size_px``, it reads the central square of an image."""
    library, _, model = name.partition(":")
    of_videos = InputError(f"{name} does not take single images; choose a model for image classification")
    if library == "torchvision":
        from torchvision.models import list_models, video  # It takes as long to load as PyTorch itself.

        if model in list_models(module=video):  # Before its weights are downloaded.
            raise of_videos
    backbone = load_backbone(name, size_px=size_px)
    if backbone.frames is not None:
        raise of_videos
    if size_px is None or backbone.format is None:
        return backbone.network, backbone.format
    return backbone.network, replace(backbone.format, short_side_px=size_px, squeezed_px=None)


def _join_layers(network: Callable[[Tensor], Tensor], layers: LayerOutputs, prepared: Tensor) -> Features:
    return torch.cat([output.float() for output in layers.compute(lambda: network(prepared))], dim=1)


def _own(name: str) -> Callable[[Tensor], Tensor]:
    made = import_callable("encoder", name, purpose="no argument, or with images")
    if isinstance(made, type) and issubclass(made, nn.Module):
        return made()
    return made
