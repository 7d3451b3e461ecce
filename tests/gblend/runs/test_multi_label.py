"""Multi-label tasks learn with every recipe and optimizer, and a run that does not learn says so."""

import json
import logging

import numpy as np
import pytest
import torch

import gblend as gb
from gblend.data.run_data import load_run_data
from gblend.runs.learning_check import NOT_LEARNING
from gblend.training.loss import blended_loss
from tests.support.feature_tables import write_features
from tests.support.trained_runs import assert_same_parameters, train_run

pytestmark = pytest.mark.in_process

SPLITS = np.repeat(["train", "val"], [1500, 500])
CLASSES = 200
NARROW = {"modalities": ["a", "b"], "blend.refit_epochs": 0}
PAPER = gb.recipes.paper_r3d50().with_settings({**NARROW, "model.tensor_width": 128, "model.fused_hidden": 256})


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    """Guessing has a mAP of about 0.02."""
    rng = np.random.default_rng(0)
    truth = np.eye(CLASSES, dtype=bool)[rng.integers(CLASSES, size=len(SPLITS))]
    truth[:, :2] |= rng.random((len(SPLITS), 2)) < 0.3
    features = {
        name: truth @ rng.normal(size=(CLASSES, 48)) + 0.5 * rng.normal(size=(len(SPLITS), 48)) for name in "ab"
    }
    labels = {"labels": [[f"c{each}" for each in np.flatnonzero(row)] for row in truth]}
    return write_features(tmp_path_factory.mktemp("multi-label"), features, labels, SPLITS)


def train(data, directory, config, method="naive"):
    return train_run(directory, method, config=config, data=load_run_data(data.path, config), data_path=data.path)


def test_the_gradient_of_a_logit_is_probability_minus_label_for_both_kinds_of_task():
    for label, probability in ((torch.tensor([1]), 1 / 500), (torch.eye(500)[1:2], 1 / 2)):
        logits = torch.zeros(1, 500, requires_grad=True)
        blended_loss({"fused": logits}, label, {"fused": torch.ones(1) > 0}, {"fused": 1.0}, {"fused": 1.0}).backward()
        assert logits.grad[0, :2].tolist() == pytest.approx([probability, probability - 1])


@pytest.mark.release
@pytest.mark.parametrize(
    "config",
    [
        pytest.param(PAPER, id="sgd"),
        pytest.param(gb.recipes.features().with_settings({**NARROW, "epochs": 4}), id="features"),
        *(
            pytest.param(config, id=name, marks=pytest.mark.slow)
            for name, config in {
                "adam": PAPER.with_settings({"optim.name": "adam", "optim.learning_rate": 1e-3}),
                "adagrad": PAPER.with_settings({"optim.name": "adagrad", "optim.learning_rate": 1e-2}),
                "small-cpu": gb.recipes.small_cpu().with_settings({**NARROW, "model.fused_layers": 0}),
            }.items()
        ),
    ],
)
def test_every_recipe_and_optimizer_learns(data, tmp_path, config):
    result = train(data, tmp_path, config)
    assert result.primary_score("val").value > 0.4
    assert not any(NOT_LEARNING in note for note in result.notes)


@pytest.mark.slow
@pytest.mark.report
def test_a_run_that_does_not_learn_warns_after_the_warm_up_and_in_the_report(data, tmp_path, caplog):
    config = PAPER.with_settings({"loss.multi_label": "mean", "epochs": 4, "optim.warmup_epochs": 2.0})
    gb.fit(data, config, out=tmp_path, method="naive")
    early = next(record for record in caplog.records if NOT_LEARNING in record.getMessage())
    assert early.levelno == logging.WARNING
    assert "after epoch 2" in early.getMessage()
    assert f"naive seed 0: {NOT_LEARNING}" in (tmp_path / "report.html").read_text()


def as_release_0_2_0(run):
    settings = json.loads((run / "config.json").read_text())
    del settings["settings_version"], settings["sampling"], settings["loss"]["multi_label"]
    (run / "config.json").write_text(json.dumps(settings))


@pytest.mark.release
def test_work_that_an_earlier_release_has_started_keeps_its_loss(data, tmp_path):
    config = PAPER.with_settings({"epochs": 2})
    former, runs = config.with_settings({"loss.multi_label": "mean"}), tmp_path / "old" / "runs"
    gb.compare(data, former, out=tmp_path / "old", methods=["naive"], seeds=[0])
    for run in runs.iterdir():
        as_release_0_2_0(run)
    assert gb.load_run(runs / "naive-s0").config.loss.multi_label == "mean"
    for _ in range(2):
        comparison = gb.compare(data, config, out=tmp_path / "old", methods=["naive"], seeds=[0, 1])
        assert {run.config.loss.multi_label for run in comparison.runs} == {"mean"}
    # A stopped run of one's own Runner, which knows no recipe.
    (runs / "naive-s0" / "result.json").unlink()
    train(data, runs / "naive-s0", config)
    train(data, tmp_path / "mean", former)
    assert_same_parameters(runs / "naive-s0", tmp_path / "mean")
