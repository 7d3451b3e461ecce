"""Output and progress that workers send to the driver, which shows them.

The output of C code goes to Ray's log files. The queue for output and progress stays on the driver's node, so that
losing another node loses no line. A line that cannot be sent is written to the worker's own log, because a message must
never end a run.
"""

import itertools
import logging
import pickle
import sys
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import ray
from ray.exceptions import RayError
from ray.util.queue import Empty, Queue
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from gblend.config import ComputeConfig
from gblend.process.durations import LINE_EVERY_S, Report, Timer
from gblend.process.termination import exit_after, is_stop_requested, request_stop
from gblend.workers.resources import this_node, wait_text
from gblend.workers.restarts import TaskError, failure_kind
from gblend.workers.task_expectations import KnownDatasets
from gblend.workers.worker import error_text
from gblend.workers.worker_output import Output, forward_output, log_levels

logger = logging.getLogger(__name__)


POLL_S = 0.5
"""Seconds that the driver waits for a line before it checks whether the workers have finished."""

STOP_POLL_S = 1.0
"""Seconds between two checks of a worker for a stop request."""
LOST_CLUSTER_S = 3.0
"""Time that a job gets to end in order after SIGTERM, if its cluster no longer responds."""

PROCESS_LOST = "its process was lost: killed, out of memory, or with its node"
"""Reason for a failure that the machine may have caused, and not the program."""


CAUSES = ("cause", "controller_failure", "health_check_failure", "_base_exc")
"""Attributes in which errors of Ray and of Ray Train keep the error that caused them."""


def root_cause(error: BaseException) -> BaseException:
    """Return the root cause of a Ray error.

    If several workers have failed, prefer the error of a lost worker.
    """
    failures = getattr(error, "worker_failures", None)  # Of a `ray.train.WorkerGroupError`.
    if failures:
        causes = [root_cause(failure) for failure in failures.values()]
        return next((cause for cause in causes if isinstance(cause, RayError)), causes[0])
    causes = (getattr(error, name, None) for name in CAUSES)
    cause = next((cause for cause in causes if isinstance(cause, BaseException)), None)
    return error if cause is None else root_cause(cause)


def error_reason(error: BaseException) -> str:
    """Return one line that says what went wrong.

    >>> import ray.train
    >>> lost = ray.exceptions.ActorDiedError()
    >>> error_reason(ray.train.WorkerGroupError("", {0: KeyError(), 1: lost}))
    'its process was lost: killed, out of memory, or with its node'
    >>> error_reason(ray.exceptions.RayTaskError("work", "", OSError("no such clip")))
    'no such clip'
    """
    cause = root_cause(error)
    if type(cause) is RayError:  # The error could not be pickled. Ray sends its traceback instead.
        return str(cause).strip().splitlines()[-1]
    if getattr(cause, "actor_init_failed", False):  # Ray has only the text of the exception.
        return f"its process could not start: {str(cause).strip().splitlines()[-1]}"
    return PROCESS_LOST if isinstance(cause, RayError) else error_text(cause)


def task_error(error: BaseException) -> TaskError:
    """Return an error of Ray as the failure of a task."""
    cause = root_cause(error)
    is_lost = isinstance(cause, RayError) and type(cause) is not RayError
    return TaskError(error_reason(error), "lost" if is_lost else failure_kind(cause))


class PickledQueue(Queue):
    """A queue whose process never unpickles the items. So it starts without importing their modules and PyTorch."""

    def put(self, item: Any, block: bool = True, timeout: float | None = None) -> None:
        """See `Queue`."""
        super().put(pickle.dumps(item), block, timeout)

    def get(self, block: bool = True, timeout: float | None = None) -> Any:
        """See `Queue`."""
        return pickle.loads(super().get(block, timeout))


def start_on_this_node(actor: type, *, threads: int) -> Any:
    """Start an actor that needs no CPU and lives as long as the node of this process, even if other nodes are lost."""
    return ray.remote(actor).options(max_concurrency=threads, **_on_this_node()).remote()


def queue_on_this_node() -> Queue:
    """Return a queue that lives as long as the node of this process."""
    return PickledQueue(actor_options=_on_this_node())


def _on_this_node() -> dict[str, Any]:
    """Return the options of such an actor.

    Ray 2.55 asks a random node to schedule an actor without resources, even one whose loss it has not noticed yet, and
    then declares the actor dead. With a byte of memory, it asks the owner's node.
    """
    here = NodeAffinitySchedulingStrategy(ray.get_runtime_context().get_node_id(), soft=False)
    return {"num_cpus": 0, "memory": 1 if this_node().get("memory") else None, "scheduling_strategy": here}


@dataclass(frozen=True, kw_only=True, slots=True)
class Presence:
    """Sent when a worker has started, and when Ray Train has ended its processes to start new ones."""

    worker: str
    is_here: bool


@dataclass(frozen=True, kw_only=True, slots=True)
class WorkerWarning:
    """A warning from outside a task, where the worker's log is not forwarded."""

    text: str


@dataclass(frozen=True, kw_only=True, slots=True)
class TaskProgress:
    """How far a task is."""

    task: int
    """Number of the task (`Listener.expect`)."""
    share: float
    note: str


