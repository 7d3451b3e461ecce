"""Computes the comparison table of a set of finished runs (`gblend.results.table`).

A model with several heads has several scores. Methods are chosen by the *primary* one: that of the only head, of the
fused head (as in the paper), or of the predictor that ``predict_by`` names. Their differences are those of the fused
or only head, because naive training has no other. Val chooses the controls, so that luck on test cannot favor them.
"""

import math
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from operator import attrgetter
from typing import Literal

from gblend.errors import InputError
from gblend.methods import method_of_row, method_order, modality_of_row
from gblend.methods.names import base_name
from gblend.results.differences import Difference, Differences, Scoring, plain_predictor, scores_by
from gblend.results.noise import Spread, spread
from gblend.results.paired_interval import ROUNDING
from gblend.results.table import BASELINES, BEST_SINGLE, NAIVE, ComparisonTable, MethodRow
from gblend.results.text_format import head_order
from gblend.results.trained_scores import (
    Exposure,
    compared_split,
    exposure_of,
    has_doubtful_val,
    without_trained_scores,
)
from gblend.results.training_summary import TrainingSummary, summarize_training
from gblend.runs.finished_runs import FinishedRun
from gblend.runs.upgrades import metric_of, with_same_metric
from gblend.schemas.heads import FUSED, branches_of, head_name, select_task, task_names
from gblend.schemas.run import STACK, HeadScore, RunResult

MIN_PREDICTED_FRACTION = 0.9
"""A model that predicts fewer of the val clips, for lack of its modality, cannot replace one that predicts all."""

Scores = dict[Scoring, HeadScore]
"""The scores of the runs of one method."""

Subtract = Callable[[Scores, Scores], Difference | None]

_primary = attrgetter("primary")


def comparison_tables(
    results: Sequence[RunResult],
    *,
    finished: Sequence[FinishedRun] = (),
    differences: Differences | None = None,
    search_baselines: Sequence[str] = (),
    split: Literal["test", "val"] | None = None,
) -> tuple[ComparisonTable, ...]:
    """Compute the main table, and with several tasks one table for each task after it."""
    return tuple(
        comparison_table(
            results, task, finished=finished, differences=differences, search_baselines=search_baselines, split=split
        )
        for task in ("", *_task_names(results))
    )


def comparison_table(
    results: Sequence[RunResult],
    task: str = "",
    *,
    finished: Sequence[FinishedRun] = (),
    differences: Differences | None = None,
    search_baselines: Sequence[str] = (),
    split: Literal["test", "val"] | None = None,
) -> ComparisonTable:
    """Compute the table of one task, or with an empty ``task`` of the only task or of all tasks together.

    ``finished`` has the settings and histories of the same runs, and ``differences`` reads their predictions.
    ``search_baselines`` are the further baselines of a search, whose differences are those of its primary predictor.
    Scores on trained clips are left out. Without ``split``, the table is on test if it can be.
    """
    if not results:
        raise InputError("no run to compare; give at least one finished run")
    predictors = sorted({result.predict_by for result in results if len(branches_of(result.heads)) > 1})
    if len(predictors) > 1:
        raise InputError(
            f"the runs are scored by different predictors ({', '.join(predictors)}); choose one with --predict-by"
        )
    tasks = _task_names(results)
    split = split or compared_split(results)
    with_trained = with_same_metric([with_scores_of(task, result) for result in results])
    results = usable_scores_of(task, results)
    metric = metric_of([*results, *with_trained], split)
    runs = _by_method(results)
    between = (differences or Differences()).between
    predictor = _primary if search_baselines else plain_predictor
    compared = {name: scores_by(predictor, own, split=split, task=task) for name, own in runs.items()}
    on_val = {name: scores_by(_primary, own, split="val", task=task) for name, own in runs.items()}
    controls = _choose_controls(on_val if any(on_val.values()) else compared, between)
    controls |= {name: name for name in search_baselines if name in runs}
    exposures = {name: _exposure([run for run in with_trained if run.method == name], task) for name in runs}
    candidates = _candidates({name: own for name, own in on_val.items() if not has_doubtful_val(exposures[name])})
    best = _best(candidates, between)
    finished = finished or [FinishedRun(name="", config={}, result=run, history=(), estimates=()) for run in results]
    training = summarize_training(finished, naive=controls.get(NAIVE), task=task, metric=metric)
    rows = []
    for method, own in runs.items():
        others = {name: control for name, control in controls.items() if control != method}
        gains = {name: between(compared[method], compared[control]) for name, control in others.items()}
        gap = between(on_val[method], on_val[best]) if best and method in candidates.keys() - {best} else None
        row = _method_row(own, split=split, gains=gains, val_difference=gap, training=training[method])
        if BEST_SINGLE in controls and method in candidates and not modality_of_row(method):
            primary = scores_by(_primary, own, split=split, task=task)
            row = replace(row, gain_over_unimodal=between(primary, compared[controls[BEST_SINGLE]]))
        rows.append(replace(row, exposure=exposures[method]))
    return ComparisonTable(
        task=task,
        tasks=tasks,
        metric=metric,
        split=split,
        heads=head_order({*branches_of(h for r in results for h in r.heads), *(r.primary for r in results)}),
        controls=controls,
        best_on_val=best,
        heldout_clips=min(run.heldout_clips for run in results),
        clips=_scored_clips(results, split),
        min_seeds=min(len(row.seeds) for row in rows),
        rows=tuple(rows),
        folds=len({result.fold for result in results if result.fold}),
    )


