r"""Train several methods with several seeds on one dataset, and compare them.

ray job submit --working-dir . -- \
    gblend compare small-cpu --data s3://b/data --out s3://b/comparison --seeds 0 1 2 --workers 8
"""

import sys
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial

from gblend.config import ComputeConfig, TrainConfig
from gblend.config.methods import ENSEMBLES, RunSpec, with_needed_runs
from gblend.data.annotations import read_folds, with_annotations
from gblend.data.clip_index import resolve_modalities
from gblend.jobs.cli import Flat, JobError, Unchanged, main
from gblend.jobs.commands import as_typed_here, command_line, next_commands
from gblend.jobs.paths import absolute, with_cache
from gblend.jobs.recipes import RECIPES, asks_for_online, with_begun_holdout, with_features
from gblend.jobs.report import report_on
from gblend.jobs.terminal import Result, say, terminal_columns
from gblend.jobs.train import note_late_changes, run_plans
from gblend.report.page import standalone
from gblend.report.score_figures import advice_figure
from gblend.results.comparison import compare_runs
from gblend.results.run_notes import divergence, has_diverged
from gblend.results.text_format import join_words
from gblend.runs.finished_runs import Run, load_run, run_names
from gblend.runs.plan import Plan, make_plan
from gblend.runs.run_files import join_refusals
from gblend.search.trial_config import read_schedule
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.documents import write_json, write_text

COMPUTE = ComputeConfig()
SEEDS = (0, 1, 2)

FIGURE = "comparison.svg"
"""File with the figure that the report begins with, for other pages and slides."""


def compare(
    *,
    config: Flat[TrainConfig],
    data: str,
    out: str,
    methods: tuple[str, ...] = (),
    seeds: tuple[int, ...] = SEEDS,
    folds: str = "",
    schedule: str = "",
    compute: Flat[ComputeConfig] = COMPUTE,
    video: Unchanged[str] = None,
) -> Result:
    """Train every method with every seed and compare them: OUT/report.html, OUT/table.json, OUT/runs/.

    If you run it again, it keeps finished runs.

    Args:
        config: The recipe. Every field is a flag.
        data: Dataset directory, written by `gblend preprocess`.
        out: Comparison directory. If there are several nodes, they must share this storage.
        methods: uni:<modality>, naive, dropout, early-stop, pretrain, umt, ogm-ge, i2m2, equal, pretrain+equal,
            mmpareto, detached, fixed, uncertainty, tracked, offline, online, ensemble, ensemble+naive. Default: each
            single modality, naive, equal, pretrain+equal, offline, the method of the schedule, and both ensembles. Runs
            that a method needs are added. online takes more than twice as long as equal.
        seeds: Each method is trained once with each seed.
        folds: Column of the dataset with folds, for cross-validation. Each fold is the test split once, with a seed
            of its own; the next fold is val, and the others train. Clips without a fold are left out.
        schedule: `best.json` of a search. Its settings replace those of the recipe, and flags replace both.
        compute: Workers and their resources.
        video: A video to name in the command that uses the recommended network.
    """
    typed = {"data": data, "out": f"{out.rstrip('/')}/best", "compute": compute, "video": video or ""}
    data, out = absolute(data), absolute(out)
    compute = with_cache(compute, data)
    config = with_begun_holdout(with_features(config, data), data, out)
    # `gblend.jobs.cli` has applied the settings of the schedule to ``config``, below those of flags.
    scheduled = (read_schedule(schedule).method,) if schedule else ()
    modalities = resolve_modalities(read_dataset_info(data), config.modalities)
    chosen = methods or tuple(dict.fromkeys((*default_methods(modalities), *scheduled)))
    if not methods and len(modalities) > 1 and "online" not in chosen:
        # In 0.1.0, it was one of the default methods. A recipe of the user's own may have super-epochs of any length.
        has_begun = any(name.startswith("online-") for name in run_names(out))
        if has_begun or asks_for_online(config, chosen, lengths=config.name in RECIPES):
            chosen = (*chosen, "online")
    chosen = _without_repeated_network(chosen, modalities, config)
    plan_fold = partial(
        make_plan, data, methods=chosen, compute=compute, directory_of=lambda run: f"{out}/runs/{run.name}"
    )
    each_fold = fold_configs(data, config, folds, seeds) if folds else [(config, seeds)]
    plans = join_refusals(partial(plan_fold, of_fold, seeds=its_seeds) for of_fold, its_seeds in each_fold)
    if not all(plan.splits for plan in plans):
        raise ValueError(f"no clip of val or test in {data} has a label to compare by; `gblend train` needs none")
    if not run_names(out):
        note_late_changes(config, schedule)
    say(f"comparing {_planned(plans, chosen, seeds=seeds, folds=folds)}")
    run_plans(plans, compute, storage=out)
    return conclude(
        [load_run(run.directory, config.predict_by, config.measure_by) for plan in plans for run in plan.runs],
        data=data,
        out=out,
        commands=partial(next_commands, **typed),
    )


