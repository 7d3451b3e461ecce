"""From curves to events: when a class is likely enough, and for how long.

What is likely enough can be chosen on val, and is kept with the run. The choice is that of a small grid which gives the
most right seconds and the most events, half and half. Right seconds alone would not mind an event in pieces. No video
of another split has a say.
"""

import itertools
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Any

import numpy as np
from jaxtyping import Bool, Float32

from gblend.detection.curves import Curves
from gblend.errors import InputError
from gblend.schemas.checks import require
from gblend.schemas.heads import head_name
from gblend.schemas.task import NO_EVENT, Event
from gblend.scoring.event_metrics import event_f1, right_seconds
from gblend.storage.documents import read_object, write_json
from gblend.storage.files import exists

THRESHOLDS = (0.5, 0.4, 0.6, 0.3, 0.7, 0.2, 0.8, 0.1, 0.9)
SMOOTH = (3, 1, 5, 7)
SHORTEST_S = (0.0, 0.5, 1.0, 2.0)
"""The grid. The values nearest to the defaults come first, and win if others are no better."""

MIN_GAIN = 0.005
"""Smaller gains on val may well be chance."""

RULES_FILE = "evaluation/event-rules.json"
"""Where a run keeps its choice."""


@dataclass(frozen=True, kw_only=True, slots=True)
class EventRules:
    """When a probability counts as an event."""

    threshold: float = 0.5
    smooth: int = 3
    """Number of steps over which probabilities are averaged. With 1 they stay as they are."""
    shortest_s: float = 0.0

    def __post_init__(self) -> None:
        require(0 <= self.threshold <= 1, "threshold", "from 0 to 1", self.threshold)
        require(self.smooth >= 1 and self.smooth % 2 == 1, "smooth", "an odd number of steps", self.smooth)
        require(self.shortest_s >= 0, "min_duration_s", "0 or more seconds", self.shortest_s)


RULES = EventRules()


def find_events(curves: Curves, rules: EventRules = RULES) -> list[Event]:
    """Return the events of a video in order of their start.

    In a single-label task, only the most likely class of a step can be an event. With several tasks, labels are
    ``<task>/<class>``.
    """
    events = []
    for key, task in curves.tasks.items():
        probabilities = smoothed(curves.probabilities[key], rules.smooth)
        happens = probabilities >= rules.threshold  # False for NaN.
        if task.kind == "single":
            likeliest = np.nan_to_num(probabilities, nan=-1.0).argmax(axis=1)
            happens &= likeliest[:, None] == np.arange(len(task.classes))
        for at in np.flatnonzero(happens.any(axis=0)):
            label = task.classes[at]
            if label == NO_EVENT:
                continue
            for first, last in _spans(happens[:, at]):
                start_s, end_s = curves.edges_s[first], curves.edges_s[last]
                if end_s - start_s >= rules.shortest_s - 1e-9:
                    events.append(
                        Event(
                            file=curves.file,
                            start_s=float(start_s),
                            end_s=float(end_s),
                            label=head_name(key, label),
                            probability=float(probabilities[first:last, at].mean()),
                        )
                    )
    return sorted(events, key=lambda event: (event.start_s, event.end_s, event.label))


