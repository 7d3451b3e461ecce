"""Cut videos into clips: of their events, and of what lies between them.

A video is a row of stretches, in each of which the same things happen the whole time:

    events       |--- dog -------------|                |- cat -|
                            |--- rain -----------|
    stretches    |   dog    | dog|rain |  rain   | none | cat   | none ...

A clip lies in one stretch, so that all of its windows have the same labels. Events that are shorter than a window get a
clip of this length around them. Annotators are not exact, so other short stretches give no clip: an overlap of a
tenth of a second would make all tasks multi-label.
"""

import random
from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from gblend.errors import InputError
from gblend.pipelines.annotations.class_names import class_names
from gblend.pipelines.annotations.clip_list import ClipList, ListedClip
from gblend.pipelines.annotations.events.videos import EventList, SourceVideos
from gblend.pipelines.annotations.source_names import join_groups, source_names
from gblend.pipelines.annotations.splits import draw_splits
from gblend.pipelines.annotations.table import Annotations
from gblend.pipelines.annotations.text_files import counted
from gblend.schemas.tables import SPLITS
from gblend.schemas.task import NO_EVENT, Event

MANY_TEXTS = 20
"""If more labels than these, and most of all, occur once, they are probably no classes."""


@dataclass(frozen=True, kw_only=True, slots=True)
class CutConfig:
    """How videos become clips."""

    clip_s: float = 2.0
    """Longest clip. Longer events give several, side by side."""
    clips_per_event: int = 10
    """Most clips of one event, spread evenly, because they are alike."""
    none: float = 1.0
    """Clips without an event, as a multiple of the clips of the most frequent class."""
    val: float = 0.1
    """Share of each class for validation, in whole videos, if the annotations have no splits. If you repeat the
    command, videos keep their split."""
    test: float = 0.1
    """Share of each class for testing."""
    seed: int = 0
    """Seed of the random splits, and of the choice of clips without an event."""

    def __post_init__(self) -> None:
        for name, least in (("clip_s", 0.0), ("clips_per_event", 0), ("none", -1e-9)):
            if not getattr(self, name) > least:
                flag, bound = name.replace("_", "-"), "at least 0" if name == "none" else "above 0"
                raise InputError(f"--{flag} must be {bound}, got {getattr(self, name)}")


@dataclass(frozen=True, kw_only=True, slots=True)
class Stretch:
    """A span of a video in which the same things happen the whole time."""

    start_s: float
    end_s: float
    labels: frozenset[str] = frozenset()

    @property
    def length_s(self) -> float:
        """Length in seconds."""
        return self.end_s - self.start_s


@dataclass(frozen=True, kw_only=True, slots=True)
class CutVideos:
    """The clips, and the events that they come from."""

    clips: Annotations
    """What `gblend.pipelines.build_manifest.build_manifest` takes."""
    events: dict[str, list[Event]]
    """Every video -> its events, in order. Their file is its path below the video root."""
    unclear: dict[str, list[Event]]
    """Every video -> the time of events that are left out."""
    splits: dict[str, str]


CutClip = tuple[str, float, float, frozenset[str]]
"""Video, start and end of a clip, and what happens in it."""


