"""What a media file holds: which of its tracks to decode, how long they are, and what FFmpeg does not read of it.

The best track can be decoded, is a video and no cover image, lasts as long as the others and is marked as default. A
header tells only a part of this, so the first packets of all tracks are decoded if there is a choice.

FFmpeg does not report what it leaves out. People join videos with ``cat``, and it plays only the first one in some
formats. Interrupted downloads and recordings end in the middle; most formats state how long the video should be.

An MP4 video has a box ``moov``, which describes its tracks, and its video and audio in boxes ``mdat``. Recordings
that may be interrupted have fragments instead: each ``mdat`` follows a ``moof`` that describes it. FFmpeg reads the
tracks of the first video alone, and then all fragments. Those of a second video therefore have the wrong codec
settings, unless both videos come from the same camera or program.
"""

import math
import os
import re
import struct
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice, pairwise
from typing import Any, BinaryIO

import av
from av.error import FFmpegError
from av.stream import Disposition

from gblend.pipelines.decoding.clip_types import Medium
from gblend.schemas.clip_notes import ClipNote, Notes

TRIAL_PACKETS = 500
"""Packets that are decoded at most to learn more about a file than its header says."""

TRIAL_FRAMES = 2
"""Frames that show that a track is no cover image, which is a track of one frame."""

SAME_LENGTH = 0.9
"""A track counts as complete if it has at least this fraction of the longest track's length."""

SPECIAL = (
    Disposition.comment
    | Disposition.karaoke
    | Disposition.hearing_impaired
    | Disposition.visual_impaired
    | Disposition.clean_effects
    | Disposition.dependent
    | Disposition.still_image
    | Disposition.timed_thumbnails
)
"""Tracks for special audiences, and tracks that add to another one."""


@dataclass(frozen=True, kw_only=True, slots=True)
class TrackChoice:
    """The track of a kind that is decoded."""

    index: int | None
    """Its index in the file. None: there is none."""
    notes: Notes = ()
    """Tracks that are left out, for the ledger."""
    has_read: bool = False
    """Whether the container is no longer at its start."""


def choose_track(container: Any, medium: Medium, *, tries: bool, max_pixels: int) -> TrackChoice:
    """Choose the video or audio track of an open container. Unless it ``tries`` them, the first one is taken.

    Tracks with frames of more than ``max_pixels`` are not tried.
    """
    # A cover image is stored as a video track.
    tracks = [s for s in container.streams if s.type == medium and not s.disposition & Disposition.attached_pic]
    decodable = [stream for stream in tracks if stream.codec_context is not None]
    notes = []
    if lacking := len(tracks) - len(decodable):
        what = f"{medium} tracks left out because FFmpeg has no decoder"
        notes.append(ClipNote(kind="other" if decodable else "lost-stream", what=what, amount=lacking))
    if len(decodable) < 2 or (not tries and decodable[0] is tracks[0]):
        return TrackChoice(index=decodable[0].index if decodable else None, notes=tuple(notes))
    notes.append(ClipNote(kind="other-tracks", what=f"other {medium} tracks left out", amount=len(decodable) - 1))
    candidates = [stream for stream in decodable if pixels(stream) <= max_pixels]
    if not candidates:
        return TrackChoice(index=decodable[0].index, notes=tuple(notes))
    return TrackChoice(index=_try_tracks(container, candidates).index, notes=tuple(notes), has_read=True)


def pixels(stream: Any) -> int:
    """Return the size of a frame as stated by the file; 0 for audio."""
    return stream.codec_context.width * stream.codec_context.height if stream.type == "video" else 0


def _try_tracks(container: Any, streams: Sequence[Any]) -> Any:
    """Return the best of several streams; of equally good ones, the first."""
    frames = _count_frames(container, streams)
    lengths_s = {stream.index: duration_s(stream) for stream in streams}
    longest_s = max(length_s or 0.0 for length_s in lengths_s.values())

    def rank(stream: Any) -> tuple[int, bool, bool, bool]:
        length_s, marks = lengths_s[stream.index], stream.disposition
        is_whole = length_s is None or length_s >= SAME_LENGTH * longest_s
        return frames[stream.index], is_whole, not marks & SPECIAL, bool(marks & Disposition.default)

    return max(streams, key=rank)


def duration_s(stream: Any) -> float | None:
    """Return the length that the file states for a stream. Matroska states it as a text tag."""
    if stream.duration is not None and stream.time_base is not None:
        return float(stream.duration * stream.time_base)
    return next((clock_s(text) for name, text in stream.metadata.items() if name.startswith("DURATION")), None)


def clock_s(text: str) -> float | None:
    """Return the seconds of a time such as ``00:01:02.500``, or None for another text.

    >>> clock_s("00:01:02.500000000"), clock_s("long"), clock_s("0:0:inf")
    (62.5, None, None)
    """
    try:
        hours, minutes, seconds = text.split(":")
        time_s = 3600 * int(hours) + 60 * int(minutes) + float(seconds)
    except (ValueError, OverflowError):
        return None
    return time_s if math.isfinite(time_s) else None


def _count_frames(container: Any, streams: Iterable[Any]) -> Counter[int]:
    """Decode the first packets and count the frames of each stream, at most `TRIAL_FRAMES`."""
    frames: Counter[int] = Counter()
    open_streams = {stream.index: stream for stream in streams}
    packets = container.demux(list(open_streams.values()))
    for _ in range(TRIAL_PACKETS):
        try:
            packet = next(packets)
        except (FFmpegError, StopIteration):
            break
        index = packet.stream.index
        if index not in open_streams:
            continue
        try:
            frames[index] = min(frames[index] + len(packet.decode()), TRIAL_FRAMES)
        except FFmpegError:
            continue
        if frames[index] == TRIAL_FRAMES:
            del open_streams[index]
            if not open_streams:
                break
    return frames


