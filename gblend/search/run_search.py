"""Runs a search with Ray Tune: chooses the points of the trials, runs trials in parallel and collects their results.

Tune decides which trials start and stop. The workers of every other training train them (`gblend.workers.worker`), from
one queue. The search does not use Tune's own saved state. A restarted search needs only the files of
`gblend.search.trial_files`, so the same command continues a search even if the driver was lost.

``--scheduler`` chooses a scheduler of Ray Tune, which compares the objectives of all trials after every epoch.
``--search`` chooses how points are found. Optuna is used by its define-by-run interface, so that later draws of a space
can depend on earlier ones.
"""

import logging
import math
import os
import time
from collections.abc import Mapping, Sequence
from functools import partial
from importlib import import_module
from typing import Any, cast

import ray
from ray import tune
from ray.tune.schedulers import ASHAScheduler, FIFOScheduler, MedianStoppingRule, TrialScheduler
from ray.tune.search import Searcher

from gblend.config import ComputeConfig
from gblend.errors import InputError
from gblend.process.durations import Step
from gblend.process.global_state import environment_variables, log_levels
from gblend.runs.plan import Plan
from gblend.runs.run_files import RAY_PREFIX, delete_ray_directories
from gblend.schemas.run import STATE_DIRECTORY
from gblend.search.population_based_training import train_population
from gblend.search.sampling import (
    Domain,
    Sample,
    is_same_point,
    random_grid_points,
    random_point,
    random_points,
    sample_space,
)
from gblend.search.search_config import SchedulerName, Search, SearchOptions
from gblend.search.trial_callback import TRIALS_FILE, TrialCallback, trial_number
from gblend.search.trial_files import RUN_DIRECTORY, load_trials, trial_directory
from gblend.search.trial_relay import EPOCH, OBJECTIVE, TrialRelay
from gblend.search.trial_results import Trial, write_trials
from gblend.storage.files import delete
from gblend.workers.placement import amounts_text, count_fitting_workers, fitting_runs, resources_of, without_clips
from gblend.workers.ray_group import make_ray_workers
from gblend.workers.ray_storage import ray_storage
from gblend.workers.run_queue import at_work
from gblend.workers.worker import Worker
from gblend.workers.worker_log import listen_to_workers, start_on_this_node

logger = logging.getLogger(__name__)


REDUCTION_FACTOR = 3
"""At every rung, ASHA (asynchronous successive halving) continues the best third of the trials."""

RUNGS = 3
"""Number of rungs. The first is at 1/9 of the epochs, rounded up, the second at three times as many."""


def make_scheduler(name: SchedulerName, epochs: int) -> TrialScheduler:
    """Make the scheduler for trials of ``epochs`` epochs. It stops no trial after the last epoch."""
    if name in ("none", "pbt") or epochs < 2:  # Population based training pauses its trials itself.
        return FIFOScheduler()
    # Rounded up: rounded down, there could be another rung just before the last epoch.
    first_rung = math.ceil(epochs / REDUCTION_FACTOR ** (RUNGS - 1))
    if name == "median":
        return MedianStoppingRule(time_attr=EPOCH, grace_period=first_rung, min_samples_required=3)
    return ASHAScheduler(time_attr=EPOCH, max_t=epochs, grace_period=first_rung, reduction_factor=REDUCTION_FACTOR)


def choose_points(
    search: Search, options: SearchOptions, begun: Sequence[Trial]
) -> tuple[list[Sample], Searcher | None]:
    """Return the points of all trials by number, or no points and the search algorithm that suggests them."""
    known: dict[int, Sample] = {}
    for trial in begun:
        try:
            known[trial.number] = search.at(trial.point)
        except ValueError as error:
            raise InputError(
                f"{trial.directory} is of another space ({error}); choose another --out or delete it"
            ) from None
    if options.search == "optuna":
        return [], make_optuna_search(search, known)
    choose = random_grid_points if options.search == "grid" else random_points
    points = choose(search.draw_trial, seed=search.seed, count=options.samples)
    for number, sample in known.items():
        # Population based training changes the points.
        if options.scheduler == "pbt" or number >= len(points):
            continue
        if not is_same_point(points[number].point, sample.point):
            raise InputError(
                f"{trial_directory(search.out, number)} is not trial {number} of this search; choose another --out"
            )
        points[number] = sample  # A trial keeps the very values that it began with.
    return points, None


