"""`tune` searches hyperparameters with Ray Tune, and `SearchResult` has what it found."""

import logging
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, get_args

import pyarrow as pa

from gblend.api.settings import resolve_compute, resolve_config
from gblend.api.tabular import Tabular
from gblend.config import ComputeConfig, TrainConfig
from gblend.config.custom_code import name_of, require_importable
from gblend.config.settings import flatten_settings, settings_to_repeat
from gblend.config.versions import VERSION
from gblend.data.run_data import load_run_data, without_test
from gblend.errors import InputError, JobError
from gblend.methods import Equal, Online
from gblend.process.invocation import current_invocation
from gblend.process.progress import progress
from gblend.recipes import Recipe, load_recipe, recipe_of
from gblend.report.search_page import trial_row, write_search_page
from gblend.report.trial_figures import importance, why_no_importance
from gblend.results.table import ComparisonTable
from gblend.results.table_columns import table_to_text
from gblend.results.text_format import aligned, wrapped
from gblend.runs.finished_runs import read_run
from gblend.runs.plan import Plan, make_plan
from gblend.schemas.checks import require_one_of
from gblend.schemas.heads import FUSED, head_names
from gblend.scoring.head_metrics import metric_text
from gblend.search.final_comparison import FINAL_DIRECTORY, PAPER_SCHEDULE, WINNER, compare_rows, plan_rows
from gblend.search.run_search import max_parallel_trials, run_search
from gblend.search.search_config import (
    SchedulerName,
    Search,
    SearchAlgorithm,
    SearchOptions,
    require_not_drawn,
    require_settings_are_used,
    require_usable_flags,
)
from gblend.search.search_spaces import SearchSpace, find_space
from gblend.search.trial_config import CHOICE_OF_CLIPS, TrialConfig, search_version, write_schedule
from gblend.search.trial_files import RUN_DIRECTORY, begun_workers, first_data_path, require_same_search, write_search
from gblend.search.trial_results import Trial, best_trial, pareto_trials, to_table
from gblend.storage.outputs import claim_output
from gblend.storage.paths import PathLike, absolute
from gblend.workers.resources import cluster_nodes, require_room
from gblend.workers.session import connect
from gblend.workers.train_runs import train_plans

logger = logging.getLogger(__name__)


class SearchResult(Tabular):
    """The trials of a search, its winner, and the winner's scores on test. `tune` returns it."""

    def __init__(
        self,
        search: Search,
        trials: list[Trial],
        *,
        winner: TrialConfig,
        best_config: TrainConfig,
        tables: Sequence[ComparisonTable],
    ) -> None:
        self.path = search.out
        """The search directory, with ``best.json``, ``trials.parquet`` and ``report.html``."""
        self.best_method = winner.method
        """Name of the method of the best trial."""
        self.best_config = best_config
        """Settings of the best trial."""
        self._search, self._trials, self._tables, self._best = search, trials, tables, best_of(trials)

    @property
    def best_score(self) -> float:
        """Score of the best trial on val. It is too optimistic, because it chose the trial."""
        return self._best.objective

    @property
    def trials(self) -> pa.Table:
        """A row per trial, as in ``trials.parquet``."""
        return to_table(self._trials)

    def to_arrow(self) -> pa.Table:
        """Return `trials`."""
        return self.trials

    def to_json(self) -> dict[str, Any]:
        """Return the numbers of trials, the winner, and the tables of its comparison on test."""
        return {
            "trials": len(self._trials),
            "ended": dict(Counter(trial.state for trial in self._trials)),
            **about(self._best, self._search),
            **self._best.trial_config.to_json(),
            "test": [table.to_json() for table in self._tables],
        }

    def to_text(self, *, columns: int | None = None) -> str:
        """Return the winner beside its baselines on test, wrapped at a width."""
        legend = (
            f"'{WINNER}' is the best trial ({self.best_method}), trained again with new seeds; '{PAPER_SCHEDULE}' is "
            "the paper's schedule. All rows have the optimizer settings of the best trial."
        )
        return "\n".join([*(table_to_text(table, columns=columns) for table in self._tables), wrapped(legend, columns)])

    def __repr__(self) -> str:
        best = (
            f"trial {self._best.number} of {len(self._trials)}: {self.best_method} {self._best.trial_config.settings}"
        )
        return f"SearchResult({self.path!r}), best is {best}\n\n{self.to_text(columns=120)}"


