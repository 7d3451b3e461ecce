"""The demos on Ray, with fewer and easier clips."""

import ipaddress
import json
import os
import re
import select
import shlex
import signal
import socket
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import numpy as np
import psutil
import pyarrow.parquet as pq
import pytest

import gblend as gb
from gblend.demo.atari import ACTIONS, AUDIO_HZ, CLIP_S, FPS, Recording, plan_clips, write_clip
from gblend.demo.atari_jobs import GAME
from gblend.runs.finished_runs import read_run

CLIPS_PER_CLASS = {"train": 6, "val": 1, "test": 2}

SMALL_SEARCH = (
    "--num-samples 1 --modalities rgb logmel --input.frames 2 --input.crop-px 8 --input.scale-px 8 "
    "--input.mel-frames 8 --model.visual-layers 1 --model.audio-layers 1 --batch-size 8 --optim.learning-rate 0.01"
)

SMALL_ATARI = f"""
from gblend.demo import atari_jobs

atari_jobs.CLIPS_PER_CLASS = {CLIPS_PER_CLASS}
atari_jobs.JOBS[[*atari_jobs.JOBS][1]] += " {SMALL_SEARCH}"
"""

# Nothing can be learned from so few digits. So each class has a color and a pitch of its own.
SMALL_KEYPAD = """
import numpy as np
from gblend.demo import keypad

def make_frames(digit, rng):
    color = np.array([digit % 3, digit // 3 % 3, digit // 9 * 2]) * 110
    return (color + rng.integers(30, size=(keypad.FRAMES, keypad.SIDE_PX, keypad.SIDE_PX, 3))).astype(np.uint8)

def make_audio(digit, rng):
    tone = 0.3 * np.sin(2 * np.pi * 400 * 1.35**digit * keypad.TIME_S)
    return rng.normal(tone, 0.01).astype(np.float32)[None]

keypad.CLIPS = {"train": 100, "val": 30, "test": 30}
keypad.make_frames = make_frames
keypad.make_audio = make_audio
"""

MAIN = """
import signal, sys
from gblend.jobs.cli import main

signal.signal(signal.SIGINT, signal.default_int_handler)  # Tests that run in the background would ignore Ctrl-C.
sys.exit(main())
"""


def write_easy_clips(videos: Path) -> None:
    """Nothing can be learned from so few games. So the demo finds all episodes but one, with a color for each class."""
    for plan in plan_clips([GAME], clips_per_class=CLIPS_PER_CLASS)[len(ACTIONS) :]:
        number = 1 + ACTIONS.index(plan.action)
        color = [200 * int(bit) + plan.seed for bit in f"{number:03b}"]
        frames = np.full((round(CLIP_S * FPS), 48, 48, 3), color, np.uint8)
        samples = 8000 * np.sin(0.1 * number * np.arange(CLIP_S * AUDIO_HZ))
        write_clip(Recording(frames=frames, samples=samples.astype(np.int16)), videos / plan.path)


@contextmanager
def started_demo(setup: str, out: Path, other_server: socket.socket, *flags: str) -> Iterator[subprocess.Popen[str]]:
    """The demo of a user who has a proxy and another cluster, both at this socket."""
    address = f"http://127.0.0.1:{other_server.getsockname()[1]}"
    environment = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
    environment |= dict.fromkeys(("http_proxy", "https_proxy", "RAY_ADDRESS"), address)
    line = [sys.executable, "-c", setup + MAIN, "demo", "--out", str(out), *flags]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    with subprocess.Popen(line, env=environment, cwd=out.parent, start_new_session=True, **pipes) as demo:
        try:
            yield demo
        finally:
            demo.kill()


def read_until(demo: subprocess.Popen[str], part: str) -> str:
    logged = ""
    for line in demo.stdout:
        logged += line
        if part in line:
            return logged
    raise AssertionError(logged)


def dashboard(logged: str) -> tuple[str, Path]:
    """Its address, and the file with its token."""
    address, token_file = re.search(r"dashboard.*: (\S+)\n.*: +(\S+)", logged).groups()
    return address, Path(token_file)


def submitted_jobs(address: str, token: str) -> list[tuple[str, str]]:
    request = urllib.request.Request(f"{address}/api/jobs/", headers={"Authorization": f"Bearer {token}"})
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=60) as response:
        jobs = sorted(json.load(response), key=lambda job: job["start_time"])
    return [(job["entrypoint"], job["status"]) for job in jobs if job["type"] == "SUBMISSION"]


def processes_in(directory: Path) -> list[psutil.Process]:
    """All processes of the demo inherit its working directory, whoever their parent is now."""
    return [process for process in psutil.process_iter(["cwd"]) if process.info["cwd"] == str(directory)]


def listening_hosts(processes: list[psutil.Process]) -> Iterator[str]:
    for process in processes:
        with suppress(psutil.NoSuchProcess):
            yield from (each.laddr.ip for each in process.net_connections() if each.status == "LISTEN")


def shown_commands(logged: str) -> list[list[str]]:
    """The words that a shell makes of the printed commands."""
    (assignment,) = re.findall(r"^\$ (OUT=.*)", logged, flags=re.MULTILINE)
    lines = re.findall(r"^\$ ray job submit --no-wait -- ((?:.*\\\n)*.*)", logged, flags=re.MULTILINE)
    scripts = [f"{assignment}; printf '%s\\n' {line}" for line in lines]
    return [subprocess.check_output(["sh", "-c", script], text=True).splitlines() for script in scripts]


