"""Image and video models of transformers. Weights come from safetensors only, and a model's own code never runs.

The features are what the model's classifier reads: of VideoMAE the normalized mean of all tokens, of ViT the class
token, of a distilled DeiT the mean of its two. Models without a classifier must sum an image up themselves, as DINOv3
and the image tower of CLIP do.
"""

import json
import logging
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from copy import deepcopy
from dataclasses import asdict, replace
from functools import partial
from importlib import import_module
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn

from gblend.errors import InputError
from gblend.networks.backbones.backbone import (
    Backbone,
    ImageFormat,
    clear_unused,
    no_weights,
    one_line,
    require_size,
    used_by,
    with_gradients,
)
from gblend.networks.backbones.hub import CONFIG, PROCESSOR, WEIGHTS, FileNames, from_pretrained
from gblend.process.global_state import log_levels

INTERPOLATIONS = {2: "bilinear", 3: "bicubic"}
"""Names of Pillow's numbers."""

COLOURS = (0, 0, 0), (255, 255, 255), (255, 102, 0)
"""Levels of red, green and blue that show how images are standardized, and in which order the colors are."""


class Features(nn.Module):
    """A model of transformers that returns a plain tensor of features."""

    def __init__(self, model: Any, *, output: str, frames: int | None) -> None:
        super().__init__()
        self.model = model
        self.frames = frames
        name = getattr(model, "main_input_name", "")
        self._input = name if name.startswith("pixel_values") else "pixel_values"  # Some towers do not say it.
        self._output = output

    def forward(self, x: Tensor) -> Tensor:
        """Map images (n, 3, height, width), or videos (n, 3, time, height, width), to (n, channels)."""
        outputs = self.model(**{self._input: x if self.frames is None else x.transpose(1, 2)})
        return getattr(outputs, self._output).flatten(1)


class XClipFeatures(Features):
    """The video tower of X-CLIP, which returns what ``get_video_features`` does."""

    def __init__(self, xclip: Any, *, frames: int | None) -> None:
        parts = {name: getattr(xclip, name) for name in ("vision_model", "visual_projection", "mit")}
        super().__init__(nn.ModuleDict(parts), output="pooler_output", frames=frames)

    def forward(self, x: Tensor) -> Tensor:
        """Map videos (n, 3, time, height, width) to (n, channels)."""
        of_frames = self.model.vision_model(pixel_values=x.transpose(1, 2).flatten(0, 1)).pooler_output
        return self.model.mit(self.model.visual_projection(of_frames).unflatten(0, (len(x), -1))).pooler_output


def import_transformers() -> Any:
    """Return the package transformers."""
    try:
        # Type checkers would take 20 s to read this package after a plain import.
        transformers: Any = import_module("transformers")
    except ImportError as error:
        raise InputError("encoders of transformers need this package: pip install 'gblend[backbones]'") from error
    return transformers


@contextmanager
def quiet_transformers() -> Iterator[None]:
    """Let transformers print errors only, during a ``with`` block or in a decorated function."""
    settings, hub = import_transformers().logging, import_module("huggingface_hub.utils")
    had_bars, hub_had_bars = settings.is_progress_bar_enabled(), not hub.are_progress_bars_disabled()
    settings.disable_progress_bar()  # And those of the hub.
    try:
        with log_levels({"transformers": logging.ERROR}):
            yield
    finally:
        if had_bars:
            settings.enable_progress_bar()
        if hub_had_bars != had_bars:
            (hub.enable_progress_bars if hub_had_bars else hub.disable_progress_bars)()


@quiet_transformers()
def read_config(model: str) -> Any:
    """Return the configuration of a model that is given by name or folder."""
    transformers = import_transformers()
    try:
        return from_pretrained(transformers.AutoConfig, model, CONFIG)
    except Exception as error:
        raise InputError(no_weights(f"transformers:{model}", error)) from error


