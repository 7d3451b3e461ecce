"""`fit` trains one model, and `compare` several methods with several seeds."""

import logging
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from functools import partial
from numbers import Integral
from typing import Literal, SupportsIndex, overload

from gblend.api.comparison import Comparison, read_stored_table
from gblend.api.longer_run import offering_longer_run
from gblend.api.run import Run
from gblend.api.search_notes import search_notes
from gblend.api.settings.gpus import with_gpu_resources
from gblend.api.settings.method_choice import method_to_fit, methods_to_compare
from gblend.api.settings.resolve import Schedule, resolve_compute, resolve_settings, warn_of_late_changes
from gblend.api.settings.training_clips import group_by_training_clips
from gblend.api.settings.unused_warnings import warn_of_unkept_epochs, warn_of_unused_settings
from gblend.config import ComputeConfig, TrainConfig
from gblend.config.data_basis import DataBasis
from gblend.data.annotations import fold_column
from gblend.dry_run.estimate import TrainingEstimate
from gblend.dry_run.job import delete_dry_run, dry_run_plans
from gblend.errors import InputError, JobError
from gblend.methods import Method, MethodLike, method_name
from gblend.methods.own_settings import implied_settings, override_implied, split_settings
from gblend.process.logs import RUN_NOTES
from gblend.recipes import Recipe, stored_recipe
from gblend.report.commands import next_commands
from gblend.report.freshness import import_figures, update_report
from gblend.report.next_comparison import with_next_comparison
from gblend.results.baseline import find_baseline
from gblend.results.comparison import SEARCH_NOTES, compare_runs
from gblend.results.run_notes import divergence, has_diverged, require_useful
from gblend.results.text_format import join_words
from gblend.runs.finished_runs import keep_choices, read_run_as, run_names
from gblend.runs.flow_notes import FlowNote
from gblend.runs.identity.run_files import join_refusals
from gblend.runs.plan import Plan, make_plan
from gblend.runs.source_copy import keeping_source
from gblend.runs.tracking.epoch_callback import AfterEpoch, EpochCallback
from gblend.schemas.checks import require
from gblend.schemas.run import CONFIG_FILE, REPORT_FILE
from gblend.search.trial_config import TrialConfig
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.files import exists
from gblend.storage.outputs import claim_output, require_no_live_comparison
from gblend.storage.paths import PathLike, absolute, path_text
from gblend.workers.runs_report import result_text
from gblend.workers.train_runs import train_plans

logger = logging.getLogger(__name__)

SEEDS = (0, 1, 2)


