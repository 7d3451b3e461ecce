"""`tune` searches hyperparameters with Ray Tune."""

import logging
from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import replace
from functools import cache, partial
from typing import Any, Literal, get_args, overload

from gblend.api.search_conclusion import Conclusion
from gblend.api.search_result import SearchResult
from gblend.api.settings.gpus import with_gpu_resources
from gblend.api.settings.resolve import hardware_of_run, resolve_compute, resolve_settings
from gblend.api.settings.unused_warnings import warn_of_unused_in_search
from gblend.config import BlendConfig, ComputeConfig, TrainConfig
from gblend.config.custom_code import name_of, require_importable
from gblend.config.settings import flatten_settings
from gblend.data.run_data import HOLDOUT_SPLIT, load_run_data, without_test
from gblend.errors import InputError, JobError
from gblend.methods import Equal, Online
from gblend.process.logs import log_engine
from gblend.process.progress import progress
from gblend.recipes import ChangedRecipe, Recipe, load_recipe, recipe_to_tune, stored_recipe
from gblend.runs.identity.starting_weights import describe_weights
from gblend.runs.plan import Plan, make_plan
from gblend.runs.tracking.loggers import open_group
from gblend.schemas import Task
from gblend.schemas.checks import require_one_of
from gblend.schemas.heads import FUSED, head_names
from gblend.search.budget import Budget, SearchCost, search_cost
from gblend.search.race import race_seeds
from gblend.search.run_search import max_parallel_trials, run_search
from gblend.search.search_config import (
    SchedulerName,
    Search,
    SearchAlgorithm,
    SearchOptions,
    require_usable_budget,
    require_usable_flags,
    search_options,
)
from gblend.search.search_file import LEAKS, read_search, require_same_search, with_rules, write_search
from gblend.search.search_spaces import SearchSpace, find_space
from gblend.search.trial_config import is_search
from gblend.search.trial_files import collect_trials, discard_trial, load_trials
from gblend.search.trial_points import (
    count_trials,
    draw_points,
    require_not_drawn,
    require_same_trials,
    require_usable_points,
)
from gblend.search.trial_results import Trial, count_unfinished
from gblend.search.trial_task import SHARED_DIRECTORY
from gblend.search.tune_space import refuse_tune_objects, space_text
from gblend.search.winner import read_race
from gblend.storage.job_log import save_log
from gblend.storage.outputs import claim_output
from gblend.storage.paths import PathLike, absolute
from gblend.workers.resources import cluster_nodes, require_room
from gblend.workers.session import connect, refuse_ray_client
from gblend.workers.train_runs import log_notes, ray_engine

logger = logging.getLogger(__name__)


