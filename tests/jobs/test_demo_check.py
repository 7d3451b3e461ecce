"""`gblend demo --keypad` with `--gpus` or `--workers`, which checks the cluster on which it runs."""

import json
import os
import signal
import subprocess
import time

import fsspec
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from benchmarks.shared.processes import descendants
from gblend.jobs.cli import main
from tests.support.faulty_groups import command as faulty_command
from tests.support.paths import ROOT


@pytest.mark.parametrize(
    ("flags", "reason"),
    [
        ("--keypad --gpus 2 --workers 2", "--gpus 2 and --workers 2 cannot be checked together"),
        ("--keypad --gpus 16", "--gpus must be from 1 to 15, got 16"),
        ("--keypad --workers 16", "use --workers 15 or fewer"),
        ("--keypad --workers 0", "--workers must be from 1 to 15, got 0"),
        ("--keypad --gpus 0", "--gpus must be from 1 to 15, got 0"),
        ("--keypad --gpus 2 --seeds 3", "--seeds changes nothing with --keypad"),
        ("--ray --gpus 2", "--gpus changes nothing with --ray"),
        ("--gpus 2", "--gpus changes nothing without --keypad"),
    ],
)
def test_wrong_flags_are_refused_before_anything_is_written(flags, reason, tmp_path, capsys):
    assert main(["demo", "--out", str(tmp_path), *flags.split()]) == 1
    (line,) = capsys.readouterr().err.splitlines()
    assert reason in line
    assert [*tmp_path.iterdir()] == []


@pytest.mark.parametrize(("flag", "reason"), [("--workers", "which has room for 2"), ("--gpus", "needs 15 GPUs")])
def test_more_workers_than_the_cluster_has_are_refused_before_any_video(ray_session, flag, reason, tmp_path, capsys):
    assert main(["demo", "--keypad", "--out", str(tmp_path), flag, "15"]) == 1
    assert reason in capsys.readouterr().err
    assert [*tmp_path.iterdir()] == []


def start_small_check(fault, out, *, workers):
    """Start it on a private cluster."""
    line = [*faulty_command(fault), "demo", "--keypad", "--out", out, "--workers", str(workers)]
    return subprocess.Popen(line, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


@pytest.mark.release
@pytest.mark.timeout(1800)
def test_workers_that_exchange_no_gradients_fail_the_check(tmp_path):
    """Each of the three runs is tried three times, with a new group of workers."""
    check = start_small_check("without_exchange", tmp_path, workers=2)
    last = check.communicate()[0].splitlines()[-1]
    assert check.returncode == 1
    assert "workers 0 and 1 have different values of" in last
    assert "they do not exchange their gradients" in last
    assert not [*tmp_path.rglob("result.json")]


@pytest.mark.release
def test_a_first_all_reduce_that_hangs_is_reported_as_that(tmp_path):
    log = start_small_check("hanging_at_first", tmp_path, workers=2).communicate()[0]
    before, _, after = log.partition("warning: the workers have started, but their first all-reduce has not ended")
    assert "NCCL" in after.splitlines()[0]
    assert "epoch 1" not in before
    assert "the check has failed: the model of the frames alone has not learned" in after, "it has only 40 clips"


@pytest.mark.release
def test_the_check_stops_at_a_failed_trial_and_the_same_command_reaches_the_verdict(tmp_path):
    root = tmp_path / "keypad-workers-1"
    first = start_small_check("healthy", tmp_path, workers=1)
    while first.poll() is None and not (root / "search/search.json").exists():
        time.sleep(0.02)
    blocked = root / "search/trials/0001/run"
    blocked.parent.mkdir(parents=True)
    blocked.touch()
    assert "error: the check has failed: trial 1 has failed (" in first.communicate()[0]
    assert not (root / "predictions.parquet").exists()

    blocked.unlink()
    last = start_small_check("healthy", tmp_path, workers=1).communicate()[0].splitlines()[-1]
    assert last.startswith("error: the check has failed: the model of the frames alone has not learned")


def kill_driver_at(job_server, command, part):
    """Submit a command, and kill its driver when it logs a text. Return the log."""
    client = job_server.submit(*command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    logged = ""
    try:
        while part not in logged:
            line = client.stdout.readline()
            assert line, logged
            logged += line
    finally:
        for process in descendants(os.getpid()):
            if "gblend demo" in process.command and process.kind == "driver" and process.pid != client.pid:
                os.kill(process.pid, signal.SIGKILL)
        logged += client.communicate()[0]
    assert client.returncode != 0
    return logged


@pytest.mark.release
@pytest.mark.timeout(3000)
def test_the_check_passes_on_two_nodes_and_a_bucket_after_a_kill(job_server, s3_bucket):
    """It has the size and the limits that users get."""
    store = fsspec.filesystem("s3", use_listings_cache=False)
    root = f"{s3_bucket}/check/keypad-workers-2"
    command = f"-m gblend demo --keypad --out s3://{s3_bucket}/check --workers 2".split()
    first = kill_driver_at(job_server, command, "trial 0: online seed 0: epoch 3")
    assert "engine of preprocess: Ray Data" in first
    assert "engine of train: Ray Train with 2" in first
    comparison = {name: store.cat(name) for name in store.glob(f"{root}/comparison/runs/*/result.json")}
    assert len(comparison) == 3

    resumed = job_server.ended(*command)
    print(resumed.stdout)
    assert resumed.returncode == 0
    assert "engine of tune: Ray Tune, and Ray Train with 2" in resumed.stdout
    assert "engine of predict: Ray Data" in resumed.stdout
    assert "trial 0: online seed 0: epoch 1 " not in resumed.stdout
    assert {name: store.cat(name) for name in comparison} == comparison
    assert "The runs were trained by 2 workers on cpu" in resumed.stdout
    assert "The check has passed" in resumed.stdout
    assert "Nothing was checked now" not in resumed.stdout
    assert b"predicted 300 of 300 clips" in store.cat(f"{root}/job.log")
    online = json.loads(store.cat(f"{root}/search/trials/0000/run/result.json"))
    assert (online["method"], online["workers"]) == ("online", 2)
    # Guessing scores 0.1, and the audio leaves two candidates.
    assert min(head["metrics"]["accuracy"] for head in online["scores"]["val"].values()) > 0.3

    repeated = job_server.ended(*command, "--json")
    assert repeated.returncode == 0, repeated.stdout
    (result,) = [json.loads(line) for line in repeated.stdout.splitlines() if line.startswith("{")]
    assert not result["has_run"]
    rows = pq.read_table(f"{root}/predictions.parquet", filesystem=store).to_pylist()
    correct = sum(f"/test/{row['label']}/" in row["file"] for row in rows)
    assert (len(rows), correct) == (300, round(300 * result["accuracies"]["winner"]))

    for name in store.glob(f"{root}/predictions.parquet/part-*"):
        part = pq.read_table(name, filesystem=store)
        labels = pa.array([str((int(label) + 1) % 10) for label in part["label"].to_pylist()], part["label"].type)
        pq.write_table(
            part.set_column(part.column_names.index("label"), part.field("label"), labels), name, filesystem=store
        )
    failed = job_server.ended(*command)
    assert failed.returncode == 1
    assert "error: the stored check has failed: the written predictions are correct for" in failed.stdout
    assert "Nothing was checked now" in failed.stdout
