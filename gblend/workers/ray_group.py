"""Groups of Ray Train workers, which share every batch of a task.

A group works on one task after another, because starting it takes tens of seconds. It gets them from an actor on the
driver's node (`gblend.workers.group_relay`).

After a failure, the driver starts a new group (`gblend.workers.restarts`). Ray Train could restart it, but it counts
the failures of all tasks together, whatever their progress, and Ray 2.60 gives up if a worker is lost at the start.

If only the driver is killed, Ray's controller of the group stays on the head node (200 MB) until the cluster ends.
"""

import pickle
import threading
import time
import traceback
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import replace
from functools import partial
from typing import Any, NoReturn, cast, get_args

import ray.train
import ray.train.torch
from ray.exceptions import RayError

from gblend.config import ComputeConfig
from gblend.errors import InputError
from gblend.networks import distributed
from gblend.process.durations import LINE_EVERY_S, Report
from gblend.process.node_check import Expectation, call_checked, send_later
from gblend.process.termination import RunStoppedError
from gblend.ray_internals import train as internals
from gblend.runs.identity.run_files import RAY_PREFIX
from gblend.storage.files import delete
from gblend.training.compile_ahead import CompileError
from gblend.workers.attempt import Attempt, expect_worker, new_attempt
from gblend.workers.group_relay import GroupRelay
from gblend.workers.placement import resources_of
from gblend.workers.process_group import torch_config
from gblend.workers.ray_storage import ray_storage
from gblend.workers.ray_worker import RayWorker, count_sharers
from gblend.workers.resources import most_workers
from gblend.workers.restarts import FailureKind, TaskError, with_restarts
from gblend.workers.worker import Worker, WorkerProcess, WorkerTask, set_up_process
from gblend.workers.worker_log import (
    Listener,
    Presence,
    TaskProgress,
    WorkerLog,
    WorkerWarning,
    error_reason,
    start_on_this_node,
    task_error,
)

STOP_TIMEOUT_S = 30.0
"""Time that Ray Train has to end a group."""

HANGING_ALL_REDUCE = (
    f"warning: the workers have started, but their first all-reduce has not ended after {LINE_EVERY_S:g} s; see "
    'docs/troubleshooting.md, "NCCL fails or hangs"'
)


