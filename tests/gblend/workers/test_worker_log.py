"""What the driver prints of its workers and while it waits for them, and what it takes for a lost process."""

import threading

import pytest
from ray.exceptions import ActorDiedError, ActorUnavailableError, NodeDiedError, RayTaskError
from ray.train import ControllerError, WorkerGroupError
from ray.train.v2._internal.exceptions import WorkerHealthCheckFailedError

from gblend.process.durations import LINE_EVERY_S
from gblend.workers.worker_log import PROCESS_LOST, Listener, Presence, TaskProgress, WorkerLog, error_reason

ARRIVED, LOST = (Presence(worker="a", is_here=is_here) for is_here in (True, False))


class Clock:
    now_s = 0.0

    def __call__(self) -> float:
        return self.now_s


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def listener(lines, clock) -> Listener:
    log = WorkerLog.__new__(WorkerLog)  # No test here sends anything.
    listener = Listener(waits=lambda waiting, started: f"{waiting} waiting, {started} started", log=log, clock=clock)
    listener.request("a")
    return listener


def pass_time(listener: Listener, clock: Clock, intervals: float) -> None:
    for _ in range(round(intervals * LINE_EVERY_S / 0.5)):
        clock.now_s += 0.5
        listener.log_wait()


def test_lines_are_passed_on(listener, lines):
    listener.hear("epoch 1")
    assert lines == ["epoch 1"]


def test_progress_of_a_task_is_passed_on_until_it_has_ended(listener, lines):
    reports: list[tuple[float, str]] = []
    with listener.expect(lambda *report: reports.append(report)) as number:
        listener.hear(TaskProgress(task=number, share=0.5, note="epoch 1"))
    listener.hear(TaskProgress(task=number, share=1.0, note="too late"))
    assert (lines, reports) == ([], [(0.5, "epoch 1")])


def test_wait_for_workers_is_reported_now_and_then(listener, clock, lines):
    pass_time(listener, clock, 0.9)
    assert lines == []
    pass_time(listener, clock, 2.2)
    assert lines == ["1 waiting, 0 started"] * 3


def test_nothing_is_reported_while_workers_run_without_output(listener, clock, lines):
    listener.hear(ARRIVED)
    pass_time(listener, clock, 10)
    assert lines == []


def test_wait_is_reported_again_after_workers_are_lost(listener, clock, lines):
    listener.hear(ARRIVED)
    pass_time(listener, clock, 10)
    listener.hear("worker 1 failed: killed")
    listener.hear(LOST)
    pass_time(listener, clock, 1.5)
    assert lines == ["worker 1 failed: killed", "1 waiting, 0 started"]


def test_a_group_that_waits_beside_one_that_trains_is_reported_until_it_is_given_up(listener, clock, lines):
    listener.request("b")
    listener.hear(Presence(worker="b", is_here=True))
    pass_time(listener, clock, 1.5)
    assert lines.pop() == "1 waiting, 1 started"
    listener.release("a")
    listener.hear(LOST)  # Ray Train's report of its end comes later.
    pass_time(listener, clock, 10)
    assert lines == []


@pytest.mark.parametrize(
    ("error", "reason"),
    [
        (NodeDiedError("gone"), PROCESS_LOST),
        (WorkerHealthCheckFailedError("no prediction", ActorUnavailableError("RpcError", None)), PROCESS_LOST),
        (WorkerGroupError("", {0: ConnectionError("reset by peer"), 1: ActorDiedError()}), PROCESS_LOST),
        (RayTaskError("fit", "", ControllerError(ActorDiedError())).as_instanceof_cause(), PROCESS_LOST),
        (RuntimeError(PROCESS_LOST), PROCESS_LOST),
        (
            RayTaskError("work", "Traceback:\nBroken: full", ValueError(threading.Lock())),
            "Broken: full",
        ),
        (WorkerGroupError("worker 0:\nTraceback", {0: ValueError("no such\nclip")}), "ValueError: no such clip"),
    ],
)
def test_a_lost_process_is_told_from_an_error_of_the_program(error, reason):
    assert error_reason(error) == reason
