"""The videos that annotations name, how long they are, and what happens in them.

Annotation tools name a video as their server or the annotator's machine has it: ``/data/upload/1/0a1b2c3d-match.mp4``,
``file:///C:/Users/me/match.mp4``, ``/data/local-files/?d=videos/match.mp4``, or the name without its extension. So the
file with the same name is meant, and of several the one whose folders agree best.
"""

import math
import re
from collections import defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from unicodedata import normalize
from urllib.parse import parse_qs, unquote

from gblend.errors import InputError
from gblend.pipelines.annotations.files import AUDIO_EXTENSIONS, is_media
from gblend.pipelines.annotations.text_files import BadRow, counted
from gblend.pipelines.decoding.clip_types import VideoLength
from gblend.schemas.task import Event

UPLOADED = r"^[0-9a-f]{8}-(?=.)"
"""Matches what Label Studio writes before the name of an uploaded file."""

LABEL_STUDIO_RATE = 24.0
"""Frames per second that Label Studio counts unless its tag <Video> has another ``frameRate``."""

SEGMENT = r"([\w-]{11})_(\d+)"
"""Matches what AudioSet calls a segment of a video: its YouTube id, and the start in milliseconds."""

SEGMENT_S = 10.0
"""Length of such a segment. A video that is more than a second longer is no file of it."""

MOMENT_S = 0.001
"""Length of an event that ends where it begins."""


class SourceVideos:
    """The media files below a video root.

    ``measure`` returns the length of a file. ``frames_per_s`` is the rate at which annotations count frames, if the
    user gives one.
    """

    def __init__(
        self,
        paths: Iterable[str],
        *,
        measure: Callable[[str], VideoLength] = lambda _: VideoLength(),
        frames_per_s: float | None = None,
    ) -> None:
        self.ambiguous: dict[str, tuple[str, str]] = {}  # Names that two files fit equally well.
        self.frames_per_s = frames_per_s
        self._measure = measure
        self._found: dict[str, str | None] = {}
        self._lengths: dict[str, VideoLength] = {}
        self._by_name: dict[str, list[str]] = defaultdict(list)
        self._paths = set(filter(is_media, paths))
        for path in sorted(self._paths):
            name = _folded(path.rpartition("/")[2])
            for key in {name, name.rpartition(".")[0]}:
                self._by_name[key].append(path)

    def find(self, name: str) -> str | None:
        """Return the path of the video that annotations call ``name``; None if there is none.

        >>> videos = SourceVideos(["a/match 1.mp4", "b/match 1.mp4", "a/match 1.wav"])
        >>> videos.find("file:///C:/x/b/match%201.MP4"), videos.find("/data/local-files/?d=v/a/match 1.mp4")
        ('b/match 1.mp4', 'a/match 1.mp4')
        >>> videos.find("a/match 1.wav")
        'a/match 1.wav'
        >>> videos.find("match 1"), videos.ambiguous
        (None, {'match 1': ('a/match 1.mp4', 'b/match 1.mp4')})
        """
        if name not in self._found:
            self._found[name] = self._find(name)
        return self._found[name]

    def _find(self, name: str) -> str | None:
        if name in self._paths:
            return name
        for spelling in dict.fromkeys((name, path_of(name))):
            folders = _folded(spelling).replace("\\", "/").split("/")
            file = folders.pop()
            stems = [file, re.sub(UPLOADED, "", file)]
            while "." in stems[-1]:  # Also match.en.srt is about match.mp4.
                stems.append(stems[-1].rpartition(".")[0])
            stems += _clip_names(stems[-1])
            candidates = next((self._by_name[stem] for stem in stems if stem in self._by_name), [])
            if not candidates:
                continue
            best, *others = sorted(candidates, key=lambda path: _rank(path, folders), reverse=True)
            if others and _rank(best, folders) == _rank(others[0], folders):
                self.ambiguous[name] = (best, others[0])
                return None
            return best
        return None

    def length_s(self, path: str) -> float | None:
        """Return the length of a video, given its path; None if it does not say."""
        return self._length(path).length_s

    def frame_rate(self, name: str, *, default: float | None = None) -> float:
        """Return how many frames per second annotations count in a video: by default those that it has."""
        path = self.find(name)
        if rate := self.frames_per_s or default:
            return rate
        if path is None:
            return 25.0  # Events of a video that is missing are counted, whenever they are.
        if rate := self._length(path).frames_per_s:
            return rate
        raise InputError(
            f"{path} does not say how many frames per second it has; add --frame-rate to gblend manifest events"
        )

    def _length(self, path: str) -> VideoLength:
        if path not in self._lengths:
            self._lengths[path] = self._measure(path)
        return self._lengths[path]


def _clip_names(name: str) -> list[str]:
    """Return how copies of AudioSet call a clip of ten seconds; empty if the name is not that of one.

    >>> _clip_names("-aaaaaaaaaa_30000")[:3]
    ['y-aaaaaaaaaa_30000', '-aaaaaaaaaa_30000_40000', 'y-aaaaaaaaaa_30000_40000']
    """
    clip = re.fullmatch(SEGMENT, name)
    if clip is None:
        return []
    video, start_ms = clip[1], int(clip[2])
    spans = [f"_{start_ms}", f"_{start_ms}_{start_ms + 10_000}", f"_{start_ms // 1000}_{start_ms // 1000 + 10}", ""]
    return [f"{prefix}{video}{span}" for span in spans for prefix in ("", "y")][1:]


