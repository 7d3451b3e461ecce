"""Lets workers carry out tasks: runs, trials of a search, and probes.

A thread for each worker hands it one task after another (`at_work`), in the order of a `RunQueue`.

A task starts when those that it builds on are finished. Of several such tasks, the one with the longest work behind it
comes first: its own, and that of the tasks that wait for it. So all workers finish at about the same time.
"""

import logging
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from typing import Any, Protocol, runtime_checkable

from gblend.process.termination import grace_left_s, is_stop_requested
from gblend.storage.shared_memory import remove_unused_memory
from gblend.workers.restarts import TaskError, failure_kind
from gblend.workers.worker import Worker, WorkerTask

logger = logging.getLogger(__name__)


class TimeLimitError(Exception):
    """The time of a job is over before its tasks are finished. They can continue from their last checkpoints."""


@runtime_checkable
class QueuedTask(WorkerTask, Protocol):
    """A task with what decides when it starts."""

    @property
    def directory(self) -> str:
        """Directory that it writes, or an empty text. Tasks that write the same directory follow each other."""
        ...

    @property
    def needed(self) -> Mapping[str, str]:
        """Directories of the runs that it builds on, by branch."""
        ...

    @property
    def epochs(self) -> float:
        """Expected time, in model epochs (`gblend.runs.progress.network_epochs`)."""
        ...


class RunQueue:
    """Hands out tasks by their index. Its methods can be called from several threads."""

    def __init__(self, tasks: Iterable[QueuedTask] = ()) -> None:
        self.tasks: list[QueuedTask] = []
        self.failures: dict[int, str] = {}
        """Reasons of all tasks that failed or cannot start, by index."""
        self.first_error: Exception | None = None
        """Error of the task that failed first. Its cause has the traceback of the worker."""
        self._needs: list[set[int]] = []
        self._work: list[float] = []
        self._waiting: set[int] = set()
        self._current: set[int] = set()
        self._finished: set[int] = set()
        self._complete = self._closed = False
        self._error: Exception | None = None
        self._changed = threading.Condition()
        for task in tasks:
            self.add(task)

    def add(self, task: QueuedTask) -> None:
        """Add a task. Those that it builds on were added before, or have finished before there was a queue."""
        with self._changed:
            before = {task.directory, *task.needed.values()} - {""}
            self._needs.append({at for at, other in self._promising() if other.directory in before})
            self.tasks.append(task)
            self._work.append(0.0)
            self._extend_work(len(self.tasks) - 1, task.epochs)
            self._waiting.add(len(self.tasks) - 1)
            self._changed.notify_all()

    def writes(self, directory: str) -> bool:
        """Tell whether a task writes this directory, or has written it."""
        with self._changed:
            return any(task.directory == directory for _, task in self._promising())

    @property
    def current(self) -> list[QueuedTask]:
        """Tasks that workers have taken and not ended."""
        with self._changed:
            return [self.tasks[index] for index in self._current]

    def take(self) -> int | None:
        """Return the index of the next task, as soon as one can start. None: there are no more."""
        with self._changed:
            while not self._closed and (self._waiting or not self._complete):
                ready = [index for index in self._waiting if self._needs[index] <= self._finished]
                if ready:
                    index = max(ready, key=lambda index: (self._work[index], -index))
                    self._waiting.remove(index)
                    self._current.add(index)
                    return index
                self._changed.wait()
            return None

    def finish(self, index: int) -> None:
        """Mark a task as finished."""
        with self._changed:
            self._current.remove(index)
            self._finished.add(index)
            self._changed.notify_all()

    def fail(self, index: int, reason: str) -> list[int]:
        """Mark a task as failed. Return it and those that build on it, which will not start."""
        with self._changed:
            self._current.remove(index)
            self.failures[index] = reason
            lost = [index]
            while more := [other for other in sorted(self._waiting) if not self._needs[other].isdisjoint(lost)]:
                self._waiting -= set(more)
                lost += more
                self.failures |= {other: f"needs {self.tasks[index].title}" for other in more}
            self._changed.notify_all()
            return lost

    def complete(self) -> None:
        """Report that no more tasks will be added, so that workers without a task can end."""
        with self._changed:
            self._complete = True
            self._changed.notify_all()

    def wait(self, deadline_s: float | None = None) -> None:
        """Wait until every task of a complete queue has finished or failed, or raise the error that closed it.

        At ``deadline_s``, on the monotonic clock, it raises `TimeLimitError`.
        """
        self.complete()
        left_s = None if deadline_s is None else deadline_s - time.monotonic()
        with self._changed:
            if not self._changed.wait_for(lambda: self._closed or not (self._waiting or self._current), left_s):
                raise TimeLimitError
        self.check()

    def check(self) -> None:
        """Raise the error that closed the queue, if any."""
        if self._error is not None:
            raise self._error

    def close(self, error: Exception | None = None) -> bool:
        """Hand out no more tasks. Return False if the queue was closed before; then its error stays the first one."""
        with self._changed:
            if self._closed:
                return False
            self._closed, self._error = True, error
            self._changed.notify_all()
            return True

    def _promising(self) -> Iterable[tuple[int, QueuedTask]]:
        """Return all tasks that have not failed, with their indices."""
        return ((index, task) for index, task in enumerate(self.tasks) if index not in self.failures)

    def _extend_work(self, index: int, work: float) -> None:
        """Raise the epochs from the start of a task to the end of the longest chain of tasks that wait for it."""
        if work > self._work[index]:
            self._work[index] = work
            for needed in self._needs[index]:
                self._extend_work(needed, self.tasks[needed].epochs + work)


