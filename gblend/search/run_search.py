"""Runs a search with Ray Tune: runs trials in parallel and collects their results.

Tune decides which trials start and stop. The workers of every other training train them (`gblend.workers.worker`), from
one queue. The search does not use Tune's own saved state. A restarted search needs only the files of
`gblend.search.trial_files`, so the same command continues a search even if the driver was lost.
"""

import logging
import os
import time
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from importlib import import_module
from typing import Any

import ray
from ray import tune
from ray.tune.search import Searcher

from gblend.config import ComputeConfig
from gblend.errors import InputError
from gblend.process.durations import Step
from gblend.process.global_state import environment_variables, log_levels
from gblend.ray_internals.tune import silent_progress
from gblend.runs.identity.run_files import RAY_PREFIX
from gblend.runs.plan import Plan
from gblend.search.budget import Budget
from gblend.search.population_based_training import train_population
from gblend.search.schedulers import make_scheduler
from gblend.search.search_config import CUTTING, Search, SearchOptions
from gblend.search.trial_callback import TrialCallback, trial_number
from gblend.search.trial_files import collect_trials, load_trials, retry_trial
from gblend.search.trial_points import count_trials, draw_points
from gblend.search.trial_relay import TrialRelay
from gblend.search.trial_results import Trial
from gblend.workers.placement import amounts_text, count_fitting_workers, fitting_runs, resources_of, without_clips
from gblend.workers.ray_group import make_ray_workers
from gblend.workers.ray_storage import ray_storage
from gblend.workers.run_queue import TimeLimitError, at_work
from gblend.workers.worker import Worker
from gblend.workers.worker_log import listen_to_workers, start_on_this_node

logger = logging.getLogger(__name__)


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
    "TUNE_DISABLE_STRICT_METRIC_CHECKING": "1",  # A trial may fail before it has an objective.
}


def run_search(
    search: Search,
    options: SearchOptions,
    *,
    budget: Budget | None = None,
    step: Step | None = None,
    workers: Sequence[Worker] | None = None,
) -> list[Trial]:
    """Run all unfinished and failed trials on the connected cluster, and return all trials, sorted by number.

    ``step`` is called with finished epochs, epochs in total and a description, for a progress bar. If it is None, the
    log has lines about finished epochs. Without ``workers``, there are new ones on the cluster, one for each trial that
    runs in parallel. Trials stay unfinished only if the time of the ``budget`` is over.
    """
    variables = {name: os.environ.get(name, value) for name, value in TUNE_ENVIRONMENT.items()}
    if options.search == "optuna":
        import_module("optuna")  # It sets the level of its logger when it is imported.
    # `TrialCallback` reports failed trials in one line.
    levels = {"ray.tune": logging.CRITICAL, "optuna": logging.WARNING}
    with environment_variables(variables), log_levels(levels), suppress(TimeLimitError):
        _run_search(search, options, budget or Budget(search.out, samples=options.samples), step, workers)
    return collect_trials(search.out)


def _run_search(
    search: Search, options: SearchOptions, budget: Budget, step: Step | None, workers: Sequence[Worker] | None
) -> None:
    drawn = draw_points(search, options)
    begun = load_trials(search.out)
    samples = count_trials(options, drawn, begun)
    trials = _reopen_trials(begun, samples)
    ended = {number for number, trial in trials.items() if trial.state != "running"}
    remaining = set(range(samples)) - ended
    if not remaining:
        return
    points, searcher = dict(enumerate(drawn)), None
    if options.search == "optuna":
        from gblend.search.optuna_search import OptunaPoints  # Optuna is an optional package.

        points = {number: search.at(trial.point) for number, trial in trials.items()}
        searcher = OptunaPoints(search, points, spare=drawn)
    relay = start_on_this_node(TrialRelay, threads=4 + 4 * options.max_concurrent)
    callback = TrialCallback(
        search=search,
        relay=relay,
        step=step,
        samples=samples,
        points=points,
        trials=trials,
        budget=budget,
        options=options,
    )
    try:
        with listen_to_workers(search.compute) as listener:
            count = min(options.max_concurrent, len(remaining))
            workers = workers or make_ray_workers(count, compute=search.compute, listener=listener, storage=search.out)
            with at_work(workers, callback.queue, finish=callback.finish, fail=callback.fail):
                run = partial(_run_tuner, search, options, callback)
                if options.scheduler == "pbt":
                    train_population(search, drawn, train=run)
                else:  # Schedulers and Optuna compare new trials with ended ones, which report their results again.
                    needs_ended = searcher is not None or options.scheduler in CUTTING
                    run(range(samples) if needs_ended else remaining, searcher=searcher)
    finally:
        ray.kill(relay)


def _reopen_trials(begun: Sequence[Trial], samples: int) -> dict[int, Trial]:
    """Return the trials that have begun, by number. Failed ones go on, because the cause may have been removed."""
    trials = {trial.number: trial for trial in begun}
    for number, trial in trials.items():
        if trial.state == "failed" and number < samples:
            logger.info(f"trial {number} is tried again; it had failed: {trial.reason}")
            retry_trial(trial.directory)
            trials[number] = replace(trial, state="running", reason="", failure="")
    if trials:
        ended = sum(trial.state != "running" for trial in trials.values())
        logger.info(f"{len(trials)} trials have begun before, {ended} of them have ended")
    return trials


def _run_tuner(
    search: Search,
    options: SearchOptions,
    callback: TrialCallback,
    numbers: Collection[int],
    pause_epoch: int | None = None,
    *,
    searcher: Searcher | None = None,
) -> None:
    """Have Tune run these trials until they end or pause."""
    callback.pause_epoch, callback.expected = pause_epoch, set(numbers)
    filesystem, root = ray_storage(search.out)
    tuner = tune.Tuner(
        make_trainable(callback.relay),
        param_space={} if searcher is not None else {"number": tune.grid_search(sorted(numbers))},
        tune_config=tune.TuneConfig(
            scheduler=make_scheduler(options.scheduler),
            search_alg=searcher,
            num_samples=len(numbers) if searcher is not None else 1,
            max_concurrent_trials=options.max_concurrent,
            reuse_actors=True,
            trial_name_creator=lambda trial: f"trial-{trial_number(trial):04d}",
        ),
        run_config=tune.RunConfig(
            name=f"{RAY_PREFIX}{time.time_ns()}",
            storage_path=root,
            storage_filesystem=filesystem,
            failure_config=tune.FailureConfig(max_failures=search.compute.restarts),
            callbacks=[callback, *silent_progress()],
            verbose=0,
        ),
    )
    tuner.fit()


def make_trainable(relay: Any) -> Any:
    """Make the function that Tune calls for each trial, in a process on this node that passes on its results."""

    def trial(config: dict[str, Any]) -> None:
        while (result := ray.get(relay.next_result.remote(config["number"]))) is not None:
            tune.report(result)

    here = {f"node:{ray.util.get_node_ip_address()}": 0.001}
    return tune.with_resources(trial, tune.PlacementGroupFactory([here]))
