"""Encoders: a trunk of this package, a pre-trained network by name, or a custom network.

An encoder maps (batch, channels, ...) to (batch, ``output_dim``). Known modalities get a 3D trunk for frames over
time, or a 2D trunk for spectrograms. The waveform has no trunk. Any other modality is a custom tensor, whose number of
axes decides (`TensorEncoder`).
"""

from collections.abc import Mapping

from torch import Tensor, nn

from gblend.config import ModelConfig
from gblend.config.custom_code import import_callable
from gblend.errors import InputError
from gblend.networks.backbones.encoder import PretrainedEncoder, make_pretrained_encoder
from gblend.networks.pretrained import load_pretrained
from gblend.networks.resnet import Trunk
from gblend.networks.resnet2d import resnet2d
from gblend.networks.resnet3d import resnet3d

IN_CHANNELS: Mapping[str, int] = {"rgb": 3, "flow": 2, "logmel": 1, "waveform": 1}
"""Number of input channels of every known modality."""

DIMS: Mapping[str, int] = {"rgb": 3, "flow": 3, "logmel": 2, "waveform": 1}
"""Number of axes after the channels: 3 for (time, height, width), 2 for (time, mel), 1 for samples."""

TENSOR_WIDTH = 64
"""Width of both layers of a `TensorEncoder`, which equals the number of features of the narrow trunks."""


class CustomEncoder(nn.Module):
    """A custom network as encoder. It checks the shape of the features."""

    def __init__(self, network: nn.Module, *, output_dim: int, name: str) -> None:
        super().__init__()
        self.network = network
        self.output_dim = output_dim
        self._name = name

    def forward(self, x: Tensor) -> Tensor:
        """Map (batch, channels, ...) to (batch, output_dim)."""
        # Networks that train side by side share the batch, and a custom network may change its input in place.
        features = self.network(x.clone())
        expected = (x.shape[0], self.output_dim)
        shape = tuple(features.shape) if isinstance(features, Tensor) else type(features).__name__
        if shape != expected:
            raise InputError(f"{self._name} must map {tuple(x.shape)} to {expected}, (batch, output_dim); got {shape}")
        return features


class TensorEncoder(nn.Module):
    """Default encoder for custom tensors, from (batch, channels) or (batch, channels, time) to (batch, ``output_dim``).

    The former go through two fully connected layers, the latter through two 1D convolutions, the second with stride 2,
    and then the mean over time. Normalisation and ReLU follow each layer. The layers have biases; otherwise, the
    normalisation would make all positive multiples of a tensor equal. The normalisation is GroupNorm with one group,
    which treats every clip by itself, not BatchNorm as in the trunks. If few clips have the tensor, a worker's share of
    a batch may contain only one of them, which has no variance.

    >>> import torch
    >>> TensorEncoder((5,))(torch.zeros(2, 5)).shape, TensorEncoder((3, 17))(torch.zeros(2, 3, 17)).shape
    (torch.Size([2, 64]), torch.Size([2, 64]))
    """

    def __init__(self, shape: tuple[int, ...]) -> None:
        super().__init__()
        assert len(shape) in (1, 2)
        self.output_dim = TENSOR_WIDTH
        if len(shape) == 1:
            layers: list[nn.Module] = [nn.Linear(shape[0], TENSOR_WIDTH), nn.Linear(TENSOR_WIDTH, TENSOR_WIDTH)]
        else:
            layers = [
                nn.Conv1d(shape[0], TENSOR_WIDTH, 5, padding=2),
                nn.Conv1d(TENSOR_WIDTH, TENSOR_WIDTH, 3, stride=2, padding=1),
            ]
        self.layers = nn.Sequential(
            *(module for layer in layers for module in (layer, nn.GroupNorm(1, TENSOR_WIDTH), nn.ReLU()))
        )

    def forward(self, x: Tensor) -> Tensor:
        """Return the features of every clip."""
        features = self.layers(x)
        return features if features.ndim == 2 else features.mean(dim=2)


def make_encoder(
    modality: str,
    config: ModelConfig,
    *,
    shape: tuple[int, ...] | None = None,
    architecture: Tensor | None = None,
) -> Trunk | PretrainedEncoder | CustomEncoder | TensorEncoder:
    """Create the encoder of a modality. A custom tensor needs the shape of a clip's input, channels first.

    For ``architecture``, see `make_pretrained_encoder`.
    """
    custom_path = config.encoders.paths().get(modality)
    if shape is not None:
        channels = shape[0]
    elif modality in IN_CHANNELS:
        channels = IN_CHANNELS[modality]
    else:
        raise InputError(
            f"unknown modality {modality!r}; allowed: {', '.join(DIMS)}, and tensors of your own: give their shape"
        )
    if modality in config.encoders.pretrained():
        return make_pretrained_encoder(modality, config.encoders, in_channels=channels, architecture=architecture)
    if custom_path is not None:
        return _custom_encoder(f"model.encoders.{modality} ({custom_path})", custom_path, channels)
    if shape is not None:
        if len(shape) > 2:
            raise InputError(
                f"tensors of {modality} have {len(shape)} axes, but the built-in network takes 1 or 2; set your own "
                f"with --model.encoders.other {modality} module:callable"
            )
        return TensorEncoder(shape)
    if modality == "waveform":
        raise InputError(
            "waveform has no built-in network; name one with --model.encoders.waveform "
            "transformers:facebook/wav2vec2-base-960h or your own module:callable, or choose logmel"
        )
    if DIMS[modality] == 2:
        trunk, weights = resnet2d(config, in_channels=channels), config.audio_weights
    else:
        trunk, weights = resnet3d(config, in_channels=channels), config.visual_weights
    if weights is not None:
        load_pretrained(trunk, weights, modality=modality)
    return trunk


def _custom_encoder(name: str, path: str, in_channels: int) -> CustomEncoder:
    create = import_callable(name, path, purpose="the number of channels")
    network = create(in_channels)
    if not isinstance(network, nn.Module):
        raise InputError(f"{name} must return a torch.nn.Module, returned {type(network).__name__}")
    output_dim = getattr(network, "output_dim", None)
    if not isinstance(output_dim, int) or output_dim < 1:
        raise InputError(f"{name}: the network needs an attribute output_dim, the length of its features (an int)")
    return CustomEncoder(network, output_dim=output_dim, name=name)
