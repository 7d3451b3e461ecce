"""The encoders that `gblend auto` uses, and the frames that they need. ``docs/encoders.md`` has the reasons."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from gblend.data.embedding_options import EmbeddingOptions
from gblend.schemas.features import StoredModality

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

FAST: Preset = {
    "visual": PresetEncoder(
        encoder="transformers:facebook/dinov2-small",
        reads="rgb",
        options=EmbeddingOptions(layers=(9, 12), frames=4, size_px=112, precision="auto"),
    ),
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
        options=EmbeddingOptions(frames=4, size_px=224, precision="auto"),
    ),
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

CUSTOM_FRAMES, STORED_SIDE_PX = 4, 224
"""Frames per clip for an encoder that the user names, and their stored size, which is that of most encoders."""


def choose_encoders(preset: str, *, visual: str, audio: Sequence[str]) -> Preset:
    """Return the encoders of a preset, with those that the user has named in place of the ones for the same input.

    >>> list(choose_encoders("accurate", visual="", audio=["transformers:openai/whisper-base"]))
    ['visual', 'acoustic']
    """
    chosen = {name: by for name, by in PRESETS[preset].items() if not (audio and by.reads == "waveform")}
    if visual:
        options = EmbeddingOptions(frames=CUSTOM_FRAMES, precision="auto")
        chosen["visual"] = PresetEncoder(encoder=visual, reads="rgb", options=options)
    for number, encoder in enumerate(audio, 1):
        options = EmbeddingOptions(deviation=True, precision="auto")
        name = "acoustic" if number == 1 else f"acoustic{number}"
        chosen[name] = PresetEncoder(encoder=encoder, reads="waveform", options=options)
    return chosen
