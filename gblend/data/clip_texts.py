"""Reads columns of text of a dataset.

They came with the clips, such as titles or utterances, or `gblend transcribe` has written them: then every shard has a
file with `TEXT_FIELDS`.
"""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

import pyarrow as pa

from gblend.data.annotations import read_annotations, read_own_columns, rows_by_shard
from gblend.data.embedding_source import read_embedding_sources
from gblend.data.split import open_split
from gblend.errors import InputError
from gblend.schemas import DatasetInfo
from gblend.schemas.embedding_source import SpeechSource
from gblend.schemas.features import fingerprint_of
from gblend.schemas.layout import ShardDone, feature_file
from gblend.schemas.shard_specs import SPEECH_KEY, TEXT_DIGESTS_KEY, TEXTS_KEY, skipped_rows
from gblend.schemas.tables import pc
from gblend.storage.dataset_files import read_done, read_shard_table
from gblend.storage.files import Store
from gblend.storage.rows_in_use import rows_in_use, used_rows

Texts = list[str | None]
"""The text of every clip of a shard, in order. None: the clip has none. A removed clip may keep its transcript."""

TEXT_FIELDS = (pa.field("start_s", pa.float64()), pa.field("end_s", pa.float64()), pa.field("text", pa.string()))
"""What a phrase has. A clip without audio has no list of phrases, and one in which nobody speaks an empty one."""

SENTENCE = r"\w\W*\s\W*\w|[\p{Han}\p{Hiragana}\p{Katakana}\p{Thai}]{2}"
"""Matches text of several words. Some languages have no spaces."""

SAMPLED_SHARDS = 4
"""Number of shards that are asked for the recognizers, so that a copy without any ``done.json`` opens quickly."""

EXAMPLES = 3
"""Number of texts that a summary shows."""

EXAMPLE_CHARACTERS = 100
"""Length to which these are cut."""


class ClipTexts:
    """The text that the clips of a dataset have in one column."""

    def __init__(self, data: str, info: DatasetInfo, column: str) -> None:
        self.speech: SpeechSource | None = None
        """The recognizer that wrote the text; None if it came with the clips."""
        self._store, self._column = Store(data), column
        self._data, self._info = data, info
        self._clips = {shard.name: shard.clips for shard in info.shards}
        own = read_own_columns(data, info).schema
        texts = [field.name for field in own if pa.types.is_string(field.type) or pa.types.is_large_string(field.type)]
        if column in texts:
            self._rows = rows_by_shard(read_annotations(data, info))
            return
        heard = read_transcripts(data, info)
        if column not in heard:
            kind = f"holds {own.field(column).type}" if column in own.names else "does not exist"
            raise InputError(
                f"text {column!r}: this column of {data} {kind}; its columns of text: "
                f"{', '.join([*texts, *heard]) or 'none'}; to add one, run `gblend transcribe`, or put it into your "
                "table, make the manifest again and run `gblend preprocess`"
            )
        self.speech = heard[column]

    def of(self, shard: str) -> Texts:
        """Return the texts of a shard. A blank cell is none, and the text of a clip in which nobody speaks is empty."""
        if self.speech is not None:
            return self._transcript_of(shard)
        texts: Texts = [None] * self._clips[shard]
        if shard in self._rows:
            rows = self._rows[shard]
            for row, text in zip(rows["ledger.row"].to_pylist(), rows[self._column].to_pylist(), strict=True):
                texts[row] = text if text and not text.isspace() else None
        return texts

    def require(self, shard: str) -> None:
        """Raise `InputError` unless the recognizer has transcribed all clips in use of a shard."""
        done = read_done(self._store, shard)
        heard = None if done is None else speech_sources(done).get(self._column)
        used = used_rows(self._data, self._info, shard)
        is_whole = done is not None and set(skipped_rows(done, self._column)).isdisjoint(used)
        if heard is None or self.speech is None or not (is_whole and heard.hears_same(self.speech)):
            raise InputError(
                f"{self._store.url} has {self._column} for some clips only; run `gblend transcribe --name "
                f"{self._column}` again first"
            )

    def _transcript_of(self, shard: str) -> Texts:
        if shard not in rows_in_use(self._data, self._info):
            return [None] * self._clips[shard]
        self.require(shard)
        phrases = read_shard_table(self._store, shard, feature_file(self._column))["text"]
        return [None if transcript is None else " ".join(transcript) for transcript in phrases.to_pylist()]


def speech_sources(done: ShardDone) -> dict[str, SpeechSource]:
    """Return the recognizers that wrote the texts of a shard, by the name of the text."""
    return {name: SpeechSource.from_json(spec[SPEECH_KEY]) for name, spec in done.specs.items() if SPEECH_KEY in spec}


