"""Submit four jobs to a cluster of two nodes with the installed Ray, and kill a node while it trains.

    python -m tests.support.submitted_chain [DIRECTORY [JOB ...]]

`make lower-bounds` and `make upper-bounds` call this. A directory keeps the results, so that a failed job can be
repeated alone.
"""

import json
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Sequence
from importlib.metadata import version
from pathlib import Path

import pyarrow.parquet as pq

import gblend as gb
from gblend.config.settings import to_flags
from tests.support.job_server import JobServer, plain_cluster_of_two
from tests.support.tone_videos import SETTINGS, write_videos

TINY = shlex.join(to_flags({name: value for name, value in SETTINGS.items() if name != "epochs"}))

EPOCHS = 60
"""Enough that the run is unfinished when its node is killed."""

JOBS = {
    "preprocess": "--manifest {0}/clips.parquet --videos {0}/videos --modalities rgb logmel --rgb.short-side-px 16",
    "train": f"small-cpu --data {{0}}/data {TINY} --method equal --epochs {EPOCHS} --workers 2",
    "tune": f"small-cpu --data {{0}}/data {TINY} --epochs 3 --num-samples 2 --final-seeds 1",
    "predict": "--run {0}/run {0}/videos/test --clips 1",
}

OUTPUTS = {"preprocess": "data", "train": "run", "tune": "search", "predict": "predictions.parquet"}

LIMIT_S = 1800
"""A job that takes longer hangs."""

AFTER_A_LOSS = """
import pathlib, sys, time, ray
from gblend.workers.session import connect
from gblend.workers.worker_log import start_on_this_node

class Relay:
    def ping(self):
        return 1

with connect():
    marker = pathlib.Path(sys.argv[1])
    marker.touch()
    while marker.exists():
        time.sleep(0.01)
    relays = [start_on_this_node(Relay, threads=1) for _ in range(8)]
    print("started:", sum(ray.get([relay.ping.remote() for relay in relays])))
"""


def wait_for_nodes(cluster: JobServer) -> None:
    """The job server responds before the nodes have started, and then waits only seconds for them."""
    headers = {"Authorization": f"Bearer {cluster.environment['RAY_AUTH_TOKEN']}"}
    request = urllib.request.Request(f"{cluster.address}/api/v0/nodes", headers=headers)
    for _ in range(300):
        with urllib.request.urlopen(request, timeout=60) as response:
            if response.read().count(b'"ALIVE"') == 2:
                return
        time.sleep(1)
    sys.exit("the two nodes do not start")


def run_job(cluster: JobServer, job: str, directory: Path) -> str:
    """Submit a job with a new output, and return its log. Exit if it fails."""
    out = directory / OUTPUTS[job]
    if out.is_dir():
        shutil.rmtree(out)
    out.unlink(missing_ok=True)
    command = ["gblend", job, *shlex.split(JOBS[job].format(shlex.quote(str(directory)))), "--out", str(out)]
    print(f"$ ray job submit -- {shlex.join(command)}", flush=True)
    log, deadline_s = directory / f"{job}.log", time.monotonic() + LIMIT_S
    with log.open("w") as file:
        client = cluster.submit("-m", *command, stdout=file, stderr=subprocess.STDOUT)
    must_lose_node = job == "train"
    while client.poll() is None and time.monotonic() < deadline_s:
        if must_lose_node and len(epochs_of(out)) > 2:
            cluster.replace_node()
            must_lose_node = False
        time.sleep(0.1)
    client.kill()
    print(logged := log.read_text(), flush=True)
    if client.wait():
        sys.exit(f"`gblend {job}` fails on a cluster of Ray {version('ray')}")
    return logged


def epochs_of(run: Path) -> list[str]:
    """Return the lines of a run's history so far."""
    history = run / "history.jsonl"
    return history.read_text().splitlines() if history.exists() else []


def check_result(job: str, out: Path, logged: str) -> None:
    if job == "preprocess":
        assert "Ray Data" in logged
        assert gb.Dataset(str(out)).splits == {"train": 12, "val": 4, "test": 4}
    elif job == "train":
        assert "it continues on a new worker" in logged, "the run has ended before its node was killed"
        assert [json.loads(line)["epoch"] for line in epochs_of(out)] == list(range(EPOCHS + 1))
        assert json.loads((out / "result.json").read_text())["workers"] == 2
    elif job == "tune":
        states = pq.ParquetFile(out / "trials.parquet").read()["state"].to_pylist()
        assert len(states) == 2
        assert set(states) <= {"finished", "stopped"}
        assert (out / "best.json").is_file()
    else:
        assert "Ray Data" in logged
        rows = pq.read_table(out).to_pylist()
        assert len(rows) == 4
        assert [row["label"] for row in rows] == [Path(row["file"]).parent.name for row in rows]


def start_relays_after_a_loss(cluster: JobServer, marker: Path) -> None:
    """A new group starts before Ray notices a lost node. If Ray 2.55 asked random nodes, one of eight would die."""
    wait_for_nodes(cluster)
    client = cluster.submit("-c", AFTER_A_LOSS, str(marker), stdout=subprocess.PIPE)
    while client.poll() is None and not marker.exists():
        time.sleep(0.1)
    cluster.replace_node()
    marker.unlink(missing_ok=True)
    logged, _ = client.communicate(timeout=LIMIT_S)
    assert "started: 8" in logged, logged


def run_jobs(directory: Path, jobs: Sequence[str]) -> None:
    """Write videos unless the directory has them, and run the jobs on one cluster."""
    if not (directory / "clips.parquet").exists():
        videos = write_videos(directory / "videos")
        manifest = ["manifest", "folder", "--videos", videos, "--out", directory / "clips.parquet"]
        subprocess.run([sys.executable, "-m", "gblend", *manifest], check=True)
    with plain_cluster_of_two() as cluster:
        wait_for_nodes(cluster)
        for job in jobs:
            check_result(job, directory / OUTPUTS[job], run_job(cluster, job, directory))
        start_relays_after_a_loss(cluster, directory / "connected")
    print(f"on a cluster of Ray {version('ray')}, these jobs work: {', '.join(jobs)}")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        run_jobs(Path(sys.argv[1] if sys.argv[1:] else scratch).resolve(), sys.argv[2:] or list(JOBS))
