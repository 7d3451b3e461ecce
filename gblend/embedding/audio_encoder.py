"""Pre-trained audio encoders by name.

    transformers:NAME      a model of the Hugging Face hub or a folder, such as ``facebook/wav2vec2-base-960h``
    torchaudio:BUNDLE      a pipeline of torchaudio, such as ``WAVLM_BASE``

The audio is cut into pieces of the length that the encoder was trained with. Each clip is encoded alone, because
padding changes the features of most encoders. Weights are read from safetensors or as tensors only, and code of a
model's own is never run.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from itertools import pairwise
from typing import Any

import numpy as np
import torch
from jaxtyping import Float, Float32
from torch import Tensor, nn

from gblend.embedding.layer_outputs import LayerOutputs, mean_over_positions
from gblend.embedding.precision import in_precision
from gblend.errors import InputError
from gblend.networks.backbones.audio_from_transformers import encode_audio, encode_unpadded, load_audio_model
from gblend.networks.backbones.backbone import no_weights
from gblend.networks.backbones.from_transformers import read_config
from gblend.networks.backbones.identity import Identity, identify
from gblend.schemas.embedding_options import DEFAULT_OPTIONS, EmbeddingOptions

CHUNK_S = {"WhisperFeatureExtractor": 30.0, "ASTFeatureExtractor": 10.24, "ClapFeatureExtractor": 10.0}
"""Length of the pieces by class of the feature extractor. It would cut longer ones."""

LONGEST_CHUNK_S = 20.0
"""The same for all others. Attention takes time and memory with the square of the length."""

SHORTEST_S = 0.1
"""Shorter pieces are padded, because the convolutions of some encoders need as much."""

Audio = Float32[np.ndarray, " sample"]
Steps = Float32[np.ndarray, "step channel"]


@dataclass(frozen=True, kw_only=True, slots=True)
class AudioEncoder:
    """A frozen encoder of audio."""

    network: Callable[[Audio], list[Steps]]
    """Maps a piece of audio to the feature vectors of each layer, at equal distances; one vector if the encoder sums
    the piece up."""
    sample_rate_hz: int
    chunk_s: float
    """Length of the pieces."""
    identity: Identity
    deviation: bool = False
    """Whether the standard deviations follow the means of each layer."""
    loop_s: int = 0
    """Shorter audio is repeated up to this length. Otherwise, position embeddings would tell how long it is."""

    def encode(self, audio: Audio, *, fps: float) -> Float32[np.ndarray, "step channel"]:
        """Return ``fps`` feature vectors a second, each the mean over its time."""
        samples = round(self.chunk_s * self.sample_rate_hz)
        if len(audio) < self.loop_s * self.sample_rate_hz:
            audio = np.resize(audio, self.loop_s * self.sample_rate_hz)
        parts = []
        for start in range(0, len(audio), samples):
            part = audio[start : start + samples]
            part = np.pad(part, (0, max(0, round(SHORTEST_S * self.sample_rate_hz) - len(part))))
            steps = max(1, math.ceil(len(part) / self.sample_rate_hz * fps - 1e-6))
            statistics = (np.mean, np.std) if self.deviation else (np.mean,)
            parts.append(
                np.hstack([pool_in_bins(layer, steps, how) for layer in self.network(part) for how in statistics])
            )
        return np.concatenate(parts)


def pool_in_bins(values: Steps, bins: int, statistic: Callable[..., np.ndarray]) -> Float32[np.ndarray, "bin channel"]:
    """Return a statistic over each of some equal parts of the time.

    >>> pool_in_bins(np.array([[0.0], [2.0], [5.0], [7.0]], np.float32), 2, np.mean).tolist()
    [[1.0], [6.0]]
    >>> pool_in_bins(np.array([[3.0]], np.float32), 2, np.mean).tolist()
    [[3.0], [3.0]]
    """
    edges = [int(i * len(values) / bins) for i in range(bins + 1)]
    return np.stack([statistic(values[start : max(end, start + 1)], axis=0) for start, end in pairwise(edges)])


@dataclass(frozen=True, kw_only=True, slots=True)
class _AudioModel:
    """A model of a library, and how to call it."""

    network: nn.Module
    forward: Callable[[Audio], Float[Tensor, "step channel"]]
    sample_rate_hz: int
    chunk_s: float = LONGEST_CHUNK_S
    sums_up: bool = False
    """Whether it returns one vector for a piece. Its tokens are then patches of a spectrogram, not steps of time."""
    padded_samples: int | None = None
    """It fills the audio with silence up to a multiple of this length, and has steps for that silence."""


def has_time_steps(name: str) -> bool:
    """Tell from its configuration whether an encoder has states over time. AST and CLAP give one vector for a piece."""
    library, _, model = name.partition(":")
    return library != "transformers" or not read_config(model).model_type.startswith(("audio-spectrogram", "clap"))


def load_audio_encoder(name: str, *, device: torch.device, options: EmbeddingOptions = DEFAULT_OPTIONS) -> AudioEncoder:
    """Load an encoder by its name."""
    options.require_only(
        ("layers", "deviation", "padding", "loop_s", "precision"), encoder=f"{name}, which encodes audio"
    )
    library, _, bundle = name.partition(":")
    model = _load_torchaudio(name, bundle, device) if library == "torchaudio" else _load_transformers(name, options)
    network = model.network.eval().requires_grad_(False).to(device)
    if not options.padding and model.padded_samples is None:
        raise InputError(f"--no-padding is an option of Whisper, not of {name}; leave it out")
    if options.deviation and model.sums_up:
        raise InputError(f"{name} has one vector for {model.chunk_s:g} s, and so no deviation; leave --deviation out")
    pool = mean_over_positions if model.sums_up else lambda states: states[0].to(torch.float32, copy=True)
    layers = LayerOutputs(network, options.layers, pool=pool, name=name)

    def encode(audio: Audio) -> list[Steps]:
        with torch.inference_mode(), in_precision(options.precision, device):
            outputs = layers.compute(partial(model.forward, audio))
        samples = len(audio) + -len(audio) % (model.padded_samples or 1)
        return [steps[: math.ceil(len(audio) / samples * len(steps))].float().cpu().numpy() for steps in outputs]

    return AudioEncoder(
        network=encode,
        sample_rate_hz=model.sample_rate_hz,
        chunk_s=model.chunk_s,
        identity=identify(network, name),
        deviation=options.deviation,
        loop_s=options.loop_s or 0,
    )


def _load_transformers(name: str, options: EmbeddingOptions) -> _AudioModel:
    network, extractor = load_audio_model(name)
    kind, rate_hz = type(extractor).__name__, extractor.sampling_rate
    model = _AudioModel(
        network=network,
        forward=partial(encode_audio, network, extractor),
        sample_rate_hz=rate_hz,
        chunk_s=CHUNK_S.get(kind, LONGEST_CHUNK_S),
        sums_up=not has_time_steps(name),
    )
    if kind != "WhisperFeatureExtractor":
        return model
    if options.padding:
        return replace(model, padded_samples=round(model.chunk_s * rate_hz))
    return replace(
        model,
        forward=lambda audio: encode_unpadded(network, extractor, torch.from_numpy(audio).to(network.device)),
        padded_samples=rate_hz,
    )


def _load_torchaudio(name: str, model: str, device: torch.device) -> _AudioModel:
    """Load a pipeline of torchaudio. The features are those of its last layer, without its classifier."""
    from torchaudio import pipelines  # Other encoders do not need it.

    bundles = [key for key, value in vars(pipelines).items() if isinstance(value, pipelines.Wav2Vec2Bundle)]
    if model not in bundles:
        raise InputError(f"torchaudio has no audio encoder {model!r}; it has {', '.join(sorted(bundles))}")
    bundle = getattr(pipelines, model)
    try:
        network: Any = bundle.get_model(dl_kwargs={"weights_only": True, "progress": False})
    except Exception as error:
        raise InputError(no_weights(name, error, folder="the folder TORCH_HOME")) from error
    # Models that standardize their input are wrapped. Their last norm is not part of any layer.
    transformer = getattr(network, "model", network).encoder.transformer

    def forward(audio: Audio) -> Tensor:
        features = network.extract_features(torch.from_numpy(audio).to(device)[None])[0][-1]
        return (features if transformer.layer_norm_first else transformer.layer_norm(features))[0]

    return _AudioModel(network=network, forward=forward, sample_rate_hz=int(bundle.sample_rate))
