"""The encoders that `gblend auto` uses, and the frames that they need. ``docs/encoders.md`` has the reasons."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from gblend.embedding.audio_encoder import has_time_steps
from gblend.embedding.extractor import MOTION
from gblend.embedding.motion import SIDE_PX, STEPS
from gblend.embedding.video_models import usual_frames
from gblend.errors import InputError
from gblend.networks.backbones.from_transformers import reads_images
from gblend.schemas.embedding_options import EmbeddingOptions
from gblend.schemas.features import STORED_MODALITIES, FeatureSpec, FlowSpec, RgbSpec, StoredModality, WaveformSpec

AUDIO_S = 600
"""Audio that is read of a clip."""

FPS = 2.0
"""Stored frames and feature vectors per second."""


@dataclass(frozen=True, kw_only=True, slots=True)
class PresetEncoder:
    """An encoder with its options."""

    encoder: str
    reads: StoredModality
    options: EmbeddingOptions

    def to_json(self) -> dict[str, Any]:
        """Return plain JSON values."""
        return {"encoder": self.encoder, "reads": self.reads, "options": self.options.to_json()}

    @classmethod
    def from_json(cls, values: Mapping[str, Any]) -> "PresetEncoder":
        """Read what `to_json` returned."""
        options = EmbeddingOptions.from_json(values["options"])
        return cls(encoder=values["encoder"], reads=values["reads"], options=options)


Preset = Mapping[str, PresetEncoder]
"""Encoders by the name of their modality."""

FRAMES = EmbeddingOptions(frames=4, max_frames=32, crop=False, precision="auto")
"""Which frames every encoder of images reads."""

FLOW_STATISTICS = PresetEncoder(encoder=MOTION, reads="flow", options=EmbeddingOptions())

FAST: Preset = {
    "visual": PresetEncoder(
        encoder="transformers:facebook/dinov2-small",
        reads="rgb",
        options=replace(FRAMES, layers=(9, 12), size_px=112),
    ),
    "motion": FLOW_STATISTICS,
    "acoustic": PresetEncoder(
        encoder="transformers:openai/whisper-tiny",
        reads="waveform",
        options=EmbeddingOptions(layers=(2,), deviation=True, padding=False, precision="auto"),
    ),
}

ACCURATE: Preset = {
    "visual": PresetEncoder(
        encoder="transformers:google/siglip2-base-patch16-224",
        reads="rgb",
        options=replace(FRAMES, size_px=224),
    ),
    "motion": FLOW_STATISTICS,
    "acoustic": PresetEncoder(
        encoder="transformers:openai/whisper-small",
        reads="waveform",
        options=EmbeddingOptions(layers=(6,), deviation=True, padding=False, precision="auto"),
    ),
    "sounds": PresetEncoder(
        encoder="transformers:MIT/ast-finetuned-audioset-10-10-0.4593",
        reads="waveform",
        options=EmbeddingOptions(precision="auto"),
    ),
}

PRESETS: dict[str, Preset] = {"fast": FAST, "accurate": ACCURATE}

STORED_SIDE_PX = 224
"""Stored size of frames for an encoder that the user names, which is that of most encoders."""


def choose_encoders(preset: str, *, visual: str, audio: Sequence[str]) -> Preset:
    """Return the encoders of a preset, with those that the user has named in place of the ones for the same input.

    >>> list(choose_encoders("accurate", visual="", audio=["torchaudio:WAV2VEC2_BASE"]))
    ['visual', 'motion', 'acoustic']
    """
    chosen = {name: by for name, by in PRESETS[preset].items() if not (audio and by.reads == "waveform")}
    if visual:
        library, _, model = visual.partition(":")
        if library == "torchaudio" or (library == "transformers" and not reads_images(model)):
            raise InputError(f"--visual-encoder {visual} reads no images; name encoders of audio with --audio-encoders")
        options = replace(FRAMES, frames=count, max_frames=None) if (count := usual_frames(visual)) else FRAMES
        chosen["visual"] = PresetEncoder(encoder=visual, reads="rgb", options=options)
    for number, encoder in enumerate(audio, 1):
        options = EmbeddingOptions(deviation=has_time_steps(encoder), precision="auto")
        name = "acoustic" if number == 1 else f"acoustic{number}"
        chosen[name] = PresetEncoder(encoder=encoder, reads="waveform", options=options)
    return chosen


def with_options(preset: Preset, reads: StoredModality, **options: Any) -> Preset:
    """Return the encoders, with other options for those that read a modality."""
    changed = {name: by for name, by in preset.items() if by.reads == reads}
    return {**preset, **{name: replace(by, options=replace(by.options, **options)) for name, by in changed.items()}}


def stored_features(preset: Preset) -> FeatureSpec:
    """Return what must be decoded for some encoders. Flow has about the size at which it is described."""
    reads = {by.reads for by in preset.values()}
    of_frames = [by.options for by in preset.values() if by.reads == "rgb"]
    side_px = max(each.size_px or STORED_SIDE_PX for each in of_frames)
    max_frames = max(each.max_frames or each.frames or 0 for each in of_frames) or None
    of_videos = max((each.frames for each in of_frames if each.frames and not each.max_frames), default=None)
    pairs = FlowSpec(preset="ultrafast", downscale=max(1, side_px // SIDE_PX), pairs=STEPS)
    return FeatureSpec(
        modalities=tuple(name for name in STORED_MODALITIES if name in reads),
        rgb=RgbSpec(fps=FPS, short_side_px=side_px, max_frames=max_frames, min_frames=of_videos),
        flow=pairs if "flow" in reads else FlowSpec(),
        waveform=WaveformSpec(max_duration_s=AUDIO_S),
    )