@overload
def tune(data: PathLike, config: Recipe, *, dry_run: Literal[False] = False, **options: Any) -> SearchResult: ...
@overload
def tune(data: PathLike, config: Recipe, *, dry_run: Literal[True], **options: Any) -> SearchCost: ...
@overload
def tune(data: PathLike, config: Recipe, *, dry_run: bool, **options: Any) -> SearchResult | SearchCost: ...
def tune(  # pyright: ignore[reportInconsistentOverload]
    data: PathLike,
    config: Recipe,
    *,
    out: PathLike,
    space: str | SearchSpace | Mapping[str, Any] = "blends",
    num_samples: int | None = None,
    search: SearchAlgorithm = "random",
    scheduler: SchedulerName = "asha",
    max_concurrent: int | None = None,
    seed: int = 0,
    final_seeds: Sequence[int] = (1, 2, 3),
    compute: ComputeConfig | None = None,
    init: PathLike | None = None,
    recipe: Recipe | None = None,
    first_cut_epoch: int | None = None,
    time_limit_s: float | None = None,
    dry_run: bool = False,
) -> SearchResult | SearchCost:
    """Search hyperparameters, and compare the winner with no search, the paper's schedule and equal weights.

    A trial is one run, scored on val after every epoch. In a built-in space, the first trial is the recipe's own
    ``online``, and another trial wins only if it also leads on further seeds. Only the winner and its baselines are
    scored on test. The same call continues a stopped search, and retries failed trials. Without a Ray cluster, it
    starts a private one.

    Args:
        data: A `Dataset`, or its directory. If it lacks val or test, trials are scored on the holdout set.
        config: A recipe: the starting point of a built-in space, and all settings that the space does not draw.
        out: Search directory. All nodes must share this storage.
        space: ``blends``, ``schedules``, ``weights``, or a custom function or its name as ``module:function``. It gets
            a `Draw`, the configuration and the names of the heads, and returns a `TrialConfig`. Or a dict of Tune's
            domains by setting, in which ``method`` defaults to ``online``.
        num_samples: Number of trials. A larger number adds trials to a finished search. Default: 8 in a random search
            of a built-in space without ``pbt``, and otherwise 16.
        search: How points are chosen: at random, from a grid, or by Optuna (needs ``gblend[tune]``).
        scheduler: ``asha`` and ``median`` stop trials that fall behind. ``pbt`` continues them from the best trial.
        max_concurrent: Number of trials at the same time. Default: as many as the cluster has resources for.
        seed: Seed of the search and of every trial.
        final_seeds: Seeds of the final runs. They must differ from ``seed``.
        compute: Workers of each trial and their resources.
        init: A `Run` or `SearchResult` to start from, or its directory (`TrainConfig.init`).
        recipe: The recipe that ``config`` was made from. ``best.json`` has the differences to it, and a custom space
            must draw none of them, which it would ignore. Default: the built-in recipe with the name of ``config``.
        first_cut_epoch: First epoch after which ``asha`` or ``median`` may stop a trial. Default: half of the trial's
            epochs, but after its warm-up and its first super-epoch.
        time_limit_s: End with the winner so far when all calls for ``out`` together have taken this time.
        dry_run: Only check the search and return its cost. Nothing is trained or written.
    """
    data, out, final_seeds = absolute(data), absolute(out), tuple(final_seeds)
    compute = resolve_compute(compute, data)
    if not isinstance(config, ChangedRecipe):
        given, stored = load_recipe(config), stored_recipe(config)
        config = ChangedRecipe.between(recipe_to_tune(given) if recipe is None else load_recipe(recipe), given)
        if of_run := hardware_of_run(stored, compute):
            changes = {name: value for name, value in config.changes.items() if name not in of_run}
            config = replace(config, changes=changes, stored=stored)
    unchanged = replace(config.recipe, init="")
    plain = resolve_settings(unchanged, data=data, out=out, compute=ComputeConfig(), checks_inputs=False).config
    if compute.in_process:
        raise InputError("in_process: the trials of a search need Ray's workers; debug with `fit` or `compare`")
    if compute.workers is None:
        first = read_search(out)
        compute = replace(compute, workers=(first and first.workers) or compute.world_size)
    refuse_tune_objects(space=space, search=search, scheduler=scheduler)
    if isinstance(space, Mapping):
        space = space_text(space)
    else:
        space = name_of(space, setting="space")
        require_importable(space, setting="space")
        find_space(space)
    require_one_of("search", search, get_args(SearchAlgorithm))
    require_one_of("scheduler", scheduler, get_args(SchedulerName))
    require_usable_flags(num_samples, max_concurrent, scheduler, search, seed, final_seeds, config(), compute)
    require_usable_budget(scheduler, first_cut=first_cut_epoch, time_limit_s=time_limit_s)
    with nullcontext() if dry_run else claim_output(out):
        hardware = ComputeConfig() if dry_run and not is_search(out) else compute  # An estimate needs no GPU.
        resolved = resolve_settings(config, data=data, out=out, compute=hardware, init=init)
        with resolved.explain_errors():
            searched, tasks, plan = open_search(
                data, out, resolved.config, compute, space=space, seed=seed, defaults=plain
            )
        searched = with_rules(replace(searched, first_cut=first_cut_epoch))
        if searched.starts_from_recipe:
            searched = replace(searched, race_seeds=race_seeds(seed, final_seeds, read_race(out)))
        options = search_options(searched, search, scheduler, num_samples)
        points, identity = draw_points(searched, options), identifying_settings(searched, options)
        identity |= {LEAKS: plan.leaks} if plan.leaks else {}
        require_not_drawn(replace(searched, recipe=config()), points, recipe=config.recipe)
        require_same_search(out, identity, searched.checksums)
        begun = load_trials(out)
        outdated = require_same_trials(searched, options, points, begun)
        kept = {trial.number for trial in begun if trial not in outdated}
        require_usable_points(searched, options, [each for at, each in enumerate(points) if at not in kept], tasks)
        drawn = [(each.output.method, each.output.config(searched.recipe)) for each in points]
        warn_of_unused_in_search(resolved, drawn, plan)
        if len(points) < options.samples:
            logger.info(f"this space has only {len(points)} different points for {options.samples} trials")
        options = replace(options, samples=count_trials(options, points, begun))
        cost = search_cost(searched, options, [each.output for each in points], seeds=len(set(final_seeds)))
        if dry_run:
            return cost
        logger.info(str(cost))
        for trial in outdated:
            discard_trial(trial, shared=f"{out}/{SHARED_DIRECTORY}")
        budget = Budget(out, samples=options.samples, limit_s=time_limit_s)
        resources = cache(partial(with_gpu_resources, compute, searched.recipe))
        with budget.recorded():
            trials = run_trials(searched, options, identity, plan, budget, resources, max_concurrent=max_concurrent)
            conclusion = Conclusion(search=searched, budget=budget, settings=resolved, plain=plain, resources=resources)
            return conclusion.reach(options, trials, seeds=final_seeds)


