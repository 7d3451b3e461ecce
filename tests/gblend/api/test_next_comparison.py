"""The command that the verdict prints adds runs to its comparison, and trains no other."""

import html
import json
import re
import shlex
import shutil
from pathlib import Path

import numpy as np
import pytest

import gblend as gb
from gblend.jobs.cli import main

pytestmark = [pytest.mark.slow, pytest.mark.in_process]

PLAIN = "model.fused_projection=0"
RATE = "optim.learning_rate=0.004"


def assert_advises_gpus(comparison):
    """Open a copy of a comparison whose results are as ``--gpus 8`` records them."""
    for file in shutil.copytree(comparison, Path("on-gpus")).glob("runs/*/result.json"):
        result = json.loads(file.read_text()) | {"workers": 8}
        result["environments"][0] |= {"cuda": "13.0", "device": "NVIDIA A100"}
        file.write_text(json.dumps(result))
    assert gb.load_comparison("on-gpus").advice[-1].split("`")[1].endswith(" --gpus 8")
    assert main(["report", "on-gpus", "--out", "on-gpus.html"]) == 0
    commands = re.findall(r"gblend (?:train|compare) .*", html.unescape(Path("on-gpus.html").read_text()))
    assert len(commands) > 1
    assert [command for command in commands if "--gpus" not in command] == []


@pytest.mark.parametrize(
    ("naive", "repeats", "added"),
    [
        pytest.param(
            "naive",
            {"seeds": [1, 2, 4]},
            ["probe-free", f"naive({PLAIN})", f"probe-free({PLAIN})"],
            marks=[pytest.mark.report, pytest.mark.release],
        ),
        pytest.param(
            f"naive({PLAIN},{RATE})",
            {"folds": 5, "seeds": [1]},
            [f"probe-free({PLAIN},{RATE})"],
            marks=pytest.mark.release,
        ),
    ],
)
def test_the_command_trains_only_the_untried_methods(tmp_path, monkeypatch, naive, repeats, added):
    monkeypatch.chdir(tmp_path)
    rng = np.random.default_rng(0)
    labels = np.arange(360) % 4
    features = {"signal": rng.normal(2.5 * np.eye(4)[labels]), "noise": rng.normal(size=(360, 1024))}
    gb.Dataset.from_arrays(features, labels, splits=["train"] * 80 + ["val"] * 60 + ["test"] * 220, out="my data")
    head = {"model.fused_layers": 1, "model.fused_projection": 16, "model.fused_hidden": 32}
    config = gb.recipes.features().with_settings({"name": "mine", "epochs": 3, "min_epoch_steps": 12, **head})
    first = gb.compare("my data", config, methods=["uni:signal", naive], out="it's <out>", **repeats)
    assert first.advice[0].startswith("Joint training clearly hurts")
    command = first.advice[-1].split("`")[1]
    assert command in str(first)
    if "folds" not in repeats:
        page = Path(first.path, "report.html").read_text()
        assert command in html.unescape(page)
        assert "<out>" not in page
        assert_advises_gpus(first.path)
    assert "--gpus" not in command
    written = {file: file.stat().st_mtime_ns for file in Path(first.path).glob("runs/*/checkpoint.pt")}

    assert main(shlex.split(command)[1:]) == 0

    second = gb.load_comparison(first.path)
    new = {(run.method, run.seed) for run in second.runs} - {(run.method, run.seed) for run in first.runs}
    assert new == {(method, run.seed) for method in added for run in first.runs}
    assert written == {file: file.stat().st_mtime_ns for file in written}
    assert min(second.table["train"].to_pylist()) > 0.7
    assert "untried" not in str(second)