def _method_row(
    of_method: Sequence[RunResult],
    *,
    split: str,
    gains: Mapping[str, Difference | None],
    val_difference: Difference | None,
    training: TrainingSummary,
) -> MethodRow:
    primaries = [run.primary for run in of_method]
    primary = FUSED if FUSED in primaries else primaries[0]
    on_folds = [run for run in of_method if run.fold and _primary_score(run, split) is not None]
    return MethodRow(
        method=of_method[0].method,
        seeds=tuple(run.seed for run in of_method),
        primary=primary,
        test=_scores_by_head(of_method, "test", primary),
        val=_scores_by_head(of_method, "val", primary),
        others=_other_metrics(of_method, split),
        val_others=_other_metrics(of_method, "val"),
        differences={name: gain for name, gain in gains.items() if gain is not None},
        val_difference=val_difference,
        plain_score=_mean(scores_by(plain_predictor, of_method, split=split)),
        plain_val_score=_mean(scores_by(plain_predictor, of_method, split="val")),
        training=training,
        branch_epochs=spread(run.branch_epochs for run in of_method).mean,
        borrowed_epochs=spread(run.borrowed_epochs for run in of_method).mean,
        seconds=spread(run.seconds for run in of_method).mean,
        clips={
            name: min((_clips(run, name) for run in of_method if _primary_score(run, name) is not None), default=0)
            for name in ("val", "test")
        },
        fold_clips=_distinct_clips((run.fold, _clips(run, split)) for run in on_folds),
        folds=len({run.fold for run in on_folds}),
        stacked_seeds=tuple(run.seed for run in of_method if (run.predict_by, run.primary) == (FUSED, STACK)),
    )


def _exposure(runs: Sequence[RunResult], task: str) -> dict[str, Exposure]:
    by_split = {
        split: [
            (run.fold, score, run.exposure.get(split, {}).get(head_name(task, run.primary)))
            for run in runs
            if (score := _primary_score(run, split)) is not None
        ]
        for split in ("val", "test")
    }
    return {split: exposure_of(scores) for split, scores in by_split.items() if scores}


def _choose_controls(scores: Mapping[str, Scores], between: Subtract) -> dict[str, str]:
    """Return the best variant of each baseline that has one with a score."""
    variants: dict[str, dict[str, Scores]] = defaultdict(dict)
    for method, own in scores.items():
        variants[BEST_SINGLE if modality_of_row(method) else base_name(method)][method] = own
    return {name: best for name in BASELINES if (best := _best(variants[name], between))}


def _candidates(on_val: Mapping[str, Scores]) -> dict[str, Scores]:
    """Keep the methods that can be recommended: single models with a score on nearly all clips of val."""
    models = {
        name: own for name, own in on_val.items() if math.isfinite(_mean(own)) and not method_of_row(name).is_ensemble
    }
    clips = {
        name: _distinct_clips((run.fold, score.count) for run, score in own.items()) for name, own in models.items()
    }
    return {name: own for name, own in models.items() if clips[name] >= MIN_PREDICTED_FRACTION * max(clips.values())}


