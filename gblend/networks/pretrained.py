"""Pre-trained weights for trunks: a run, or a checkpoint of torchvision, VMZ's PyTorch port, MMAction2 or PyTorchVideo.

With such weights, a trunk gives the features of the library's own network, if it also has that network's pooling and
eps. Those are settings, which `gblend.api.settings.weight_settings` fills in. The normalization of frames is loaded
with the weights. Classifiers are ignored. Any other name or shape that does not fit is an error.

From a run, or its ``checkpoint.pt``, the trunk starts from the encoder of its modality.
"""

import logging
import posixpath
from collections.abc import Mapping
from functools import cache

import torch
from torch import Tensor

from gblend.config import ModelConfig
from gblend.errors import InputError, shorten
from gblend.networks.resnet import Trunk
from gblend.networks.resnet3d import RENORMALIZATION
from gblend.networks.weight_files import WeightFile, parse_weight_file
from gblend.networks.weight_layouts import FIRST_CONV, Normalization, TrainedWith, convert_layout
from gblend.schemas.run import CHECKPOINT_FILE, CONFIG_FILE
from gblend.storage.channel_statistics import RGB_MEAN, RGB_STD
from gblend.storage.documents import read_object
from gblend.storage.files import Store, delete, exists, read_bytes
from gblend.storage.urls import WEB, hide_signature
from gblend.storage.web_cache import cached_download

logger = logging.getLogger(__name__)

FIRST_RENORMALIZATION = f"stem.0.{RENORMALIZATION}"
FIRST_BLOCK_NORM = "stages.0.0.convs.0.1.weight"


def load_pretrained(trunk: Trunk, path: str, *, modality: str = "rgb") -> TrainedWith | None:
    """Load the weights of a trunk from a file, and return what `trained_with` returns.

    If the number of input channels differs, the weights of the first convolution are averaged over the file's channels,
    repeated, and scaled by old / new. So an input with equal channels gives the same output. ``path`` is a path, an
    fsspec URL, or an http(s) URL. Files from the web are downloaded once per machine, to torch.hub's cache.
    """
    path = hide_signature(path)
    file = _read(path)
    if weights := _encoder_of_run(modality, file.state, path):
        trained = _of_run(path)
    else:
        weights, trained = convert_layout(file, path=path)
    expected = trunk.state_dict()
    renormalization = weights.pop(FIRST_RENORMALIZATION, None)
    if trained is not None and trained.normalization is not None:
        renormalization = _renormalization(trained.normalization)
    for name in weights.keys() & expected.keys():
        if weights[name].dim() == 4 and expected[name].dim() == 5 and expected[name].shape[2] == 1:
            weights[name] = weights[name].unsqueeze(2)  # The kernel of an image model, for ``r2d``.
    if FIRST_CONV in weights and FIRST_CONV in expected:
        weights[FIRST_CONV] = adapt_channels(weights[FIRST_CONV], expected[FIRST_CONV].shape[1])
    _require_fit(weights, expected, path)
    if renormalization is not None and modality == "rgb":
        weights[FIRST_RENORMALIZATION] = renormalization
    trunk.load_state_dict({**expected, **weights})
    return trained


def _require_fit(weights: Mapping[str, Tensor], expected: Mapping[str, Tensor], path: str) -> None:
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
            "--init takes from a run; docs/encoders.md lists the public networks that gblend has"
        )


def _renormalization(theirs: Normalization) -> Tensor:
    """Return the factors and offsets from (level - RGB_MEAN) / RGB_STD to (level - mean) / std, as (2, 3)."""
    mean, std = torch.tensor(theirs.mean), torch.tensor(theirs.std)
    return torch.stack([torch.tensor(RGB_STD) / std, (torch.tensor(RGB_MEAN) - mean) / std])


def trained_with(path: str) -> TrainedWith | None:
    """Return what the visual network of some weights had; None if neither a run nor the file's layout tells it."""
    path = hide_signature(path)
    return _of_run(path) or convert_layout(_read(path), path=path)[1]


def width_of_weights(path: str, *, modality: str) -> int | None:
    """Return the channels of the first stage of the trunk in a file; None if it has no such stage."""
    path = hide_signature(path)
    file = _read(path)
    weights = _encoder_of_run(modality, file.state, path) or convert_layout(file, path=path)[0]
    return len(weights[FIRST_BLOCK_NORM]) if FIRST_BLOCK_NORM in weights else None


def _of_run(path: str) -> TrainedWith | None:
    """Read the settings of a run, given its directory or ``checkpoint.pt``; otherwise return None."""
    if path.startswith(WEB):
        return None
    path = path.rstrip("/")
    folder, name = posixpath.split(path)
    run = (folder or ".") if name == CHECKPOINT_FILE else path
    if not exists(f"{run}/{CONFIG_FILE}"):
        return None
    stored = read_object(f"{run}/{CONFIG_FILE}").get("model", {})
    names = ("visual_block", "visual_pooling", "visual_batch_norm_eps")
    model = ModelConfig(**{name: stored[name] for name in names if name in stored})
    return TrainedWith(source="its run", pooling=model.stem_pooling, eps=model.visual_eps)


@cache  # A run makes its model several times.
def warn_of_other_network(path: str, trained: TrainedWith, *, pooling: str, eps: float) -> None:
    """Warn of the differences between a visual trunk and the network of its weights, which no shape would reveal."""
    their_pooling = pooling if trained.has_either_pooling else trained.pooling
    for flag, theirs, ours in (("pooling", their_pooling, pooling), ("batch-norm-eps", trained.eps, eps)):
        if theirs != ours:
            logger.warning(
                f"warning: {path} needs --model.visual-{flag} {theirs} to give the features of {trained.source}, and "
                f"this model has {ours}"
            )
    for caveat in trained.caveats:
        logger.warning(f"note: {path} {caveat}")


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


def _read(path: str) -> WeightFile:
    copy = readable_path(path)
    data = read_bytes(copy)
    try:
        return parse_weight_file(data, path=path)
    except InputError:
        if path.startswith(WEB):  # It may be a login page, and the next download the right file.
            delete(copy)
        raise
