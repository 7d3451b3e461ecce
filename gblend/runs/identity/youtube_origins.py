"""The origin of a clip: its YouTube id and its start, which are the same in every download.

Most copies of a dataset have both in their file names. A segment of a whole video has the id in the name, and the start
in the manifest. A cut clip that is named by its id alone has no origin: its manifest has no start, and a further column
for it would change the annotations of stored datasets, so that their runs would count as outdated.
"""

import re
from collections.abc import Iterable, Iterator

from gblend.data.stored_clip_dataset import StoredClipDataset
from gblend.data.text_column import CHUNK_ROWS, TextColumn
from gblend.schemas.tables import pc
from gblend.storage.dataset_files import read_annotations_table

YOUTUBE_CLIP = re.compile(r"Y?([A-Za-z0-9_-]{11})_(\d+(?:\.\d+)?)(?:_\d+(?:\.\d+)?)?(?:\.[A-Za-z]\w*)?")
"""Matches the names that copies of Kinetics, AudioSet and VGGSound give a clip: its id, its start and its end."""

WORDS = re.compile(r"[a-z]+(?:_[a-z0-9]+)+")
"""Matches the stem of numbered files such as ``audio_clips_1.wav``. Hardly any YouTube id looks like that."""

ONE_WORD = re.compile(r"[A-Z]?[a-z]+|[A-Z]+")
"""Matches the stem of numbered files such as ``measurement_001.wav``, and about one in seven thousand YouTube ids."""

OFFICIAL_SPAN = re.compile(r"_\d{6}_\d{6}(?:\.|$)")
"""Matches the start and the end in the names of Kinetics, which tell an id from a word."""

YOUTUBE_VIDEO = re.compile(r"Y?([A-Za-z0-9_-]{11})(?:\.[A-Za-z]\w*)?")
"""Matches the name of a whole video."""

MAY_BE_VIDEO = r"(^|/)[\w-]{11,12}(\.[^/]*)?/*$"
"""Matches every path whose name `YOUTUBE_VIDEO` matches. It is for Arrow, whose ``\\w`` is only ASCII."""

ONE_CASE = re.compile(r".[^A-Z]+|[^a-z]+")
"""Matches names such as ``Interview01`` and ``VID_0000001``, and about one in a hundred YouTube ids."""


def file_name(uri: str) -> str:
    """Return the last part of a path, which is the same below any root."""
    return uri.rstrip("/").rpartition("/")[2]


def named_origin(uri: str) -> str:
    """Return the YouTube id and the start in the name of a file; empty if it has none.

    >>> [*map(named_origin, ["val/-_3456789ab_000030_000040.mp4", "Y-_3456789ab_30000.wav", "clip_000001.mp4"])]
    ['-_3456789ab 30.0', '-_3456789ab 30.0', '']
    """
    if not (match := YOUTUBE_CLIP.fullmatch(file_name(uri))):
        return ""
    video, digits = match.groups()
    if len(digits) <= 3 and WORDS.fullmatch(video):
        return ""
    if ONE_WORD.fullmatch(video) and not OFFICIAL_SPAN.search(match.string):
        return ""
    start = float(digits)
    # Some copies count milliseconds. The official names count seconds, with leading zeros.
    is_in_ms = start % 1000 == 0 and not digits.startswith("0")
    return f"{video} {start / 1000 if is_in_ms else start}"


def segment_origins(uris: Iterable[str], starts_s: Iterable[float | None]) -> list[str]:
    """Return the origin of each clip that is a segment of a whole YouTube video, and an empty string for the others.

    >>> segment_origins(["v/-_3456789aB.mp4", "Y-_3456789aB.wav", "clip_000001.mp4"], [30.0, None, 30.0])
    ['-_3456789aB 30.0', '', '']
    """
    return [
        f"{video} {start_s}" if start_s is not None and (video := _video_id(uri)) else ""
        for uri, start_s in zip(uris, starts_s, strict=True)
    ]


def stored_origins(clips: StoredClipDataset) -> Iterator[str]:
    """Yield `segment_origins` for the clips of a dataset; nothing if no file is named as a whole video."""
    file, uris = clips.reader.info.annotations, clips.index.uris  # Release 0.1.0 stored no annotations.
    candidates = uris.array.filter(pc.match_substring_regex(uris.array, MAY_BE_VIDEO))
    if not file or not any(map(_video_id, TextColumn(candidates))):
        return
    table = read_annotations_table(clips.reader.files.data, file, columns=["clip_id", "start_s"])
    starts_s = table["start_s"].take(pc.index_in(clips.index.clip_ids.array, value_set=table["clip_id"]))
    for start in range(0, len(uris), CHUNK_ROWS):
        yield from segment_origins(uris[start : start + CHUNK_ROWS], starts_s.slice(start, CHUNK_ROWS).to_pylist())


def _video_id(uri: str) -> str:
    match = YOUTUBE_VIDEO.fullmatch(file_name(uri))
    return match[1] if match and not ONE_CASE.fullmatch(match[1]) else ""
