"""A pre-trained model as an encoder: from the standardized windows of a run to one feature vector per clip.

Models of images and videos have these names; for audio, see `gblend.networks.backbones.audio_from_transformers`.

timm:NAME              an image model of timm, with weights from the Hugging Face hub or its cache
timm:FOLDER            the same from a folder with config.json and model.safetensors
torchvision:NAME       an image or video model of torchvision with its default weights
transformers:NAME      an image or video model of transformers, from the hub, its cache or a folder

``trained`` says which of its parameters are trained. Frozen layers before the first trained one need no memory for
gradients, because PyTorch keeps intermediate results only from the first trained parameter on.
"""

import copy
import json
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from typing import Any, cast

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from gblend.config import EncodersConfig
from gblend.config.model_config import Trained
from gblend.errors import InputError
from gblend.networks.backbones.audio_from_transformers import load_audio_backbone
from gblend.networks.backbones.backbone import Backbone, use_patch_layers
from gblend.networks.backbones.forward_order import blocks_in_order, forward_order
from gblend.networks.backbones.from_timm import load_timm
from gblend.networks.backbones.from_torchvision import fewest_torchvision_frames, load_torchvision
from gblend.networks.backbones.from_transformers import frames_of, load_transformers, quiet_transformers, read_config
from gblend.networks.backbones.parameter_names import library_model, published_names, with_current_names
from gblend.networks.pretrained import adapt_channels
from gblend.storage.channel_statistics import RGB_MEAN, RGB_STD

LISTS = (nn.Sequential, nn.ModuleList)

EXTRA_STATE = "_extra_state"
"""PyTorch's name for the result of ``get_extra_state``."""

FINE_TUNED = "_is_fine_tuned"
"""Attribute that marks any other encoder as pre-trained. Copies of branches keep it."""

AS_MEASURED = "_trains_as_measured"
"""Attribute that marks an encoder for `train_as_measured`. Copies of branches keep it."""

PUBLISHED_NAMES = "published_names"
"""Key in a stored architecture (`gblend.networks.backbones.parameter_names`)."""


def is_pretrained(module: nn.Module) -> bool:
    """Return whether ``model.encoders.learning_rate_factor`` applies to a module."""
    return isinstance(module, PretrainedEncoder) or hasattr(module, FINE_TUNED)


def freeze(
    network: nn.Module, trained: Trained, *, last_blocks: int, name: str, order: Sequence[nn.Parameter] | None = None
) -> None:
    """Freeze all parameters but those to train. The last blocks are trained with what follows them.

    ``order`` is the `forward_order` of the parameters. None stands for the order of their registration.
    """
    if trained == "all":
        return
    network.requires_grad_(False)
    if trained == "norms":
        for module in network.modules():
            if "norm" in type(module).__name__.lower():
                for parameter in module.parameters(recurse=False):
                    parameter.requires_grad_(True)
    elif trained == "last-blocks":
        blocks = blocks_of(network) if order is None else _used_blocks(network, order)
        blocks = blocks or [[name for name, _ in network.named_parameters()]]
        if last_blocks > len(blocks):
            raise InputError(
                f"model.encoders.last_blocks is {last_blocks}, and {name} has {len(blocks)} blocks; choose fewer, or "
                "model.encoders.trained all"
            )
        parameters = dict(network.named_parameters())
        for parameter_name in (name for block in blocks[-last_blocks:] for name in block):
            parameters[parameter_name].requires_grad_(True)


def blocks_of(network: nn.Module) -> list[list[str]]:
    """Return the names of the parameters of every block, as registered. Layers between two belong to the first.

    >>> class Block(nn.Sequential): ...
    >>> blocks = [Block(nn.Linear(2, 2)) for _ in range(2)]
    >>> blocks_of(nn.Sequential(nn.Linear(3, 2), nn.Sequential(*blocks), nn.LayerNorm(2)))
    [['1.0.0.weight', '1.0.0.bias'], ['1.1.0.weight', '1.1.0.bias', '2.weight', '2.bias']]
    """
    if hasattr(network, "group_matcher"):
        return _blocks_of_timm(network)
    starts = tuple(f"{name}." for name in repeated_blocks(network))
    blocks: list[list[str]] = []
    current = ""
    for name, _ in network.named_parameters():
        start = next((start for start in starts if name.startswith(start)), current)
        if start != current:
            blocks.append([])
            current = start
        if blocks:
            blocks[-1].append(name)
    return blocks


