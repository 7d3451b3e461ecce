"""The scores of a search without a final comparison (``--no-retrain``): the models of its winner and of trial 0.

No trial is scored on the split of the final comparison, so that this split chooses nothing. Once the winner is chosen,
these two models are evaluated on its central windows, as the runs of a final comparison are:

    scores/NNNN.json            the scores of a trial's model (`gblend.runs.evaluation_files`)
    scores/NNNN.clips.parquet   its predictions, for the paired difference
"""

import logging
from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from functools import cache
from typing import Literal

from gblend.config import ComputeConfig
from gblend.data.choose_window import CENTRAL
from gblend.results.answers import LACKS
from gblend.results.comparison_table import comparison_tables
from gblend.results.differences import Differences
from gblend.results.score_limits import score_limits
from gblend.results.score_records import add_evaluation
from gblend.results.stored_predictions import StoredPredictions
from gblend.results.table import ComparisonTable
from gblend.results.text_format import decimal, with_interval
from gblend.runs.evaluation_files import clip_scores_path, read_evaluation
from gblend.runs.identity.run_files import delete_ray_directories
from gblend.runs.noisy_weights import noisy_weight_notes
from gblend.runs.stack_notes import stack_notes
from gblend.search.choice_without_race import has_run, read_trial_run
from gblend.search.final_comparison import UNSEARCHED, WINNER
from gblend.search.point_text import method_text
from gblend.search.search_config import Search
from gblend.search.trial_config import BEST_FILE
from gblend.search.trial_files import RUN_DIRECTORY
from gblend.search.trial_results import Trial
from gblend.search.verdict import FinalResult, against_guessing, compare_rows, no_unseen_score
from gblend.search.winner import Selection, final_runs
from gblend.storage.documents import to_json, write_json
from gblend.storage.files import exists
from gblend.workers.evaluate_run import EvaluationTask, Evaluator

logger = logging.getLogger(__name__)

SCORES_DIRECTORY = "scores"


def score_models(search: Search, selection: Selection, *, resources: Callable[[], ComputeConfig]) -> None:
    """Evaluate the models of the winner and of its baseline, unless that has been done. This trains nothing."""
    if selection.winner.state != "finished":
        return
    storage = f"{search.out}/{SCORES_DIRECTORY}"
    delete_ray_directories(storage)  # A driver that was killed may have left some.
    # The winner comes last, so that its score never appears without that of its baseline.
    trials = [trial for trial in reversed(_rows(selection).values()) if not exists(_scores_path(search.out, trial))]
    resources = cache(resources)  # Beside running workers, the choice could differ, and replace them.
    with closing(Evaluator()) as evaluator:
        for trial in trials:
            logger.info(f"scoring the model of trial {trial.number} on {search.final_split}")
            path = _scores_path(search.out, trial)
            task = EvaluationTask(
                run=f"{trial.directory}/{RUN_DIRECTORY}",
                data=search.data,
                split=search.final_split,
                views=CENTRAL,
                clips_out=clip_scores_path(path),
                annotations_file=search.recipe.annotations_file,  # Labels may have been corrected since the trials.
            )
            write_json(path, to_json(evaluator.evaluate(task, resources(), storage=storage)))


def read_final(out: str, selection: Selection | None) -> FinalResult | None:
    """Return the final comparison of a search, or else the scores of its stored models. None if it has neither."""
    if selection is None:
        return None
    return compare_rows(final_runs(out, selection.winner)) or compare_models(out, selection)


def _rows(selection: Selection) -> dict[str, Trial]:
    """Return the trials to score, by the names that the same rows have in a final comparison."""
    if selection.baseline is None or selection.baseline == selection.winner or not has_run(selection.baseline):
        return {WINNER: selection.winner}
    return {WINNER: selection.winner, UNSEARCHED: selection.baseline}


def _scores_path(out: str, trial: Trial) -> str:
    return f"{out}/{SCORES_DIRECTORY}/{trial.number:04d}.json"


def compare_models(out: str, selection: Selection) -> FinalResult | None:
    """Return the scores that `score_models` has stored. None if it has not scored the winner."""
    trials = {row: trial for row, trial in _rows(selection).items() if exists(_scores_path(out, trial))}
    if WINNER not in trials:
        return None
    runs = []
    files = {}
    notes: list[str] = []
    split: Literal["test", "val"] = "test"
    for row, trial in trials.items():
        run = read_trial_run(trial, row=row)
        path = _scores_path(out, trial)
        scores = read_evaluation(path)
        runs.append(replace(run, result=add_evaluation(run, run.result, scores, path=path)))
        split = "test" if scores.split == "test" else "val"
        files[run.directory, split] = path
        notes += [note for note in scores.notes if note not in stack_notes([run.result])]
    notes += stack_notes(run.result for run in runs)  # One for both, whose stacks may differ.
    notes += noisy_weight_notes([read_trial_run(trial, row=f"trial {trial.number}") for trial in trials.values()])
    stored = StoredPredictions(runs, evaluations=files)
    with stored.reading() as read:
        results = [run.result for run in runs]
        tables = comparison_tables(
            results, finished=runs, differences=Differences(read), search_baselines=[UNSEARCHED], split=split
        )
    labels = {row: f"trial {trial.number}: {method_text(trial.trial_config)}" for row, trial in trials.items()}
    labels[WINNER] += " (winner)"
    labelled_tables = tuple(_with_labels(table, labels) for table in tables)
    guessing = against_guessing(tables[0], runs, files)
    return FinalResult(
        tables=tables,
        labelled_tables=labelled_tables,
        legend="Each row is the model that a trial has stored. Nothing was trained again.",
        headline=_headline(tables[0], selection),
        facts=tuple(dict.fromkeys([*guessing, *score_limits(labelled_tables[0]), *notes, *stored.notes(split)])),
        has_new_seeds=False,
    )


def _with_labels(table: ComparisonTable, labels: dict[str, str]) -> ComparisonTable:
    rows = sorted(table.rows, key=lambda row: row.method != WINNER)
    return replace(table, rows=tuple(replace(row, method=labels[row.method]) for row in rows))


def _headline(table: ComparisonTable, selection: Selection) -> str:
    found = table.row(WINNER)
    unsearched = table.row(UNSEARCHED)
    assert found is not None
    if table.label(found).is_mostly_trained:
        return no_unseen_score(table)
    score = f"{decimal(table.score(found))} {table.label().title}"
    if selection.keeps_recipe:
        return f"The search keeps the recipe's own schedule, whose model reaches {score} with one seed."
    if unsearched is None:
        return f"The winner's model reaches {score} with one seed. It is not compared with the recipe's own schedule."
    difference = found.differences.get(UNSEARCHED)
    interval = "" if difference is None else f" ({with_interval(difference)})"
    sentences = [
        f"The winner's model reaches {score}, against {decimal(table.score(unsearched))} for that of the recipe's own "
        f"schedule{interval}. This compares two models of one seed, and not two schedules: another seed may change the "
        "difference. The same command without --no-retrain measures that."
    ]
    if difference is not None and difference.lacks not in ("", "seeds"):
        sentences.append(LACKS[difference.lacks])
    if difference is not None and difference.mean < 0:
        sentences.append(f"{BEST_FILE} still has the winner; the other model is in trials/0000/run.")
    return " ".join(sentences)