@overload
def fit(
    data: PathLike,
    config: Recipe,
    *,
    out: PathLike,
    method: MethodLike | None = None,
    seed: SupportsIndex | None = None,
    schedule: Schedule | None = None,
    init: PathLike | None = None,
    compute: ComputeConfig | None = None,
    after_epoch: AfterEpoch | None = None,
    dry_run: Literal[False] = False,
) -> Run: ...
@overload
def fit(
    data: PathLike,
    config: Recipe,
    *,
    out: PathLike,
    method: MethodLike | None = None,
    seed: SupportsIndex | None = None,
    schedule: Schedule | None = None,
    init: PathLike | None = None,
    compute: ComputeConfig | None = None,
    after_epoch: AfterEpoch | None = None,
    dry_run: Literal[True],
) -> TrainingEstimate: ...
@overload
def fit(
    data: PathLike,
    config: Recipe,
    *,
    out: PathLike,
    method: MethodLike | None = None,
    seed: SupportsIndex | None = None,
    schedule: Schedule | None = None,
    init: PathLike | None = None,
    compute: ComputeConfig | None = None,
    after_epoch: AfterEpoch | None = None,
    dry_run: bool,
) -> Run | TrainingEstimate: ...
def fit(
    data: PathLike,
    config: Recipe,
    *,
    out: PathLike,
    method: MethodLike | None = None,
    seed: SupportsIndex | None = None,
    schedule: Schedule | None = None,
    init: PathLike | None = None,
    compute: ComputeConfig | None = None,
    after_epoch: AfterEpoch | None = None,
    dry_run: bool = False,
) -> Run | TrainingEstimate:
    """Train one model and write its run directory. The same call resumes a stopped run, and reads a finished one.

    Args:
        data: A `Dataset`, or its directory.
        config: A recipe, such as ``gblend.recipes.small_cpu()`` or its name. Or a `Run`, its directory or its
            ``config.json``, which also bring the defaults of ``method`` and ``seed``.
        out: Run directory. Runs that the method builds on go to ``probes/`` in it. All nodes must share this storage.
        method: A name, such as ``"offline"``, or a custom `Method`. Default: the method of the schedule, or of the run
            that has started in ``out``, or ``equal``.
        seed: Seed of the initialization, batches, windows and dropout. Default: 0.
        schedule: ``best.json`` of a search. It replaces the settings of a recipe that is given by name or as a
            function. Of a `TrainConfig`, it replaces the settings that equal the built-in recipe.
        init: A `Run` or `SearchResult` to start from, or its directory (`TrainConfig.init`).
        compute: Workers and their resources. Default: one process on the CPU; in a trial of Ray Tune, the trial's own.
        after_epoch: A function such as ``ray.tune.report``. It gets a dict with ``epoch``, the ``score`` on val, and
            the losses and loss weights by the names of their curves. The last call follows the end of the run, also of
            one that had finished before, and has the score of the stored model. The run trains in this process.
        dry_run: Only try a few steps of every phase on the real workers, and return a `TrainingEstimate`.
    """
    started_s = time.monotonic()
    stored = stored_recipe(config)
    if seed is None:
        seed = (stored and stored.seed) or 0
    require(isinstance(seed, Integral), "seed", "a whole number", repr(seed))
    data, out, seed = absolute(data), absolute(out), int(seed)
    require(after_epoch is None or callable(after_epoch), "after_epoch", "a function", repr(after_epoch))
    offer = partial(offering_longer_run, compute=compute or ComputeConfig(), data=data, out=out)
    compute = resolve_compute(compute, data, has_callback=after_epoch is not None)

    def choose(config: TrainConfig, schedule: TrialConfig | None, basis: DataBasis | None) -> list[str]:
        if stored and stored.method and not (method or schedule):
            name = method_name(split_settings(stored.method)[0])  # The file has their values, and flags must win.
            return [override_implied(name, config, implied_settings(name))]
        return [method_name(method) if method else method_to_fit(data, out, config, schedule, basis)]

    require(not (dry_run and after_epoch), "after_epoch", "None in a dry run, which has no scores", repr(after_epoch))
    require_no_live_comparison(out)
    with claim_output(out):
        resolved = resolve_settings(
            config, data=data, out=out, compute=compute, schedule=schedule, init=init, choose_methods=choose
        )
        config, (name,) = resolved.config, resolved.methods
        with resolved.explain_errors(), offer(config):
            plan = make_plan(
                data,
                config,
                [name],
                [seed],
                compute=compute,
                recipe=resolved.preset,
                basis=resolved.basis,
                directory_of=lambda run: out if run.method == name else f"{out}/probes/{run.name}",
                read_only=dry_run,
            )
        warn_of_unused_settings(resolved, [plan])
        warn_of_unkept_epochs([plan], every=compute.keep_every)
        if not exists(f"{out}/{CONFIG_FILE}"):
            warn_of_late_changes(config, resolved.schedule, resolved.methods)
        if dry_run:
            return _dry_run([plan], compute, out, started_s=started_s)
        callback = None if after_epoch is None else EpochCallback(method=name, report=after_epoch)
        if callback and ("val" not in plan.splits or config.blend.refit_splits):
            logger.warning("warning: after_epoch gets a score only while val has labels and is not trained on")
        _train([plan], compute, out, callback)
        finished = read_run_as(out, config)
        if not plan.pending:  # Otherwise the workers have logged it.
            keep_choices(finished, config.measure_by)
            logger.info(result_text(finished.result))
        of_search = search_notes(schedule, [finished], config, data=data, basis=resolved.basis)
        comparison = compare_runs([finished], search_notes=of_search)
        update_report(comparison, out=f"{out}/{REPORT_FILE}", title=f"{name} on {data}", data=data, next_steps=[])
    if callback:
        callback.after_run(finished)
    require_useful(finished)
    logged_before_training = plan.notes if plan.pending else ()
    for note in comparison.notes:
        if isinstance(note, FlowNote) or note not in logged_before_training:
            logging.getLogger(RUN_NOTES).warning(note)
    return Run(finished)


def _train(plans: Sequence[Plan], compute: ComputeConfig, out: str, callback: EpochCallback | None = None) -> None:
    delete_dry_run(out)
    if is_pending := any(plan.pending for plan in plans):
        import_figures()
        compute = with_gpu_resources(compute, plans[0].config)
    with keeping_source(plans[0].config.init if is_pending else "", out=out, data=plans[0].data):
        train_plans(plans, compute, storage=out, after_epoch=callback and callback.after_epoch)


