"""Runs that train at the same time, in processes of this machine and on a Ray cluster, and what users see of them."""

import multiprocessing
import os
import pickle
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from benchmarks.shared.processes import descendants
from gblend.config import ComputeConfig
from gblend.data.run_data import load_run_data
from gblend.methods import RunSpec
from gblend.process.durations import periodic_log
from gblend.runs.plan import Plan, PlannedRun, make_plan
from gblend.runs.runner import Runner
from gblend.workers.restarts import TaskError
from gblend.workers.runs_report import RunsReport
from gblend.workers.train_runs import raise_failures, train_here, train_on_cluster, train_plans
from gblend.workers.worker import TrainRun
from tests.support.interrupted_runs import assert_same_run, killing
from tests.support.paths import ROOT
from tests.support.synthetic import result
from tests.support.tiny_search import CONFIG, write_data

METHODS = ("uni:rgb", "naive", "pretrain", "online", "ensemble")
SETTINGS = replace(CONFIG, epochs=4)
TWO = ComputeConfig(parallel_runs=2, restarts=1, checkpoint_every=1)


@pytest.fixture(scope="module")
def data(tmp_path_factory) -> str:
    return write_data(tmp_path_factory.mktemp("clips") / "data")


def plan_runs(data: str, out: Path, compute: ComputeConfig = TWO, methods: tuple[str, ...] = METHODS) -> Plan:
    return make_plan(data, SETTINGS, methods, [0], compute=compute, directory_of=lambda run: f"{out}/{run.name}")


@pytest.fixture(scope="module")
def alone(data, tmp_path_factory) -> Path:
    """Runs that were trained in this process, one after another."""
    out = tmp_path_factory.mktemp("alone")
    plan = plan_runs(data, out)
    runner = Runner(data=load_run_data(data, SETTINGS), config=SETTINGS, data_path=data)
    for run in plan.runs:
        runner.run(run.spec, run.directory, run.needed)
    return out


def test_more_runs_at_once_than_gpus_are_refused(data, tmp_path, monkeypatch):
    machine = {"CPU": 8.0, "GPU": 2.0, "memory": 1e12}
    monkeypatch.setattr("gblend.workers.train_runs.this_machine", lambda: machine)
    compute = ComputeConfig(gpus_per_worker=1.0, parallel_runs=3)
    with pytest.raises(ValueError, match=r"3 runs at the same time with 1 GPUs each need more than the 2 GPUs"):
        train_here([plan_runs(data, tmp_path)], compute, report=lambda *_: None)


def test_the_time_left_leaves_out_the_start_of_the_workers(data, tmp_path, monkeypatch):
    clock = SimpleNamespace(now_s=0.0)
    logged = []

    def train(*_, report, **__):
        for clock.now_s, share in ((0.0, 0.0), (600.0, 0.25), (660.0, 0.5)):
            report(share, "")

    def log(*what, say, **options):
        return periodic_log(*what, say=logged.append, clock=lambda: clock.now_s, **options)

    monkeypatch.setattr("gblend.workers.train_runs.train_here", train)
    monkeypatch.setattr("gblend.process.progress.periodic_log", log)
    train_plans([plan_runs(data, tmp_path, methods=("naive",))], ComputeConfig(), storage=str(tmp_path))
    assert logged[-1].endswith(", 2:00 left")  # With the start, it would be 11:00.


def assert_same_runs(out: Path, expected: Path) -> None:
    names = [path.name for path in sorted(expected.iterdir())]
    assert [path.name for path in sorted(out.iterdir())] == names
    for name in names:
        assert_same_run(out / name, expected / name)


def once_saved(out: Path, act: Callable[[], object]) -> threading.Thread:
    """Call a function in a thread as soon as a run in this directory has saved a checkpoint."""

    def watch() -> None:
        while not list(out.glob("*/state/*/whole.json")):
            time.sleep(0.005)
        act()

    thread = threading.Thread(target=watch, daemon=True)
    thread.start()
    return thread


@pytest.mark.slow
def test_runs_side_by_side_give_the_bits_of_runs_one_after_another(data, alone, tmp_path, lines):
    reports = []
    train_here([plan_runs(data, tmp_path)], TWO, report=lambda *report: reports.append(report))
    assert_same_runs(tmp_path, alone)
    finished = [line for line in lines if line.startswith("[")]
    assert [line.partition(" ")[0] for line in finished] == [
        f"[{n}/{len(finished)}]" for n in range(1, 1 + len(finished))
    ]
    assert reports[-1][0] == pytest.approx(1.0)
    assert any(" seed 0, " in note for _, note in reports), "two runs were under way at some time"


@pytest.mark.slow
def test_killed_workers_cost_no_bit(data, alone, tmp_path, lines):
    def kill() -> None:
        for process in multiprocessing.active_children():  # One of them may wait for the runs of the other.
            os.kill(process.pid, signal.SIGKILL)

    killer = once_saved(tmp_path, kill)
    train_here([plan_runs(data, tmp_path)], TWO, report=lambda *_: None)
    killer.join(1.0)
    assert any("its process was killed" in line and "it continues on a new worker" in line for line in lines), lines
    assert_same_runs(tmp_path, alone)


