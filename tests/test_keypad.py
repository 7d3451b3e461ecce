"""The paper's effect, with the commands of `make demo-keypad` and one seed."""

import shlex
import subprocess
import sys

import numpy as np
import pytest

from gblend.demo.keypad_jobs import SCHEDULE
from gblend.jobs.cli import main
from gblend.runs.finished_runs import read_runs
from tests.support.paths import ROOT

MIN_LOSS = 0.103 - 2 * 0.048
"""Over five sets of videos, the frames lead naive training by about this mean and standard deviation."""

MIN_GAIN = 0.078 - 2 * 0.027
"""The same for the lead of ``online`` over equal weights."""

HEADS = {"uni:rgb": "rgb", "naive": "fused", "equal": "fused", "online": "fused"}


@pytest.mark.slow
@pytest.mark.in_process
def test_joint_training_hurts_and_online_beats_equal_weights(tmp_path, capsys):
    make = ["make", "--dry-run", "--no-print-directory", "--old-file=install", "demo-keypad", f"KEYPAD={tmp_path}"]
    lines = subprocess.check_output(make, cwd=ROOT, text=True).replace("\\\n", "").splitlines()
    compose, manifest, preprocess, compare = (shlex.split(line)[1:] for line in lines)
    assert SCHEDULE in shlex.join(compare)
    compare[1] = str(ROOT / compare[1])
    compare[compare.index("--methods") + 1 :] = [*HEADS, "--seeds", "0"]
    subprocess.run([sys.executable, *compose], cwd=ROOT, check=True)
    assert [*map(main, (manifest, preprocess, compare))] == [0, 0, 0]
    assert "warning" not in capsys.readouterr().err

    runs = {run.result.method: run for run in read_runs(f"{tmp_path}/comparison")}
    for method, head in HEADS.items():
        assert runs[method].history[-1].train[head].value > 0.9
        # The audio leaves two candidates, and guessing scores 0.1.
        assert min(score.value for score in runs[method].result.scores["test"].values()) > 0.4
    accuracy = {method: runs[method].result.scores["test"][head].value for method, head in HEADS.items()}
    assert accuracy["uni:rgb"] - accuracy["naive"] > MIN_LOSS
    assert accuracy["online"] - accuracy["equal"] > MIN_GAIN
    first = runs["online"].estimates[0]
    assert first.heads[np.argmin(first.weights)] == "logmel"
