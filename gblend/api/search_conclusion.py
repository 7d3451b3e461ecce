"""The steps of `gblend.tune` after its trials: the race, the schedules, the final comparison and the report."""

import logging
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from gblend.api.search_result import SearchResult, about
from gblend.config import ComputeConfig, TrainConfig
from gblend.config.compute_config import GPU_SETTINGS
from gblend.config.origins import Origin, TracedConfig
from gblend.config.settings import setting_of, settings_to_repeat
from gblend.config.versions import BASE_RECIPE
from gblend.errors import JobError
from gblend.report.search_page import race_table, trial_row, write_search_report
from gblend.report.trial_figures import importance, why_no_importance
from gblend.results.text_format import aligned
from gblend.runs.identity.leaks import search_leaks
from gblend.runs.plan import Plan
from gblend.schemas.run import REPORT_FILE
from gblend.scoring.head_metrics import metric_text
from gblend.search.budget import Budget
from gblend.search.final_comparison import FINAL_DIRECTORY, FINAL_FILE, plan_rows
from gblend.search.race import RACE_DIRECTORY, Race, entrants, plan_race, race_scores
from gblend.search.search_config import Search, SearchOptions
from gblend.search.search_file import LEAKS
from gblend.search.trial_config import (
    BEST_FILE,
    CHEAPEST_FILE,
    CHOICE_OF_CLIPS,
    GPU_CHOICES,
    SEARCH_FILE,
    TrialConfig,
    write_schedule,
)
from gblend.search.trial_results import Trial, count_unfinished, pareto_trials, require_storage, search_notes
from gblend.search.verdict import compare_rows
from gblend.search.winner import Selection, final_runs, read_about, read_selection, select
from gblend.storage.documents import read_optional, write_json
from gblend.storage.files import delete
from gblend.workers.run_queue import TimeLimitError
from gblend.workers.train_runs import train_plans

logger = logging.getLogger(__name__)


