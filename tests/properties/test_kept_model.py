"""A run stores the model of the epoch that it reports, and its settings choose that epoch by the result's metric."""

import copy
import random
import shutil

import numpy as np
import pytest
import torch

import gblend as gb
from gblend.runs.history import RunHistory
from gblend.runs.last_checkpoint import last_checkpoint
from tests.releases.interface import listed_members
from tests.support.cases import seeds
from tests.support.interrupted_runs import assert_same_run, stop_before
from tests.support.paths import ROOT
from tests.support.trained_runs import history_of, parameters

SMALL = {"epochs": 4, "min_epoch_steps": 0, "batch_size": 32, "model.tensor_width": 8}


class Balanced(gb.Method):
    def configure(self, config):
        return config.with_settings({"loss.class_weights": "balanced"})


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    labels = (np.arange(150) % 4 == 0).astype(int)
    rng = np.random.default_rng(0)
    arrays = {name: rng.normal(0.5 * labels[:, None], size=(150, 4)) for name in "ab"}
    splits = ["train"] * 100 + ["val"] * 50
    return gb.Dataset.from_arrays(arrays, labels, splits=splits, out=tmp_path_factory.mktemp("data")).path


@pytest.fixture
def measured(monkeypatch):
    """The model of each epoch, as it was measured."""
    models = {}
    measure = RunHistory.measure

    def keep(self, epoch, *arguments, **options):
        models[epoch] = copy.deepcopy(self.model.state_dict())
        return measure(self, epoch, *arguments, **options)

    monkeypatch.setattr(RunHistory, "measure", keep)
    return models


def train(data, out, method, settings, **options):
    config = gb.recipes.features().with_settings(SMALL | settings)
    runner = gb.Runner(data=gb.load_run_data(data, config), config=config, data_path=data, **options)
    return runner.run(gb.RunSpec(method=method, seed=0), str(out))


def expected_epoch(history, *, method, patience, start):
    if start == "always":
        return 0
    if patience or method == "early-stop":
        scores = {each.epoch: each.val or each.heldout["fused"] for each in history[start != "if-better" :]}
        return max(scores, key=lambda epoch: (scores[epoch].value, -scores[epoch].loss_nats))
    return 0 if start == "if-better" and history[0].val.value > history[-1].val.value else history[-1].epoch


@pytest.mark.parametrize("seed", seeds(12))
def test_the_stored_model_is_that_of_the_chosen_epoch(seed, data, tmp_path, measured):
    rng = random.Random(seed)
    method = rng.choice(["naive", "equal", "early-stop"])
    start = [None, "if-better", "never", "always"][seed % 4]
    settings = {"patience": rng.choice([0, 0, 1, 2]), "optim.learning_rate": rng.choice([0.01, 0.5])}
    if start:
        settings |= {"model.head_init": "regression", "keep_epoch_0": start}
    result = train(data, tmp_path, method, settings | {"blend.refit_epochs": rng.randint(0, 1)})
    epoch = expected_epoch(history_of(tmp_path), method=method, patience=settings["patience"], start=start)
    assert (result.epochs if result.kept_epoch is None else result.kept_epoch) == epoch
    torch.testing.assert_close(parameters(tmp_path), measured[epoch], rtol=0, atol=0)


@pytest.mark.parametrize("seed", seeds(6))
def test_kept_epochs_are_the_measured_models_and_change_no_bit(seed, data, tmp_path, measured):
    rng = random.Random(seed)
    method = ["naive", "online", "early-stop", "equal", "ogm-ge", "uni:a"][seed % 6]
    every = rng.randint(1, 2)
    settings = {"patience": rng.choice([0, 2]), "blend.refit_epochs": rng.randint(0, 1), "optim.learning_rate": 0.5}
    settings |= rng.choice([{}, {"model.head_init": "regression"}, {"missing": "zero", "stand_in": "always"}])
    train(data, tmp_path / "plain", method, settings)
    result = train(data, tmp_path / "kept", method, settings, compute=gb.ComputeConfig(keep_every=every))
    epochs = range(every, result.epochs + 1, every)
    assert sorted(int(each.name) for each in tmp_path.glob("kept/epochs/*")) == list(epochs)
    for epoch in epochs:
        torch.testing.assert_close(parameters(tmp_path / f"kept/epochs/{epoch}"), measured[epoch], rtol=0, atol=0)
    shutil.rmtree(tmp_path / "kept/epochs")
    assert_same_run(tmp_path / "kept", tmp_path / "plain")


def test_so_is_the_model_of_a_run_that_was_stopped_in_its_second_fit(data, tmp_path, measured):
    settings = {"epochs": 12, "patience": 2, "blend.refit_on": "val", "optim.learning_rate": 0.2}
    stop_before(lambda: train(data, tmp_path, "linear+equal", settings), "scores: score")
    epoch = expected_epoch(history_of(tmp_path), method="linear+equal", patience=2, start=None)
    assert epoch < max(measured)
    stored = torch.load(f"{last_checkpoint(str(tmp_path))}/checkpoint.pt").values()
    weights = next(each for name, each in measured[epoch].items() if name.startswith("encoders") and each.ndim == 2)
    assert any(torch.equal(weights, each) for each in stored)


@pytest.mark.parametrize(("measure_by", "metric"), [("auto", "accuracy"), ("balanced-accuracy", "balanced_accuracy")])
def test_class_weights_of_a_method_leave_its_run_with_one_metric(data, tmp_path, measure_by, metric):
    result = train(data, tmp_path, f"{__name__}:Balanced", {"patience": 2, "measure_by": measure_by})
    assert {each.val.metric for each in history_of(tmp_path)[1:]} == {result.primary_score("val").metric} == {metric}


def test_callbacks_can_read_every_documented_member_of_the_trainer(data, tmp_path):
    names = listed_members((ROOT / "docs/api/extension-points.md").read_text())["gblend.runs.trainer.Trainer"]
    members = {}

    def read(trainer):
        if not trainer.is_trained:  # Afterwards, there is no super-epoch.
            members.update({name: getattr(trainer, name) for name in names})

    train(data, tmp_path, "equal", {"model.head_init": "regression"}, after_epoch=read)
    assert (members["selection"].keep_epoch_0, members["selection"].rule) == ("if-better", "first-or-last")
    assert (len(members), members["saver"].every_steps) == (53, 200)
