"""What a search has gained, in sentences for the terminal and the report. The comparison with no search comes first."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from gblend.methods import label_of_row
from gblend.results.comparison_table import comparison_tables, paired_difference
from gblend.results.run_notes import has_diverged
from gblend.results.table import ComparisonTable, Difference, MethodRow
from gblend.results.text_format import decimal, seeds_text, with_sd
from gblend.runs.finished_runs import read_run
from gblend.schemas.heads import FUSED, branches_of
from gblend.schemas.run import BEST_HEAD, MEAN, STACK, HeadScore, RunResult
from gblend.scoring.head_metrics import metric_text
from gblend.search.final_comparison import EQUAL, PAPER_SCHEDULE, RECIPE, UNSEARCHED, WINNER, paper_label
from gblend.search.point_text import with_point
from gblend.search.race import AS_GOOD, RECIPE_TRIAL
from gblend.search.trial_config import BEST_FILE, CHEAPEST_FILE
from gblend.search.winner import Selection

BASELINES = {PAPER_SCHEDULE: "the paper's schedule", EQUAL: label_of_row(EQUAL)}
"""Baselines with the winner's other settings, with their names in a sentence."""

WITHOUT_SCHEDULE = (
    f"{BEST_FILE} still has the winner; to train the recipe's own schedule, give --method online instead of --schedule."
)
"""Advice if the winner scores below no search. The final comparison never changes the winner."""


@dataclass(frozen=True, kw_only=True, slots=True)
class FinalResult:
    """The finished final comparison of a search."""

    tables: tuple[ComparisonTable, ...]
    """That of all tasks first."""
    labelled_tables: tuple[ComparisonTable, ...]
    """The same as readers see them: a row for each set of runs, and the winner's first."""
    legend: str
    headline: str
    """The winner against no search."""
    facts: tuple[str, ...]


