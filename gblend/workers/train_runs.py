"""Training many runs at the same time: hands them to workers, and tells the user how far they are and how they ended.

The workers take the runs from a `gblend.workers.run_queue`. A run that fails costs itself and the runs that build on
it. `train_here` uses processes of this machine, `train_on_cluster` the workers of a Ray cluster.

Settings and seed decide each run. Finished runs are read back and stopped ones are resumed, so a restarted worker, or
the same command started again, continues where it was interrupted.
"""

import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from functools import partial

from gblend.config import ComputeConfig
from gblend.config.code_checksum import require_reloaded, warn_of_unseen_changes
from gblend.errors import InputError, JobError
from gblend.estimation.probes import SubmitProbes
from gblend.methods import find_method
from gblend.process.durations import Report
from gblend.process.global_state import compute_threads
from gblend.process.logs import RUN_NOTES, log_engine
from gblend.process.machine_limits import is_on_cluster
from gblend.process.progress import progress
from gblend.process.system import require_unix
from gblend.runs.identity.run_files import delete_ray_directories
from gblend.runs.identity.same_work import code_checksums
from gblend.runs.plan import Plan
from gblend.runs.progress import BRANCH_EPOCH
from gblend.runs.tracking.loggers import open_group
from gblend.runs.trainer import Trainer
from gblend.storage.job_log import save_log
from gblend.storage.shared_memory import memory_limit
from gblend.workers.compile_hint import CompileHint, may_gain_by_compiling
from gblend.workers.local_worker import LocalWorker
from gblend.workers.placement import (
    Resources,
    clips_in_memory_text,
    idle_gpus,
    require_torch_ingest,
    require_workers,
    runs_at_once,
    this_machine,
    workers_per_gpu,
)
from gblend.workers.run_queue import QueuedTask, RunQueue, at_work
from gblend.workers.runs_report import RunsReport, planned_result_text
from gblend.workers.session import connect
from gblend.workers.worker import TrainRun, Worker, WorkerProcess

logger = logging.getLogger(__name__)


def train_plans(
    plans: Sequence[Plan],
    compute: ComputeConfig,
    *,
    storage: str,
    deadline_s: float | None = None,
    after_epoch: Callable[[Trainer], object] | None = None,
    requested_runs: int | None = None,
    report: Report | None = None,
) -> None:
    """Train the unfinished runs of several plans. Without any, no process is started.

    Workers are stopped at ``deadline_s`` (`RunQueue.wait`). `Runner.after_epoch` needs ``compute.in_process``. An
    autoscaler is asked for the nodes of ``requested_runs`` parallel runs. ``report`` gets the progress, if the runs are
    a part of a longer job that shows its own.
    """
    delete_ray_directories(storage)  # A driver that was killed may have left some.
    if compute.in_process:
        _check_loaded_code(plans)
    plans = [plan for plan in plans if plan.pending]
    if not plans:
        return
    require_unix("training with gblend's workers")
    save_log()
    log_notes(plans)
    if plans[0].group:
        open_group(compute.log, plans[0].group)
    pending = sum(each.pending for each in plans)
    runs = "1 run" if pending == 1 else f"{pending} runs"
    cost = sum(each.branch_epochs for each in plans)
    limit = "up to " if any(plan.config.patience for plan in plans) else ""
    logger.info(f"to train: {runs}, {limit}{cost:.4g} branch epochs ({BRANCH_EPOCH})")
    hint = CompileHint(is_wanted=report is None and may_gain_by_compiling(plans, compute))
    if compute.in_process:
        train_in_process(plans, compute, after_epoch, report_share=hint.update if hint.is_wanted else None)
        return
    with progress("train", "branch epochs", total=cost, is_shown=report is None, skips_start=True) as bar:

        def report_with_hint(share: float, note: str) -> None:
            bar.report(share, note)
            hint.update(share)

        report = report or report_with_hint
        try:
            if can_train_here(plans, compute):
                train_here(plans, compute, report=report, deadline_s=deadline_s)
            else:
                with connect():
                    train_on_cluster(
                        plans,
                        compute,
                        storage=storage,
                        report=report,
                        deadline_s=deadline_s,
                        requested_runs=requested_runs,
                    )
        except RuntimeError as error:
            raise JobError(f"training failed: {error}") from error


def count_parallel_runs(plans: Sequence[Plan], compute: ComputeConfig, *, requested_runs: int | None) -> int:
    """Return how many runs `train_plans` would train at once if no other job used the cluster. It starts no node."""
    if _trains_alone(compute):
        return 1
    if not is_on_cluster():
        return runs_at_once([_local_node(compute)], compute, plans)[0]
    from gblend.workers.resources import cluster_nodes, count_runs_at_once  # Importing Ray takes a second.

    with connect():
        return count_runs_at_once(cluster_nodes(), compute, plans, requested_runs=requested_runs)[0]


