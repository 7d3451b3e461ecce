"""The actor between the driver and a group of workers. It is apart, so that its process starts without PyTorch.

All workers of a group take their task here. If Ray Train replaces them by itself, as after an announced preemption
or to resize an elastic group, the driver gives the new ones a new attempt.
"""

import threading
from typing import Any


class GroupRelay:
    """Hands references to the tasks of the driver to all workers of a group. Each call runs in its own thread."""

    def __init__(self) -> None:
        self._task: list[Any] | None = None
        self._result: bytes | None = None
        self._controller: Any = None
        self._placement_group: Any = None
        self._mismatch: str | None = None
        self._has_workers = False
        self._starts = 0
        self._end: str | None = None
        self._changed = threading.Condition()

    def set_controller(self, controller: Any) -> str | None:
        """Keep the handle of Ray Train's controller, for the driver. If the group has ended already, return why."""
        with self._changed:
            if self._end is None:
                self._controller = controller
            return self._end

    def place(self, placement_group: Any) -> None:
        """Keep the placement group of new workers, and end the attempt of the former ones."""
        with self._changed:
            self._placement_group = placement_group
            self._task = None
            self._has_workers = False
            self._starts += 1
            self._changed.notify_all()

    def placement_group(self) -> Any:
        """Return that of the last workers; None if there were none."""
        return self._placement_group

    def refuse(self, mismatch: str) -> None:
        """End the group, because one of its nodes differs from the driver."""
        with self._changed:
            self._mismatch, self._end = self._mismatch or mismatch, self._end or mismatch
            self._changed.notify_all()

    def mismatch(self) -> str | None:
        """Return the line that `refuse` got first."""
        return self._mismatch

    def wait_for_workers(self) -> str | None:
        """Return None when the workers have started, or why there will be none."""
        with self._changed:
            self._changed.wait_for(lambda: self._has_workers or self._end is not None)
            return self._end

    def run(self, task: list[Any]) -> tuple[bytes | None, str | None]:
        """Return the result of a task, or why the group has ended without one. Neither: it has new workers."""
        with self._changed:
            self._task, self._result = task, None
            self._changed.notify_all()
            self._changed.wait_for(lambda: self._task is None or self._end is not None)
            return self._result, self._end

    def take(self) -> list[Any] | None:
        """Return the task of the group to one of its workers, as soon as there is one. None: there are no more."""
        with self._changed:
            self._has_workers = True
            start = self._starts
            self._changed.notify_all()
            # Ray does not end the call of a dead worker. Unless it returns, the new workers take the last threads.
            self._changed.wait_for(lambda: self._task is not None or self._end is not None or self._starts != start)
            return self._task if self._end is None and self._starts == start else None

    def finish(self, task: list[Any], result: bytes) -> None:
        """Take the result of a task from the first worker, unless that has been replaced."""
        with self._changed:
            if task == self._task:
                self._task, self._result = None, result
                self._changed.notify_all()

    def close(self, reason: str) -> Any:
        """Hand out no more tasks. Return the controller if it must be aborted, because the workers ask for none."""
        with self._changed:
            is_idle, controller = self._has_workers and self._task is None, self._controller
            self._end, self._controller = self._end or reason, None
            self._changed.notify_all()
            return None if is_idle else controller
