"""Predictions for clips that the model of `auto` has not seen, and the scores that follow from them."""

import math
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import cast

import numpy as np
import torch

from gblend.api.auto_checks import FOLDS, ClipChecks
from gblend.config import TrainConfig
from gblend.data.clip_index import ClipIndex
from gblend.data.folds import CLIPS_PER_CLUSTER, group_folds, join_sets, similar_clusters, strata_codes
from gblend.data.run_data import RunData
from gblend.data.split import label_values, strata
from gblend.data.stored_clip_dataset import StoredClipDataset
from gblend.holdout import Label
from gblend.networks.checkpoint import read_checkpoint
from gblend.results.model_score import (
    CLEAR_DIFFERENCE,
    Metric,
    ModelScore,
    ScoreWarning,
    Source,
    bootstrap_variance,
    interval,
)
from gblend.results.score_warnings import duplicate_warnings, prediction_warnings
from gblend.schemas import Task
from gblend.schemas.heads import FUSED
from gblend.schemas.run import CHECKPOINT_FILE, OUTPUTS_FILE
from gblend.scoring.combine_heads import log_probs_of
from gblend.scoring.compared_by import chosen_metric, measured_by
from gblend.scoring.guessing import guess
from gblend.scoring.head_outputs import HeadOutputs, load_outputs
from gblend.scoring.predictors import score
from gblend.training.feature_pass import mean_features
from gblend.workers.cross_validation import Fold, all_clips, predict_folds

ONE_SPLIT_CLIPS = 20_000
"""From this size on, only one fold is predicted. Its interval is then about as narrow as 0.01."""

MAX_MOVED = 0.02
"""Up to this fraction of the clips move to the folds of their near-duplicates, so that one pair does not change all
folds, and the score with them. More would unbalance the folds, which are then drawn anew."""

MIN_CLUSTERS = 2 * FOLDS
"""Fewer clusters give a score that says more about their draw than about the model."""


@dataclass(frozen=True, kw_only=True, slots=True)
class UnseenClips:
    """Clips with the predictions of models that were not trained on them."""

    index: ClipIndex
    outputs: dict[str, HeadOutputs]
    """By task key, with the one head ``fused``."""
    source: Source
    unlike: "UnseenClips | None" = None
    """The predictions if clusters of similar clips are held out together."""
    clusters: np.ndarray | None = None
    """A number for each clip, which those share that were held out together."""


def of_test_split(data: RunData, run: str) -> UnseenClips:
    """Return what a finished run has predicted for the test split."""
    outputs = {key: load_outputs(f"{run}/{OUTPUTS_FILE}", key, split="test")["test"] for key in data.tasks}
    return UnseenClips(index=cast(StoredClipDataset, data.splits["test"]).index, outputs=outputs, source="test")


def cross_validate(
    data: RunData,
    config: TrainConfig,
    *,
    path: str,
    run: str,
    train_run: Callable[[], object],
    out: str,
    on_val: bool,
    duplicates: np.ndarray,
) -> UnseenClips:
    """Predict every clip by a model of the other folds, with the temperature of ``run``.

    ``train_run`` finishes that run. It uses one core, so the folds are trained at the same time. With ``on_val``, the
    only fold is the split val, which the user has set apart. Otherwise, ``duplicates`` stay in one fold.
    """
    clips = all_clips(data)
    labels, is_large = strata(clips.index), len(clips) >= ONE_SPLIT_CLIPS
    groupings = [clips.index.groups.codes()]
    on_val = on_val and "val" in data.splits
    if not on_val and not has_groups(clips.index) and len(clips) >= MIN_CLUSTERS * CLIPS_PER_CLUSTER:
        groupings.append(similar_clusters(mean_features(clips), strata_codes(labels)))
    tasks, joined_groupings = [], [_with_duplicates(groups, duplicates, strata_codes(labels)) for groups in groupings]
    for given, joined in zip(groupings, joined_groupings, strict=True):
        groups, fold_of = assign_folds(labels, given, joined)
        masks = [fold_of == fold for fold in np.unique(fold_of)[: 1 if is_large else None]]
        if on_val:
            masks = [clips.index.clip_ids.is_in(cast(StoredClipDataset, data.splits["val"]).index.clip_ids)]
        tasks.append([Fold(data=path, config=config, is_held_out=mask, groups=groups, out=out) for mask in masks])
    predicted = iter(predict_folds([fold for folds in tasks for fold in folds], meanwhile=train_run))
    temperatures = read_checkpoint(f"{run}/{CHECKPOINT_FILE}")[f"heads.{FUSED}.temperature"]
    results = []
    for groups, folds in zip(joined_groupings, tasks, strict=True):
        rows = np.concatenate([np.flatnonzero(fold.is_held_out) for fold in folds])
        logits = torch.from_numpy(np.concatenate([next(predicted) for _ in folds]))[np.argsort(rows)]
        index = clips.index.take(np.sort(rows))
        by_task = zip(data.tasks, logits.split(list(data.classes.values()), dim=1), temperatures, strict=True)
        outputs = {key: _outputs(of_task / temperature, index, key, data) for key, of_task, temperature in by_task}
        source = "val" if on_val else "one split" if is_large else "cross-validation"
        results.append(UnseenClips(index=index, outputs=outputs, source=source, clusters=groups[np.sort(rows)]))
    return replace(results[0], unlike=results[1] if len(results) > 1 else None)


