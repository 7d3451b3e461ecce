"""What a search will cost, and how much of its time it has used."""

import logging
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace

from gblend.config import TrainConfig
from gblend.methods import RunSpec, find_method, with_needed_runs
from gblend.runs.progress import branch_epochs
from gblend.search.final_comparison import first_equal_rows, winner_and_baselines
from gblend.search.near_recipe import UNCUT_TRIALS
from gblend.search.race import LEADERS
from gblend.search.recipe_spaces import RATE
from gblend.search.search_config import CUTTING, Search, SearchOptions
from gblend.search.trial_config import TrialConfig
from gblend.search.trial_task import shared_config, shared_runs_id
from gblend.storage.documents import read_optional, write_json

logger = logging.getLogger(__name__)

BUDGET_FILE = "budget.json"

RECORD_EVERY_S = 60.0


@dataclass(frozen=True, kw_only=True, slots=True)
class SearchCost:
    """The cost of a whole search, from ``tune(..., dry_run=True)``. Each pair is the least and the most."""

    trials: int
    """Number of trials."""
    first_cut_epochs: tuple[int, int] | None
    """Epochs after which trials may first stop. None: none stops."""
    search_branch_epochs: tuple[float, float]
    """Cost of the trials: if as many as possible stop at their first cut, and if none stops."""
    final_branch_epochs: tuple[float, float]
    """Cost of the final comparison, which depends on the winner."""
    race_branch_epochs: tuple[float, float] = (0.0, 0.0)
    """Cost of the further seeds of the best trials: if none challenges the recipe's, and if the most expensive do."""

    def __str__(self) -> str:
        cuts = f"first cut after epoch {_span(self.first_cut_epochs)}" if self.first_cut_epochs else "none stops early"
        race = f"race of the best trials: {_span(self.race_branch_epochs)} branch epochs\n"
        return (
            f"search: {self.trials} trials, {_span(self.search_branch_epochs)} branch epochs, {cuts}\n"
            f"{race if any(self.race_branch_epochs) else ''}"
            f"final comparison: {_span(self.final_branch_epochs)} branch epochs"
        )


def _span(ends: Sequence[float]) -> str:
    return " to ".join(dict.fromkeys(f"{end:,.0f}" for end in ends))


def search_cost(search: Search, options: SearchOptions, trials: Sequence[TrialConfig], *, seeds: int) -> SearchCost:
    """Count the branch epochs of these trials, of their race, and of a final comparison with this number of seeds."""
    shared: dict[tuple[str, str], float] = {}
    whole, savings, cuts = 0.0, list[float](), list[int]()
    for trial in trials:
        config = trial.config(search.recipe)
        costs = _run_costs(search, trial.method, config)
        whole += costs.pop(trial.method)
        shared |= {(shared_runs_id(shared_config(config), search), name): cost for name, cost in costs.items()}
        cut = search.first_cut_of(trial)
        may_stop = options.scheduler in CUTTING and cut < search.epochs_of(trial)
        savings.append(_cost_after(search, trial, cut) if may_stop else 0.0)
        cuts += [cut] * may_stop
    whole += sum(shared.values())
    winners = list(trials)
    if options.follows_best(search):  # With the learning rate of another trial, fewer rows are equal.
        other_rate = {RATE: 2 * search.recipe.optim.learning_rate}
        winners += [replace(t, settings=t.settings | other_rate) for t in trials[UNCUT_TRIALS:] if RATE in t.settings]
    finals = [seeds * _final_cost(search, winner) for winner in winners]
    return SearchCost(
        trials=len(trials),
        first_cut_epochs=(min(cuts), max(cuts)) if cuts else None,
        search_branch_epochs=(whole - sum(savings) + min(savings), whole),
        final_branch_epochs=(min(finals), max(finals)),
        race_branch_epochs=(0.0, len(search.race_seeds) * _largest_race_cost(search, trials)),
    )


def _run_costs(search: Search, method: str, config: TrainConfig) -> dict[str, float]:
    """Return the cost of a run and of those that it builds on, by method."""
    names, fraction = search.modalities_of(config), config.blend.probe_fraction
    runs = with_needed_runs([RunSpec(method=method, seed=0)], names, config)
    return {run.method: branch_epochs(run.method, config, modalities=len(names), probe_share=fraction) for run in runs}


def _cost_after(search: Search, trial: TrialConfig, epoch: int) -> float:
    method = find_method(trial.method)
    config = method.configure(trial.config(search.recipe))
    modalities = len(search.modalities_of(config))
    probes = (modalities + 1) * config.blend.probe_fraction * method.probe_epochs(config, epoch)
    return method.count_models(modalities) * (config.epochs - epoch) + probes


def _whole_cost(search: Search, trial: TrialConfig) -> float:
    return sum(_run_costs(search, trial.method, trial.config(search.recipe)).values())


def _largest_race_cost(search: Search, trials: Sequence[TrialConfig]) -> float:
    """Return the cost of one seed of the most expensive `gblend.search.race.entrants`."""
    if not search.starts_from_recipe or len(trials) == 1:
        return 0.0
    own, *others = (_whole_cost(search, trial) for trial in trials)
    others.sort(reverse=True)
    return own + sum(others[:LEADERS]) + max((cost for cost in others[LEADERS:] if cost < own), default=0.0)


def _final_cost(search: Search, winner: TrialConfig) -> float:
    rows = winner_and_baselines(winner, search.recipe, scales_paper=search.scales_paper_schedule)
    return sum(
        _whole_cost(search, rows[name]) for name in dict.fromkeys(first_equal_rows(rows, search.recipe).values())
    )


class Budget:
    """The time of all starts of a search together. So a job that is submitted again gets no new time by that."""

    def __init__(self, out: str, *, samples: int, limit_s: float | None = None) -> None:
        self._out, self._samples = out, samples
        self._started_s = time.monotonic() - read_optional(f"{out}/{BUDGET_FILE}").get("seconds", 0.0)
        self.deadline_s = None if limit_s is None else self._started_s + limit_s
        """When the time is over, on the monotonic clock."""
        self.reserved_s = 0.0
        """What the trials leave for the race. Without one, none of them could win."""

    @property
    def used_s(self) -> float:
        """Time so far."""
        return time.monotonic() - self._started_s

    @property
    def is_over(self) -> bool:
        """Whether there is no time left."""
        return self.deadline_s is not None and time.monotonic() >= self.deadline_s

    @property
    def is_over_for_trials(self) -> bool:
        """Whether no more than `reserved_s` is left."""
        return self.deadline_s is not None and time.monotonic() >= self.deadline_s - self.reserved_s

    @contextmanager
    def recorded(self) -> Iterator[None]:
        """Keep ``budget.json`` up to date during a ``with`` block, because the driver may be killed at any time."""
        ended = threading.Event()

        def write() -> None:
            try:
                write_json(f"{self._out}/{BUDGET_FILE}", {"trials": self._samples, "seconds": self.used_s})
            except OSError as error:  # It must not hide the error with which the same fault ends the search.
                logger.warning(f"warning: the time of the search is not recorded: {error}")

        def keep_writing() -> None:
            while not ended.wait(RECORD_EVERY_S):
                write()

        write()
        thread = threading.Thread(target=keep_writing, daemon=True)
        thread.start()
        try:
            yield
        finally:
            ended.set()
            thread.join()
            write()


def planned_trials(out: str) -> int:
    """Return the number of trials that the last start of a search asked for; 0 for one of an earlier release."""
    return read_optional(f"{out}/{BUDGET_FILE}").get("trials", 0)
