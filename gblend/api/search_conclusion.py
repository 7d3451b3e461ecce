"""The steps of `gblend.tune` after its trials: choose the winner, compare it with its baselines, and report."""

import logging
import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any

from gblend.api.search_request import PreparedSearch
from gblend.api.search_result import SearchResult
from gblend.api.search_schedules import schedule_of, write_schedules
from gblend.config import TrainConfig
from gblend.config.automatic_rules import RULES
from gblend.config.settings import setting_of
from gblend.errors import JobError
from gblend.process.logs import SUMMARY
from gblend.process.progress import progress
from gblend.report.search_page import race_table, write_search_report
from gblend.report.trial_figures import importance, why_no_importance
from gblend.results.text_format import aligned
from gblend.runs.plan import Plan
from gblend.schemas.run import CONFIG_FILE, REPORT_FILE
from gblend.search.budget import Budget
from gblend.search.choice_without_race import choice_notes, choose
from gblend.search.cost import final_cost
from gblend.search.final_comparison import FINAL_DIRECTORY, FINAL_FILE, plan_rows
from gblend.search.race import RACE_DIRECTORY, Race, entrants, plan_race, race_scores, race_seconds, with_margin
from gblend.search.search_config import Search
from gblend.search.search_file import notes_on_trials, stored_notes
from gblend.search.stored_models import read_final, score_models
from gblend.search.trial_config import CHOICE_OF_CLIPS, FINISHED_TRIALS, TrialConfig
from gblend.search.trial_results import Trial, count_unfinished, objective_label, require_storage, search_notes
from gblend.search.trial_table import trial_table
from gblend.search.winner import Selection, final_runs, read_about, read_selection, select
from gblend.storage.documents import write_json
from gblend.storage.files import exists
from gblend.workers.run_queue import TimeLimitError
from gblend.workers.train_runs import count_parallel_runs, train_plans

logger = logging.getLogger(__name__)


