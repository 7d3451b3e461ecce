r"""Train one model with one method.

ray job submit --working-dir . -- \
    gblend train small-cpu --data s3://b/data --out s3://b/run --workers 8
"""

import sys

import gblend
from gblend.config import ComputeConfig, TrainConfig
from gblend.jobs.cli import Flat, Unchanged, main, prints_log
from gblend.jobs.shell import as_typed_here
from gblend.jobs.terminal import Result, echo
from gblend.recipes import ChangedRecipe

COMPUTE = ComputeConfig()


@prints_log
def train(
    *,
    config: Flat[TrainConfig],
    data: str,
    out: str,
    method: str | None = None,
    seed: int | None = None,
    schedule: str = "",
    dry_run: bool = False,
    compute: Flat[ComputeConfig] = COMPUTE,
    recipe: Unchanged[TrainConfig] = None,
    given: Unchanged[ChangedRecipe] = None,
) -> Result:
    """Train one model and write its run directory.

    Args:
        config: The recipe. Every field is a flag.
        data: Dataset directory, written by `gblend preprocess`.
        out: Run directory. Runs that the method needs go to OUT/probes. If there are several nodes, they must share
            this storage.
        method: uni:<modality>, linear, naive, dropout, early-stop, pretrain, umt, ogm-ge, i2m2, equal, pretrain+equal,
            linear+equal, mmpareto, detached, fixed, uncertainty, tracked, probe-free, offline, online, ensemble,
            ensemble+naive, or your own as module:Class. Default: the method of the schedule or of the run that has
            begun in OUT, or equal. The recipes for Kinetics, AudioSet and EPIC-KITCHENS, and flags that only estimated
            weights need, choose online.
        seed: Seed of the initialization, batches, windows and dropout. Default: 0. A run as the recipe brings its
            method and seed.
        schedule: `best.json` of a search. Its settings replace the recipe's settings, and flags replace both.
        dry_run: Only try a few steps of every phase on the real workers, and print the projected time and memory.
        compute: Workers and their resources.
        recipe: The configuration without flags.
        given: The recipe and the flags of a command, in place of ``config`` and ``recipe``.
    """
    chosen = given or (config if recipe is None else ChangedRecipe.between(recipe, config))
    run = gblend.fit(
        data, chosen, out=out, method=method, seed=seed, schedule=schedule, compute=compute, dry_run=dry_run
    )
    if isinstance(run, gblend.TrainingEstimate):
        return Result(text=str(run), data=run.to_json())
    if command := run.use_command(directory=out, data=data):
        echo(f"to use it: {as_typed_here(command)}")
    return Result(path=run.path, data={"report": f"{run.path}/report.html", **run.to_json()})


if __name__ == "__main__":
    sys.exit(main(job="train"))
