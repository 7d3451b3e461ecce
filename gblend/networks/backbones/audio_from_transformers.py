"""Audio encoders of transformers. Weights come from safetensors only, and a model's own code never runs."""

import json
import math
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, nullcontext
from typing import Any

import numpy as np
import torch
import torch.nn.functional as F
from jaxtyping import Float, Float32
from torch import Tensor, nn

from gblend.errors import InputError
from gblend.networks.backbones.backbone import Backbone, clear_unused, no_weights, one_line, used_by, with_gradients
from gblend.networks.backbones.from_transformers import (
    config_from_json,
    config_to_json,
    import_transformers,
    load_model,
    quiet_transformers,
)
from gblend.networks.backbones.hub import PROCESSOR, from_pretrained

Waveforms = Float32[Tensor, "clip sample"]
"""Samples from -1 to 1."""

WITHOUT_MASKS = {"mask_time_prob": 0.0, "mask_feature_prob": 0.0, "layerdrop": 0.0, "encoder_layerdrop": 0.0}
"""Settings against what the models hide or skip at random in training. The masks come from NumPy's global generator, so
a restart would change them, and workers that skip different layers could not average their gradients."""

KALDI_PREEMPHASIS = 0.97


class AudioFeatures(nn.Module):
    """An audio encoder that returns one feature vector per clip: its own summary, or the mean over time."""

    def __init__(self, model: nn.Module, extractor: Any, *, pads_whisper: bool = True) -> None:
        super().__init__()
        self.model = model
        self._extractor = extractor
        self._prepare = PREPARATIONS[type(extractor).__name__]
        self.is_whisper = self._prepare is whisper_log_mel
        self._is_unpadded = self.is_whisper and not pads_whisper

    def forward(self, x: Tensor) -> Tensor:
        """Map samples (n, 1, samples) to (n, channels)."""
        if self._is_unpadded:
            _require_at_most(self._extractor.n_samples, x[:, 0].float(), self._extractor)
            return _whisper_states(self.model, self._extractor, x[:, 0].float()).mean(dim=1)
        with _without_autocast(x.device):
            prepared = self._prepare(x[:, 0].float(), self._extractor)
        features = features_of(self.model(prepared))
        # Whisper reads 30 s, whatever the length of the audio.
        samples = x.shape[2]
        steps = math.ceil(features.shape[1] * samples / getattr(self._extractor, "n_samples", samples))
        return features[:, :steps].mean(dim=1)


def _without_autocast(device: torch.device) -> AbstractContextManager[object]:
    """Return a context for log-mel in fp32. The meta device, on which memory is counted, has no autocast."""
    return nullcontext() if device.type == "meta" else torch.autocast(device.type, enabled=False)


def features_of(outputs: Any) -> Float[Tensor, "clip step channel"]:
    """Return the features that a model has put out: one vector for each clip if it sums up, or one for each step."""
    pooled = getattr(outputs, "pooler_output", None)
    return outputs.last_hidden_state if pooled is None else pooled[:, None]


def encode_audio(network: Any, extractor: Any, audio: Any) -> Float[Tensor, "step channel"]:
    """Return the features of an audio, prepared by the library itself.

    Codecs and translators give none, because they have other outputs, or need other inputs.
    """
    with torch.autocast("cpu", enabled=False):  # Extractors compute with PyTorch, and NumPy has no bfloat16.
        inputs = extractor(audio, sampling_rate=extractor.sampling_rate, return_tensors="pt").to(network.device)
    try:
        return features_of(network(**inputs))[0]
    except (AttributeError, RuntimeError, TypeError) as error:
        raise InputError(
            f"{type(network).__name__} gives no features for audio ({one_line(error)}); choose another encoder"
        ) from error


