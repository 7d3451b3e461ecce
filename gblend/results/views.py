"""Scores by several windows of each clip, which `gblend evaluate` has stored beside those of the central window.

The main tables of a comparison use, for each split, the most windows that all runs were evaluated with. `ViewScores`
shows every number of windows side by side, as the paper shows clip and video accuracy. A split that was added after the
training has only the scores of evaluations.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass, replace

from gblend.data.choose_window import CENTRAL, Views
from gblend.methods import method_order
from gblend.results.comparison_table import comparison_tables
from gblend.results.noise import Spread
from gblend.results.run_notes import without_diverged_scores
from gblend.results.stored_predictions import has_clips_of_run
from gblend.results.text_format import views_text
from gblend.runs.evaluation_files import SplitScores, evaluation_path, read_evaluations
from gblend.runs.finished_runs import FinishedRun
from gblend.runs.identity.run_files import ANNOTATIONS_FILE
from gblend.runs.model_notes import notes_on_model
from gblend.schemas.features import STORED_MODALITIES
from gblend.schemas.run import RunResult
from gblend.scoring.compared_by import chosen_metric, with_metric, with_predictor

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
    added: dict[tuple[str, str], str]
    """By run directory and split, the JSON file behind the scores on a split that was added after the training."""
    notes: tuple[str, ...]


def with_evaluations(runs: Sequence[FinishedRun]) -> EvaluatedRuns:
    """Read the evaluations of runs, and let those that all of them have replace their scores."""
    results, has_windows = [without_diverged_scores(run) for run in runs], any(map(reads_windows, runs))
    evaluations, notes = zip(*(_usable_evaluations(run, has_windows=has_windows) for run in runs), strict=True)
    notes = [note for of_run in notes for note in of_run]
    splits = dict.fromkeys(split for result in results for split in result.scores)
    protocols = {*((split, CENTRAL) for split in splits), *(protocol for of_run in evaluations for protocol in of_run)}
    views, side_by_side, chosen = dict.fromkeys(splits, CENTRAL), [], dict[str, list[SplitScores]]()
    for split, windows in sorted(protocols, key=lambda each: (each[0] == "test", each[1].count, each[1].name)):
        if windows == CENTRAL and split in splits:
            side_by_side += [_view_scores(results, split, windows)] if has_windows else []
            continue
        found = [
            (run, of_run[split, windows])
            for run, of_run in zip(runs, evaluations, strict=True)
            if (split, windows) in of_run
        ]
        asked = f"{split} scores with {views_text(windows)}" if has_windows else f"{split} scores"
        remedy = "so methods are not compared by them; `gblend evaluate` takes a whole comparison as --run."
        if split not in splits and len({scores.annotations_file for _, scores in found}) > 1:
            notes.append(f"The {asked} are of different versions of the dataset, {remedy}")
            continue
        if len(found) < len(runs):
            notes.append(f"Only {len(found)} of {len(runs)} runs have {asked}, {remedy}")
        else:
            views[split], chosen[split] = windows, [scores for _, scores in found]
        if has_windows:
            side_by_side.append(_view_scores([with_evaluation(r, r.result, s) for r, s in found], split, windows))
    added = {}
    for split, of_runs in chosen.items():
        results = [with_evaluation(*each) for each in zip(runs, results, of_runs, strict=True)]
        if new := [(run, scores) for run, scores in zip(runs, of_runs, strict=True) if split not in run.result.scores]:
            added |= {(run.directory, split): evaluation_path(run.directory, split, each.views) for run, each in new}
            notes += shared_notes([run for run, _ in new], [_notes_on_clips(*each) for each in new])
    return EvaluatedRuns(
        results=results,
        views=views if has_windows else {},
        side_by_side=tuple(side_by_side) if any(each.windows != CENTRAL for each in side_by_side) else (),
        added=added,
        notes=tuple(notes),
    )


def reads_windows(run: FinishedRun) -> bool:
    """Whether the model reads frames or audio. A run without stored settings does not tell."""
    modalities = run.config.get("modalities", ("",))
    return not modalities or any(name in STORED_MODALITIES for name in modalities)


def _usable_evaluations(run: FinishedRun, *, has_windows: bool) -> tuple[dict[Protocol, SplitScores], list[str]]:
    """Return the evaluations that add to the run's own scores, and a note for each that has other clips or labels."""
    usable, notes = {}, []
    for path, scores in (read_evaluations(run.directory) if run.directory else {}).items():
        if scores.split in run.result.scores and (scores.views == CENTRAL or not has_windows):
            continue
        if not scores.clips and run.result.primary_score(scores.split) is None:  # Predictions without labels.
            continue
        if fits_run(run, scores):
            usable[scores.split, scores.views] = scores
        else:
            notes.append(f"{path} is left out, because it has other clips or labels than the run was scored on.")
    return usable, notes


def fits_run(run: FinishedRun, scores: SplitScores) -> bool:
    """Whether an evaluation has the clips and labels of the run's own score, or labels of a split without one."""
    own = run.result.primary_score(scores.split)
    evaluated = with_evaluation(run, run.result, scores).primary_score(scores.split)
    if own is None or evaluated is None:
        return evaluated is not None and evaluated.count > 0
    labels = {scores.annotations_file, run.config.get(ANNOTATIONS_FILE, "")} - {""}
    return evaluated.count == own.count and (len(labels) <= 1 or has_clips_of_run(run, scores))


def with_evaluation(run: FinishedRun, result: RunResult, scores: SplitScores) -> RunResult:
    """Return `with_scores` for a result of this run. If the run has diverged, it has no score with any windows."""
    evaluated = with_scores(result, scores)
    if not result.scores:  # No score tells the metric.
        evaluated = with_metric(evaluated, chosen_metric(run.config))
    return without_diverged_scores(replace(run, result=evaluated))


def with_scores(result: RunResult, scores: SplitScores) -> RunResult:
    """Return a result with the scores of an evaluation for its split, compared by the same predictor and metric."""
    split, predictions = scores.split, result.predictions
    own_scores = result.scores.get(split) or next(iter(result.scores.values()), {})  # A trial has no score on test.
    metric = next((score.metric for score in own_scores.values()), "")
    if predictions is not None:
        predictions = replace(predictions, scores={**predictions.scores, split: scores.ways})
    evaluated = replace(result, scores={**result.scores, split: scores.heads}, predictions=predictions)
    return with_metric(with_predictor(evaluated, result.predict_by), metric)


def _notes_on_clips(run: FinishedRun, scores: SplitScores) -> list[str]:
    """Return the notes of an evaluation that a comparison does not have from the run, such as that of a leak."""
    known = {*run.result.notes, *notes_on_model([run], scored=[run.result])}
    return [note for note in scores.notes if note not in known]


def shared_notes(runs: Sequence[FinishedRun], notes: Sequence[Sequence[str]]) -> list[str]:
    """Return the notes of each run with the methods that have them. Those that differ in numbers are one."""
    alike: dict[str, list[tuple[FinishedRun, str]]] = {}
    for run, of_run in zip(runs, notes, strict=True):
        for note in of_run:
            alike.setdefault(re.sub(r"\d+", "", note), []).append((run, note))
    joined = []
    for shared in alike.values():
        run, note = shared[0]
        methods = (
            "all methods" if len(shared) >= len(runs) else ", ".join(method_order(r.result.method for r, _ in shared))
        )
        example = "" if all(text == note for _, text in shared) else f", as in {run.name}"
        joined.append(f"For {methods}{example}: {note}")
    return joined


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