@dataclass(frozen=True, kw_only=True)
class Conclusion:
    """The end of a search."""

    prepared: PreparedSearch
    trials: list[Trial]
    budget: Budget

    def reach(self) -> SearchResult:
        """Choose the winner and compare it with its baselines, as far as there is time left, and write the report."""
        search = self._search
        samples = self.prepared.options.samples
        require_storage(trial for trial in self.trials if trial.number < samples)
        if self._unfinished and not self.budget.is_over_for_trials:
            raise JobError(f"{self._unfinished} of {samples} trials have not ended; the same command continues them")
        stored = _required(read_selection(search.out, self.trials), self.trials)
        table = trial_table(self.trials, search.recipe, winner=stored.winner, tasks=search.tasks)
        logging.getLogger(SUMMARY).info(f"\n{table}\n")
        selection, last_notes = self._retrain(stored) if search.final_seeds else self._keep_models(stored)

        notes = [*search_notes(self.trials, samples), *choice_notes(selection.choice)]
        notes += [*stored_notes(self.prepared.identity), *notes_on_trials(search.out, self.trials)]
        notes += [note for note in self.prepared.leaks if note not in notes]
        final = read_final(search.out, selection)
        if final is not None and final.has_new_seeds:
            write_json(f"{search.out}/{FINAL_FILE}", [table.to_json() for table in final.tables])
        write_search_report(search.out, out=f"{search.out}/{REPORT_FILE}", final=final)
        schedule = schedule_of(self.prepared, selection.winner)
        # New work must not have these faults because the search of an earlier release had them.
        today = TrainConfig(name="")
        corrected = {name: setting_of(today, name) for name, rule in RULES.items() if rule.corrects_fault}
        plain = self.prepared.plain.with_settings(corrected)
        return SearchResult(
            search,
            self.trials,
            winner=selection.winner.trial_config,
            tables=final.tables if final else (),
            selection=selection,
            best_config=schedule.without(CHOICE_OF_CLIPS).config(plain),
            final=final,
            notes=[*notes, *last_notes],
        )

    @property
    def _search(self) -> Search:
        return self.prepared.search

    @property
    def _unfinished(self) -> int:
        return count_unfinished(self.trials, self.prepared.options.samples)

    @cached_property
    def _details(self) -> dict[str, Any]:
        """What ``best.json`` has about the trials, whichever wins."""
        if why_no_importance(self.trials, self.prepared.options.search):
            return {}
        domains = {trial.number: self._search.at(trial.point).domains for trial in self.trials}
        return {"importance": importance(self.trials, domains, seed=self._search.seed)}

    @property
    def _finished_mark(self) -> dict[str, int]:
        """Tells in ``best.json`` that the search needs no further runs."""
        return {} if self._unfinished else {FINISHED_TRIALS: len(self.trials)}

    def _keep_models(self, selection: Selection) -> tuple[Selection, list[str]]:
        """Choose among the models of the trials, and only then score them. Return the selection and notes."""
        search = self._search
        notes = []
        race = selection.race
        newcomers = [each.number for each in entrants(self.trials) if race and each.number not in race.scores]
        if race is not None and (race.has_runs or not newcomers):
            if newcomers:
                notes.append(
                    f"The winner is that of the finished race, which trial {newcomers[0]} has not entered. The same "
                    "command without --no-retrain repeats the race with it."
                )
        elif search.starts_from_recipe and (choice := choose(search, self.trials, earlier=selection.choice)):
            selection = _required(select(self.trials, None, starts_from_recipe=True, choice=choice), self.trials)
        write_schedules(self.prepared, selection, self._details | self._finished_mark)
        if not final_runs(search.out, selection.winner):
            score_models(search, selection, resources=self.prepared.resources)
        if self._unfinished:
            notes.append(self._time_note("before all trials had ended"))
        return selection, notes

    def _retrain(self, selection: Selection) -> tuple[Selection, list[str]]:
        """Train the race and the final comparison. Return the selection, and a note if the time was too short."""
        # A search that was finished without a race stays so, unless it has got further trials.
        was_finished = self._finished_mark.items() <= read_about(self._search.out).items()
        write_schedules(self.prepared, selection, self._details | (self._finished_mark if was_finished else {}))
        racing = entrants(self.trials, former_winner=selection.winner.number) if self._search.starts_from_recipe else []
        plans = {}
        if len(racing) > 1:
            plans = {trial.number: plan_race(self._search, trial, self._search.race_seeds) for trial in racing}
            if reason := self._why_no_race(racing, list(plans.values())):
                return selection, [reason]
        try:
            if racing:
                race = self._run_race(racing, plans)
                selection = _required(select(self.trials, race, starts_from_recipe=True), self.trials)
                write_schedules(self.prepared, selection, self._details)
            if self._unfinished:
                raise TimeLimitError
            runs = self._train_rows(selection.winner.trial_config)
        except TimeLimitError:
            return selection, [self._time_note("before its final comparison was done")]
        write_schedules(self.prepared, selection, self._details, runs)
        return selection, []

    def _time_note(self, when: str) -> str:
        return (
            f"The time limit ended the search after {self.budget.used_s:,.0f} s, {when}. The same command with a "
            "larger --time-limit-s continues it."
        )

    def _why_no_race(self, racing: Sequence[Trial], plans: Sequence[Plan]) -> str:
        """Return a note if the race cannot end in time, and nothing has been paid for it yet; otherwise nothing."""
        seeds = len(self._search.race_seeds)
        if race_seconds(racing, seeds=seeds, parallel_runs=1) <= self.budget.left_s:
            return ""
        if any(exists(f"{run.directory}/{CONFIG_FILE}") for plan in plans for run in plan.runs):
            return ""
        # The first GPU node that an autoscaler adds may hold several runs. It is started only if that could suffice.
        may_fit = race_seconds(racing, seeds=seeds, parallel_runs=seeds * len(racing)) <= self.budget.left_s
        compute = self.prepared.resources() if may_fit else self._search.compute
        at_once = count_parallel_runs(plans, compute, requested_runs=self.prepared.max_concurrent)
        race_s = race_seconds(racing, seeds=seeds, parallel_runs=at_once)
        left_s = self.budget.left_s
        if race_s <= left_s:
            return ""
        limit_s = math.ceil(self.budget.used_s + with_margin(race_s))
        return (
            f"The race was not started: it takes about {race_s:,.0f} s, and the time limit leaves {left_s:,.0f} s. Add "
            "--no-retrain to choose among the finished trials without a race. Or repeat the command with the larger "
            f"--time-limit-s {limit_s}, which has room for the race, but not for the final comparison."
        )

    def _run_race(self, racing: Sequence[Trial], plans: Mapping[int, Plan]) -> Race:
        """Train the entrants with further seeds, unless there is only one."""
        search = self._search
        if len(racing) == 1:
            return Race(seeds=(search.seed,), scores={racing[0].number: (racing[0].objective,)})
        logger.info(f"race: trials {', '.join(str(trial.number) for trial in racing)} meet on further seeds")
        later_cost = 0.0 if self._unfinished else final_cost(search, racing[0].trial_config)
        self._train(list(plans.values()), folder=RACE_DIRECTORY, later_cost=later_cost)
        scores = {trial.number: race_scores(trial, plans[trial.number]) for trial in racing}
        race = Race(seeds=(search.seed, *search.race_seeds), scores=scores)
        titles, *rows = race_table(racing, race)
        logger.info(f"\n{objective_label(racing, search.tasks).title}\n\n{aligned(titles, rows)}\n")
        return race

    def _train_rows(self, winner: TrialConfig) -> dict[str, list[str]]:
        """Train the final comparison, and return the run directories of each row."""
        search = self._search
        rows = plan_rows(
            winner,
            search.recipe,
            search.final_seeds,
            data=search.data,
            out=search.out,
            basis=search.basis,
            compute=search.compute,
            scales_paper=search.scales_paper_schedule,
        )
        self._train(list({row.directories[0]: row.plan for row in rows}.values()), folder=FINAL_DIRECTORY)
        return {row.name: row.directories for row in rows}

    def _train(self, plans: Sequence[Plan], *, folder: str, later_cost: float = 0.0) -> None:
        """Train a part of the search. The time left includes the branch epochs that follow it, ``later_cost``."""
        is_pending = any(plan.pending for plan in plans)
        if is_pending and self.budget.is_over:
            raise TimeLimitError
        compute = self.prepared.resources() if is_pending else self._search.compute
        cost = sum(plan.branch_epochs for plan in plans)
        with progress("tune", "branch epochs", total=cost + later_cost, is_shown=is_pending, skips_start=True) as bar:
            train_plans(
                plans,
                compute,
                storage=f"{self._search.out}/{folder}",
                deadline_s=self.budget.deadline_s,
                requested_runs=self.prepared.max_concurrent,
                report=lambda share, note: bar.step(share * cost, bar.total, f"{folder}: {note}"),
            )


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
