r"""Search for a schedule of loss weights.

ray job submit --working-dir . -- \
    gblend tune small-cpu --data s3://b/data --out s3://b/sweep --num-samples 64 --workers 2
"""

import sys
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, Literal

from gblend.cluster.resources import cluster_nodes, require_room
from gblend.config import ComputeConfig, TrainConfig
from gblend.config.heads import FUSED, head_names
from gblend.config.settings import flatten_settings, settings_to_repeat
from gblend.data.run_data import load_run_data, without_test
from gblend.jobs.cli import Flat, JobError, Unchanged, main
from gblend.jobs.commands import command_line
from gblend.jobs.paths import absolute, with_cache
from gblend.jobs.progress import progress
from gblend.jobs.recipes import with_begun_holdout, with_features
from gblend.jobs.session import connect
from gblend.jobs.terminal import Result, say, terminal_columns
from gblend.jobs.train import run_plans
from gblend.report.search_page import trial_row, write_search_page
from gblend.report.trial_figures import importance, why_no_importance
from gblend.results.table import ComparisonTable
from gblend.results.table_columns import table_to_text
from gblend.results.text_format import aligned
from gblend.runs.finished_runs import load_run
from gblend.runs.plan import Plan, make_plan
from gblend.schemas.checks import require_one_of
from gblend.scoring.head_metrics import metric_text
from gblend.search.final_comparison import FINAL_DIRECTORY, compare_rows, plan_rows
from gblend.search.run_search import max_parallel_trials, run_search
from gblend.search.search_config import (
    Search,
    SearchOptions,
    require_not_drawn,
    require_settings_are_used,
    require_usable_flags,
)
from gblend.search.search_spaces import SPACES
from gblend.search.trial_config import write_schedule
from gblend.search.trial_files import RUN_DIRECTORY, begun_workers, require_same_search, write_search
from gblend.search.trial_results import Trial, best_trial, pareto_trials

COMPUTE = ComputeConfig()


