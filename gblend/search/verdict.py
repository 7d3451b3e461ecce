"""What a search has gained, in sentences for the terminal and the report. The comparison with no search comes first."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from operator import attrgetter
from statistics import fmean

from gblend.config.automatic_rules import HARDLY_TRAINED
from gblend.methods import label_of_row
from gblend.results.answers import what_narrows
from gblend.results.class_coverage import class_coverage_notes
from gblend.results.comparison import guess_of
from gblend.results.comparison_table import comparison_tables
from gblend.results.differences import Difference, Differences, scores_by, with_predictors
from gblend.results.run_notes import has_diverged
from gblend.results.score_limits import score_limits
from gblend.results.stored_predictions import StoredPredictions
from gblend.results.table import ComparisonTable, MethodRow
from gblend.results.text_format import decimal, seeds_text, with_interval
from gblend.results.trained_scores import without_trained_scores
from gblend.runs.finished_runs import FinishedRun, read_run
from gblend.runs.model_notes import hardly_trained_notes
from gblend.runs.noisy_weights import noisy_weight_notes
from gblend.runs.schedule_notes import schedule_notes
from gblend.schemas.heads import FUSED, branches_of
from gblend.schemas.run import BEST_HEAD, MEAN, STACK, RunResult
from gblend.search.choice_without_race import Choice
from gblend.search.final_comparison import EQUAL, PAPER_SCHEDULE, RECIPE, UNSEARCHED, WINNER, paper_label
from gblend.search.point_text import with_point
from gblend.search.race import AS_GOOD, RECIPE_TRIAL
from gblend.search.trial_config import BEST_FILE, CHEAPEST_FILE
from gblend.search.trial_results import objective_label
from gblend.search.winner import Selection

BASELINES = {PAPER_SCHEDULE: "the paper's schedule", EQUAL: label_of_row(EQUAL)}
"""Baselines with the winner's other settings, with their names in a sentence."""

WITHOUT_SCHEDULE = (
    f"{BEST_FILE} still has the winner; to train the recipe's own schedule, give --method online instead of --schedule."
)
"""Advice if the winner scores below no search. The final comparison never changes the winner."""


@dataclass(frozen=True, kw_only=True, slots=True)
class FinalResult:
    """The finished final comparison of a search, or that of its trials' models (`gblend.search.stored_models`)."""

    tables: tuple[ComparisonTable, ...]
    """That of all tasks first."""
    labelled_tables: tuple[ComparisonTable, ...]
    """The same as readers see them: a row for each set of runs, and the winner's first."""
    legend: str
    headline: str
    """The winner against no search."""
    facts: tuple[str, ...]
    has_new_seeds: bool = True
    """False if the rows are the models of trials."""


def compare_rows(directories: Mapping[str, Sequence[str]]) -> FinalResult | None:
    """Compare the finished runs of each row, by the predictor of the winner. None without any."""
    if not directories:
        return None
    of_winner = read_run(directories[WINNER][0]).config
    read_alike = partial(read_run, predict_by=of_winner["predict_by"], hardly_trained_fused=of_winner[HARDLY_TRAINED])
    runs = {row: [*map(read_alike, of_row)] for row, of_row in directories.items()}
    finished = [replace(run, result=replace(run.result, method=row)) for row, own in runs.items() for run in own]
    results = [run.result for run in finished]
    stored = StoredPredictions(finished)
    with stored.reading() as read:
        differences = Differences(read)
        baselines = (UNSEARCHED, PAPER_SCHEDULE)
        # Val has chosen the winner, so it cannot stand in for a test split of trained clips.
        split = "test" if any("test" in result.scores for result in results) else "val"
        tables = comparison_tables(
            results, finished=finished, differences=differences, search_baselines=baselines, split=split
        )
        better = better_predictors(without_trained_scores(results), differences, split=split)
    labels = {row: row for row in runs} | {PAPER_SCHEDULE: paper_label(runs[PAPER_SCHEDULE][0].config)}
    diverged = [
        f"'{labels[row]}' has diverged in {count} of {len(of_row)} runs, which lower its mean."
        for row, of_row in runs.items()
        if (count := sum(map(has_diverged, of_row)))
    ]
    labelled = (replace(run, result=replace(run.result, method=labels[run.result.method])) for run in finished[::-1])
    distinct = [*{run.directory: run for run in labelled}.values()]  # Rows may share their runs.
    of_runs = [*noisy_weight_notes(distinct), *hardly_trained_notes(distinct), *schedule_notes(distinct)]
    of_clips = [*stored.notes(tables[0].split), *class_coverage_notes(finished)]
    others = {row: name for row, name in BASELINES.items() if directories.get(row) != directories[WINNER]}
    labelled_tables = tuple(_for_readers(table, labels, directories) for table in tables)
    limits = score_limits(labelled_tables[0])
    guessing = against_guessing(tables[0], finished)
    return FinalResult(
        tables=tables,
        labelled_tables=labelled_tables,
        legend=_legend(labels),
        headline=_against_no_search(tables[0], is_same=directories[WINNER] == directories.get(UNSEARCHED)),
        facts=(*guessing, *limits, *compare_with(tables[0], WINNER, others), *better, *diverged, *of_runs, *of_clips),
    )