def compare_rows(directories: Mapping[str, Sequence[str]]) -> FinalResult | None:
    """Compare the finished runs of each row, by the predictor of the winner. None without any."""
    if not directories:
        return None
    predictor = read_run(directories[WINNER][0]).config["predict_by"]
    runs = {row: [read_run(run, predictor) for run in of_row] for row, of_row in directories.items()}
    results = {row: [replace(run.result, method=row) for run in of_row] for row, of_row in runs.items()}
    tables = comparison_tables(
        [run for row in results.values() for run in row], also_against=(UNSEARCHED, PAPER_SCHEDULE)
    )
    labels = {row: row for row in runs} | {PAPER_SCHEDULE: paper_label(runs[PAPER_SCHEDULE][0].config)}
    diverged = [
        f"'{labels[row]}' has diverged in {count} of {len(of_row)} runs, which lower its mean."
        for row, of_row in runs.items()
        if (count := sum(map(has_diverged, of_row)))
    ]
    others = {row: name for row, name in BASELINES.items() if directories.get(row) != directories[WINNER]}
    return FinalResult(
        tables=tables,
        labelled_tables=tuple(_for_readers(table, labels, directories) for table in tables),
        legend=_legend(labels),
        headline=_against_no_search(tables[0], is_same=directories[WINNER] == directories.get(UNSEARCHED)),
        facts=(*compare_with(tables[0], WINNER, others), *better_predictors(results, tables[0].split), *diverged),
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


def verdict(selection: Selection | None, final: FinalResult | None) -> list[str]:
    """Return all sentences, the most important one first."""
    if selection is None:
        return ["No trial was finished."]
    headline, facts = ("", ()) if final is None else (final.headline, final.facts)
    return [*filter(None, [headline, _winner_text(selection), *facts, _cheapest_text(selection)])]


def compare_with(table: ComparisonTable, method: str, baselines: Mapping[str, str]) -> list[str]:
    """Describe how far a method is from each baseline, given with its name in a sentence."""
    row = table.row(method)
    return [
        f"Against {name}: {_difference_text(difference)}."
        for baseline, name in baselines.items()
        if row and (difference := row.differences.get(baseline)) and math.isfinite(difference.mean)
    ]


def better_predictors(results: Mapping[str, Sequence[RunResult]], split: str) -> list[str]:
    """Name the best other predictor and the best head of one modality, if they clearly beat the winner's score.

    Both are looked for in the winner's models. The predictors of equal weights count too, because they need no search.
    """
    winner = {run.seed: run.primary_score(split) for run in results[WINNER]}
    predictors = (STACK, MEAN, BEST_HEAD, FUSED)
    modalities = [name for name in branches_of(results[WINNER][0].heads) if name != FUSED]
    sentences = []
    for row, names, subject in (
        (WINNER, predictors, "The winner is clearly better with --predict-by {}"),
        (WINNER, modalities, "The winner's head of {} alone is clearly better"),
        (RECIPE, predictors, "Without a search, --method equal --predict-by {} is clearly better than the winner"),
    ):
        scores = {name: {run.seed: _score_of(run, name, split) for run in results.get(row, ())} for name in names}
        gains = {name: paired_difference(each, winner, against=WINNER) for name, each in scores.items()}
        if clear := {name: gain for name, gain in gains.items() if gain and gain.is_clear and gain.mean > 0}:
            name, gain = max(clear.items(), key=lambda item: item[1].mean)
            sentences.append(f"{subject.format(name)}: {with_sd(gain.mean, gain.sd, signed=True)}.")
    return sentences


def _score_of(run: RunResult, name: str, split: str) -> HeadScore | None:
    """Return the score of a head or a predictor."""
    predictors = {} if run.predictions is None else run.predictions.scores.get(split, {})
    return run.scores.get(split, {}).get(name, predictors.get(name))


def _against_no_search(table: ComparisonTable, *, is_same: bool) -> str:
    found, unsearched = table.row(WINNER), table.row(UNSEARCHED)
    assert found is not None
    seeds = seeds_text(len(found.seeds), "new seed")
    score = f"{decimal(table.score(found))} {table.split} {table.metric_label} with {seeds}"
    if unsearched is None:
        return f"The winner reaches {score}. The command of the search adds the comparison with no search."
    if is_same:
        return f"The search found nothing better than the recipe's own schedule, which reaches {score}."
    scores = f"{score}, against {decimal(table.score(unsearched))} for the recipe's own schedule"
    difference = found.differences.get(UNSEARCHED)
    if difference is None or not math.isfinite(difference.mean):
        return f"The search cannot be compared with no search on the same clips: {scores}."
    outcome = "does not clearly beat" if not difference.is_clear else "beats" if difference.mean > 0 else "loses to"
    advice = f" {WITHOUT_SCHEDULE}" if difference.mean < 0 else ""
    return f"The search {outcome} no search: {scores}. The difference is {_difference_text(difference)}.{advice}"


def _difference_text(difference: Difference) -> str:
    amount = with_sd(difference.mean, difference.sd, signed=True)
    if difference.noise is None:
        return f"{amount}, and one seed does not show whether this is chance"
    return (
        f"{amount}, {'more' if difference.is_clear else 'not more'} than chance explains ({decimal(difference.noise)})"
    )


def _winner_text(selection: Selection) -> str:
    winner, race = selection.winner, selection.race
    scored = f"{metric_text(winner.metric)} on {winner.split}"
    if selection.keeps_recipe:
        why = "No trial has met the recipe's schedule on further seeds yet"
        if race is not None:
            why = f"No trial has a lead on {winner.split} with {seeds_text(len(race.seeds), 'seed')}"
        return f"{why}, so {BEST_FILE} is the recipe's own schedule (trial {winner.number})."
    text = f"Trial {winner.number} is best: {with_point(winner.trial_config.method, winner.point)}"
    if race is None:
        unfinished = (
            "" if winner.state == "finished" else f", after {len(winner.reached)} epochs. No trial is finished yet"
        )
        return f"{text}, {decimal(winner.objective)} {scored}{unfinished}."
    against = f", against {decimal(race.mean(RECIPE_TRIAL))} for the recipe's" if RECIPE_TRIAL in race.scores else ""
    return f"{text}, {decimal(race.mean(winner.number))} {scored} with {seeds_text(len(race.seeds), 'seed')}{against}."


def _cheapest_text(selection: Selection) -> str:
    winner, cheapest, race = selection.winner, selection.cheapest, selection.race
    if cheapest == winner:
        return f"No cheaper schedule has proved as good, so {CHEAPEST_FILE} has the winner, too."
    return (
        f"The cheapest schedule that is as good is trial {cheapest.number}, in {CHEAPEST_FILE}: "
        f"{with_point(cheapest.trial_config.method, cheapest.point)}, {cheapest.branch_epochs:.4g} branch epochs "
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
