"""Score events over time: average precision at overlaps, as ActivityNet defines it, and the share of right seconds.

The overlap of two events is the length of their intersection over that of their union. The events that a model
predicts are taken in the order of their probability. Each takes the annotated event of its class and video that it
overlaps most, among those that are still free, and is right if they overlap enough. The average precision of a class is
the area under the best precision that is reached at each recall or a higher one.

Events that are ``left_out`` of the annotations are spans in which nobody knows what happens. They are no time in which
seconds can be right, and a prediction that lies there for half of its length or more is not counted as wrong.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace

import numpy as np

from gblend.schemas.task import Event

OVERLAPS = (0.3, 0.4, 0.5, 0.6, 0.7)
"""Least overlaps at which average precision is usually reported."""


def overlap(one: Event, other: Event) -> float:
    """Return the intersection over the union of two events in time.

    >>> overlap(Event(file="a", start_s=0, end_s=4, label="x"), Event(file="a", start_s=2, end_s=6, label="x"))
    0.3333333333333333
    """
    shared_s = max(0.0, min(one.end_s, other.end_s) - max(one.start_s, other.start_s))
    return shared_s / (one.end_s - one.start_s + other.end_s - other.start_s - shared_s)


def average_precision(
    truth: Iterable[Event], predicted: Iterable[Event], *, least_overlap: float, left_out: Iterable[Event] = ()
) -> dict[str, float]:
    """Return the average precision of every class that occurs in the truth.

    >>> dog = Event(file="a", start_s=0, end_s=4, label="dog")
    >>> average_precision([dog], [dog], least_overlap=0.5)
    {'dog': 1.0}
    """
    hits, counts = _match(truth, predicted, least_overlap, left_out)
    return {label: _area(hits[label], counts[label]) for label in sorted(counts)}


def event_f1(
    truth: Collection[Event],
    predicted: Iterable[Event],
    *,
    least_overlap: float = 0.5,
    left_out: Iterable[Event] = (),
) -> float:
    """Return the harmonic mean of precision and recall of events, over all classes together.

    >>> dog = Event(file="a", start_s=0, end_s=4, label="dog")
    >>> event_f1([dog], [dog, Event(file="a", start_s=6, end_s=7, label="dog")]), event_f1([], [])
    (0.6666666666666666, 1.0)
    """
    hits, _ = _match(truth, predicted, least_overlap, left_out)
    events = len(truth) + sum(map(len, hits.values()))
    return 2 * sum(map(sum, hits.values())) / events if events else 1.0


def _match(
    truth: Iterable[Event], predicted: Iterable[Event], least_overlap: float, left_out: Iterable[Event]
) -> tuple[dict[str, list[bool]], dict[str, int]]:
    """Return which predictions of each class are right, the surest first, and the number of its events in the truth."""
    free: dict[str, dict[str, list[Event]]] = defaultdict(lambda: defaultdict(list))
    counts: dict[str, int] = defaultdict(int)
    for event in truth:
        free[event.label][event.file].append(event)
        counts[event.label] += 1
    unknown = _spans_by_video(left_out)
    hits: dict[str, list[bool]] = defaultdict(list)
    for event in sorted(predicted, key=lambda event: -(event.probability or 0.0)):
        candidates = free[event.label][event.file]
        best = max(candidates, key=lambda other: overlap(event, other), default=None)
        if best is not None and overlap(event, best) < least_overlap:
            best = None
        if best is not None:
            candidates.remove(best)
        elif 2 * _shared_s(unknown[event.file], event.start_s, event.end_s) >= event.end_s - event.start_s:
            continue
        hits[event.label].append(best is not None)
    return hits, counts


def _area(hits: Sequence[bool], count: int) -> float:
    """Return the area under the interpolated precision, given which predictions are right, the surest first."""
    right = np.cumsum(hits)
    precision = right / np.arange(1, len(hits) + 1)
    best_from_here = np.maximum.accumulate(precision[::-1])[::-1]
    return float(best_from_here[np.flatnonzero(hits)].sum() / count)


def right_seconds(
    truth: Iterable[Event],
    predicted: Iterable[Event],
    *,
    lengths_s: Mapping[str, float],
    left_out: Iterable[Event] = (),
) -> float:
    """Return the share of the seconds of all videos in which exactly the right classes are predicted.

    ``lengths_s`` has the length of every video. At moments without an event, predicting none is right. If all time is
    left out, the result is NaN.

    >>> dog = Event(file="a", start_s=0, end_s=4, label="dog")
    >>> right_seconds([dog], [], lengths_s={"a": 10.0})
    0.6
    """
    changes: dict[str, list[tuple[float, str, int]]] = {
        video: [(length_s, "", 0)] for video, length_s in lengths_s.items()
    }
    unknown = [replace(event, label="") for event in left_out]  # No time is right while an event without a class lasts.
    for sign, events in ((1, [*truth, *unknown]), (-1, predicted)):
        for video, start_s, end_s, label in _joined(events):
            if video in changes:
                changes[video] += [
                    (min(start_s, lengths_s[video]), label, sign),
                    (min(end_s, lengths_s[video]), label, -sign),
                ]
    right_s = 0.0
    for of_video in changes.values():
        difference: dict[str, int] = defaultdict(int)  # 1: only in the truth, -1: only predicted.
        wrong, before_s = 0, 0.0
        for time_s, label, sign in sorted(of_video):
            right_s += 0.0 if wrong else time_s - before_s
            wrong -= difference[label] != 0
            difference[label] += sign
            wrong += difference[label] != 0
            before_s = time_s
    known_s = sum(lengths_s.values()) - left_out_s(unknown, lengths_s=lengths_s)
    return right_s / known_s if known_s > 0 else float("nan")


def left_out_s(left_out: Iterable[Event], *, lengths_s: Mapping[str, float]) -> float:
    """Return how many seconds of these videos are left out.

    >>> left_out_s([Event(file="a", start_s=8, end_s=float("inf"), label="")], lengths_s={"a": 10.0, "b": 5.0})
    2.0
    """
    unknown = _spans_by_video(left_out)
    return sum(_shared_s(unknown[video], 0.0, length_s) for video, length_s in lengths_s.items())


def _spans_by_video(events: Iterable[Event]) -> dict[str, list[tuple[float, float]]]:
    """Return the spans of each video in which something happens. They do not overlap."""
    spans = defaultdict(list)
    for video, start_s, end_s, _ in _joined(replace(event, label="") for event in events):
        spans[video].append((start_s, end_s))
    return spans


def _shared_s(spans: Iterable[tuple[float, float]], start_s: float, end_s: float) -> float:
    """Return how long these spans last between two moments."""
    return sum(max(0.0, min(end_s, last_s) - max(start_s, first_s)) for first_s, last_s in spans)


def _joined(events: Iterable[Event]) -> Iterable[tuple[str, float, float, str]]:
    """Yield video, start, end and class, with events of one class that overlap joined to one."""
    by_class: dict[tuple[str, str], list[Event]] = defaultdict(list)
    for event in events:
        by_class[event.file, event.label].append(event)
    for (video, label), of_class in by_class.items():
        of_class.sort(key=lambda event: event.start_s)
        start_s, end_s = of_class[0].start_s, of_class[0].end_s
        for event in of_class[1:]:
            if event.start_s > end_s:
                yield video, start_s, end_s, label
                start_s, end_s = event.start_s, event.end_s
            end_s = max(end_s, event.end_s)
        yield video, start_s, end_s, label