def _used_blocks(network: nn.Module, order: Sequence[nn.Parameter]) -> list[list[str]]:
    """Return `blocks_of` as the forward pass has them: without unused parameters, and with each layer in its place."""
    names = {parameter: name for name, parameter in network.named_parameters()}
    position = {names[parameter]: at for at, parameter in enumerate(order)}
    if hasattr(network, "group_matcher"):
        return blocks_in_order(_blocks_of_timm(network), [*position])
    groups = [[names[each] for each in block.parameters()] for block in repeated_blocks(network).values()]
    groups.sort(key=lambda group: max((position.get(name, -1) for name in group), default=-1))
    return blocks_in_order(groups, [*position])


def repeated_blocks(network: nn.Module) -> dict[str, nn.Module]:
    """Return the blocks of a model by name, in order of depth."""
    # A block is a member of a list, or repeated at the top level, and of the class that has most parameters.
    repeated = Counter(type(child) for child in network.children())
    members = {
        f"{path}.{name}" if path else name: member
        for path, parent in network.named_modules()
        if type(parent) in LISTS or parent is network
        for name, member in parent.named_children()
        if type(member) not in LISTS and (type(parent) in LISTS or repeated[type(member)] > 1)
    }
    members = {name: member for name, member in members.items() if any(member.children())} or members
    sizes: Counter[type] = Counter()
    for member in members.values():
        sizes[type(member)] += sum(parameter.numel() for parameter in member.parameters())
    kind = max(sizes, key=sizes.__getitem__, default=None)
    return {name: member for name, member in members.items() if type(member) is kind}


def _blocks_of_timm(network: Any) -> list[list[str]]:
    """Return the groups of parameters that timm itself trains with one learning rate each, without the first layers."""
    from timm.models import group_parameters

    parameters = dict(network.named_parameters())
    groups = [*group_parameters(network, network.group_matcher(coarse=False)).values()]
    blocks: list[list[str]] = []
    for group in groups[1:]:
        if blocks and all(parameters[name].ndim <= 1 for name in group):
            blocks[-1] += group  # A norm after the last block.
        else:
            blocks.append([*group])
    return blocks


def set_training_mode(network: nn.Module) -> None:
    """Set the parts whose parameters are all trained to training mode, and everything else to eval mode.

    So frozen layers keep their BatchNorm statistics and have no dropout.
    """
    network.eval()
    for part in _trained_parts(network):
        part.train()


def train_as_measured(encoder: nn.Module) -> None:
    """Let an encoder in training mode compute the features of eval mode: with its stored statistics, without dropout.

    Two kinds of layers keep their mode. In eval mode, cuDNN's recurrent layers have no backward pass, and some
    attention layers of timm cache their biases.
    """
    for part in encoder.modules():
        if isinstance(part, nn.RNNBase):
            part.dropout = 0.0
        elif not hasattr(part, "attention_bias_cache"):
            part.training = False


def _trained_parts(module: nn.Module) -> list[nn.Module]:
    """Return the largest modules whose parameters are all trained."""
    trained = [parameter.requires_grad for parameter in module.parameters()]
    if trained and all(trained):
        return [module]
    return [part for child in module.children() for part in _trained_parts(child)] if any(trained) else []


LOADERS = {"timm": load_timm, "torchvision": load_torchvision, "transformers": load_transformers}


