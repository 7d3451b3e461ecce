"""The race that decides a search: its best trials meet the recipe's schedule on further seeds.

The best of many trials with one seed is partly lucky. So, as in SMAC (Hutter et al., LION 2011), it replaces the
incumbent only if it is also ahead on the same further seeds. These runs are scored like trials, never on test.
"""

import itertools
import math
import statistics
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from gblend.results.paired_interval import ROUNDING
from gblend.results.run_notes import without_diverged_scores
from gblend.runs.finished_runs import read_run
from gblend.runs.plan import Plan, make_plan
from gblend.search.point_text import method_names
from gblend.search.search_config import Search
from gblend.search.trial_results import Trial, ranked_trials

RACE_DIRECTORY = "race"

RECIPE_TRIAL = 0
"""Number of the trial with the recipe's schedule."""

LEADERS = 2
"""So many trials enter the race for their score, and one more for its low cost."""

MAX_SEEDS = 2

SEED_OFFSET = 1000
"""Keeps the seeds of the race away from those that users give to later runs."""

DIVERGED = 0.0
"""Score of a run that has diverged."""

TIME_MARGIN, START_S = 1.25, 60.0
"""Factor and addition of `with_margin`. The latter is for starting workers."""

AS_GOOD = 0.01
"""A cheaper schedule is as good as the winner if its mean score is at most this much lower."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Race:
    """The scores of some trials with the same seeds."""

    seeds: tuple[int, ...]
    """The seed of the search, then the further ones."""
    scores: Mapping[int, tuple[float, ...]]
    """By the number of a trial, a score for each seed."""

    @property
    def has_runs(self) -> bool:
        """Whether anything was trained for it. A single entrant wins without a run."""
        return len(self.scores) > 1

    def mean(self, number: int) -> float:
        """Return the mean score of a trial."""
        return statistics.fmean(self.scores[number])

    def has_lead(self, number: int) -> bool:
        """Return whether a trial beats the recipe's by more than a standard error of their paired differences.

        The seed of the search has chosen the trial, so it must also be ahead without that seed.

        >>> scores = {0: (0.80, 0.82, 0.78), 1: (0.83, 0.84, 0.79), 2: (0.90, 0.81, 0.78)}
        >>> [Race(seeds=(0, 1, 2), scores=scores).has_lead(number) for number in scores]
        [False, True, False]
        """
        gains = [one - other for one, other in zip(self.scores[number], self.scores[RECIPE_TRIAL], strict=True)]
        if not sum(gains[1:]) > ROUNDING:
            return False
        # With two seeds of which one is tied, the mean equals its standard error, and rounding must not decide.
        standard_error = statistics.stdev(gains) / math.sqrt(len(gains))
        return statistics.fmean(gains) > standard_error + ROUNDING

    @property
    def winner(self) -> int:
        """The best trial with a lead, or else the recipe's. If that has failed or diverged, the best one."""
        has_failed = DIVERGED in self.scores.get(RECIPE_TRIAL, [DIVERGED])
        leading = [number for number in sorted(self.scores) if has_failed or self.has_lead(number)]
        return max(leading, key=lambda number: round(self.mean(number), 9), default=RECIPE_TRIAL)

    def to_json(self) -> dict[str, Any]:
        """Return JSON values."""
        return {"seeds": list(self.seeds), "scores": {str(number): list(each) for number, each in self.scores.items()}}

    @classmethod
    def from_json(cls, values: Mapping[str, Any]) -> "Race":
        """Read what `to_json` returned."""
        scores = {int(number): tuple(each) for number, each in values["scores"].items()}
        return cls(seeds=tuple(values["seeds"]), scores=scores)


