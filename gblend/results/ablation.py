"""The table of a comparison under an ablation at test time: without a modality, or on other data.

Its scores are those that `gblend evaluate` has stored for each run. The controls are still chosen on val.
"""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from statistics import fmean
from typing import Any, Literal

from gblend.data.choose_window import Views
from gblend.methods import label_of_row
from gblend.methods.names import variant_legend
from gblend.results.baseline import with_baseline
from gblend.results.comparison import without_empty_folds
from gblend.results.comparison_table import comparison_tables
from gblend.results.differences import Differences
from gblend.results.predictor_scores import PredictorRow, predictor_rows
from gblend.results.score_records import add_evaluation, reads_windows
from gblend.results.selection import shared_notes
from gblend.results.stored_predictions import StoredPredictions
from gblend.results.table import ComparisonTable
from gblend.results.table_columns import columns_to_text, difference_column, verdict_caption, verdict_columns
from gblend.results.text_format import decimal, join_words, wrapped
from gblend.runs.evaluation_files import SplitScores, read_evaluation
from gblend.runs.finished_runs import FinishedRun
from gblend.schemas.run import RunResult
from gblend.scoring.compared_by import change_scores
from gblend.storage.documents import to_json


@dataclass(frozen=True, kw_only=True, slots=True)
class Ablation:
    """What differs from the runs' own scores."""

    split: Literal["val", "test"]
    views: Views
    without: tuple[str, ...]
    data: str
    """The other dataset, or the labelled files. Empty for the dataset of the runs."""

    @property
    def title(self) -> str:
        """The ablation in words."""
        parts = [f"on {self.data}"] * bool(self.data) + [f"without {name}" for name in self.without]
        return f"Scores {join_words(parts)}" if parts else f"Scores on {self.split}, with today's clips and labels"


@dataclass(frozen=True, kw_only=True, slots=True)
class AblationResult:
    """The methods under an ablation."""

    ablation: Ablation
    runs: tuple[FinishedRun, ...]
    tables: tuple[ComparisonTable, ...]
    """The main table, and with several tasks one table for each task after it. They have the ablation's split alone."""
    predictors: tuple[tuple[PredictorRow, ...], ...]
    notes: tuple[str, ...]

    def to_text(self, *, columns: int | None) -> str:
        """Return the tables and the notes. ``columns`` is the width of the terminal."""
        parts = [wrapped(f"{self.ablation.title}:", columns)]
        for table, predictors in zip(self.tables, self.predictors, strict=True):
            shown = verdict_columns(table, predictors)
            if table.baseline and table.baseline != table.controls.get(replace(table, baseline="").reference):
                # No verdict has the differences to the control.
                at = next((at for at, column in enumerate(shown) if column.is_difference), len(shown))
                shown[at:at] = filter(lambda each: each.is_filled, [difference_column(replace(table, baseline=""))])
            scores = columns_to_text([label_of_row(row.method) for row in table.rows], shown, width=columns)
            parts.append(f"{scores}\n{wrapped(verdict_caption(table, None), columns)}")
        remarks = [*variant_legend(row.method for row in self.tables[0].rows), *self.notes]
        return "\n".join(["\n\n".join(parts), *(wrapped(f"- {remark}", columns) for remark in remarks)])

    def to_json(self) -> dict[str, Any]:
        """Return the keys of ``table.json``, and the ablation."""
        main, *by_task = (
            {**table.to_json(), "ways": [to_json(row) for row in rows]}
            for table, rows in zip(self.tables, self.predictors, strict=True)
        )
        return {
            "data": self.ablation.data,
            "without": list(self.ablation.without),
            **main,
            "notes": list(self.notes),
            **({"by_task": {values["task"]: values for values in by_task}} if by_task else {}),
        }


def compare_ablated(
    runs: Sequence[FinishedRun],
    ablation: Ablation,
    *,
    files: Mapping[str, str],
    groups: Mapping[str, str],
    baseline: str,
    notes: Sequence[str],
) -> AblationResult:
    """Compare runs by their evaluations. ``files`` has these by run directory, and ``groups`` is by clip id."""
    split = ablation.split
    evaluations = [read_evaluation(files[run.directory]) for run in runs]
    ablated = [_ablated(run, scores, files[run.directory]) for run, scores in zip(runs, evaluations, strict=True)]
    results = without_empty_folds(ablated)
    stored = StoredPredictions(runs, evaluations={(run, split): file for run, file in files.items()}, groups=groups)
    with stored.reading() as read:
        differences = Differences(read)
        tables = comparison_tables(results, finished=runs, differences=differences, split=split)
        tables = [with_baseline(table, results, baseline, differences) for table in tables]
    windows = {split: ablation.views} if any(map(reads_windows, runs)) else {}
    return AblationResult(
        ablation=ablation,
        runs=tuple(runs),
        tables=tuple(replace(_without_choice(_as_ablated(table, ablation)), windows=windows) for table in tables),
        predictors=tuple(predictor_rows(results, table) for table in tables),
        notes=(
            *notes,
            *_trained_score_notes(results, tables[0]),
            *tables[0].predictor_notes,
            *shared_notes(runs, [each.notes for each in evaluations]),
        ),
    )


def _trained_score_notes(results: Sequence[RunResult], table: ComparisonTable) -> list[str]:
    """Return a note with the scores that the table leaves out, because they were asked for all the same."""
    parts = []
    for row in table.rows:
        if (label := table.label(row)).is_mostly_trained:
            scores = [run.primary_score(table.split) for run in results if run.method == row.method]
            mean = fmean(score.value for score in scores if score is not None)
            parts.append(f"{label_of_row(row.method)} {decimal(mean)} on {label.clips_text}")
    if not parts:
        return []
    return [f"Left out as too high, because a model or its source has trained on most clips: {'; '.join(parts)}."]


def _ablated(run: FinishedRun, scores: SplitScores, path: str) -> RunResult:
    """Return a run with the scores of an evaluation, and beside them only its own scores on val."""
    result = add_evaluation(run, run.result, scores, path=path)
    return change_scores(result, lambda by_split: {s: of for s, of in by_split.items() if s in ("val", scores.split)})


def _as_ablated(table: ComparisonTable, ablation: Ablation) -> ComparisonTable:
    """Remove the scores on training clips if a modality is hidden, because they had all modalities."""
    if not ablation.without:
        return table
    rows = (replace(row, training=replace(row.training, score=math.nan, clips=0.0)) for row in table.rows)
    return replace(table, rows=tuple(rows))


def _without_choice(table: ComparisonTable) -> ComparisonTable:
    """Remove what a recommendation rests on. Scores on val are not ablated, unless they are the table's own."""
    rows = [replace(row, val_difference=None, gain_over_unimodal=None) for row in table.rows]
    if table.split != "val":
        rows = [
            replace(row, val={}, val_others={}, plain_val_score=float("nan"), clips={**row.clips, "val": 0})
            for row in rows
        ]
        rows = [replace(row, exposure={k: v for k, v in row.exposure.items() if k != "val"}) for row in rows]
    return replace(table, rows=tuple(rows), best_on_val=None)