def reads_images(model: str) -> bool:
    """Whether a model reads images or videos, and no audio."""
    transformers, config = import_transformers(), read_config(model)
    is_visual = type(config) in transformers.IMAGE_PROCESSOR_MAPPING or frames_of(config) is not None
    return is_visual and type(config) not in transformers.FEATURE_EXTRACTOR_MAPPING


def frames_of(config: Any) -> int | None:
    """Return the number of frames that a model of videos reads; None for other models."""
    config = config.vision_config if config.model_type == "xclip" else config
    return getattr(config, "num_frames", None) or getattr(config, "frames_per_clip", None)


def load_model(
    name: str, class_for: Callable[[Any], Any], *needs: FileNames, **settings: Any
) -> tuple[Any, Collection[str]]:
    """Return a model with its weights, and the names of the parameters that these lack.

    ``class_for`` returns its class for its configuration. ``settings`` replace those of the configuration, which
    ignores what it does not have. ``needs`` are further files that it reads.
    """
    config = from_pretrained(import_transformers().AutoConfig, name, CONFIG, **settings)
    options = {"config": config, "dtype": torch.float32, "use_safetensors": True, "output_loading_info": True}
    # On CUDA, transformers would otherwise download kernels, which are code, from the hub.
    network, report = from_pretrained(class_for(config), name, WEIGHTS, *needs, use_kernels=False, **options)
    return network, report["missing_keys"]


def config_to_json(config: Any) -> dict[str, Any]:
    """Return a configuration for `config_from_json`, without where the weights came from."""
    values = json.loads(config.to_json_string(use_diff=False))
    values.pop("_name_or_path", None)
    return values


def config_from_json(values: Mapping[str, Any]) -> Any:
    """Return the configuration that `config_to_json` has described."""
    return import_transformers().AutoConfig.for_model(
        values["model_type"], **{name: value for name, value in values.items() if name != "model_type"}
    )


@with_gradients
@quiet_transformers()
def load_transformers(
    model: str, *, architecture: Mapping[str, Any] | None = None, size_px: int | None = None
) -> Backbone:
    """Load a model by its name or from a folder. See `gblend.networks.backbones.encoder.load_backbone`.

    Most of these models take one size of images. DINOv2 and convolutional ones take others.
    """
    class_for = partial(_class_for, model=model)
    missing: Collection[str] = ()
    if architecture is not None:
        config = config_from_json(architecture["config"])
        network = class_for(config).from_config(config, dtype=torch.float32)
        stored = architecture["format"]
        image_format = ImageFormat(**{**stored, "mean": tuple(stored["mean"]), "sd": tuple(stored["sd"])})
    else:
        try:
            network, missing = load_model(model, class_for)
            image_format = _format_of(_load_processor(model), model)
        except OneLineError:
            raise
        except Exception as error:
            raise InputError(no_weights(f"transformers:{model}", error)) from error
        config = network.config
    try:
        with torch.device("meta"):  # There, PyTorch computes shapes only.
            copy = class_for(config).from_config(deepcopy(config), dtype=torch.float32)
            features = _without_classifier(copy, config)
            time = () if features.frames is None else (features.frames,)
            output = features.eval()(torch.zeros(1, 3, *time, image_format.height_px, image_format.width_px))
    except Exception as error:
        raise InputError(
            f"transformers:{model} ({config.model_type}) does not sum an image up in one vector ({one_line(error)}); "
            "choose a model for classification"
        ) from error
    features = _without_classifier(network, config)
    if missing:
        clear_unused(network, missing, used_by(output, copy), name=f"transformers:{model}")
    if size_px is not None:
        require_size(features, size_px, name=f"transformers:{model}", frames=features.frames)
    return Backbone(
        network=features,
        output_dim=output.shape[1],
        format=image_format if size_px is None else replace(image_format, height_px=size_px, width_px=size_px),
        frames=None if features.frames is None else range(features.frames, features.frames + 1),
        architecture={"config": config_to_json(config), "format": asdict(image_format)},
    )