def _for_readers(
    table: ComparisonTable, labels: Mapping[str, str], directories: Mapping[str, Sequence[str]]
) -> ComparisonTable:
    """Join the rows that share their runs, and put the winner first."""
    by_runs: dict[tuple[str, ...], list[MethodRow]] = {}
    for row in sorted(table.rows, key=lambda row: (row.method != WINNER, list(labels).index(row.method))):
        by_runs.setdefault(tuple(directories[row.method]), []).append(row)
    joined = []
    for rows in by_runs.values():
        names = [row.method for row in rows]
        label = " = ".join(f"{labels[name]} (winner)" if name == WINNER else labels[name] for name in names)
        differences = {name: each for name, each in rows[0].differences.items() if name not in names}
        joined.append(replace(rows[0], method=label, differences=differences))
    return replace(table, rows=tuple(joined))


def verdict(selection: Selection | None, final: FinalResult | None, *, tasks: Sequence[str] = ()) -> list[str]:
    """Return all sentences, the most important one first. ``tasks`` are their names, if there are several."""
    if selection is None:
        return ["No trial was finished."]
    headline, facts = ("", ()) if final is None else (final.headline, final.facts)
    return [*filter(None, [headline, _winner_text(selection, tasks), *facts, _cheapest_text(selection)])]


def compare_with(table: ComparisonTable, method: str, baselines: Mapping[str, str]) -> list[str]:
    """Describe how far a method is from each baseline, given with its name in a sentence."""
    row = table.row(method)
    return [
        f"Against {name}: {_difference_text(difference)}."
        for baseline, name in baselines.items()
        if row and (difference := row.differences.get(baseline))
    ]


def better_predictors(results: Sequence[RunResult], differences: Differences, *, split: str) -> list[str]:
    """Name the predictor and the unimodal head that are best on val, if they clearly beat the winner's score.

    Both are looked for in the winner's models. The predictors of equal weights count too, because they need no search.
    """
    runs = {row: [with_predictors(run) for run in results if run.method == row] for row in (WINNER, RECIPE)}
    winner = scores_by(attrgetter("primary"), runs[WINNER], split=split)
    predictors = (STACK, MEAN, BEST_HEAD, FUSED)
    modalities = [name for name in branches_of(runs[WINNER][0].heads) if name != FUSED]
    sentences = []
    for row, names, subject in (
        (WINNER, predictors, "The winner is clearly better with --predict-by {}"),
        (WINNER, modalities, "The winner's head of {} alone is clearly better"),
        (RECIPE, predictors, "Without a search, --method equal --predict-by {} is clearly better than the winner"),
    ):
        name = _best_on_val(runs[row], names)
        gain = differences.between(scores_by(lambda _, name=name: name, runs[row], split=split), winner)
        if gain and gain.is_clear and gain.mean > 0:
            sentences.append(f"{subject.format(name)}: {with_interval(gain)}.")
    return sentences


def _best_on_val(runs: Sequence[RunResult], names: Sequence[str]) -> str:
    """Return the best of some heads or predictors; empty if none has scores on val."""
    scored = [name for name in names if runs and all(name in run.scores.get("val", {}) for run in runs)]
    return max(scored, key=lambda name: fmean(run.scores["val"][name].value for run in runs), default="")


def against_guessing(
    table: ComparisonTable, runs: Sequence[FinishedRun], evaluations: Mapping[tuple[str, str], str] | None = None
) -> list[str]:
    """Return a sentence if a lucky guess reaches the winner's score. ``evaluations`` are as for `guess_of`."""
    winner = table.row(WINNER)
    assert winner is not None
    guess = guess_of(runs, replace(table, rows=(winner,)), evaluations)
    label = table.label(winner)
    score = table.score(winner)
    if guess is None or label.is_mostly_trained or not score <= guess.limit:
        return []
    if score <= guess.score or guess.rules_out_lead(score, clips=label.clips):
        return [f"The winner is no better than guessing, which scores {decimal(guess.score)}."]
    return [f"The winner may be no better than guessing, which scores {decimal(guess.score)}: its lead may be chance."]


def no_unseen_score(table: ComparisonTable) -> str:
    """Return the headline for a winner whose final score is left out."""
    return f"The winner has no score on unseen clips of {table.split}, so what the search has gained is unknown."