class RayGroup:
    """The driver's handle of a group that works on one task after another."""

    def __init__(self, name: str, *, compute: ComputeConfig, listener: Listener, storage: str) -> None:
        """Make the handle.

        ``name``, for messages, is unique among the groups of the job, or empty if there is only one. Ray Train keeps
        its own state below ``storage``, a directory shared by the nodes, until the end.
        """
        internals.require_groups()
        self._checks_start = internals.can_check_start()
        self._name, self._compute, self._listener, self._storage = name, compute, listener, storage
        self._relay: Any = None
        self._fitting: threading.Thread | None = None
        self._failure: TaskError | None = None
        self._stopped = False

    def start(self) -> None:
        """Start the group, and wait until there is room for it."""
        self._with_restarts(self._start, None)

    def run(self, task: WorkerTask, report: Report) -> Any:
        """Return the result of a task. A new group replaces one that has failed."""
        return self._with_restarts(partial(self._run, task, report), task)

    def _with_restarts(self, attempt: Callable[[], Any], task: WorkerTask | None) -> Any:
        # After any failure, because the first sign of a lost node may be a connection error in another worker.
        restarts, kinds = self._compute.restarts, get_args(FailureKind)
        return with_restarts(attempt, task=task, restarts=restarts, is_stopped=lambda: self._stopped, kinds=kinds)

    def _start(self) -> None:
        self._listener.request(self._name)
        # Every worker may wait for a task, in a thread of the actor, and so may this process.
        self._relay, self._failure = start_on_this_node(GroupRelay, threads=self._compute.world_size + 4), None
        fitting = threading.Thread(target=self._fit, args=(self._relay,), daemon=True)
        fitting.start()
        self._fitting = fitting
        if self._stopped:  # Before there was a group to end.
            self.stop()
        end: Any = ray.get(self._relay.wait_for_workers.remote())
        if end is not None:
            self._raise_end(end)

    def _run(self, task: WorkerTask, report: Report) -> Any:
        if self._fitting is None or not self._fitting.is_alive():
            self._start()
        result = end = None
        while result is None and end is None:
            with new_attempt(task, self._listener, report) as attempt:
                if not self._checks_start:
                    attempt = replace(attempt, expectations=[*expect_worker(self._compute), *attempt.expectations])
                sent = send_later(attempt)  # Only the workers read it.
                result, end = ray.get(self._relay.run.options(name=task.title).remote(sent))
        if result is None:
            self._raise_end(str(end))
        return pickle.loads(result)

    def _raise_end(self, reason: str) -> NoReturn:
        """Raise why the group has ended, once its machines are free."""
        assert self._fitting is not None
        failure = None if self._stopped else self._failure
        self._fitting.join(STOP_TIMEOUT_S)
        if (mismatch := ray.get(self._relay.mismatch.remote())) is not None:
            raise InputError(mismatch)
        raise failure or RuntimeError(reason)

    def request_stop(self) -> None:
        """Ask the group to save its run and stop."""
        self._listener.request_stop()

    def stop(self) -> None:
        """End the group, also one that still waits for room."""
        self._stopped = True
        if self._relay is None or self._fitting is None:
            return
        with suppress(RayError):
            controller: Any = ray.get(self._relay.close.remote("it was stopped"))
            if controller is not None:
                ray.get(controller.abort.remote())  # As Ray Train does after Ctrl-C. The controller ends with an error.
        self._fitting.join(STOP_TIMEOUT_S)
        self._listener.release(self._name)

    def _fit(self, relay: Any) -> None:
        """Run Ray Train until the group ends, and tell those who wait for it why."""
        try:
            self._fit_trainer(relay)
        except Exception as error:  # Whatever it is, the other threads must not wait for ever.
            # As text: the error would keep Ray's controller alive, and with it workers whose room the new ones need.
            self._failure = task_error(error)
            self._failure.__cause__ = RuntimeError("".join(traceback.format_exception(error)))
            traceback.clear_frames(error.__traceback__)
        self._listener.release(self._name)
        with suppress(RayError):
            # Ray Train 2.60 keeps it until the job ends if the workers fail to start, as in `init_process_group`.
            if (placement_group := cast(Any, ray.get(relay.placement_group.remote()))) is not None:
                ray.util.remove_placement_group(placement_group)
        with suppress(RayError):
            ray.get(relay.close.remote("its group has ended"))

    def _fit_trainer(self, relay: Any) -> None:
        compute, log = self._compute, self._listener.log
        filesystem, root = ray_storage(self._storage)
        directory = f"{RAY_PREFIX}{time.time_ns()}"  # New each time: it holds the state of Ray Train, not the progress.
        trainer = internals.GroupTrainer(
            _work_on_tasks,
            train_loop_config={"name": self._name, "compute": compute, "relay": relay, "log": log},
            torch_config=torch_config(has_gpus=compute.gpus_per_worker > 0),
            scaling_config=ray.train.ScalingConfig(
                num_workers=compute.world_size
                if compute.min_workers is None
                else (compute.min_workers, most_workers(compute)),
                use_gpu=compute.gpus_per_worker > 0,
                resources_per_worker=resources_of(compute),
            ),
            run_config=ray.train.RunConfig(
                name=directory,
                storage_path=root,
                storage_filesystem=filesystem,
                callbacks=[
                    cast(Any, _SendController(relay)),
                    *([cast(Any, _CheckNodes(relay, expect_worker(compute)))] if self._checks_start else []),
                    *([cast(Any, _ReportAbsence(log, self._name))] if self._checks_start else []),
                    *([_ReportFailures(log, self._name)] if compute.restarts else []),
                ],
            ),
        )
        try:
            trainer.fit()
        finally:
            delete(f"{self._storage}/{directory}")


def make_ray_worker(name: str, *, compute: ComputeConfig, listener: Listener, storage: str) -> Worker:
    """Return a worker of ``compute.world_size`` processes. The arguments are those of `RayGroup`."""
    if compute.world_size == 1:
        return RayWorker(name, compute=compute, listener=listener)
    return RayGroup(name, compute=compute, listener=listener, storage=storage)


def make_ray_workers(count: int, **options: Any) -> list[Worker]:
    """Return several such workers. Only if there are more than one, messages name them."""
    return [make_ray_worker(f"group {number}" if count > 1 else "", **options) for number in range(count)]


