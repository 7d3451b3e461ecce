"""Searches under Ray's autoscaler, on a cluster that has no worker node at first."""

import json
import subprocess
import sys
import time
from dataclasses import replace

import numpy as np
import pytest

import gblend as gb
from gblend.search.trial_files import load_trials, read_reached, trial_directory
from tests.jobs.test_tune_result import FEATURES, LABELS
from tests.support import counted_gpus
from tests.support.commands import commands_in
from tests.support.growing_cluster import growing_cluster
from tests.support.noisy_dataset import ACTION, SPEC, noisy_clip
from tests.support.paths import ROOT
from tests.support.shards import write_dataset

pytestmark = [pytest.mark.timeout(1500), pytest.mark.release]

NARROW = (
    "--input.frames 2 --input.crop-px 8 --input.scale-px 8 --input.jitter-px 8 10 --input.mel-frames 8 "
    "--model.visual-depth None --model.visual-layers 1 --model.visual-width 4 --model.audio-depth None "
    "--model.audio-layers 1 --model.audio-width 8 --model.fused-hidden 16 --modalities rgb logmel"
)

SHORT = (
    "--num-samples 3 --epochs 8 --batch-size 48 --optim.warmup-epochs 1 --optim.milestones 7 --blend.first-epochs 4 "
    "--blend.next-epochs 4 --blend.probe-epochs 1 --blend.shrinkage 0.5"
)
"""The search and the recipe's schedule, scaled to the data. Without shrinkage, 17 holdout clips give heads weight 0."""


def easy_clip(name, number):
    """Brightness and loudness tell the class."""
    clip = noisy_clip(name, number, frames=3, labels={"action": number % 3})
    return replace(clip, logmel=clip.logmel + np.float16(6 * (number % 3) - 16))


def gpu_nodes(most):
    return {"gpu": {"resources": {"CPU": 4, "GPU": 4}, "max_workers": most, "labels": {"gblend-gpu": "yes"}}}


@pytest.fixture
def readme_search(tmp_path):
    """Return the README's `tune` command for a narrow model, on clips without a test split, as in Kinetics."""
    (tmp_path / "data").mkdir()
    numbers = {"train": range(208), "val": range(300, 348)}
    splits = {split: [easy_clip(f"{split}{at}", at) for at in own] for split, own in numbers.items()}
    write_dataset(tmp_path / "data", splits, spec=SPEC, tasks=(ACTION,), per_shard=64)
    (command,) = (each for each in commands_in((ROOT / "README.md").read_text()) if each[0] == "tune")
    return [*(word.replace("/shared", str(tmp_path)) for word in command), *NARROW.split(), *SHORT.split()]


def test_the_search_of_the_readme_grows_the_cluster_and_survives_a_lost_node(readme_search, tmp_path):
    out = tmp_path / "search"
    with growing_cluster(gpu_nodes(4), may_lose_nodes=True) as cluster:
        job = subprocess.Popen([*counted_gpus.COMMAND, *readme_search], env=cluster.environment)
        try:
            while len(read_reached(trial_directory(str(out), 0))) < 2:
                assert job.poll() is None
                time.sleep(0.2)
            cluster.kill_a_node()
            assert job.wait() == 0
        finally:
            job.kill()
        assert sum(count for _, count in cluster.added()) >= 3
    log = (out / "job.log").read_text()
    assert "it continues on a new worker" in log
    trials = load_trials(str(out))
    assert len(trials) == 3
    assert {trial.state for trial in trials} <= {"finished", "stopped"}
    assert not any((out / part).exists() for part in ("race", "final"))
    winner = json.loads((out / "best.json").read_text())["about"]["trial"]
    assert gb.load_run(out).path == f"{trials[winner].directory}/run"
    assert json.loads((out / f"trials/{winner:04d}/run/result.json").read_text())["workers"] == 8
    heads = json.loads((out / f"scores/{winner:04d}.json").read_text())["heads"]
    # Guessing reaches 27 of the 48 clips in one of 1,000 attempts.
    assert all(heads[name]["metrics"]["accuracy"] >= 27 / 48 for name in ("rgb", "logmel", "fused")), heads


def test_it_is_refused_without_starting_a_node_if_the_cluster_cannot_grow_to_one_trial(readme_search):
    with growing_cluster(gpu_nodes(1)) as cluster:
        command = [*counted_gpus.COMMAND, *readme_search]
        done = subprocess.run(command, env=cluster.environment, capture_output=True, text=True, check=False)
        assert cluster.added() == []
    assert done.returncode == 1
    assert "a run needs 8 GPUs, and the autoscaler may grow the cluster to 4" in done.stderr


def test_the_race_asks_for_the_nodes_of_max_concurrent(tmp_path):
    """The trials have ended on another cluster, so the race begins without any node."""
    splits = ["train"] * 80 + ["val"] * 60 + ["test"] * 60
    data = gb.Dataset.from_arrays(FEATURES, LABELS, splits=splits, out=tmp_path / "data")
    flags = (
        "--epochs 3 --min-epoch-steps 0 --batch-size 8 --optim.learning-rate 1e-3 --num-samples 3 --max-concurrent 2"
    )
    command = [
        sys.executable,
        "-m",
        "gblend",
        *f"tune features --data {data.path} --out {tmp_path}/out {flags}".split(),
    ]
    subprocess.run([*command, "--no-retrain"], check=True)
    with growing_cluster({"cpu": {"resources": {"CPU": 1}, "max_workers": 3}}) as cluster:
        subprocess.run([*command, "--final-seeds", "1"], env=cluster.environment, check=True)
        assert sum(count for _, count in cluster.added()) >= 2
    assert len(json.loads((tmp_path / "out/best.json").read_text())["about"]["race"]["scores"]) > 1
    assert gb.load_run(tmp_path / "out").scores["test"] > 0.6
