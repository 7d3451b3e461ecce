"""The table of trials that the log shows when they have ended."""

import math
from collections.abc import Sequence

from gblend.config import TrainConfig
from gblend.config.dotted_names import dotted_names
from gblend.config.settings import config_at, setting_of
from gblend.methods import find_method
from gblend.methods.planning import METHOD_SETTINGS
from gblend.results.text_format import aligned, decimal
from gblend.search.point_text import method_text, setting_name, value_text
from gblend.search.race import RECIPE_TRIAL
from gblend.search.trial_results import Trial, objective_label

BEST_ROWS = 10
"""A longer search shows only this number of its best trials, and always its first trial and its winner."""

UNREAD = "–"

STATES = ("finished", "stopped", "running", "failed")
"""In the order of the rows. The score of a trial that has not finished is one of an earlier epoch."""


def trial_table(trials: Sequence[Trial], recipe: TrainConfig, *, winner: Trial, tasks: Sequence[str] = ()) -> str:
    """Return a row for each trial, the best first, with a column for each setting that varies."""
    ranked = sorted(trials, key=_rank)
    always = (RECIPE_TRIAL, winner.number)
    shown = ranked[:BEST_ROWS] + [trial for trial in ranked[BEST_ROWS:] if trial.number in always]
    settings = _varying_settings(trials, recipe)
    label = objective_label(trials, tasks)
    titles = ["trial", "method", *map(setting_name, settings), "state", "epochs"]
    titles += [label.short_title, "branch epochs", "s"]
    rows = [
        [
            str(trial.number),
            method_text(trial.trial_config),
            *(cells[trial.number] for cells in settings.values()),
            trial.state,
            str(trial.last.epoch if trial.last else 0),
            decimal(trial.objective),
            f"{round(trial.branch_epochs, 1):g}",
            f"{trial.last.seconds:.0f}" if trial.last else "",
        ]
        for trial in shown
    ]
    table = f"{label.metric_text}\n\n" * bool(tasks) + aligned(titles, rows)
    if len(shown) < len(trials):
        return f"{table}\nThese are {len(shown)} of {len(trials)} trials; the report and trials.parquet have all."
    return table


def _rank(trial: Trial) -> tuple[int, float, float, int]:
    score = trial.objective if math.isfinite(trial.objective) else -math.inf
    return STATES.index(trial.state), -score, trial.branch_epochs, trial.number


def _varying_settings(trials: Sequence[Trial], recipe: TrainConfig) -> dict[str, dict[int, str]]:
    """Return the cells of each setting that varies, by trial. A setting that changes in a run has its last value."""
    configs = {trial.number: trial.trial_config.config(recipe) for trial in trials}
    configs = {number: config_at(config, config.epochs) for number, config in configs.items()}
    given = (name for trial in trials for name in dotted_names(recipe, trial.trial_config.settings))
    names = dict.fromkeys(name for name in given if name != "later")
    columns = {}
    for name in names:
        values = {number: setting_of(config, name) for number, config in configs.items()}
        cells = {t.number: value_text(values[t.number]) if _reads(t, name) else UNREAD for t in trials}
        if len(set(map(repr, values.values()))) > 1 and set(cells.values()) != {UNREAD}:
            columns[name] = cells
    return columns


def _reads(trial: Trial, setting: str) -> bool:
    name = setting.removeprefix("blend.")
    return name not in METHOD_SETTINGS or find_method(trial.trial_config.method).reads(name)
