"""Which clips an epoch has, and in which order: all of them once, or a draw by a weight for each clip.

The entropy alone decides the result. Weights never reach a measurement, so O and G are those of the unweighted clips.
"""

from collections.abc import Mapping

import numpy as np
import pyarrow as pa
from jaxtyping import Float, Int

from gblend.data.split import clips_and_classes
from gblend.schemas import Task

ClipWeights = Float[np.ndarray, " clips"]


def sample_epoch(count: int, *, entropy: tuple[int, ...], weights: ClipWeights | None = None) -> Int[np.ndarray, " _"]:
    """Return the positions of ``count`` clips in random order. With ``weights``, they are drawn with replacement.

    The draw is systematic: a clip that is expected 2.3 times comes two or three times. Independent draws would leave
    out a third of the clips of every epoch, even with equal weights.

    >>> np.bincount(sample_epoch(4, entropy=(0,), weights=np.array([2.0, 1.0, 0.0, 1.0]))).tolist()
    [2, 1, 0, 1]
    """
    rng = np.random.default_rng(entropy)
    if weights is None:
        return rng.permutation(count)
    order = rng.permutation(len(weights))
    order = order[weights[order] > 0]
    ends = np.cumsum(weights[order], dtype=np.float64)
    points = (rng.random() + np.arange(count)) * (ends[-1] / count)
    return rng.permutation(order[np.searchsorted(ends[:-1], points, side="right")])


def balanced_weights(labels: Mapping[str, pa.Array], tasks: Mapping[str, Task]) -> ClipWeights:
    """Return weights with which every class is drawn about equally often; exactly so with one label per clip.

    A clip weighs the sum of 1 / clips of the class over its classes (Gong, Chung, Glass: PSLA, 2021). Clips that have
    none of the classes count as one more class. Every task has the same total weight.

    >>> task = Task(name="event", kind="multi", classes=("music", "owl"))
    >>> balanced_weights({"": pa.array([[0], [0], [0], [0, 1]])}, {"": task}).tolist()
    [0.125, 0.125, 0.125, 0.625]
    """
    total = np.zeros(len(next(iter(labels.values()))))
    for key, column in labels.items():
        clips, classes = clips_and_classes(column)
        is_empty = column.is_valid().to_numpy(zero_copy_only=False) & (np.bincount(clips, minlength=len(total)) == 0)
        empty = np.flatnonzero(is_empty)
        clips, classes = np.append(clips, empty), np.append(classes, np.full(len(empty), len(tasks[key].classes)))
        weights = np.bincount(clips, weights=1 / np.bincount(classes)[classes], minlength=len(total))
        total += weights / np.count_nonzero(np.bincount(classes))
    return total


def class_frequencies(labels: pa.Array, task: Task, weights: ClipWeights | None) -> Float[np.ndarray, " classes"]:
    """Return the fraction of the drawn, labelled clips that has each class. It is never 0 or 1 (Laplace's rule).

    >>> task = Task(name="event", kind="multi", classes=("music", "owl"))
    >>> class_frequencies(pa.array([[0], [0], None]), task, None).tolist()
    [0.75, 0.25]
    """
    draws = np.ones(len(labels)) if weights is None else weights / weights.mean()
    clips, classes = clips_and_classes(labels)
    labelled = draws[labels.is_valid().to_numpy(zero_copy_only=False)].sum()
    return (np.bincount(classes, weights=draws[clips], minlength=len(task.classes)) + 1) / (labelled + 2)
