"""A run of 0.13.0 with the demo's encoder, and its search without retraining, still work. See `add_demo_work.py`."""

import shutil
from pathlib import Path

import numpy as np
import pytest
from torch.optim.optimizer import register_optimizer_step_post_hook

import gblend as gb
from gblend.jobs.cli import main
from gblend.storage.documents import read_json
from tests.releases.add_demo_work import ARCHIVE, TRAIN, TUNE

pytestmark = [pytest.mark.slow, pytest.mark.in_process]

ROUNDING = 1e-3
"""Processors round float32 differently, by about 1e-6 in each layer."""


@pytest.fixture(autouse=True)
def unpacked(tmp_path, monkeypatch):
    shutil.unpack_archive(ARCHIVE, tmp_path)
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize("name", ["finished", "search"])
def test_every_head_and_the_stack_predict_as_before(name):
    with gb.load_run(name) as run:
        predictions = [*run.predict("videos/test")]
    for prediction, before in zip(predictions, read_json("probabilities.json")[name], strict=True):
        assert {"rgb", "logmel", "fused", "stack"} <= before.keys()
        for head, probabilities in before.items():
            np.testing.assert_allclose(prediction.outputs[head], probabilities, atol=ROUNDING)


@pytest.mark.report
def test_their_commands_train_nothing_and_keep_the_winner():
    winner = gb.load_run("search").path
    steps = []
    with register_optimizer_step_post_hook(lambda *_: steps.append(1)):
        assert main(TRAIN.split()) == main(TUNE.split()) == 0
    assert steps == []
    assert gb.load_run("search").path == winner
    assert "Nothing was trained again." in Path("search/report.html").read_text()
