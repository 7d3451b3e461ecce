"""Workers of one process on a cluster: Ray actors, on any node.

A group of Ray Train could do the same, but each has a controller and two other processes on the driver's node, with
670 MB together. A comparison trains dozens of runs at the same time. So this module, which every actor imports, imports
neither Ray Train nor Ray Data: they would take a fifth of the time of its start.
"""

from functools import partial
from typing import Any

import ray
from ray.exceptions import RayError

from gblend.config import ComputeConfig
from gblend.errors import InputError
from gblend.process.durations import Report
from gblend.process.node_check import Checked, send_later
from gblend.workers.attempt import Attempt, expect_worker, new_attempt
from gblend.workers.placement import count_fitting_workers, resources_of
from gblend.workers.resources import OPEN_SETS, this_node
from gblend.workers.restarts import with_restarts
from gblend.workers.worker import WorkerTask, process_here
from gblend.workers.worker_log import Listener, Presence, TaskProgress, WorkerLog, task_error


class RayWorker:
    """The driver's handle of an actor that works on one task after another."""

    def __init__(self, name: str, *, compute: ComputeConfig, listener: Listener) -> None:
        self._name, self._compute, self._listener = name, compute, listener
        self._actor: Any = None
        self._stopped = False

    def start(self) -> None:
        """Start the actor, and wait until a node has the resources for it.

        If the actor is lost meanwhile, restart it.
        """
        with_restarts(self._start, restarts=self._compute.restarts, is_stopped=lambda: self._stopped)

    def run(self, task: WorkerTask, report: Report) -> Any:
        """Return the result of a task.

        An actor that is lost, or in which a task has failed, is replaced.
        """
        attempt = partial(self._run, task, report)
        return with_restarts(attempt, task=task, restarts=self._compute.restarts, is_stopped=lambda: self._stopped)

    def _start(self) -> None:
        self._listener.request(self._name)
        named = type(WorkerActor.__name__, (Checked,), {"__module__": Checked.__module__})  # For Ray's dashboard.
        self._actor = (
            ray.remote(named)
            .options(
                num_cpus=self._compute.cpus_per_worker,
                num_gpus=self._compute.gpus_per_worker,
                accelerator_type=self._compute.accelerator_type,
            )
            .remote()
        )
        if self._stopped:  # Before there was an actor to end.
            self.stop()
        make = send_later(partial(WorkerActor, self._name, self._compute, self._listener.log))
        if (mismatch := self._get(self._actor.start.remote(expect_worker(self._compute), make))) is not None:
            raise InputError(mismatch)

    def _run(self, task: WorkerTask, report: Report) -> Any:
        if self._actor is None:
            self._start()
        actor: Any = self._actor
        with new_attempt(task, self._listener, report) as attempt:
            mismatch, result = self._get(actor.call.options(name=task.title).remote("run", attempt))
        if mismatch is not None:
            raise InputError(mismatch)
        return result

    def _get(self, call: Any) -> Any:
        try:
            return ray.get(call)
        except RayError as error:
            actor, self._actor = self._actor, None
            ray.kill(actor)
            self._listener.release(self._name)
            raise task_error(error) from error

    def request_stop(self) -> None:
        """Ask the actor to save its run and stop."""
        self._stopped = True
        self._listener.request_stop()

    def stop(self) -> None:
        """End the actor, even if it still waits for resources."""
        self._stopped, actor = True, self._actor
        if actor is not None:
            ray.kill(actor)
            self._listener.release(self._name)


class WorkerActor:
    """The state of the actor, created once its node has passed the check."""

    def __init__(self, name: str, compute: ComputeConfig, log: WorkerLog) -> None:
        self._log, self._task = log, 0
        self._process = process_here(
            compute,
            sharers=count_sharers(compute, here=1),
            report=lambda share, note: log.put(TaskProgress(task=self._task, share=share, note=note)),
        )
        log.watch_for_stop()
        log.put(Presence(worker=name, is_here=True))

    def run(self, attempt: Attempt) -> tuple[str | None, Any]:
        """Return how this node differs from the driver, or else the result of a task."""
        self._task, mismatch = attempt.number, attempt.prepare_node()
        return mismatch, None if mismatch else attempt.work(self._process, self._log)


def count_sharers(compute: ComputeConfig, *, here: int) -> int:
    """Return the number of processes that share this node's cache.

    ``here`` counts one worker's processes on the node.
    """
    if compute.ingest == "ray":
        return OPEN_SETS * max(1, int(this_node().get("CPU", 0.0)))  # Any CPU of the node may read any set of clips.
    # Workers of other runs or of probes may join on this node.
    return (
        here if compute.parallel_runs == 1 else max(here, count_fitting_workers([this_node()], resources_of(compute)))
    )
