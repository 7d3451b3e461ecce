"""The steps of `gblend.tune` before its trials: check the arguments, and then the search against its data and files."""

import logging
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cache, partial
from typing import Any, get_args

from gblend.api.settings.gpus import with_gpu_resources
from gblend.api.settings.resolve import hardware_of_run, resolve_compute, resolve_settings, warn_of_slips
from gblend.api.settings.unused_warnings import warn_of_unused_in_search
from gblend.config import BlendConfig, ComputeConfig, TrainConfig
from gblend.config.custom_code import name_of, require_importable
from gblend.config.data_basis import DataBasis
from gblend.config.origins import TracedConfig
from gblend.config.settings import flatten_settings
from gblend.data.run_data import HOLDOUT_SPLIT, load_run_data, pinned, without_test
from gblend.defaults import FINAL_SEEDS
from gblend.errors import InputError
from gblend.methods import Equal, Online, find_method
from gblend.recipes import ChangedRecipe, Recipe, load_recipe, recipe_to_tune, stored_recipe
from gblend.runs.exposure import is_mostly_trained
from gblend.runs.identity.dataset_location import DatasetLocation
from gblend.runs.identity.leaks import search_leaks
from gblend.runs.identity.starting_weights import describe_weights
from gblend.runs.plan import Plan, make_plan
from gblend.schemas import Task
from gblend.schemas.checks import require_one_of
from gblend.schemas.heads import FUSED, head_names
from gblend.search.cost import SearchCost, search_cost
from gblend.search.race import race_seeds
from gblend.search.search_config import (
    SchedulerName,
    Search,
    SearchAlgorithm,
    SearchOptions,
    require_final_seeds,
    require_usable_budget,
    require_usable_flags,
    search_options,
)
from gblend.search.search_file import LEAKS, WARNINGS, read_search, require_same_search, with_rules
from gblend.search.search_spaces import SearchSpace, find_space
from gblend.search.search_warnings import search_warnings
from gblend.search.trial_config import is_search
from gblend.search.trial_files import load_trials
from gblend.search.trial_points import (
    count_trials,
    draw_points,
    require_not_drawn,
    require_same_trials,
    require_usable_points,
)
from gblend.search.trial_results import Trial
from gblend.search.tune_space import refuse_tune_objects, space_text
from gblend.search.winner import read_race
from gblend.storage.paths import PathLike

logger = logging.getLogger(__name__)


@dataclass(frozen=True, kw_only=True, slots=True)
class SearchRequest:
    """The arguments of `gblend.tune` that describe the search, which documents them."""

    data: str
    out: str
    space: str
    num_samples: int | None
    algorithm: SearchAlgorithm
    scheduler: SchedulerName
    max_concurrent: int | None
    seed: int
    retrain: bool
    final_seeds: tuple[int, ...]
    init: PathLike | None
    first_cut_epoch: int | None
    time_limit_s: float | None


@dataclass(frozen=True, kw_only=True, slots=True)
class CheckedRequest:
    """A request whose arguments suit each other."""

    request: SearchRequest
    config: ChangedRecipe
    plain: TrainConfig
    """The recipe without the user's changes."""
    compute: ComputeConfig


@dataclass(frozen=True, kw_only=True, slots=True)
class PreparedSearch:
    """A search whose trials can start."""

    search: Search
    options: SearchOptions
    cost: SearchCost
    identity: Mapping[str, Any]
    """The contents of ``search.json``."""
    plan: Plan
    """Runs that are as large as the trials."""
    leaks: Sequence[str]
    """Notes on the scored clips that the trials or their sources train on."""
    outdated: Sequence[Trial]
    """Failed trials that start anew, because their code has changed."""
    settings: TracedConfig
    plain: TrainConfig
    """The recipe without the user's changes. A schedule has the differences to it."""
    max_concurrent: int | None
    """As the user has asked for it."""
    resources: Callable[[], ComputeConfig]
    """Called only if there is work for a worker, because it may start nodes."""