def _dry_run(plans: Sequence[Plan], compute: ComputeConfig, out: str, *, started_s: float) -> TrainingEstimate:
    if any(plan.pending for plan in plans):
        compute = with_gpu_resources(compute, plans[0].config)
    return dry_run_plans(plans, compute, out=out, started_s=started_s)


@overload
def compare(
    data: PathLike,
    config: Recipe,
    *,
    out: PathLike,
    methods: Sequence[MethodLike] = (),
    seeds: Iterable[SupportsIndex] | None = None,
    folds: str | int = "",
    schedule: Schedule | None = None,
    init: PathLike | None = None,
    compute: ComputeConfig | None = None,
    baseline: MethodLike | None = None,
    dry_run: Literal[False] = False,
) -> Comparison: ...
@overload
def compare(
    data: PathLike,
    config: Recipe,
    *,
    out: PathLike,
    methods: Sequence[MethodLike] = (),
    seeds: Iterable[SupportsIndex] | None = None,
    folds: str | int = "",
    schedule: Schedule | None = None,
    init: PathLike | None = None,
    compute: ComputeConfig | None = None,
    baseline: MethodLike | None = None,
    dry_run: Literal[True],
) -> TrainingEstimate: ...
@overload
def compare(
    data: PathLike,
    config: Recipe,
    *,
    out: PathLike,
    methods: Sequence[MethodLike] = (),
    seeds: Iterable[SupportsIndex] | None = None,
    folds: str | int = "",
    schedule: Schedule | None = None,
    init: PathLike | None = None,
    compute: ComputeConfig | None = None,
    baseline: MethodLike | None = None,
    dry_run: bool,
) -> Comparison | TrainingEstimate: ...
def compare(
    data: PathLike,
    config: Recipe,
    *,
    out: PathLike,
    methods: Sequence[MethodLike] = (),
    seeds: Iterable[SupportsIndex] | None = None,
    folds: str | int = "",
    schedule: Schedule | None = None,
    init: PathLike | None = None,
    compute: ComputeConfig | None = None,
    baseline: MethodLike | None = None,
    dry_run: bool = False,
) -> Comparison | TrainingEstimate:
    """Train every method with every seed, and compare them. The same call keeps finished runs and resumes the others.

    Args:
        data: A `Dataset`, or its directory.
        config: A recipe, such as ``gblend.recipes.small_cpu()`` or its name.
        out: Comparison directory, for ``report.html``, tables and ``runs/``. All nodes must share this storage.
        methods: Names, such as ``"offline"``, and custom methods. Runs that they build on are added, and on feature
            vectors ``linear``. Default: the unimodal methods, ``naive``, ``equal``, ``offline``, the ensembles, and the
            method of the schedule. A name may have settings of its own: ``"naive(learning_rate=0.01)"``.
        seeds: Each method is trained once with each seed, on each fold. Default: 0, 1 and 2; with folds, 0.
        folds: For cross-validation, a number of folds to draw from whole groups, or a column of the dataset with
            folds. Each fold is the test split once; the next fold is val, and the others train. So that no two folds
            share a seed, seed s becomes s * folds + i on fold i.
        schedule: ``best.json`` of a search. It replaces the settings of a recipe that is given by name or as a
            function. Of a `TrainConfig`, it replaces the settings that equal the built-in recipe.
        init: A `Run` or `SearchResult` to start from, or its directory (`TrainConfig.init`).
        compute: Workers and their resources. Default: one process on the CPU for each run, on all cores.
        baseline: The method to which the table shows paired differences, in place of ``naive``. It changes neither
            the runs nor the verdict.
        dry_run: Only try a few steps of every phase on the real workers, and return a `TrainingEstimate`.
    """
    if seeds is None:
        seeds = SEEDS[:1] if folds else SEEDS
    require(isinstance(seeds, Iterable), "seeds", "a list of seeds, such as [0, 1, 2] or range(3)", repr(seeds))
    data, out, run_seeds = path_text(data), path_text(out), tuple(map(int, seeds))
    folds = "" if folds in ("", None) else fold_column(folds, absolute(data), read_dataset_info(absolute(data)))
    chosen = partial(
        train_comparison, methods=methods, seeds=run_seeds, folds=folds, schedule=schedule, init=init, compute=compute
    )
    return chosen(data, config, out=out, save=Comparison.save, baseline=baseline, dry_run=dry_run)


