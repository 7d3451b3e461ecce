"""All that a set of finished runs says: tables, scores of every predictor, and advice.

`compare_runs` computes it once. The terminal, ``table.json`` and the report show the same object.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

import numpy as np

from gblend.errors import InputError
from gblend.methods import label_of_row
from gblend.methods.average import Average
from gblend.methods.names import variant_legend
from gblend.results.advice import NEXT_COMPARISON_TITLE, Advice, advise
from gblend.results.baseline import with_baseline
from gblend.results.comparison_table import comparison_tables
from gblend.results.differences import Differences
from gblend.results.predictor_scores import PredictorRow, left_without, predictor_rows
from gblend.results.run_notes import divergence, has_diverged, notes_on, was_still_improving
from gblend.results.selection import Protocol, ViewScores, select_scores
from gblend.results.stored_predictions import StoredPredictions
from gblend.results.table import ComparisonTable
from gblend.results.table_columns import columns_to_text, table_to_text, verdict_caption, verdict_columns, views_columns
from gblend.results.text_format import LOG_COLUMNS, wrap_name, wrapped
from gblend.results.trained_scores import without_trained_scores
from gblend.runs.finished_runs import FinishedRun, read_outputs
from gblend.runs.noisy_weights import noise_rule_notes
from gblend.schemas.heads import branch_of, task_key_of
from gblend.schemas.run import HeadScore, RunResult, ScoresBySplit
from gblend.scoring.compared_by import change_scores
from gblend.scoring.guessing import Guess, guess
from gblend.scoring.head_metrics import ACCURACY, BALANCED_ACCURACY, F1
from gblend.scoring.head_outputs import HeadOutputs
from gblend.storage.documents import to_json

SEARCH_NOTES = "search_notes"
"""Key in ``table.json``, from which later reports take these notes."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ComparisonResult:
    """What finished runs say."""

    runs: tuple[FinishedRun, ...]
    tables: tuple[ComparisonTable, ...]
    """The main table, and with several tasks one table for each task after it."""
    predictors: tuple[tuple[PredictorRow, ...], ...]
    """Scores of every predictor, for each table."""
    advice: Advice
    """What the main table advises."""
    notes: tuple[str, ...] = ()
    """What readers must know about the runs (`gblend.results.run_notes`)."""
    views: tuple[ViewScores, ...] = ()
    """Scores by the number of windows per clip; empty if no run was evaluated with more than the central one."""
    lacks_groups: bool = False
    """Whether the groups of the clips were not found, as after the dataset has moved."""
    search_notes: tuple[str, ...] = ()
    """Those of the `notes` that say that a search has chosen the settings on scored clips. No run stores them."""
    evaluations: Mapping[tuple[str, str], str] = field(default_factory=dict)
    """`Selection.evaluations`. Figures on single clips read the same predictions as the tables."""
    beside: Mapping[str, str] = field(default_factory=dict, repr=False)
    """`Selection.beside`. No report shows it."""

    @property
    def table(self) -> ComparisonTable:
        """The main table."""
        return self.tables[0]

    def run_of(self, method: str | None) -> FinishedRun | None:
        """Return the first run of a method, or None."""
        return next((run for run in self.runs if run.result.method == method), None)

    def to_text(
        self, *, columns: int | None, next_steps: Sequence[str] = (), program: str = "gblend", brief: bool = False
    ) -> str:
        """Return the verdict with its table, the commands to continue with, the tables, and the reasons.

        ``columns`` is the width of the terminal. None: there is no terminal and no limit. ``brief`` leaves tables
        and reasons of several methods to the report. Notes limit the scores, so they then come first.
        """
        advice = self.advice
        parts = [wrapped("\n".join([*advice.answers, advice.explanation]).rstrip(), columns)]
        if is_comparison := len(self.table.rows) > 1:
            labels = [label_of_row(row.method) for row in self.table.rows]
            scores = columns_to_text(labels, verdict_columns(self.table, self.predictors[0]), width=columns)
            caption = wrapped(verdict_caption(self.table, advice.guess), columns)
            legend = variant_legend(row.method for row in self.table.rows)
            parts.append("\n".join([scores, caption, *(wrap_name(line, columns or LOG_COLUMNS) for line in legend)]))
        if advice.next_comparison:
            parts.append(_commands_text(wrapped(NEXT_COMPARISON_TITLE, columns), [advice.next_comparison], program))
        if next_steps:
            parts.append(_commands_text(next_steps_title(next_steps), next_steps, program))
        if brief and is_comparison:
            notes = "\n".join(wrapped(f"- {note}", columns) for note in self.notes)
            return "\n\n".join(filter(None, [notes, *parts]))
        parts += [table_to_text(table, columns=columns) for table in self.tables]
        if self.views:
            by_views = views_columns(self.views, self.table, metrics=(self.table.metric,))
            parts.append(columns_to_text(*by_views, width=columns))
        remarks = [*advice.reasons, *self.notes]
        return "\n".join(["\n\n".join(parts), *(wrapped(f"- {remark}", columns) for remark in remarks)])

    def to_json(self) -> dict[str, Any]:
        """Return the content of ``table.json``. The scores of predictors are the key ``ways`` of each table."""
        main, *by_task = (
            {**table.to_json(), "ways": [to_json(row) for row in rows]}
            for table, rows in zip(self.tables, self.predictors, strict=True)
        )
        return {
            **main,
            "notes": list(self.notes),
            **({SEARCH_NOTES: list(self.search_notes)} if self.search_notes else {}),
            **({"views": [to_json(each) for each in self.views]} if self.views else {}),
            **({"by_task": {values["task"]: values for values in by_task}} if by_task else {}),
        }


