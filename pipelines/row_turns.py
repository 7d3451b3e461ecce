"""The actor that keeps the first step of a Ray dataset from getting far ahead of the last one.

Ray Data does that itself only while the later step has a running actor. While that waits for a GPU, or restarts, the
first step would put its whole output into the object store. This module is apart from those that need Ray Data, because
every row waits for the actor's start.
"""

import asyncio
import math

import ray

ROWS_AHEAD = {"CPU": 2, "GPU": 8}
"""Unfinished rows for each CPU and each GPU of the cluster: those at work, and as many that wait for the next step."""


class Turns:
    """Lets the rows begin in their order. Ray frees the CPU of a task while it waits for its turn."""

    def __init__(self) -> None:
        # After a restart the count is unknown, and only a row that finishes makes the driver tell it again.
        self._finished = math.inf if ray.get_runtime_context().was_current_actor_reconstructed else 0
        self._changed = asyncio.Condition()

    async def wait(self, position: int) -> None:
        """Return when the row at this position may begin."""
        resources = ray.cluster_resources()
        ahead = max(1, sum(rows * resources.get(name, 0) for name, rows in ROWS_AHEAD.items()))
        async with self._changed:
            await self._changed.wait_for(lambda: position < self._finished + ahead)

    async def set_finished(self, count: int) -> None:
        """Note how many rows have passed the last step."""
        async with self._changed:
            self._finished = count if self._finished == math.inf else max(count, self._finished)
            self._changed.notify_all()