def open_search(
    data: str,
    out: str,
    config: TrainConfig,
    compute: ComputeConfig,
    *,
    space: str,
    seed: int,
    defaults: TrainConfig | None = None,
) -> tuple[Search, Mapping[str, Task], Plan]:
    """Return a search on these data, their tasks, and a plan of runs that are as large as its trials."""
    loaded = without_test(load_run_data(data, config), data)
    (split,) = loaded.splits
    if split == HOLDOUT_SPLIT:
        # With a share of 0, the holdout set would be val, which must choose nothing if the winner is compared on it.
        config = config.with_settings(
            {"blend.holdout_share": config.blend.holdout_share or BlendConfig().holdout_share}
        )
        loaded = load_run_data(data, config)
        logger.info(
            f"trials are scored on {len(loaded.heldout):,} clips that are held out of train (--blend.holdout-share "
            f"{config.blend.holdout_share:g}), and the winner is compared on {', '.join(loaded.splits)}"
        )
    # What cannot be trained at all is reported before any trial fails of it.
    plan = make_plan(
        data,
        config,
        [Online().name, Equal().name],
        [seed],
        compute=compute,
        recipe=defaults,
        directory_of=lambda run: f"{out}/final/{run.name}",
        group=out,
    )
    begun = read_search(out)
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
        first_data=begun.data if begun else "",
        first_micro_batches=begun and begun.micro_batches,
        defaults=defaults,
        split=split,
    )
    return search, loaded.tasks, plan


def identifying_settings(search: Search, options: SearchOptions) -> dict[str, Any]:
    """Return the settings that tell a search from others, by dotted name."""
    return {
        **flatten_settings(search.recipe.to_json()),
        **describe_weights(search.recipe),
        "space": search.space,
        "seed": search.seed,
        "data": search.data,
        "data_fingerprint": search.fingerprint,
        "workers": search.compute.workers,
        "search": options.search,
        "scheduler": options.scheduler,
        "first_cut_epoch": search.first_cut,
        "rung_fraction": search.rung_fraction,
        "starts_from_recipe": search.starts_from_recipe,
        "scales_paper_schedule": search.scales_paper_schedule,
        # A trial that joined a population later would never take over.
        **({"num_samples": options.samples} if options.scheduler == "pbt" else {}),
    }


def run_trials(
    search: Search,
    options: SearchOptions,
    identity: Mapping[str, Any],
    plan: Plan,
    budget: Budget,
    resources: Callable[[], ComputeConfig],
    *,
    max_concurrent: int | None,
) -> list[Trial]:
    """Run the remaining trials on the cluster, or on a private one, and return all trials."""
    ended = [trial for trial in load_trials(search.out) if trial.state != "failed"]
    if budget.is_over or not count_unfinished(ended, options.samples):
        write_search(search.out, identity, search.checksums)
        return collect_trials(search.out)
    refuse_ray_client("Ray Tune beside the driver")  # The callback holds the queue of this process.
    search = replace(search, compute=resources())
    with connect():
        require_room(search.compute, spread=False)
        count, why = max_parallel_trials(cluster_nodes(), search.compute, max_concurrent, plan)
        write_search(search.out, identity, search.checksums)  # not before it is known that this one can run
        save_log()
        open_group(search.compute.log, search.out)
        log_engine("tune", f"Ray Tune, and {ray_engine(search.compute)}")
        logger.info(why)
        log_notes([plan])
        options = replace(options, max_concurrent=count)
        with progress("tune", "epochs", total=options.samples * search.recipe.epochs) as bar:
            try:
                return run_search(search, options, budget=budget, step=bar.step if bar.live else None)
            except RuntimeError as error:
                raise JobError(str(error)) from error