@quiet_transformers()
def load_audio_backbone(
    name: str, *, architecture: Mapping[str, Any] | None = None, pads_whisper: bool = True
) -> Backbone:
    """Load an audio encoder, ``transformers:NAME`` or ``transformers:FOLDER``.

    With ``architecture``, which is `Backbone.architecture` of the same model, it has random weights, and nothing is
    read or downloaded. Without ``pads_whisper``, Whisper reads the audio alone, and not 30 s with silence.
    """
    if architecture is not None:
        transformers = import_transformers()
        config = config_from_json(architecture["config"])
        network = _audio_tower(transformers.AutoModel.from_config(config))
        kind = architecture["extractor"]["feature_extractor_type"]
        if kind not in PREPARATIONS:
            raise InputError(f"the checkpoint names an unknown feature extractor, {kind!r}; train the run again")
        extractor = getattr(transformers, kind).from_dict(dict(architecture["extractor"]))
    else:
        network, extractor = load_audio_model(name, **WITHOUT_MASKS)
        config = network.config
        if type(extractor).__name__ not in PREPARATIONS:
            encode_audio(network, extractor, np.zeros(extractor.sampling_rate, np.float32))  # What `embed` would do.
            raise InputError(
                f"model.encoders.waveform cannot be {name!r}, whose input only {type(extractor).__name__} can compute; "
                "store its features with `gblend embed`, or choose wav2vec 2.0, HuBERT, WavLM, Whisper or AST"
            )
    return Backbone(
        network=AudioFeatures(network, extractor, pads_whisper=pads_whisper),
        output_dim=config.hidden_size,
        format=None,
        sample_rate_hz=extractor.sampling_rate,
        architecture={"config": config_to_json(config), "extractor": json.loads(extractor.to_json_string())},
    )


@with_gradients
@quiet_transformers()
def load_audio_model(name: str, **settings: Any) -> tuple[Any, Any]:
    """Load the part of a model that reads audio, with its weights, and its feature extractor.

    ``settings`` replace those of the model, which ignores what it does not have.
    """
    transformers = import_transformers()
    model = name.partition(":")[2]
    try:
        network, missing = load_model(model, lambda config: transformers.AutoModel, **settings)
    except Exception as error:
        raise InputError(no_weights(name, error)) from error
    no_audio = f"{name} does not encode audio; choose another encoder"
    try:
        extractor = from_pretrained(transformers.AutoFeatureExtractor, model, PROCESSOR)
    except (ValueError, OSError) as error:
        raise InputError(no_audio) from error
    if not hasattr(extractor, "sampling_rate"):
        raise InputError(no_audio)
    tower = _audio_tower(network)
    if missing:
        features = encode_audio(tower, extractor, np.zeros(extractor.sampling_rate, np.float32))
        clear_unused(network, missing, used_by(features, network), name=name)
    return tower, extractor


@quiet_transformers()
def longest_audio_s(name: str) -> float:
    """Return the length of the longest audio that an encoder reads, without loading its weights."""
    try:
        extractor = from_pretrained(import_transformers().AutoFeatureExtractor, name.partition(":")[2], PROCESSOR)
    except Exception as error:
        raise InputError(no_weights(name, error)) from error
    prepare = PREPARATIONS.get(type(extractor).__name__)
    if prepare is whisper_log_mel:
        return extractor.n_samples / extractor.sampling_rate
    return extractor.max_length / 100 if prepare is ast_log_mel else math.inf


def _audio_tower(network: Any) -> Any:
    """Return the part of a model that reads audio, without a decoder or a tower for text."""
    return network.get_encoder() if network.config.is_encoder_decoder else getattr(network, "audio_model", network)


def standardise(waveforms: Waveforms, extractor: Any) -> Waveforms:
    """Return what wav2vec 2.0, HuBERT and WavLM read: samples, for some models with mean 0 and variance 1 per clip.

    >>> from types import SimpleNamespace
    >>> standardise(torch.tensor([[1.0, 3.0]]), SimpleNamespace(do_normalize=True)).tolist()
    [[-1.0, 1.0]]
    """
    if not extractor.do_normalize:
        return waveforms
    variance, mean = torch.var_mean(waveforms, dim=1, correction=0, keepdim=True)
    return (waveforms - mean) / torch.sqrt(variance + 1e-7)


def whisper_log_mel(waveforms: Waveforms, extractor: Any) -> Float32[Tensor, "clip mel time"]:
    """Return the log-mel that Whisper reads. Silence fills the audio up to 30 seconds."""
    _require_at_most(extractor.n_samples, waveforms, extractor)
    return _log_mel(F.pad(waveforms, (0, extractor.n_samples - waveforms.shape[1])), extractor)