def _trains_alone(compute: ComputeConfig) -> bool:
    """Ray Data uses all CPUs that one run leaves free, and the size of an elastic group follows from the free room."""
    return compute.ingest == "ray" or compute.min_workers not in (None, compute.world_size)


def _local_node(compute: ComputeConfig) -> Resources:
    return {**this_machine(), "clips": float(memory_limit(compute.memory_bytes))}


def _check_loaded_code(plans: Sequence[Plan]) -> None:
    """Check the custom code of runs in this process, which may hold other code than the files have."""
    uses = [(name, run) for plan in plans for run in plan.runs for name in code_checksums(plan.config, run.spec.method)]
    for name in sorted({name for name, run in uses if not run.is_finished}):
        require_reloaded(name)
    for name in sorted({name for name, run in uses if run.trained_by is not None}):
        warn_of_unseen_changes(name)


def log_notes(plans: Sequence[Plan]) -> None:
    """Log the starting point of the runs, and the notes about their clips."""
    for line in dict.fromkeys(plan.start for plan in plans if plan.start):
        logger.info(line)
    for note in dict.fromkeys(note for plan in plans for note in (*plan.notes, *plan.few_groups)):
        logging.getLogger(RUN_NOTES).warning(note)


def train_in_process(
    plans: Sequence[Plan],
    compute: ComputeConfig,
    after_epoch: Callable[[Trainer], object] | None = None,
    *,
    report_share: Callable[[float], object] | None = None,
) -> None:
    """Train all unfinished runs in this thread, one after another.

    An exception propagates with its own type. The progress goes to the log, because a progress bar would draw over a
    debugger's prompt. ``report_share`` gets the finished share of all runs after each epoch.
    """
    runs = [(plan, run) for plan in plans for run in plan.unfinished]

    def report_epoch(earlier: int, trainer: Trainer) -> None:
        assert report_share is not None
        report_share((earlier + trainer.train_state.epoch / max(1, trainer.config.epochs)) / len(runs))

    with this_process(plans, compute) as process:
        process.epoch_callbacks += filter(None, [after_epoch])
        for number, (plan, run) in enumerate(runs, 1):
            report = partial(report_epoch, number - 1) if report_share else None
            runner = process.runner(plan, after_epoch=report, reports_progress=False)
            result = runner.run(run.spec, run.directory, run.needed, is_probe=run.is_probe)
            logger.info(f"[{number}/{len(runs)}] {planned_result_text(plan, result)}")


@contextmanager
def this_process(plans: Sequence[Plan], compute: ComputeConfig) -> Iterator[WorkerProcess]:
    """Yield this process as the worker of some plans."""
    if any(plan.workers > 1 or plan.config.blend.probes == "spread" for plan in plans):
        raise InputError(
            "in_process cannot train spread probes, or a run that several workers began; leave it out, and also "
            "after_epoch and Ray Tune, which imply it"
        )
    log_engine("train", "this process")
    threads = max(1, int(compute.cpus_per_worker))
    with compute_threads(torch_threads=threads, opencv_threads=threads):
        yield WorkerProcess.alone(compute, sharers=1)


def can_train_here(plans: Sequence[Plan], compute: ComputeConfig) -> bool:
    """Tell whether runs need no Ray: there is no cluster, and each run is trained by one process alone."""
    return (
        not is_on_cluster()
        and compute.ingest == "torch"
        and all(plan.workers == 1 and plan.config.blend.probes != "spread" for plan in plans)
    )


def train_here(
    plans: Sequence[Plan], compute: ComputeConfig, *, report: Report, deadline_s: float | None = None
) -> None:
    """Train all unfinished runs in processes of this machine, as many at the same time as its resources allow.

    The log gets a line for every finished, resumed or failed run, and ``report`` the progress of all runs together. If
    runs fail, a ``RuntimeError`` names them when all others are finished.
    """
    train_on_workers(plans, local_workers(plans, compute), report=report, deadline_s=deadline_s)


def local_workers(plans: Sequence[Plan], compute: ComputeConfig) -> list[LocalWorker]:
    """Return the workers that this machine has room for. They have not started."""
    machine = _local_node(compute)
    require_workers([machine], compute)
    count, hint = runs_at_once([machine], compute, plans)
    if compute.gpus_per_worker > 0 and count > machine["GPU"] * workers_per_gpu(compute):
        raise InputError(
            f"{count} runs at the same time with {compute.gpus_per_worker:g} GPUs each need more than the "
            f"{machine['GPU']:g} GPUs of this machine; use fewer --parallel-runs, or a part of a GPU for each "
            "(--gpus-per-worker 0.5)"
        )
    for line in filter(None, (idle_gpus([machine], compute), clips_in_memory_text([machine], compute, plans), hint)):
        logger.info(line)
    log_engine("train", "local processes")
    return [LocalWorker(number, sharers=count, compute=compute) for number in range(count)]


