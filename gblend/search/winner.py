"""The winner of a search and its final runs, as the files of the search tell, also while it runs."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from gblend.errors import InputError
from gblend.search.choice_without_race import Choice, recipe_trial
from gblend.search.final_comparison import WINNER
from gblend.search.race import RECIPE_TRIAL, Race, cheapest_as_good
from gblend.search.search_file import read_search
from gblend.search.trial_config import BEST_FILE
from gblend.search.trial_files import RUN_DIRECTORY, load_trials
from gblend.search.trial_results import Trial, best_so_far, best_trial
from gblend.search.upgrades import listed_runs
from gblend.storage.documents import read_optional


@dataclass(frozen=True, kw_only=True, slots=True)
class Selection:
    """The trials that a search has chosen so far."""

    winner: Trial
    cheapest: Trial
    """The cheapest trial that is as good as the winner, which may be the winner."""
    race: Race | None
    """None if the search has none, or has not finished one."""
    keeps_recipe: bool
    """Whether the winner is the recipe's own schedule."""
    choice: Choice | None = None
    """What has decided in place of a race."""
    baseline: Trial | None = None
    """The recipe's trial, if the search has one and has finished it."""


def select(
    trials: Sequence[Trial], race: Race | None, *, starts_from_recipe: bool, choice: Choice | None = None
) -> Selection | None:
    """Choose the winner. The recipe's schedule stays until it loses a race or a choice. None without any score."""
    scored = {trial.number: trial for trial in trials if trial.reached and trial.state != "failed"}
    decision = race or choice
    winner = scored.get(RECIPE_TRIAL if decision is None else decision.winner) if starts_from_recipe else None
    if (winner := winner or best_so_far(trials)) is None:
        return None
    return Selection(
        winner=winner,
        cheapest=winner if starts_from_recipe and decision is None else cheapest_as_good(trials, winner, race),
        race=race,
        keeps_recipe=starts_from_recipe and winner.number == RECIPE_TRIAL,
        choice=choice,
        baseline=recipe_trial(trials) if starts_from_recipe else None,
    )


def read_selection(out: str, trials: Sequence[Trial]) -> Selection | None:
    """Return `select` for the search in a directory."""
    begun = read_search(out)
    stored = read_about(out).get("choice")
    return select(
        trials,
        read_race(out),
        starts_from_recipe=begun is not None and begun.starts_from_recipe,
        choice=Choice(**stored) if stored else None,
    )


def read_race(out: str) -> Race | None:
    """Return the last race that the search in a directory has finished."""
    race = read_about(out).get("race")
    return Race.from_json(race) if race else None


def read_about(out: str) -> dict[str, Any]:
    """Return what ``best.json`` has about the winner and its runs; nothing before there is one."""
    return read_optional(f"{out}/{BEST_FILE}").get("about", {})


def final_runs(out: str, best: Trial | None) -> dict[str, list[str]]:
    """Return the run directories of each row of the final comparison; none if another trial has become the best."""
    about = read_about(out)
    return listed_runs(out, about) if best is None or best.number == about.get("trial") else {}


def winner_directory(out: str) -> str:
    """Return the run directory with the model of a search: the winner's first final run, or else a finished trial."""
    trials = load_trials(out)
    selection = read_selection(out, trials)
    winner = selection and selection.winner
    if runs := final_runs(out, winner):
        return runs[WINNER][0]
    best = winner if winner is not None and winner.state == "finished" else best_trial(trials)
    if best is None:
        raise InputError(f"{out} is a search without a finished trial, so it has no model yet; let it continue")
    return f"{best.directory}/{RUN_DIRECTORY}"
