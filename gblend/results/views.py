"""Scores by several windows of each clip, which `gblend evaluate` has stored beside those of the central window.

The main tables of a comparison use, for each split, the most windows that all runs were evaluated with. `ViewScores`
shows every number of windows side by side, as the paper shows clip and video accuracy.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from gblend.data.choose_window import CENTRAL, Views
from gblend.results.comparison_table import comparison_tables
from gblend.results.noise import Spread
from gblend.results.run_notes import has_diverged, without_diverged_scores
from gblend.results.stored_predictions import has_clips_of_run
from gblend.results.text_format import views_text
from gblend.runs.evaluation_files import SplitScores, read_evaluations
from gblend.runs.finished_runs import FinishedRun
from gblend.runs.identity.run_files import ANNOTATIONS_FILE
from gblend.schemas.features import STORED_MODALITIES
from gblend.schemas.run import RunResult
from gblend.scoring.compared_by import with_metric, with_predictor

Protocol = tuple[str, Views]
"""A split, and the windows of its clips."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ViewScores:
    """The methods on one split with one choice of windows. The fields are keys of ``views`` in ``table.json``."""

    split: str
    windows: Views
    scores: dict[str, dict[str, dict[str, Spread]]]
    """By task (empty: the only one, or all together), method and metric. Methods that were not evaluated are absent."""

    @property
    def title(self) -> str:
        """The split and the windows in words."""
        return f"{self.split}, {views_text(self.windows)}"


@dataclass(frozen=True, kw_only=True, slots=True)
class EvaluatedRuns:
    """The results of some runs, with the scores of their evaluations."""

    results: list[RunResult]
    """In the order of the runs."""
    views: dict[str, Views]
    """By split, the windows behind ``results``. Empty if the models read features of whole clips."""
    side_by_side: tuple[ViewScores, ...]
    """Empty if there are only central windows."""
    notes: tuple[str, ...]


def with_evaluations(runs: Sequence[FinishedRun]) -> EvaluatedRuns:
    """Read the evaluations of runs, and let those that all of them have replace their scores."""
    results = [without_diverged_scores(run) for run in runs]
    if not any(map(reads_windows, runs)):
        return EvaluatedRuns(results=results, views={}, side_by_side=(), notes=())
    evaluations, notes = zip(*map(_usable_evaluations, runs), strict=True)
    notes = [note for of_run in notes for note in of_run]
    splits = dict.fromkeys(split for result in results for split in result.scores)
    protocols = {*((split, CENTRAL) for split in splits), *(protocol for of_run in evaluations for protocol in of_run)}
    views, side_by_side, best = dict.fromkeys(splits, CENTRAL), [], results
    for split, windows in sorted(protocols, key=lambda each: (each[0] == "test", each[1].count, each[1].name)):
        scores = [of_run.get((split, windows)) for of_run in evaluations]
        if windows == CENTRAL:
            side_by_side.append(_view_scores(results, split, windows))
            continue
        evaluated = [with_scores(result, each) for result, each in zip(results, scores, strict=True) if each]
        if all(scores):
            views[split] = windows
            best = [with_scores(result, each) for result, each in zip(best, scores, strict=True) if each]
        else:
            notes.append(
                f"Only {len(evaluated)} of {len(runs)} runs have {split} scores with "
                f"{views_text(windows)}, so methods are not compared by them; "
                "`gblend evaluate` takes a whole comparison as --run."
            )
        side_by_side.append(_view_scores(evaluated, split, windows))
    shown = tuple(side_by_side) if len(side_by_side) > len(splits) else ()
    return EvaluatedRuns(results=best, views=views, side_by_side=shown, notes=tuple(notes))


def reads_windows(run: FinishedRun) -> bool:
    """Whether the model reads frames or audio. A run without stored settings does not tell."""
    modalities = run.config.get("modalities", ("",))
    return not modalities or any(name in STORED_MODALITIES for name in modalities)


def _usable_evaluations(run: FinishedRun) -> tuple[dict[Protocol, SplitScores], list[str]]:
    """Return the evaluations on the clips and labels that the run itself was scored on, and a note for each other."""
    usable, notes = {}, []
    for path, scores in (read_evaluations(run.directory) if run.directory else {}).items():
        own = run.result.primary_score(scores.split)
        if own is None or scores.views == CENTRAL:
            continue
        if has_diverged(run):  # It has no score with any windows.
            ways = (
                {}
                if (result := without_diverged_scores(run)).predictions is None
                else result.predictions.scores[scores.split]
            )
            scores = replace(scores, heads=result.scores[scores.split], ways=ways)
        evaluated = with_scores(run.result, scores).primary_score(scores.split)
        labels = {scores.annotations_file, run.config.get(ANNOTATIONS_FILE, "")} - {""}
        has_same_count = evaluated is not None and evaluated.count == own.count
        if has_same_count and (len(labels) <= 1 or has_clips_of_run(run, scores)):
            usable[scores.split, scores.views] = scores
        else:
            notes.append(f"{path} is left out, because it has other clips or labels than the run was scored on.")
    return usable, notes


def with_scores(result: RunResult, scores: SplitScores) -> RunResult:
    """Return a result with the scores of an evaluation for its split, compared by the same predictor and metric."""
    split, predictions = scores.split, result.predictions
    own_scores = result.scores.get(split) or next(iter(result.scores.values()))  # A trial has no score on test.
    metric = next(iter(own_scores.values())).metric
    if predictions is not None:
        predictions = replace(predictions, scores={**predictions.scores, split: scores.ways})
    evaluated = replace(result, scores={**result.scores, split: scores.heads}, predictions=predictions)
    return with_metric(with_predictor(evaluated, result.predict_by), metric)


def _view_scores(results: Sequence[RunResult], split: str, views: Views) -> ViewScores:
    of_split = [replace(result, scores={split: result.scores[split]}) for result in results if split in result.scores]
    scores: dict[str, dict[str, dict[str, Spread]]] = {
        table.task: {
            row.method: {table.metric: table.scores(row)[row.primary], **row.others}
            for row in table.rows
            if row.primary in table.scores(row)
        }
        for table in comparison_tables(of_split)
    }
    return ViewScores(split=split, windows=views, scores=scores)
