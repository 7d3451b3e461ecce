"""The videos that annotations name, how long they are, and what happens in them."""

import math
import re
from collections import defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace

from gblend.errors import InputError
from gblend.pipelines.annotations.events.video_names import SEGMENT, VideoNames
from gblend.pipelines.annotations.text_files import BadRow, counted
from gblend.pipelines.decoding.clip_types import VideoLength
from gblend.schemas.task import Event

LABEL_STUDIO_RATE = 24.0
"""Frames per second that Label Studio counts unless its tag <Video> has another ``frameRate``."""

SEGMENT_S = 10.0
"""Length of a segment of AudioSet. A video that is more than a second longer is no file of it."""

MOMENT_S = 0.001
"""Length of an event that ends where it begins."""


class SourceVideos(VideoNames):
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
        root: str = "",
    ) -> None:
        super().__init__(paths, root=root)
        self.frames_per_s = frames_per_s
        self._measure = measure
        self._lengths: dict[str, VideoLength] = {}

    def missing_notes(self, events: Iterable[Event]) -> list[str]:
        """Return notes about the events whose video does not exist, and about files that were not taken for it."""
        missing = [event.file for event in events if not self.find(event.file)]
        names = sorted(set(missing))
        notes = [
            f"{len(missing)} events belong to {len(names)} videos that do not exist, such as {each}"
            for each in names[:1]
        ]
        notes += [f"{name} can be {one} or {other}" for name, (one, other) in sorted(self.ambiguous.items())]
        refused = [name for name in names if name in self.refused]
        return notes + [
            f"{len(refused)} missing videos have the name of a file that is not taken for them, such as {name}: "
            f"{self.refused[name]}; if it is that video, write its path below the video root"
            for name in refused[:1]
        ]

    def length_s(self, path: str) -> float | None:
        """Return the length of a video, given its path; None if it does not say."""
        return self._length(path).length_s

    def frame_rate(self, name: str) -> float:
        """Return how many frames per second annotations count in a video: by default those that it has."""
        path = self.find(name)
        if rate := self.frames_per_s:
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


@dataclass(frozen=True, kw_only=True, slots=True)
class Mark:
    """What annotations say about an event, apart from its video, time and class."""

    annotator: str = ""
    part: str = ""
    """Task or observation. Another one of the same video is like another file of annotations."""
    tier: str = ""
    cells: tuple[str, ...] = ()
    """The other cells of a row, such as the subject of BORIS."""


@dataclass(frozen=True, kw_only=True, slots=True)
class MarkedEvent(Event):
    """An event of annotations."""

    source: str = field(compare=False)
    """The file of the annotations."""
    mark: Mark = field(compare=False)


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
    duplicates: list[str] = field(default_factory=list)
    """Video and span of the events that are left out because they repeat another one, or another annotator."""

    def add(
        self,
        video: str,
        start_s: float,
        end_s: float,
        label: str,
        *,
        what: str,
        line: int = 0,
        mark: Mark | None = None,
    ) -> None:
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
            self.events.append(
                MarkedEvent(file=video, start_s=start_s, end_s=end_s, label=label, source=what, mark=mark or Mark())
            )
            return
        if not (0 <= start_s < math.inf and end_s >= start_s):
            start_s, end_s = 0.0, math.inf  # It may be anywhere.
        self.leave_out(video, reason, start_s=start_s, end_s=end_s, what=what, line=line)

    def leave_out(
        self, video: str, reason: str, *, what: str, line: int = 0, start_s: float = 0.0, end_s: float = math.inf
    ) -> None:
        """Add a bad row about a video. By default, its event may be anywhere in it."""
        self.bad.append(BadRow(source=what, line=line, reason=reason))
        self.mark_unclear(video, start_s, end_s)

    def mark_unclear(self, video: str, start_s: float = 0.0, end_s: float = math.inf) -> None:
        """Note that something unknown happens in a span of a video; by default, anywhere in it."""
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
        if path.rpartition("/")[2].casefold().rpartition(".")[0] not in (video, f"y{video}"):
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
