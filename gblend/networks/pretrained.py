"""Pre-trained weights for trunks: state dicts with the parameter names of torchvision's residual networks.

With weights of the corresponding torchvision model, a trunk gives the same output. This applies to r3d_18, mc3_18 and
r2plus1d_18, and with the stem ``imagenet`` to resnet18 to resnet152. The authors' models, which others have converted
to these names, can be loaded too. They were trained with a BatchNorm eps of 1e-3; ours is 1e-5. Classifiers (``fc``)
are ignored. Any other name or shape that does not fit is an error. Only tensors are unpickled.

The weights can also be a run, or its ``checkpoint.pt``. Then the trunk starts from the encoder of its modality.
"""

import io
import logging
import posixpath
import re
from collections.abc import Mapping
from functools import cache
from typing import Literal

import torch
from torch import Tensor

from gblend.config import ModelConfig
from gblend.errors import InputError, shorten
from gblend.networks.resnet import Trunk
from gblend.schemas.run import CHECKPOINT_FILE, CONFIG_FILE
from gblend.storage.documents import read_object
from gblend.storage.files import Store, delete, exists, read_bytes
from gblend.storage.urls import WEB, hide_signature
from gblend.storage.web_cache import cached_download

logger = logging.getLogger(__name__)

CLASSIFIER = "fc."
"""Prefix of the parameters that are ignored."""

_RENAMING_RULES = (
    (r"^conv1\.", "stem.0."),
    (r"^bn1\.", "stem.1."),
    (r"^layer(\d+)\.(\d+)\.downsample\.", r"layer\1.\2.shortcut."),
    # Video models name convolution and norm "conv2.0" and "conv2.1", image models "conv2" and "bn2".
    (r"^layer(\d+)\.(\d+)\.conv(\d)\.(?=\d)", r"layer\1.\2.convs.\3."),
    (r"^layer(\d+)\.(\d+)\.conv(\d)\.", r"layer\1.\2.convs.\3.0."),
    (r"^layer(\d+)\.(\d+)\.bn(\d)\.", r"layer\1.\2.convs.\3.1."),
)


def load_pretrained(trunk: Trunk, path: str, *, modality: str = "rgb") -> None:
    """Load the weights of a trunk from a file.

    If the number of input channels differs, the weights of the first convolution are averaged over the file's channels,
    repeated, and scaled by old / new. So an input with equal channels gives the same output. ``path`` is a path, an
    fsspec URL, or an http(s) URL. Files from the web are downloaded once per machine, to torch.hub's cache.
    """
    path = hide_signature(path)
    state = _read(path)
    weights = _encoder_of_run(modality, state, path) or {
        _trunk_name(name): value for name, value in state.items() if not name.startswith(CLASSIFIER)
    }
    expected = trunk.state_dict()
    for name in weights.keys() & expected.keys():
        if weights[name].dim() == 4 and expected[name].dim() == 5 and expected[name].shape[2] == 1:
            weights[name] = weights[name].unsqueeze(2)  # The kernel of an image model, for ``r2d``.
    first = "stem.0.weight"
    if first in weights and first in expected:
        weights[first] = adapt_channels(weights[first], expected[first].shape[1])
    # Old files lack this counter. Only a BatchNorm without momentum needs it, and ours has one.
    missing = [name for name in expected if name not in weights and not name.endswith("num_batches_tracked")]
    unexpected = [name for name in weights if name not in expected]
    misshapen = [
        f"{name} {tuple(weights[name].shape)} for {tuple(expected[name].shape)}"
        for name in expected
        if name in weights and weights[name].shape != expected[name].shape
    ]
    problems = {"missing": missing, "unexpected": unexpected, "of another shape": misshapen}
    if any(problems.values()):
        description = "; ".join(f"{problem}: {shorten(names)}" for problem, names in problems.items() if names)
        raise InputError(
            f"the weights in {path} are of another model ({description}); model.visual_block, r2plus1d_middle, "
            "visual_ or audio_ depth, layers and width, and audio_stem must be those it was trained with, which "
            "--init takes from a run"
        )
    trunk.load_state_dict({**expected, **weights})