def cut_clips(
    found: EventList,
    videos: SourceVideos,
    *,
    config: CutConfig,
    window_s: float,
    task: str,
    copies: Mapping[str, str],
    known: Mapping[str, str] | None = None,
) -> CutVideos:
    """Cut videos into clips of at least ``window_s``, the length of a training window.

    ``copies`` are videos that are a copy of another one, which stay in its split. Recordings in ``known`` keep the
    split that an earlier draw gave them.
    """
    notes = list(found.notes)
    paths = {name: path for name in found.videos if (path := videos.find(name))}
    if not paths and (refused := [name for name in found.videos if name in videos.refused]):
        raise InputError(
            f"none of the annotated videos exists, such as {refused[0]}: {videos.refused[refused[0]]}; if it is that "
            "video, write its path below the video root"
        )
    events, late = events_by_video(found.events, paths, videos)
    groups = dict(zip(events, join_groups(source_names(list(events)), list(events), copies), strict=True))
    if len(set(groups.values())) < 3 <= len(groups):
        notes.append(
            f"the videos are parts of {len(set(groups.values()))} recordings, as their names tell, and are split"
        )
        groups = {path: path for path in events}
    splits = _split_videos(found, paths, events, groups, config, known or {})
    if (
        known
        and not any(found.videos.values())
        and (kept := sum(each in known for each in groups.values())) < len(groups)
    ):
        notes += counted(kept, "videos keep their split of the earlier manifest; to draw all again, delete it first")
    if len(set(splits.values())) == 1 and not any(found.videos.values()) and config.val + config.test > 0:
        notes.append(
            "all videos are in train, because no class occurs in three; mark more videos to have a val and a test"
        )
    clips, free, unclear = [], defaultdict(list), defaultdict(list)
    left_out: dict[str, list[Event]] = {path: [] for path in events}
    for event in found.unclear:
        if event.file in paths:
            left_out[paths[event.file]].append(event)
    for event in (*found.unclear, *late):
        path = paths.get(event.file, event.file)
        if path in events and event.start_s >= (videos.length_s(path) or float("inf")):
            event = replace(event, start_s=0.0, end_s=float("inf"))  # Nobody knows when it happens.
        unclear[path].append(event)
    for path, of_video in events.items():
        with_events, without = _cut_video(path, of_video, unclear[path], videos, config, window_s=window_s)
        clips += with_events
        free[splits[path]] += without
    for split in SPLITS:
        counts = Counter(label for path, _, _, labels in clips if splits[path] == split for label in labels)
        wanted = round(config.none * max(counts.values(), default=1))
        clips += random.Random(f"{config.seed}/{split}").sample(free[split], min(wanted, len(free[split])))
    missing = [event for event in found.events if event.file not in paths]
    notes += [*_event_notes(events, late, videos), *videos.missing_notes(missing)]
    if config.none:
        anywhere = sum((0.0, float("inf")) in {(each.start_s, each.end_s) for each in unclear[path]} for path in events)
        notes += counted(
            anywhere, "videos give no clips without an event, because one that is left out may be anywhere"
        )
    by_span = {(path, start_s, end_s): labels for path, start_s, end_s, labels in reversed(clips)}
    notes += counted(len(clips) - len(by_span), "short events have the same clip as another one, and are left out")
    no_event = () if any(len(labels) > 1 for labels in by_span.values()) else (NO_EVENT,)
    cut = ClipList(
        [
            ListedClip(
                name=path,
                labels=tuple(sorted(labels)) or no_event,
                split=splits[path],
                group=groups[path],
                start_s=start_s,
                end_s=end_s,
            )
            for (path, start_s, end_s), labels in sorted(by_span.items())
        ],
        bad_rows="report",  # If the user refuses them, the reader has.
    )
    classes = sorted({label for clip in cut.clips for label in clip.labels} or {NO_EVENT})
    cut.clips += [  # The report names them.
        ListedClip(name=each.file, labels=(), split="train", group=each.file, start_s=each.start_s, end_s=each.end_s)
        for each in missing
    ]
    cut.notes, cut.bad = notes, list(found.bad)
    annotations = replace(cut.to_annotations(task, classes, matched_by="path"), duplicates=tuple(found.duplicates))
    return CutVideos(clips=annotations, events=events, unclear=left_out, splits=splits)


def _cut_video(
    path: str,
    events: Sequence[Event],
    unclear: Sequence[Event],
    videos: SourceVideos,
    config: CutConfig,
    *,
    window_s: float,
) -> tuple[list[CutClip], list[CutClip]]:
    """Return the clips of a video with events, and all that lie between these and the ``unclear`` ones."""
    end_s = videos.length_s(path) or max((event.end_s for event in events), default=0.0)
    stretches = list(find_stretches(events, end_s=end_s))
    used = [each for each in stretches if each.labels and each.length_s >= window_s]
    used += _short_events(events, stretches, used)
    within = [replace(each, end_s=min(each.end_s, end_s)) for each in unclear if each.start_s < end_s]
    between = [
        each
        for each in find_stretches([*events, *within], end_s=end_s)
        if not each.labels and each.length_s >= window_s
    ]

    def cut(chosen: Iterable[Stretch], most: int | None) -> list[CutClip]:
        return [
            (path, *span, stretch.labels)
            for stretch in sorted(chosen, key=lambda each: each.start_s)
            for span in spread(stretch, config.clip_s, window_s=window_s, most=most, video_s=end_s)
        ]

    return cut(used, config.clips_per_event), cut(between, None)


def _event_notes(events: Mapping[str, Sequence[Event]], late: Sequence[Event], videos: SourceVideos) -> list[str]:
    """Report which events are left out or may be wrong. None within its video is an `InputError`."""
    if late and not any(events.values()):
        path, video_s = late[0].file, videos.length_s(late[0].file) or 0.0
        raise InputError(
            f"no event lies within its video: {late[0].label!r} begins {late[0].start_s:g} s after the start of "
            f"{path}, which lasts {video_s:.0f} s; times are seconds, so call columns in milliseconds "
            "'start_ms' and 'end_ms'"
        )
    notes = []
    if late:
        notes.append(
            f"{len(late)} events begin after the end of their video, such as {late[0].label!r} at "
            f"{late[0].start_s:g} s of {late[0].file}; they are left out; perhaps they are in another "
            "unit, about another video, or run on through several videos"
        )
    counts = Counter(event.label for of_video in events.values() for event in of_video)
    rare = [label for label, count in counts.items() if count == 1]
    if len(rare) > max(MANY_TEXTS, len(counts) / 2):
        notes.append(
            f"{len(rare)} of {len(counts)} labels occur once, such as {rare[0][:40]!r}; if they are what people say, "
            "there is nothing to learn from them: mark events with a few classes, or choose others with --tiers"
        )
    unknown = sum(videos.length_s(path) is None for path in events)
    notes += counted(unknown, "videos do not say how long they are; what follows their last event gives no clip")
    return notes


