"""Image and video models of torchvision with their default weights, which are read as tensors only."""

import sys
from collections.abc import Mapping
from typing import Any

from torch import nn

from gblend.errors import InputError
from gblend.networks.backbones.backbone import Backbone, ImageFormat, no_weights, require_size

FIXED_FRAMES = {"mvit_v1_b": range(16, 17), "mvit_v2_s": range(16, 17)}
"""Numbers of frames that models with learned positions in time can take."""


def load_torchvision(
    model: str, *, architecture: Mapping[str, Any] | None = None, size_px: int | None = None
) -> Backbone:
    """Load a model by its name. See `gblend.networks.backbones.encoder.load_backbone`."""
    from torchvision.models import get_model

    weights = _default_weights(model)
    expected = weights.transforms()
    if not hasattr(expected, "crop_size"):
        raise InputError(f"torchvision:{model} is no model for the classification of images or videos")
    # These two standardize their input again, which torchvision sets together with the weights.
    has_sides = model in ("googlenet", "inception_v3")
    options: dict[str, Any] = {"transform_input": True, "init_weights": False} if has_sides else {}
    if model.startswith("vit_"):  # Their positions are those of one size of images.
        options["image_size"] = weights.meta["min_size"][0]
    network: Any = get_model(model, weights=None, **options)
    if architecture is None:
        try:
            network.load_state_dict(weights.get_state_dict(progress=False, weights_only=True))
        except Exception as error:
            raise InputError(no_weights(f"torchvision:{model}", error, folder="the folder TORCH_HOME")) from error
    if has_sides:  # Their side classifiers are for training from scratch.
        network.aux_logits = False
        for name in {"aux1", "aux2", "AuxLogits"} & dict(network.named_children()).keys():
            setattr(network, name, None)
    output_dim = _drop_classifier(network, classes=len(weights.meta["categories"]))
    height, width = (expected.crop_size * 2)[:2]
    is_video = len(expected.crop_size) == 2
    least = weights.meta.get("min_temporal_size", 1)
    if size_px is not None:
        require_size(network, size_px, name=f"torchvision:{model}", frames=least if is_video else None)
        height = width = size_px
    return Backbone(
        network=network,
        output_dim=output_dim,
        format=ImageFormat(
            height_px=height,
            width_px=width,
            short_side_px=expected.resize_size[0],
            interpolation=expected.interpolation.value,
            mean=tuple(expected.mean),
            sd=tuple(expected.std),
        ),
        frames=FIXED_FRAMES.get(model, range(least, sys.maxsize)) if is_video else None,
        architecture={},
    )


def fewest_torchvision_frames(model: str) -> int:
    """Return the fewest frames that a model reads, without making it."""
    weights = _default_weights(model)
    return FIXED_FRAMES[model][0] if model in FIXED_FRAMES else weights.meta.get("min_temporal_size", 1)


def _default_weights(model: str) -> Any:
    from torchvision.models import get_model_weights, list_models

    if model not in list_models():
        similar = [name for name in list_models() if name.startswith(model[:6])][:3]
        raise InputError(f"torchvision has no model {model!r}{'; similar: ' + ', '.join(similar) if similar else ''}")
    return get_model_weights(model).DEFAULT  # pyright: ignore[reportAttributeAccessIssue]


def _drop_classifier(network: nn.Module, *, classes: int) -> int:
    """Replace the last layer, linear or a pointwise convolution, and return the number of its inputs."""
    for name, module in reversed([*network.named_modules()]):
        if isinstance(module, nn.Linear) and module.out_features == classes:
            network.set_submodule(name, nn.Identity())
            return module.in_features
        if isinstance(module, (nn.Conv2d, nn.Conv3d)) and module.out_channels == classes:
            network.set_submodule(name, nn.Identity())
            return module.in_channels
    raise AssertionError("every model for classification has a classifier")