def path_of(name: str) -> str:
    """Return the path in a URL. Label Studio has that of a local file behind ``?d=``."""
    path, _, query = name.partition("?")
    return parse_qs(query).get("d", [unquote(path)])[0]


def _folded(name: str) -> str:
    return normalize("NFC", name).casefold()


def _rank(path: str, folders: list[str]) -> tuple[int, bool]:
    """Return how many folders above a file agree with the annotated ones. A video is preferred to its audio."""
    above = _folded(path).split("/")[:-1]
    common = next(
        (at for at, (one, other) in enumerate(zip(reversed(above), reversed(folders), strict=False)) if one != other),
        min(len(above), len(folders)),
    )
    return common, not path.lower().endswith(AUDIO_EXTENSIONS)


@dataclass(frozen=True, kw_only=True, slots=True)
class EventList:
    """Events, and all videos that somebody has looked through: what lies between the events is known, too."""

    events: list[Event] = field(default_factory=list)
    videos: dict[str, str] = field(default_factory=dict)
    """Every video, as the annotations name it -> its split. Empty if they name none."""
    bad: list[BadRow] = field(default_factory=list)
    unclear: list[Event] = field(default_factory=list)
    """The time of these events, without labels. Something happens then, so it is no time between events."""
    notes: list[str] = field(default_factory=list)

    def add(self, video: str, start_s: float, end_s: float, label: str, *, what: str, line: int = 0) -> None:
        """Add an event, or a bad row if it is none. ``what`` and ``line`` say where it stands."""
        self.videos.setdefault(video, "")
        label = " ".join(label.split())
        if not label:
            reason = f"the event at {start_s:g} s has no label; write one, or remove it"
        elif not 0 <= start_s < math.inf:
            reason = f"start must be a time in the video, got {start_s:g} s"
        elif not end_s > start_s:
            reason = f"end must be after start, got {start_s:g} and {end_s:g} s for {label!r}; mark a span of time"
        else:
            self.events.append(Event(file=video, start_s=start_s, end_s=end_s, label=label))
            return
        if not (0 <= start_s < math.inf and end_s >= start_s):
            start_s, end_s = 0.0, math.inf  # It may be anywhere.
        self.leave_out(video, reason, start_s=start_s, end_s=end_s, what=what, line=line)

    def leave_out(
        self, video: str, reason: str, *, what: str, line: int = 0, start_s: float = 0.0, end_s: float = math.inf
    ) -> None:
        """Add a bad row about a video. By default, its event may be anywhere in it."""
        self.bad.append(BadRow(source=what, line=line, reason=reason))
        self.unclear.append(Event(file=video, start_s=start_s, end_s=max(end_s, start_s + MOMENT_S), label=""))

    def join(self, other: "EventList") -> None:
        """Add what another file says."""
        self.events.extend(other.events)
        for video, split in other.videos.items():
            self.videos[video] = split or self.videos.get(video, "")
        self.bad.extend(other.bad)
        self.unclear.extend(other.unclear)
        self.notes.extend(note for note in other.notes if note not in self.notes)


def place_segments(found: EventList, videos: SourceVideos) -> None:
    """Count the times of events from the start of their video, where this is a whole video and not AudioSet's segment.

    The strong labels of AudioSet count from the start of the segment. Nobody knows what happens in the rest of a video.
    """
    starts_s: dict[str, float] = {}
    segments: dict[str, list[tuple[float, str]]] = defaultdict(list)
    unmeasured = 0
    for name in found.videos:
        segment = re.fullmatch(SEGMENT, name)
        path = videos.find(name) if segment else None
        if segment is None or path is None:
            continue
        video, start_s = segment[1].casefold(), int(segment[2]) / 1000
        if _folded(path.rpartition("/")[2]).rpartition(".")[0] not in (video, f"y{video}"):
            continue
        video_s = videos.length_s(path)
        unmeasured += video_s is None and start_s > 0
        if video_s is not None and video_s > max(SEGMENT_S + 1, start_s):
            starts_s[name] = start_s
            segments[path].append((start_s, name))

    def placed(event: Event) -> Event:
        start_s = starts_s.get(event.file)
        if start_s is None:
            return event
        return replace(event, start_s=start_s + event.start_s, end_s=start_s + min(event.end_s, SEGMENT_S))

    found.events[:] = map(placed, found.events)
    found.unclear[:] = map(placed, found.unclear)
    for path, of_video in segments.items():
        known_s = 0.0
        for start_s, name in (*sorted(of_video), (videos.length_s(path) or 0.0, of_video[0][1])):
            if start_s > known_s:
                found.unclear.append(Event(file=name, start_s=known_s, end_s=start_s, label=""))
            known_s = max(known_s, start_s + SEGMENT_S)
    whole = "videos may be whole videos of AudioSet, but do not say how long they are; times count from their start"
    segments_text = "segments of AudioSet are looked for in whole videos; the rest is not used"
    found.notes.extend([*counted(len(starts_s), segments_text), *counted(unmeasured, whole)])
