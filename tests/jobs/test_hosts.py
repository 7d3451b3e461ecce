"""Jobs on three hosts with their own addresses, names and disks, set up as Debian and Ubuntu are."""

import json
import shutil
import subprocess
import sys
import time

import pyarrow.parquet as pq
import pytest

import gblend as gb
from benchmarks.shared.hosts import find_obstacle, private_network
from benchmarks.shared.media import write_two_classes
from gblend.jobs.cli import main
from gblend.runs.finished_runs import read_run
from gblend.schemas import RgbSpec
from gblend.search.trial_files import load_trials
from tests.support import ray_worker
from tests.support.own_folders import LOSS, write_folders

pytestmark = [pytest.mark.timeout(1500), pytest.mark.release]

FEATURES = "--modalities rgb logmel --rgb.fps 8 --rgb.short-side-px 32"
MODEL = "demo --input.frames 2 --batch-size 8"


@pytest.fixture(scope="module")
def network(tmp_path_factory):
    """A head without CPUs, and two nodes with one each. What lies in a host's ``/tmp/site`` is installed there."""
    if obstacle := find_obstacle():
        pytest.skip(obstacle)
    nodes = []
    with private_network(tmp_path_factory.mktemp("hosts")) as network:
        write_two_classes(network.shared / "videos")
        gb.Manifest.from_folder(network.shared / "videos", out=network.shared / "clips.parquet")
        for name in ("head", "node1", "node2"):
            host = network.boot(name, PYTHONPATH="/tmp/site", PYTHONUNBUFFERED="1")
            (host.tmp / "site").mkdir()
            flags, log = network.ray_flags(host, cpus=int(name != "head")), host.tmp / "ray.log"
            line = [sys.executable, "-P", ray_worker.__file__, "start", "/tmp/program", "--block", *flags]
            nodes.append(host.start(*line, log=log))
            while "Ray runtime started" not in log.read_text():
                assert nodes[-1].poll() is None, log.read_text()
                time.sleep(0.2)
        yield network
    for node in nodes:
        node.wait()


def test_submitted_jobs_lead_from_videos_to_right_predictions(network):
    shared = network.shared

    def submit(command, *flags):
        status = network.submit(f"{sys.executable} -m gblend {command}", *flags, log=shared / "job.log").wait()
        assert status == 0, (shared / "job.log").read_text()

    for host in network.hosts:
        assert not subprocess.check_output(host.command("ip", "route", "show", "default"))
    preprocess = f"preprocess --manifest {shared}/clips.parquet --videos {shared}/videos --out {shared}/data {FEATURES}"
    assert main(preprocess.split()) == 0  # `predict` shows that Ray Data works between the hosts.
    search = "--space schedules --num-samples 2 --epochs 2 --final-seeds 1"
    submit(f"tune {MODEL} --data {shared}/data --out {shared}/search {search}")
    assert [trial.state in ("finished", "stopped") for trial in load_trials(f"{shared}/search")] == [True, True]
    for host in network.hosts:  # Equal copies on local disks, with other times.
        shutil.copytree(shared / "data", host.tmp / "copy", copy_function=shutil.copyfile)
    write_folders(shared / "project")
    online = f"--method online --workers 2 --epochs 8 --blend.first-epochs 4 --blend.next-epochs 4 {LOSS}"
    submit(f"train {MODEL} --data /tmp/copy --out {shared}/run {online}", f"--working-dir={shared}/project")
    assert read_run(f"{shared}/run").result.workers == 2
    submit(f"predict --run {shared}/run {shared}/videos/test {shared}/videos/val --out {shared}/predictions.parquet")
    rows = pq.read_table(shared / "predictions.parquet").to_pylist()
    assert sum(f"/{row['label']}/" in row["file"] for row in rows) >= 14  # Of 16.
    assert not list(shared.rglob(".gblend-job-*"))


DRIVER = """
import contextlib, io, json, os, sys
from gblend.jobs.cli import main
for line in sys.stdin:
    os.environ["RAY_ADDRESS"], *words = line.split()
    with contextlib.redirect_stdout(log := io.StringIO()), contextlib.redirect_stderr(log):
        status = main(words)
    print("ended", json.dumps([status, log.getvalue()]), flush=True)
"""
"""Runs one job after another, and so imports PyTorch once."""


