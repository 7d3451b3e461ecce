"""The HTML report of a search: the winner and its comparison with the baselines, then all trials."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from gblend.report.figure_files import write_figures
from gblend.report.figures import all_heads, weights_figure
from gblend.report.page import Figure, figure_section, render_page, settings, versions
from gblend.report.trial_figures import (
    cost_figure,
    curves_figure,
    importance_figure,
    methods_of,
    parallel_figure,
    why_no_importance,
)
from gblend.results.table_columns import Group, clips_caption, comparison_columns
from gblend.results.text_format import decimal
from gblend.runs.finished_runs import FinishedRun
from gblend.runs.identity.dataset_location import read_location
from gblend.schemas.heads import task_names
from gblend.search.budget import planned_trials
from gblend.search.choice_without_race import choice_notes, read_trial_run
from gblend.search.cost import trained_branch_epochs
from gblend.search.final_comparison import EQUAL, FINAL_DIRECTORY, UNSEARCHED
from gblend.search.point_text import method_text, point_text, value_text
from gblend.search.race import RACE_DIRECTORY, Race
from gblend.search.search_file import LEAKS, WARNINGS, notes_on_trials, stored_notes
from gblend.search.stored_models import read_final
from gblend.search.trial_config import SEARCH_FILE
from gblend.search.trial_files import load_trials
from gblend.search.trial_results import Trial, objective_label, pareto_trials, scored_split, search_notes
from gblend.search.verdict import FinalResult, verdict
from gblend.search.winner import Selection, read_about, read_selection
from gblend.storage.documents import read_object

CURVES = (
    "Objective after every epoch. Trials that end with a dot are finished; those that end with "
    "a cross were stopped early or failed."
)
PARALLEL = "Each line is a trial: its settings and its objective. The winner has a strong line; paler ones are worse."
IMPORTANCE = (
    "Share of the objective's variance that each setting explains alone, by functional ANOVA of the finished trials "
    "that drew it."
)
COST = "Finished trials. Numbered ones are not beaten by any other trial at the same or a lower cost."
FINAL_COLUMNS: tuple[Group, ...] = ("heads", "clips", "metrics", "differences", "cost", "repeats")
WEIGHTS = "Loss weights of the winning trial, after each estimate."


def write_search_report(
    directory: str, *, out: str, title: str = "", final: FinalResult | None = None, figures: str = ""
) -> str:
    """Write the report of a search from its files, also while it runs, and return its path.

    ``final`` is its final comparison, if the caller has computed it already. ``figures`` is a directory for SVG files.
    """
    trials, config = load_trials(directory), read_object(f"{directory}/{SEARCH_FILE}")
    selection, notes = read_selection(directory, trials), search_notes(trials, planned_trials(directory))
    notes += [*stored_notes(config), *notes_on_trials(directory, trials), *choice_notes(selection and selection.choice)]
    config = {name: value for name, value in config.items() if name not in (LEAKS, WARNINGS)}
    best, about = selection and selection.winner, read_about(directory)
    finished = best if best and best.state == "finished" else None
    final = final or read_final(directory, selection)
    if final is None:
        notes.append("The winner has no final score yet; the command of the search adds it.")
    return write_search_page(
        trials,
        out=out,
        title=title or f"Search of {config['name']} on {read_location(directory, config).path}",
        selection=selection,
        final=final,
        best_run=finished and read_trial_run(finished, row=method_text(finished.trial_config)),
        shares=about.get("importance", {}),
        why_no_shares=why_no_importance(trials, config["search"])
        or "It is computed after the last trial, if the objectives differ.",
        config={**config, **({"final_seeds": final.tables[0].rows[0].seeds} if final and final.has_new_seeds else {})},
        command=about.get("command", ""),
        notes=notes,
        figures=figures,
        further_costs={
            "race": trained_branch_epochs(f"{directory}/{RACE_DIRECTORY}"),
            "final comparison": trained_branch_epochs(f"{directory}/{FINAL_DIRECTORY}"),
        },
    )


def write_search_page(
    trials: Sequence[Trial],
    *,
    out: str,
    title: str,
    selection: Selection | None,
    final: FinalResult | None,
    best_run: FinishedRun | None,
    shares: Mapping[str, float],
    why_no_shares: str,
    config: Mapping[str, Any],
    command: str,
    notes: Sequence[str] = (),
    further_costs: Mapping[str, float] | None = None,
    figures: str = "",
) -> str:
    """Write the report and return its path.

    ``shares`` is the importance of settings, or ``why_no_shares`` says why there is none. ``notes`` stand beside the
    winner. ``further_costs`` has the branch epochs of the parts that follow the trials, by name.
    """
    tasks = final.tables[0].tasks if final else task_names(best_run.result.heads if best_run else ())
    best, (headline, *facts) = selection and selection.winner, verdict(selection, final, tasks=tasks)
    metric = objective_label(trials, tasks).metric_text
    methods, heads = methods_of(trials), () if best_run is None else all_heads([best_run])
    names = (*heads, *methods)
    weights = Figure(missing="No trial was finished.") if best_run is None else weights_figure([best_run])
    section = partial(figure_section, names=names, legend=methods if len(methods) > 1 else (), layout="panels wide")
    page = render_page(
        "search.html.jinja",
        names=names,
        title=title,
        subtitle=_subtitle(trials, metric, further_costs or {}),
        headline=headline,
        facts=[*dict.fromkeys([*facts, *notes])],
        split=scored_split(trials),
        race=race_table(trials, selection.race) if selection and selection.race else None,
        best=None
        if best is None
        else [(name, value_text(value)) for name, value in best.trial_config.settings.items()],
        best_method="" if best is None else method_text(best.trial_config),
        figures={
            "curves": section("Learning curves", replace(curves_figure(trials, metric, names, best), caption=CURVES)),
            "parallel": section(
                "Settings of all trials",
                replace(parallel_figure(trials, names, best), caption=PARALLEL),
                layout="scroll",
            ),
            "importance": section(
                "Importance of settings",
                replace(importance_figure(shares, why_no_shares), caption=IMPORTANCE),
                legend=(),
            ),
            "cost": section("Objective and cost", replace(cost_figure(trials, metric, names), caption=COST)),
            "weights": section(
                "Weights of the best trial",
                replace(weights, caption=WEIGHTS),
                legend=heads if len(heads) > 1 else (),
            ),
        },
        front=[trial_row(trial, best) for trial in pareto_trials(trials)],
        final=final and _final_table(final),
        metric=metric,
        trials=[trial_row(trial, best) for trial in sorted(trials, key=lambda t: t.number)],
        settings=settings([config]),
        versions=versions(),
        command=command,
    )
    write_figures(page, figures)
    return page.write(out)


def _final_table(final: FinalResult) -> dict[str, Any]:
    table = final.labelled_tables[0]
    columns = comparison_columns(table, (UNSEARCHED, EQUAL))
    shown = (column for group in FINAL_COLUMNS for column in columns[group] if column.is_filled)
    return {
        "has_new_seeds": final.has_new_seeds,
        "scores": table.label().title,
        "methods": [row.method for row in table.rows],
        "columns": list(shown),
        "legend": " ".join([clips_caption(table, [table.split]), final.legend, *table.predictor_notes]),
    }


def race_table(trials: Sequence[Trial], race: Race) -> list[list[str]]:
    """Return the titles of the columns, and a row for each entrant, for the terminal and the template."""
    titles = ["trial", "method", *(f"seed {seed}" for seed in race.seeds), "mean", "branch epochs"]
    rows = [
        [
            str(trial.number),
            method_text(trial.trial_config),
            *map(decimal, (*race.scores[trial.number], race.mean(trial.number))),
            f"{round(trial.branch_epochs, 1):g}",
        ]
        for trial in trials
        if trial.number in race.scores
    ]
    return [titles, *rows]


def trial_row(trial: Trial, best: Trial | None) -> dict[str, Any]:
    """Return a trial as a row of a table, for the terminal and the templates."""
    last, is_best = trial.last, trial is best
    return {
        "number": trial.number,
        "best": is_best,
        "state": trial.state,
        "method": method_text(trial.trial_config),
        "objective": decimal(trial.objective),
        "to_best": "" if best is None or is_best else decimal(trial.objective - best.objective, signed=True),
        "epochs": 0 if last is None else last.epoch,
        "branch_epochs": f"{round(trial.branch_epochs, 1):g}",
        "estimation_epochs": "0" if last is None else f"{round(last.estimation_epochs, 1):g}",
        "seconds": "" if last is None else f"{last.seconds:.0f}",
        "point": point_text(trial.point),
        "reason": trial.reason,
    }


def _subtitle(trials: Sequence[Trial], metric: str, further_costs: Mapping[str, float]) -> str:
    counts = {state: sum(trial.state == state for trial in trials) for state in ("finished", "stopped", "failed")}
    parts = [f"{len(trials)} trials", *(f"{count} {state}" for state, count in counts.items() if count)]
    costs = {"trials": sum(trial.branch_epochs for trial in trials)}
    costs |= {name: cost for name, cost in further_costs.items() if cost}
    total = f"{sum(costs.values()):g} branch epochs in all"
    if len(costs) > 1:
        total += f" ({', '.join(f'{name} {cost:g}' for name, cost in costs.items())})"
    return " · ".join([*parts, f"chosen by {scored_split(trials)} {metric}", total])