def _best(scores: Mapping[str, Scores], between: Subtract) -> str | None:
    """Return the method with the highest mean score, unless another one beats it on the clips that both have."""
    scored = [name for name, own in scores.items() if math.isfinite(_mean(own))]
    if not scored:
        return None
    best, *others = sorted(scored, key=lambda name: -_mean(scores[name]))
    for name in others:
        lead = between(scores[name], scores[best])
        if lead is not None and lead.mean > ROUNDING:
            best = name
    return best


def _mean(scores: Scores) -> float:
    return spread(score.value for score in scores.values()).mean if scores else math.nan


def _by_method(results: Sequence[RunResult]) -> dict[str, list[RunResult]]:
    """Return the runs of each method by seed and fold, in the order of the rows."""
    runs: dict[str, list[RunResult]] = {method: [] for method in method_order(run.method for run in results)}
    for run in sorted(results, key=lambda run: (run.seed, run.fold)):
        if any((other.seed, other.fold) == (run.seed, run.fold) for other in runs[run.method]):
            raise InputError(f"two runs of {run.method!r} have seed {run.seed}; give one run per method, fold and seed")
        runs[run.method].append(run)
    return runs


def _task_names(results: Sequence[RunResult]) -> tuple[str, ...]:
    """Return the names of all tasks; none if there is only one."""
    return task_names(head for result in results for head in result.heads)


def usable_scores_of(task: str, results: Sequence[RunResult]) -> list[RunResult]:
    """Return the scores that the table of a task compares: in one metric, and without those on trained clips."""
    return with_same_metric([with_scores_of(task, result) for result in without_trained_scores(results)])


def with_scores_of(task: str, result: RunResult) -> RunResult:
    """Keep the scores of one task only, by branch, and add that of the primary predictor."""
    scores = {split: select_task(heads, task) for split, heads in result.scores.items()}
    for split, by_branch in scores.items():
        if (primary := result.primary_score(split, task)) is not None:
            by_branch[result.primary] = primary
    return replace(result, scores=scores)


def _scores_by_head(runs: Sequence[RunResult], split: str, primary: str) -> dict[str, Spread]:
    """Collect the scores of every head, and under the name ``primary`` the primary score of each run."""
    values: dict[str, list[float]] = defaultdict(list)
    for run in runs:
        for head, score in run.scores.get(split, {}).items():
            if head == run.primary:
                values[primary].append(score.value)
            elif head != primary:
                values[head].append(score.value)
    return {head: spread(values[head]) for head in head_order(values)}


def _other_metrics(runs: Sequence[RunResult], split: str) -> dict[str, Spread]:
    """Return all metrics of the primary predictor but the first, which the table has anyway."""
    values: dict[str, list[float]] = defaultdict(list)
    for run in runs:
        score = _primary_score(run, split)
        for name, value in [] if score is None else list(score.metrics.items())[1:]:
            values[name].append(value)
    return {name: spread(of_metric) for name, of_metric in values.items()}


def _primary_score(run: RunResult, split: str) -> HeadScore | None:
    return run.scores.get(split, {}).get(run.primary)


def _clips(run: RunResult, split: str) -> int:
    score = _primary_score(run, split)
    return 0 if score is None else score.count


def _primary_scores(results: Sequence[RunResult], split: str) -> list[HeadScore]:
    """Return the finite primary scores of all runs."""
    scores = [score for run in results if (score := _primary_score(run, split)) is not None]
    return [score for score in scores if score.count > 0 and math.isfinite(score.value)]


def _scored_clips(results: Sequence[RunResult], split: str) -> int:
    """Return the number of clips that every method was scored on, over all folds."""
    return _distinct_clips((run.fold, score.count) for run in results for score in _primary_scores([run], split))


def _distinct_clips(counts: Iterable[tuple[str, int]]) -> int:
    """Add up the scored clips of runs, given with their folds. Runs on one fold have the same clips; the fewest count.

    >>> _distinct_clips([("place=a", 60), ("place=a", 58), ("place=b", 40)])
    98
    """
    by_fold: dict[str, list[int]] = defaultdict(list)
    for fold, count in counts:
        by_fold[fold].append(count)
    return sum(min(of_fold) for of_fold in by_fold.values())
