"""How much a joint model gains or loses on every class against the best unimodal model (the paper's Fig. 6).

The gains are computed from the predictions that finished runs have stored (`gblend.scoring.head_outputs`), on clips for
which both models have a prediction. The joint method is the one that the report recommends. If it recommends a single
modality, it is the joint method that is best on the validation split. So the split that is shown does not choose what
is shown.
"""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Literal

import numpy as np
from jaxtyping import Float, Int

from gblend.methods import label_of_row
from gblend.report.page import INK, MUTED, Figure, name_rows, panel
from gblend.results.stored_predictions import predictions_behind
from gblend.results.table import ComparisonTable
from gblend.results.text_format import capitalize, decimal, method_with_predictor
from gblend.runs.finished_runs import FinishedRun, RunPredictions
from gblend.scoring.metrics import rank_clips

MOST_CLASSES = 20
"""If there are more classes, the figure shows the half of this that gains most and the half that loses most."""

NAMED_CLASSES = 3
"""The caption names up to this many classes that gain, and as many that lose."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ClassGain:
    """Gain of one class."""

    name: str
    clips: int
    """Number of clips of the class that were compared; the smallest of all seeds whose clips have it."""
    gains: tuple[float, ...]
    """Per seed whose clips have the class, the metric of the joint model minus that of the single modality."""

    @property
    def mean(self) -> float:
        """Mean over seeds."""
        return math.fsum(self.gains) / len(self.gains)


@dataclass(frozen=True, kw_only=True, slots=True)
class ClassGains:
    """Gains of all classes that have clips."""

    joint: str
    predictor: str
    """Head or predictor that reads its models."""
    single: str
    split: str
    seeds: tuple[int, ...]
    """Seeds that both methods were trained with."""
    classes: tuple[ClassGain, ...]
    """One entry per class, the largest mean gain first."""
    metric: Literal["accuracy", "average precision"] = "accuracy"
    """What is compared: average precision for a multi-label task."""
    task: str = ""
    """Name of the task. Empty if there is only one."""


def load_gains(
    runs: Sequence[FinishedRun],
    table: ComparisonTable,
    class_names: Sequence[str] | None,
    *,
    joint: str | None,
    evaluations: Mapping[tuple[str, str], str] | None = None,
) -> ClassGains | None:
    """Compare a joint method with the best unimodal model, for the task of the comparison table.

    None if one of the two is missing, if their predictions were not stored, or if they share no clip. Without
    ``class_names``, in the order of the labels, classes are numbered. ``joint`` is the result of
    `gblend.results.choice.best_joint_method`, the same for all tasks. ``evaluations`` are those behind the table.
    """
    rows = (table.row(joint), table.row(table.best_single))
    if joint is None or table.best_single is None or not all(row and table.scores(row) for row in rows):
        return None
    joint_runs, single_runs = (
        {(run.result.seed, run.result.fold): run for run in runs if run.result.method == method}
        for method in (joint, table.best_single)
    )
    pairs = sorted(set(joint_runs) & set(single_runs))
    by_seed = []
    for pair in pairs:
        ours = predictions_behind(table, joint_runs[pair], evaluations)
        theirs = predictions_behind(table, single_runs[pair], evaluations)
        if ours is None or theirs is None:
            return None
        by_seed.append(compare_classes(ours, theirs))
    if not by_seed:
        return None
    clips, differences = map(np.array, zip(*by_seed, strict=True))  # [seed, class]
    names = class_names or [f"class {label}" for label in range(clips.shape[1])]
    classes = []
    for label in np.flatnonzero(clips.any(axis=0)).tolist():
        has_class = clips[:, label] > 0  # With folds, some may lack it.
        values = tuple(differences[has_class, label].tolist())
        classes.append(ClassGain(name=names[label], clips=int(clips[has_class, label].min()), gains=values))
    if not classes:
        return None
    return ClassGains(
        joint=joint,
        predictor=joint_runs[pairs[0]].result.primary,
        single=table.best_single,
        split=table.split,
        seeds=tuple(seed for seed, _ in pairs),
        classes=tuple(sorted(classes, key=lambda each: (-each.mean, each.name))),
        metric="average precision" if table.metric == "mAP" else "accuracy",
        task=table.task,
    )


def compare_classes(
    joint: RunPredictions, single: RunPredictions
) -> tuple[Int[np.ndarray, " classes"], Float[np.ndarray, " classes"]]:
    """Compare two models on the clips for which both have a prediction.

    Returns the number of these clips by class, and by how much the metric of the first model is higher, which is NaN
    for a class without clips.

    >>> joint_log_probs = np.log([[0.9, 0.1], [0.9, 0.1], [0.1, 0.9], [0.9, 0.1]])
    >>> single_log_probs = np.log([[0.9, 0.1], [0.1, 0.9], [0.1, 0.9], [0.1, 0.9]])
    >>> labels, has_prediction = np.array([0, 0, 1, 1]), np.ones(4, dtype=bool)
    >>> clips, gains = compare_classes(
    ...     RunPredictions(log_probs=joint_log_probs, has_prediction=has_prediction, labels=labels),
    ...     RunPredictions(log_probs=single_log_probs, has_prediction=has_prediction, labels=labels))
    >>> clips.tolist(), gains.tolist()
    ([2, 2], [0.5, -0.5])
    """
    both = joint.has_prediction & single.has_prediction
    labels = joint.labels[both]
    ours, theirs = joint.log_probs[both], single.log_probs[both]
    if labels.ndim == 2:
        gains = rank_clips(ours, labels).average_precision - rank_clips(theirs, labels).average_precision
        return labels.sum(axis=0), gains
    classes = ours.shape[1]
    clips = np.bincount(labels, minlength=classes)
    right = [np.bincount(labels[log_probs.argmax(axis=1) == labels], minlength=classes) for log_probs in (ours, theirs)]
    with np.errstate(invalid="ignore"):
        return clips, (right[0] - right[1]) / clips


def class_figure(gains: ClassGains | None, *, name: str = "classes") -> Figure:
    """Draw the joint model minus the best unimodal model with one row per class, the largest gain on top.

    With several tasks, each needs a ``name`` of its own.
    """
    if gains is None:
        return Figure(
            missing="There is nothing to compare: no joint method has a seed in common with a single modality, "
            "predictions were not stored, or no labelled clip has predictions of both."
        )
    classes, left_out = drawn_classes(gains.classes)
    title = f"{gains.joint} minus {gains.single}" + (f", {gains.task}" if gains.task else "")
    label = f"{title}: {gains.split} {gains.metric} by class"
    with panel(name, label, heads=(), size_px=(440, 80 + 22 * len(classes))) as drawn:
        axes = drawn.axes
        for y, gain in enumerate(classes):
            axes.plot([0, gain.mean], [y, y], color=INK, linewidth=7, alpha=0.25, solid_capstyle="butt")
            axes.plot(gain.gains, [y] * len(gain.gains), "o", color=INK, alpha=0.4, markersize=5, mec="none")
            axes.plot([gain.mean] * 2, [y - 0.32, y + 0.32], color=INK, linewidth=2.2, solid_capstyle="butt")
        axes.axvline(0.0, color=MUTED, linewidth=1)
        name_rows(axes, [each.name for each in classes])
        axes.margins(x=0.08)
        axes.xaxis.set_major_formatter(lambda value, _: decimal(value, 2, signed=True))
        axes.set(xlabel=f"difference in {gains.split} {gains.metric}", title=title)
    note = f"The {left_out} classes between these are left out." if left_out else ""
    return Figure(panels=(drawn.svg,), note=note, caption=_caption(gains), task=gains.task)


def drawn_classes(classes: Sequence[ClassGain]) -> tuple[Sequence[ClassGain], int]:
    """Return the classes that the figure shows, and the number of those in the middle that it leaves out."""
    if len(classes) <= MOST_CLASSES:
        return classes, 0
    half = MOST_CLASSES // 2
    return [*classes[:half], *classes[-half:]], len(classes) - 2 * half


def _caption(gains: ClassGains) -> str:
    gaining = [each for each in gains.classes if each.mean > 0]
    losing = [each for each in reversed(gains.classes) if each.mean < 0]
    fewest = min(each.clips for each in gains.classes)
    joint = capitalize(method_with_predictor(gains.joint, gains.predictor))
    text = (
        f"{joint}, compared with {label_of_row(gains.single)}, the best unimodal model. "
        f"Each dot is a run; the line is their mean. Of {len(gains.classes)} classes, "
        f"{len(gaining)} {'gains' if len(gaining) == 1 else 'gain'} and "
        f"{len(losing)} {'loses' if len(losing) == 1 else 'lose'}."
    )
    if gaining:
        text += f" Largest gains: {_named(gaining)}."
    if losing:
        text += f" Largest losses: {_named(losing)}."
    text += f" The smallest class has {fewest} clip{'s' if fewest > 1 else ''}"
    if gains.metric != "accuracy":
        return f"{text}."
    return f"{text}, so one clip can change its accuracy by {decimal(1 / fewest)}."


def _named(classes: Sequence[ClassGain]) -> str:
    return ", ".join(f"{each.name} ({decimal(each.mean, 2, signed=True)})" for each in classes[:NAMED_CLASSES])
