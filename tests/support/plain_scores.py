"""Compare reported scores with those of scikit-learn."""

import math
import warnings
from collections.abc import Callable, Sequence

import numpy as np
import pytest
import sklearn
from scipy.stats import norm
from sklearn import metrics

TOLERANCE = 1e-4
"""Of a probability. Logits of up to 10 are sums of about 100 terms in float32, whose order depends on the processor and
on the size of the batch."""

Task = tuple[np.ndarray, np.ndarray]
"""Probabilities (clips, classes), and the class of each clip or a mask of its classes."""


def _mean_over_classes(score: Callable, probabilities: np.ndarray, truth: np.ndarray, classes: np.ndarray) -> float:
    return np.mean([score(truth[:, at], probabilities[:, at]) for at in np.flatnonzero(classes)] or math.nan)


def _mean_auc(probabilities: np.ndarray, truth: np.ndarray) -> float:
    return _mean_over_classes(metrics.roc_auc_score, probabilities, truth, truth.any(axis=0) & ~truth.all(axis=0))


METRICS: dict[str, Callable[[np.ndarray, np.ndarray], float]] = {
    "accuracy": lambda p, truth: np.mean(p.argmax(axis=1) == truth),
    "top5": lambda p, truth: np.mean((np.argsort(-p)[:, :5] == truth[:, None]).any(axis=1)),
    "balanced_accuracy": lambda p, truth: metrics.balanced_accuracy_score(truth, p.argmax(axis=1)),
    "f1": lambda p, truth: metrics.f1_score(truth, p.argmax(axis=1), average="macro"),
    "mAP": lambda p, truth: _mean_over_classes(metrics.average_precision_score, p, truth, truth.any(axis=0)),
    "mAUC": _mean_auc,
    "d_prime": lambda p, truth: math.sqrt(2) * norm.ppf(_mean_auc(p, truth)),
    "LRAP": lambda p, truth: metrics.label_ranking_average_precision_score(truth, p),
}


def metric_of(name: str, task: Task, *, favor: float) -> float:
    """Return a metric after adding ``favor`` to the right classes and taking it from the others, which decides ties."""
    probabilities, truth = task
    is_right = truth if truth.ndim == 2 else np.arange(probabilities.shape[1]) == truth[:, None]
    with warnings.catch_warnings(), sklearn.config_context(skip_parameter_validation=True):
        warnings.simplefilter("ignore", UserWarning)  # Of classes that are predicted, and that no clip has.
        return float(METRICS[name](probabilities + np.where(is_right, favor, -favor), truth))


def loss_of(task: Task) -> float:
    probabilities, truth = task
    if truth.ndim == 2:
        return -np.log(np.where(truth, probabilities, 1 - probabilities)).mean()
    return -np.log(probabilities[np.arange(len(truth)), truth]).mean()


def assert_metric(reported: float, name: str, compute: Callable[[float], float]) -> None:
    """Nearly equal probabilities may be in either order, so a metric lies between the values for both."""
    if reported != pytest.approx(highest := compute(TOLERANCE), nan_ok=True):
        assert compute(-TOLERANCE) - 1e-6 <= reported <= highest + 1e-6, name


def assert_score(score: dict, task: Task) -> None:
    """``score`` is a score in one of the JSON files of a run."""
    assert score["count"] == len(task[1])
    if not score["count"]:
        return
    assert score["loss_nats"] == pytest.approx(loss_of(task), rel=1e-3, abs=TOLERANCE)
    for name, value in score["metrics"].items():
        if value is None and name == "d_prime":  # JSON has no infinity.
            assert score["metrics"]["mAUC"] in (0.0, 1.0, None)
        else:
            reported = math.nan if value is None else value
            assert_metric(reported, name, lambda favor, name=name: metric_of(name, task, favor=favor))


def assert_mean_of_tasks(score: dict, tasks: Sequence[Task]) -> None:
    """Check the score of several tasks of which one is multi-label."""
    assert score["count"] == sum(len(truth) for _, truth in tasks)
    if not score["count"]:
        return
    if not all(len(truth) for _, truth in tasks):  # No trained head predicts one of the tasks.
        assert (score["loss_nats"], score["metrics"]["mean"]) == (None, None)
        return
    assert score["loss_nats"] == pytest.approx(sum(map(loss_of, tasks)), rel=1e-3, abs=TOLERANCE)

    def mean(favor: float) -> float:
        return np.mean([metric_of("mAP" if task[1].ndim == 2 else "accuracy", task, favor=favor) for task in tasks])

    assert_metric(score["metrics"]["mean"], "mean", mean)