def trained_pooling(path: str) -> Literal["max", "none"] | None:
    """Return the pooling after the visual stem of a run, given its directory or ``checkpoint.pt``; otherwise None."""
    path = hide_signature(path).rstrip("/")
    if path.startswith(WEB):
        return None
    folder, name = posixpath.split(path)
    run = (folder or ".") if name == CHECKPOINT_FILE else path
    if not exists(f"{run}/{CONFIG_FILE}"):
        return None
    model = read_object(f"{run}/{CONFIG_FILE}").get("model", {})
    return ModelConfig(**{key: model[key] for key in ("visual_block", "visual_pooling") if key in model}).stem_pooling


@cache  # A run makes its model several times.
def warn_of_other_pooling(path: str, pooling: str) -> None:
    """Warn if the weights of a run are loaded into a trunk with another pooling, which no shape would reveal."""
    if (trained := trained_pooling(path)) not in (None, pooling):
        logger.warning(
            f"warning: {path} was trained with --model.visual-pooling {trained}, and this model has {pooling}; its "
            "layers then see features of another scale"
        )


def _encoder_of_run(modality: str, state: Mapping[str, Tensor], path: str) -> dict[str, Tensor]:
    """Return the parameters of an encoder from the state dict of a run.

    Empty if the state dict is not of a run. Flow can start from the encoder of rgb, and the reverse.
    """
    encoders = {name.split(".")[1] for name in state if name.startswith("encoders.")}
    if not encoders:
        return {}
    similar = {"rgb": "flow", "flow": "rgb"}.get(modality, "")
    chosen = next((name for name in (modality, similar) if name in encoders), None)
    if chosen is None:
        raise InputError(f"{path} has encoders of {', '.join(sorted(encoders))}, and none of {modality}")
    prefix = f"encoders.{chosen}."
    return {name.removeprefix(prefix): values for name, values in state.items() if name.startswith(prefix)}


def _trunk_name(name: str) -> str:
    """Convert the name of a parameter from torchvision's to ours.

    >>> _trunk_name("layer2.0.conv1.0.3.weight"), _trunk_name("layer4.1.bn2.bias"), _trunk_name("bn1.weight")
    ('stages.1.0.convs.0.0.3.weight', 'stages.3.1.convs.1.1.bias', 'stem.1.weight')
    """
    for pattern, replacement in _RENAMING_RULES:
        name = re.sub(pattern, replacement, name)
    name = re.sub(r"(?<=\.convs\.)\d+", lambda match: str(int(match[0]) - 1), name)
    return re.sub(r"^layer(\d+)", lambda match: f"stages.{int(match[1]) - 1}", name)


def adapt_channels(weight: Tensor, channels: int) -> Tensor:
    """Change (outputs, old channels, ...) to (outputs, new channels, ...). The sum over channels stays the same."""
    if weight.shape[1] == channels:
        return weight
    return (weight.sum(dim=1, keepdim=True) / channels).expand(-1, channels, *weight.shape[2:])


def readable_path(path: str) -> str:
    """Return the path or URL from which weights are read: for an HTTP URL, the downloaded copy on this machine."""
    if path.startswith(WEB):
        return cached_download(path, f"{torch.hub.get_dir()}/checkpoints")
    return f"{path.rstrip('/')}/{CHECKPOINT_FILE}" if Store(path).is_directory() else path


def _read(path: str) -> Mapping[str, Tensor]:
    copy = readable_path(path)
    data = read_bytes(copy)
    try:
        state = torch.load(io.BytesIO(data), map_location="cpu", weights_only=True)
    except Exception as error:
        if path.startswith(WEB):  # It may be a login page, and the next download the right file.
            delete(copy)
        reason = str(error).strip().partition("\n")[0]
        raise InputError(f"{path} cannot be read as weights ({type(error).__name__}: {reason})") from error
    if not isinstance(state, Mapping) or not all(isinstance(value, Tensor) for value in state.values()):
        raise InputError(f"{path} holds no state dict: it must map names to tensors, got {type(state).__name__}")
    return state
