"""The types that describe a clip on its way from the manifest to the shard.

    ClipRequest    the part of a media file that is wanted
    DecodeLimits   what it may cost, so that damaged and malicious files do not stop a job
    DecodedClip    its frames and its audio as arrays (`gblend.pipelines.decoding.clip_builder`)
    EncodedClip    its rows in the files of a shard
    ClipFailure    the reason why there is no clip
    VideoLength     how long a whole file is, without decoding it

`ClipResult` pairs a decoded or encoded clip, or the failure, with its request. Decoded clips exist only in the child
process. The worker that writes shards imports this module, so it loads neither FFmpeg nor PyTorch.
"""

import os
from collections.abc import Sequence
from dataclasses import dataclass, field, fields, replace
from typing import Any, Generic, Literal, TypeVar

import pyarrow as pa

from gblend.errors import InputError
from gblend.pipelines.decoding.errors import DecodeError
from gblend.pipelines.media.root import MediaEntry
from gblend.schemas.clip_notes import AUDIO_FILE_FAILED, Notes
from gblend.schemas.features import FeatureSpec, StoredModality
from gblend.schemas.tables import Stage


@dataclass(frozen=True, kw_only=True, slots=True)
class DecodeLimits:
    """Limits on the size, time and memory of one clip."""

    max_pixels: int = 250_000_000
    """Pixels of a source frame or an image. The largest photos of phones have 200 million."""
    max_stored_side_px: int = 32_000
    """Longer side of a stored frame. JPEG allows 65,500, and a flow image is twice as high as its frame. Without this
    limit a file of 3 KB that declares frames of 16000 x 16 px would take gigabytes after scaling."""
    max_stored_pixels: int = 1_200_000_000
    """Pixels of all stored frames of a clip. Each has three bytes, so the default fits into ``max_memory_gib``. The
    longest segment of EPIC-KITCHENS-100, 297 s of 256 x 456 at 30 fps, has 1,041 million."""
    max_duration_s: float = 600.0
    """Length of a clip. Spans in the manifest cut a longer file into clips."""
    max_decode_s: float = 300.0
    """Time to decode a clip, without its download. The default is far above ordinary times; it stops endless files."""
    max_memory_gib: float = 4.0
    """Memory that a decoder may allocate after its start."""
    max_file_gib: float = 64.0
    """Size of a file that is downloaded."""

    def __post_init__(self) -> None:
        for part in fields(self):
            value = getattr(self, part.name)
            if not value > 0:
                raise InputError(f"limits.{part.name} must be above 0, got {value}")

    @property
    def max_file_bytes(self) -> int:
        """`max_file_gib` in bytes."""
        return int(self.max_file_gib * 2**30)


SPARSE_LIMITS = DecodeLimits(max_duration_s=86_400.0, max_decode_s=3600.0)
"""Limits for bursts and excerpts, whose memory does not grow with the length. Some files are still decoded in full."""

Medium = Literal["video", "audio"]
"""A kind of stream in a media file."""