@pytest.fixture(scope="module")
def error_of(network):
    """Returns the last line of a job that must fail before it has written shards or epochs."""
    head, shared = network.hosts[0], network.shared
    clips = gb.Manifest.load(shared / "clips.parquet", videos=shared / "videos")
    for name, side_px in (("current", 32), ("stale", 36)):
        gb.preprocess(clips, out=shared / name, modalities=["rgb", "logmel"], rgb=RgbSpec(fps=8, short_side_px=side_px))
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(head.command(sys.executable, "-c", DRIVER), env=head.environment, **pipes) as driver:

        def run(command, address=f"{head.address}:6379"):
            out = shared / f"failed-{time.time_ns()}{'.parquet' * command.startswith('predict')}"
            print(f"{address} {command} --out {out}", file=driver.stdin, flush=True)
            status, log = json.loads(next(line for line in driver.stdout if line.startswith("ended "))[6:])
            assert (status, "Traceback" in log) == (1, False), log
            assert not [*out.rglob("*.arrow"), *out.rglob("history.jsonl"), *out.rglob("end.json")]
            return log.splitlines()[-1]

        yield run
        driver.kill()


def test_a_group_does_not_train_on_a_stale_copy(network, error_of):
    for host, name in zip(network.hosts, ("current", "current", "stale"), strict=True):
        shutil.copytree(network.shared / name, host.tmp / "data")
    error = error_of(f"train {MODEL} --data /tmp/data --method equal --workers 2")
    assert "node2 (192.0.2.12) differs from the driver in the dataset /tmp/data" in error


def test_files_that_only_the_head_has_cost_no_trial_and_no_clip(network, error_of):
    for name in ("current", "videos"):
        shutil.copytree(network.shared / name, network.hosts[0].tmp / name)
    error = error_of(f"tune {MODEL} --data /tmp/current --space schedules --num-samples 2 --epochs 2")
    assert ") does not find the dataset /tmp/current, which the driver has" in error
    error = error_of(f"preprocess --manifest {network.shared}/clips.parquet --videos /tmp/videos {FEATURES}")
    assert ") does not find the media file /tmp/videos/" in error


def test_a_stale_video_is_not_predicted(network, error_of):
    run, config = network.shared / "small", gb.recipes.demo().with_settings({"epochs": 1, "input.frames": 2})
    gb.fit(network.shared / "current", config, method="uni:rgb", out=run, compute=gb.ComputeConfig(in_process=True))
    for host, video in zip(network.hosts, (network.shared / "videos").rglob("*.mp4"), strict=False):
        shutil.copy(video, host.tmp / "new.mp4")
    assert "differs from the driver in the media file /tmp/new.mp4" in error_of(f"predict --run {run} /tmp/new.mp4")


@pytest.fixture
def install(network):
    """Installs a module on both nodes during a test."""
    sites = [host.tmp / "site" for host in network.hosts[1:]]

    def write(name, text):
        for site in sites:
            (site / name).mkdir()
            (site / name / "__init__.py").write_text(text)

    yield write
    for folder in [folder for site in sites for folder in site.iterdir()]:
        shutil.rmtree(folder)


@pytest.mark.parametrize("engine", ["Ray Data", "actor", "Ray Train"])
def test_another_gblend_is_named_although_it_cannot_load_the_job(engine, network, error_of, install):
    install("gblend", "__version__ = '0.0.1'")
    train = f"train {MODEL} --data {network.shared}/current --method equal"
    preprocess = f"preprocess --manifest {network.shared}/clips.parquet --videos {network.shared}/videos {FEATURES}"
    error = error_of({"Ray Data": preprocess, "actor": train, "Ray Train": f"{train} --workers 2"}[engine])
    assert "in gblend: it has version 0.0.1" in error
    assert f"the driver version {gb.__version__}" in error


def test_a_group_that_cannot_start_on_the_users_interface_ends_the_job(network, error_of):
    """The second attempt needs the CPUs of the first."""
    shared = network.shared
    train = f"train {MODEL} --data {shared}/current --out {shared}/never --method equal --workers 2 --restarts 1"
    variables = '--runtime-env-json={"env_vars": {"GLOO_SOCKET_IFNAME": "mistyped0"}}'
    assert network.submit(f"{sys.executable} -m gblend {train}", variables, log=shared / "job.log").wait() == 1
    log = (shared / "job.log").read_text()
    assert any("training failed" in line and "mistyped0" in line for line in log.splitlines()), log


def test_what_ray_client_cannot_do_names_the_command_that_works(network, error_of):
    preprocess = f"preprocess --manifest {network.shared}/clips.parquet --videos {network.shared}/videos"
    for command in (preprocess, f"tune {MODEL} --data {network.shared}/current --space schedules --num-samples 2"):
        error = error_of(command, f"ray://{network.hosts[0].address}:10001")
        assert "ray job submit --address http://HEAD:8265 -- " in error
