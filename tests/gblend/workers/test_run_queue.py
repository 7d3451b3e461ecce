"""Which run comes next, for workers that take runs at the same time."""

import threading
from dataclasses import dataclass, field

import pytest

from gblend.workers.run_queue import RunQueue


@dataclass(frozen=True, kw_only=True)
class FinishedRun:
    """A task of 10 epochs."""

    title: str
    directory: str
    needed: dict[str, str] = field(default_factory=dict)
    epochs: float = 10.0

    def work(self, process) -> None:
        """Do nothing."""


def run(name: str, *needed: str, **values) -> FinishedRun:
    return FinishedRun(**{"title": name, "directory": name, "needed": {other: other for other in needed}, **values})


def test_the_longest_chain_starts_first():
    queue = RunQueue([run("naive"), run("uni", epochs=5.0), run("pretrain", "uni", epochs=8.0)])
    assert [queue.take(), queue.take()] == [1, 0]


def test_a_run_waits_for_those_that_it_builds_on():
    queue, taken = RunQueue([run("uni"), run("pretrain", "uni")]), []
    assert queue.take() == 0
    waiting = threading.Thread(target=lambda: taken.append(queue.take()))
    waiting.start()
    waiting.join(0.05)
    assert taken == []
    queue.finish(0)
    waiting.join(5.0)
    assert taken == [1]


def test_runs_in_one_directory_do_not_overlap():
    queue = RunQueue([run("equal"), run("equal"), run("naive", epochs=1.0)])
    assert [queue.take(), queue.take()] == [0, 2]
    queue.finish(0)
    assert queue.take() == 1


def test_a_failed_run_costs_itself_and_the_runs_that_build_on_it():
    queue = RunQueue([run("uni"), run("pretrain", "uni"), run("online", "pretrain"), run("naive", epochs=1.0)])
    assert queue.take() == 0
    assert queue.fail(0, "out of memory") == [0, 1, 2]
    assert queue.take() == 3
    queue.finish(3)
    queue.wait()
    assert queue.failures == {0: "out of memory", 1: "needs uni", 2: "needs uni"}
    queue.add(run("uni"))
    queue.add(run("pretrain", "uni"))
    assert queue.take() == 4, "a later run can build on another attempt"


def test_a_closed_queue_hands_out_nothing_and_passes_on_the_error_that_closed_it():
    queue, taken = RunQueue([run("naive")]), []
    waiting = threading.Thread(target=lambda: taken.extend([queue.take(), queue.take()]))
    waiting.start()
    assert queue.close(ValueError("no room"))
    assert not queue.close()
    waiting.join(5.0)
    assert taken[-1] is None
    with pytest.raises(ValueError, match="no room"):
        queue.wait()


@pytest.mark.parametrize("workers", [1, 2, 3])
def test_every_run_is_taken_once_whatever_the_number_of_workers(workers):
    queue, taken = RunQueue([run(str(at), *([str(at - 3)] if at >= 3 else [])) for at in range(12)]), []

    def serve() -> None:
        while (index := queue.take()) is not None:
            taken.append(index)
            queue.finish(index)

    threads = [threading.Thread(target=serve) for _ in range(workers)]
    for thread in threads:
        thread.start()
    queue.wait()
    for thread in threads:
        thread.join(5.0)
    assert sorted(taken) == list(range(12))
    assert all(taken.index(index - 3) < taken.index(index) for index in range(3, 12))