def race_seeds(seed: int, final_seeds: Sequence[int], former: Race | None = None) -> tuple[int, ...]:
    """Return the further seeds: no more than the final comparison has, and none of those.

    A ``former`` race of the same search is not decided again with fewer.

    >>> race_seeds(0, [1, 2, 3]), race_seeds(0, [1000])
    ((1000, 1001), (1001,))
    """
    unused = (each for each in itertools.count(seed + SEED_OFFSET) if each not in final_seeds)
    count = max(min(MAX_SEEDS, len(set(final_seeds))), len(former.seeds) - 1 if former else 0)
    return tuple(itertools.islice(unused, count))


def entrants(trials: Sequence[Trial], *, former_winner: int | None = None) -> list[Trial]:
    """Return the recipe's trial, the best ones above it, and the cheapest other one that is about as good.

    If a search is extended, the winner of its former race enters, too. Nobody does before the recipe's trial has ended.
    """
    if not any(trial.number == RECIPE_TRIAL and trial.state != "running" for trial in trials):
        return []
    ranked = ranked_trials(trials)
    own = next((trial for trial in ranked if trial.number == RECIPE_TRIAL), None)
    score, cost = (-math.inf, math.inf) if own is None else (own.objective, own.branch_epochs)
    leaders = [trial for trial in ranked if trial.objective > score][:LEADERS]
    cheaper = [t for t in ranked if t not in leaders and t.branch_epochs < cost and _is_as_good(t.objective, score)]
    cheaper = [trial for trial in cheaper if _is_as_good(trial.objective, ranked[0].objective)] or cheaper
    chosen = [own, *leaders, min(cheaper, key=lambda trial: trial.branch_epochs, default=None)]
    return [trial for trial in ranked if trial in chosen or trial.number == former_winner]


def race_seconds(racing: Sequence[Trial], *, seeds: int, parallel_runs: int) -> float:
    """Estimate how long the race of these entrants takes, from their own times and without a margin."""
    seconds = [trial.reached[-1].seconds for trial in racing]
    if len(seconds) < 2 or not seeds:
        return 0.0
    return max(seeds * sum(seconds) / parallel_runs, *seconds)


def with_margin(race_s: float) -> float:
    """Return the time to reserve for a race with this estimate.

    >>> with_margin(400.0), with_margin(0.0)
    (560.0, 0.0)
    """
    return START_S + TIME_MARGIN * race_s if race_s else 0.0


def plan_race(search: Search, trial: Trial, seeds: Sequence[int]) -> Plan:
    """Plan the runs of one entrant."""
    plan = make_plan(
        search.data,
        search.config_of(trial.trial_config),
        [trial.trial_config.method],
        seeds,
        compute=search.compute,
        directory_of=lambda run: f"{search.out}/{RACE_DIRECTORY}/{trial.number:04d}/{run.name}",
        test="hidden",
        recipe=search.recipe,
        basis=search.basis,
        group=search.out,
    )
    return replace(plan, label=f"trial {trial.number}", method_names=method_names(trial.trial_config))


def race_scores(trial: Trial, plan: Plan) -> tuple[float, ...]:
    """Return the objective of an entrant, and the scores of its finished further runs."""
    runs = (read_run(run.directory) for run in plan.runs if run.spec.method == trial.trial_config.method)
    scores = (without_diverged_scores(run).primary_score(trial.split) for run in runs)
    return (trial.objective, *(score.value if score and math.isfinite(score.value) else DIVERGED for score in scores))


def cheapest_as_good(trials: Sequence[Trial], winner: Trial, race: Race | None) -> Trial:
    """Return the cheapest trial that is as good as the winner: in the race, or without one by the trials' scores."""
    scores = {t.number: t.objective for t in ranked_trials(trials)}
    scores = scores if race is None else {number: race.mean(number) for number in race.scores}
    least = scores.get(winner.number, math.inf)
    good = [t for t in trials if t.number in scores and _is_as_good(scores[t.number], least)]
    return min(good, key=lambda t: (t.branch_epochs, t != winner, -scores[t.number]), default=winner)


def _is_as_good(score: float, other: float) -> bool:
    return round(other - score, 9) <= AS_GOOD
