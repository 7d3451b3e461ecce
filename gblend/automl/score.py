"""The scores of a model on clips that it has not seen, with their intervals and warnings."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import replace

import numpy as np

from gblend.automl.clip_checks import ClipChecks
from gblend.automl.folds import UnseenClips, has_groups, with_duplicates
from gblend.config import TrainConfig
from gblend.data.folds import join_sets, strata_codes
from gblend.data.split import strata
from gblend.results.model_score import CLEAR_DIFFERENCE, Metric, ModelScore, ScoreWarning, bootstrap_variance, interval
from gblend.results.score_warnings import (
    class_masks,
    duplicate_warnings,
    one_group_warning,
    prediction_warnings,
    similar_warnings,
)
from gblend.schemas import Task
from gblend.scoring.compared_by import chosen_metric, measured_by
from gblend.scoring.guessing import guess
from gblend.scoring.head_outputs import HeadOutputs
from gblend.scoring.predictors import score
from gblend.scoring.unscored_classes import unscored_class_notes


def model_scores(unseen: UnseenClips, config: TrainConfig, tasks: Mapping[str, Task]) -> tuple[ModelScore, ...]:
    """Return the score of every task that has labelled clips."""
    scores, by = [], chosen_metric(config.to_json())
    named = unseen.index.groups.codes()
    independent = named if unseen.clusters is None else join_sets(named, unseen.clusters)
    for key, outputs in unseen.outputs.items():
        if not (counted := outputs.counted[0]).any():
            continue
        metric, groups = _metric(outputs, by), independent[counted]
        value, count = metric(np.arange(len(groups))), len(np.unique(groups))
        variance = bootstrap_variance(metric, groups)
        low, high = interval(value, variance, clips=len(groups), groups=count)
        name = measured_by(score(outputs.log_probs[0], outputs.labels, counted), by).metric
        log_probs, labels = outputs.log_probs[0][counted], outputs.labels[counted]
        guessed = guess([labels], name)
        classes, unscored = tasks[key].classes, unseen.one_group.get(key, [])
        warnings = [*prediction_warnings(log_probs, labels, classes, value=value, guess=guessed, unscored=unscored)]
        has_clip = class_masks(labels, len(classes)).sum(axis=0) > 0
        if set(np.flatnonzero(~has_clip)) - {*unscored}:  # The next warning explains these.
            notes = unscored_class_notes(tasks[key], has_clip, metric=name, split="scored")
            warnings += [ScoreWarning(kind="unscored-classes", text=note) for note in notes]
        if unscored:
            are_left_out = not has_clip[unscored].any()
            warnings.append(one_group_warning([classes[at] for at in unscored], are_left_out=are_left_out))
        result = ModelScore(
            task=key,
            metric=name,
            value=value,
            low=low,
            high=high,
            clips=len(groups),
            groups=len(np.unique(named[counted])) if has_groups(unseen.index) else None,
            source=unseen.source,
            guessing=guessed.score,
            warnings=tuple(warnings),
        )
        scores.append(result if unseen.unlike is None else _with_unlike(result, unseen.unlike, metric, variance, by))
    return tuple(scores)


def with_checks(
    scores: tuple[ModelScore, ...], unseen: UnseenClips, checks: ClipChecks, *, of_splits: Sequence[str] = ()
) -> list[ModelScore]:
    """Add the warnings of shortcuts, near-duplicates and the dataset's splits."""
    split = unseen.source if unseen.source in ("val", "test") else ""
    is_scored = checks.index.clip_ids.is_in(unseen.index.clip_ids)
    groups = checks.index.groups.codes()
    sides = is_scored if split else groups
    joined = with_duplicates(groups, checks.duplicates, strata_codes(strata(checks.index)))
    are_joined = np.array_equal(joined, join_sets(groups, checks.duplicates))
    names = checks.index.clip_ids
    found = [*duplicate_warnings(checks.duplicates, names, sides=sides, split=split, are_joined=are_joined)]
    if checks.similar is not None:
        found += similar_warnings(checks.similar, names, sides=is_scored if split else joined, split=split)
    found += [ScoreWarning(kind="splits", text=text) for text in of_splits]
    return [replace(each, warnings=(*each.warnings, *checks.shortcuts.get(each.task, ()), *found)) for each in scores]


def _with_unlike(first: ModelScore, unlike: UnseenClips, metric: Metric, variance: float, by: str) -> ModelScore:
    """Add the score on unlike clips. Both scores have the same clips, and so are paired, unless there is one split."""
    assert unlike.clusters is not None
    outputs = unlike.outputs[first.task]
    second, clusters = _metric(outputs, by), unlike.clusters[outputs.counted[0]]
    if first.source == "cross-validation":
        variance = bootstrap_variance(lambda rows: metric(rows) - second(rows), clusters)
    else:
        variance += bootstrap_variance(second, clusters)
    value = second(np.arange(len(clusters)))
    is_worse = first.value - value > max(CLEAR_DIFFERENCE, 2 * math.sqrt(variance))
    return replace(first, unlike=value, is_unlike_worse=is_worse)


def _metric(outputs: HeadOutputs, by: str) -> Metric:
    log_probs, labels = outputs.log_probs[0][outputs.counted[0]], outputs.labels[outputs.counted[0]]
    return lambda rows: measured_by(score(log_probs[rows], labels[rows], np.ones(len(rows), dtype=bool)), by).value