def events_by_video(
    events: Iterable[Event], paths: Mapping[str, str], videos: SourceVideos
) -> tuple[dict[str, list[Event]], list[Event]]:
    """Return the events of every video that exists, in order and within its length, and those after its end."""
    by_video: dict[str, list[Event]] = {path: [] for path in sorted(set(paths.values()))}
    late = []
    names = class_names(sorted({event.label for event in events}))
    for event in events:
        if event.file not in paths or event.label.casefold() == NO_EVENT:
            continue
        path = paths[event.file]
        video_s = videos.length_s(path) or float("inf")
        event = replace(event, file=path, end_s=min(event.end_s, video_s), label=names[event.label])
        if event.end_s == float("inf"):
            raise InputError(f"{path} does not say how long it is, and an event without an end goes on to its end")
        (by_video[path] if event.start_s < event.end_s else late).append(event)
    for of_video in by_video.values():
        of_video.sort(key=lambda event: (event.start_s, event.end_s, event.label))
    return by_video, late


def _split_videos(
    found: EventList,
    paths: Mapping[str, str],
    events: Mapping[str, Sequence[Event]],
    groups: Mapping[str, str],
    config: CutConfig,
    known: Mapping[str, str],
) -> dict[str, str]:
    given = {path: split for name, path in paths.items() if (split := found.videos[name])}
    if given:
        if lacking := [path for path in events if path not in given]:
            raise InputError(
                f"{len(lacking)} videos have no split but others do, such as {lacking[0]}; give all or none"
            )
        return given
    labels, videos = [], []  # A video counts for each of its events, so that every split has events of all classes.
    for path, of_video in events.items():
        of_video = [event.label for event in of_video] or [NO_EVENT]
        labels += of_video
        videos += [path] * len(of_video)
    of_events = [groups[path] for path in videos]
    drawn = draw_splits(labels, of_events, val=config.val, test=config.test, seed=config.seed, known=known)
    return dict(zip(videos, drawn, strict=True))


def find_stretches(events: Sequence[Event], *, end_s: float) -> Iterator[Stretch]:
    """Yield the stretches of a video that lasts until ``end_s``. Neighbours with the same labels are one.

    >>> events = [Event(file="a", start_s=1, end_s=5, label="dog"), Event(file="a", start_s=4, end_s=6, label="rain")]
    >>> [(each.start_s, each.end_s, sorted(each.labels)) for each in find_stretches(events, end_s=9)]
    [(0.0, 1, []), (1, 4, ['dog']), (4, 5, ['dog', 'rain']), (5, 6, ['rain']), (6, 9, [])]
    """
    changes: dict[float, Counter[str]] = defaultdict(Counter)
    for event in events:
        changes[event.start_s][event.label] += 1
        changes[event.end_s][event.label] -= 1
    active: Counter[str] = Counter()
    start_s, labels = 0.0, frozenset()
    for time_s in sorted({*changes, end_s}):
        active.update(changes.get(time_s, {}))
        then = frozenset(label for label, count in active.items() if count > 0)
        if then != labels or time_s == end_s:
            if time_s > start_s:
                yield Stretch(start_s=start_s, end_s=time_s, labels=labels)
            start_s, labels = time_s, then


def _short_events(events: Iterable[Event], stretches: Sequence[Stretch], used: Sequence[Stretch]) -> set[Stretch]:
    """Return the longest stretch of every event that has none that is used."""
    starts_s, long, chosen = [each.start_s for each in stretches], set(used), set()
    for event in events:
        span = slice(bisect_right(starts_s, event.start_s) - 1, bisect_left(starts_s, event.end_s))
        own = [each for each in stretches[span] if event.label in each.labels]
        if long.isdisjoint(own):
            chosen.add(max(own, key=lambda each: each.length_s))
    return chosen


def spread(
    stretch: Stretch, clip_s: float, *, window_s: float, most: int | None, video_s: float
) -> list[tuple[float, float]]:
    """Return the spans of clips that lie evenly in a stretch, or around one that is shorter than a window.

    >>> spread(Stretch(start_s=1, end_s=8), 2.0, window_s=1.0, most=None, video_s=9)
    [(1.0, 3.0), (3.5, 5.5), (6.0, 8.0)]
    >>> spread(Stretch(start_s=0.1, end_s=0.3), 2.0, window_s=1.0, most=None, video_s=9)
    [(0.0, 1.0)]
    """
    length_s = min(max(stretch.length_s, window_s), max(clip_s, window_s), video_s)
    count = min(max(1, int(stretch.length_s / length_s + 1e-6)), most or 1 << 30)
    free_s = stretch.length_s - length_s
    shares = [at / (count - 1) for at in range(count)] if count > 1 else [0.5]
    starts = [min(max(0.0, stretch.start_s + free_s * share), video_s - length_s) for share in shares]
    return [(round(start_s, 3), round(start_s + length_s, 3)) for start_s in starts]
