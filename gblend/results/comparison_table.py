"""Computes the comparison table of a set of finished runs (`gblend.results.table`).

A model with several heads has several scores. Methods are compared by the *primary* one: that of the only head, of
the fused head (as in the paper), or of the predictor that ``predict_by`` names. The best unimodal model is the one
with the highest score in the table, so that no reader sees a better one beside it. Modalities that some clips lack may
have had the easier clips, so they come after those that were scored on all.
"""

import math
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from gblend.errors import InputError
from gblend.methods import Equal, Naive, method_of_row, method_order, modality_of_row
from gblend.methods.names import find_row
from gblend.results.noise import Spread, clip_noise, paired_noise, seed_noise, spread, total_noise
from gblend.results.table import ComparisonTable, Difference, MethodRow
from gblend.results.text_format import head_order
from gblend.runs.upgrades import metric_of, with_same_metric
from gblend.schemas.heads import FUSED, branches_of, heads_by_task, select_task
from gblend.schemas.run import STACK, HeadScore, RunResult

NAIVE, EQUAL = Naive().name, Equal().name

BASELINES = (NAIVE, EQUAL, "best single")
"""Every method is compared with these. ``best single`` is the best unimodal model."""

RunsBySeed = Mapping[int, RunResult]
"""Runs of one method by seed."""


def comparison_tables(results: Sequence[RunResult], *, also_against: Sequence[str] = ()) -> tuple[ComparisonTable, ...]:
    """Compute the main table, and with several tasks one table for each task after it."""
    return tuple(comparison_table(results, task, also_against=also_against) for task in ("", *_task_names(results)))


def comparison_table(
    results: Sequence[RunResult], task: str = "", *, also_against: Sequence[str] = ()
) -> ComparisonTable:
    """Compute the table of one task, or with an empty ``task`` of the only task or of all tasks together.

    ``also_against`` are methods that serve as baselines besides `BASELINES`.
    """
    if not results:
        raise InputError("no run to compare; give at least one finished run")
    predictors = sorted({result.predict_by for result in results if len(branches_of(result.heads)) > 1})
    if len(predictors) > 1:
        raise InputError(
            f"the runs are scored by different predictors ({', '.join(predictors)}); choose one with --predict-by"
        )
    tasks = _task_names(results)
    results = with_same_metric([_with_scores_of(task, result) for result in results])
    runs = _by_method(results)
    split = "test" if any("test" in result.scores for result in results) else "val"
    best_single = _best_single_modality(runs, split)
    val_scores = {method: _method_row(method, runs, {}, split).val_score for method in runs}
    baselines = {name: find_row(name, val_scores) for name in (NAIVE, EQUAL, *also_against)}
    if best_single:
        baselines["best single"] = best_single
    rows = tuple(_method_row(method, runs, baselines, split) for method in method_order(runs))
    folds = len({result.fold for result in results if result.fold})

    def noise(of_split: str) -> tuple[float | None, float | None]:
        """Return the noise by the choice of seeds, and that by the choice of clips."""
        # A solver gives the same model with every seed, which says nothing about the noise of the others.
        varying = [row for row in rows if folds > 1 or not method_of_row(row.method).has_solver] or rows
        means = [score for row in varying if (score := row.scores(of_split).get(row.primary)) is not None]
        clips = clip_noise(_primary_scores(results, of_split), clips=_scored_clips(results, of_split))
        scored = {run.fold for run in results if run.fold and _primary_score(run, of_split) is not None}
        return seed_noise([score for score in means if math.isfinite(score.mean)], folds=len(scored)), clips

    (seeds_95, clips_95), (val_seeds_95, val_clips_95) = noise(split), noise("val")
    return ComparisonTable(
        task=task,
        tasks=tasks,
        metric=metric_of(results, split),
        split=split,
        heads=head_order({*branches_of(h for r in results for h in r.heads), *(r.primary for r in results)}),
        best_single=best_single,
        seeds_95=seeds_95,
        clips_95=clips_95,
        val_noise=total_noise(val_seeds_95, val_clips_95),
        val_clips_95=val_clips_95,
        heldout_clips=min(run.heldout_clips for run in results),
        clips=_scored_clips(results, split),
        min_seeds=min(len(row.seeds) for row in rows),
        rows=rows,
        folds=folds,
    )


