"""Pre-trained audio encoders by name.

    transformers:NAME      a model of the Hugging Face hub or a folder, such as ``facebook/wav2vec2-base-960h``
    torchaudio:BUNDLE      a pipeline of torchaudio, such as ``WAVLM_BASE``

The audio is cut into pieces of the length that the encoder was trained with. Each clip is encoded alone, because
padding changes the features of most encoders. Weights are read from safetensors or as tensors only, and code of a
model's own is never run.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass
from itertools import pairwise
from typing import Any

import numpy as np
import torch
from jaxtyping import Float32

from gblend.errors import InputError
from gblend.networks.backbones.audio_from_transformers import encode_audio, load_audio_model
from gblend.networks.backbones.backbone import checksum_of, no_weights

CHUNK_S = {"WhisperFeatureExtractor": 30.0, "ASTFeatureExtractor": 10.24, "ClapFeatureExtractor": 10.0}
"""Length of the pieces by class of the feature extractor. It would cut longer ones."""

LONGEST_CHUNK_S = 20.0
"""The same for all others. Attention takes time and memory with the square of the length."""

SHORTEST_S = 0.1
"""Shorter pieces are padded, because the convolutions of some encoders need as much."""

Audio = Float32[np.ndarray, " sample"]


@dataclass(frozen=True, kw_only=True, slots=True)
class AudioEncoder:
    """A frozen encoder of audio."""

    network: Callable[[Audio], Float32[np.ndarray, "step channel"]]
    """Maps a piece of audio to feature vectors at equal distances; one vector if the encoder sums the piece up."""
    sample_rate_hz: int
    chunk_s: float
    """Length of the pieces."""
    checksum: str
    """SHA-256 of the weights."""

    def encode(self, audio: Audio, *, fps: float) -> Float32[np.ndarray, "step channel"]:
        """Return ``fps`` feature vectors a second, each the mean over its time."""
        samples = round(self.chunk_s * self.sample_rate_hz)
        parts = []
        for start in range(0, len(audio), samples):
            part = audio[start : start + samples]
            part = np.pad(part, (0, max(0, round(SHORTEST_S * self.sample_rate_hz) - len(part))))
            steps = max(1, math.ceil(len(part) / self.sample_rate_hz * fps - 1e-6))
            parts.append(mean_in_bins(self.network(part), steps))
        return np.concatenate(parts)


def mean_in_bins(values: Float32[np.ndarray, "step channel"], bins: int) -> Float32[np.ndarray, "bin channel"]:
    """Return the mean over each of some equal parts of the time.

    >>> mean_in_bins(np.array([[0.0], [2.0], [5.0], [7.0]], np.float32), 2).tolist()
    [[1.0], [6.0]]
    >>> mean_in_bins(np.array([[3.0]], np.float32), 2).tolist()
    [[3.0], [3.0]]
    """
    edges = [int(i * len(values) / bins) for i in range(bins + 1)]
    return np.stack([values[start : max(end, start + 1)].mean(axis=0) for start, end in pairwise(edges)])


def load_audio_encoder(name: str, *, device: torch.device) -> AudioEncoder:
    """Load an encoder by its name."""
    library, _, model = name.partition(":")
    if library == "torchaudio":
        return _load_torchaudio(name, model, device)
    network, extractor = load_audio_model(name)
    kind, rate_hz = type(extractor).__name__, extractor.sampling_rate
    chunk_s = CHUNK_S.get(kind, LONGEST_CHUNK_S)
    network = network.eval().requires_grad_(False).to(device)

    def encode(audio: Audio) -> np.ndarray:
        with torch.inference_mode():
            features = encode_audio(network, extractor, audio).cpu().numpy()
        if kind != "WhisperFeatureExtractor":
            return features
        # Whisper reads 30 s, whatever the length of the audio.
        return features[: math.ceil(len(audio) / (chunk_s * rate_hz) * len(features))]

    return AudioEncoder(network=encode, sample_rate_hz=rate_hz, chunk_s=chunk_s, checksum=checksum_of(network))


def _load_torchaudio(name: str, model: str, device: torch.device) -> AudioEncoder:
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
    network = network.eval().requires_grad_(False).to(device)
    # Models that standardise their input are wrapped. Their last norm is not part of any layer.
    transformer = getattr(network, "model", network).encoder.transformer

    def encode(audio: Audio) -> np.ndarray:
        with torch.inference_mode():
            features = network.extract_features(torch.from_numpy(audio).to(device)[None])[0][-1]
            features = features if transformer.layer_norm_first else transformer.layer_norm(features)
        return features[0].cpu().numpy()

    return AudioEncoder(
        network=encode,
        sample_rate_hz=int(bundle.sample_rate),
        chunk_s=LONGEST_CHUNK_S,
        checksum=checksum_of(network),
    )
