"""Which classes the scores of finished runs cover, if their metric is a mean over classes.

The metric can be chosen after the training (``measure_by``), so this follows from the stored predictions.
"""

from collections.abc import Sequence

import numpy as np

from gblend.results.score_warnings import class_masks
from gblend.runs.finished_runs import FinishedRun, load_predictions
from gblend.runs.trained_network import stored_inputs
from gblend.schemas import Task
from gblend.schemas.heads import heads_by_task
from gblend.scoring.unscored_classes import MEANS_OVER_CLASSES, shown_mean, unscored_class_notes


def class_coverage_notes(runs: Sequence[FinishedRun], *, shows_all_metrics: bool = False) -> list[str]:
    """Return a note for each split and task of which some classes have no scored clip, in any fold.

    Accuracy needs none, unless the caller ``shows_all_metrics`` beside it.
    """
    if not runs:
        return []
    first = runs[0]
    metrics = {
        (split, key): metric
        for split in first.result.scores
        for key in heads_by_task(first.result.heads)
        if (score := first.result.primary_score(split, key))
        and (metric := shown_mean(score.metric) if shows_all_metrics else score.metric) in MEANS_OVER_CLASSES
    }
    if not (metrics and first.directory) or (inputs := stored_inputs(first.directory)) is None:
        return []
    folds = [*{run.result.fold: run for run in reversed(runs)}.values()]  # The runs of a fold have the same clips.
    notes = []
    for (split, key), metric in metrics.items():
        task = inputs.by_key[key]
        has_clip = np.any([_scored_classes(run, task, split=split, key=key) for run in folds], axis=0)
        notes += unscored_class_notes(task, has_clip, metric=metric, split=split)
    return notes


def _scored_classes(run: FinishedRun, task: Task, *, split: str, key: str) -> np.ndarray:
    """Return which classes have a scored clip. None has if the predictions are gone, or are of other classes."""
    predictions = load_predictions(run, split=split, task=key)
    if predictions is None or predictions.log_probs.shape[1] != len(task.classes):
        return np.zeros(len(task.classes), bool)
    return class_masks(predictions.labels[predictions.has_prediction], len(task.classes)).sum(axis=0) > 0
