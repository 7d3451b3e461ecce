"""A dry run goes through every phase of every method, and leaves the job's directory as it is."""

import json
import subprocess
import sys
import time
from dataclasses import replace
from functools import partial

import numpy as np
import pytest
from torch.optim.optimizer import register_optimizer_step_post_hook

import gblend as gb
from gblend.dry_run.task import DryRunTask
from gblend.jobs.cli import main
from gblend.methods.names import BUILT_IN
from tests.support.interrupted_runs import SAVED, stop_before
from tests.support.shards import gradient_clip, write_dataset
from tests.support.trained_runs import assert_same_parameters

HERE = gb.ComputeConfig(in_process=True)
CONFIG = gb.recipes.features().with_settings(
    {"epochs": 5, "min_epoch_steps": 0, "batch_size": 16, "model.tensor_width": 8, "blend.refit_epochs": 2}
)
ON_CLIPS = gb.recipes.small_cpu().with_settings({"batch_size": 4})
FAULTY = "tests.support.faulty_modules"


def write_data(out, clips):
    rng = np.random.default_rng(0)
    labels = np.arange(clips) % 3
    return gb.Dataset.from_arrays({name: rng.normal(4 * np.eye(3)[labels]) for name in "ab"}, labels, out=out).path


def write_clips(out):
    clips = {
        split: [gradient_clip(f"{split}{i}", seed=i, label=i % 3) for i in range(12)] for split in ("train", "val")
    }
    return write_dataset(out, clips)


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    return write_data(tmp_path_factory.mktemp("dry") / "data", 300)


def contents(directory):
    return {path: path.is_file() and path.read_bytes() for path in directory.rglob("*")}


@pytest.mark.release
def test_every_built_in_method_is_projected_without_a_score_or_a_file(data, tmp_path, lines):
    config = CONFIG.with_settings({"blend.fixed_weights": (0.2, 0.3, 0.5)})
    estimate = gb.compare(data, config, methods=[*BUILT_IN], out=tmp_path / "out", compute=HERE, dry_run=True)
    assert {row.method: row.runs for row in estimate.methods} == dict.fromkeys([*BUILT_IN, "uni:a", "uni:b"], 3)
    assert estimate.seconds >= sum(row.seconds for row in estimate.methods) - 1e-6 > 0
    assert "accuracy" not in " ".join([*lines, str(estimate)])
    assert contents(tmp_path) == {}


@pytest.mark.parametrize("clips", [300, 3000])
def test_the_steps_depend_neither_on_the_clips_nor_on_the_epochs(clips, tmp_path):
    steps = []
    data = write_data(tmp_path / "data", clips)
    with register_optimizer_step_post_hook(lambda *_: steps.append(1)):
        gb.fit(data, CONFIG, method=f"online(epochs={clips})", out=tmp_path / "run", compute=HERE, dry_run=True)
    assert len(steps) == 11 * (2 * 3 + 2 + 1)  # Twice three probes, two epochs, and the refit.


@pytest.mark.slow
def test_local_shards_need_no_done_file_as_in_training(tmp_path):
    data = write_clips(tmp_path / "data")
    assert not [*tmp_path.rglob("done.json")]
    assert gb.fit(data, ON_CLIPS, method="uni:logmel", out=tmp_path / "run", compute=HERE, dry_run=True).seconds > 0


def test_begun_work_counts_as_done_and_ends_with_the_same_bits(data, tmp_path):
    compare = partial(gb.compare, data, CONFIG, methods=["offline"], seeds=[0], compute=HERE)
    compare(out=tmp_path / "plain")
    compare(out=tmp_path / "out", methods=["uni:a", "uni:b", "naive"])
    stop_before(lambda: compare(out=tmp_path / "out"), f"epochs: {SAVED}", times=3)
    (tmp_path / "out/runs/naive-s0/state/000001").mkdir(parents=True)  # A real job would delete it.
    before = contents(tmp_path)
    estimate = compare(out=tmp_path / "out", dry_run=True)
    assert ([row.method for row in estimate.methods], estimate.finished_runs) == (["offline"], 4)
    assert contents(tmp_path) == before
    compare(out=tmp_path / "out")
    assert_same_parameters(tmp_path / "out/runs/offline-s0", tmp_path / "plain/runs/offline-s0")
    assert compare(out=tmp_path / "out", dry_run=True).seconds == 0


@pytest.mark.parametrize(
    ("encoder", "method", "error"),
    [
        ("FailsInEvalMode", "naive", "in measurement: KeyError: 'no cache'"),
        ("NanInEvalMode", "naive", "the loss of fused in eval mode is nan"),
        ("NanInTraining", "naive", "in training: the loss of fused is nan"),
        ("NanInTraining", "online", "in probes: the loss of a is nan"),
    ],
)
def test_a_failure_names_its_phase(data, tmp_path, encoder, method, error):
    config = CONFIG.with_settings({"model.encoders.other": {"a": f"{FAULTY}:{encoder}"}})
    with pytest.raises(gb.JobError, match=error):
        gb.fit(data, config, method=method, out=tmp_path / "run", compute=HERE, dry_run=True)
    assert contents(tmp_path) == {}


@pytest.mark.slow
def test_so_does_a_worker_that_is_killed(data, tmp_path):
    config = CONFIG.with_settings({"model.encoders.other": {"a": f"{FAULTY}:KilledInEvalMode"}})
    with pytest.raises(gb.JobError, match="equal: measurement"):
        gb.fit(data, config, out=tmp_path / "run", compute=gb.ComputeConfig(restarts=0), dry_run=True)