def _method_row(method: str, runs: Mapping[str, RunsBySeed], baselines: Mapping[str, str], split: str) -> MethodRow:
    """Compute one row. ``baselines`` has the method that serves as each baseline."""
    of_method = [run for _, run in sorted(runs[method].items())]
    primaries = [run.primary for run in of_method]
    primary = FUSED if FUSED in primaries else primaries[0]
    differences = {
        name: difference
        for name, baseline in baselines.items()
        if baseline in runs and baseline != method
        if (difference := _difference(runs[method], baseline, runs[baseline], split)) is not None
    }
    on_folds = [run for run in of_method if run.fold and _primary_score(run, split) is not None]
    return MethodRow(
        method=method,
        seeds=tuple(run.seed for run in of_method),
        primary=primary,
        test=_scores_by_head(of_method, "test", primary),
        val=_scores_by_head(of_method, "val", primary),
        others=_other_metrics(of_method, split),
        differences=differences,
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


def _difference(runs: RunsBySeed, baseline: str, baseline_runs: RunsBySeed, split: str) -> Difference | None:
    """Subtract the primary scores of a baseline."""
    scores, others = ({seed: _primary_score(run, split) for seed, run in of.items()} for of in (runs, baseline_runs))
    return paired_difference(scores, others, against=baseline, folds={seed: run.fold for seed, run in runs.items()})


def paired_difference(
    scores: Mapping[int, HeadScore | None],
    baseline: Mapping[int, HeadScore | None],
    *,
    against: str,
    folds: Mapping[int, str] | None = None,
) -> Difference | None:
    """Subtract the scores of a baseline, for the seeds for which both were scored on the same number of clips.

    A method that was scored only on clips with audio, for example, may have had the easier clips. ``folds`` has the
    fold of each seed. Without it, all seeds were scored on the same clips.
    """
    pairs = [
        (seed, score, other)
        for seed, score in sorted(scores.items())
        if score is not None and (other := baseline.get(seed)) is not None and score.count == other.count
    ]
    if not pairs:
        return None
    seeds, ones, others = zip(*pairs, strict=True)
    paired = spread(score.value - other.value for _, score, other in pairs)
    clips = _distinct_clips((folds[seed] if folds else "", score.count) for seed, score, _ in pairs)
    noise = paired_noise(ones, others, clips=clips) if clips else None
    return Difference(against=against, seeds=seeds, values=paired.values, mean=paired.mean, sd=paired.sd, noise=noise)


def _by_method(results: Sequence[RunResult]) -> dict[str, dict[int, RunResult]]:
    runs: dict[str, dict[int, RunResult]] = defaultdict(dict)
    for result in results:
        if result.seed in runs[result.method]:
            raise InputError(f"two runs of {result.method!r} have seed {result.seed}; give one run per method and seed")
        runs[result.method][result.seed] = result
    return runs


def _task_names(results: Sequence[RunResult]) -> tuple[str, ...]:
    """Return the names of all tasks; none if there is only one."""
    return tuple(task for task in heads_by_task(head for result in results for head in result.heads) if task)


def _with_scores_of(task: str, result: RunResult) -> RunResult:
    """Keep the scores of one task only, by branch, and add that of the primary predictor."""
    scores = {split: select_task(heads, task) for split, heads in result.scores.items()}
    for split, by_branch in scores.items():
        if (primary := result.primary_score(split, task)) is not None:
            by_branch[result.primary] = primary
    return replace(result, scores=scores)


def _best_single_modality(runs: Mapping[str, RunsBySeed], split: str) -> str | None:
    """Return the ``uni:`` method with the highest mean score, of those that were scored on the most clips."""
    most_clips: dict[int, int] = defaultdict(int)
    for by_seed in runs.values():
        for seed, run in by_seed.items():
            most_clips[seed] = max(most_clips[seed], _clips(run, split))
    ranks = {}
    for method, by_seed in sorted(runs.items()):
        scored = {seed: score for seed, run in by_seed.items() if (score := _primary_score(run, split)) is not None}
        if modality_of_row(method) and scored:
            share = min(score.count / max(most_clips[seed], 1) for seed, score in scored.items())
            ranks[method] = (share, spread(score.value for score in scored.values()).mean)
    finite = [method for method, (_, mean) in ranks.items() if math.isfinite(mean)]
    return max(finite, key=lambda method: ranks[method], default=None)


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
