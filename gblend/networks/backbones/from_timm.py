"""Image models of timm, from the Hugging Face hub, its cache or a folder. Weights are never unpickled."""

import json
import os
import re
from collections.abc import Mapping
from importlib import import_module
from typing import Any

from gblend.errors import InputError
from gblend.networks.backbones.backbone import Backbone, ImageFormat, no_weights, require_size
from gblend.networks.backbones.hub import CONFIG, TIMM_PREFIX, WEIGHTS, hub_model, local_folder


def load_timm(model: str, *, architecture: Mapping[str, Any] | None = None, size_px: int | None = None) -> Backbone:
    """Load a model by its name or from a folder. See `gblend.networks.backbones.encoder.load_backbone`."""
    try:
        timm: Any = import_module("timm")
    except ImportError as error:
        raise InputError("encoders of timm need the package timm: pip install 'gblend[backbones]'") from error
    if architecture is not None:
        network = timm.create_model(
            architecture["name"],
            pretrained_cfg=dict(architecture["pretrained_cfg"]),
            **{**architecture["arguments"], "num_classes": 0},
        )
    else:
        network, architecture = _with_weights(timm, model)
    config: dict[str, Any] = timm.data.resolve_model_data_config(network)
    _, height, width = config["input_size"]
    scaled = int(height / config["crop_pct"]), int(width / config["crop_pct"])
    if config["crop_mode"] == "border":
        raise InputError(f"timm:{model} adds borders to its images, which gblend does not; choose another model")
    if size_px is not None:

        def set_size(side_px: int) -> None:
            """Prepare a transformer for images of another size. Most convolutional networks take any."""
            if hasattr(network, "set_input_size"):
                network.set_input_size(img_size=side_px)
            elif network.pretrained_cfg.get("fixed_input_size"):
                raise InputError("its size is fixed")

        require_size(network, size_px, name=f"timm:{model}", set_size=set_size)
        height = width = size_px
    squeezes = config["crop_mode"] == "squash"
    return Backbone(
        network=network,
        output_dim=getattr(network, "head_hidden_size", None) or network.num_features,
        format=ImageFormat(
            height_px=height,
            width_px=width,
            short_side_px=None if squeezes else min(scaled),
            squeezed_px=scaled if squeezes else None,
            interpolation=config["interpolation"],
            mean=tuple(config["mean"]),
            sd=tuple(config["std"]),
        ),
        architecture=architecture,
    )


def _with_weights(timm: Any, model: str) -> tuple[Any, dict[str, Any]]:
    """Return the model with its weights, and its architecture."""
    hub_id = TIMM_PREFIX.sub("", model)
    if os.path.isdir(model):
        source = f"local-dir:{model}"
    elif re.fullmatch(r"[\w.-]+/[\w.@-]+", hub_id) and not model.startswith("."):
        source = f"hf-hub:{hub_id}"
    elif "/" in model:
        raise InputError(
            f"there is no folder {model!r} with a model of timm; give an absolute path that all machines can read"
        )
    else:
        source = model
        if not timm.is_model(re.split("[.@]", model)[0]):
            similar = timm.list_models(f"*{model.partition('.')[0]}*", pretrained=True)[:3]
            hint = f"; similar: {', '.join(similar)}" if similar else ""
            raise InputError(f"timm has no model {model!r}{hint}; `timm.list_models(pretrained=True)` lists all")
    arguments: dict[str, Any] = {}
    try:
        source, options = _cached(timm, source)
        network = timm.create_model(source, pretrained=True, num_classes=0, **options)
        if source.startswith("hf-hub:"):
            arguments = timm.models.load_model_config_from_hf(hub_id)[2]
        elif source.startswith("local-dir:"):
            with open(f"{source.removeprefix('local-dir:')}/config.json", encoding="utf-8") as file:
                arguments = json.load(file).get("model_args", {})
    except Exception as error:
        what = (
            f"timm:{model}" if "/" not in model or os.path.isdir(model) else f"timm:{model}, which is no folder here,"
        )
        raise InputError(no_weights(what, error)) from error
    # Where the weights came from says nothing about the model.
    config = {name: value for name, value in network.pretrained_cfg.items() if name not in ("file", "source")}
    return network, {"name": config["architecture"], "pretrained_cfg": config, "arguments": arguments}


def _cached(timm: Any, source: str) -> tuple[str, dict[str, Any]]:
    """Return the name and the options with which timm reads a model from the cache, if it is there."""
    if source.startswith("hf-hub:"):
        folder = local_folder(source.removeprefix("hf-hub:"), CONFIG, WEIGHTS[:1])
        return source if folder is None else f"local-dir:{folder}", {}
    repository = "" if source.startswith("local-dir:") else hub_model(f"timm:{source}")
    if not repository:
        return source, {}
    folder = local_folder(repository, WEIGHTS[:1])
    overlay = {"hf_hub_id": repository} if folder is None else {"file": str(folder / WEIGHTS[0]), "custom_load": False}
    return source.partition("@")[0], {"pretrained_cfg_overlay": overlay}
