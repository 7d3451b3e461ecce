"""The choice of a winner without a race (``--no-retrain``): the models of the trials meet on the clips that score them.

The best trial must lead the recipe's by more than the standard error of their paired difference. That error stands for
other clips. It cannot show how much another seed would change the two models, which `gblend.search.race` measures.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from operator import attrgetter
from typing import Literal

from gblend.errors import InputError
from gblend.results.differences import Difference, Differences, scores_by, with_predictors
from gblend.results.paired_interval import ROUNDING
from gblend.results.stored_predictions import StoredPredictions
from gblend.runs.finished_runs import FinishedRun, read_run
from gblend.schemas.run import RESULT_FILE
from gblend.search.race import RECIPE_TRIAL
from gblend.search.search_config import Search
from gblend.search.trial_files import RUN_DIRECTORY
from gblend.search.trial_results import Trial, best_trial, ranked_trials
from gblend.storage.files import exists


@dataclass(frozen=True, kw_only=True, slots=True)
class Choice:
    """The best finished trial against the recipe's. The fields are the keys of ``choice`` in ``best.json``."""

    best: int
    """Number of the finished trial with the highest score."""
    baseline: Literal["finished", "failed", "unfinished"] = "finished"
    """State of the recipe's trial at the time of the choice."""
    lead: float | None = None
    """Score of the best trial minus that of the recipe's. None if there was nothing to compare."""
    standard_error: float | None = None
    """That of the lead. None if the clips give none, for example because they are all of one group."""

    @property
    def winner(self) -> int:
        """The best trial if it has a lead or no baseline, or else the recipe's.

        >>> [Choice(best=3, lead=0.02, standard_error=error).winner for error in (0.01, 0.02, None)]
        [3, 0, 0]
        >>> Choice(best=3, baseline="failed").winner
        3
        """
        if self.baseline != "finished":
            return self.best
        if self.lead is None or self.standard_error is None:
            return RECIPE_TRIAL
        # If the models differ on one clip, the lead equals its standard error, and rounding must not decide.
        return self.best if self.lead > self.standard_error + ROUNDING else RECIPE_TRIAL


def choose(search: Search, trials: Sequence[Trial], *, earlier: Choice | None = None) -> Choice | None:
    """Compare the best finished trial with the recipe's. None if no trial has finished.

    An ``earlier`` choice between the same two trials stands if the user has deleted the loser's run since.
    """
    if (best := best_trial(trials)) is None:
        return None
    if (baseline := recipe_trial(trials)) is None:
        has_failed = any(trial.number == RECIPE_TRIAL and trial.state == "failed" for trial in trials)
        return Choice(best=best.number, baseline="failed" if has_failed else "unfinished")
    if best.objective <= baseline.objective:  # Of equal trials, `best_trial` is the cheapest.
        return Choice(best=RECIPE_TRIAL)
    if deleted := [trial for trial in (baseline, best) if not has_run(trial)]:
        if earlier is not None and (earlier.best, earlier.baseline) == (best.number, "finished"):
            return earlier
        raise InputError(
            f"trial {best.number} cannot be compared with trial {RECIPE_TRIAL}, because {deleted[0].directory}/"
            f"{RUN_DIRECTORY} is missing; restore it, or leave out --no-retrain, so that a race chooses the winner"
        )
    if (difference := _difference(search, best, baseline)) is None:
        return Choice(best=best.number)
    # An error over single clips would be too small, if they come in groups.
    standard_error = None if difference.lacks == "known groups" else difference.standard_error
    return Choice(best=best.number, lead=difference.mean, standard_error=standard_error)


def recipe_trial(trials: Sequence[Trial]) -> Trial | None:
    """Return the first trial if it has finished with a score."""
    return next((trial for trial in ranked_trials(trials) if trial.number == RECIPE_TRIAL), None)


def has_run(trial: Trial) -> bool:
    """Whether the run of a finished trial is still there. Users delete those of the losers to save space."""
    return exists(f"{trial.directory}/{RUN_DIRECTORY}/{RESULT_FILE}")


def read_trial_run(trial: Trial, *, row: str) -> FinishedRun:
    """Read the run of a finished trial. The name of its row replaces its method, which another trial may share."""
    run = read_run(f"{trial.directory}/{RUN_DIRECTORY}")
    return replace(run, result=replace(run.result, method=row))


def _difference(search: Search, trial: Trial, baseline: Trial) -> Difference | None:
    runs = [read_trial_run(each, row=f"trial {each.number}") for each in (trial, baseline)]
    stored = StoredPredictions(runs, clips={search.split: search.scored_clips(search.recipe)})
    scores = [scores_by(attrgetter("primary"), [with_predictors(run.result)], split=search.split) for run in runs]
    with stored.reading() as read:
        return Differences(read).between(*scores)


def choice_notes(choice: Choice | None) -> list[str]:
    """Return a note if the winner was chosen without its baseline."""
    if choice is None or choice.baseline == "finished":
        return []
    state = "had failed" if choice.baseline == "failed" else "was unfinished"
    return [
        f"Trial {RECIPE_TRIAL}, the recipe's own schedule, {state}. So the best finished trial has won without a "
        "comparison with it, and only the winner is scored."
    ]
