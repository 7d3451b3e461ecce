"""Confusion matrix of the recommended method: which classes it predicts for the clips of each class.

It is computed from the predictions that finished runs have stored, added up over seeds. The method was chosen on the
validation split, not on the split that is shown. If there are many classes, only those with the largest confusions are
shown, and the others share one column.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import numpy as np
from jaxtyping import Bool, Float, Int
from matplotlib.collections import PatchCollection
from matplotlib.colors import to_rgba
from matplotlib.patches import Rectangle

from gblend.report.page import INK, MUTED, PAPER, WRONG, Figure, panel
from gblend.results.stored_predictions import predictions_behind
from gblend.results.table import ComparisonTable
from gblend.results.text_format import capitalize, decimal, method_with_predictor, verb_form
from gblend.runs.finished_runs import FinishedRun

MOST_CLASSES = 20
"""At most this many classes are shown."""

NAMED_CONFUSIONS = 3
"""The caption names up to this many confusions."""

CELL_PX = 26
"""Side of a cell."""

CLASSES_WITH_NUMBERS = 12
"""With more classes than this, the cells have no numbers."""

MIN_WIDTH_PX = 300
"""A narrower panel would have no room for its title."""

OTHER_CLASSES = "others"
"""Label of the column for all classes that are not shown."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Confusion:
    """Confusion matrix of one method."""

    method: str
    predictor: str
    """Head or predictor that reads its models."""
    split: str
    seeds: tuple[int, ...]
    """Seeds of the runs that were added up."""
    names: tuple[str, ...]
    counts: Int[np.ndarray, "classes classes"]
    """Number of clips by true class (row) and predicted class (column)."""
    task: str = ""
    """Name of the task. Empty if there is only one."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Mistake:
    """Clips of one class for which another class was predicted."""

    true_class: int
    predicted_class: int
    clips: int
    class_clips: int
    """Number of all clips of the true class."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ShownClasses:
    """The part of a confusion matrix that is shown."""

    classes: tuple[int, ...]
    """Indices of the classes, for rows and columns."""
    shares: Float[np.ndarray, "rows columns"]
    """Share of the clips of each row's class. NaN for a class without clips. If classes are left out, a last column has
    the share of clips for which one of them was predicted."""


def load_confusion(
    runs: Sequence[FinishedRun],
    table: ComparisonTable,
    class_names: Sequence[str] | None,
    *,
    method: str | None,
    evaluations: Mapping[tuple[str, str], str] | None = None,
) -> Confusion | None:
    """Compute the confusion matrix of a method. None for a multi-label task, or if no predictions were stored.

    ``class_names`` are in the order of the labels. Without them, classes are numbered. ``evaluations`` are those
    behind the table.
    """
    row = None if method is None else table.row(method)
    runs = [run for run in runs if run.result.method == method]
    counts = None
    for run in runs:
        predictions = predictions_behind(table, run, evaluations)
        if predictions is None or predictions.labels.ndim == 2:
            return None
        of_run = count_pairs(predictions.log_probs, predictions.labels, predictions.has_prediction)
        counts = of_run if counts is None else counts + of_run
    if counts is None or row is None or not table.scores(row) or counts.sum() == 0:
        return None
    return Confusion(
        method=row.method,
        predictor=row.primary,
        split=table.split,
        seeds=tuple(sorted(run.result.seed for run in runs)),
        names=tuple(class_names or (f"class {label}" for label in range(len(counts)))),
        counts=counts,
        task=table.task,
    )


def count_pairs(
    log_probs: Float[np.ndarray, "clips classes"],
    labels: Int[np.ndarray, " clips"],
    has_prediction: Bool[np.ndarray, " clips"],
) -> Int[np.ndarray, "classes classes"]:
    """Count the predicted clips by true class (row) and most probable class (column).

    >>> log_probs = np.log([[0.9, 0.1], [0.2, 0.8], [0.6, 0.4]])
    >>> count_pairs(log_probs, np.array([0, 0, 1]), np.array([True, True, True])).tolist()
    [[1, 1], [1, 0]]
    """
    classes = log_probs.shape[1]
    pairs = labels[has_prediction] * classes + log_probs[has_prediction].argmax(axis=1)
    return np.bincount(pairs, minlength=classes * classes).reshape(classes, classes)


def mistakes(counts: Int[np.ndarray, "classes classes"]) -> list[Mistake]:
    """List all confusions: those with the most clips first, and of these the largest share of a class first.

    >>> confusions = mistakes(np.array([[5, 1, 2], [0, 4, 0], [1, 0, 1]]))
    >>> [(m.true_class, m.predicted_class, m.clips, m.class_clips) for m in confusions]
    [(0, 2, 2, 8), (2, 0, 1, 2), (0, 1, 1, 8)]
    """
    class_clips = counts.sum(axis=1)
    unsorted = [
        Mistake(
            true_class=true,
            predicted_class=predicted,
            clips=int(counts[true, predicted]),
            class_clips=int(class_clips[true]),
        )
        for true, predicted in np.argwhere(counts).tolist()
        if true != predicted
    ]
    return sorted(unsorted, key=lambda m: (-m.clips, m.class_clips, m.true_class, m.predicted_class))


