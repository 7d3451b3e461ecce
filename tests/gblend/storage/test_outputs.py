"""Claims of output directories, with real processes that hold them, start together, or are killed."""

import os
import signal
import subprocess
import sys
import threading
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from gblend.errors import InputError, JobError
from gblend.process.system import process_table_id
from gblend.storage import outputs
from gblend.storage.files import Store
from gblend.storage.outputs import (
    claim_output,
    find_claim,
    held_claims,
    require_no_live_comparison,
    require_writable_file,
)
from tests.support.paths import ROOT

JOB = """
import sys
from gblend.errors import InputError
from gblend.storage.outputs import claim_output
print("ready", flush=True)
sys.stdin.readline()
try:
    with claim_output(sys.argv[1]):
        print("works", flush=True)
        sys.stdin.readline()
except InputError:
    print("refused", flush=True)
"""

ELSEWHERE = ".gblend-job-0123456789ab-77-5-00000000"
"""The claim of a process on another machine."""


@pytest.fixture
def start_jobs():
    """Starts jobs that claim a directory at the same moment, and returns them with what each says."""

    def start(out, count: int = 1) -> tuple[list[subprocess.Popen], list[str]]:
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "bufsize": 1, "cwd": ROOT}
        jobs = [stack.enter_context(subprocess.Popen([sys.executable, "-c", JOB, out], **pipes)) for _ in range(count)]
        assert [job.stdout.readline() for job in jobs] == ["ready\n"] * count
        for job in jobs:
            job.stdin.write("\n")
        return jobs, [job.stdout.readline().strip() for job in jobs]

    with ExitStack() as stack:
        yield start


@pytest.fixture
def fast(monkeypatch):
    monkeypatch.setattr(outputs, "HEARTBEAT_S", 0.05)
    monkeypatch.setattr(outputs, "SILENT_S", 0.5)
    monkeypatch.setattr(outputs, "VISIBLE_S", 0.0)


def test_of_jobs_that_start_together_exactly_one_works(tmp_path, start_jobs):
    _, said = start_jobs(tmp_path / "out", 4)
    assert sorted(said) == ["refused", "refused", "refused", "works"]


@pytest.mark.parametrize("store", ["path", "link", pytest.param("s3", marks=pytest.mark.slow)])
def test_a_live_job_is_named_and_a_killed_one_blocks_nothing(tmp_path, start_jobs, store, request):
    out = mine = f"s3://{request.getfixturevalue('s3_bucket')}/out" if store == "s3" else str(tmp_path / "out")
    if store == "link":
        (tmp_path / "link").symlink_to(out)
        mine = str(tmp_path / "link")
    (job,), _ = start_jobs(out)
    with pytest.raises(InputError, match=rf"in use by another job \(process {job.pid} on "), claim_output(mine):
        pass
    job.kill()
    os.waitid(os.P_PID, job.pid, os.WEXITED | os.WNOWAIT)  # It stays a zombie, as under a parent that is busy.
    began_s = time.monotonic()
    with claim_output(mine):
        assert time.monotonic() - began_s < outputs.SILENT_S / 2
    assert Store(out).entries() == {}


def test_sigterm_ends_a_script_and_removes_its_claim(tmp_path, start_jobs):
    (job,), _ = start_jobs(tmp_path)
    job.terminate()
    job.stdin.close()  # If the signal comes just before the script's read, Python handles it only after that.
    assert (job.wait(), os.listdir(tmp_path)) == (143, [])


def test_a_process_that_has_got_the_id_of_a_killed_job_blocks_nothing(tmp_path):
    (tmp_path / f".gblend-job-{process_table_id()}-{os.getppid()}-1-00000000").write_text("0 here")
    with claim_output(str(tmp_path)):
        assert len(os.listdir(tmp_path)) == 1


def test_a_job_on_another_machine_counts_while_its_claim_changes(tmp_path, fast):
    done = threading.Event()

    def beat() -> None:
        while not done.wait(0.02):
            (tmp_path / ELSEWHERE).write_text(f"{time.time_ns()} node7")

    (tmp_path / ELSEWHERE).write_text(f"{time.time():.0f} node7")
    (thread := threading.Thread(target=beat)).start()
    try:
        with pytest.raises(InputError, match=r"another job \(process 77"), claim_output(str(tmp_path)):
            pass
    finally:
        done.set()
        thread.join()
    with claim_output(str(tmp_path)):
        pass
    assert os.listdir(tmp_path) == []


def test_an_old_claim_of_another_machine_costs_no_wait(tmp_path, caplog):
    (tmp_path / ELSEWHERE).write_text(f"{time.time() - 3600:.0f} node7")
    os.utime(tmp_path / ELSEWHERE, (time.time() - 3600,) * 2)
    with claim_output(str(tmp_path)):
        assert "waiting" not in caplog.text


