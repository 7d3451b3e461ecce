"""Writes down the speech in every clip, as a column of text of a finished dataset.

Every shard gets a file with the phrases and their times. Models do not read it: `gblend embed --text` does.
"""

from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass
from functools import cached_property
from typing import Any, Literal

import pyarrow as pa

from gblend.config.code_checksum import warn_of_unseen_changes
from gblend.data.annotations import read_own_columns
from gblend.data.clip_texts import TEXT_FIELDS, ClipTexts, speech_sources
from gblend.data.stored_clip import StoredClip
from gblend.defaults import TRANSCRIPTION_BATCH_SIZE
from gblend.embedding.finished_dataset import EmbedShards, FinishedDataset, ShardColumn, embed_here, is_done
from gblend.embedding.speech import load_recogniser
from gblend.embedding.upgrades import known_defect, may_hide_an_edit
from gblend.errors import InputError
from gblend.process.durations import Step
from gblend.schemas.checks import require
from gblend.schemas.embedding_source import SpeechSource
from gblend.schemas.features import fingerprint_of
from gblend.schemas.layout import ShardDone
from gblend.schemas.shard_specs import SPEECH_KEY
from gblend.schemas.tensor import require_custom_name
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.urls import check_url

FORMAT = 1
"""Format of the files. It does not depend on the format of the dataset."""


@dataclass(frozen=True, kw_only=True, slots=True)
class TranscribeConfig:
    """Settings for `transcribe_dataset`."""

    data: str
    """Dataset directory: local path or fsspec URL."""
    model: str
    """Name of the speech recognizer (`gblend.embedding.speech`)."""
    name: str
    """Name of the column of text."""
    language: str = ""
    """Language that is spoken, such as ``en``. Empty: the model recognizes it."""
    batch_size: int = TRANSCRIPTION_BATCH_SIZE
    """Clips per batch."""
    device: str = "cpu"
    """Device of the model."""
    on_change: Literal["refuse", "redo"] = "refuse"
    """Whether to refuse or replace a column of this name that another model wrote."""

    def __post_init__(self) -> None:
        check_url(self.data)
        require_custom_name(self.name, what="name")
        require(self.batch_size >= 1, "batch_size", "at least 1", self.batch_size)


class ShardTranscriber:
    """A loaded recognizer that makes the text of shards, as `ShardEmbedder` makes features."""

    reads = "waveform"

    def __init__(self, config: TranscribeConfig) -> None:
        """Load the recognizer. It is an `InputError` if the dataset has no audio for it."""
        self.config = config
        self.info = read_dataset_info(config.data)
        self.recogniser = load_recogniser(
            config.model, self.info.features, device=config.device, language=config.language
        )

    @cached_property
    def source(self) -> SpeechSource:
        """How the text is made."""
        identity = self.recogniser.identity
        return SpeechSource(
            recogniser=self.config.model,
            recogniser_sha256=identity.sha256,
            recogniser_former_sha256=identity.former(),
            recogniser_code_sha256=identity.code_sha256,
            recogniser_revision=identity.revision,
            language=self.config.language,
        )

    def has_column(self, shard: str, done: ShardDone) -> bool:
        """Whether a shard has this text."""
        stored = speech_sources(done).get(self.config.name)
        if stored is None:
            return False
        checksums = stored.recogniser_sha256, stored.recogniser_code_sha256
        if self.config.on_change == "redo" and may_hide_an_edit(*checksums, now=self.recogniser.identity):
            return False
        return stored.hears_same(self.source)

    def make(self, shard: str, rows: Sequence[int], clips: Iterable[StoredClip], clip_ids: Any) -> ShardColumn:
        """Return the text of some rows of a shard."""
        phrases = list(self.recogniser.transcribe_clips(clips, batch_size=self.config.batch_size))
        columns = [
            [
                None if transcript is None else [getattr(phrase, field.name) for phrase in transcript]
                for transcript in phrases
            ]
            for field in TEXT_FIELDS
        ]
        fields = [pa.field("clip_id", pa.string(), nullable=False)]
        fields += [pa.field(field.name, pa.list_(field.type)) for field in TEXT_FIELDS]
        spec = {"format_version": FORMAT, SPEECH_KEY: asdict(self.source)}
        return ShardColumn(
            table=pa.table([clip_ids, *columns], schema=pa.schema(fields)),
            fingerprint=fingerprint_of(spec),
            spec=spec,
        )


@dataclass(frozen=True, kw_only=True, slots=True)
class TranscribeSummary:
    """Result of `transcribe_dataset`: numbers of clips and shards, and the first texts."""

    clips: int
    with_audio: int
    with_speech: int
    examples: tuple[str, ...]
    shards: int
    kept_shards: int
    """Shards that had the text already."""


def transcribe_dataset(
    config: TranscribeConfig,
    *,
    step: Step,
    embed_shards: EmbedShards = embed_here,
) -> TranscribeSummary:
    """Write the transcripts of every shard to ``<name>.arrow``. ``embed_shards`` decides where that work runs."""
    dataset = FinishedDataset(config.data)
    name = config.name
    if name in dataset.info.columns or name in read_own_columns(config.data, dataset.info).column_names:
        raise InputError(f"{config.data} has another column {name!r}; choose another --name")
    transcriber = ShardTranscriber(config)
    stored = [source for done in dataset.done.values() if (source := speech_sources(done).get(name)) is not None]
    other = next((source for source in stored if not source.hears_same(transcriber.source)), None)
    if other is not None and config.on_change == "refuse":
        how = known_defect(transcriber.recogniser, other) or "other weights, code or settings"
        raise InputError(
            f"{config.data} has a text {name!r} that {other.recogniser} wrote with {how}; choose another --name, or "
            "replace it with --on-change redo"
        )
    kept = {shard for shard, done in dataset.done.items() if is_done(transcriber, shard, done)}
    if kept and transcriber.source.recogniser_code_sha256:
        warn_of_unseen_changes(config.model)
    dataset.complete(transcriber, embed_shards, kept=kept, step=step)
    texts = ClipTexts(config.data, dataset.info, name)
    by_shard = {shard: texts.of(shard) for shard in dataset.done if shard in dataset.used}
    transcript = [of_shard[row] for shard, of_shard in by_shard.items() for row in dataset.used[shard].rows]
    spoken = [text for text in transcript if text]
    return TranscribeSummary(
        clips=len(transcript),
        with_audio=sum(text is not None for text in transcript),
        with_speech=len(spoken),
        examples=tuple(spoken[:3]),
        shards=len(dataset.done),
        kept_shards=len(kept),
    )