def _commands_text(title: str, commands: Sequence[str], program: str) -> str:
    return "\n".join([title, *(f"  {program}{line.removeprefix('gblend')}" for line in commands)])


def next_steps_title(commands: Sequence[str]) -> str:
    """Introduce the commands to continue with: one that uses a model, and before it perhaps one that trains it."""
    if commands and f"--method {Average().name} " in commands[0]:
        return (
            "For use, the average of logistic regression and equal weights, fitted on train and val, is usually better:"
        )
    return "To train this model for use, and to try it:" if len(commands) > 1 else "To try this model:"


def compare_runs(
    runs: Sequence[FinishedRun],
    *,
    data: str = "",
    baseline: str = "",
    search_notes: Sequence[str] = (),
    asked: Protocol | None = None,
) -> ComparisonResult:
    """Compare finished runs, or describe a single one. Their dataset is ``data``, or else the one that they name.

    ``baseline`` is the name of a row (`gblend.results.baseline`), and ``asked`` what was just evaluated.
    """
    selection = select_scores(runs, data=data, asked=asked)
    results = without_empty_folds(selection.results)
    stored = StoredPredictions(runs, data=data, evaluations=selection.evaluations)
    with stored.reading() as read:
        differences = Differences(read)
        tables = comparison_tables(results, finished=runs, differences=differences)
        tables = tuple(with_baseline(table, results, baseline, differences) for table in tables)
    tables = tuple(replace(table, windows=selection.windows) for table in tables)
    usable = [replace(run, result=result) for run, result in zip(runs, without_trained_scores(results), strict=True)]
    guess_on = partial(guess_of, usable, evaluations=selection.evaluations)
    val_guess = guess_on(replace(tables[0], split="val")) if len(tables[0].rows) > 1 else None
    advice = advise(tables[0], guess_on(tables[0]), val_guess=val_guess)
    data_notes = []
    if data or len(runs) > 1:  # A single run is described by its own files, unless its dataset is given.
        data_notes += stored.fold_notes(tables[0].split, {table.task: table.metric for table in tables})
        data_notes += stored.notes(tables[0].split)
    rule_notes = noise_rule_notes(runs) if data or len(runs) > 1 else []
    trained = [run for run in runs if run.history]
    if trained and all(map(has_diverged, trained)):  # More clips would not help.
        useless = f"No model is of any use: {divergence(trained[0])}."
        advice = Advice(answers=(useless,), headline="Training has diverged", guess=advice.guess)
    elif advice.method is not None:
        dropout = max(r.config.get("modality_dropout", 0.0) for r in runs if r.result.method == advice.method)
        central = without_empty_folds(selection.own_results)
        left = left_without(central, tables[0], advice.method, modality_dropout=dropout)
        advice = replace(advice, reasons=(*advice.reasons, *filter(None, [left])))
    if advice.method is not None and (cut := sum(map(was_still_improving, trained))):
        more = f"In {cut} of {len(trained)} runs, the epochs ended before the patience did, so more of them may gain."
        advice = replace(advice, reasons=(*advice.reasons, more))
    return ComparisonResult(
        runs=tuple(runs),
        tables=tables,
        predictors=tuple(predictor_rows(results, table) for table in tables),
        advice=advice,
        notes=tuple(dict.fromkeys([*search_notes, *notes_on(runs), *rule_notes, *selection.notes, *data_notes])),
        search_notes=tuple(search_notes),
        lacks_groups=bool(stored.why_no_groups),
        views=selection.side_by_side,
        evaluations=selection.evaluations,
        beside=selection.beside,
    )


