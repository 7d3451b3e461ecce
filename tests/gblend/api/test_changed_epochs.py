"""Fewer epochs than a schedule needs get a note, and more for a finished run the command that trains on."""

import re
import shlex

import numpy as np
import pytest

import gblend as gb
from gblend.api.longer_run import longer_settings
from gblend.jobs.cli import main
from gblend.runs.finished_runs import read_run
from gblend.runs.schedule_notes import schedule_notes

pytestmark = pytest.mark.in_process

NOTE = "The schedule does not follow --epochs"
STEP = "--optim.schedule step --optim.milestones 2 --optim.warmup-epochs 1"


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    random = np.random.default_rng(0)
    labels = np.arange(96) % 3
    features = {name: (random.normal(size=(96, 3)) + 4 * np.eye(3)[labels]).astype("f4") for name in ("look", "tone")}
    splits = ["train"] * 72 + ["val"] * 24
    return gb.Dataset.from_arrays(features, labels, splits=splits, out=tmp_path_factory.mktemp("epochs") / "data").path


def job(name, data, out, flags):
    small = "--min-epoch-steps 8 --model.tensor-width 16 --optim.learning-rate 0.02"
    return main([name, "features", "--data", data, "--out", str(out), *shlex.split(f"{small} {flags}")])


@pytest.mark.parametrize(
    ("flags", "finding"),
    [
        ("--epochs 1 --optim.schedule step --optim.milestones 4 6 --optim.warmup-epochs 2", "inside the warm-up"),
        (f"--epochs 2 {STEP}", "before the first milestone"),
    ],
)
def test_an_early_end_gets_one_note_with_both_flags(flags, finding, data, tmp_path, capsys):
    assert job("train", data, tmp_path, f"--method offline {flags}") == 0
    (note,) = [line for line in capsys.readouterr().err.splitlines() if NOTE in line]
    assert all(part in note for part in ("A run has", finding, "--optim.warmup-epochs", "--optim.milestones"))


@pytest.mark.parametrize("flags", [f"--epochs 3 {STEP}", "--epochs 1 --optim.warmup-epochs 1"])
def test_a_run_that_follows_its_schedule_gets_none(flags, data, tmp_path):
    assert job("train", data, tmp_path, flags) == 0
    assert schedule_notes([read_run(str(tmp_path))]) == []


def test_a_solver_an_ensemble_and_a_dry_run_get_none(data, tmp_path, capsys):
    flags = f"--epochs 1 {STEP} --methods ensemble linear --seeds 0"
    assert job("compare", data, tmp_path, f"{flags} --dry-run") == 0
    assert NOTE not in "".join(capsys.readouterr())
    assert job("compare", data, tmp_path, flags) == 0
    assert "2 runs have ended by epoch 1," in capsys.readouterr().out


def offered_command(capsys):
    (line,) = capsys.readouterr().err.splitlines()
    assert "delete" not in line
    return line, shlex.split(re.findall("`gblend (.*)`", line)[0])


def test_the_command_for_more_epochs_trains_on_at_the_last_rate(data, tmp_path, capsys):
    out, flags = tmp_path / "my run", f"{STEP} --seed 3 --method equal --later '1 optim.learning_rate 0.04'"
    assert job("train", data, out, f"{flags} --epochs 3") == 0
    before = (out / "checkpoint.pt").read_bytes()
    capsys.readouterr()
    assert job("train", data, out, f"{flags} --epochs 5") == 1
    assert main(offered_command(capsys)[1]) == 0
    source, longer = read_run(str(out)), read_run(f"{out}-longer")
    assert (longer.result.method, longer.result.seed) == ("equal", 4)
    assert [record.learning_rate for record in longer.history[1:]] == pytest.approx([0.004, 0.004])
    for head, score in source.history[-1].heldout.items():
        assert longer.history[0].heldout[head].loss_nats == pytest.approx(score.loss_nats)
        assert longer.history[-1].heldout[head].value > 0.8
    assert (out / "checkpoint.pt").read_bytes() == before


def test_a_cosine_starts_anew_also_from_a_run_of_a_comparison(data, tmp_path, capsys):
    flags = "--methods naive --seeds 0"
    assert job("compare", data, tmp_path / "all", f"{flags} --epochs 1") == 0
    capsys.readouterr()
    assert job("compare", data, tmp_path / "all", f"{flags} --epochs 2") == 1
    line, command = offered_command(capsys)
    assert "cosine that starts anew" in line
    assert main(command) == 0
    assert gb.load_run(tmp_path / "all-longer").config.init == f"{tmp_path}/all/runs/naive-s0"


@pytest.mark.parametrize("flags", ["--epochs 1", "--epochs 3 --batch-size 8"])
def test_other_changes_get_no_command(flags, data, tmp_path, capsys):
    assert job("train", data, tmp_path, "--epochs 2") == 0
    assert job("train", data, tmp_path, flags) == 1
    assert "--init" not in capsys.readouterr().err


def test_the_first_weights_and_fitted_heads_do_not_replace_what_was_trained(data, tmp_path):
    assert job("train", data, tmp_path, "--epochs 1 --model.head-init regression") == 0
    run = read_run(str(tmp_path))
    run.config["model"]["visual_weights"] = "kinetics.pth"
    settings = longer_settings(run, gb.recipes.features())
    assert (settings["model.visual_weights"], settings["model.head_init"]) == (None, "random")