@contextmanager
def at_work(
    workers: Sequence[Worker],
    queue: RunQueue,
    *,
    finish: Callable[[int, Any], object],
    fail: Callable[[int, TaskError], object],
    report: Callable[[int, float, str], object] = lambda *_: None,
) -> Iterator[None]:
    """Let workers, which have not started yet, carry out the tasks of a queue during a ``with`` block, then stop them.

    The functions are called with the index of a task, in the thread of its worker: ``finish`` with its result, before
    those that build on it start; ``fail`` with the reason why it has failed, or will not start; ``report`` with its
    finished share and a description. If a worker cannot start, the error closes the queue. After SIGTERM, the workers
    get time to save their runs.
    """

    def serve(worker: Worker, is_idle: threading.Event) -> None:
        try:
            worker.start()
            while (index := queue.take()) is not None:
                try:
                    is_idle.clear()
                    result = worker.run(queue.tasks[index], partial(report, index))
                except RuntimeError as error:
                    if stopping.is_set() or is_stop_requested():
                        return
                    logger.debug(f"traceback of {queue.tasks[index].title}", exc_info=error)
                    queue.first_error = queue.first_error or error
                    for lost in queue.fail(index, str(error)):
                        reason = str(error) if lost == index else f"{queue.failures[lost]}, which failed: {error}"
                        fail(lost, TaskError(reason, failure_kind(error)))
                else:
                    finish(index, result)
                    queue.finish(index)
                finally:
                    is_idle.set()
            worker.stop()  # Others may need its machines.
        except Exception as error:  # No task can be blamed for it.
            queue.close(error)

    stopping, idle = threading.Event(), [threading.Event() for _ in workers]
    with ThreadPoolExecutor(len(workers)) as pool:
        for worker, is_idle in zip(workers, idle, strict=True):
            is_idle.set()
            pool.submit(serve, worker, is_idle)
        try:
            yield
        finally:  # Also after Ctrl-C.
            stopping.set()
            queue.close()
            if is_stop_requested():
                for worker in workers:
                    worker.request_stop()
                for is_idle in idle:
                    is_idle.wait(grace_left_s())
            for worker in workers:
                worker.stop()
            remove_unused_memory()
