"""Read the text of an image or video from a file beside it: ``photo.txt``, or the subtitles of a video.

`gblend manifest folder` makes a column of these texts, and `gblend predict` reads them for models on text.
"""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import pyarrow as pa

from gblend.errors import InputError
from gblend.pipelines.annotations.events.text_forms import is_audacity, is_subtitles, read_subtitles
from gblend.pipelines.annotations.media_extensions import are_hidden
from gblend.pipelines.annotations.table import OWN_PREFIX, Annotations
from gblend.pipelines.annotations.text_files import find_encoding
from gblend.pipelines.decoding.errors import DecodeError, MissingFileError
from gblend.pipelines.media.names import without_extension
from gblend.pipelines.media.root import MediaEntry, MediaRoot

ENDINGS = (".txt", ".srt", ".vtt")
"""Extensions of the files, the preferred one first."""

COLUMN = "text"
"""Name of the column in a manifest."""

MAX_BYTES = 1 << 20
"""Size of the largest text that is read."""

REQUESTS = 16
"""Texts that are read at the same time, because a remote store takes long to respond."""


def read_text_beside(entry: MediaEntry) -> str | None:
    """Return the text of a file's sidecar file; None if there is none.

    An unreadable text raises `InputError`.
    """
    for ending in ENDINGS:
        try:
            return _read(entry.root.entry(without_extension(entry.uri) + ending))
        except MissingFileError:
            continue
    return None


def add_texts_beside(annotations: Annotations, media: MediaRoot, *, files: pa.Array) -> Annotations:
    """Add a column with the sidecar texts of the annotated files, if there are any.

    ``files`` lists the whole root.
    """
    names, existing = annotations.table["name"].to_pylist(), set(files.filter(pa.array(~are_hidden(files))).to_pylist())
    there = {
        name: text
        for name in names
        for ending in reversed(ENDINGS)  # The preferred one comes last, and replaces the others.
        if (text := f"{without_extension(name)}{ending}") in existing
    }
    if not there:
        return annotations
    bad: list[str] = []

    def read(name: str) -> str | None:
        try:
            return _read(media.entry(there[name])) if name in there else None
        except (ValueError, DecodeError) as error:
            bad.append(f"{there[name]} ({error})")
            return None

    with ThreadPoolExecutor(max_workers=REQUESTS) as pool:
        texts = list(pool.map(read, names))
    example = next(iter(there.values()))
    notes = [
        f"{len(there) - len(bad)} clips have a text beside them, such as {example}; it is in the column {COLUMN!r}"
    ]
    if bad:
        notes.append(f"{len(bad)} texts are left out, such as {min(bad)}")
    table = annotations.table.append_column(f"{OWN_PREFIX}{COLUMN}", pa.array(texts, pa.string()))
    return replace(annotations, table=table, notes=(*annotations.notes, *notes))


def _read(entry: MediaEntry) -> str | None:
    """Return a text without the times of subtitles; None if it is blank or holds labels of Audacity."""
    with entry.on_disk(max_bytes=MAX_BYTES) as path:
        if Path(path).stat().st_size > MAX_BYTES:
            raise InputError(f"it has more than {MAX_BYTES:,} bytes")
        try:
            data = Path(path).read_bytes()
        except OSError as error:
            raise InputError(f"it cannot be read: {error.strerror}") from error
    if not data.strip():
        return None
    text = data.decode(find_encoding(data, what=entry.uri))
    if is_audacity(text):  # Such labels are no words, but may name the class.
        return None
    if is_subtitles(text):
        text = " ".join(event.label for event in read_subtitles(text, video=entry.uri, what=entry.uri).events)
    return text.strip() or None
