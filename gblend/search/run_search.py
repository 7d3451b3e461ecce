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

from gblend.process.durations import Step
from gblend.process.global_state import environment_variables, log_levels
from gblend.ray_internals.tune import silent_progress
from gblend.runs.identity.run_files import RAY_PREFIX
from gblend.search.budget import Budget
from gblend.search.near_recipe import unvaried_optimizer
from gblend.search.population_based_training import train_population
from gblend.search.sampling import Sample
from gblend.search.schedulers import make_scheduler
from gblend.search.search_config import CUTTING, Search, SearchOptions
from gblend.search.search_progress import SearchProgress
from gblend.search.trial_callback import TrialCallback, trial_number
from gblend.search.trial_files import collect_trials, load_trial, load_trials, retry_trial, trial_directory
from gblend.search.trial_points import count_trials, draw_points
from gblend.search.trial_relay import TrialRelay
from gblend.search.trial_results import Trial
from gblend.workers.ray_group import make_ray_workers
from gblend.workers.ray_storage import ray_storage
from gblend.workers.run_queue import TimeLimitError, at_work
from gblend.workers.worker import Worker
from gblend.workers.worker_log import listen_to_workers, start_on_this_node

logger = logging.getLogger(__name__)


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
    step: Step = lambda *_: None,
    workers: Sequence[Worker] | None = None,
) -> list[Trial]:
    """Run all unfinished and failed trials on the connected cluster, and return all trials, sorted by number.

    ``step`` gets the progress of the whole search, in branch epochs. Without ``workers``, there are new ones on the
    cluster, one for each parallel trial. Trials stay unfinished only if the time of the ``budget`` is over.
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
    search: Search, options: SearchOptions, budget: Budget, step: Step, workers: Sequence[Worker] | None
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
        searcher = OptunaPoints(search, points, spare=drawn, make_config=partial(tune_config, search, options))
    relay = start_on_this_node(TrialRelay, threads=4 + 4 * options.max_concurrent)
    callback = TrialCallback(
        search=search,
        relay=relay,
        progress=SearchProgress(
            search=search, drawn=drawn, samples=samples, step=step, trials_end_together=options.scheduler == "pbt"
        ),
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
    space = {}
    if searcher is None:
        space = _space_of({number: tune_config(search, options, number, callback.points[number]) for number in numbers})
    tuner = tune.Tuner(
        make_trainable(callback.relay),
        param_space=space,
        tune_config=tune.TuneConfig(
            scheduler=make_scheduler(options.scheduler),
            search_alg=searcher,
            num_samples=len(numbers) if searcher is not None else 1,
            max_concurrent_trials=options.max_concurrent,
            reuse_actors=True,
            trial_name_creator=_trial_name,
            trial_dirname_creator=_trial_name,  # The default has the settings in it, which may be any text.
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


def tune_config(search: Search, options: SearchOptions, number: int, sample: Sample) -> dict[str, Any]:
    """Return Tune's ``config`` of a trial: its number, its method, and those settings that are already final.

    Until a trial begins, it may still take the learning rate and the weight decay of the best one.
    """
    if (begun := load_trial(trial_directory(search.out, number))) is not None:
        return {"number": number, **begun.trial_config.to_json()}
    undecided = unvaried_optimizer(sample.point, search.recipe) if options.adopts_optimizer(search, number) else ()
    return {"number": number, **sample.output.without(undecided).to_json()}


def _space_of(configs: Mapping[int, Mapping[str, Any]]) -> dict[str, Any]:
    """Return the ``param_space`` whose trials have these configurations, in the order of their numbers."""
    return {
        "number": tune.grid_search(sorted(configs)),
        "method": tune.sample_from(lambda config: configs[config["number"]]["method"]),
        "settings": tune.sample_from(lambda config: configs[config["number"]]["settings"]),
    }


def _trial_name(tune_trial: Any) -> str:
    return f"trial-{trial_number(tune_trial):04d}"


def make_trainable(relay: Any) -> Any:
    """Make the function that Tune calls for each trial, in a process on this node that passes on its results."""

    def trial(config: dict[str, Any]) -> None:
        while (result := ray.get(relay.next_result.remote(config["number"]))) is not None:
            tune.report(result)

    here = {f"node:{ray.util.get_node_ip_address()}": 0.001}
    return tune.with_resources(trial, tune.PlacementGroupFactory([here]))
