r"""Search for a schedule of loss weights.

ray job submit --working-dir . -- \
    gblend tune small-cpu --data s3://b/data --out s3://b/sweep --num-samples 64 --workers 2
"""

import sys
from typing import Literal

import gblend
from gblend.config import ComputeConfig, TrainConfig
from gblend.jobs.cli import Flat, Unchanged, main, prints_log
from gblend.jobs.terminal import Result, echo, terminal_columns

COMPUTE = ComputeConfig()


@prints_log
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
        space: What is searched: blends (schedules, estimators, their rules and the optimizer), schedules (and probes
            only), weights (fixed weights and the learning rate), or your own as module:function.
        seed: Seed of the search and of every trial.
        final_seeds: Seeds of the final trainings. They must differ from the seed of the search.
        compute: Workers of each trial and their resources.
        recipe: The configuration without flags. Default: ``config``.
    """
    result = gblend.tune(
        data,
        config,
        out=out,
        space=space,
        num_samples=num_samples,
        search=search,
        scheduler=scheduler,
        max_concurrent=max_concurrent,
        seed=seed,
        final_seeds=final_seeds,
        compute=compute,
        recipe=recipe or config,
    )
    echo(result.to_text(columns=terminal_columns()))
    return Result(path=f"{result.path}/best.json", data={"report": f"{result.path}/report.html", **result.to_json()})


if __name__ == "__main__":
    sys.exit(main(job="tune"))
