"""Training ``spread`` probes on workers of their own.

Worker 0 of a run sends requests to the driver (`ProbeClient`), which starts a worker for each probe (`ProbeService`).
So probes continue when the run's workers are lost: when the restarted run requests them again, the driver returns the
results that it has and waits for the others. The run's own workers train no ``spread`` probe: they would be busy when
a worker is lost, and with stale weights they train the run at the same time.
"""

import logging
import threading
import uuid
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import Any, cast

import ray
from ray.util.queue import Empty, Queue

from gblend.config import ComputeConfig
from gblend.config.data_basis import DataBasis
from gblend.data.run_data import load_run_data
from gblend.estimation.probes import PollProbes, ProbeTask, run_probe
from gblend.process.durations import LINE_EVERY_S, Timer
from gblend.training.train_state import State
from gblend.workers.placement import groups_beside, resources_of
from gblend.workers.resources import cluster_nodes
from gblend.workers.restarts import TaskError
from gblend.workers.run_queue import RunQueue, at_work
from gblend.workers.task_inputs import TaskInputs
from gblend.workers.worker import Worker, WorkerProcess
from gblend.workers.worker_log import Listener, error_reason, queue_on_this_node

logger = logging.getLogger(__name__)


POLL_S = 1.0
"""Seconds to wait for a message before other conditions are checked."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ProbeRequest:
    """A request to train the probes of a task."""

    task: ProbeTask
    token: str = field(default_factory=lambda: uuid.uuid4().hex)
    """Identifies the request, also among requests for the same probes."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ProbeResult:
    """The result of one probe."""

    token: str
    branch: str
    state: State = field(default_factory=dict)
    """Measured losses (`gblend.training.snapshots.snapshots_to_state`)."""
    error: str = ""
    """Why the probe failed for good; empty if it did not."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ProbeClient:
    """Submits probes to the driver. It is a `SubmitProbes` that can be sent to worker 0 of a run."""

    requests: Queue
    results: Queue
    """Queue of `ProbeResult`, some perhaps for workers that were lost."""

    def __call__(self, task: ProbeTask) -> PollProbes:
        """Request the probes of a task, and return a function that polls for their results."""
        request = ProbeRequest(task=task)
        self.requests.put(request)

        def poll() -> dict[str, State]:
            try:
                result: ProbeResult = self.results.get(timeout=POLL_S)
            except Empty:
                return {}
            if result.token != request.token:
                return {}  # The response is from before a restart of the run, and may be an error of that time.
            if result.error:
                raise RuntimeError(result.error)
            return {result.branch: result.state}

        return poll


@dataclass(frozen=True, kw_only=True, slots=True)
class TrainProbe:
    """The task to train one probe. It writes no files, and builds on no run."""

    title: str
    probes: Any
    """Ray reference to the `ProbeTask`, of which all workers read one copy."""
    branch: str
    data: str
    basis: DataBasis | None = None
    directory: str = ""
    needed: Mapping[str, str] = field(default_factory=dict)
    epochs: float = 1.0

    @property
    def inputs(self) -> TaskInputs:
        """What it reads."""
        return TaskInputs(data=self.data, config=cast(ProbeTask, ray.get(self.probes)).config)

    def work(self, process: WorkerProcess) -> State:
        """Train the probe, and return the measured losses."""
        task: ProbeTask = ray.get(self.probes)
        data = load_run_data(self.data, task.config, process.loader_settings, basis=self.basis)
        return run_probe(task, self.branch, data, device=process.device, compute=process.compute)


@contextmanager
def serve_probes(
    data: str, compute: ComputeConfig, *, listener: Listener, storage: str, basis: DataBasis | None = None
) -> Iterator[ProbeClient]:
    """Train the probes of runs that are trained one after another, and yield the client for them.

    ``storage`` is a directory shared by the nodes, for Ray Train. ``basis`` is that of the runs' plans.
    """
    from gblend.workers.ray_group import make_ray_worker  # Only here, because workers import this module, too.

    client = ProbeClient(requests=queue_on_this_node(), results=queue_on_this_node())

    def make_worker(name: str, workers: int) -> Worker:
        of_probe = replace(compute, workers=workers, min_workers=None, parallel_runs=None)
        return make_ray_worker(name, compute=of_probe, listener=listener, storage=storage)

    service = ProbeService(data=data, basis=basis, compute=compute, client=client, make_worker=make_worker)
    thread = threading.Thread(target=service.serve, daemon=True)
    thread.start()
    try:
        yield client
    finally:
        service.stopped.set()
        thread.join()
        service.drop_probes(but="")
        client.requests.shutdown()
        client.results.shutdown()


@dataclass(kw_only=True)
class ProbeService:
    """Serves the requests of a `ProbeClient`. The probes of a request are trained like runs: from a queue, by workers.

    There is a worker for each probe, of as many processes as the run has. Afterwards, its machines are free for others.
    """

    data: str
    basis: DataBasis | None = None
    compute: ComputeConfig
    client: ProbeClient
    make_worker: Callable[[str, int], Worker]
    """Makes a worker with a name and a number of processes."""
    stopped: threading.Event = field(default_factory=threading.Event)
    queues: dict[threading.Thread, tuple[str, RunQueue]] = field(default_factory=dict)
    """Key of the task and probes, by the thread that waits for them."""
    states: dict[tuple[str, str], State | None] = field(default_factory=dict)
    """Measured losses by key of the task and branch; None while the probe trains."""
    token: str = ""
    """Token of the newest request, which gets all results."""
    lock: threading.Lock = field(default_factory=threading.Lock)
    """Protects ``states``, ``token`` and the order of results."""
    reported_wait: bool = False
    """Whether a line has said that probes wait for machines."""
    timer: Timer = field(default_factory=lambda: Timer(every_s=LINE_EVERY_S))
    """Tells when the next line on the progress is due. Without probes, it starts again."""

    def serve(self) -> None:
        """Handle requests until the job ends."""
        while not self.stopped.is_set():
            self.report_progress()
            try:
                request = self.client.requests.get(timeout=POLL_S)
            except Empty:
                continue
            try:
                self.start(request)
            except Exception as error:  # The run waits for a response, so it must learn of any error.
                self.fail(request.task, f"the probes of {request.task.name} could not be started", error)

    def start(self, request: ProbeRequest) -> None:
        """Start the probes that are new, and send the results of finished ones again.

        The worker that received those results may have been lost.
        """
        task = request.task
        self.drop_probes(but=task.key)
        with self.lock:
            self.token = request.token
            new = [branch for branch in task.branches if (task.key, branch) not in self.states]
            for branch in task.branches:
                state = self.states.setdefault((task.key, branch), None)
                if state is not None:
                    self.client.results.put(ProbeResult(token=self.token, branch=branch, state=state))
        if not new:
            return
        self.report_wait(task, len(new))
        # One copy for all workers. The driver owns it, because the worker that sent the task may be lost.
        probes, name = ray.put(task), task.name
        queue = RunQueue(
            TrainProbe(
                title=f"the probe of {branch} of {name}", probes=probes, branch=branch, data=self.data, basis=self.basis
            )
            for branch in new
        )
        thread = threading.Thread(target=self.train, args=(task, new, queue), daemon=True)
        self.queues[thread] = task.key, queue
        thread.start()

    def drop_probes(self, *, but: str) -> None:
        """Forget all probes except those of the task with this key, and end their workers."""
        with self.lock:
            self.states = {key: state for key, state in self.states.items() if key[0] == but}
        for thread, (key, queue) in list(self.queues.items()):
            if key != but:
                queue.close()
                thread.join()
                del self.queues[thread]

    def train(self, task: ProbeTask, branches: Sequence[str], queue: RunQueue) -> None:
        """Train the probes of these branches, and send their results."""

        def finish(index: int, state: State) -> None:
            self.response(task, branches[index], state=state)

        def fail(index: int, reason: TaskError) -> None:
            self.response(task, branches[index], error=f"{queue.tasks[index].title} failed: {reason}")

        name = f"probes of {task.name}"
        workers = [self.make_worker(f"{name}, group {number}", task.workers) for number in range(len(branches))]
        try:
            with at_work(workers, queue, finish=finish, fail=fail):
                queue.wait()
        except Exception as error:  # The run waits for a response, so it must learn of any error.
            self.fail(task, f"the {name} failed", error)

    def fail(self, task: ProbeTask, what: str, error: Exception) -> None:
        """Tell the run that all unfinished probes of a task have failed."""
        for branch in task.branches:
            self.response(task, branch, error=f"{what}: {error_reason(error)}")

    def response(self, task: ProbeTask, branch: str, *, state: State | None = None, error: str = "") -> None:
        """Send the result of a probe that was not dropped. After an error, a new request starts the probe again."""
        with self.lock:
            if self.states.get((task.key, branch), {}) is not None:
                return
            if state is None:
                del self.states[(task.key, branch)]
            else:
                self.states[(task.key, branch)] = state
            self.client.results.put(ProbeResult(token=self.token, branch=branch, state=state or {}, error=error))

    def report_progress(self) -> None:
        """Report now and then which probes train. The run itself reports nothing while it waits for them."""
        with self.lock:
            unfinished = [branch for (_, branch), state in self.states.items() if state is None]
        if not unfinished:
            self.timer.restart()
        elif self.timer.is_due():
            current = {cast(TrainProbe, task).branch for _, queue in self.queues.values() for task in queue.current}
            training = ", ".join(branch for branch in unfinished if branch in current)
            waiting = ", ".join(branch for branch in unfinished if branch not in current)
            parts = [f"{training} training"] * bool(training) + [f"{waiting} waiting for machines"] * bool(waiting)
            logger.info(f"probes on workers of their own: {'; '.join(parts)}")

    def report_wait(self, task: ProbeTask, probes: int) -> None:
        """Report once if there is no room for all probes at the same time."""
        groups = groups_beside(cluster_nodes(), resources_of(self.compute), workers=task.workers)
        if groups < probes and not self.reported_wait:
            self.reported_wait = True
            wait = "take turns" if groups > 0 else "wait for other machines"
            logger.info(
                f"{probes} probes of {task.run} {wait}: there is room for {max(groups, 0)} groups of {task.workers} "
                "workers beside the run's own"
            )
