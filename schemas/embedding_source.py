"""How `gblend embed` made a modality: the encoder, its weights and its rate, as ``done.json`` of a shard names them.

With these, other clips get the same features: videos to predict, and clips that are added to the dataset.
"""

import shlex
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Any, Literal, Self

from gblend.schemas.embedding_options import DEFAULT_OPTIONS, EmbeddingOptions
from gblend.schemas.features import FeatureSpec, StoredModality
from gblend.schemas.shard_specs import modality_of_source
from gblend.schemas.upgrades import is_same_model


@dataclass(frozen=True, kw_only=True, slots=True)
class SpeechSource:
    """The recognizer that wrote a text, and its settings."""

    recogniser: str = ""
    """Name of the speech recognizer (`gblend.embedding.speech`)."""
    recogniser_sha256: str = ""
    """Checksum of its weights, or of the code of a function. Earlier versions left that of a function empty."""
    recogniser_former_sha256: tuple[str, ...] = ()
    """Checksums of the same weights in earlier releases (`gblend.networks.backbones.identity`)."""
    recogniser_code_sha256: str = ""
    """Checksum of its custom code, with what that imports. Releases up to 0.7.0 left it empty."""
    recogniser_revision: str = ""
    """Commit of its repository on the Hugging Face hub, if it is known."""
    language: str = ""
    """Language that is spoken; empty if the recognizer finds it out."""

    @classmethod
    def from_json(cls, values: Mapping[str, Any]) -> Self:
        """Read the fields from JSON values."""
        known: dict[str, Any] = {name: tuple(each) if isinstance(each, list) else each for name, each in values.items()}
        return cls(**known)

    @property
    def model(self) -> str:
        """Name of the model, for messages."""
        return self.recogniser

    @property
    def recogniser_checksums(self) -> tuple[str, ...]:
        """All checksums by which the recognizer is known."""
        return self.recogniser_sha256, *self.recogniser_former_sha256

    def is_same(self, other: Self) -> bool:
        """Whether both give the same result for a clip."""
        return self.hears_same(other)

    def transcribe_command(self, *, data: str, name: str) -> str:
        """Return the command that makes the same transcript for all clips of a dataset."""
        language = ["--language", self.language] if self.language else []
        return shlex.join(
            ["gblend", "transcribe", "--data", data, "--name", name, "--model", self.recogniser, *language]
        )

    def hears_same(self, other: "SpeechSource") -> bool:
        """Whether both write the same text. Weights may lie in another folder."""
        if _differ(self.recogniser_code_sha256, other.recogniser_code_sha256):
            return False
        return self.language == other.language and is_same_model(
            (self.recogniser, *self.recogniser_checksums), (other.recogniser, *other.recogniser_checksums)
        )


@dataclass(frozen=True, kw_only=True, slots=True)
class EmbeddingSource(SpeechSource):
    """The encoder that made a modality, and its settings. If it read a text that was heard, a recognizer came first."""

    encoder: str
    """Name of the encoder (`gblend.embedding.clip_encoder`)."""
    weights_sha256: str
    """Checksum of its weights, or of the code of a function. Earlier versions left that of a function empty."""
    former_sha256: tuple[str, ...] = ()
    """Checksums of the same weights in earlier releases (`gblend.networks.backbones.identity`)."""
    code_sha256: str = ""
    """Checksum of its custom code, with what that imports. Releases up to 0.7.0 left it empty."""
    revision: str = ""
    """Commit of its repository on the Hugging Face hub, if it is known."""
    fps: float
    """Feature vectors per second; 0 for text, which has one vector."""
    column: str = ""
    """The column of text that it reads; empty if it reads video or audio."""
    extracts_from: StoredModality | None = None
    """The modality that it reads, if it is a custom `gblend.Extractor`."""
    timed_by: StoredModality | None = None
    """Of a run's encoder of audio: the modality whose number of images places its window."""
    modality: StoredModality | None = None
    """The modality that it reads, if that is not the usual one of its library (`modality_read_by`)."""
    options: EmbeddingOptions = DEFAULT_OPTIONS
    """How it is applied."""
    dense_frames: bool = False
    """Whether it has read all frames at ``rgb.fps`` from the videos, in place of the bursts of its dataset."""

    @classmethod
    def from_json(cls, values: Mapping[str, Any]) -> Self:
        """Read what `to_json` returned."""
        options = EmbeddingOptions.from_json(values.get("options", {}))
        return super(EmbeddingSource, cls).from_json({**values, "options": options})  # Slots break a bare super().

    @property
    def checksums(self) -> tuple[str, ...]:
        """All checksums by which the encoder is known."""
        return self.weights_sha256, *self.former_sha256

    @property
    def model(self) -> str:
        """Name of the model, for messages."""
        return self.encoder

    @property
    def text(self) -> str:
        """The source in words, for messages."""
        weights = f" (SHA-256 {self.weights_sha256[:12]})" if self.weights_sha256 else ""
        if self.extracts_from:
            return f"{self.encoder}{weights}"
        how = f"of the text {self.column}" if self.column else f"with fps {self.fps:g}"
        return " ".join([f"{self.encoder}{weights}", how, *self.options.flags()])

    @property
    def reads(self) -> StoredModality | Literal["text"]:
        """The stored modality that the encoder reads; ``text`` for a column of the user's table."""
        return modality_of_source(asdict(self)) or "text"

    def features_read(self, stored: FeatureSpec) -> FeatureSpec:
        """Return how clips are decoded for the encoder, given the features of its dataset."""
        return stored.as_dense() if self.dense_frames else stored

    def embed_command(self, *, data: str, name: str) -> str:
        """Return the command that makes the same modality for all clips of a dataset."""
        how = ["--text", self.column] if self.column else [] if self.extracts_from else ["--fps", f"{self.fps:g}"]
        how += self.options.flags()
        return shlex.join(["gblend", "embed", "--data", data, "--name", name, "--encoder", self.encoder, *how])

    def commands(self, *, data: str, name: str) -> str:
        """Return the same, after the command that transcribes new clips."""
        embed = self.embed_command(data=data, name=name)
        if not self.recogniser:
            return embed
        return f"{self.transcribe_command(data=data, name=self.column)} && {embed}"

    def is_same(self, other: Self) -> bool:
        """Whether both make the same features of a clip. Weights may lie in another folder, and text elsewhere.

        >>> from dataclasses import replace
        >>> source = EmbeddingSource(encoder="timm:/a", weights_sha256="5f", fps=2.0)
        >>> source.is_same(replace(source, encoder="timm:/b")), source.is_same(replace(source, fps=1.0))
        (True, False)
        """
        if _differ(self.code_sha256, other.code_sha256):
            return False
        return (self.fps, self.options) == (other.fps, other.options) and is_same_model(
            (self.encoder, *self.checksums), (other.encoder, *other.checksums)
        )

    def to_json(self) -> dict[str, Any]:
        """Return plain JSON values. Those that are empty by default are left out, as earlier versions wrote them."""
        values = {**asdict(self), "options": self.options.to_json()}
        kept = {name: value for name, value in values.items() if value or name in ("weights_sha256", "fps")}
        return {name: list(value) if isinstance(value, tuple) else value for name, value in kept.items()}


def _differ(code_sha256: str, other: str) -> bool:
    """Whether two checksums of custom code show an edit, which takes both of them."""
    return bool(code_sha256 and other) and code_sha256 != other
