"""Why a task has failed, and whether a new worker continues it. All kinds of workers follow this one rule.

Preemption is normal, so only losses in a row count: a new checkpoint starts the count again. A run that is killed at
the same step every time, as for lack of memory, still ends.
"""

import logging
from collections.abc import Callable, Collection
from typing import Literal, TypeVar

from gblend.process.termination import is_stop_requested
from gblend.runs.checkpoints import saved_position
from gblend.schemas.run import STATE_DIRECTORY
from gblend.storage.store_errors import is_storage_fault

logger = logging.getLogger(__name__)

Value = TypeVar("Value")

FailureKind = Literal["lost", "storage", "error"]
"""The process was lost, a disk or an object store failed, or the task raised another exception."""

KIND_ATTRIBUTE = "gblend_failure_kind"
"""Attribute in which an exception takes its kind to the driver. Its causes are not pickled."""


class TaskError(RuntimeError):
    """A worker could not finish a task."""

    def __init__(self, reason: str, kind: FailureKind = "error") -> None:
        super().__init__(reason)
        self.kind: FailureKind = kind


def failure_kind(error: BaseException) -> FailureKind:
    """Return the kind of an exception of a task.

    >>> import errno
    >>> failure_kind(OSError(errno.EIO, "")), failure_kind(OSError(errno.ENOENT, "")), failure_kind(KeyError())
    ('storage', 'error', 'error')
    """
    if isinstance(error, TaskError):
        return error.kind
    if is_storage_fault(error):
        return "storage"
    return getattr(error, KIND_ATTRIBUTE, "error" if error.__cause__ is None else failure_kind(error.__cause__))


def with_restarts(
    attempt: Callable[[], Value],
    *,
    task: object = None,
    restarts: int,
    is_stopped: Callable[[], bool],
    kinds: Collection[FailureKind] = ("lost",),
) -> Value:
    """Repeat an attempt after a `TaskError` of these kinds, at most ``restarts`` times from the same checkpoint.

    The checkpoints are in the ``directory`` of the task, if it has one. Without a task, the attempt starts a worker.
    """
    directory, title = getattr(task, "directory", ""), getattr(task, "title", "the start of a worker")
    positions: list[str] = []
    while True:
        try:
            return attempt()
        except TaskError as error:
            if error.kind not in kinds or is_stopped() or is_stop_requested():
                raise
            positions.append(saved_position(f"{directory}/{STATE_DIRECTORY}") if directory else "")
            if positions.count(positions[-1]) > restarts:
                raise
            logger.info(f"{title}: {error}; it continues on a new worker")
