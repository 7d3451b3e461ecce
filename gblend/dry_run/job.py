"""Hands one short run of each method to the workers of a job, and adds up their projections.

The runs write to a directory in ``out``, which the caller has claimed as for a real job. It is deleted at the end, or
after a kill by the next job there.
"""

import logging
import time
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace

from gblend.config import ComputeConfig
from gblend.dry_run.compiled import require_eager_losses, with_compiled_steps
from gblend.dry_run.estimate import MIN_SAVED_FRACTION, CompiledEstimate, MethodEstimate, TrainingEstimate
from gblend.dry_run.projection import job_s
from gblend.dry_run.task import DATA_LIMIT, DryRunTask, ProjectedRun
from gblend.errors import GblendError, JobError
from gblend.methods import find_method
from gblend.methods.own_settings import with_own_settings
from gblend.process.durations import Report, bytes_text, duration_text
from gblend.process.progress import progress
from gblend.process.system import require_unix
from gblend.process.termination import is_stop_requested
from gblend.runs.plan import Plan, PlannedRun
from gblend.schemas.run import HISTORY_FILE
from gblend.storage.documents import read_lines
from gblend.storage.files import delete
from gblend.workers.compile_hint import LONG_JOB_S, may_gain_by_compiling
from gblend.workers.restarts import TaskError
from gblend.workers.run_queue import RunQueue, at_work
from gblend.workers.session import connect
from gblend.workers.train_runs import can_train_here, cluster_workers, local_workers, log_notes, this_process
from gblend.workers.worker import Worker, error_text

logger = logging.getLogger(__name__)

SCRATCH_DIRECTORY = ".gblend-dry-run"

ALL_REDUCE_LIMIT = 0.5
"""Beyond this fraction, an all-reduce outlasts the rest of a step."""

MIN_FREE_FRACTION = 0.1

READING_NOTES = {
    "memory": "Measured with the clips in memory, as after the first epoch.",
    "disk": "Measured with new clips in every step, because the dataset does not fit into memory.",
    "copies": "Measured with a filled cache. Each node first copies {size}, which is not counted.",
    "ranges": "Measured with every window read from the store, because {size} do not fit into the cache.",
}


def dry_run_plans(plans: Sequence[Plan], compute: ComputeConfig, *, out: str, started_s: float) -> TrainingEstimate:
    """Project the unfinished runs of a job that began at ``started_s``, on the monotonic clock."""
    delete_dry_run(out)
    pending = [plan for plan in plans if plan.pending]
    finished = sum(len(plan.runs) - plan.pending for plan in plans)
    if not pending:
        return TrainingEstimate(finished_runs=finished)
    require_unix("training with gblend's workers")
    log_notes(pending)
    scratch = f"{out}/{SCRATCH_DIRECTORY}"
    job = _DryRun(tasks=_tasks(plans, scratch), plans=pending, compute=compute, scratch=scratch)
    try:
        job.train()
        job.elapsed_s = time.monotonic() - started_s
        estimate = replace(_add_up(job), finished_runs=finished)
        if estimate.seconds > LONG_JOB_S and may_gain_by_compiling(pending, compute):
            return _try_compiling(job, estimate)
        return estimate
    except RuntimeError as error:
        raise JobError(f"the dry run failed: {error}") from error
    finally:
        delete_dry_run(out)


def delete_dry_run(out: str) -> None:
    """Delete the files of a dry run in a directory that this job has claimed."""
    delete(f"{out}/{SCRATCH_DIRECTORY}")


def _tasks(plans: Sequence[Plan], scratch: str) -> list[DryRunTask]:
    """Take the first run of each unfinished method. Those that it builds on must have the same sample of clips."""
    runs = {run.directory: (plan, run) for plan in plans for run in plan.runs}
    first: dict[str, str] = {}
    for directory, (_, run) in runs.items():
        first.setdefault(run.spec.method, directory)
    chosen = {first[run.spec.method] for plan in plans for run in plan.unfinished}
    for directory, (_, run) in reversed(runs.items()):
        if directory in chosen:
            chosen.update(run.needed.values())
    moved = {directory: f"{scratch}/{run.spec.name}" for directory, (_, run) in runs.items() if directory in chosen}
    tasks = []
    for directory, temporary in moved.items():
        plan, run = runs[directory]
        needed = {branch: moved[other] for branch, other in run.needed.items()}
        real = {at: its.clips for at, (its, each) in runs.items() if each.spec.method == run.spec.method and its.clips}
        tasks.append(DryRunTask(plan=plan, run=replace(run, directory=temporary, needed=needed), real_runs=real))
    return tasks