ON_ANOTHER_MACHINE = """
import select, signal, socket, sys, time
from gblend.errors import JobError
from gblend.storage import outputs

signal.signal(signal.SIGINT, signal.SIG_IGN)  # As in the background of a script.
socket.gethostname, now = lambda: "node7", time.time
time.time = lambda: now() - float(sys.argv[2])
outputs.HEARTBEAT_S, outputs.SILENT_S = 0.05, float(sys.argv[3])
try:
    with outputs.claim_output(sys.argv[1]):
        print("works", flush=True)
        while not select.select([sys.stdin], [], [], 0.05)[0]:  # A signal just before a read would not end it.
            pass
except JobError as error:
    print(error)
"""


def start_on_another_machine(out: str, *, clock_behind_s: float = 0.0) -> subprocess.Popen:
    command = [sys.executable, "-c", ON_ANOTHER_MACHINE, out, str(clock_behind_s), str(outputs.SILENT_S)]
    job = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=ROOT)
    assert job.stdout.readline() == "works\n"
    return job


@pytest.mark.parametrize("store", ["path", pytest.param("s3", marks=pytest.mark.slow)])
def test_a_job_that_was_suspended_stops_when_another_has_taken_over(tmp_path, fast, store, request):
    out = f"s3://{request.getfixturevalue('s3_bucket')}/out" if store == "s3" else str(tmp_path)
    with start_on_another_machine(out) as job:
        job.send_signal(signal.SIGSTOP)
        try:
            with claim_output(out):
                job.send_signal(signal.SIGCONT)
                assert job.stdout.readline().startswith(f"this job has lost its claim of {out}: another job")
                assert len(Store(out).entries()) == 1
        finally:
            job.kill()


def test_a_job_whose_clock_is_behind_keeps_its_claim(tmp_path, monkeypatch):
    monkeypatch.setattr(outputs, "HEARTBEAT_S", 0.05)
    with start_on_another_machine(str(tmp_path), clock_behind_s=3600) as job:
        with (
            pytest.raises(InputError, match=r"in use by another job \(process \d+ on node7"),
            claim_output(str(tmp_path)),
        ):
            pass
        assert job.communicate("\n")[0] == ""


def test_work_that_ends_before_the_next_heartbeat_does_not_succeed_without_its_claim(tmp_path):
    with pytest.raises(JobError, match="has lost its claim"), claim_output(str(tmp_path)):
        os.unlink(*held_claims())


def test_a_claim_changes_while_its_job_works(tmp_path, fast):
    with claim_output(str(tmp_path)):
        (claim,) = tmp_path.iterdir()
        first, deadline_s = claim.read_text(), time.monotonic() + 30
        while claim.read_text() == first:
            assert time.monotonic() < deadline_s
            time.sleep(0.05)


def test_nested_calls_do_not_block_each_other_and_leave_only_results(tmp_path):
    out = tmp_path / "project" / "out"
    with claim_output(str(out)):
        with claim_output(str(out)), claim_output(f"{out}/data"), claim_output(f"{out}/unused"):
            (out / "data" / "result").touch()
        assert len(held_claims()) == 1
    assert sorted(str(path.relative_to(out)) for path in out.rglob("*")) == ["data", "data/result"]


def test_a_job_that_fails_before_it_writes_leaves_no_directory(tmp_path):
    with pytest.raises(KeyError), claim_output(f"{tmp_path}/a/b"):
        raise KeyError
    assert os.listdir(tmp_path) == []


@pytest.mark.parametrize(
    ("out", "message"),
    [
        ("file/out", "cannot be written .a file is in the place of a directory"),
        ("/proc/out", "cannot be written"),
        ("session/runtime_resources/working_dir_files/_ray_pkg_1/out", "Ray's temporary copy of the working directory"),
    ],
)
def test_an_output_that_would_be_lost_is_refused(tmp_path, out, message):
    (tmp_path / "file").touch()
    with pytest.raises(InputError, match=message), claim_output(str(tmp_path / out)):
        pass
    with pytest.raises(InputError, match=message):
        require_writable_file(str(tmp_path / out / "scores.json"))
    assert os.listdir(tmp_path) == ["file"]


def test_a_node_with_a_directory_of_its_own_at_the_same_path_is_found(tmp_path, fast):
    with claim_output(str(tmp_path)):
        (claim,) = held_claims()
        assert find_claim(claim) == claim
        (tmp_path / "own").mkdir()
        assert find_claim(str(tmp_path / "own" / Path(claim).name)) is None


def test_a_run_of_a_live_comparison_is_not_trained_by_another_job(tmp_path, start_jobs):
    start_jobs(tmp_path)
    require_no_live_comparison(f"{tmp_path}/runs/mine")
    with pytest.raises(InputError, match="is in use by another job"):
        require_no_live_comparison(f"{tmp_path}/runs/equal-s0")