class PretrainedEncoder(nn.Module):
    """A pre-trained model that reads windows of frames, of optical flow or of audio.

    Images are resized to the size that the model was trained with, and standardized as in its training. A model
    of single images reads every frame, and its features are averaged over time. A model of videos with a fixed
    number of frames reads frames at equal distances. A model of audio (`audio_from_transformers`) prepares it itself.

    Its state contains its architecture, so `make_pretrained_encoder` can make it again without the library's files.
    """

    def __init__(self, backbone: Backbone, *, name: str, in_channels: int) -> None:
        super().__init__()
        self.network = backbone.network
        self.output_dim = backbone.output_dim
        self._name = name
        renamed = published_names(backbone.network)
        self._architecture = json.dumps({**backbone.architecture, **({PUBLISHED_NAMES: renamed} if renamed else {})})
        self._frames = backbone.frames
        self._in_channels = in_channels
        self._format = backbone.format
        self.sample_rate_hz = backbone.sample_rate_hz
        self._standardises = in_channels == 3
        if in_channels != 3 and backbone.format is not None:
            adapt_first_layer(backbone.network, in_channels, name=name)

    def forward(self, x: Tensor) -> Tensor:
        """Map (batch, channels, time, height, width), or (batch, 1, samples), to (batch, output_dim)."""
        if self._format is None:
            return self._require_features(self.network(x))
        time = x.shape[2]
        # Comparisons, because torch.compile cannot look up a variable number of frames in a range.
        if self._frames is not None and (frames := min(max(time, self._frames[0]), self._frames[-1])) != time:
            x = x[:, :, [int((i + 0.5) * time / frames) for i in range(frames)]]
            time = frames
        images = self._prepare(x.transpose(1, 2).flatten(0, 1))
        if self._frames is None:
            features = self.network(images)
        else:
            features = self.network(images.unflatten(0, (-1, time)).transpose(1, 2))
        features = self._require_features(features)
        return features.unflatten(0, (-1, time)).mean(dim=1) if self._frames is None else features

    @property
    def fewest_frames(self) -> int:
        """Number of frames below which a window is filled with repeated frames."""
        return 1 if self._frames is None else self._frames[0]

    def example(self) -> Tensor:
        """Return a small input: one frame, or a tenth of a second of audio."""
        if self._format is None:
            return torch.zeros(1, 1, cast(int, self.sample_rate_hz) // 10)
        return torch.zeros(1, self._in_channels, 1, self._format.height_px, self._format.width_px)

    def train(self, mode: bool = True) -> "PretrainedEncoder":
        """Set the trained parts to training mode; frozen ones stay in eval mode."""
        super().train(mode)
        if mode:
            set_training_mode(self.network)
        return self

    def get_extra_state(self) -> Tensor:
        """Return the architecture as a tensor, because checkpoints hold nothing else."""
        return torch.tensor(list(self._architecture.encode()), dtype=torch.uint8)

    def set_extra_state(self, state: Any) -> None:
        """Accept the architecture of a checkpoint. The model has it already."""

    def adapt_state(self, state: Mapping[str, Tensor]) -> dict[str, Tensor]:
        """Return a stored state of this encoder with the names that the installed library gives its parameters."""
        stored = {name.removeprefix("network."): value for name, value in state.items() if name != EXTRA_STATE}
        if stored.keys() == self.network.state_dict().keys():
            return dict(state)
        published = json.loads(bytes(state[EXTRA_STATE].tolist())).get(PUBLISHED_NAMES, {})
        with quiet_transformers() if library_model(self.network) else nullcontext():
            current = with_current_names(self.network, stored, published)
        return {EXTRA_STATE: state[EXTRA_STATE], **{f"network.{name}": value for name, value in current.items()}}

    def _require_features(self, features: Any) -> Tensor:
        """Return the output of the model after checking its shape."""
        if not isinstance(features, Tensor) or features.ndim != 2 or features.shape[1] != self.output_dim:
            shape = tuple(features.shape) if isinstance(features, Tensor) else type(features).__name__
            raise InputError(
                f"{self._name} must return (images, videos or sounds, {self.output_dim}), returned {shape}"
            )
        return features

    def _prepare(self, images: Tensor) -> Tensor:
        """Resize images, and standardize them as in the model's training. Flow stays in pixels."""
        expected = self._format
        assert expected is not None
        height, width = expected.height_px, expected.width_px
        if images.shape[2:] != (height, width):
            shrinks = images.shape[2] > height or images.shape[3] > width
            images = F.interpolate(images, size=(height, width), mode=expected.interpolation, antialias=shrinks)
        if not self._standardises:
            return images
        # From (level - RGB_MEAN) / RGB_STD to (level / 255 - mean) / sd.
        factors, offsets = zip(
            *(
                (std / 255 / sd, (ours / 255 - mean) / sd)
                for ours, std, mean, sd in zip(RGB_MEAN, RGB_STD, expected.mean, expected.sd, strict=True)
            ),
            strict=True,
        )
        factor, offset = (
            torch.tensor(values).to(images.device, non_blocking=True).view(3, 1, 1) for values in (factors, offsets)
        )
        return images * factor + offset


def make_pretrained_encoder(
    modality: str, config: EncodersConfig, *, in_channels: int, architecture: Tensor | None = None, traces: bool = True
) -> PretrainedEncoder:
    """Create the encoder that the settings name for ``rgb``, ``flow`` or ``waveform``.

    With ``architecture``, a result of `PretrainedEncoder.get_extra_state`, it has random weights, and nothing is read
    or downloaded. Without ``traces``, the last blocks are those that were registered last, and no forward pass is run.
    """
    path = config.paths()[modality]
    name = f"model.encoders.{modality} ({path})"
    values = None if architecture is None else json.loads(bytes(architecture.tolist()))
    if modality == "waveform":
        backbone = load_audio_backbone(path, architecture=values, pads_whisper=config.whisper_padding == "silence")
    else:
        backbone = load_backbone(path, architecture=values, size_px=config.size_px)
    encoder = PretrainedEncoder(backbone, name=name, in_channels=in_channels)
    order = forward_order(encoder, encoder.example()) if traces and config.trained == "last-blocks" else None
    freeze(encoder.network, config.trained, last_blocks=config.last_blocks, name=path, order=order)
    return encoder.train()


def adapt_checkpoint(model: nn.Module, checkpoint: Mapping[str, Tensor]) -> dict[str, Tensor]:
    """Apply `PretrainedEncoder.adapt_state` to every such encoder in the checkpoint of a model."""
    adapted = copy.copy(cast(dict[str, Tensor], checkpoint))  # It keeps the versions of PyTorch's modules.
    for path, module in model.named_modules():
        if isinstance(module, PretrainedEncoder) and f"{path}.{EXTRA_STATE}" in checkpoint:
            names = [name for name in checkpoint if name.startswith(f"{path}.")]
            state = module.adapt_state({name.removeprefix(f"{path}."): adapted.pop(name) for name in names})
            adapted |= {f"{path}.{name}": value for name, value in state.items()}
    return adapted


def load_backbone(name: str, *, architecture: Mapping[str, Any] | None = None, size_px: int | None = None) -> Backbone:
    """Load a model with its weights, or make it with random ones from `Backbone.architecture` of the same model.

    In that case, nothing is read or downloaded. ``size_px`` is the height and width of the images; None stands for
    the size that it was trained with.
    """
    library, _, model = name.partition(":")
    backbone = LOADERS[library](model, architecture=architecture, size_px=size_px)
    use_patch_layers(backbone.network)
    return backbone


def fewest_frames(name: str) -> int:
    """Return `PretrainedEncoder.fewest_frames` of ``library:MODEL``, without loading its weights."""
    library, _, model = name.partition(":")
    if library == "transformers":
        return frames_of(read_config(model)) or 1
    return fewest_torchvision_frames(model) if library == "torchvision" else 1


def adapt_first_layer(network: nn.Module, channels: int, *, name: str) -> None:
    """Change the first convolution, which reads three channels, to another number.

    Its weights are averaged over the channels, so an input with equal channels gives the same output.
    """
    first = next((m for m in network.modules() if isinstance(m, (nn.Conv2d, nn.Conv3d)) and m.in_channels == 3), None)
    if first is None or first.groups != 1:
        raise InputError(f"{name} cannot read {channels} channels; choose another model, or the built-in one")
    with torch.no_grad():
        first.weight = nn.Parameter(adapt_channels(first.weight, channels).contiguous())
    first.in_channels = channels
    if hasattr(network, "transform_input"):
        cast(Any, network).transform_input = False  # It standardizes red, green and blue.