def train_on_cluster(
    plans: Sequence[Plan],
    compute: ComputeConfig,
    *,
    storage: str,
    report: Report = lambda *_: None,
    deadline_s: float | None = None,
    requested_runs: int | None = None,
) -> None:
    """Train all unfinished runs on a Ray cluster, as `train_here` does. The plans are on the same data."""
    with cluster_workers(plans, compute, storage=storage, requested_runs=requested_runs) as (workers, submit_probes):
        train_on_workers(plans, workers, report=report, submit_probes=submit_probes, deadline_s=deadline_s)


@contextmanager
def cluster_workers(
    plans: Sequence[Plan], compute: ComputeConfig, *, storage: str, requested_runs: int | None = None
) -> Iterator[tuple[Sequence[Worker], SubmitProbes | None]]:
    """Yield workers that have not started, and the function that starts ``spread`` probes if there are any.

    Ray Train keeps its own state below ``storage``, a directory shared by the nodes, until the end. If the cluster
    cannot grow, it must have room for the workers, for a second group that trains ``spread`` probes, and for the
    processes of Ray Data that read clips.
    """
    # Only here, because importing Ray takes a second.
    from gblend.workers.probe_service import serve_probes
    from gblend.workers.ray_group import make_ray_workers
    from gblend.workers.resources import cluster_nodes, count_runs_at_once, free_nodes, require_room
    from gblend.workers.worker_log import listen_to_workers

    compute = replace(compute, workers=max(each.workers for each in plans))
    spread = any(
        plan.config.blend.probes == "spread" and find_method(run.spec.method).reads("probes")
        for plan in plans
        for run in plan.unfinished
    )
    if spread:
        require_torch_ingest(compute)
        compute = replace(compute, parallel_runs=None)  # There is one run, but workers of probes train beside it.
    require_room(compute, spread=spread)
    nodes = free_nodes()
    for line in filter(None, (idle_gpus(cluster_nodes(), compute), clips_in_memory_text(nodes, compute, plans))):
        logger.info(line)
    count, hint = count_runs_at_once(nodes, compute, plans, requested_runs=requested_runs)
    if spread or _trains_alone(compute):  # `spread` probes use all that one run leaves free.
        count, hint = 1, None
    if hint is not None:
        logger.info(hint)
    log_engine("train", ray_engine(compute))
    with (
        listen_to_workers(compute) as listener,
        serve_probes(plans[0].data, compute, listener=listener, storage=storage, basis=plans[0].basis)
        if spread
        else nullcontext() as submit_probes,
    ):
        yield make_ray_workers(count, compute=compute, listener=listener, storage=storage), submit_probes


def ray_engine(compute: ComputeConfig) -> str:
    """Return the name of the Ray engine that trains or evaluates a run on a cluster.

    >>> ray_engine(ComputeConfig()), ray_engine(ComputeConfig(workers=8, ingest="ray"))
    ('a Ray actor per run', 'Ray Train with 8 workers per run, fed by Ray Data')
    """
    limit = "" if compute.min_workers in (None, compute.world_size) else "up to "
    workers = "a Ray actor" if compute.world_size == 1 else f"Ray Train with {limit}{compute.world_size} workers"
    return f"{workers} per run{', fed by Ray Data' if compute.ingest == 'ray' else ''}"


def train_on_workers(
    plans: Sequence[Plan],
    workers: Sequence[Worker],
    *,
    report: Report,
    submit_probes: SubmitProbes | None = None,
    deadline_s: float | None = None,
) -> None:
    """Train all unfinished runs of these plans, and stop the workers. ``submit_probes`` starts ``spread`` probes."""
    runs = [TrainRun(plan=plan, run=run, submit_probes=submit_probes) for plan in plans for run in plan.unfinished]
    queue, reporter = RunQueue(runs), RunsReport(runs=runs, report=report)
    with at_work(workers, queue, finish=reporter.finish, fail=reporter.fail, report=reporter.update):
        queue.wait(deadline_s)
    raise_failures(queue.tasks, queue.failures, queue.first_error)


def raise_failures(tasks: Sequence[QueuedTask], failures: Mapping[int, str], cause: Exception | None = None) -> None:
    """Raise ``RuntimeError`` with a line that names all tasks that failed or could not start, if there are any."""
    if not failures:
        return
    if len(tasks) == 1:
        raise RuntimeError(failures[0]) from cause
    reasons = "; ".join(f"{tasks[index].title}: {reason}" for index, reason in sorted(failures.items()))
    raise RuntimeError(
        f"{len(failures)} of {len(tasks)} runs ({reasons}); the same command trains only these"
    ) from cause
