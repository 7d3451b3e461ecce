"""Entries of `ShardDone.specs` that several jobs read: those of added modalities, and those of copied shards.

They are in ``specs`` because earlier releases refuse other fields of ``done.json``, and keep these. A key beside the
modalities has a dot, which no modality has in its name.
"""

from collections.abc import Mapping
from typing import Any

from gblend.schemas.features import STORED_MODALITIES, StoredModality
from gblend.schemas.layout import ShardDone, feature_file

SKIPPED_KEY = "skipped_rows"
"""In the spec of an embedding or a transcript: the rows that it was not computed for, if there are any."""

TEXTS_KEY = "texts_sha256"
"""In the spec of an embedding of text: the checksum of the texts of all rows."""

TEXT_DIGESTS_KEY = "text_digests"
"""Beside it, a digest of the text of each row, which also holds when other rows are removed. Since 0.16.0."""

SPEECH_KEY = "speech"
"""In the spec of a transcript: its recognizer."""

COPY_KEY = "shard.copy"
"""Spec of a shard that replaces another one (`gblend.pipelines.shards.copy_shard`)."""

ORIGINS_KEY = "files.origins"
"""By the checksum of a file, that of the first file from which all its values were copied."""


def origin_of(done: ShardDone, file: str) -> str:
    """Return a checksum of a file that stays the same when clips leave it, or get values that they lacked."""
    sha256 = done.checksums[file]
    return done.specs.get(ORIGINS_KEY, {}).get(sha256, sha256)


def skipped_rows(done: ShardDone, name: str) -> list[int]:
    """Return the rows that an embedding or a transcript was not computed for."""
    return done.specs.get(name, {}).get(SKIPPED_KEY, [])


def with_skipped_rows(spec: Mapping[str, Any], rows: list[int]) -> dict[str, Any]:
    """Return the spec of an embedding or a transcript that was computed for all but these rows.

    >>> with_skipped_rows({"steps": 3, SKIPPED_KEY: [1]}, [])
    {'steps': 3}
    """
    others = {key: value for key, value in spec.items() if key != SKIPPED_KEY}
    return others | {SKIPPED_KEY: rows} if rows else others


def is_computed(spec: Mapping[str, Any]) -> bool:
    """Whether a spec is that of an embedding or a transcript."""
    return "source" in spec or SPEECH_KEY in spec


def added_modalities(done: ShardDone) -> list[str]:
    """Return the names of what `embed`, `transcribe` and `column` have added to a shard."""
    added = (name for name, spec in done.specs.items() if is_computed(spec) or "column" in spec)
    return sorted(name for name in added if feature_file(name) in done.sizes)


def modality_read_by(encoder: str) -> StoredModality:
    """Return the stored modality that the encoders of a library usually read. transformers also has some of images.

    >>> modality_read_by("transformers:openai/whisper-tiny"), modality_read_by("timm:resnet18.a1_in1k")
    ('waveform', 'rgb')
    """
    return "waveform" if encoder.startswith(("transformers:", "torchaudio:")) else "rgb"


def modality_of_source(source: Mapping[str, Any]) -> StoredModality | None:
    """Return the stored modality that an embedding is made of; None for a column of the user's table."""
    if source.get("recogniser"):
        return "waveform"
    if source.get("column"):
        return None
    return source.get("extracts_from") or source.get("modality") or modality_read_by(source["encoder"])


def modalities_read(spec: Mapping[str, Any]) -> set[StoredModality]:
    """Return the stored modalities that decide the values of an embedding or a transcript.

    >>> sorted(modalities_read({"source": {"encoder": "my:Run", "extracts_from": "logmel", "timed_by": "rgb"}}))
    ['logmel', 'rgb']
    """
    if SPEECH_KEY in spec:
        return {"waveform"}
    read = modality_of_source(spec["source"]), spec["source"].get("timed_by")
    return {name for name in STORED_MODALITIES if name in read}
