"""Groups of Ray Train workers, which share every batch of a task.

A group works on one task after another, because starting it takes tens of seconds. It gets them from an actor on the
driver's node (`gblend.workers.group_relay`).

Ray 2.60 restarts a group when a worker fails, but ends the training if a worker is lost while it receives the function.
`fit_with_restarts` then starts a new group. Ray 2.61 restarts the group itself.

If only the driver is killed, Ray's controller of the group stays on the head node (200 MB) until the cluster ends.
"""

import pickle
import threading
import time
import traceback
from collections.abc import Callable
from contextlib import suppress
from typing import Any, cast

import ray.train
import ray.train.torch
from ray.exceptions import RayActorError, RayError
from ray.train.v2._internal.callbacks.datasets import DatasetsCallback
from ray.train.v2._internal.execution.callback import ControllerCallback

from gblend.config import ComputeConfig
from gblend.networks import distributed
from gblend.process.durations import Report
from gblend.process.termination import RunStoppedError
from gblend.runs.run_files import RAY_PREFIX
from gblend.storage.files import delete
from gblend.storage.outputs import find_unshared
from gblend.workers.group_relay import GroupRelay
from gblend.workers.loopback_group import torch_config
from gblend.workers.placement import resources_of
from gblend.workers.ray_storage import ray_storage
from gblend.workers.ray_worker import RayWorker, count_sharers
from gblend.workers.worker import Worker, WorkerProcess, WorkerTask, run_task, set_up_process
from gblend.workers.worker_log import Listener, Presence, TaskProgress, WorkerLog, error_reason, start_on_this_node

STOP_TIMEOUT_S = 30.0
"""Time that Ray Train has to end a group."""


