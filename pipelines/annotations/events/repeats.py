"""Find events that annotations have more than once. Each would count in average precision, and only one can be found.

Exact repeats come from joined tables and from Raven, which has a row for each view. Annotators mark the same event with
slightly different times. What only one of them has marked is kept.
"""

from collections import defaultdict

from gblend.pipelines.annotations.events.videos import EventList, MarkedEvent, SourceVideos
from gblend.schemas.tables import make_clip_id
from gblend.schemas.task import Event

SAME_EVENT = 0.8
"""Intersection over union from which two events of a class are one, whoever has marked them."""

SAME_EVENT_OF_OTHERS = 0.3
"""The same for events of different annotators, files or tiers."""


def remove_repeats(found: EventList, videos: SourceVideos) -> None:
    """Keep the first of the events that are the same, and list the others as duplicates."""
    by_class: dict[tuple[str, str], list[int]] = defaultdict(list)
    for at, event in enumerate(found.events):
        by_class[videos.find(event.file) or event.file, event.label].append(at)
    repeats: dict[int, Event] = {}  # Position -> the event that it repeats.
    for positions in by_class.values():
        earlier: dict[int, list[int]] = defaultdict(list)
        running: list[int] = []
        for at in sorted(positions, key=lambda at: found.events[at].start_s):
            running = [other for other in running if found.events[other].end_s > found.events[at].start_s]
            for other in running:
                if _are_same(found.events[other], found.events[at]):
                    earlier[max(at, other)].append(min(at, other))
            running.append(at)
        for at in sorted(earlier):
            if kept := [other for other in earlier[at] if other not in repeats]:
                repeats[at] = found.events[min(kept)]
    if not repeats:
        return
    for event in (found.events[at] for at in sorted(repeats)):
        end_s = None if event.end_s == float("inf") else round(event.end_s, 3)
        found.duplicates.append(make_clip_id(videos.find(event.file) or event.file, round(event.start_s, 3), end_s))
    first = repeats[min(repeats)]
    found.notes.append(
        f"{len(repeats)} events repeat another one of their class, as rows of several annotators do, and count once, "
        f"with the times of the first; such as {first.label!r} at {first.start_s:g} s of {first.file}"
    )
    found.events[:] = [event for at, event in enumerate(found.events) if at not in repeats]


def _are_same(one: Event, other: Event) -> bool:
    if (one.start_s, one.end_s) == (other.start_s, other.end_s):
        return True
    shared_s = min(one.end_s, other.end_s) - max(one.start_s, other.start_s)
    least = SAME_EVENT if _marked_by(one) == _marked_by(other) else SAME_EVENT_OF_OTHERS
    return shared_s >= least * (max(one.end_s, other.end_s) - min(one.start_s, other.start_s))


def _marked_by(event: Event) -> tuple[str, str]:
    return event.marked_by if isinstance(event, MarkedEvent) else ("", "")