@dataclass(frozen=True, kw_only=True, slots=True)
class WorkerLog:
    """The workers' end of the queue. It can be sent to them."""

    queue: Queue
    stop_name: str = field(default_factory=lambda: f"gblend-stop-{uuid.uuid4().hex}")
    """Name of an actor whose existence asks the workers to stop.
    A busy actor accepts no call, and the thread of a Ray Train worker receives no signal."""

    levels: dict[str, int] = field(default_factory=log_levels)
    """Levels of the driver's loggers."""

    def forward(self) -> AbstractContextManager[None]:
        """Send this process's output, warnings and log records to the driver during a ``with`` block."""
        return forward_output(self.put, self.levels)

    def watch_for_stop(self) -> None:
        """Pass on the driver's request to stop to the training in this process, from now on."""

        def watch() -> None:
            while not is_stop_requested():
                time.sleep(STOP_POLL_S)
                with suppress(ValueError):  # There is no such actor.
                    ray.get_actor(self.stop_name)
                    request_stop()

        threading.Thread(target=watch, daemon=True).start()

    def put(self, message: str | Output | Presence | TaskProgress | WorkerWarning) -> None:
        """Send a message. If the driver cannot be reached, write it to this worker's log."""
        try:
            self.queue.put(message)
        except RayError as error:
            print(f"{message} (not passed on: {error})", file=sys.__stderr__)  # Others lead to this method again.


@dataclass(kw_only=True)
class Listener:
    """The driver's end of the queue: passes on lines and progress, and reports a long wait for workers."""

    waits: Callable[[int, int], str]
    """Returns the line to log now and then, given the numbers of waiting and of started workers."""
    log: WorkerLog
    clock: Callable[[], float] = time.monotonic
    requested: set[str] = field(default_factory=set)
    """Workers that the driver has asked the cluster for, and still wants."""
    workers: set[str] = field(default_factory=set)
    """Workers that have started."""
    reports: dict[int, Report] = field(default_factory=dict)
    """Functions that are called with the progress of a task, by its number."""
    datasets: KnownDatasets = field(default_factory=dict)
    timer: Timer = field(init=False)
    """Tells when a wait for workers is worth a line."""
    _stop_request: Any = None

    def __post_init__(self) -> None:
        self.timer = Timer(every_s=LINE_EVERY_S, clock=self.clock)

    @contextmanager
    def expect(self, report: Report) -> Iterator[int]:
        """Yield a number for a task, and pass on its progress during a ``with`` block. Later messages are ignored."""
        number = next(_numbers)
        self.reports[number] = report
        try:
            yield number
        finally:
            del self.reports[number]

    def request_stop(self) -> None:
        """Ask all workers to save their runs and stop."""
        if self._stop_request is None:
            self._stop_request = ray.remote(_StopRequest).options(name=self.log.stop_name, num_cpus=0).remote()

    def request(self, worker: str) -> None:
        """Count a worker as waiting until it reports its `Presence`."""
        self.workers.discard(worker)
        self.requested.add(worker)

    def release(self, worker: str) -> None:
        """Forget a worker that has ended or was lost."""
        self.requested.discard(worker)
        self.workers.discard(worker)

    def hear(self, message: object) -> None:
        """Handle a message."""
        if isinstance(message, Presence):
            (self.workers.add if message.is_here else self.workers.discard)(message.worker)
        elif isinstance(message, TaskProgress):
            self.reports.get(message.task, lambda *_: None)(message.share, message.note)
        elif isinstance(message, Output):
            message.show()
        elif isinstance(message, WorkerWarning):
            logger.warning(message.text)
        else:
            logger.info(str(message))

    def log_wait(self) -> None:
        """Log that some workers wait for nodes, if a line is due. Ray waits for ever, and without a message."""
        waiting = self.requested - self.workers
        if not waiting:
            self.timer.restart()
        elif self.timer.is_due():
            logger.info(self.waits(len(waiting), len(self.requested & self.workers)))


class _StopRequest:
    """See `WorkerLog.stop_name`."""


_numbers = itertools.count()


@contextmanager
def listen_to_workers(compute: ComputeConfig) -> Iterator[Listener]:
    """Pass on the messages of workers during a ``with`` block."""
    listener = Listener(waits=partial(wait_text, compute), log=WorkerLog(queue=queue_on_this_node()))
    queue, done = listener.log.queue, threading.Event()

    def forward() -> None:
        while not done.is_set() or not queue.empty():
            try:
                with suppress(Empty):
                    listener.hear(queue.get(timeout=POLL_S))
                listener.log_wait()
            except RayError as error:
                if is_stop_requested():  # The signal has ended the cluster, too, so no worker will save.
                    exit_after(LOST_CLUSTER_S)
                else:
                    logger.info(
                        f"output of the workers is no longer shown; training continues ({type(error).__name__})"
                    )
                return

    thread = threading.Thread(target=forward, daemon=True)
    thread.start()
    try:
        yield listener
    finally:
        done.set()
        thread.join(timeout=10.0)
        queue.shutdown()