class RayGroup:
    """The driver's handle of a group that works on one task after another."""

    def __init__(self, name: str, *, compute: ComputeConfig, listener: Listener, storage: str) -> None:
        """Make the handle.

        ``name``, for messages, is unique among the groups of the job, or empty if there is only one. Ray Train keeps
        its own state below ``storage``, a directory shared by the nodes, until the end.
        """
        self._name, self._compute, self._listener, self._storage = name, compute, listener, storage
        self._relay: Any = None
        self._fitting: threading.Thread | None = None
        self._trace = ""  # As text, because the error itself would keep Ray's controller alive.
        self._stopped = False

    def start(self) -> None:
        """Start the group, and wait until there is room for it."""
        # Every worker may wait for a task, in a thread of the actor, and so may this process.
        self._relay = start_on_this_node(GroupRelay, threads=self._compute.world_size + 4)
        self._fitting = threading.Thread(target=self._fit, args=(self._relay,), daemon=True)
        self._fitting.start()
        if self._stopped:  # Before there was a group to end.
            self.stop()
        end: Any = ray.get(self._relay.wait_for_workers.remote())
        if end is not None:
            raise RuntimeError(end)

    def run(self, task: WorkerTask, report: Report) -> Any:
        """Return the result of a task. Ray Train restarts the group if a worker is lost, and the task is repeated.

        If the group fails again after ``compute.restarts`` restarts, the next task starts a new one.
        """
        if self._fitting is None or not self._fitting.is_alive():
            self.start()
        with self._listener.expect(report) as number:
            # Within a list, the relay gets a reference, and only the workers read the task.
            result, end = ray.get(self._relay.run.remote([ray.put((task, number))]))
        if result is None:
            assert self._fitting is not None
            self._fitting.join(STOP_TIMEOUT_S)
            raise RuntimeError(end) from (RuntimeError(self._trace) if self._trace else None)
        return pickle.loads(result)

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
        self._listener.hear(Presence(worker=self._name, is_here=False))

    def _fit(self, relay: Any) -> None:
        """Run Ray Train until the group ends, and tell those who wait for it why."""
        end, self._trace = "its group has ended", ""
        try:
            fit_with_restarts(
                lambda restarts: self._fit_once(relay, restarts),
                restarts=self._compute.restarts,
                name=self._name,
                log=self._listener.log,
            )
        except Exception as error:  # Whatever it is, the other threads must not wait for ever.
            end, self._trace = error_reason(error), "".join(traceback.format_exception(error))
        with suppress(RayError):
            ray.get(relay.close.remote(end))

    def _fit_once(self, relay: Any, restarts: int) -> None:
        """Run Ray Train, which may restart the group this often."""
        compute, log = self._compute, self._listener.log
        filesystem, root = ray_storage(self._storage)
        directory = f"{RAY_PREFIX}{time.time_ns()}"  # New each time: it holds the state of Ray Train, not the progress.
        trainer = GroupTrainer(
            _work_on_tasks,
            train_loop_config={"name": self._name, "compute": compute, "relay": relay, "log": log},
            torch_config=torch_config(has_gpus=compute.gpus_per_worker > 0),
            scaling_config=ray.train.ScalingConfig(
                num_workers=compute.world_size
                if compute.min_workers is None
                else (compute.min_workers, compute.world_size),
                use_gpu=compute.gpus_per_worker > 0,
                resources_per_worker=resources_of(compute),
            ),
            run_config=ray.train.RunConfig(
                name=directory,
                storage_path=root,
                storage_filesystem=filesystem,
                failure_config=ray.train.FailureConfig(max_failures=restarts),
                callbacks=[
                    cast(Any, _SendController(relay)),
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
    if (problem := find_unshared(log.claims)) is not None:
        ray.get(relay.close.remote(problem))  # An exception would only make Ray Train start the group again.
    distributed.barrier()
    if is_first:
        log.put(Presence(worker=settings["name"], is_here=True))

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
        task, number = ray.get(sent[0])
        try:
            with log.forward():
                result = run_task(task, process)
        except RunStoppedError as error:
            distributed.barrier()  # The first worker writes last.
            ray.get(relay.close.remote(str(error)))
            return
        if is_first:
            ray.get(relay.finish.remote(pickle.dumps(result)))
        distributed.barrier()  # No worker asks for the next task before this one is marked as finished.


class GroupTrainer(ray.train.torch.TorchTrainer):
    """Ray's trainer without the process that would hand out datasets: the workers read the clips themselves."""

    def _create_default_callbacks(self) -> list[Any]:
        return [each for each in super()._create_default_callbacks() if not isinstance(each, DatasetsCallback)]


def fit_with_restarts(fit: Callable[[int], None], *, restarts: int, name: str, log: WorkerLog) -> None:
    """Run Ray Train, and run it again if it gives up because a worker was lost while the group started.

    ``fit`` starts a group and waits for it. Its argument is how often Ray Train may restart the group. Errors must not
    keep the frames of ``fit`` alive. They hold Ray's controller, and with it the remaining workers, which would take
    the room of the new ones.
    """
    for restarts_left in range(restarts, -1, -1):
        try:
            return fit(restarts_left)
        except ray.train.TrainingFailedError as error:
            failure = error.controller_failure if isinstance(error, ray.train.ControllerError) else None
            if not isinstance(failure, RayActorError) or restarts_left == 0:
                raise RuntimeError(error_reason(error)) from error.with_traceback(None)
            log.put(f"a worker failed: {error_reason(failure)}")
            log.put(Presence(worker=name, is_here=False))
    raise AssertionError("the last attempt returns or raises")


class _SendController(ControllerCallback):
    """Sends the handle of Ray Train's controller to the driver, which aborts it to stop a group."""

    def __init__(self, relay: Any) -> None:
        self.relay = relay

    def after_controller_start(self, train_run_context: Any) -> None:
        end: Any = ray.get(self.relay.set_controller.remote(ray.get_runtime_context().current_actor))
        if end is not None:
            raise RuntimeError(end)


class _ReportFailures(ray.train.UserCallback):
    """Reports why a group is restarted. Ray writes this to a log file only."""

    def __init__(self, log: WorkerLog, name: str) -> None:
        self.log, self.name = log, name

    def after_exception(self, run_context: Any, worker_exceptions: dict[int, Exception]) -> None:
        for rank, error in sorted(worker_exceptions.items()):
            group = f"{self.name}: " if self.name else ""
            self.log.put(f"{group}worker {rank} failed: {error_reason(error)}")
        self.log.put(Presence(worker=self.name, is_here=False))