def smoothed(values: Float32[np.ndarray, "step class"], steps: int) -> Float32[np.ndarray, "step class"]:
    """Return the mean over ``steps`` neighbours, with fewer at the ends. Steps without a prediction stay so.

    >>> smoothed(np.array([[0.0], [0.0], [1.5], [1.5], [np.nan]], np.float32), 3).ravel().tolist()
    [0.0, 0.5, 1.0, 1.5, nan]
    """
    known = np.isfinite(values)
    window = np.ones(steps)

    def sums(column: np.ndarray) -> np.ndarray:
        return np.convolve(column, window)[steps // 2 : steps // 2 + len(column)]

    totals = np.apply_along_axis(sums, 0, np.where(known, values, 0.0))
    counts = np.apply_along_axis(sums, 0, known.astype(float))
    return np.where(known, totals / np.maximum(counts, 1), np.nan).astype(np.float32)


def _spans(happens: Bool[np.ndarray, " step"]) -> list[tuple[int, int]]:
    """Return the half-open spans of steps that are true.

    >>> _spans(np.array([True, False, True, True]))
    [(0, 1), (2, 4)]
    """
    changes = np.flatnonzero(np.diff(happens, prepend=False, append=False))
    return [(int(first), int(last)) for first, last in changes.reshape(-1, 2)]


@dataclass(frozen=True, kw_only=True, slots=True)
class ChosenRules:
    """Rules that were chosen for a run."""

    rules: EventRules
    every_s: float
    """Length of the steps that they were chosen for."""
    videos: int
    """Number of videos of val that they were chosen on."""

    def at(self, every_s: float) -> EventRules:
        """Return the rules for other steps: probabilities are averaged over about the same time.

        >>> chosen = ChosenRules(rules=EventRules(smooth=5), every_s=0.5, videos=2)
        >>> chosen.at(0.5).smooth, chosen.at(1.0).smooth, chosen.at(10.0).smooth
        (5, 3, 1)
        """
        steps = self.rules.smooth * self.every_s / every_s
        return replace(self.rules, smooth=2 * round((steps - 1) / 2 + 1e-9) + 1 if steps > 1 else 1)

    def save(self, run: str) -> None:
        """Write the choice to a run directory."""
        write_json(f"{run}/{RULES_FILE}", {**asdict(self.rules), "every_s": self.every_s, "films": self.videos})


def read_chosen_rules(run: str) -> ChosenRules | None:
    """Read the choice of a run; None if there is none."""
    path = f"{run}/{RULES_FILE}"
    if not exists(path):
        return None
    values: dict[str, Any] = dict(read_object(path))
    try:
        return ChosenRules(every_s=values.pop("every_s"), videos=values.pop("films"), rules=EventRules(**values))
    except (KeyError, TypeError, ValueError) as error:
        raise InputError(f"{path} is no choice of gblend evaluate ({error}); delete it, or evaluate again") from error


def rules_for(
    run: str,
    *,
    every_s: float,
    threshold: float | None,
    smooth: int | None,
    shortest_s: float | None,
    chosen: ChosenRules | None = None,
) -> tuple[EventRules, str]:
    """Return the rules for a prediction, and a sentence on them.

    A flag of the user wins over the choice of the run, and that over the defaults. ``chosen`` is a newer choice.
    """
    chosen = chosen or read_chosen_rules(run)
    rules = RULES if chosen is None else chosen.at(every_s)
    flags = {"threshold": threshold, "smooth": smooth, "shortest_s": shortest_s}
    given = {name: value for name, value in flags.items() if value is not None}
    if len(given) == len(flags):
        source = "as given"
    elif chosen is None:
        source = "by default; gblend evaluate --events chooses on val"
    else:
        source = f"chosen on {chosen.videos} video{'' if chosen.videos == 1 else 's'} of val"
    rules = replace(rules, **given)
    return rules, f"{rules_text(rules)} ({source}{', except for your flags' if 0 < len(given) < len(flags) else ''})"


def rules_text(rules: EventRules) -> str:
    """Describe rules by the flags that set them.

    >>> rules_text(EventRules())
    'events: --threshold 0.5 --smooth 3 --min-duration-s 0'
    """
    return f"events: --threshold {rules.threshold:g} --smooth {rules.smooth} --min-duration-s {rules.shortest_s:g}"


def choose_rules(
    videos: Sequence[Curves], truth: Mapping[str, Sequence[Event]], left_out: Sequence[Event] = ()
) -> EventRules:
    """Return the rules that find the events of videos best. ``truth`` has them by the name of the video.

    ``left_out`` is as for `gblend.scoring.event_metrics`.
    """
    events = [event for video in videos for event in truth[video.file]]
    lengths_s = {video.file: video.length_s for video in videos}
    best, best_score = RULES, -1.0
    for smooth in SMOOTH:
        # Averaged once for all rules.
        averaged = [
            replace(video, probabilities={key: smoothed(each, smooth) for key, each in video.probabilities.items()})
            for video in videos
        ]
        for threshold, shortest_s in itertools.product(THRESHOLDS, SHORTEST_S):
            rules = EventRules(threshold=threshold, smooth=1, shortest_s=shortest_s)
            predicted = [event for video in averaged for event in find_events(video, rules)]
            right = right_seconds(events, predicted, lengths_s=lengths_s, left_out=left_out)
            score = (right + event_f1(events, predicted, left_out=left_out)) / 2
            if score > best_score + MIN_GAIN:
                best, best_score = replace(rules, smooth=smooth), score
    return best
