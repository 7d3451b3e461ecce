"""Workers that Ray has given up, and that still reach the storage."""

import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import pytest
import ray

from gblend.config import ComputeConfig
from gblend.networks import distributed
from gblend.pipelines.ray_rows import attempt_row, count_attempts
from gblend.storage.files import write_bytes
from gblend.storage.outputs import claim_of, claim_output
from gblend.workers.group_relay import GroupRelay
from gblend.workers.ray_group import make_ray_worker
from gblend.workers.worker_log import listen_to_workers


def wait_for(file: Path) -> None:
    deadline_s = time.monotonic() + 300
    while not file.exists():
        assert time.monotonic() < deadline_s
        time.sleep(0.05)


def write_late(out: Path) -> None:
    (out / "begun").touch()
    wait_for(out / "result")
    try:
        write_bytes(f"{out}/result", b"stale")
    finally:
        (out / "tried").touch()


@dataclass(frozen=True, kw_only=True)
class Outlive:
    """A task whose first attempt is dead for Ray, and goes on in a copy of its process."""

    directory: str
    title: str = "outlive"

    def work(self, process) -> None:
        out = Path(self.directory)
        if distributed.rank() != 0:
            return
        if (out / "begun").exists():
            write_bytes(f"{out}/result", b"right")
            wait_for(out / "tried")
        elif os.fork():
            wait_for(out / "begun")
            os.kill(os.getpid(), signal.SIGKILL)
        else:
            try:
                os.setsid()
                os.closerange(3, 4096)
                write_late(out)
            finally:
                os._exit(0)


@pytest.mark.parametrize("workers", [1, pytest.param(2, marks=pytest.mark.release)])
def test_a_lost_worker_does_not_overwrite_the_run_of_its_successor(workers, tmp_path, ray_session):
    compute = ComputeConfig(workers=workers)
    with claim_output(str(tmp_path)), listen_to_workers(compute) as listener:
        worker = make_ray_worker("", compute=compute, listener=listener, storage=str(tmp_path))
        try:
            worker.run(Outlive(directory=str(tmp_path)), print)
        finally:
            worker.stop()
    assert (tmp_path / "result").read_bytes() == b"right"


@pytest.mark.parametrize(("row", "expected"), [("same", b"right"), ("other", b"stale")])
def test_an_attempt_at_a_row_ends_the_earlier_ones_at_that_row(row, expected, tmp_path, ray_session):
    def first(attempts, claim):
        with attempt_row(attempts, "same", claim=claim):
            write_late(tmp_path)

    with claim_output(str(tmp_path)):
        attempts, claim = count_attempts(), claim_of(str(tmp_path))
        running = ray.remote(first).remote(attempts, claim)
        wait_for(tmp_path / "begun")
        with attempt_row(attempts, row, claim=claim):
            write_bytes(f"{tmp_path}/result", b"right")
        ray.wait([running])
    assert (tmp_path / "result").read_bytes() == expected


def test_workers_that_ray_train_has_replaced_do_not_finish_the_next_attempt():
    relay = GroupRelay()
    with ThreadPoolExecutor(1) as driver:
        first, taken = driver.submit(relay.run, ["first"]), relay.take()
        relay.place("another placement group")
        assert first.result() == (None, None)
        second, current = driver.submit(relay.run, ["second"]), relay.take()
        relay.finish(taken, b"stale")
        relay.finish(current, b"right")
        assert second.result() == (b"right", None)


def test_the_calls_of_replaced_workers_return_without_a_task():
    """Each would keep a thread of the relay, which has only four more than the group has workers."""
    relay = GroupRelay()
    relay.place("first")
    with ThreadPoolExecutor(1) as pool:
        call = pool.submit(relay.take)
        relay.wait_for_workers()
        relay.place("second")
        try:
            assert call.result(timeout=30) is None
        finally:
            relay.close("the test has ended")