def _work_on_tasks(settings: dict[str, Any]) -> None:
    """Work on the tasks that the group gets. Every worker of the group calls this."""
    compute: ComputeConfig = settings["compute"]
    log: WorkerLog = settings["log"]
    relay, is_first, number = settings["relay"], ray.train.get_context().get_world_rank() == 0, 0
    set_up_process(compute)
    log.watch_for_stop()
    if is_first:
        log.put(Presence(worker=settings["name"], is_here=True))
    with _reporting_hang(log) if is_first else nullcontext():
        distributed.barrier()

    def report(share: float, note: str) -> None:
        if is_first:
            log.put(TaskProgress(task=number, share=share, note=note))

    process = WorkerProcess(
        compute=compute,
        device=ray.train.torch.get_device(),
        sharers=count_sharers(compute, here=ray.train.get_context().get_local_world_size()),
        report=report,
    )
    while (sent := ray.get(relay.take.remote())) is not None:
        attempt = cast(Attempt, ray.get(sent[0]))
        number, mismatch = attempt.number, attempt.prepare_node()
        if not distributed.all_true(mismatch is None, device=process.device):
            if mismatch is not None:  # An exception would only make the driver start the group again.
                ray.get(relay.refuse.remote(mismatch))
            return
        try:
            result = attempt.work(process, log)
        except (RunStoppedError, CompileError) as error:  # All workers raise these, and no restart would help.
            distributed.barrier()  # The first worker writes last.
            ray.get(relay.close.remote(str(error)))
            return
        if is_first:
            ray.get(relay.finish.remote(sent, pickle.dumps(result)))
        distributed.barrier()  # No worker asks for the next task before this one is marked as finished.


@contextmanager
def _reporting_hang(log: WorkerLog) -> Iterator[None]:
    """Warn the user if the first all-reduce, in a ``with`` block, takes long. PyTorch waits for half an hour."""
    timer = threading.Timer(LINE_EVERY_S, log.put, [WorkerWarning(text=HANGING_ALL_REDUCE)])
    timer.daemon = True
    timer.start()
    try:
        yield
    finally:
        timer.cancel()


class _SendController(internals.ControllerCallback):
    """Sends the handle of Ray Train's controller to the driver, which aborts it to stop a group."""

    def __init__(self, relay: Any) -> None:
        self.relay = relay

    def after_controller_start(self, train_run_context: Any) -> None:
        end: Any = ray.get(self.relay.set_controller.remote(ray.get_runtime_context().current_actor))
        if end is not None:
            raise RuntimeError(end)


class _CheckNodes(internals.WorkerGroupCallback):
    """Checks the nodes of new workers, before Ray Train sends them anything that needs gblend."""

    def __init__(self, relay: Any, expectations: Sequence[Expectation]) -> None:
        self.relay, self.expectations = relay, expectations

    @contextmanager
    def on_worker_group_start(self) -> Iterator[None]:
        try:
            yield
        except internals.WorkerGroupStartupFailedError as error:  # Ray Train would try for ever, without a message.
            raise error.__cause__ or RuntimeError(str(error)) from None

    def before_init_train_context(self, workers: Any) -> dict[str, list[Any]]:
        ray.get(self.relay.place.remote(ray.get(workers[0].execute_async(ray.util.get_current_placement_group))))
        imports = send_later(_import_worker)
        for mismatch, _ in ray.get([each.execute_async(call_checked, self.expectations, imports) for each in workers]):
            if mismatch is not None:
                ray.get(self.relay.refuse.remote(mismatch))
                raise InputError(mismatch)
        return {}


def _import_worker() -> None:
    """To unpickle this function, a node has to import all that a worker needs."""


class _ReportAbsence(internals.WorkerGroupCallback):
    """Reports that a group has no workers. If Ray Train replaces them by itself, nothing else tells the driver."""

    def __init__(self, log: WorkerLog, name: str) -> None:
        self.log = log
        self.name = name

    def after_worker_group_shutdown(self, worker_group_context: Any) -> None:
        self.log.put(Presence(worker=self.name, is_here=False))


class _ReportFailures(ray.train.UserCallback):
    """Reports which workers of a group have failed. Ray writes this to a log file only."""

    def __init__(self, log: WorkerLog, name: str) -> None:
        self.log, self.name = log, name

    def after_exception(self, run_context: Any, worker_exceptions: dict[int, Exception]) -> None:
        for rank, error in sorted(worker_exceptions.items()):
            group = f"{self.name}: " if self.name else ""
            self.log.put(f"{group}worker {rank} failed: {error_reason(error)}")