@pytest.mark.release
def test_a_killed_driver_takes_its_workers_along_and_the_same_command_continues(data, alone, tmp_path):
    code = (
        "import pickle, sys; from gblend.workers.train_runs import train_here;"
        "plan, compute = pickle.load(sys.stdin.buffer); train_here([plan], compute, report=print)"
    )
    with tempfile.TemporaryFile() as file:
        pickle.dump((plan_runs(data, tmp_path), TWO), file)
        file.seek(0)
        driver = subprocess.Popen([sys.executable, "-c", code], cwd=ROOT, stdin=file, stdout=subprocess.DEVNULL)
    workers: list[int] = []

    def kill() -> None:
        workers.extend(process.pid for process in descendants(driver.pid))
        driver.kill()

    once_saved(tmp_path, kill).join(300.0)
    assert driver.wait() == -signal.SIGKILL
    deadline = time.monotonic() + 10.0
    while any(Path(f"/proc/{pid}").exists() for pid in workers):
        assert time.monotonic() < deadline
        time.sleep(0.05)
    train_here([plan_runs(data, tmp_path)], TWO, report=lambda *_: None)
    assert_same_runs(tmp_path, alone)


@pytest.mark.slow
def test_a_failing_run_costs_itself_and_what_builds_on_it(data, alone, tmp_path, lines):
    plan = plan_runs(data, tmp_path)
    (tmp_path / "uni-rgb-s0").write_text("no directory")
    message = r"3 of 6 runs \(uni:rgb seed 0: .*; pretrain seed 0: needs uni:rgb seed 0; ensemble seed 0: needs uni:rgb"
    with pytest.raises(RuntimeError, match=message):
        train_here([plan], TWO, report=lambda *_: None)
    assert any(line.startswith("uni:rgb seed 0 failed: ") for line in lines)
    for name in ("naive-s0", "online-s0"):
        assert_same_run(tmp_path / name, alone / name)
    (tmp_path / "uni-rgb-s0").unlink()
    train_here([plan_runs(data, tmp_path)], TWO, report=lambda *_: None)
    assert_same_runs(tmp_path, alone)


@pytest.mark.slow
def test_what_the_machine_has_no_room_for_is_refused(data, tmp_path):
    compute = ComputeConfig(cpus_per_worker=1000.0)
    with pytest.raises(ValueError, match="1 workers of 1000 CPU each do not fit"):
        train_here([plan_runs(data, tmp_path, compute)], compute, report=print)


@pytest.mark.slow
def test_runs_of_one_worker_give_the_same_bits_on_a_cluster_after_a_kill(data, alone, tmp_path, ray_session, lines):
    compute = ComputeConfig(restarts=1, checkpoint_every=1)
    # Ray names the process of a busy actor after its task.
    with killing("ray::online seed 0", when=lambda: any(tmp_path.glob("online-s0/state/*/whole.json"))) as killed:
        train_on_cluster([plan_runs(data, tmp_path, compute)], compute, storage=str(tmp_path))
    assert killed
    assert any("its process was lost" in line and "it continues on a new worker" in line for line in lines), lines
    assert_same_runs(tmp_path, alone)


@pytest.mark.release
def test_runs_whose_clips_ray_data_reads_give_the_same_bits_as_without_ray(data, alone, tmp_path, ray_session, capsys):
    """One run reads a single modality, and the other one reads all clips, also for probes."""
    compute = ComputeConfig(ingest="ray")
    plan = plan_runs(data, tmp_path, compute, methods=("uni:rgb", "online"))
    train_on_cluster([plan], compute, storage=str(tmp_path))
    assert [path.name for path in sorted(tmp_path.iterdir())] == ["online-s0", "uni-rgb-s0"]
    for directory in tmp_path.iterdir():
        assert_same_run(directory, alone / directory.name)
    assert [line for line in capsys.readouterr().err.splitlines() if "INFO" in line] == []


EPOCHS = {"uni:rgb": 4.0, "naive": 12.0, "equal": 12.0}
"""Model epochs: `uni:rgb` trains one of three encoders."""

PLANNED = [
    PlannedRun(spec=RunSpec(method=method, seed=0), directory=method, branch_epochs=epochs, network_epochs=epochs)
    for method, epochs in EPOCHS.items()
]
RUNS = [TrainRun(plan=Plan(data="", config=SETTINGS, runs=tuple(PLANNED)), run=run) for run in PLANNED]


@pytest.fixture
def reports() -> list:
    return []


@pytest.fixture
def report(reports, lines) -> RunsReport:
    return RunsReport(runs=RUNS, report=lambda *report: reports.append(report))


def test_progress_counts_every_run_by_the_size_of_its_network(report, reports):
    report.update(0, 0.5, "uni:rgb seed 0: epoch 2")
    report.update(1, 0.25, "naive seed 0: epoch 3")
    report.finish(0, result("uni:rgb", 0, {"fused": 0.5}))
    assert reports == [
        (2 / 28, "uni:rgb seed 0: epoch 2"),
        (5 / 28, "uni:rgb seed 0, naive seed 0"),
        (7 / 28, "naive seed 0: epoch 3"),
    ]


def test_the_lines_count_finished_runs_and_say_why_a_run_has_failed(report, lines):
    report.fail(1, TaskError("out of memory"))
    report.finish(0, result("uni:rgb", 0, {"fused": 0.5}, seconds=30.0))
    assert lines[0] == "naive seed 0 failed: out of memory"
    assert lines[1].startswith("[1/3] uni:rgb seed 0: ")
    assert lines[1].endswith(", 30 s")


def test_one_error_names_all_runs_that_failed():
    raise_failures(RUNS, {})
    with pytest.raises(
        RuntimeError, match=r"^2 of 3 runs \(naive seed 0: lost; equal seed 0: needs naive seed 0\); the"
    ):
        raise_failures(RUNS, {1: "lost", 2: "needs naive seed 0"})
    with pytest.raises(RuntimeError, match=r"^lost$"):
        raise_failures(RUNS[:1], {0: "lost"})