def suggest(trial: Any, domain: Domain) -> Any:
    """Ask an Optuna trial for a value."""
    if domain.kind == "choice":
        return trial.suggest_categorical(domain.name, list(domain.values))
    log = domain.scale == "log"
    if domain.kind == "integer":
        return trial.suggest_int(domain.name, int(domain.low), int(domain.high), log=log)
    return trial.suggest_float(domain.name, float(domain.low), float(domain.high), log=log)


def draw_for_optuna(search: Search, trial: Any) -> dict[str, Any]:
    """Let Optuna draw a point, and return the configuration of the trial for Tune."""
    sample = sample_space(search.draw_trial, lambda domain: suggest(trial, domain))
    return {"trial": {"number": trial.number, "point": sample.point}}


def make_optuna_search(search: Search, known: Mapping[int, Sample]) -> Searcher:
    """Make a search with Optuna's default sampler, TPE.

    The ``known`` points, of trials that have begun, are suggested first, so that Optuna learns their results.
    """
    from ray.tune.search.optuna import OptunaSearch  # Optuna is an optional package.

    first = [
        known[number] if number in known else random_point(search.draw_trial, seed=search.seed, number=number)
        for number in range(max(known, default=-1) + 1)
    ]
    return OptunaSearch(
        space=partial(draw_for_optuna, search),  # Tune pickles it.
        metric=OBJECTIVE,
        mode="max",
        points_to_evaluate=[dict(sample.point) for sample in first],
        # With the seed of the first start, the sampler would suggest the same points again.
        seed=search.seed + 1000 * len(first),
    )


def max_parallel_trials(
    nodes: Sequence[Mapping[str, float]], compute: ComputeConfig, asked: int | None, plan: Plan | None = None
) -> tuple[int, str]:
    """Return how many trials can run in parallel, and a sentence that explains the number.

    Tune does not see the workers of a trial, so the number follows from the resources of the cluster. The user can ask
    for more trials if the cluster adds nodes on demand. ``plan`` has runs that need as much memory as the trials.

    >>> max_parallel_trials([{"CPU": 4.0}, {"CPU": 5.0}], ComputeConfig(workers=2), None)
    (4, '4 trials side by side: the cluster has room for 9 workers of 1 CPU, and a trial has 2')
    """
    worker = resources_of(compute)
    workers = count_fitting_workers(nodes, worker)
    room = f"the cluster has room for {workers} workers of {amounts_text(worker)}"
    explanation = f"{room}, and a trial has {compute.world_size}"
    fitting = workers // compute.world_size
    asked = asked or compute.parallel_runs
    if asked is None and fitting < 1:
        raise InputError(
            f"{explanation}: not one trial can run; use fewer --workers, or --max-concurrent where nodes are added on "
            "demand"
        )
    if asked is None and plan is not None:
        in_memory = fitting_runs(without_clips(nodes, compute, [plan]), compute, memory_bytes=plan.memory_bytes)
        if in_memory < fitting:
            fitting = in_memory
            explanation = (
                f"memory limits them, because each worker needs about {plan.memory_bytes / 1e9:.1f} GB; "
                "--max-concurrent sets another number"
            )
    count = fitting if asked is None else asked
    trials = f"{count} trial{'s' if count > 1 else ''} side by side"
    return count, f"{trials}: {explanation}{' (as asked for)' if asked else ''}"


TUNE_ENVIRONMENT = {
    "TUNE_DISABLE_SIGINT_HANDLER": "1",  # With its own handler of Ctrl-C, Tune would return as if it had finished.
    "RAY_AIR_NEW_OUTPUT": "0",  # Otherwise Tune prints tables,
    "TUNE_DISABLE_AUTO_CALLBACK_LOGGERS": "1",  # and writes several log files for each trial.
}


def run_search(
    search: Search,
    options: SearchOptions,
    *,
    step: Step | None = None,
    workers: Sequence[Worker] | None = None,
) -> list[Trial]:
    """Run all trials that have not ended on the connected cluster, and return all trials, sorted by number.

    ``step`` is called with finished epochs, epochs in total and a description, for a progress bar. If it is None, the
    log has lines about finished epochs. Without ``workers``, there are new ones on the cluster, one for each trial that
    runs in parallel. If some trials have not ended, that is a ``RuntimeError``.
    """
    variables = {name: os.environ.get(name, value) for name, value in TUNE_ENVIRONMENT.items()}
    if options.search == "optuna":
        import_module("optuna")  # It sets the level of its logger when it is imported.
    # `TrialCallback` reports failed trials in one line.
    with environment_variables(variables), log_levels({"ray.tune": logging.CRITICAL, "optuna": logging.WARNING}):
        return _run_search(search, options, step, workers)