@dataclass(kw_only=True)
class _DryRun:
    """The tasks, and their results by method."""

    tasks: list[DryRunTask]
    plans: Sequence[Plan]
    compute: ComputeConfig
    scratch: str
    results: dict[str, ProjectedRun] = field(default_factory=dict)
    parallel_runs: int = 1
    elapsed_s: float = 0.0
    """From the start of the job to the end of the tasks."""

    def train(self) -> None:
        plans, compute = self.plans, self.compute
        if compute.in_process:
            with this_process(plans, compute) as process:
                self.results = {task.title: task.work(process) for task in self.tasks}
            return
        with progress("dry run", "methods", total=len(self.tasks)) as bar:
            if can_train_here(plans, compute):
                self._train_on(local_workers(plans, compute), bar.report)
            else:
                with connect(), cluster_workers(plans, compute, storage=self.scratch) as (workers, _):
                    self._train_on(workers, bar.report)

    def _train_on(self, workers: Sequence[Worker], report: Report) -> None:
        self.parallel_runs = len(workers)
        queue = RunQueue(self.tasks)
        phases: dict[int, str] = {}
        failures: list[str] = []

        def show(index: int, _: float, phase: str) -> None:
            phases[index] = phase
            report(len(self.results) / len(self.tasks), phase)

        def finish(index: int, result: ProjectedRun) -> None:
            self.results[self.tasks[index].title] = result

        def fail(index: int, reason: TaskError) -> None:
            title = self.tasks[index].title
            # A process that was killed could not name its phase.
            failures.append(f"{phases.get(index, title) if reason.kind == 'lost' else title}: {reason}")
            queue.close()  # The other methods would mostly fail alike, each after the start of new workers.

        with at_work(workers[: len(self.tasks)], queue, finish=finish, fail=fail, report=show):
            queue.wait()
        if failures:
            raise RuntimeError(failures[0]) from queue.first_error


def _try_compiling(job: _DryRun, estimate: TrainingEstimate) -> TrainingEstimate:
    """Rehearse the longest method again, on new workers that compile. No failure of theirs fails the dry run."""
    rows = [row for row in estimate.methods if row.windows_per_s is not None]
    if not rows:
        return estimate
    method = max(rows, key=lambda row: row.seconds).method
    task = next(task for task in job.tasks if task.title == method)
    eager = job.results[method]
    length = duration_text(estimate.seconds)
    logger.info(f"the job projects {length}, so {method} is also tried compiled; --compile none skips that")
    compute = replace(job.compute, compile="inductor", restarts=0)
    second = replace(job, tasks=[replace(task, repeated=eager)], compute=compute, results={})
    try:
        second.train()
        compiled = second.results[method]
        require_eager_losses(eager, compiled, precision=task.plan.config.precision)
    except (RuntimeError, GblendError) as error:
        if is_stop_requested():
            raise
        note = f"Compiling has failed, so train without it: {error_text(error)}"
        return replace(estimate, notes=(*estimate.notes, note))
    seconds = _add_up(replace(job, results=with_compiled_steps(job.results, method, compiled))).seconds
    figures = CompiledEstimate(
        method=method,
        windows_per_s=compiled.estimate.windows_per_s,
        gpu_memory_bytes=compiled.estimate.gpu_memory_bytes,
        compile_s=compiled.compile_s,
        seconds=seconds,
        is_advised=seconds <= (1 - MIN_SAVED_FRACTION) * estimate.seconds,
    )
    return replace(estimate, compiled=figures)


def _compile_s(results: Iterable[ProjectedRun]) -> float:
    """Return how long the slowest process has compiled. Processes do that at the same time, and each only once."""
    by_process = defaultdict[tuple[str, int], float](float)
    for result in results:
        by_process[result.process] += result.compile_s
    return max(by_process.values())