def assign_folds(
    labels: Sequence[int] | Sequence[Collection[Label]], given: np.ndarray, joined: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """Return the groups that were drawn, and the fold of every clip. ``joined`` are unions of the ``given`` groups.

    >>> labels, given = [0, 1] * 50, np.arange(100)
    >>> before = assign_folds(labels, given, given)[1]
    >>> copy = np.flatnonzero(before != before[0])[0]
    >>> after = assign_folds(labels, given, np.where(given == copy, 0, given))[1]
    >>> int((after != before).sum()), bool(after[copy] == after[0])
    (1, True)
    >>> np.bincount(assign_folds(labels, given, given // 4)[1]).tolist()
    [20, 20, 20, 20, 20]
    """
    _, firsts, sets = np.unique(joined, return_index=True, return_inverse=True)
    groups = given if (given[firsts[sets]] != given).mean() <= MAX_MOVED else joined
    return groups, group_folds(labels, groups, FOLDS, seed=0)[firsts[sets]]


def _with_duplicates(groups: np.ndarray, duplicates: np.ndarray, classes: np.ndarray) -> np.ndarray:
    """Join the groups of near-duplicates, unless they would have most of a class, which no other fold could learn."""
    joined = join_sets(groups, duplicates)
    (sets, labels), counts = np.unique([joined, classes], axis=1, return_counts=True)
    return np.where(np.isin(joined, sets[2 * counts > np.bincount(classes)[labels]]), groups, joined)


def has_groups(index: ClipIndex) -> bool:
    """Return whether most clips share their group, or have one that was named. By default, it is their path.

    A few copies of files do not say where the others come from.
    """
    codes = index.groups.codes()
    is_named = np.array([group != uri for group, uri in zip(index.groups, index.uris, strict=True)])
    return bool((is_named | (np.bincount(codes)[codes] > 1)).mean() > 0.5)


def model_scores(
    unseen: UnseenClips, config: TrainConfig, tasks: Mapping[str, Task], checks: ClipChecks
) -> tuple[ModelScore, ...]:
    """Return the score of every task that has labelled clips."""
    scores, by = [], chosen_metric(config.to_json())
    duplicates = _duplicate_warnings(unseen, checks)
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
        of_predictions = prediction_warnings(log_probs, labels, tasks[key].classes, value=value, guess=guessed)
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
            warnings=(*of_predictions, *checks.shortcuts.get(key, ()), *duplicates),
        )
        scores.append(result if unseen.unlike is None else _with_unlike(result, unseen.unlike, metric, variance, by))
    return tuple(scores)


def _duplicate_warnings(unseen: UnseenClips, checks: ClipChecks) -> list[ScoreWarning]:
    split = unseen.source if unseen.source in ("val", "test") else ""
    is_scored = checks.index.clip_ids.is_in(unseen.index.clip_ids)
    groups = checks.index.groups.codes()
    sides = is_scored if split else groups
    joined = _with_duplicates(groups, checks.duplicates, strata_codes(strata(checks.index)))
    are_joined = np.array_equal(joined, join_sets(groups, checks.duplicates))
    return [
        *duplicate_warnings(checks.duplicates, checks.index.clip_ids, sides=sides, split=split, are_joined=are_joined)
    ]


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


def _outputs(logits: torch.Tensor, index: ClipIndex, key: str, data: RunData) -> HeadOutputs:
    is_multi_label, labels = data.tasks[key].kind == "multi", label_values(index.labels[key], data.tasks[key])
    return HeadOutputs(
        heads=(FUSED,),
        log_probs=log_probs_of(logits, multilabel=is_multi_label).numpy()[None],
        counted=index.labels[key].is_valid().to_numpy(zero_copy_only=False)[None],
        labels=labels > 0 if is_multi_label else labels,
        positions=np.arange(len(index)),
    )