def shown_classes(counts: Int[np.ndarray, "classes classes"], *, most: int = MOST_CLASSES) -> ShownClasses:
    """Choose all classes that occur or, if they are more than ``most``, those with the largest confusions.

    >>> shown = shown_classes(np.array([[5, 1, 2], [0, 4, 0], [1, 0, 1]]), most=2)
    >>> shown.classes, shown.shares.tolist()
    ((0, 2), [[0.625, 0.25, 0.125], [0.5, 0.5, 0.0]])
    """
    occurring = np.flatnonzero(counts.sum(axis=0) + counts.sum(axis=1)).tolist()
    chosen = set(occurring)
    if len(occurring) > most:
        chosen = set()
        for mistake in mistakes(counts):
            if len(chosen | {mistake.true_class, mistake.predicted_class}) <= most:
                chosen |= {mistake.true_class, mistake.predicted_class}
    classes = sorted(chosen)
    rows = counts[classes]
    columns = rows[:, classes]
    if len(occurring) > most:
        columns = np.column_stack([columns, rows.sum(axis=1) - columns.sum(axis=1)])
    with np.errstate(invalid="ignore"):
        shares = columns / rows.sum(axis=1, keepdims=True)
    return ShownClasses(classes=tuple(classes), shares=shares)


def confusion_figure(confusion: Confusion | None, *, name: str = "confusion") -> Figure:
    """Draw a cell per pair of classes, as dark as its share of the row: gray for right predictions, red for wrong ones.

    With several tasks, each needs a ``name`` of its own.
    """
    if confusion is None:
        return Figure(missing="No predictions were stored, or the task is multi-label and has no confusion matrix.")
    shown = shown_classes(confusion.counts)
    if not shown.classes:
        return Figure(missing=f"{confusion.method} confuses no classes, and there are too many to show all.")
    rows, columns = shown.shares.shape
    names = [confusion.names[label] for label in shown.classes]
    longest_name_px = 7 * max(map(len, names))
    title = f"{confusion.method}, by {confusion.predictor}" + (f", {confusion.task}" if confusion.task else "")
    width_px = max(MIN_WIDTH_PX, CELL_PX * columns + longest_name_px + 50)
    size_px = (width_px, CELL_PX * rows + longest_name_px + 70)
    with panel(name, f"{title}: confusion matrix of {confusion.split} clips", heads=(), size_px=size_px) as drawn:
        axes = drawn.axes
        cells, colours = [], []
        for row, of_row in enumerate(shown.shares):
            for column, share in enumerate(of_row):
                if not share > 0:
                    continue
                cells.append(Rectangle((column - 0.5, row - 0.5), 1, 1))
                colours.append(to_rgba(INK if row == column else WRONG, 0.12 + 0.88 * share))
                if rows <= CLASSES_WITH_NUMBERS and share >= 0.005:  # A smaller share would read 0.00.
                    ink = PAPER if share > 0.45 else INK
                    axes.annotate(decimal(share, 2), (column, row), color=ink, ha="center", va="center", fontsize=9)
        axes.add_collection(PatchCollection(cells, facecolors=colours, edgecolors="none"))
        for line in range(rows + 1):
            axes.axhline(line - 0.5, color=PAPER, linewidth=1.5)
        for line in range(columns + 1):
            axes.axvline(line - 0.5, color=PAPER, linewidth=1.5)
        rotation = 0 if longest_name_px < CELL_PX else 90
        others = [OTHER_CLASSES] if columns > rows else []
        axes.set_xticks(range(columns), [*names, *others], color=INK, rotation=rotation)
        axes.set_yticks(range(rows), names, color=INK)
        axes.set(xlim=(-0.5, columns - 0.5), ylim=(rows - 0.5, -0.5), aspect="equal")
        axes.set(xlabel="predicted class", ylabel="true class", title=title)
        axes.grid(visible=False)
        axes.spines[["left", "bottom"]].set_color(MUTED)
    classes = int((confusion.counts.sum(axis=1) > 0).sum())
    note = f"Of {classes} classes, the {rows} with the largest confusions are shown." if columns > rows else ""
    return Figure(panels=(drawn.svg,), note=note, caption=_caption(confusion), task=confusion.task)


def _caption(confusion: Confusion) -> str:
    clips, right = int(confusion.counts.sum()), int(confusion.counts.trace())
    seeds = f", counted over {len(confusion.seeds)} runs" if len(confusion.seeds) > 1 else ""
    text = (
        "Each row has the clips of one class. A cell is the share of them for which a class was predicted: gray if it "
        f"is right, red if it is wrong. {capitalize(method_with_predictor(confusion.method, confusion.predictor))} "
        f"{verb_form(confusion.method, 'is', 'are')} wrong for {clips - right} of {clips} {confusion.split} "
        f"clips{seeds}."
    )
    all_mistakes = mistakes(confusion.counts)
    if not all_mistakes:
        return text
    largest = all_mistakes[:NAMED_CONFUSIONS]
    named = [
        f"{confusion.names[mistake.true_class]} predicted as {confusion.names[mistake.predicted_class]} "
        f"({mistake.clips} of {mistake.class_clips}, {decimal(mistake.clips / mistake.class_clips, 2)})"
        for mistake in largest
    ]
    share = sum(mistake.clips for mistake in largest) / (clips - right)
    text += f" Most frequent confusions: {', '.join(named)}"
    return f"{text}; together {decimal(share, 2)} of all mistakes." if len(all_mistakes) > len(largest) else f"{text}."