SECOND_VIDEO = ClipNote(what="another video that follows in the same file is left out")
"""Note on files joined in a format for which FFmpeg reads only the first."""

TAIL_BYTES = 1 << 26
"""Bytes after the last packet that are searched for another video."""

STARTS = {
    "flv": rb"FLV\x01.\0\0\0\x09",
    "asf": rb"\x30\x26\xb2\x75\x8e\x66\xcf\x11",
    "wav": rb"RIFF....WAVE",
}
"""Patterns for the start of a file, by format. In the others FFmpeg reads on to a second video."""

ESTIMATED_LENGTH = frozenset({"mpegts", "mpeg", "mp3", "aac"})
"""Formats that do not state a length. FFmpeg guesses one from the size or the last time stamps."""

UNKNOWN_SIZE = 0x7FFF_0000
"""Programs that write WAV files to a pipe state a size from here on."""

MAX_MISSING_S, MAX_MISSING_SHARE = 0.5, 0.05
"""A video ends early if it lacks more than both. Stated lengths are rounded, or include the end of a subtitle."""


def has_second_video(path: str, *, format_name: str, start: int) -> bool:
    """Tell whether another video of the same format follows after the last packet, which ends at ``start``."""
    pattern = STARTS.get(format_name)
    if pattern is None:
        return False
    with open(path, "rb") as file:
        file.seek(start)
        return re.search(pattern, file.read(TAIL_BYTES), re.DOTALL) is not None


def ends_early(path: str, container: Any, streams: Sequence[Any], *, end_s: float) -> bool:
    """Tell whether a file whose last packet ends at ``end_s`` ends long before the length that it states."""
    if container.format.name in ESTIMATED_LENGTH:
        return False
    if container.format.name == "wav":  # FFmpeg corrects the stated length.
        with open(path, "rb") as file:
            (size,) = struct.unpack("<4xI", file.read(8))
            return os.fstat(file.fileno()).st_size < size < UNKNOWN_SIZE
    stated_s = stated_length_s(container, streams)
    return stated_s - end_s > max(MAX_MISSING_S, MAX_MISSING_SHARE * stated_s)


def stated_length_s(container: Any, streams: Sequence[Any]) -> float:
    """Return the length that a file states, or that FFmpeg estimates; 0 if there is none."""
    # Each can be too long: that of the file by other tracks, that of a track by a tag copied from a longer video.
    lengths_s = [
        (container.duration or 0) / av.time_base,
        max((duration_s(stream) or 0.0 for stream in streams), default=0.0),
    ]
    return min((length_s for length_s in lengths_s if length_s > 0), default=0.0)


MAX_BOXES, MAX_MOOV_BYTES = 1 << 20, 1 << 26
"""Boxes and bytes that are looked at. No video has more, but a malicious file may."""

DECODER_BOX = rb"(?:avc|hvc|vvc|av1|vpc)C"
"""Matches the kind of a box with the settings of a decoder."""

TRACK_NUMBERS = rb"(?s)(?:avc1|avc3|hvc1|hev1|mp4v|mp4a|Opus|ac-3).{28}|mdhd\0.{11}(?P<unit>.{4})"
"""Matches the size of frames, the channels and rate of audio, and the unit of time stamps."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Mp4Videos:
    """The videos in an MP4 file."""

    count: int
    has_fragments: bool
    """Whether any video has fragments."""
    is_cut: bool
    """Whether FFmpeg reads nothing of a later video, because it has no fragments."""
    other_settings_at: int | None
    """Where a video begins that needs other codec settings than the first; None if there is none."""


def read_mp4_videos(path: str) -> Mp4Videos:
    """Return which videos an MP4 file holds."""
    with open(path, "rb") as file:
        boxes = [box for box in islice(_outer_boxes(file), MAX_BOXES) if box[0] in (b"moov", b"moof", b"mdat")]
        videos = [(start, size) for kind, start, size in boxes if kind == b"moov"]
        settings = [_settings(file, start, size) for start, size in videos] if len(videos) > 1 else []
    other_videos = (start for (start, _), each in zip(videos, settings, strict=False) if each != settings[0])
    kinds = [kind for kind, _, _ in boxes]
    after_moov = [following for kind, following in pairwise([*kinds, b""]) if kind == b"moov"]
    return Mp4Videos(
        count=len(videos),
        has_fragments=b"moof" in kinds,
        is_cut=any(following != b"moof" for following in after_moov[1:]),
        other_settings_at=next(other_videos, None),
    )


def _settings(file: BinaryIO, start: int, size: int) -> list[bytes]:
    """Return what a decoder must know of the tracks that a box ``moov`` describes."""
    file.seek(start)
    moov = file.read(min(size, MAX_MOOV_BYTES))
    decoders = [match.start() for match in re.finditer(DECODER_BOX, moov)]
    sizes = [int.from_bytes(moov[start - 4 : start]) for start in decoders]  # A box begins with its size.
    numbers = [match["unit"] or match[0] for match in re.finditer(TRACK_NUMBERS, moov)]
    return [moov[start : start + size - 4] for start, size in zip(decoders, sizes, strict=True)] + numbers


def _outer_boxes(file: BinaryIO) -> Iterator[tuple[bytes, int, int]]:
    file_size, position = os.fstat(file.fileno()).st_size, 0
    while position + 8 <= file_size:
        file.seek(position)
        size, kind = struct.unpack(">I4s", file.read(8))
        if size == 1:  # The size follows, because it needs 64 bits.
            size = int.from_bytes(file.read(8), "big")
        yield kind, position, min(size, file_size - position)
        if size < 8:
            return  # 0: the box goes on to the end of the file. Other sizes are damage.
        position += size
