"""The note on a mean over classes that covers only some of them, as the mAP on a part of AudioSet does."""

import numpy as np
from jaxtyping import Bool

from gblend.errors import shorten
from gblend.schemas import Task
from gblend.scoring.head_metrics import ACCURACY, BALANCED_ACCURACY, F1, metric_text

MEANS_OVER_CLASSES = ("mAP", BALANCED_ACCURACY, F1)


def shown_mean(metric: str) -> str:
    """Return the mean over classes that a table of all metrics shows for a task that is compared by ``metric``."""
    return BALANCED_ACCURACY if metric == ACCURACY else metric


def unscored_class_notes(task: Task, has_clip: Bool[np.ndarray, " classes"], *, metric: str, split: str) -> list[str]:
    """Return a note if the metric is a mean over classes, and some classes have no scored clip, but not all.

    >>> task = Task(name="event", kind="multi", classes=("dog", "owl"))
    >>> unscored_class_notes(task, np.array([True, False]), metric="mAP", split="test")
    ['The mAP of event covers only 1 of its 2 classes, because no test clip has the others: owl.']
    """
    if metric not in MEANS_OVER_CLASSES or has_clip.all() or not has_clip.any():
        return []
    absent = [task.classes[at] for at in np.flatnonzero(~has_clip)]
    if metric == F1:
        return [
            f"The F1 of {task.name} covers only {has_clip.sum()} of its {len(has_clip)} classes with {split} clips. "
            f"Each of the others counts as 0 if it is predicted, and is otherwise left out: {shorten(absent)}."
        ]
    return [
        f"The {metric_text(metric)} of {task.name} covers only {has_clip.sum()} of its {len(has_clip)} classes, "
        f"because no {split} clip has the others: {shorten(absent)}."
    ]