@pytest.mark.slow
def test_the_first_failure_ends_it(data, tmp_path, lines):
    methods = [f"{FAULTY}:LogsAndFails(epochs={epochs})" for epochs in (20, 30)]
    with pytest.raises(gb.JobError, match="no hooks"):
        gb.compare(
            data, CONFIG, methods=methods, out=tmp_path / "out", compute=gb.ComputeConfig(parallel_runs=1), dry_run=True
        )
    assert " ".join(lines).count("about to fail") == 1
    assert contents(tmp_path) == {}


@pytest.mark.slow
def test_the_command_removes_what_a_killed_one_left_and_prints_json(data, tmp_path, capsys, monkeypatch):
    monkeypatch.setenv("MLFLOW_TRACKING_URI", f"sqlite:///{tmp_path}/mlflow.db")
    command = f"train features --data {data} --out {tmp_path}/run --patience 2 --log mlflow --dry-run".split()
    with subprocess.Popen([sys.executable, "-m", "gblend", *command, "--in-process"]) as job:
        while job.poll() is None and not any(tmp_path.glob("*/*/*/config.json")):
            time.sleep(0.01)
        job.kill()
    assert (tmp_path / "run/.gblend-dry-run").is_dir()
    (tmp_path / "run/mine.txt").write_text("mine")
    assert main([*command, "--json"]) == 0
    printed = json.loads(capsys.readouterr().out)
    assert (printed["is_upper_bound"], printed["methods"][0]["method"]) == (True, "equal")
    assert [path.name for path in contents(tmp_path)] == ["run", "mine.txt"]


def test_so_does_the_real_job(data, tmp_path):
    (tmp_path / ".gblend-dry-run/equal-s0").mkdir(parents=True)
    gb.fit(data, CONFIG, method="uni:a(epochs=1)", out=tmp_path, compute=HERE)
    assert not [*tmp_path.glob(".*")]


def test_the_root_of_a_bucket_is_accepted(data, s3_bucket, s3_client):
    assert gb.fit(data, CONFIG, method="uni:a", out=f"s3://{s3_bucket}", compute=HERE, dry_run=True).seconds > 0
    assert "Contents" not in s3_client.list_objects_v2(Bucket=s3_bucket)


@pytest.mark.parametrize("job", [gb.fit, gb.compare])
@pytest.mark.parametrize("name", ["file", "file/run", "dangling"])
def test_it_refuses_an_out_as_the_real_job_does(data, tmp_path, job, name):
    (tmp_path / "file").touch()
    (tmp_path / "dangling").symlink_to("not-mounted/run")
    errors = set()
    for dry_run in (False, True):
        with pytest.raises(gb.InputError, match="cannot be written") as refusal:
            job(data, CONFIG, out=tmp_path / name, compute=HERE, dry_run=dry_run)
        errors.add(str(refusal.value))
    assert len(errors) == 1


def test_a_link_to_an_empty_directory_stays(data, tmp_path):
    (tmp_path / "storage").mkdir()
    (tmp_path / "run").symlink_to("storage")
    before = contents(tmp_path)
    gb.fit(data, CONFIG, method="uni:a", out=tmp_path / "run", compute=HERE, dry_run=True)
    assert contents(tmp_path) == before


@pytest.mark.parametrize(
    ("figures", "note"),
    [
        ({"all_reduce_fraction": 0.6}, "one node, or connect the nodes by RDMA"),
        ({"gpu_free_bytes": 10**9}, "nearly full"),
        ({}, None),
    ],
)
def test_notes_name_a_slow_network_and_a_gpu_that_is_full_of_more_than_tensors(
    data, tmp_path, monkeypatch, figures, note
):
    measure = DryRunTask._estimate
    usual = {"gpu_memory_bytes": 16 * 10**9, "gpu_capacity_bytes": 24 * 10**9, "gpu_free_bytes": 4 * 10**9}
    usual |= {"all_reduce_fraction": 0.4, "waiting_fraction": 0.0}
    monkeypatch.setattr(DryRunTask, "_estimate", lambda *arguments: replace(measure(*arguments), **usual | figures))
    estimate = gb.fit(data, CONFIG, method="uni:a", out=tmp_path, compute=HERE, dry_run=True)
    assert [note in each for each in estimate.notes[1:]] == [True] * bool(note)
    assert {"all-reduce", "saves", "free"} < set(str(estimate).splitlines()[1].split())


@pytest.mark.release
def test_two_workers_time_an_all_reduce(data, tmp_path, ray_session):
    (row,) = gb.fit(data, CONFIG, out=tmp_path, compute=gb.ComputeConfig(workers=2), dry_run=True).methods
    assert 0 < row.all_reduce_fraction < 1  # A step has two all-reduces.


@pytest.mark.release
def test_two_workers_must_end_with_the_same_parameters(data, tmp_path, ray_session):
    """The method that works trains first, because it is the longer one."""
    options = {"seeds": [0], "compute": gb.ComputeConfig(workers=2), "dry_run": True}
    with pytest.raises(gb.JobError, match=r"Unsynchronized: .*workers 0 and 1 have different values of encoders\.a"):
        gb.compare(data, CONFIG, methods=["online", f"{FAULTY}:Unsynchronized"], out=tmp_path / "out", **options)
    assert contents(tmp_path) == {}


@pytest.mark.release
def test_ray_data_may_read_the_clips(tmp_path, ray_session):
    options = {"method": "uni:logmel", "compute": gb.ComputeConfig(ingest="ray"), "dry_run": True}
    (row,) = gb.fit(write_clips(tmp_path / "data"), ON_CLIPS, out=tmp_path / "run", **options).methods
    assert 0 < row.waiting_fraction < 1


def test_a_dry_run_prints_no_scores(data, tmp_path, lines):
    gb.fit(data, CONFIG, out=tmp_path / "run", compute=HERE, dry_run=True)
    assert lines
    assert [line for line in lines if "accuracy" in line] == []
