"""Encoders: a trunk of this package, a pre-trained model by name, or a custom model.

An encoder maps (batch, channels, ...) to (batch, ``output_dim``). Known modalities get a 3D trunk for frames over
time, or a 2D trunk for spectrograms. The waveform has no trunk. Any other modality is a custom tensor, whose number of
axes decides (`gblend.networks.tensor_encoders`).
"""

from collections.abc import Mapping

from torch import Tensor, nn

from gblend.config import ModelConfig
from gblend.config.custom_code import import_callable
from gblend.errors import InputError
from gblend.networks.backbones.encoder import PretrainedEncoder, make_pretrained_encoder
from gblend.networks.pretrained import load_pretrained, warn_of_other_network
from gblend.networks.resnet import Trunk
from gblend.networks.resnet2d import resnet2d
from gblend.networks.resnet3d import resnet3d
from gblend.networks.tensor_encoders import PooledMlp, TemporalPooling, TensorEncoder, make_tensor_encoder

IN_CHANNELS: Mapping[str, int] = {"rgb": 3, "flow": 2, "logmel": 1, "waveform": 1}
"""Number of input channels of every known modality."""

DIMS: Mapping[str, int] = {"rgb": 3, "flow": 3, "logmel": 2, "waveform": 1}
"""Number of axes after the channels: 3 for (time, height, width), 2 for (time, mel), 1 for samples."""


class CustomEncoder(nn.Module):
    """A custom model as encoder. It checks the shape of the features."""

    def __init__(self, network: nn.Module, *, output_dim: int, name: str) -> None:
        super().__init__()
        self.network = network
        self.output_dim = output_dim
        self._name = name

    def forward(self, x: Tensor) -> Tensor:
        """Map (batch, channels, ...) to (batch, output_dim)."""
        # Models that train side by side share the batch, and a custom model may change its input in place.
        features = self.network(x.clone())
        expected = (x.shape[0], self.output_dim)
        shape = tuple(features.shape) if isinstance(features, Tensor) else type(features).__name__
        if shape != expected:
            raise InputError(f"{self._name} must map {tuple(x.shape)} to {expected}, (batch, output_dim); got {shape}")
        return features


def make_encoder(
    modality: str,
    config: ModelConfig,
    *,
    shape: tuple[int, ...] | None = None,
    architecture: Tensor | None = None,
    traces: bool = True,
) -> Trunk | PretrainedEncoder | CustomEncoder | TensorEncoder | PooledMlp | TemporalPooling:
    """Create the encoder of a modality. A custom tensor needs the shape of a clip's input, channels first.

    For ``architecture`` and ``traces``, see `make_pretrained_encoder`.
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
        return make_pretrained_encoder(
            modality, config.encoders, in_channels=channels, architecture=architecture, traces=traces
        )
    if custom_path is not None:
        return _custom_encoder(f"model.encoders.{modality} ({custom_path})", custom_path, channels)
    if shape is not None:
        if len(shape) > 2:
            raise InputError(
                f"tensors of {modality} have {len(shape)} axes, but the built-in model takes 1 or 2; set your own "
                f"with --model.encoders.other {modality} module:callable"
            )
        return make_tensor_encoder(shape, config)
    if modality == "waveform":
        raise InputError(
            "waveform has no built-in model; name one with --model.encoders.waveform "
            "transformers:facebook/wav2vec2-base-960h or your own module:callable, or choose logmel"
        )
    if DIMS[modality] == 2:
        trunk, weights = resnet2d(config, in_channels=channels), config.audio_weights
    else:
        trunk, weights = resnet3d(config, in_channels=channels), config.visual_weights
    if weights is not None:
        trained = load_pretrained(trunk, weights, modality=modality)
        if trained is not None and DIMS[modality] == 3:
            warn_of_other_network(weights, trained, pooling=config.stem_pooling, eps=config.visual_eps)
    return trunk


def _custom_encoder(name: str, path: str, in_channels: int) -> CustomEncoder:
    create = import_callable(name, path, purpose="the number of channels")
    network = create(in_channels)
    if not isinstance(network, nn.Module):
        raise InputError(f"{name} must return a torch.nn.Module, returned {type(network).__name__}")
    output_dim = getattr(network, "output_dim", None)
    if not isinstance(output_dim, int) or output_dim < 1:
        raise InputError(f"{name}: the model needs an attribute output_dim, the length of its features (an int)")
    return CustomEncoder(network, output_dim=output_dim, name=name)