@dataclass(frozen=True, kw_only=True, slots=True)
class Conclusion:
    """The end of a search."""

    search: Search
    budget: Budget
    settings: TracedConfig
    plain: TrainConfig
    """The recipe without the user's changes. A schedule has the differences to it."""
    resources: Callable[[], ComputeConfig]
    """Called only if there is something to train, because it may start nodes."""

    def reach(self, options: SearchOptions, trials: list[Trial], *, seeds: Sequence[int]) -> SearchResult:
        """Choose the winner and compare it with its baselines, as far as there is time left, and write the report."""
        search, budget = self.search, self.budget
        out, unfinished = search.out, count_unfinished(trials, options.samples)
        require_storage(trial for trial in trials if trial.number < options.samples)
        if unfinished and not budget.is_over_for_trials:
            raise JobError(f"{unfinished} of {options.samples} trials have not ended; the same command continues them")
        selection, notes = _required(read_selection(out, trials), trials), search_notes(trials, options.samples)
        notes += read_optional(f"{out}/{SEARCH_FILE}").get(LEAKS, ())
        notes += [note for note in search_leaks(search.data, search.recipe) if note not in notes]
        details: dict[str, Any] = {}
        if not why_no_importance(trials, options.search):
            domains = {trial.number: search.at(trial.point).domains for trial in trials}
            details["importance"] = importance(trials, domains, seed=search.seed)
        if front := pareto_trials(trials):
            logger.info(f"\n{_front_text(front)}\n")
        self._write_schedules(selection, details)
        try:
            if search.starts_from_recipe and (racing := entrants(trials, former_winner=selection.winner.number)):
                race = self._run_race(racing)
                selection = _required(select(trials, race, starts_from_recipe=True), trials)
                self._write_schedules(selection, details)
            if unfinished:
                raise TimeLimitError
            runs = self._train_rows(selection.winner.trial_config, seeds)
            self._write_schedules(selection, details, runs)
        except TimeLimitError:
            notes.append(
                f"The time limit ended the search after {budget.used_s:,.0f} s, before its final comparison was done. "
                "The same command with a larger --time-limit-s continues it."
            )
        if final := compare_rows(final_runs(out, selection.winner)):
            write_json(f"{out}/{FINAL_FILE}", [table.to_json() for table in final.tables])
        write_search_report(out, out=f"{out}/{REPORT_FILE}", final=final)
        best_config = self._schedule_of(selection.winner).without(CHOICE_OF_CLIPS).config(self.plain)
        return SearchResult(
            search,
            trials,
            winner=selection.winner.trial_config,
            tables=final.tables if final else (),
            selection=selection,
            best_config=best_config,
            final=final,
            notes=notes,
        )

    @property
    def _gpu_choices(self) -> dict[str, Any]:
        chosen = self.settings.names_from(Origin.HARDWARE, Origin.BEGUN)
        return {name: getattr(self.search.recipe, name) for name in GPU_SETTINGS if name in chosen}

    def _schedule_of(self, trial: Trial) -> TrialConfig:
        """Return the settings of a trial with the user's changes, because the trial was ranked with these changes."""
        config = trial.trial_config.config(self.search.recipe)
        derived = {*self._gpu_choices, *self.settings.names_from(Origin.SOURCE)}
        names = [name for name in settings_to_repeat(self.plain, config) if name not in derived]
        # Even if these equal the recipe's, another dataset, other GPUs or the source run would change them.
        chosen = self.settings.names_from(Origin.USER)
        names += [name for name in chosen if config.init or name in ("batch_size", *GPU_SETTINGS)]
        changes = {name: setting_of(config, name) for name in names}
        return replace(trial.trial_config, settings={**changes, **trial.trial_config.settings})

    def _write_schedules(
        self,
        selection: Selection,
        details: Mapping[str, Any],
        runs: Mapping[str, Sequence[str]] | None = None,
    ) -> None:
        """Write ``cheapest.json`` and ``best.json``. The latter lists these final runs, or the winner's so far."""
        out, winner = self.search.out, selection.winner
        if read_about(out).get("trial") != winner.number:
            delete(f"{out}/{FINAL_FILE}")  # It is about a former winner.
        runs = runs or final_runs(out, winner)
        details = {**details, "runs": {row: [run.removeprefix(f"{out}/") for run in of] for row, of in runs.items()}}
        if selection.race is not None:
            details["race"] = selection.race.to_json()
        for name, trial, more in ((CHEAPEST_FILE, selection.cheapest, {}), (BEST_FILE, winner, details)):
            schedule, version = self._schedule_of(trial), self.search.settings_version
            source = about(trial, self.search) | {GPU_CHOICES: self._gpu_choices} | more
            source[BASE_RECIPE] = self.search.recipe.base_recipe
            write_schedule(f"{out}/{name}", schedule, about=source, version=version)

    def _run_race(self, racing: Sequence[Trial]) -> Race:
        """Train the entrants with further seeds, unless there is only one."""
        if len(racing) == 1:
            return Race(seeds=(self.search.seed,), scores={racing[0].number: (racing[0].objective,)})
        logger.info(f"race: trials {', '.join(str(trial.number) for trial in racing)} meet on further seeds")
        plans = {trial.number: plan_race(self.search, trial, self.search.race_seeds) for trial in racing}
        self._train(list(plans.values()), folder=RACE_DIRECTORY)
        scores = {trial.number: race_scores(trial, plans[trial.number]) for trial in racing}
        race = Race(seeds=(self.search.seed, *self.search.race_seeds), scores=scores)
        titles, *rows = race_table(racing, race)
        logger.info(f"\n{aligned(titles, rows)}\n")
        return race

    def _train_rows(self, winner: TrialConfig, seeds: Sequence[int]) -> dict[str, list[str]]:
        """Train the final comparison, and return the run directories of each row."""
        rows = plan_rows(
            winner,
            self.search.recipe,
            seeds,
            data=self.search.data,
            out=self.search.out,
            compute=self.search.compute,
            scales_paper=self.search.scales_paper_schedule,
        )
        self._train(list({row.directories[0]: row.plan for row in rows}.values()), folder=FINAL_DIRECTORY)
        return {row.name: row.directories for row in rows}

    def _train(self, plans: Sequence[Plan], *, folder: str) -> None:
        is_pending = any(plan.pending for plan in plans)
        if is_pending and self.budget.is_over:
            raise TimeLimitError
        compute = self.resources() if is_pending else self.search.compute
        train_plans(plans, compute, storage=f"{self.search.out}/{folder}", deadline_s=self.budget.deadline_s)


def _required(selection: Selection | None, trials: Sequence[Trial]) -> Selection:
    """Return the selection, or raise `JobError` with the reason why there is none."""
    if selection is not None:
        return selection
    failed = [trial for trial in trials if trial.state == "failed"]
    if not failed:
        raise JobError("no trial has a score yet; the same command with a larger --time-limit-s continues")
    raise JobError(
        f"no trial was finished, and {len(failed)} failed (trial {failed[0].number}: {failed[0].reason}); the same "
        "command tries them again"
    )


def _front_text(front: Sequence[Trial]) -> str:
    """Return the Pareto front as a table, with the score that each cheaper schedule loses."""
    best = max(front, key=lambda trial: trial.objective)
    shown = {
        "number": "trial",
        "method": "method",
        "objective": f"{best.split} {metric_text(best.metric)}",
        "to_best": "to the best",
        "branch_epochs": "branch epochs",
        "estimation_epochs": "of them in probes",
        "seconds": "s",
    }
    rows = [trial_row(trial, best) for trial in front]
    return aligned([*shown.values()], [[str(row[name]) for name in shown] for row in rows])