def space_name(space: str | SearchSpace | Mapping[str, Any]) -> str:
    """Return the name under which a search stores its space, and raise `InputError` if no space has that name."""
    refuse_tune_objects(space=space)
    if isinstance(space, Mapping):
        return space_text(space)
    name = name_of(space, setting="space")
    require_importable(name, setting="space")
    find_space(name)
    return name


def check_request(
    request: SearchRequest, config: Recipe, *, recipe: Recipe | None, compute: ComputeConfig | None
) -> CheckedRequest:
    """Raise `InputError` for arguments that no search can use. This writes nothing."""
    compute = resolve_compute(compute, request.data)
    config = _changed_recipe(config, recipe, compute, init=request.init)
    unchanged = replace(config.recipe, init="")
    replaces_weights = request.init or config.changes.keys() & {"init", *unchanged.model.weight_files()}
    plain = resolve_settings(
        unchanged, data=request.data, out=request.out, checks_inputs=False, reads_weights=not replaces_weights
    )
    if compute.in_process:
        raise InputError("in_process: the trials of a search need Ray's workers; debug with `fit` or `compare`")
    if compute.workers is None:
        begun = read_search(request.out)
        compute = replace(compute, workers=(begun and begun.workers) or compute.world_size)
    refuse_tune_objects(search=request.algorithm, scheduler=request.scheduler)
    require_one_of("search", request.algorithm, get_args(SearchAlgorithm))
    require_one_of("scheduler", request.scheduler, get_args(SchedulerName))
    require_usable_flags(
        request.num_samples, request.max_concurrent, request.scheduler, request.algorithm, config(), compute
    )
    require_usable_budget(request.scheduler, first_cut=request.first_cut_epoch, time_limit_s=request.time_limit_s)
    if request.retrain:
        require_final_seeds(request.final_seeds, seed=request.seed)
    elif request.final_seeds != FINAL_SEEDS:
        logger.warning("warning: --final-seeds has no effect with --no-retrain, which trains no final comparison")
    return CheckedRequest(request=request, config=config, plain=plain.config, compute=compute)


def _changed_recipe(
    config: Recipe, recipe: Recipe | None, compute: ComputeConfig, *, init: PathLike | None
) -> ChangedRecipe:
    """Return a configuration as a recipe and the user's changes to it."""
    if isinstance(config, ChangedRecipe):
        return config
    given = load_recipe(config)
    stored = stored_recipe(config)
    warn_of_slips(stored)
    changed = ChangedRecipe.between(recipe_to_tune(given) if recipe is None else load_recipe(recipe), given)
    if of_run := hardware_of_run(stored, compute):
        changes = {name: value for name, value in changed.changes.items() if name not in of_run}
        changed = replace(changed, changes=changes, stored=stored)
    if stored and init and (files := given.model.weight_files()):  # ``init`` replaces a recipe's files, and no user's.
        changes = {name: value for name, value in changed.changes.items() if name not in files}
        changed = ChangedRecipe(recipe=changed.recipe.with_settings(files), changes=changes, stored=stored)
    return changed


