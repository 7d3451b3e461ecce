r"""Search for a schedule of loss weights.

ray job submit --working-dir . -- \
    gblend tune small-cpu --data s3://b/data --out s3://b/sweep --num-samples 64 --workers 2
"""

import sys
from dataclasses import asdict
from typing import Literal

import gblend
from gblend.config import ComputeConfig, TrainConfig
from gblend.defaults import FINAL_SEEDS, SCHEDULER, SEARCH_ALGORITHM, SEARCH_SPACE
from gblend.jobs.cli import Flat, Unchanged, main, prints_log
from gblend.jobs.terminal import Result, echo, terminal_columns
from gblend.recipes import ChangedRecipe

COMPUTE = ComputeConfig()


@prints_log
def tune(
    *,
    config: Flat[TrainConfig],
    data: str,
    out: str,
    num_samples: int | None = None,
    max_concurrent: int | None = None,
    scheduler: Literal["asha", "median", "pbt", "none"] = SCHEDULER,
    search: Literal["random", "grid", "optuna"] = SEARCH_ALGORITHM,
    space: str = SEARCH_SPACE,
    seed: int = 0,
    retrain: bool = True,
    final_seeds: tuple[int, ...] = FINAL_SEEDS,
    first_cut_epoch: int | None = None,
    time_limit_s: float | None = None,
    dry_run: bool = False,
    compute: Flat[ComputeConfig] = COMPUTE,
    recipe: Unchanged[TrainConfig] = None,
    given: Unchanged[ChangedRecipe] = None,
) -> Result:
    """Search for a schedule of loss weights, and compare it with no search, the paper's and equal weights.

    A trial is one training run. It is scored on the validation split after every epoch. In a built-in space, the first
    trial is the recipe's own schedule, and another one wins only if it also leads on further seeds. Only the winner and
    its baselines are scored on the test split. The same command continues a stopped job, and retries failed trials.

    Args:
        config: The recipe. Every field is a flag. The built-in spaces start from the recipe with these flags.
        data: Dataset directory, written by `gblend preprocess`. If it lacks val or test, trials are scored on clips
            that are held out of train, and the winner on the split that it has.
        out: Search directory: OUT/best.json, OUT/cheapest.json, OUT/trials.parquet, OUT/report.html and the runs. If
            there are several nodes, they must share this storage.
        num_samples: Number of trials. To add trials later, run the same command with a larger number. Default: 8 in
            a random search of a built-in space without pbt, and otherwise 16.
        max_concurrent: Number of trials at the same time. An autoscaler is asked for their nodes, also in the race and
            the final comparison. Default: --parallel-runs, or as many as the present nodes have room for.
        scheduler: What happens to trials that fall behind. asha (successive halving) and median stop them. pbt
            (population based training) continues them from the best trial, with slightly changed settings.
        search: How settings are chosen: at random, from a grid, or by Optuna (needs gblend[tune]).
        space: What is searched: blends (schedules, estimators, their rules and the optimizer), schedules (and probes
            only), weights (fixed weights and the learning rate), or your own as module:function.
        seed: Seed of the search and of every trial.
        retrain: Train the best trials again with other seeds, in a race and a final comparison. With --no-retrain, only
            the trials are trained, and the winner is the model of one of them.
        final_seeds: Seeds of the final trainings. They must differ from the seed of the search.
        first_cut_epoch: First epoch after which asha or median may stop a trial. Default: half of the trial's epochs,
            but after its warm-up and its first super-epoch.
        time_limit_s: End with the winner so far when all starts of this search together have taken this time. The
            same command with a larger limit continues.
        dry_run: Only check the search, and print what it costs.
        compute: Workers of each trial and their resources.
        recipe: The configuration without flags. Default: ``config``.
        given: The recipe and the flags of a command, in place of ``config`` and ``recipe``.
    """
    result = gblend.tune(
        data,
        given or config,
        out=out,
        space=space,
        num_samples=num_samples,
        search=search,
        scheduler=scheduler,
        max_concurrent=max_concurrent,
        seed=seed,
        retrain=retrain,
        final_seeds=final_seeds,
        compute=compute,
        recipe=recipe or config,
        first_cut_epoch=first_cut_epoch,
        time_limit_s=time_limit_s,
        dry_run=dry_run,
    )
    if isinstance(result, gblend.SearchCost):
        return Result(text=str(result), data=asdict(result))
    echo(result.to_text(columns=terminal_columns()))
    return Result(path=f"{result.path}/best.json", data={"report": f"{result.path}/report.html", **result.to_json()})


if __name__ == "__main__":
    sys.exit(main(job="tune"))
