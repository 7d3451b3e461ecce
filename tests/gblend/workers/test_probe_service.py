"""The driver's side of ``spread`` probes without a cluster: results, failures and lines about the progress."""

import queue
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from threading import Event, Thread
from typing import Any, cast

import pytest
from ray.util.queue import Empty, Queue

from gblend.config import BlendConfig, ComputeConfig
from gblend.estimation.probes import ProbeTask
from gblend.process.durations import LINE_EVERY_S, Report, Timer
from gblend.training.loop import EpochRange
from gblend.workers.probe_service import ProbeClient, ProbeService, TrainProbe
from gblend.workers.run_queue import RunQueue
from gblend.workers.worker import WorkerTask
from tests.support.tiny import tiny_config

CONFIG = tiny_config(blend=BlendConfig(probes="spread"))
BRANCHES = ("rgb", "fused")
TASK = ProbeTask(
    run="run",
    branches=BRANCHES,
    config=CONFIG,
    seed=0,
    epoch_range=EpochRange(start_epoch=0, epochs=2),
    checkpoint={},
    workers=1,
)


class LocalQueue(Queue):
    """Ray's queue, in this process."""

    def __init__(self) -> None:
        self.items: queue.Queue[Any] = queue.Queue()

    def put(self, item: Any) -> None:
        self.items.put(item)

    def get(self, timeout: float = 0.0) -> Any:
        try:
            return self.items.get(timeout=0.02)
        except queue.Empty:
            raise Empty from None


class FakeWorker:
    """Returns the branch of a probe as its result."""

    error: Exception | None = None
    """Raised in place of a result."""

    def __init__(self, name: str, workers: int) -> None:
        self.name, self.workers, self.stopped = name, workers, Event()

    def start(self) -> None:
        """Start at once."""

    def run(self, task: WorkerTask, report: Report) -> Any:
        if self.error is not None:
            raise self.error
        return {"at": cast(TrainProbe, task).branch}

    def request_stop(self) -> None:
        """Save nothing."""

    def stop(self) -> None:
        self.stopped.set()


class BusyWorker(FakeWorker):
    """Works until it is stopped."""

    def run(self, task: WorkerTask, report: Report) -> Any:
        assert self.stopped.wait(30.0)
        raise RuntimeError("it was stopped")


def make_service() -> ProbeService:
    return ProbeService(
        data="",
        compute=ComputeConfig(cpus_per_worker=0.5),
        client=ProbeClient(requests=LocalQueue(), results=LocalQueue()),
        make_worker=FakeWorker,
    )


@pytest.fixture
def service(monkeypatch) -> Iterator[ProbeService]:
    """Serves requests on a cluster of 8 cores."""
    monkeypatch.setattr("gblend.workers.probe_service.cluster_nodes", lambda: [{"CPU": 8.0}])
    monkeypatch.setattr("gblend.workers.probe_service.ray.put", lambda task: task)
    service = make_service()
    thread = Thread(target=service.serve)
    thread.start()
    yield service
    service.stopped.set()
    thread.join()
    service.drop_probes(but="")


def poll_all(poll: Callable[[], Any]) -> dict[str, Any]:
    """Return the results of all branches."""
    results: dict[str, Any] = {}
    for _ in range(500):
        results |= poll()
        if results.keys() == set(BRANCHES):
            return results
    raise AssertionError(results)


def wait_until(condition: Callable[[], bool]) -> None:
    deadline_s = time.monotonic() + 30.0
    while not condition():
        assert time.monotonic() < deadline_s
        time.sleep(0.005)


def fail(*_arguments: Any, **_options: Any) -> Any:
    raise ConnectionError("the cluster does not respond")


def test_run_learns_that_its_probes_could_not_be_started_and_can_request_them_again(service, monkeypatch):
    """Without a response it would wait for ever."""
    with monkeypatch.context() as broken:
        broken.setattr("gblend.workers.probe_service.cluster_nodes", fail)
        message = "the probes of run from epoch 0 could not be started: the cluster does not"
        with pytest.raises(RuntimeError, match=message):
            poll_all(service.client(TASK))
    assert poll_all(service.client(TASK)) == {branch: {"at": branch} for branch in BRANCHES}


def test_restarted_run_ignores_errors_from_before_its_restart(service, monkeypatch):
    """All probes fail. The run restarts after the first error, and the other one may still be in the queue."""
    with monkeypatch.context() as broken:
        broken.setattr(FakeWorker, "error", RuntimeError("the cluster does not respond"))
        with pytest.raises(RuntimeError, match=r"the probe of \w+ of run from epoch 0 failed: the cluster"):
            poll_all(service.client(TASK))
        wait_until(lambda: None not in service.states.values())
    poll_all(service.client(TASK))


def test_restarted_run_gets_finished_results_again(service, monkeypatch):
    poll_all(service.client(TASK))
    monkeypatch.setattr(FakeWorker, "error", RuntimeError("the cluster does not respond"))
    poll_all(service.client(TASK))


def test_probes_of_an_earlier_task_end(service):
    """They may be for another number of workers, because the run has lost some."""
    busy: list[BusyWorker] = []

    def make_busy(name: str, workers: int) -> BusyWorker:
        busy.append(BusyWorker(name, workers))
        return busy[-1]

    service.make_worker = make_busy
    service.client(replace(TASK, workers=2))
    wait_until(lambda: len(busy) == len(BRANCHES))
    assert [worker.workers for worker in busy] == [2, 2]
    service.make_worker = FakeWorker
    poll_all(service.client(replace(TASK, workers=3)))
    assert all(worker.stopped.is_set() for worker in busy)


def test_progress_is_reported_now_and_then(lines):
    now_s = [0.0]
    service = make_service()
    service.timer = Timer(every_s=LINE_EVERY_S, clock=lambda: now_s[0])
    service.states = {(TASK.key, "rgb"): None, (TASK.key, "fused"): None}
    queue = RunQueue(TrainProbe(title=branch, probes=None, branch=branch, data="") for branch in BRANCHES)
    assert queue.take() == 0
    service.queues = {Thread(): (TASK.key, queue)}
    for _ in range(70):
        service.report_progress()
        now_s[0] += 1.0
    assert lines == ["probes on workers of their own: rgb training; fused waiting for machines"] * 2


@pytest.mark.parametrize(
    ("cpus", "message"),
    [
        (6.0, None),
        (2.0, "take turns: there is room for 1 groups of 2 workers beside the run's own"),
        (0.0, "wait for other machines: there is room for 0 groups of 2 workers beside the run's own"),
    ],
)
def test_lack_of_room_for_all_probes_is_reported_once(monkeypatch, cpus, message, lines):
    monkeypatch.setattr("gblend.workers.probe_service.cluster_nodes", lambda: [{"CPU": cpus}])
    task, service = replace(TASK, workers=2), make_service()
    service.report_wait(task, 2)
    service.report_wait(task, 2)
    assert lines == ([] if message is None else [f"2 probes of run {message}"])


@pytest.mark.parametrize("changes", [{"workers": 2}, {"config": replace(CONFIG, batch_size=7)}])
def test_probes_for_other_settings_or_another_number_of_workers_are_other_probes(changes):
    other = replace(TASK, **changes)
    assert other.name == TASK.name
    assert other.key != TASK.key