def tune(
    data: PathLike,
    config: Recipe,
    *,
    out: PathLike,
    space: str | SearchSpace = "blends",
    num_samples: int = 16,
    search: SearchAlgorithm = "random",
    scheduler: SchedulerName = "asha",
    max_concurrent: int | None = None,
    seed: int = 0,
    final_seeds: Sequence[int] = (1, 2, 3),
    compute: ComputeConfig | None = None,
    recipe: Recipe | None = None,
) -> SearchResult:
    """Search hyperparameters, and train the best trial again beside the paper's schedule and equal weights.

    A trial is one run, scored on val after every epoch. Only the winner and its baselines are scored on test. The same
    call continues a stopped search. Without a Ray cluster, a private one runs for the time of the call.

    Args:
        data: A `Dataset`, or its directory. It needs the splits val and test.
        config: A recipe, for all settings that the space does not draw.
        out: Search directory. All nodes must share this storage.
        space: ``blends``, ``schedules``, ``weights``, or a custom function or its name as ``module:function``. It gets
            a `Draw`, the configuration and the names of the heads, and returns a `TrialConfig`.
        num_samples: Number of trials. A larger number adds trials to a finished search.
        search: How points are chosen: at random, from a grid, or by Optuna (needs ``gblend[tune]``).
        scheduler: ``asha`` and ``median`` stop trials that fall behind. ``pbt`` continues them from the best trial.
        max_concurrent: Number of trials at the same time. Default: as many as the cluster has resources for.
        seed: Seed of the search and of every trial.
        final_seeds: Seeds of the final runs. They must differ from ``seed``.
        compute: Workers of each trial and their resources.
        recipe: What ``config`` was made from. ``best.json`` has the differences to it, and the space must draw none of
            them, because they would be ignored. Default: the built-in recipe with the name of ``config``.
    """
    data, out, final_seeds = absolute(data), absolute(out), tuple(final_seeds)
    compute, given = resolve_compute(compute, data), load_recipe(config)
    plain = resolve_config(recipe_of(given) if recipe is None else load_recipe(recipe), data=data, out=out)
    config = resolve_config(given, data=data, out=out)
    if given.blend.refit_splits:
        raise InputError("a search chooses on val, so no trial may train on it; use --blend.refit-on with `train`")
    if compute.in_process:
        raise InputError("in_process: the trials of a search need Ray's workers; debug with `fit` or `compare`")
    if compute.workers is None:
        compute = replace(compute, workers=begun_workers(out) or compute.world_size)
    space = name_of(space, setting="space")
    require_importable(space, setting="space")
    find_space(space)
    require_one_of("search", search, get_args(SearchAlgorithm))
    require_one_of("scheduler", scheduler, get_args(SchedulerName))
    require_usable_flags(num_samples, max_concurrent, scheduler, search, seed, final_seeds, config, compute)
    with claim_output(out):
        searched, settings, plan = open_search(data, out, config, compute, space=space, seed=seed, samples=num_samples)
        require_not_drawn(searched, num_samples, recipe=plain)
        settings |= {"search": search, "scheduler": scheduler}
        if scheduler == "pbt":
            settings["num_samples"] = num_samples  # A trial that joined later would never take over.
        trials = run_trials(searched, settings, plan, samples=num_samples, max_concurrent=max_concurrent)
        best = best_of(trials)
        # With the user's changes, because the winner is the best of runs with them.
        changes = settings_to_repeat(plain, best.trial_config.config(searched.recipe))
        winner = replace(best.trial_config, settings={**changes, **best.trial_config.settings})
        write_schedule(f"{out}/best.json", winner, about=about(best, searched), version=search_version(out) or VERSION)
        logger.info(f"\n{in_table(pareto_trials(trials), best)}\n")
        rows = plan_rows(best.trial_config, searched.recipe, final_seeds, data=data, out=out, compute=compute)
        train_plans([row.plan for row in rows], compute, storage=f"{out}/{FINAL_DIRECTORY}")
        tables, _ = compare_rows(rows, searched.recipe, out=out)
        write_report(searched, search, trials, best, tables, {**settings, "final_seeds": final_seeds})
    best_config = winner.without(CHOICE_OF_CLIPS).config(plain)
    return SearchResult(searched, trials, winner=winner, best_config=best_config, tables=tables)


