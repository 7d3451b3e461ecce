"""A run is used from its last checkpoint, and goes on as if it had not been."""

import json
from pathlib import Path

import numpy as np
import pytest
import torch

import gblend as gb
from gblend.jobs.cli import main
from gblend.runs.saver import RunSaver
from tests.support.feature_tables import CLASSES, SPLITS, noisy_vectors

pytestmark = pytest.mark.in_process

VECTORS = {name: noisy_vectors(8, seed=ord(name)) for name in "ab"}
SETTINGS = {"epochs": 4, "min_epoch_steps": 10, "optim.schedule": "constant", "optim.warmup_epochs": 0}
CONFIG = gb.recipes.features().with_settings({**SETTINGS, "blend.holdout_share": 0.2, "predict_by": "stack"})


@pytest.fixture(autouse=True)
def data(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    gb.Dataset.from_arrays(VECTORS, CLASSES, splits=SPLITS, out="data")


def train_until(epoch, out="run", config=CONFIG, **options):
    """Interrupt a run as soon as it has saved an epoch."""
    save = RunSaver.save

    def save_and_interrupt(saver, run):
        save(saver, run)
        if run.train_state.epoch == epoch and run.spec.method == options.get("method", "equal"):
            raise KeyboardInterrupt

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(RunSaver, "save", save_and_interrupt)
        with pytest.raises(KeyboardInterrupt):
            gb.fit("data", config, out=out, **options)


def assert_same_model(one, other):
    one, other = (torch.load(f"{run}/checkpoint.pt", weights_only=True) for run in (one, other))
    torch.testing.assert_close(one, other, rtol=0, atol=0)


def files(folder):
    return {path: path.read_bytes() for path in Path(folder).rglob("*") if path.is_file()}


def test_the_last_checkpoint_is_scored_and_predicts_and_the_run_goes_on_undisturbed(capsys):
    train_until(2)
    before = files("run")
    with pytest.raises(gb.InputError, match="holds no result"):
        gb.load_run("run")
    assert main(["evaluate", "--run", "run", "--split", "val"]) == 0
    assert "has not finished: this is its model after 2 of 4 epochs" in capsys.readouterr().err
    (scores,) = (json.loads(path.read_text()) for path in Path("run/epochs/2/evaluation").glob("*.json"))
    assert "after 2 of 4 epochs" in scores["notes"][0]
    assert_same_model("run/epochs/2", gb.fit("data", CONFIG.with_settings({"epochs": 2}), out="two").path)
    run = gb.load_run("run", unfinished=True)
    assert run.scores == {}
    assert run.evaluate(split="test").scores["accuracy"] > 0.6  # Guessing scores a third.
    assert len(run.predict({name: values[:3] for name, values in VECTORS.items()})) == 3
    assert {path: stored for path, stored in files("run").items() if "epochs" not in path.parts} == before

    assert_same_model(gb.fit("data", CONFIG, out="run").path, gb.fit("data", CONFIG, out="undisturbed").path)
    assert not Path("run/evaluation").exists()
    assert gb.load_run("run", unfinished=True).path == str(Path("run").absolute())


@pytest.mark.parametrize("method", ["uni:a", "umt", "linear+equal", "online", "i2m2"])
@pytest.mark.slow
def test_every_kind_of_method_has_a_model(method):
    train_until(2, config=CONFIG.with_settings({"predict_by": "fused"}), method=method)
    assert gb.load_run("run", unfinished=True).evaluate(split="test").scores["accuracy"] > 0.6


def test_a_fine_tuning_keeps_its_epoch_and_is_not_taken_for_one_of_the_finished_run():
    train_until(1)
    train_until(1, out="tuned", init="run")
    assert gb.load_run("tuned", unfinished=True).evaluate(split="test").scores["accuracy"] > 0.6
    train_until(3)
    assert gb.fit("data", CONFIG, init="run", out="tuned").config.init.endswith("run/epochs/1")
    gb.fit("data", CONFIG, out="run")
    with pytest.raises(gb.InputError, match="run/epochs/1 there"):
        gb.fit("data", CONFIG, init="run", out="tuned")


@pytest.mark.parametrize(
    "command",
    [
        "evaluate --run run",
        "predict --run run clip.npz",
        "train features --init run --out tuned --epochs 1 --min-epoch-steps 0",
    ],
)
def test_data_names_the_dataset_after_a_move(command, capsys):
    train_until(1)
    np.savez("clip.npz", **{name: values[0] for name, values in VECTORS.items()})
    Path("data").rename("moved")
    gb.Dataset.from_arrays({name: -values for name, values in VECTORS.items()}, CLASSES, splits=SPLITS, out="other")
    assert main([*command.split(), "--data", "other"]) == 1
    assert f"has moved or was deleted, and is not {Path('other').absolute()}; " in capsys.readouterr().err
    assert main([*command.split(), "--data", "moved"]) == 0
    assert json.loads(Path("run/epochs/1/data.json").read_text())["path"] == str(Path("moved").absolute())


def test_the_end_of_a_run_names_the_models_that_were_used_before_it(lines):
    for epoch in (1, 2):
        train_until(epoch)
        early = gb.load_run("run", unfinished=True)
    gb.fit("data", CONFIG, out="run")
    assert any("run/epochs keeps the models of 2 checkpoints" in line for line in lines)
    assert len(early.predict({name: values[:3] for name, values in VECTORS.items()})) == 3


def test_a_run_without_a_trained_model_is_refused():
    train_until(0)
    with pytest.raises(gb.InputError, match="no checkpoint of a trained model"):
        gb.load_run("run", unfinished=True)
