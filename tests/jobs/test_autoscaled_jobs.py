"""Under Ray's autoscaler, a job gets the machines that it can use, and no others."""

import json
import subprocess
from collections import Counter

import pytest

import gblend as gb
from benchmarks.shared.job import make_manifest
from gblend.demo.check_jobs import CheckSize
from gblend.inference.parquet.directory import read_parts
from tests.jobs.test_tune_result import FEATURES, LABELS
from tests.support import counted_gpus, slow_steps
from tests.support.growing_cluster import growing_cluster

pytestmark = [pytest.mark.timeout(900), pytest.mark.release]

CLIPS = 90
"""Ray Data decides every 10 s, so a job must take a minute."""


def node_types(*, cpus, gpus):
    """Ray Data's requests name memory, so the types declare it, as those of clouds do."""
    cpu = {"CPU": 1, "memory": 8 * 2**30}
    return {
        "cpu": {"resources": cpu, "max_workers": cpus},
        "gpu": {"resources": cpu | {"GPU": 1}, "max_workers": gpus, "labels": {"gblend-gpu": "yes"}},
    }


def run_on_new_cluster(command, types):
    """Return the numbers of machines that the job has started, by type, and its log."""
    with growing_cluster(types) as cluster:
        done = subprocess.run(command, env=cluster.environment, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        return Counter(name for name, count in cluster.added() for _ in range(count)), done.stderr


@pytest.fixture(scope="module")
def inputs(tmp_path_factory):
    root = tmp_path_factory.mktemp("slow")
    slow_steps.train_slow_model(root)
    names = slow_steps.write_videos(root / "new", clips=CLIPS)
    make_manifest(names[:24], videos=root / "new", out=root / "clips.parquet")
    return root


@pytest.fixture
def predict(inputs, tmp_path, monkeypatch):
    def run(types, *more_flags, **times_s):
        monkeypatch.setenv(slow_steps.FOLDER, str(tmp_path))
        slow_steps.pause(tmp_path, **times_s)
        flags = f"predict --run {inputs}/run {inputs}/new --out {tmp_path}/rows.parquet --clips 1 --device cuda"
        started, _ = run_on_new_cluster([*slow_steps.COMMAND, *flags.split(), *more_flags], types)
        assert read_parts(f"{tmp_path}/rows.parquet")["label"].is_valid().to_pylist() == [True] * CLIPS
        return started

    return run


@pytest.mark.parametrize("most_gpus", [1, 2])
def test_slow_decoding_adds_cpu_machines_and_no_gpu_machine(predict, tmp_path, most_gpus):
    started = predict(node_types(cpus=3, gpus=most_gpus), decoding_s=3, model_s=0)
    assert started["gpu"] == slow_steps.used_nodes(tmp_path, "model")["gpu"] == 1
    assert started["cpu"] >= slow_steps.used_nodes(tmp_path, "decoding")["cpu"] >= 1


def test_a_slow_model_adds_a_gpu_machine(predict, tmp_path):
    started = predict(node_types(cpus=3, gpus=2), decoding_s=0, model_s=1.5)
    assert started["gpu"] == slow_steps.used_nodes(tmp_path, "model")["gpu"] == 2


def test_the_check_of_a_cluster_predicts_on_no_more_gpu_machines_than_have_trained(predict, tmp_path):
    """Its model is fast, but a first batch on a real GPU may be as slow as this one."""
    *_, command = CheckSize(flag="gpus", count=1).commands()
    limit = command.partition("--device cuda")[2].split()
    started = predict(node_types(cpus=3, gpus=2), *limit, decoding_s=0, model_s=1.5)
    assert started["gpu"] == slow_steps.used_nodes(tmp_path, "model")["gpu"] == 1


def test_an_elastic_run_above_the_limit_trains_on_all_gpus_that_the_cluster_may_have(tmp_path):
    splits = ["train"] * 80 + ["val"] * 60 + ["test"] * 60
    data = gb.Dataset.from_arrays(FEATURES, LABELS, splits=splits, out=tmp_path / "data")
    flags = f"train features --data {data.path} --out {tmp_path}/run --method equal --gpus 4 --min-workers 2"
    started, log = run_on_new_cluster([*counted_gpus.COMMAND, *flags.split()], node_types(cpus=0, gpus=3))
    assert started == {"gpu": 3}
    assert "the run asks for 3 of its 4 workers" in log
    result = json.loads((tmp_path / "run/result.json").read_text())
    assert result["workers"] in (2, 3)
    assert all(head["metrics"]["accuracy"] > 0.6 for head in result["scores"]["test"].values())
