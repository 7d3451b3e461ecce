"""The report on a model: its score, its mistakes with their clips, its classes, and thresholds of probability.

The limits of this module keep the page below 5 MB. The CSV file has all clips.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice

import numpy as np
from matplotlib.ticker import PercentFormatter

from gblend.report.confusion_figure import Confusion, confusion_figure, count_pairs
from gblend.report.page import INK, MUTED, Figure, panel, write_page
from gblend.report.previews import Preview
from gblend.results.mistakes import JudgedClips, accuracy_by_threshold
from gblend.results.model_score import ModelScore
from gblend.results.text_format import decimal
from gblend.scoring.metrics import rank_clips

MAX_TASKS, MAX_MISTAKES, MAX_CLASSES, MAX_EXAMPLES = 8, 100, 600, 400
"""Limits of the page.
The limits on mistakes, classes and examples are divided among the tasks."""

EXAMPLES_PER_CLASS, NAMED_CLASSES = 3, 6

THRESHOLDS = (0.0, 0.5, 0.7, 0.8, 0.9, 0.95, 0.99)


@dataclass(frozen=True, kw_only=True, slots=True)
class ShownClip:
    """A clip on the page."""

    name: str
    link: str
    preview: Preview


ShowClip = Callable[[str, bool], ShownClip]
"""Takes the id of a clip, and whether it is only an example of its class."""


@dataclass(frozen=True, kw_only=True, slots=True)
class WrongClip:
    """A clip whose prediction differs from its label."""

    clip: ShownClip
    is_scored: bool
    label: str
    predictions: list[tuple[str, str, bool]]
    """For the model and for each modality: its name, the classes with their probabilities, and whether it is wrong."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ClassRow:
    """A class with its scores, which are NaN if no clip decides them."""

    name: str
    clips: int
    scores: dict[str, float]
    examples: list[ShownClip]


@dataclass(frozen=True, kw_only=True, slots=True)
class TaskDetails:
    """The predictions of one task."""

    task: str
    is_multi_label: bool
    mistakes: list[WrongClip]
    all_mistakes: int
    classes: list[ClassRow]
    """Sorted by ascending recall."""
    all_classes: int
    confusion: Figure | None
    thresholds: list[tuple[float, float, float]]
    threshold_svg: str


@dataclass(frozen=True, kw_only=True, slots=True)
class ModelReport:
    """The contents of the page about the model."""

    title: str
    scores: Sequence[ModelScore]
    tasks: Sequence[TaskDetails]
    notes: Sequence[str]
    table: str
    """The CSV file."""
    command: str = ""
    """The command that uses the model."""
    repeat_command: str = ""
    """The command that trains again from the corrected CSV file."""

    def write(self, out: str) -> str:
        """Write the page without a comparison of methods, and return its path."""
        return write_page(out, "model_page.html.jinja", names=(), title=self.title, model=self, decimal=decimal)


