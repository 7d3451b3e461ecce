"""Metrics of a head, by the kind of its task. Methods are compared by the first metric.

- Single-label task: accuracy (top-1), top5 if there are six or more classes, balanced accuracy and macro F1.
  ``measure_by`` may choose one of the last two as the first metric.
- Multi-label task: mAP, mAUC, d_prime and LRAP. Estimates of O and G use LRAP, because only LRAP has a value per clip.
  mAP belongs to a set of clips, so it has no paired differences, no standard error, and no resampling by clip.
- Several tasks together: accuracy, the share of clips with correct predictions in all tasks, and top5 by the product of
  the tasks' probabilities. If one of the tasks is multi-label, or no clip has labels for all tasks: mean, the mean of
  the tasks' first metrics.
"""

from collections.abc import Sequence

import numpy as np
from jaxtyping import Bool, Float, Int

from gblend.scoring.metrics import (
    MultiLabelScore,
    class_averages,
    joint_top_k_right,
    score_multi_label,
    top_k_right,
)

ACCURACY, TOP5, MEAN_OF_TASKS = "accuracy", "top5", "mean"
BALANCED_ACCURACY, F1 = "balanced_accuracy", "f1"

CLASSES_FOR_TOP5 = 6
"""Smallest number of classes for top-5 accuracy. With fewer classes, nearly every prediction would be correct."""

METRIC_TEXTS = {
    TOP5: "top-5 accuracy",
    BALANCED_ACCURACY: "balanced accuracy",
    F1: "F1 (macro)",
    "d_prime": "d'",
    MEAN_OF_TASKS: "mean metric",
}
"""Metrics with another name in texts and tables."""


def metric_text(name: str) -> str:
    """Return the name of a metric for texts and tables.

    >>> metric_text("mAP"), metric_text("top5")
    ('mAP', 'top-5 accuracy')
    """
    return METRIC_TEXTS.get(name, name)


def metrics_of(
    log_probs: Float[np.ndarray, "clips classes"],
    labels: Int[np.ndarray, " clips"] | Bool[np.ndarray, "clips classes"],
) -> dict[str, float]:
    """Return all metrics of one head by name. Without clips, they are NaN.

    >>> metrics_of(np.log([[0.5, 0.5], [0.75, 0.25]]), np.array([0, 1]))
    {'accuracy': 0.5, 'balanced_accuracy': 0.5, 'f1': 0.333...}
    """
    if labels.ndim == 2:
        return multi_label_metrics(score_multi_label(log_probs, labels))
    averages = class_averages(log_probs, labels) if labels.size else (float("nan"), float("nan"))
    return {**joint_metrics([log_probs], [labels]), **dict(zip((BALANCED_ACCURACY, F1), averages, strict=True))}


def multi_label_metrics(score: MultiLabelScore) -> dict[str, float]:
    """Return the reported metrics of a multi-label task by name."""
    return {
        "mAP": score.mean_average_precision,
        "mAUC": score.mean_auc,
        "d_prime": score.d_prime,
        "LRAP": score.label_ranking,
    }


def joint_metrics(
    log_probs: Sequence[Float[np.ndarray, "clips _"]], labels: Sequence[Int[np.ndarray, " clips"]]
) -> dict[str, float]:
    """Return the top-k metrics of single-label tasks together, over clips with labels for all of them.

    >>> verb, noun = np.log([[0.6, 0.4], [0.6, 0.4]]), np.log([[0.3, 0.5, 0.2], [0.3, 0.5, 0.2]])
    >>> joint_metrics([verb, noun], [np.array([0, 1]), np.array([1, 1])])
    {'accuracy': 0.5, 'top5': 1.0}
    """
    k_by_metric = {ACCURACY: 1, TOP5: 5}
    if np.prod([values.shape[1] for values in log_probs]) < CLASSES_FOR_TOP5:
        del k_by_metric[TOP5]
    if labels[0].size == 0:
        return dict.fromkeys(k_by_metric, float("nan"))
    if len(labels) == 1:
        return {name: float(top_k_right(log_probs[0], labels[0], k=k).mean()) for name, k in k_by_metric.items()}
    return {name: float(joint_top_k_right(log_probs, labels, k=k).mean()) for name, k in k_by_metric.items()}