def _run_search(
    search: Search, options: SearchOptions, step: Step | None, workers: Sequence[Worker] | None
) -> list[Trial]:
    trials = {trial.number: trial for trial in load_trials(search.out)}
    points, searcher = choose_points(search, options, list(trials.values()))
    samples = options.samples if searcher is not None else len(points)
    if samples < options.samples:
        logger.info(
            f"this space has no more than {samples} different points: {samples} trials instead of {options.samples}"
        )
    ended = {number for number, trial in trials.items() if trial.state != "running"}
    if trials:
        logger.info(f"{len(trials)} trials have begun before, {len(ended)} of them have ended")
    if remaining := set(range(samples)) - ended:
        relay = start_on_this_node(TrialRelay, threads=4 + 4 * options.max_concurrent)
        callback = TrialCallback(search=search, relay=relay, step=step, samples=samples, trials=trials)
        try:
            with listen_to_workers(search.compute) as listener:
                workers = workers or make_ray_workers(
                    min(options.max_concurrent, len(remaining)),
                    compute=search.compute,
                    listener=listener,
                    storage=search.out,
                )
                with at_work(workers, callback.queue, finish=callback.finish, fail=callback.fail):
                    run = partial(_run_tuner, search, options, callback)
                    if options.scheduler == "pbt":
                        train_population(search, points, train=run)
                    else:
                        # Schedulers compare new trials with ended ones, so ended trials report their results again.
                        skipped = ended if options.scheduler == "none" else set()
                        run({at: sample for at, sample in enumerate(points) if at not in skipped}, searcher=searcher)
        finally:
            ray.kill(relay)
    return _finish_search(search, samples)


def _run_tuner(
    search: Search,
    options: SearchOptions,
    callback: TrialCallback,
    points: Mapping[int, Sample],
    pause_epoch: int | None = None,
    *,
    searcher: Searcher | None = None,
) -> None:
    """Have Tune run the trials at these points, or those that ``searcher`` suggests, until they end or pause."""
    callback.pause_epoch, callback.expected = pause_epoch, set(points or range(options.samples))
    filesystem, root = ray_storage(search.out)
    trials = [{"number": number, "point": dict(sample.point)} for number, sample in points.items()]
    tuner = tune.Tuner(
        make_trainable(callback.relay),
        param_space={} if searcher is not None else {"trial": tune.grid_search(cast(list, trials))},
        tune_config=tune.TuneConfig(
            metric=OBJECTIVE,
            mode="max",
            scheduler=make_scheduler(options.scheduler, search.recipe.epochs),
            search_alg=searcher,
            num_samples=options.samples if searcher is not None else 1,
            max_concurrent_trials=options.max_concurrent,
            reuse_actors=True,
            trial_name_creator=lambda trial: f"trial-{trial_number(trial):04d}",
        ),
        run_config=tune.RunConfig(
            name=f"{RAY_PREFIX}{time.time_ns()}",
            storage_path=root,
            storage_filesystem=filesystem,
            failure_config=tune.FailureConfig(max_failures=search.compute.restarts),
            callbacks=[callback],
            verbose=0,
        ),
    )
    tuner.fit()


def make_trainable(relay: Any) -> Any:
    """Make the function that Tune calls for each trial, in a process on this node that passes on its results."""

    def trial(config: dict[str, Any]) -> None:
        while (result := ray.get(relay.next_result.remote(config["trial"]["number"]))) is not None:
            tune.report(result)

    here = {f"node:{ray.util.get_node_ip_address()}": 0.001}
    return tune.with_resources(trial, tune.PlacementGroupFactory([here]))


def _finish_search(search: Search, samples: int) -> list[Trial]:
    """Write ``trials.parquet``, delete checkpoints that no trial needs any more, and return all trials."""
    trials = load_trials(search.out)
    write_trials(f"{search.out}/{TRIALS_FILE}", trials)
    delete_ray_directories(search.out)
    for trial in trials:
        if trial.state == "stopped":  # The user may continue one that has failed, for example for lack of memory.
            delete(f"{trial.directory}/{RUN_DIRECTORY}/{STATE_DIRECTORY}")
    remaining = samples - sum(trial.state != "running" for trial in trials if trial.number < samples)
    if remaining:
        raise RuntimeError(
            f"{remaining} of {samples} trials have not ended; run the same command again to continue them"
        )
    return trials