def _log_mel(waveforms: Waveforms, extractor: Any) -> Float32[Tensor, "clip mel time"]:
    window = torch.hann_window(extractor.n_fft, device=waveforms.device)
    spectra = torch.stft(waveforms, extractor.n_fft, extractor.hop_length, window=window, return_complex=True)
    filters = torch.from_numpy(extractor.mel_filters).float().to(waveforms.device, non_blocking=True)
    log_mel = (filters.T @ spectra[..., :-1].abs().square()).clamp(min=1e-10).log10()
    floor = log_mel.amax(dim=(1, 2), keepdim=True) - 8.0
    return (torch.maximum(log_mel, floor) + 4.0) / 4.0


def encode_unpadded(network: Any, extractor: Any, audio: Tensor) -> Float[Tensor, "step channel"]:
    """Return the features by Whisper's encoder of up to 30 s of audio, without the silence that would fill it up.

    The audio is padded to whole seconds, because oneDNN makes new kernels for every new length.
    """
    return _whisper_states(network, extractor, F.pad(audio, (0, -len(audio) % extractor.sampling_rate))[None])[0]


def _whisper_states(network: Any, extractor: Any, waveforms: Waveforms) -> Float[Tensor, "clip step channel"]:
    """Run the layers of Whisper's encoder, whose own ``forward`` refuses less than 30 s."""
    with _without_autocast(waveforms.device):
        log_mel = _log_mel(waveforms, extractor)
    states = F.gelu(network.conv2(F.gelu(network.conv1(log_mel)))).transpose(1, 2)
    states = (states + network.embed_positions.weight[: states.shape[1]]).contiguous()
    for layer in network.layers:
        output = layer(states, None)
        states = output if isinstance(output, Tensor) else output[0]  # A tuple up to transformers 5.3.
    return network.layer_norm(states)


def ast_log_mel(waveforms: Waveforms, extractor: Any) -> Float32[Tensor, "clip time mel"]:
    """Return the log-mel that the Audio Spectrogram Transformer reads. Zeros fill it up to its fixed length."""
    from torchaudio.compliance import kaldi  # Other encoders do not need it.

    _require_at_most(extractor.max_length * extractor.sampling_rate // 100, waveforms, extractor)  # Every 10 ms.
    # This is `kaldi.fbank` with a Hann window, which takes one clip at a time and so cannot be exported for any batch.
    rate_hz = extractor.sampling_rate
    frames = waveforms.unfold(1, length := rate_hz * 25 // 1000, rate_hz // 100)
    frames = frames - frames.mean(dim=2, keepdim=True)
    frames = frames - KALDI_PREEMPHASIS * torch.cat([frames[..., :1], frames[..., :-1]], dim=2)
    n_fft, window = 1 << (length - 1).bit_length(), torch.hann_window(length, periodic=False, device=frames.device)
    power = torch.fft.rfft(F.pad(frames * window, (0, n_fft - length))).abs().square()
    filters, _ = kaldi.get_mel_banks(extractor.num_mel_bins, n_fft, rate_hz, 20.0, 0.0, 100.0, -500.0, 1.0)
    mel = power[..., :-1] @ filters.to(frames.device, non_blocking=True).T
    log_mel = mel.clamp(min=torch.finfo(torch.float32).eps).log()
    log_mel = F.pad(log_mel, (0, 0, 0, extractor.max_length - log_mel.shape[1]))
    return (log_mel - extractor.mean) / (2 * extractor.std) if extractor.do_normalize else log_mel


PREPARATIONS: Mapping[str, Callable[[Waveforms, Any], Tensor]] = {
    "Wav2Vec2FeatureExtractor": standardise,
    "WhisperFeatureExtractor": whisper_log_mel,
    "ASTFeatureExtractor": ast_log_mel,
}
"""Functions that compute what a model reads, by the class of its feature extractor. They do what the library does,
but for whole batches on the device of the model. ``extractor`` is the feature extractor with its settings."""


def _require_at_most(samples: int, waveforms: Waveforms, extractor: Any) -> None:
    """Raise `InputError` if the sounds are longer than what the model reads."""
    if waveforms.shape[1] > samples:
        longest_s, window_s = (count / extractor.sampling_rate for count in (samples, waveforms.shape[1]))
        raise InputError(
            f"the encoder of waveform reads at most {longest_s:g} s, and the windows have {window_s:g} s; lower "
            "--input.frames or --input.frame-step, or --input.mel-frames with --input.mel-alignment exact or clip"
        )