class OneLineError(InputError):
    """The model can be loaded, but not used. The message says why."""


def _load_processor(model: str) -> Any:
    """Return what prepares the images of a model. Some models of videos have only a processor of videos."""
    transformers = import_transformers()
    try:
        return from_pretrained(transformers.AutoImageProcessor, model, PROCESSOR)
    except (OSError, ValueError):
        return from_pretrained(transformers.AutoVideoProcessor, model, PROCESSOR)


def _class_for(config: Any, model: str) -> Any:
    """Return the class that creates the model: with a classifier where there is one."""
    transformers = import_transformers()
    if not hasattr(config, "vision_config"):
        for name in ("AutoModelForVideoClassification", "AutoModelForImageClassification"):
            if type(config) in getattr(transformers, name)._model_mapping:
                return getattr(transformers, name)
    known = transformers.AutoModel._model_mapping
    reads = getattr(known[type(config)], "main_input_name", "") if type(config) in known else ""
    if hasattr(config, "vision_config") or reads.startswith("pixel_values"):
        return transformers.AutoModel
    raise OneLineError(
        f"transformers:{model} ({config.model_type}) encodes neither images nor videos; for audio, see `gblend embed`"
    )


def _without_classifier(network: Any, config: Any) -> Features:
    """Return the part that computes the features."""
    if config.model_type == "xclip":
        return XClipFeatures(network, frames=frames_of(config))
    if hasattr(config, "vision_config"):
        tower = getattr(network, "vision_model", network)
        return Features(tower, output="pooler_output", frames=None)
    classifiers = [
        name
        for name, part in network.named_children()
        if name != network.base_model_prefix and _output_dim(part) == config.num_labels
    ]
    for name in classifiers:  # A distilled model has two.
        setattr(network, name, nn.Identity())
    return Features(network, output="logits" if classifiers else "pooler_output", frames=frames_of(config))


def _output_dim(part: nn.Module) -> int | None:
    """Return the number of outputs of the last linear layer."""
    return next((layer.out_features for layer in reversed([*part.modules()]) if isinstance(layer, nn.Linear)), None)


def _format_of(processor: Any, model: str) -> ImageFormat:
    """Return what a processor does with images, as it does with three images of one color.

    It is an error if it does something else than to resize, crop and standardize.
    """
    crops = getattr(processor, "do_center_crop", False)
    name = processor.model_input_names[0]
    try:
        size = dict(processor.crop_size if crops else processor.size)
        height_px, width_px = (size.get(edge) or size["shortest_edge"] for edge in ("height", "width"))
        prepared = []
        for colour in COLOURS:
            image = np.full((256, 256, 3), colour, np.uint8)
            given = {"videos": [image[None]]} if name.endswith("videos") else {"images": [image]}
            values = processor(**given, return_tensors="pt")[name].reshape(3, height_px, width_px)
            prepared.append(values[:, height_px // 2, width_px // 2].double())
        black, white, orange = prepared
        sd = 1 / (white - black)
        mean = -black * sd
        if not torch.allclose(orange, (torch.tensor(COLOURS[2]) / 255 - mean) / sd, atol=1e-3):
            raise InputError("it mixes or swaps colors")
    except Exception as error:
        raise OneLineError(
            f"transformers:{model} prepares its images in a way that gblend does not know ({type(processor).__name__}"
            f": {one_line(error)}); choose another model, or the same from timm"
        ) from error
    stated = processor.image_mean, processor.image_std  # Some rescale before or after, or do not standardize.
    is_so = processor.do_normalize and np.allclose(stated, (mean, sd), atol=1e-5)
    return ImageFormat(
        height_px=height_px,
        width_px=width_px,
        short_side_px=dict(processor.size).get("shortest_edge") if crops else None,
        interpolation=INTERPOLATIONS.get(int(processor.resample or 2), "bilinear"),
        mean=tuple(stated[0] if is_so else mean.tolist()),
        sd=tuple(stated[1] if is_so else sd.tolist()),
    )
