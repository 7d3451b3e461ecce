"""The actor between the driver and a group of workers. It is apart, so that its process starts without PyTorch.

All workers of a group take their task here. A group that has lost a worker and starts again gets the same task again.
"""

import threading
from typing import Any


class GroupRelay:
    """Hands references to the tasks of the driver to all workers of a group. Each call runs in its own thread."""

    def __init__(self) -> None:
        self._task: list[Any] | None = None
        self._result: bytes | None = None
        self._controller: Any = None
        self._has_workers = False
        self._end: str | None = None
        self._changed = threading.Condition()

    def set_controller(self, controller: Any) -> str | None:
        """Keep the handle of Ray Train's controller, for the driver. If the group has ended already, return why."""
        with self._changed:
            if self._end is None:
                self._controller = controller
            return self._end

    def wait_for_workers(self) -> str | None:
        """Return None when the workers have started, or why there will be none."""
        with self._changed:
            self._changed.wait_for(lambda: self._has_workers or self._end is not None)
            return self._end

    def run(self, task: list[Any]) -> tuple[bytes | None, str | None]:
        """Return the result of a task, or why the group has ended without one."""
        with self._changed:
            self._task, self._result = task, None
            self._changed.notify_all()
            self._changed.wait_for(lambda: self._result is not None or self._end is not None)
            return self._result, self._end

    def take(self) -> list[Any] | None:
        """Return the task of the group to one of its workers, as soon as there is one. None: there are no more."""
        with self._changed:
            self._has_workers = True
            self._changed.notify_all()
            self._changed.wait_for(lambda: self._task is not None or self._end is not None)
            return None if self._end is not None else self._task

    def finish(self, result: bytes) -> None:
        """Take the result of the task from the first worker."""
        with self._changed:
            self._task, self._result = None, result
            self._changed.notify_all()

    def close(self, reason: str) -> Any:
        """Hand out no more tasks. Return the controller if it must be aborted, because the workers ask for none."""
        with self._changed:
            is_idle, controller = self._has_workers and self._task is None, self._controller
            self._end, self._controller = self._end or reason, None
            self._changed.notify_all()
            return None if is_idle else controller