def read_transcripts(data: str, info: DatasetInfo) -> dict[str, SpeechSource]:
    """Return the `speech_sources` of the first shard that has its ``done.json``, which a copy for readers may lack."""
    done = next(filter(None, (read_done(Store(data), shard.name) for shard in info.shards[:SAMPLED_SHARDS])), None)
    return {} if done is None else speech_sources(done)


def has_transcript(data: str, info: DatasetInfo, name: str) -> bool:
    """Whether all clips in use were transcribed."""
    try:
        texts = ClipTexts(data, info, name)
        for shard in rows_in_use(data, info):
            texts.require(shard)
    except InputError:
        return False
    return True


def describe_texts(texts: Texts) -> dict[str, Any]:
    """Return what ``done.json`` says of the texts that an embedding was made of."""
    return {TEXTS_KEY: fingerprint_of(texts), TEXT_DIGESTS_KEY: [_digest(text) for text in texts]}


def is_made_of_texts(spec: Mapping[str, Any], texts: Texts, rows: Iterable[int]) -> bool:
    """Whether some rows of an embedding were made of these texts."""
    if TEXT_DIGESTS_KEY not in spec:
        return spec.get(TEXTS_KEY) == fingerprint_of(texts)
    return all(spec[TEXT_DIGESTS_KEY][row] == _digest(texts[row]) for row in rows)


def _digest(text: str | None) -> str:
    return "" if text is None else fingerprint_of(text)[:12]


def have_texts_changed(data: str, info: DatasetInfo, column: str, *, modality: str) -> bool:
    """Whether clips have other texts than a modality was made of, or none yet, or the column is gone."""

    def is_current(shard: str, rows: list[int]) -> bool:
        done = read_done(Store(data), shard)
        if done is None or not set(skipped_rows(done, modality)).isdisjoint(rows):
            return False
        return is_made_of_texts(done.specs.get(modality, {}), texts.of(shard), rows)

    try:
        texts = ClipTexts(data, info, column)
        return not all(is_current(shard, used.rows.tolist()) for shard, used in rows_in_use(data, info).items())
    except ValueError:
        return True


@dataclass(frozen=True, kw_only=True, slots=True)
class TextSummary:
    """What the clips of a dataset have in one column of text."""

    name: str
    recogniser: str
    """The speech recognizer that wrote it; empty if it came with the clips."""
    clips: dict[str, int]
    """Clips by split."""
    with_words: dict[str, int]
    """Those of them that have words, by split."""
    examples: tuple[str, ...]
    """Some texts, each in one line."""

    @property
    def counts_text(self) -> str:
        """How many clips have words."""
        return f"{sum(self.with_words.values())} of {sum(self.clips.values())} clips have words"


def summarize_texts(data: str, info: DatasetInfo) -> tuple[TextSummary, ...]:
    """Summarise what was transcribed, what modalities are made of, and the user's columns of sentences."""
    if not info.shards:
        return ()
    own, heard = read_own_columns(data, info), read_transcripts(data, info)
    encoded = {source.column for source in read_embedding_sources(data, info).values()}
    names = [name for name in own.column_names if name in encoded or _has_sentences(own[name])]
    if not (names or heard):
        return ()
    clips = {split: open_split(data, info, split, (), missing="keep", unlabelled="keep").clips for split in info.splits}
    summaries = []
    for name in [*names, *heard]:
        try:
            texts = ClipTexts(data, info, name)
            by_shard = {shard.name: texts.of(shard.name) for shard in info.shards if shard.clips}
        except ValueError:  # `gblend transcribe` was stopped, and says so when it is needed.
            continue
        words = {
            split: [
                text for shard, row in zip(of.shards, of.rows.tolist(), strict=True) if (text := by_shard[shard][row])
            ]
            for split, of in clips.items()
        }
        summary = TextSummary(
            name=name,
            recogniser="" if texts.speech is None else texts.speech.recogniser,
            clips={split: len(of) for split, of in clips.items()},
            with_words={split: len(of) for split, of in words.items()},
            examples=tuple(_one_line(text) for of in words.values() for text in of[:EXAMPLES])[:EXAMPLES],
        )
        summaries.append(summary)
    return tuple(summaries)


def _has_sentences(column: pa.ChunkedArray) -> bool:
    """Tell whether a column holds sentences that people wrote, and not names, times or numbers."""
    if not (pa.types.is_string(column.type) or pa.types.is_large_string(column.type)):
        return False
    texts = column.filter(pc.match_substring_regex(column, r"\S"))
    distinct = texts.unique()
    sentences = pc.sum(pc.match_substring_regex(distinct, SENTENCE)).as_py() or 0
    return len(distinct) * 2 > len(texts) and sentences * 2 > len(distinct)


def _one_line(text: str) -> str:
    """Return the start of a text that a user wrote, without what a terminal would take for commands."""
    line = re.sub(r"\s+", " ", "".join(each if each.isprintable() else " " for each in text)).strip()
    return line if len(line) <= EXAMPLE_CHARACTERS else f"{line[:EXAMPLE_CHARACTERS]} ..."