def _without_repeated_network(
    chosen: tuple[str, ...], modalities: tuple[str, ...], config: TrainConfig
) -> tuple[str, ...]:
    """Leave out `dropout` if `naive` has the same dropout, as in the recipe `features`, and is trained anyway."""
    runs = with_needed_runs([RunSpec(method=method, seed=0) for method in chosen], modalities, config)
    if config.model.fused_dropout == 0.0 or not {"naive", "dropout"} <= {run.method for run in runs}:
        return chosen
    say(f"dropout is left out: with model.fused_dropout {config.model.fused_dropout:g}, naive is the same network")
    return tuple(method for method in chosen if method != "dropout")


def _planned(plans: Sequence[Plan], chosen: Sequence[str], *, seeds: Sequence[int], folds: str) -> str:
    runs = [run.spec for plan in plans for run in plan.runs]
    repeated = f"on {len(plans)} folds of {folds}" if folds else f"with seeds {', '.join(map(str, seeds))}"
    added = list(dict.fromkeys(run.method for run in runs if run.method not in chosen))
    needed = f", and {join_words(added)}, which they build on" if added else ""
    finished = len(runs) - sum(plan.pending for plan in plans)
    return f"{', '.join(chosen)} {repeated}{needed}: {len(runs)} runs, {finished} of them finished"


def conclude(runs: list[Run], *, data: str, out: str, commands: Callable[[Run], list[str]]) -> Result:
    """Print what the runs of a comparison show, and write its table and report.

    ``commands`` returns the commands to continue with, for a run of the recommended method.
    """
    comparison, columns = compare_runs(runs), terminal_columns()
    advice = comparison.advice
    best = comparison.run_of(advice.method)
    next_steps = [] if best is None else commands(best)
    say(f"\n{comparison.to_text(columns=columns, next_steps=[as_typed_here(line) for line in next_steps])}")
    document = comparison.to_json()
    write_json(f"{out}/table.json", document)
    if advice.scores:
        write_text(f"{out}/{FIGURE}", standalone(advice_figure(advice, comparison.table)))
    page = report_on(comparison, out=f"{out}/report.html", data=data, command=command_line(), next_steps=next_steps)
    trained = [run for run in runs if run.history]
    if trained and all(map(has_diverged, trained)):
        raise JobError(f"no network is of any use: {divergence(trained[0])}")
    return Result(
        path=page,
        data={"advice": advice.sentences, "advised_run": None if best is None else best.directory, **document},
    )


def fold_configs(
    data: str, config: TrainConfig, column: str, seeds: tuple[int, ...]
) -> list[tuple[TrainConfig, tuple[int, ...]]]:
    """Return the settings and the seed of every fold, and say how many clips the folds have."""
    if seeds != SEEDS or config.fold:
        other = "--fold" if config.fold else "--seeds"
        raise ValueError(f"--folds trains once on every fold, with a seed for each; leave {other} out")
    info = read_dataset_info(data)
    folds = read_folds(data, with_annotations(data, info, config.annotations_file or info.annotations), column)
    say(f"clips by {column}: {', '.join(f'{name} {count}' for name, count in folds.clips.items())}")
    if folds.left_out:
        say(f"clips without {column}, which are left out: {folds.left_out}")
    if folds.divided:
        say(
            f"warning: groups with clips in several folds: {len(folds.divided)}, such as {folds.divided[0]}; their "
            "test clips are not unseen data"
        )
    return [(replace(config, fold=f"{column}={name}"), (seed,)) for seed, name in enumerate(folds.clips)]


def default_methods(modalities: Sequence[str]) -> tuple[str, ...]:
    """Return the methods to compare if the user names none.

    `online` is left out: it would take a third of the time, and did not beat `equal` by more than chance on any of our
    datasets.
    """
    if len(modalities) == 1:
        return (f"uni:{modalities[0]}",)
    return (*(f"uni:{name}" for name in modalities), "naive", "equal", "pretrain+equal", "offline", *ENSEMBLES)


if __name__ == "__main__":
    sys.exit(main(["compare", *sys.argv[1:]]))