def task_details(tasks: Mapping[str, JudgedClips], show: ShowClip, *, method: str) -> list[TaskDetails]:
    """Describe the predictions of the first tasks. Mistakes get their images before examples do."""
    shown = dict(islice(((key, each) for key, each in tasks.items() if each.scored), MAX_TASKS))
    mistakes = {key: wrong_clips(each, show, MAX_MISTAKES // len(shown)) for key, each in shown.items()}
    details = []
    for number, (key, judged) in enumerate(shown.items()):
        is_right = (judged.predicted() == judged.truth).all(axis=1)[: judged.scored]
        confidence, is_multi_label = judged.confidence()[: judged.scored], judged.task.kind == "multi"
        thresholds = accuracy_by_threshold(confidence, is_right, THRESHOLDS)
        details.append(
            TaskDetails(
                task=key,
                is_multi_label=is_multi_label,
                mistakes=mistakes[key],
                all_mistakes=len(judged.mistakes()),
                classes=_class_rows(judged, show, tasks=len(shown)),
                all_classes=len(judged.task.classes),
                confusion=None if is_multi_label or is_right.all() else _confusion(judged, method, number),
                thresholds=thresholds,
                threshold_svg=_threshold_svg(confidence, is_right, thresholds, number),
            )
        )
    return details


def wrong_clips(judged: JudgedClips, show: ShowClip, count: int) -> list[WrongClip]:
    """Describe the most confident mistakes."""
    predicted = [judged.predicted(head) for head in range(len(judged.heads))]

    def text(classes: np.ndarray, values: np.ndarray) -> str:
        names = [f"{judged.task.classes[at]} {decimal(float(values[at]), 2)}" for at in np.flatnonzero(classes)]
        return ", ".join(names[:NAMED_CLASSES] + ["…"] * (len(names) > NAMED_CLASSES)) or "no class"

    def prediction(head: int, at: int) -> tuple[str, str, bool]:
        name, values = f"{judged.heads[head]} alone" if head else "prediction", judged.probabilities[head, at]
        if np.isnan(values).any():
            return name, "missing", False
        return name, text(predicted[head][at], values), bool((predicted[head][at] != judged.truth[at]).any())

    return [
        WrongClip(
            clip=show(judged.clip_ids[at], False),
            is_scored=at < judged.scored,
            label=text(judged.truth[at], judged.probabilities[0, at]),
            predictions=[prediction(head, at) for head in range(len(judged.heads))],
        )
        for at in judged.mistakes()[:count].tolist()
    ]


def _class_rows(judged: JudgedClips, show: ShowClip, *, tasks: int) -> list[ClassRow]:
    truth, predicted = judged.truth[: judged.scored], judged.predicted()[: judged.scored]
    found, clips = (truth & predicted).sum(axis=0), truth.sum(axis=0)
    with np.errstate(invalid="ignore"):
        scores = {"precision": found / predicted.sum(axis=0), "recall": found / clips}
    if judged.task.kind == "multi":
        scores["average precision"] = rank_clips(judged.probabilities[0, : judged.scored], truth).average_precision
    order, rows = np.argsort(scores["recall"], kind="stable")[: MAX_CLASSES // tasks], []
    count = min(EXAMPLES_PER_CLASS, max(1, MAX_EXAMPLES // tasks // len(order)))
    for at in order:
        members = np.flatnonzero(judged.truth[:, at])
        by_probability = members[np.argsort(-judged.probabilities[0, members, at], kind="stable")]
        # From the better half, and not only the best, which tend to be of one recording.
        examples = by_probability[:: max(1, len(members) // (2 * count))][:count]
        rows.append(
            ClassRow(
                name=judged.task.classes[at],
                clips=int(clips[at]),
                scores={name: float(values[at]) for name, values in scores.items()},
                examples=[show(judged.clip_ids[each], True) for each in examples],
            )
        )
    return rows


def _confusion(judged: JudgedClips, method: str, number: int) -> Figure:
    is_scored = np.arange(len(judged.truth)) < judged.scored
    counts = count_pairs(judged.probabilities[0], judged.truth.argmax(axis=1), is_scored)
    pairs = Confusion(
        method=method, predictor=judged.heads[0], split="scored", seeds=(0,), names=judged.task.classes, counts=counts
    )
    return confusion_figure(pairs, name=f"model-confusion-figure-{number}")


def _threshold_svg(
    confidence: np.ndarray, is_right: np.ndarray, marked: Sequence[tuple[float, float, float]], number: int
) -> str:
    steps = sorted([*np.quantile(confidence, np.linspace(0, 1, 200), method="lower").tolist(), *THRESHOLDS])
    _, accepted, accuracy = zip(*accuracy_by_threshold(confidence, is_right, steps), strict=True)
    label = "accuracy over the share of accepted clips"
    with panel(f"model-threshold-figure-{number}", label, heads=(), size_px=(440, 250)) as drawn:
        axes, last_share = drawn.axes, -1.0
        axes.plot(accepted, accuracy, color=INK)
        for threshold, share, value in reversed(marked[1:]):
            if share - last_share > 0.08:  # Closer labels would overlap.
                axes.plot(share, value, "o", color=INK)
                axes.annotate(f"{threshold:g}", (share, value), (-24, -14), textcoords="offset points", color=MUTED)
                last_share = share
        margin = max(0.01, 0.15 * (1 - min(accuracy)))
        axes.set(xlabel="accepted clips", ylabel="their accuracy", xlim=(0, 1.03))
        axes.set_ylim(min(accuracy) - margin, 1 + margin / 8)
        axes.xaxis.set_major_formatter(PercentFormatter(1.0))
    return drawn.svg