SILENT_PEAK = 1e-4
"""Audio that never exceeds this value (-80 dB of full scale) counts as silent."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ClipRequest:
    """A half-open span [start_s, end_s) of a media file."""

    clip_id: str
    start_s: float | None
    """Start in seconds. None: the start of the file."""
    end_s: float | None
    """End in seconds. None: the end of the file."""
    duration_s: float | None = None
    """Length of a clip that is stored already and gets more modalities. None: a new clip.

    It replaces the length of the video, which is not decoded again when only audio is needed.
    """
    frames: Sequence[int] | None = None
    """Numbers of the frames that are encoded, each with the flow that begins with it.

    Other frames are empty. None: all. If the file ends before the clip, all frames are encoded, because only then it is
    known where the last windows lie.
    """
    stills: Sequence[int] | None = None
    """Numbers of frames that are encoded too, without flow. None: no others."""
    only_frames: Sequence[int] | None = None
    """Ascending numbers of the only frames that are decoded, however long the clip is. Flow is computed between them,
    and of `FlowSpec.pairs`, the pairs that begin during these frames. None: all."""

    def wanted_frames(self, duration_s: float, *, stored: int, stills: bool) -> Sequence[int]:
        """Return the numbers of the frames to encode, for a clip of this length with ``stored`` frames.

        >>> clip = ClipRequest(clip_id="", start_s=1.0, end_s=3.0, frames=(1, 3), stills=(0,))
        >>> clip.wanted_frames(2.0, stored=4, stills=True), clip.wanted_frames(1.5, stored=3, stills=False)
        ([0, 1, 3], range(0, 3))
        """
        if self.only_frames is not None:
            return [number for number in self.only_frames if number < stored]
        if self.frames is None or self.end_s is None or duration_s < self.end_s - (self.start_s or 0.0):
            return range(stored)
        numbers = {*self.frames, *((stills and self.stills) or ())}
        return sorted(number for number in numbers if number < stored)


IN_AUDIO_FILE = "its audio file: "
"""Start of the message of a clip that failed because of its `AudioFile`."""


@dataclass(frozen=True, kw_only=True, slots=True)
class AudioFile:
    """A file with the audio of a video, which begins at the same time."""

    uri: str
    """Path below ``root``."""
    replaces_track: bool = False
    """Whether the file is used even where the video has audio that is not silent."""
    root: str = ""
    """Default: the root of the video."""

    def entry_beside(self, video: MediaEntry) -> MediaEntry:
        """Return the entry of this file, given that of its video."""
        return video.root.at(self.root or video.root.url).entry(self.uri)

    def copied_to(self, path: str) -> "AudioFile":
        """Return this file at a local path."""
        folder, name = os.path.split(path)
        return replace(self, root=folder, uri=name)


@dataclass(frozen=True, kw_only=True, slots=True)
class SourceRequest:
    """The clips wanted from one media file."""

    entry: MediaEntry
    clips: tuple[ClipRequest, ...]
    """Either all new or all stored already."""
    modalities: tuple[StoredModality, ...]
    threads: int = 1
    """Threads that decode images. With several, a clip is encoded while the next one is decoded. They help if the
    other cores have no clips of their own to decode."""
    audio: AudioFile | None = None

    @property
    def media(self) -> tuple[Medium, ...]:
        """Streams to decode. A new clip needs both, because its length and presence flags depend on both."""
        if any(clip.duration_s is None for clip in self.clips):
            return ("video", "audio")
        video = any(name in self.modalities for name in ("rgb", "flow"))
        audio = any(name in self.modalities for name in ("logmel", "waveform"))
        return (*(("video",) if video else ()), *(("audio",) if audio else ()))


@dataclass(frozen=True, kw_only=True, slots=True)
class DecodeJob:
    """Settings that all requests of a dataset share."""

    features: FeatureSpec
    limits: DecodeLimits = field(default_factory=DecodeLimits)
    window_s: float | None = None
    """Length of the windows that clips will be cut into. `FlowSpec.pairs` then limits the pairs of each window."""


@dataclass(frozen=True, kw_only=True, slots=True)
class EncodedClip:
    """A clip as the files of a shard store it."""

    presence: dict[str, Any]
    """Values of `gblend.schemas.tables.PRESENCE_COLUMNS`: length, number of frames, and what the clip contains."""
    batches: dict[StoredModality, pa.RecordBatch]
    """One row for each modality computed. If the clip lacks a modality, all values but ``clip_id`` are null."""
    notes: Notes = ()
    """Damage and missing streams, for the ledger."""
    dense_rgb: pa.RecordBatch | None = None
    """Beside bursts, the row with all frames at ``rgb.fps``, for a prediction whose encoders read both."""

    @property
    def note(self) -> str | None:
        """The notes as one line."""
        return "; ".join(map(str, self.notes)) or None

    @property
    def notes_for_model(self) -> Notes:
        """The notes for a prediction. A model that reads only audio does not miss the video of an audio file."""
        has_all = self.presence["has_audio"] and self.batches.keys().isdisjoint(("rgb", "flow"))
        return tuple(note for note in self.notes if not (has_all and note.kind == "no-stream"))


@dataclass(frozen=True, kw_only=True, slots=True)
class ClipFailure:
    """The reason why a clip cannot be stored, as the ledger shows it."""

    stage: Stage
    reason: str
    """A key of `gblend.schemas.tables.REASONS`."""
    message: str
    in_audio_file: bool = False
    """Whether the cause is the clip's `AudioFile`."""

    @property
    def notes(self) -> Notes:
        """The notes that the ledger keeps beside stage and reason."""
        return (AUDIO_FILE_FAILED,) if self.in_audio_file else ()

    def of_audio_file(self) -> "ClipFailure":
        """Return the failure of a clip whose `AudioFile` has this failure."""
        return replace(self, message=f"{IN_AUDIO_FILE}{self.message}", in_audio_file=True)

    @classmethod
    def from_error(cls, error: DecodeError) -> "ClipFailure":
        """Describe an error."""
        return cls(stage=error.stage, reason=error.reason, message=one_line(str(error)))


def one_line(text: str) -> str:
    """Shorten a message to one line for the ledger."""
    return " ".join(text.split())[:500]


@dataclass(frozen=True, kw_only=True, slots=True)
class VideoLength:
    """The length and the stream properties that a media file states.

    None: the file does not state the value.
    """

    length_s: float | None = None
    frames_per_s: float | None = None
    height_px: int | None = None
    width_px: int | None = None
    sample_rate_hz: int | None = None
    is_hdr: bool | None = None


Clip = TypeVar("Clip")


@dataclass(frozen=True, kw_only=True, slots=True)
class ClipResult(Generic[Clip]):
    """A clip, or the reason why there is none."""

    index: int
    """Position of the clip in the request."""
    outcome: Clip | ClipFailure
