r"""Train several methods with several seeds on one dataset, and compare them.

ray job submit --working-dir . -- \
    gblend compare small-cpu --data s3://b/data --out s3://b/comparison --seeds 0 1 2 --workers 8
"""

import sys

import gblend
from gblend.config import ComputeConfig, TrainConfig
from gblend.jobs.cli import Flat, Unchanged, main, prints_log
from gblend.jobs.shell import gblend_here
from gblend.jobs.terminal import Result, echo, terminal_columns
from gblend.process.brief_log import is_brief
from gblend.process.invocation import invoked_as
from gblend.recipes import ChangedRecipe

COMPUTE = ComputeConfig()


@prints_log
def compare(
    *,
    config: Flat[TrainConfig],
    data: str,
    out: str,
    methods: tuple[str, ...] = (),
    seeds: tuple[int, ...] | None = None,
    folds: str = "",
    schedule: str = "",
    baseline: str = "",
    dry_run: bool = False,
    compute: Flat[ComputeConfig] = COMPUTE,
    video: Unchanged[str] = None,
    recipe: Unchanged[TrainConfig] = None,
    given: Unchanged[ChangedRecipe] = None,
) -> Result:
    """Train every method with every seed and compare them: OUT/report.html, OUT/table.{csv,json}, OUT/runs/.

    If you run it again, it keeps finished runs.

    Args:
        config: The recipe. Every field is a flag.
        data: Dataset directory, written by `gblend preprocess`.
        out: Comparison directory. If there are several nodes, they must share this storage.
        methods: uni:<modality>, linear, naive, dropout, early-stop, pretrain, umt, ogm-ge, i2m2, equal, pretrain+equal,
            linear+equal, mmpareto, detached, fixed, uncertainty, tracked, probe-free, offline, online, ensemble,
            ensemble+naive, or your own as module:Class. Default: the unimodal methods, naive, equal, offline, the
            method of the schedule, and both ensembles. Runs that a method needs are added, and on features linear.
            online takes more than twice as long as equal. A method may have settings of its own, as in
            'ogm-ge(alpha=0.8,learning_rate=0.01)'.
        seeds: Each method is trained once with each seed, on each fold. Default: 0 1 2; with folds, 0.
        folds: For cross-validation, a number of folds to draw from whole groups, or a column of the dataset with
            folds. Each fold is the test split once, with seeds of its own; the next fold is val, and the others train.
            Clips without a fold are left out.
        schedule: `best.json` of a search. Its settings replace those of the recipe, and flags replace both.
        baseline: The method to which the table shows paired differences, in place of naive. The verdict stays.
        dry_run: Only try a few steps of every phase on the real workers, and print the projected time and memory.
        compute: Workers and their resources.
        video: A video to name in the command that uses the recommended model.
        recipe: The configuration without flags.
        given: The recipe and the flags of a command, in place of ``config`` and ``recipe``.
    """
    chosen = given or (config if recipe is None else ChangedRecipe.between(recipe, config))
    with invoked_as(example_file=video or ""):
        comparison = gblend.compare(
            data,
            chosen,
            out=out,
            methods=methods,
            seeds=seeds,
            folds=folds,
            schedule=schedule,
            compute=compute,
            baseline=baseline,
            dry_run=dry_run,
        )
    if isinstance(comparison, gblend.TrainingEstimate):
        return Result(text=str(comparison), data=comparison.to_json())
    from gblend.api.comparison import result_of  # Not at the top, so that `--help` does not wait for PyTorch.

    # The demo goes on with its next job, so it shows no commands to continue with.
    shown = result_of(comparison) if is_brief() else comparison
    echo(f"\n{shown.to_text(columns=terminal_columns(), program=gblend_here(), brief=True)}")
    best = comparison.recommended
    return Result(
        path=f"{comparison.path}/report.html",
        data={"advice": comparison.advice, "advised_run": best and best.path, **comparison.to_json()},
    )


if __name__ == "__main__":
    sys.exit(main(job="compare"))