def prepare_search(checked: CheckedRequest, *, is_dry_run: bool) -> PreparedSearch:
    """Open the data, and check all trials against them and against those that have begun."""
    request = checked.request
    out = request.out
    hardware = ComputeConfig() if is_dry_run and not is_search(out) else checked.compute  # An estimate needs no GPU.
    settings = resolve_settings(checked.config, data=request.data, out=out, compute=hardware, init=request.init)
    with settings.explain_errors():
        search, tasks, plan = open_search(
            request.data,
            out,
            settings.config,
            checked.compute,
            space=request.space,
            seed=request.seed,
            defaults=checked.plain,
            basis=settings.basis,
        )
    search = _with_seeds(with_rules(replace(search, first_cut=request.first_cut_epoch)), request)
    options = search_options(search, request.algorithm, request.scheduler, request.num_samples)
    points = draw_points(search, options)
    identity = identifying_settings(search, options)
    require_not_drawn(replace(search, recipe=checked.config()), points, recipe=checked.config.recipe)
    require_same_search(out, identity, search.location)
    begun = load_trials(out)
    outdated = require_same_trials(search, options, points, begun)
    kept = {trial.number for trial in begun if trial not in outdated}
    require_usable_points(search, options, [each for at, each in enumerate(points) if at not in kept], tasks)

    drawn = [each.output for each in points]
    warn_of_unused_in_search(settings, [(each.method, each.config(search.recipe)) for each in drawn], plan)
    warnings = search_warnings(search, options, points)
    if request.retrain or any(find_method(each.method).estimates_weights for each in drawn):
        warnings += plan.few_groups  # A dry run logs no other note of the plan.
    for warning in warnings:
        logger.warning(f"warning: {warning}")
    if len(points) < options.samples:
        logger.info(f"this space has only {len(points)} different points for {options.samples} trials")
    options = replace(options, samples=count_trials(options, points, begun))
    return PreparedSearch(
        search=search,
        options=options,
        cost=search_cost(search, options, drawn),
        identity=identity | {name: notes for name, notes in ((LEAKS, plan.leaks), (WARNINGS, warnings)) if notes},
        plan=replace(plan, few_groups=()),
        leaks=_check_leaks(search),
        outdated=outdated,
        settings=settings,
        plain=checked.plain,
        max_concurrent=request.max_concurrent,
        resources=cache(partial(with_gpu_resources, checked.compute, search.recipe)),
    )


def _check_leaks(search: Search) -> list[str]:
    """Return `PreparedSearch.leaks`, and refuse a new search whose trials would be ranked on trained clips.

    A search that has begun goes on, and has stored the notes on its ``init``.
    """
    is_new = not is_search(search.out)
    leaks = search_leaks(search.data, search.recipe, search.basis, init=search.recipe.init if is_new else "")
    is_trained = leaks.is_trained.get(search.split)
    if is_new and is_trained is not None and is_mostly_trained(int(is_trained.sum()), clips=len(is_trained)):
        other_source = ", or choose another --init" if search.recipe.init else ""
        raise InputError(
            f"{is_trained.sum()} of the {len(is_trained)} {search.split} clips that would rank the trials are training "
            "clips of a source run, or copies of training clips, and at most half may be; keep them out of train and "
            f"of any source run{other_source}"
        )
    return leaks.notes


def _with_seeds(search: Search, request: SearchRequest) -> Search:
    """Return a search with the seeds of all that trains after its trials."""
    if not request.retrain:
        return search
    further = race_seeds(search.seed, request.final_seeds, read_race(search.out)) if search.starts_from_recipe else ()
    return replace(search, race_seeds=further, final_seeds=request.final_seeds)


def open_search(
    data: str,
    out: str,
    config: TrainConfig,
    compute: ComputeConfig,
    *,
    space: str,
    seed: int,
    defaults: TrainConfig | None = None,
    basis: DataBasis | None = None,
) -> tuple[Search, Mapping[str, Task], Plan]:
    """Return a search on these data, their tasks, and a plan of runs that are as large as its trials."""
    loaded = load_run_data(data, config, basis=basis)
    (split,) = without_test(loaded, data).splits
    if split == HOLDOUT_SPLIT:
        # With a share of 0, the holdout set would be val, which must choose nothing if the winner is compared on it.
        config = config.with_settings(
            {"blend.holdout_share": config.blend.holdout_share or BlendConfig().holdout_share}
        )
        loaded = load_run_data(data, config, basis=basis)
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
        basis=basis,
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
        recipe=pinned(config, loaded),
        space=space,
        seed=seed,
        compute=compute,
        location=DatasetLocation.of(data, loaded),
        basis=loaded.basis,
        first_data=begun.data if begun else "",
        first_micro_batches=begun and begun.micro_batches,
        defaults=defaults,
        split=split,
        final_split="test" if "test" in loaded.splits else "val",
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