def _add_up(job: _DryRun) -> TrainingEstimate:
    plans, compute = job.plans, job.compute
    runs = {run.directory: (plan, run) for plan in plans for run in plan.unfinished}
    seconds: dict[str, float] = {}
    saving_s: dict[str, float] = {}
    transient_bytes = 0
    rows: dict[str, MethodEstimate] = {}
    for directory, (plan, run) in runs.items():
        name = run.spec.method
        result = job.results[name]
        cost = result.costs[directory]
        left = _fraction_left(plan, run)
        seconds[directory] = left * cost.seconds + (0.0 if name in rows else result.warm_up_s)
        saving_s[name] = saving_s.get(name, 0.0) + left * cost.saving_s
        transient_bytes = max(transient_bytes, cost.peak_bytes - result.model_bytes)
        row = rows.get(name, result.estimate)
        rows[name] = replace(row, runs=row.runs + 1, seconds=row.seconds + seconds[directory])
    needs = {run.directory: run.needed.values() for run in (*(run for _, run in runs.values()), *job.tasks)}
    tried = {task.directory: job.results[task.title].short_run_s for task in job.tasks}
    start_up_s = max(0.0, job.elapsed_s - job_s(tried, needs, workers=job.parallel_runs))
    results = [job.results[method] for method in rows]
    model_bytes = sum(
        job.results[run.spec.method].model_bytes * (1 + plan.kept_epochs(run, every=compute.keep_every))
        for plan, run in runs.values()
    )
    workers = job.parallel_runs * max(plan.workers for plan in plans)
    return TrainingEstimate(
        methods=tuple(
            replace(row, saving_fraction=saving_s[name] / row.seconds if saving_s[name] else None)
            for name, row in rows.items()
        ),
        seconds=start_up_s + _compile_s(job.results.values()) + job_s(seconds, needs, workers=job.parallel_runs),
        is_upper_bound=any(with_own_settings(run.spec.method, plan.config).patience for plan, run in runs.values()),
        workers=workers,
        gpus=workers * compute.gpus_per_worker,
        checkpoint_bytes=model_bytes + job.parallel_runs * transient_bytes,
        notes=tuple(_notes(results, plans[0], compute)),
    )


def _fraction_left(plan: Plan, run: PlannedRun) -> float:
    """A stopped run has a line of history for its start, and one for each finished epoch."""
    if run.trained_by is None or run.is_tried_again:
        return 1.0
    epochs = find_method(run.spec.method).configure(with_own_settings(run.spec.method, plan.config)).epochs
    return 1.0 - max(0, len(read_lines(f"{run.directory}/{HISTORY_FILE}")) - 1) / (epochs + 1)


def _notes(results: Sequence[ProjectedRun], plan: Plan, compute: ComputeConfig) -> Iterator[str]:
    yield READING_NOTES[results[0].reading].format(size=bytes_text(results[0].remote_bytes))
    rows = [result.estimate for result in results]
    if waiting := [row.method for row in rows if (row.waiting_fraction or 0.0) >= DATA_LIMIT]:
        remedy = "raise --loader-processes and --cpus-per-worker, or use --ingest ray"
        if compute.ingest == "ray":
            remedy = "add nodes with free CPUs for --ingest ray"
        if results[0].reading == "ranges":
            remedy += "; or raise --cache-gib until the dataset fits"
        yield f"Data is the limit of {', '.join(waiting)}: {remedy}."
    if slow := [row.method for row in rows if (row.all_reduce_fraction or 0.0) > ALL_REDUCE_LIMIT]:
        yield (
            f"The all-reduce of gradients outlasts the rest of a step of {', '.join(slow)}: use fewer workers, all on "
            "one node, or connect the nodes by RDMA."
        )
    if full := [
        row.method for row in rows if (row.gpu_free_bytes or 0) < MIN_FREE_FRACTION * (row.gpu_capacity_bytes or 0)
    ]:
        yield f"GPU memory is nearly full with {', '.join(full)}: raise --micro-batches."
    if compute.compile == "inductor":
        yield f"The total includes {duration_text(_compile_s(results))} to compile, and the table does not."
    if plan.config.blend.probes == "spread":
        yield "The probes were tried on the run's own workers. The time assumes further workers for all of them."