def tune(
    *,
    config: Flat[TrainConfig],
    data: str,
    out: str,
    num_samples: int = 16,
    max_concurrent: int | None = None,
    scheduler: Literal["asha", "median", "pbt", "none"] = "asha",
    search: Literal["random", "grid", "optuna"] = "random",
    space: str = "blends",
    seed: int = 0,
    final_seeds: tuple[int, ...] = (1, 2, 3),
    compute: Flat[ComputeConfig] = COMPUTE,
    recipe: Unchanged[TrainConfig] = None,
) -> Result:
    """Search for a schedule of loss weights, and train the best one again beside the paper's and equal weights.

    A trial is one training run. It is scored on the validation split after every epoch. Only the best schedule and its
    baselines are scored on the test split, once. If the job was stopped, the same command continues it.

    Args:
        config: The recipe. Every field that the search does not draw is a flag. Learning rate and weight decay are
            drawn around the values of the recipe.
        data: Dataset directory, written by `gblend preprocess`. It needs a validation split.
        out: Search directory: OUT/best.json, OUT/trials.parquet, OUT/report.html, OUT/trials/, OUT/final/. If there are
            several nodes, they must share this storage.
        num_samples: Number of trials. To add trials later, run the same command with a larger number.
        max_concurrent: Number of trials at the same time. Default: --parallel-runs, or as many as the cluster has room
            for.
        scheduler: What happens to trials that fall behind. asha (successive halving) and median stop them. pbt
            (population based training) continues them from the best trial, with slightly changed settings.
        search: How settings are chosen: at random, from a grid, or by Optuna (needs gblend[tune]).
        space: What is searched: blends (schedules, estimators, their rules and the optimiser), schedules (and probes
            only), weights (fixed weights and the learning rate), or a space of your own in
            `gblend.search.search_spaces.SPACES`.
        seed: Seed of the search and of every trial.
        final_seeds: Seeds of the final trainings. They must differ from the seed of the search.
        compute: Workers of each trial and their resources.
        recipe: The configuration without flags. Default: ``config``.
    """
    data, out = absolute(data), absolute(out)
    compute = with_cache(compute, data)
    plain, config = (with_begun_holdout(with_features(each, data), data, out) for each in (recipe or config, config))
    if compute.workers is None:
        compute = replace(compute, workers=begun_workers(out) or compute.world_size)
    require_one_of("--space", space, tuple(SPACES))
    require_usable_flags(num_samples, max_concurrent, scheduler, search, seed, final_seeds, config, compute)
    searched, settings, plan = open_search(data, out, config, compute, space=space, seed=seed, samples=num_samples)
    require_not_drawn(searched, num_samples, recipe=plain)
    config = searched.recipe
    settings |= {"search": search, "scheduler": scheduler}
    if scheduler == "pbt":
        settings["num_samples"] = num_samples  # one that joined later would never take over
    trials = run_trials(searched, settings, plan, samples=num_samples, max_concurrent=max_concurrent)
    best = best_of(trials)
    # With the flags of the search, because the winner is the best of runs with them.
    settings_of_winner = settings_to_repeat(plain, best.trial_config.config(config))
    winner = replace(best.trial_config, settings={**settings_of_winner, **best.trial_config.settings})
    write_schedule(f"{out}/best.json", winner, about=about(best, searched))
    say(f"\n{in_table(pareto_trials(trials), best)}\n")
    rows = plan_rows(best.trial_config, config, final_seeds, data=data, out=out, compute=compute)
    run_plans([row.plan for row in rows], compute, storage=f"{out}/{FINAL_DIRECTORY}")
    tables, _ = compare_rows(rows, config, out=out)
    for table in tables:
        say(table_to_text(table, columns=terminal_columns()))
    write_report(searched, search, trials, best, tables, {**settings, "final_seeds": final_seeds})
    return Result(
        path=f"{out}/best.json",
        data={
            "report": f"{out}/report.html",
            "trials": len(trials),
            "ended": dict(Counter(trial.state for trial in trials)),
            **about(best, searched),
            **best.trial_config.to_json(),
            "test": [table.to_json() for table in tables],
        },
    )


def open_search(
    data: str, out: str, config: TrainConfig, compute: ComputeConfig, *, space: str, seed: int, samples: int
) -> tuple[Search, dict[str, Any], Plan]:
    """Check that the trials of a search and its winner can be trained on these data.

    Returns the search, the settings that tell it from others, and a plan of runs that are as large as its trials.
    """
    whole = load_run_data(data, config)
    loaded = without_test(whole, data)
    if "test" not in whole.splits:
        raise ValueError(
            f"{data} has no clip in split 'test', on which the winner of a search is compared; hold some clips out as "
            "'test' in the manifest and run `gblend preprocess` again"
        )
    # What cannot be trained at all is said before any trial fails of it.
    plan = make_plan(
        data, config, ["online", "equal"], [seed], compute=compute, directory_of=lambda run: f"{out}/final/{run.name}"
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
    require_same_search(search.out, identity)
    with connect():
        require_room(search.compute, spread=False)
        count, why = max_parallel_trials(cluster_nodes(), search.compute, max_concurrent, plan)
        require_same_search(search.out, identity)  # again: another one may have begun meanwhile
        write_search(search.out, identity)  # not before it is known that this one can run
        say(why)
        options = SearchOptions(
            search=settings["search"], scheduler=settings["scheduler"], samples=samples, max_concurrent=count
        )
        with progress("tune", "epochs", total=samples * search.recipe.epochs) as shown:
            try:
                return run_search(search, options, say=say, step=shown.step if shown.live else None)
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
        best_run=load_run(f"{best.directory}/{RUN_DIRECTORY}", search.recipe.predict_by, search.recipe.measure_by),
        shares={} if missing else importance(trials, domains, seed=search.seed),
        why_no_shares=missing,
        config=settings,
        command=command_line(),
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
        "command": command_line(),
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


if __name__ == "__main__":
    sys.exit(main(["tune", *sys.argv[1:]]))
