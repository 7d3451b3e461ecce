"""When a new worker continues a task."""

import errno
import pickle
from types import SimpleNamespace

import pytest
import ray.train
from ray.exceptions import ActorDiedError, RayTaskError

from gblend.config import ComputeConfig
from gblend.data.shared_loader import Failure
from gblend.errors import StoreError
from gblend.runs.checkpoints import CheckpointManager
from gblend.workers.restarts import TaskError, with_restarts
from gblend.workers.run_queue import RunQueue, TimeLimitError
from gblend.workers.worker import WorkerProcess, run_task
from gblend.workers.worker_log import task_error


@pytest.mark.parametrize(
    ("saved_steps", "kind", "restarts", "attempts"),
    [
        ([1, 2, 3, 4, 5, 5], "lost", 1, 6),
        ([1, 1, 2, 2, 2, 3], "lost", 2, 5),
        ([None] * 4, "lost", 2, 3),
        ([1, 2], "lost", 0, 1),
        ([1, 2], "error", 2, 1),
    ],
)
@pytest.mark.guarantee("chain")
def test_only_losses_without_progress_end_a_task(tmp_path, saved_steps, kind, restarts, attempts):
    checkpoints, left = CheckpointManager(directory=f"{tmp_path}/state", settings={}), list(saved_steps)

    def attempt():
        if step := left.pop(0):
            checkpoints.write({}, at=f"step {step}")
        raise TaskError("gone", kind)

    with pytest.raises(TaskError):
        with_restarts(attempt, task=SimpleNamespace(directory=tmp_path), restarts=restarts, is_stopped=lambda: False)
    assert len(saved_steps) - len(left) == attempts


@pytest.mark.parametrize(
    ("error", "kind"),
    [
        (StoreError("any words"), "storage"),
        (OSError(errno.ENOSPC, "any words"), "storage"),
        (Failure.of(StoreError("in a loader process")).as_error(), "storage"),
        (OSError(errno.ENOMEM, "any words"), "error"),
        (FileNotFoundError(errno.ENOENT, "any words"), "error"),
        (ValueError("[Errno 5] s3://b cannot be used: its process was lost"), "error"),
    ],
)
def test_the_kind_of_a_failure_reaches_the_driver_whatever_its_message(error, kind):
    def work(process):
        raise error

    with pytest.raises(type(error)):
        run_task(SimpleNamespace(title="task", work=work), WorkerProcess.alone(ComputeConfig(), sharers=1))
    assert task_error(RayTaskError("run", "", pickle.loads(pickle.dumps(error)))).kind == kind


def test_a_group_has_lost_a_worker_also_at_its_start_and_if_others_raise_errors():
    assert task_error(ray.train.ControllerError(ActorDiedError())).kind == "lost"
    assert task_error(ray.train.WorkerGroupError("", {0: KeyError(), 1: ActorDiedError()})).kind == "lost"


def test_a_deadline_ends_the_wait_only_for_unfinished_tasks():
    queue = RunQueue([SimpleNamespace(title="task", work=print, directory="", needed={}, epochs=1.0)])
    with pytest.raises(TimeLimitError):
        queue.wait(deadline_s=0.0)
    queue.finish(queue.take())
    queue.wait(deadline_s=0.0)
