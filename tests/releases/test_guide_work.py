"""What 0.6.0 stored on the path of the guides keeps its features and its network. See `add_guide_work.py`."""

import json
import shutil
from pathlib import Path

import numpy as np
import pytest
import torch
from torch.optim.optimizer import register_optimizer_step_post_hook

import gblend as gb
from gblend.jobs.cli import main
from tests.releases.add_guide_work import READ, STOP_AFTER_EPOCHS
from tests.support.trained_runs import history_of

pytestmark = pytest.mark.in_process


@pytest.fixture
def commands(tmp_path, monkeypatch):
    """Unpack the work into the current directory, and return its commands by their ``--out``."""
    shutil.unpack_archive(Path(__file__).parent / "guide_work/709d359.tar.xz", tmp_path)
    monkeypatch.chdir(tmp_path)
    return {name: line.split() for name, line in json.loads(Path("commands.json").read_text()).items()}


def test_the_commands_keep_their_work_and_it_gives_the_same_windows_and_predictions(commands):
    kept = [*Path("data").glob("*/*/*.arrow"), Path("paper/checkpoint.pt"), Path("tuned/checkpoint.pt")]
    before = [path.stat().st_mtime_ns for path in kept]
    for name, command in commands.items():
        assert main([*command, "--out", name]) == 0
    assert [path.stat().st_mtime_ns for path in kept] == before

    exec(READ, program := {})
    stored = np.load("values.npz")
    assert stored["flow"][0, :, 1].mean() > 1 > -1 > stored["flow"][1, :, 1].mean()  # 25 / 15 px down, and up.
    # Processors may round a pixel or a stored level of flow the other way, and float32 by 1e-6 in each layer.
    tolerances = {"rgb": 1, "flow": 41 / 255, "logmel": 1e-3, "paper": 5e-3, "tuned": 5e-3}
    for name, tolerance in tolerances.items():
        np.testing.assert_allclose(program["values"][name], stored[name].astype(float), atol=tolerance, err_msg=name)


@pytest.mark.parametrize("name", STOP_AFTER_EPOCHS)
def test_a_stopped_run_trains_its_remaining_epochs_with_its_own_settings(commands, name):
    stopped, finished, steps = Path(f"stopped-{name}"), gb.load_run(name), []
    saved_epochs = STOP_AFTER_EPOCHS[name] - 1
    saved = history_of(stopped)[: saved_epochs + 1]
    with register_optimizer_step_post_hook(lambda *_: steps.append(1)):
        assert main([*commands[name], "--out", str(stopped)]) == 0
    remaining_epochs = finished.config.epochs - saved_epochs + finished.config.blend.refit_epochs
    assert 0 < len(steps) <= remaining_epochs  # An epoch has one step.
    assert history_of(stopped)[: len(saved)] == saved
    assert len(history_of(stopped)) == finished.config.epochs + 1
    resumed = gb.load_run(stopped)
    assert resumed.config.input == finished.config.input
    assert not any(isinstance(module, torch.nn.MaxPool3d) for module in resumed.load_model().modules())
    assert resumed.scores == finished.scores == {"val": 1.0, "test": 1.0}