def open_search(
    data: str, out: str, config: TrainConfig, compute: ComputeConfig, *, space: str, seed: int, samples: int
) -> tuple[Search, dict[str, Any], Plan]:
    """Check that the trials of a search and its winner can be trained on these data.

    Returns the search, the settings that tell it from others, and a plan of runs that are as large as its trials.
    """
    whole = load_run_data(data, config)
    loaded = without_test(whole, data)
    if "test" not in whole.splits:
        raise InputError(
            f"{data} has no clip in split 'test', on which the winner of a search is compared; hold some clips out as "
            "'test' in the manifest and run `gblend preprocess` again"
        )
    # What cannot be trained at all is reported before any trial fails of it.
    plan = make_plan(
        data,
        config,
        [Online().name, Equal().name],
        [seed],
        compute=compute,
        directory_of=lambda run: f"{out}/final/{run.name}",
    )
    search = Search(
        data=data,
        fingerprint=loaded.fingerprint,
        modalities=loaded.modalities,
        heads=head_names(loaded.tasks, (*loaded.modalities, FUSED)),
        out=out,
        # Labels may be corrected during the search, and all trials and the final runs need the same ones.
        recipe=replace(config, annotations_file=loaded.annotations_file),
        space=space,
        seed=seed,
        compute=compute,
        checksums=loaded.checksums,
        first_data=first_data_path(out),
    )
    require_settings_are_used(search, samples, loaded.tasks)
    settings = {
        **config.to_json(),
        "space": space,
        "seed": seed,
        "data": data,
        "data_fingerprint": loaded.fingerprint,
        "annotations_file": loaded.annotations_file,
        "workers": compute.workers,
    }
    return search, settings, plan


def run_trials(
    search: Search, settings: Mapping[str, Any], plan: Plan, *, samples: int, max_concurrent: int | None
) -> list[Trial]:
    """Run all trials on the cluster, or on a private one, and return them."""
    identity = flatten_settings(settings)
    require_same_search(search.out, identity, search.checksums)
    with connect():
        require_room(search.compute, spread=False)
        count, why = max_parallel_trials(cluster_nodes(), search.compute, max_concurrent, plan)
        write_search(search.out, identity, search.checksums)  # not before it is known that this one can run
        logger.info(why)
        options = SearchOptions(
            search=settings["search"], scheduler=settings["scheduler"], samples=samples, max_concurrent=count
        )
        with progress("tune", "epochs", total=samples * search.recipe.epochs) as bar:
            try:
                return run_search(search, options, step=bar.step if bar.live else None)
            except RuntimeError as error:
                raise JobError(str(error)) from error


def write_report(
    search: Search,
    algorithm: str,
    trials: list[Trial],
    best: Trial,
    tables: Sequence[ComparisonTable],
    settings: dict[str, Any],
) -> None:
    """Write the page of a search."""
    missing = why_no_importance(trials, algorithm)
    domains = {trial.number: search.at(trial.point).domains for trial in trials}
    write_search_page(
        trials,
        out=f"{search.out}/report.html",
        title=f"Search of {search.recipe.name} on {search.data}",
        tables=tables,
        best_run=read_run(f"{best.directory}/{RUN_DIRECTORY}", search.recipe.predict_by, search.recipe.measure_by),
        shares={} if missing else importance(trials, domains, seed=search.seed),
        why_no_shares=missing,
        config=settings,
        command=current_invocation().command,
    )


def best_of(trials: list[Trial]) -> Trial:
    """Return the winner, or raise ``JobError`` with the reason why there is none."""
    best = best_trial(trials)
    if best is None:
        reasons = list(dict.fromkeys(trial.reason for trial in trials if trial.state == "failed"))
        raise JobError(f"no trial was finished; {len(reasons)} reasons, the first: {reasons[0] if reasons else 'none'}")
    return best


def about(best: Trial, search: Search) -> dict:
    """Where a schedule comes from."""
    return {
        "recipe": search.recipe.name,
        "trial": best.number,
        "val": {best.metric: best.objective},
        "branch_epochs": best.branch_epochs,
        "seed": best.seed,
        "data": search.data,
        "data_fingerprint": search.fingerprint,
        "command": current_invocation().command,
    }


def in_table(trials: list[Trial], best: Trial) -> str:
    """Trials that are worth their cost, as text: what a cheaper schedule loses."""
    shown = {
        "number": "trial",
        "method": "method",
        "objective": f"val {metric_text(best.metric)}",
        "to_best": "to the best",
        "branch_epochs": "branch epochs",
        "estimation_epochs": "estimates",
        "seconds": "s",
    }
    rows = [trial_row(trial, best) for trial in trials]
    return aligned([*shown.values()], [[str(row[name]) for name in shown] for row in rows])
