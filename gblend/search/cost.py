"""What the trials, the race and the final comparison of a search cost, in branch epochs.

An epoch counts once for each of its ``epoch_passes``.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace

from gblend.config import TrainConfig
from gblend.methods import Online, RunSpec, find_method, with_needed_runs
from gblend.runs.identity.run_files import read_result
from gblend.runs.progress import branch_epochs
from gblend.schemas.run import CONFIG_FILE, RESULT_FILE
from gblend.search.final_comparison import first_equal_rows, winner_and_baselines
from gblend.search.near_recipe import UNCUT_TRIALS
from gblend.search.race import LEADERS
from gblend.search.recipe_spaces import RATE
from gblend.search.search_config import CUTTING, Search, SearchOptions
from gblend.search.trial_config import TrialConfig
from gblend.search.trial_task import shared_config, shared_runs_id
from gblend.storage.documents import read_optional
from gblend.storage.files import exists, list_directory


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
    online_branch_epochs: float = 0.0
    """Cost of one run of the recipe's ``online``, whose hours ``fit(..., dry_run=True)`` projects."""

    def __str__(self) -> str:
        parts = (self.search_branch_epochs, self.race_branch_epochs, self.final_branch_epochs)
        sums = [sum(ends) for ends in zip(*parts, strict=True)]
        total = f"in all: {_span(sums)} branch epochs"
        if self.online_branch_epochs:
            runs = " to ".join(dict.fromkeys(f"{round(end / self.online_branch_epochs, 1):g}" for end in sums))
            total += f", as much as {runs} runs of the recipe's online"
        cuts = f"first cut after epoch {_span(self.first_cut_epochs)}" if self.first_cut_epochs else "none stops early"
        lines = [total, f"search: {self.trials} trials, {_span(self.search_branch_epochs)} branch epochs, {cuts}"]
        if any(self.race_branch_epochs):
            lines.append(f"race of the best trials: {_span(self.race_branch_epochs)} branch epochs")
        if any(self.final_branch_epochs):
            lines.append(f"final comparison: {_span(self.final_branch_epochs)} branch epochs")
        return "\n".join(lines)


def _span(ends: Sequence[float]) -> str:
    return " to ".join(dict.fromkeys(f"{end:,.0f}" for end in ends))


def search_cost(search: Search, options: SearchOptions, trials: Sequence[TrialConfig]) -> SearchCost:
    """Count the branch epochs of these trials, of their race, and of the final comparison."""
    shared: dict[tuple[str, str], float] = {}
    whole, savings, cuts = 0.0, list[float](), list[int]()
    for trial in trials:
        config = trial.config(search.recipe)
        costs = _run_costs(search, trial.method, config)
        whole += costs.pop(trial.method)
        shared |= {(shared_runs_id(shared_config(config), search), name): cost for name, cost in costs.items()}
        cut = search.first_cut_of(trial)
        may_stop = options.scheduler in CUTTING and cut < search.epochs_of(trial)
        savings.append(cost_after(search, trial, cut) if may_stop else 0.0)
        cuts += [cut] * may_stop
    whole += sum(shared.values())
    winners = list(trials)
    if options.follows_best(search):  # With the learning rate of another trial, fewer rows are equal.
        other_rate = {RATE: 2 * search.recipe.optim.learning_rate}
        winners += [replace(t, settings=t.settings | other_rate) for t in trials[UNCUT_TRIALS:] if RATE in t.settings]
    finals = [final_cost(search, winner) for winner in winners]
    return SearchCost(
        trials=len(trials),
        first_cut_epochs=(min(cuts), max(cuts)) if cuts else None,
        search_branch_epochs=(whole - sum(savings) + min(savings), whole),
        final_branch_epochs=(min(finals), max(finals)),
        race_branch_epochs=(0.0, len(search.race_seeds) * _largest_race_cost(search, trials)),
        online_branch_epochs=_whole_cost(search, TrialConfig(method=Online().name)),
    )


def _run_costs(search: Search, method: str, config: TrainConfig) -> dict[str, float]:
    """Return the cost of a run and of those that it builds on, by method."""
    names, fraction = search.modalities_of(config), config.blend.probe_fraction
    runs = with_needed_runs([RunSpec(method=method, seed=0)], names, config)
    epochs = {
        run.method: branch_epochs(run.method, config, modalities=len(names), probe_share=fraction) for run in runs
    }
    return {name: config.epoch_passes * each for name, each in epochs.items()}


def cost_after(search: Search, trial: TrialConfig, epoch: int) -> float:
    """Return what a trial has left to train after this number of epochs."""
    method = find_method(trial.method)
    config = method.configure(trial.config(search.recipe))
    modalities = len(search.modalities_of(config))
    probes = (modalities + 1) * config.blend.probe_fraction * method.probe_epochs(config, epoch)
    return config.epoch_passes * (method.count_models(modalities) * (config.epochs - epoch) + probes)


def _whole_cost(search: Search, trial: TrialConfig) -> float:
    return sum(_run_costs(search, trial.method, trial.config(search.recipe)).values())


def _largest_race_cost(search: Search, trials: Sequence[TrialConfig]) -> float:
    """Return the cost of one seed of the most expensive `gblend.search.race.entrants`."""
    if not search.starts_from_recipe or len(trials) == 1:
        return 0.0
    own, *others = (_whole_cost(search, trial) for trial in trials)
    others.sort(reverse=True)
    return own + sum(others[:LEADERS]) + max((cost for cost in others[LEADERS:] if cost < own), default=0.0)


def final_cost(search: Search, winner: TrialConfig) -> float:
    """Return the cost of the final comparison of a winner, with all its seeds."""
    rows = winner_and_baselines(winner, search.recipe, scales_paper=search.scales_paper_schedule)
    trained = dict.fromkeys(first_equal_rows(rows, search.recipe).values())
    return len(set(search.final_seeds)) * sum(_whole_cost(search, rows[name]) for name in trained)


def trained_branch_epochs(part: str) -> float:
    """Return the cost of the finished runs in the directory of the race or of the final comparison."""
    files = [f"{run}/{RESULT_FILE}" for row in _subdirectories(part) for run in _subdirectories(row)]
    return math.fsum(_own_branch_epochs(file) for file in files if exists(file))


def _own_branch_epochs(file: str) -> float:
    result, settings = read_result(file), read_optional(file.removesuffix(RESULT_FILE) + CONFIG_FILE)
    return settings.get("epoch_passes", 1) * (result.branch_epochs - result.borrowed_epochs)


def _subdirectories(path: str) -> list[str]:
    return [f"{path}/{name}" for name, kind in list_directory(path).items() if kind == "directory"]