def without_empty_folds(results: Sequence[RunResult]) -> list[RunResult]:
    """Remove the scores on folds whose clips have none of the classes, if other folds have some.

    This depends on the clips alone, so the means of all methods are over the same folds. A model that has no score
    for another reason keeps its NaN.
    """
    scored = {
        (split, task_key_of(name))
        for result in results
        for split, heads in result.scores.items()
        for name in heads
        if not _lacks_classes(heads, name)
    }

    def select(scores: ScoresBySplit) -> ScoresBySplit:
        return {
            split: {
                name: score
                for name, score in heads.items()
                if not _lacks_classes(heads, name) or (split, task_key_of(name)) not in scored
            }
            for split, heads in scores.items()
        }

    return [change_scores(result, select) for result in results]


def _lacks_classes(heads: Mapping[str, HeadScore], name: str) -> bool:
    """Whether a score does not exist because of the clips; with several tasks, the joint one if no task has one."""
    by_task = [score for head, score in heads.items() if head != name and branch_of(head) == name]
    return all(score.lacks_classes for score in by_task or [heads[name]])


def guess_of(
    runs: Sequence[FinishedRun], table: ComparisonTable, evaluations: Mapping[tuple[str, str], str] | None = None
) -> Guess | None:
    """Return what guessing reaches on the clips of the table's split. ``evaluations`` are those of a `Selection`.

    None if a multi-label task is averaged with others, and if no run has stored labels that can be scored. Folds whose
    clips have none of the classes count neither here nor in the scores.
    """
    if table.metric not in (ACCURACY, BALANCED_ACCURACY, F1, "mAP"):
        return None
    by_fold: dict[str, np.ndarray] = {}
    # A unimodal run has fewer clips if some lack its modality.
    for run in sorted(runs, key=lambda run: -getattr(run.result.primary_score(table.split), "count", 0)):
        if run.result.fold in by_fold or table.split not in run.result.scores:
            continue
        evaluation = (evaluations or {}).get((run.directory, table.split), "")
        try:
            tasks, _ = read_outputs(run, table.scored_tasks, split=table.split, evaluation=evaluation)
        except InputError:  # Another run may have the labels, and a note names the predictions that intervals lack.
            continue
        labels = _joint_labels([*tasks.values()])
        if labels is not None and (labels.ndim == 1 or labels.any()):
            by_fold[run.result.fold] = labels
    methods = max(1, sum(not table.label(row).is_mostly_trained for row in table.rows))
    return guess(list(by_fold.values()), table.metric, methods=methods) if by_fold else None


def _joint_labels(tasks: Sequence[HeadOutputs]) -> np.ndarray | None:
    """Return the labels of the clips that count for all tasks; with several tasks, one for each combination."""
    counted = np.all([outputs.counted.any(axis=0) for outputs in tasks], axis=0)
    if not tasks or not counted.any():
        return None
    labels = [outputs.labels[counted] for outputs in tasks]
    return labels[0] if len(labels) == 1 else np.unique(labels, axis=1, return_inverse=True)[1].reshape(-1)