def _against_no_search(table: ComparisonTable, *, is_same: bool) -> str:
    found, unsearched = table.row(WINNER), table.row(UNSEARCHED)
    assert found is not None
    if table.label(found).is_mostly_trained:
        return no_unseen_score(table)
    seeds = seeds_text(len(found.seeds), "new seed")
    score = f"{decimal(table.score(found))} {table.label().title} with {seeds}"
    if unsearched is None:
        return f"The winner reaches {score}. The command of the search adds the comparison with no search."
    if is_same:
        return f"The search found nothing better than the recipe's own schedule, which reaches {score}."
    scores = f"{score}, against {decimal(table.score(unsearched))} for the recipe's own schedule"
    difference = found.differences.get(UNSEARCHED)
    if difference is None:
        return f"The search cannot be compared with no search on the same clips: {scores}."
    outcome = "beats no search" if difference.mean > 0 else "scores clearly below the settings that it began with"
    outcome = outcome if difference.is_clear else "does not clearly beat no search"
    advice = "" if difference.is_clear else f" {what_narrows(difference, folds=None)}"
    if difference.mean < 0:
        advice += f" {WITHOUT_SCHEDULE}"
    return f"The search {outcome}: {scores}. The difference is {_difference_text(difference)}.{advice}"


def _difference_text(difference: Difference) -> str:
    return (
        f"{with_interval(difference)}, {'more than chance explains' if difference.is_clear else 'which may be chance'}"
    )


def _winner_text(selection: Selection, tasks: Sequence[str]) -> str:
    winner = selection.winner
    race = selection.race
    choice = selection.choice
    scored = f"{objective_label([winner], tasks).metric_text} on {winner.split}"
    if selection.keeps_recipe:
        why = "No trial has been compared with the recipe's schedule yet"
        if race is not None:
            why = f"No trial has a lead on {winner.split} with {seeds_text(len(race.seeds), 'seed')}"
        elif choice is not None:
            why = _why_recipe_stays(choice, split=winner.split)
        return f"{why}, so {BEST_FILE} is the recipe's own schedule (trial {winner.number})."
    text = f"Trial {winner.number} is best: {with_point(winner.trial_config, winner.point)}"
    if choice is not None and choice.lead is not None:
        return f"{text}, {decimal(winner.objective)} {scored}. It leads trial {RECIPE_TRIAL} by {_lead_text(choice)}."
    if race is None:
        unfinished = (
            "" if winner.state == "finished" else f", after {len(winner.reached)} epochs. No trial is finished yet"
        )
        return f"{text}, {decimal(winner.objective)} {scored}{unfinished}."
    against = f", against {decimal(race.mean(RECIPE_TRIAL))} for the recipe's" if RECIPE_TRIAL in race.scores else ""
    return f"{text}, {decimal(race.mean(winner.number))} {scored} with {seeds_text(len(race.seeds), 'seed')}{against}."


def _why_recipe_stays(choice: Choice, *, split: str) -> str:
    if choice.best == RECIPE_TRIAL:
        return f"No finished trial scores higher on {split} than trial {RECIPE_TRIAL}"
    if choice.standard_error is None:
        return f"The lead of trial {choice.best} on {split} has no standard error, which needs several known groups"
    return f"Trial {choice.best} leads on {split} by only {_lead_text(choice)}"


def _lead_text(choice: Choice) -> str:
    return f"{decimal(choice.lead)}, with a standard error of {decimal(choice.standard_error)}"


def _cheapest_text(selection: Selection) -> str:
    winner, cheapest, race = selection.winner, selection.cheapest, selection.race
    if cheapest == winner:
        return f"No cheaper schedule has proved as good, so {CHEAPEST_FILE} has the winner, too."
    return (
        f"The cheapest schedule that is as good is trial {cheapest.number}, in {CHEAPEST_FILE}: "
        f"{with_point(cheapest.trial_config, cheapest.point)}, {cheapest.branch_epochs:.4g} branch epochs "
        f"instead of {winner.branch_epochs:.4g}, and at most {AS_GOOD} lower on {winner.split} with "
        f"{seeds_text(len(race.seeds) if race else 1, 'seed')}."
    )


def _legend(labels: Mapping[str, str]) -> str:
    meanings = {
        WINNER: "is the winner, trained again with new seeds.",
        UNSEARCHED: "is the recipe's own online, with your flags.",
        PAPER_SCHEDULE: f"is the paper's method with these super-epochs. It and '{EQUAL}' have the "
        "winner's other settings.",
        RECIPE: "has equal weights and the settings without a search.",
    }
    return " ".join(f"'{labels[row]}' {meaning}" for row, meaning in meanings.items() if row in labels)