def train_comparison(
    data: str,
    config: Recipe,
    *,
    out: str,
    save: Callable[[Comparison, str], None],
    seeds: Sequence[int],
    methods: Sequence[MethodLike] = (),
    folds: str = "",
    schedule: Schedule | None = None,
    init: PathLike | None = None,
    compute: ComputeConfig | None = None,
    baseline: MethodLike | None = None,
    dry_run: bool = False,
) -> Comparison | TrainingEstimate:
    """Do the work of `compare`. ``save`` writes the result; `auto` has a report of its own."""
    started_s = time.monotonic()
    # The commands to continue with have the paths as the user gave them.
    as_given = {"data": data, "out": f"{out.rstrip('/')}/best"}
    commands = partial(next_commands, **as_given, compute=compute or ComputeConfig())
    advise = partial(with_next_comparison, out=out, data=data, compute=compute)
    data, out, seeds = absolute(data), absolute(out), tuple(seeds)
    offer = partial(offering_longer_run, compute=compute or ComputeConfig(), data=data, out=out)
    compute = resolve_compute(compute, data)
    if min(seeds, default=0) < 0:  # Here, because folds change the seeds.
        raise InputError(f"seeds must not be negative, got {min(seeds)}")
    choose = partial(methods_to_compare, [methods] if isinstance(methods, str | type | Method) else methods, data, out)
    with claim_output(out):
        resolved = resolve_settings(
            config,
            data=data,
            out=out,
            compute=compute,
            schedule=schedule,
            init=init,
            choose_methods=choose,
            fold_column=folds,
        )
        config, names = resolved.config, resolved.methods
        if config.blend.refit_splits:
            raise InputError(
                "a comparison chooses on val, so no run may train on it; use --blend.refit-on with `train`"
            )
        plan_fold = partial(
            make_plan,
            data,
            later_methods=names,
            compute=compute,
            recipe=resolved.preset,
            basis=resolved.basis,
            directory_of=lambda run: f"{out}/runs/{run.name}",
            group=out,
            read_only=dry_run,
        )
        tested = resolved.folds or (config.fold,)
        each_fold = {fold: [seed * len(tested) + at for seed in seeds] for at, fold in enumerate(tested)}
        with resolved.explain_errors(), offer(config):
            plans = join_refusals(
                partial(plan_fold, *group, seeds=its_seeds)
                for fold, its_seeds in each_fold.items()
                for group in group_by_training_clips(
                    replace(config, fold=fold), names, data=data, out=out, basis=resolved.basis
                )
            )
        if not all(plan.splits for plan in plans):
            raise InputError(f"no clip of val or test in {data} has a label to compare by; `gblend train` needs none")
        row = find_baseline(baseline, [run.spec.method for plan in plans for run in plan.runs])
        warn_of_unused_settings(resolved, plans)
        warn_of_unkept_epochs(plans, every=compute.keep_every)
        if not run_names(out):
            warn_of_late_changes(config, resolved.schedule, resolved.methods)
        logger.info(f"comparing {_planned(plans, names, seeds=seeds, folds=folds)}")
        if dry_run:
            return _dry_run(plans, compute, out, started_s=started_s)
        _train(plans, compute, out)
        runs = [read_run_as(run.directory, config) for plan in plans for run in plan.runs]
        # A later command may add methods to tuned runs without naming the schedule.
        has_earlier = sum(plan.pending for plan in plans) < len(runs)
        earlier = read_stored_table(out).get(SEARCH_NOTES, ()) if has_earlier else ()
        of_search = search_notes(schedule, runs, config, data=data, basis=resolved.basis)
        result = compare_runs(runs, data=data, baseline=row, search_notes=of_search or earlier)
        comparison = Comparison(result, path=out, data=data, commands=commands, advise=advise)
        save(comparison, out)
    trained = [run for run in runs if run.history]
    if trained and all(map(has_diverged, trained)):
        raise JobError(f"no model is of any use: {divergence(trained[0])}")
    return comparison


def _planned(plans: Sequence[Plan], chosen: Sequence[str], *, seeds: Sequence[int], folds: str) -> str:
    runs = [run.spec for plan in plans for run in plan.runs]
    repeated = f"on {len(plans)} folds ({folds})" if folds else f"with seeds {', '.join(map(str, seeds))}"
    added = list(dict.fromkeys(run.method for run in runs if run.method not in chosen))
    needed = f", and {join_words(added)}, which they build on" if added else ""
    finished = len(runs) - sum(plan.pending for plan in plans)
    return f"{', '.join(chosen)} {repeated}{needed}: {len(runs)} runs, {finished} of them finished"