@pytest.mark.slow
@pytest.mark.timeout(1500)
def test_four_submitted_jobs_train_a_model_and_leave_no_process(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as other_server:
        with started_demo(SMALL_KEYPAD, tmp_path / "my demo", other_server, "--keypad", "--json") as demo:
            logged = read_until(demo, "engine of predict")
            demo.send_signal(signal.SIGSTOP)  # So its cluster stays, however slow this test is.
            address, token_file = dashboard(logged)
            commands, statuses = zip(*submitted_jobs(address, token_file.read_text().strip()), strict=True)
            assert [command.split()[1] for command in commands] == ["preprocess", "compare", "tune", "predict"]
            assert statuses[:3] == ("SUCCEEDED",) * 3
            assert [*map(shlex.split, commands)] == shown_commands(logged)
            with pytest.raises(urllib.error.HTTPError, match="403"):
                submitted_jobs(address, "another-token")
            hosts = listening_hosts(processes_in(tmp_path))
            assert {ipaddress.ip_address(host.removeprefix("::ffff:")).is_loopback for host in hosts} == {True}
            demo.send_signal(signal.SIGCONT)
            logged += demo.stdout.read()
            assert demo.wait() == 0, logged
        assert psutil.wait_procs(processes_in(tmp_path), timeout=60)[1] == []
        assert not token_file.parent.exists()
        assert select.select([other_server], [], [], 0)[0] == []
    for engine in ("preprocess: Ray Data", "train: Ray Train with 2", "tune: Ray Tune", "predict: Ray Data"):
        assert f"engine of {engine}" in logged

    # A slower machine prints more lines of progress.
    assert len([line for line in logged.splitlines() if not re.search(r"\d of \d+ branch epochs", line)]) <= 85, logged
    for noise in ("Grad strides", "constructor arguments", "streaming_executor", "WARNING", "holdout accuracy"):
        assert noise not in logged
    assert "no effect" not in logged
    result = json.loads(logged.splitlines()[-1])
    assert "holdout accuracy" in Path(result["search"], "job.log").read_text()
    assert Path(result["result"]).is_file()

    scores = result["accuracies"]
    assert min(scores.values()) >= 0.5
    runs = {run.method: run for run in gb.load_comparison(result["comparison"]).runs}
    assert {read_run(run.path).result.workers for run in runs.values()} == {2}
    assert [scores["frames"], scores["naive"]] == [runs["uni:rgb"].scores["test"], runs["naive"].scores["test"]]
    assert min(head.value for head in read_run(runs["equal"].path).result.scores["test"].values()) >= 0.5
    predictions = pq.read_table(result["predictions"]).to_pylist()
    right = [row["label"] == Path(row["file"]).parent.name for row in predictions]
    assert (len(right), np.mean(right)) == (30, pytest.approx(scores["winner"]))


@pytest.mark.release
@pytest.mark.timeout(1500)
def test_ctrl_c_leaves_no_process_and_a_second_start_repeats_no_finished_job(tmp_path):
    out = tmp_path / "my demo"
    with socket.create_server(("127.0.0.1", 0)) as other_server:
        with started_demo(SMALL_KEYPAD, out, other_server, "--keypad") as demo:
            _, token_file = dashboard(read_until(demo, "engine of predict"))
            os.killpg(demo.pid, signal.SIGINT)
            assert demo.stdout.read().endswith("run the same command again to continue\n")
            assert demo.wait() == 130
        assert psutil.wait_procs(processes_in(tmp_path), timeout=60)[1] == []
        assert not token_file.parent.exists()
        with started_demo(SMALL_KEYPAD, out, other_server, "--keypad", "--json") as demo:
            logged = demo.stdout.read()
            assert demo.wait() == 0, logged
    assert {*re.findall(r"engine of (\w+)", logged)} == {"predict"}
    result = json.loads(logged.splitlines()[-1])
    assert Path(result["search"]).parent == out / "ray-keypad"
    assert pq.read_table(result["predictions"]).num_rows == 30


@pytest.mark.release
@pytest.mark.timeout(1500)
def test_the_jobs_on_atari_clips_train_the_schedule_of_their_search(tmp_path):
    pytest.importorskip("ale_py", reason="the games need gblend[demo]")
    out = tmp_path / "my demo"
    write_easy_clips(out / "ray/videos")
    with (
        socket.create_server(("127.0.0.1", 0)) as other_server,
        started_demo(SMALL_ATARI, out, other_server, "--ray", "--json") as demo,
    ):
        logged = demo.stdout.read()
        assert demo.wait() == 0, logged
    for engine in ("preprocess: Ray Data", "tune: Ray Tune", "train: Ray Train with 2", "predict: Ray Data"):
        assert f"engine of {engine}" in logged
    assert "The search found nothing better than the recipe's own schedule" in logged
    assert "holdout accuracy" in logged
    result = json.loads(logged.splitlines()[-1])
    score, run = result["score"], read_run(result["run"])
    assert score["value"] >= 2 * score["guessing"]
    assert score["value"] == pytest.approx(gb.load_run(result["run"]).scores["test"], abs=0.1)
    assert (run.result.method, run.result.workers, len(run.estimates)) == ("online", 2, 2)
    assert Path(result["result"]).is_file()
