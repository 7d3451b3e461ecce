"""`tune` searches hyperparameters with Ray Tune."""

import logging
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, Literal, overload

from gblend.api.search_conclusion import Conclusion
from gblend.api.search_request import PreparedSearch, SearchRequest, check_request, prepare_search, space_name
from gblend.api.search_result import SearchResult
from gblend.config import ComputeConfig
from gblend.defaults import FINAL_SEEDS, SCHEDULER, SEARCH_ALGORITHM, SEARCH_SPACE
from gblend.errors import JobError
from gblend.process.logs import log_engine
from gblend.process.progress import progress
from gblend.recipes import Recipe
from gblend.runs.tracking.loggers import open_group
from gblend.search.budget import Budget
from gblend.search.cost import SearchCost
from gblend.search.parallel_trials import with_parallel_trials
from gblend.search.run_search import run_search
from gblend.search.search_config import SchedulerName, SearchAlgorithm
from gblend.search.search_file import write_search
from gblend.search.search_spaces import SearchSpace
from gblend.search.trial_files import collect_trials, discard_trial, load_trials
from gblend.search.trial_results import Trial, count_unfinished
from gblend.search.trial_task import SHARED_DIRECTORY
from gblend.storage.files import Store
from gblend.storage.job_log import save_log
from gblend.storage.outputs import claim_output
from gblend.storage.paths import PathLike, absolute
from gblend.workers.resources import require_room
from gblend.workers.session import connect, refuse_ray_client
from gblend.workers.train_runs import log_notes, ray_engine

logger = logging.getLogger(__name__)


@overload
def tune(
    data: PathLike,
    config: Recipe,
    *,
    out: PathLike,
    space: str | SearchSpace | Mapping[str, Any] = SEARCH_SPACE,
    num_samples: int | None = None,
    search: SearchAlgorithm = SEARCH_ALGORITHM,
    scheduler: SchedulerName = SCHEDULER,
    max_concurrent: int | None = None,
    seed: int = 0,
    retrain: bool = True,
    final_seeds: Sequence[int] = FINAL_SEEDS,
    compute: ComputeConfig | None = None,
    init: PathLike | None = None,
    recipe: Recipe | None = None,
    first_cut_epoch: int | None = None,
    time_limit_s: float | None = None,
    dry_run: Literal[False] = False,
) -> SearchResult: ...
@overload
def tune(
    data: PathLike,
    config: Recipe,
    *,
    out: PathLike,
    space: str | SearchSpace | Mapping[str, Any] = SEARCH_SPACE,
    num_samples: int | None = None,
    search: SearchAlgorithm = SEARCH_ALGORITHM,
    scheduler: SchedulerName = SCHEDULER,
    max_concurrent: int | None = None,
    seed: int = 0,
    retrain: bool = True,
    final_seeds: Sequence[int] = FINAL_SEEDS,
    compute: ComputeConfig | None = None,
    init: PathLike | None = None,
    recipe: Recipe | None = None,
    first_cut_epoch: int | None = None,
    time_limit_s: float | None = None,
    dry_run: Literal[True],
) -> SearchCost: ...
@overload
def tune(
    data: PathLike,
    config: Recipe,
    *,
    out: PathLike,
    space: str | SearchSpace | Mapping[str, Any] = SEARCH_SPACE,
    num_samples: int | None = None,
    search: SearchAlgorithm = SEARCH_ALGORITHM,
    scheduler: SchedulerName = SCHEDULER,
    max_concurrent: int | None = None,
    seed: int = 0,
    retrain: bool = True,
    final_seeds: Sequence[int] = FINAL_SEEDS,
    compute: ComputeConfig | None = None,
    init: PathLike | None = None,
    recipe: Recipe | None = None,
    first_cut_epoch: int | None = None,
    time_limit_s: float | None = None,
    dry_run: bool,
) -> SearchResult | SearchCost: ...
def tune(
    data: PathLike,
    config: Recipe,
    *,
    out: PathLike,
    space: str | SearchSpace | Mapping[str, Any] = SEARCH_SPACE,
    num_samples: int | None = None,
    search: SearchAlgorithm = SEARCH_ALGORITHM,
    scheduler: SchedulerName = SCHEDULER,
    max_concurrent: int | None = None,
    seed: int = 0,
    retrain: bool = True,
    final_seeds: Sequence[int] = FINAL_SEEDS,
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
        max_concurrent: Number of trials at the same time. An autoscaler is asked for their nodes, also in the race and
            the final comparison. Default: as many as the present nodes have resources for.
        seed: Seed of the search and of every trial.
        retrain: Whether a race and a final comparison follow the trials. With False, nothing else is trained: the
            paired difference of the trials' own models chooses the winner, which is then scored beside trial 0.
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
    request = SearchRequest(
        data=absolute(data),
        out=absolute(out),
        space=space_name(space),
        num_samples=num_samples,
        algorithm=search,
        scheduler=scheduler,
        max_concurrent=max_concurrent,
        seed=seed,
        retrain=retrain,
        final_seeds=tuple(final_seeds),
        init=init,
        first_cut_epoch=first_cut_epoch,
        time_limit_s=time_limit_s,
    )
    checked = check_request(request, config, recipe=recipe, compute=compute)
    if dry_run:
        return prepare_search(checked, is_dry_run=True).cost
    with claim_output(request.out):
        prepared = prepare_search(checked, is_dry_run=False)
        Store(request.out).clear_unfinished("")
        logger.info(str(prepared.cost))
        budget = Budget(request.out, samples=prepared.options.samples, limit_s=time_limit_s)
        with budget.recorded():
            trials = run_trials(prepared, budget)
            return Conclusion(prepared=prepared, trials=trials, budget=budget).reach()


def run_trials(prepared: PreparedSearch, budget: Budget) -> list[Trial]:
    """Run the remaining trials on the cluster, or on a private one, and return all trials."""
    search = prepared.search
    options = prepared.options
    for trial in prepared.outdated:
        discard_trial(trial, shared=f"{search.out}/{SHARED_DIRECTORY}")
    ended = [trial for trial in load_trials(search.out) if trial.state != "failed"]
    if budget.is_over or not count_unfinished(ended, options.samples):
        write_search(search.out, prepared.identity, search.location)
        return collect_trials(search.out)
    refuse_ray_client("Ray Tune beside the driver")  # The callback holds the queue of this process.
    search = replace(search, compute=prepared.resources())
    with connect():
        require_room(search.compute, spread=False)
        options = with_parallel_trials(options, search.compute, prepared.plan, asked=prepared.max_concurrent)
        write_search(search.out, prepared.identity, search.location)  # Not before it is known that this one can run.
        save_log()
        open_group(search.compute.log, search.out)
        log_engine("tune", f"Ray Tune, and {ray_engine(search.compute)}")
        log_notes([prepared.plan])
        with progress("tune", "branch epochs") as bar:
            try:
                return run_search(search, options, budget=budget, step=bar.step)
            except RuntimeError as error:
                raise JobError(str(error)) from error
