"""The paper's effect, with the commands of `make demo-keypad` and one seed."""

import shlex
import subprocess
import sys

import numpy as np
import pytest

from gblend.jobs.cli import main
from gblend.runs.finished_runs import read_run
from tests.support.paths import ROOT

MIN_LOSS = 0.097 - 3 * 0.022
"""Over the guide's five seeds, the frames lead naive training by this mean and standard deviation. ``probe-free``
exceeds half of that loss by 0.068, which is four of its standard deviations."""


@pytest.mark.slow
@pytest.mark.in_process
def test_joint_training_hurts_and_probe_free_recovers_half_of_the_loss(tmp_path):
    make = ["make", "--dry-run", "--no-print-directory", "--old-file=install", "demo-keypad", f"KEYPAD={tmp_path}"]
    lines = subprocess.check_output(make, cwd=ROOT, text=True).replace("\\\n", "").splitlines()
    compose, manifest, preprocess, compare = (shlex.split(line)[1:] for line in lines)
    compare[compare.index("--methods") + 1 :] = ["uni:rgb", "naive", "probe-free", "--seeds", "0"]
    subprocess.run([sys.executable, *compose], cwd=ROOT, check=True)
    assert [*map(main, (manifest, preprocess, compare))] == [0, 0, 0]

    accuracy = {}
    for name, head in {"uni-rgb": "rgb", "naive": "fused", "probe-free": "fused"}.items():
        run = read_run(f"{tmp_path}/comparison/runs/{name}-s0")
        assert run.history[-1].train[head].value > 0.9
        accuracy[name] = run.result.scores["test"][head].value
    loss = accuracy["uni-rgb"] - accuracy["naive"]
    assert loss > MIN_LOSS
    assert accuracy["probe-free"] - accuracy["naive"] > loss / 2
    estimates = read_run(f"{tmp_path}/comparison/runs/probe-free-s0").estimates
    assert estimates[0].heads[np.mean([each.weights for each in estimates], axis=0).argmin()] == "logmel"
