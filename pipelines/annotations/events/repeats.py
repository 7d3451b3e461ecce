"""Find events that annotations have more than once. Each would count in average precision, and only one can be found.

Annotators divide the same time into different events, so their events cannot be merged one by one: a video gets those
of one annotator. Files, tasks and observations may also share the work on a video, by class or by time, so one of them
is chosen only for a class whose events overlap.

Exact repeats come from joined tables and from Raven, which has a row for each view. Rows at nearly the same time are
one event only if their other cells agree: two animals may do the same thing.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence

from gblend.pipelines.annotations.events.videos import EventList, MarkedEvent, SourceVideos
from gblend.schemas.tables import make_clip_id

SAME_EVENT = 0.8
"""Intersection over union from which two events of a class are one."""

SAME_EVENT_OF_TIERS = 0.3
"""The same for events of different tiers, which may be those of several annotators."""


def remove_repeats(found: EventList, videos: SourceVideos) -> None:
    """Keep the first annotator of a video and the first of the events that are the same. The others are duplicates."""
    events = [event for event in found.events if isinstance(event, MarkedEvent)]
    paths = [videos.find(event.file) or event.file for event in events]
    annotators: dict[str, str] = {}
    by_class: dict[tuple[str, str], list[int]] = defaultdict(list)
    of_annotators, of_sources, repeats, overlapping = list[int](), list[int](), list[int](), list[int]()
    for at, (event, path) in enumerate(zip(events, paths, strict=True)):
        if event.mark.annotator and annotators.setdefault(path, event.mark.annotator) != event.mark.annotator:
            of_annotators.append(at)
        else:
            by_class[path, event.label].append(at)
    for positions in by_class.values():
        pairs = sorted(_overlaps(events, positions))
        others = _of_other_sources(events, positions, pairs)
        same: set[int] = set()
        for later, first in pairs:
            if not {later, first} & others and first not in same and _are_same(events[first], events[later]):
                same.add(later)
        of_sources += others
        repeats += same
        gone = others | same
        overlapping += {
            later for later, first in pairs if not {later, first} & gone and events[later].mark != events[first].mark
        }
    notes = (
        (of_annotators, "of further annotators are left out, because a video gets those of its first annotator"),
        (of_sources, "are left out, because an earlier file, task or observation has overlapping ones of their class"),
        (repeats, "repeat another one of their class, and count once, with the times of the first"),
        (
            overlapping,
            "overlap one of their class in another tier or with other cells; both count, but detection finds only one",
        ),
    )
    for positions, text in notes:
        if positions:
            event = events[min(positions)]
            found.notes.append(
                f"{len(positions)} events {text}; such as {event.label!r} at {event.start_s:g} s of {event.file}"
            )
    left_out = {*of_annotators, *of_sources, *repeats}
    for at in sorted(left_out):
        end_s = None if events[at].end_s == float("inf") else round(events[at].end_s, 3)
        found.duplicates.append(make_clip_id(paths[at], round(events[at].start_s, 3), end_s))
    found.events[:] = [event for at, event in enumerate(events) if at not in left_out]


def _overlaps(events: Sequence[MarkedEvent], positions: Sequence[int]) -> Iterator[tuple[int, int]]:
    """Yield the positions of all pairs of events that share time, the higher one first."""
    running: list[int] = []
    for at in sorted(positions, key=lambda at: events[at].start_s):
        running = [other for other in running if events[other].end_s > events[at].start_s]
        yield from ((max(at, other), min(at, other)) for other in running)
        running.append(at)


def _of_other_sources(
    events: Sequence[MarkedEvent], positions: Sequence[int], pairs: Sequence[tuple[int, int]]
) -> set[int]:
    """Return the events of each file, task or observation that overlaps an earlier one that is used."""
    numbers: dict[tuple[str, str], int] = {}
    source = {at: numbers.setdefault((events[at].source, events[at].mark.part), len(numbers)) for at in positions}
    unused: set[int] = set()
    for first, later in sorted({tuple(sorted((source[one], source[other]))) for one, other in pairs}):
        if first != later and first not in unused:
            unused.add(later)
    return {at for at in positions if source[at] in unused}


def _are_same(one: MarkedEvent, other: MarkedEvent) -> bool:
    if (one.start_s, one.end_s) == (other.start_s, other.end_s):
        return True
    if one.mark.cells != other.mark.cells:
        return False
    shared_s = min(one.end_s, other.end_s) - max(one.start_s, other.start_s)
    least = SAME_EVENT if one.mark.tier == other.mark.tier else SAME_EVENT_OF_TIERS
    return shared_s >= least * (max(one.end_s, other.end_s) - min(one.start_s, other.start_s))
