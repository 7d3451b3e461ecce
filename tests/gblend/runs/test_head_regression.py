"""Heads that are fitted on the frozen encoders before the first step (``model.head_init regression``)."""

import copy
from dataclasses import replace

import numpy as np
import pytest
import torch
from sklearn.linear_model import LogisticRegression
from sklearn.metrics import log_loss
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler

import gblend as gb
from gblend.config import BlendConfig, ComputeConfig, LossConfig
from gblend.methods import RunSpec
from gblend.methods.linear import STRENGTHS
from gblend.networks.make_model import make_model
from gblend.runs.finished_runs import read_run
from gblend.runs.head_regression import fit_heads
from gblend.runs.runner import Runner
from gblend.training.measure import measure
from gblend.training.outputs import measure_features
from tests.support.feature_tables import CLASSES, SPLITS, noisy_vectors, write_features
from tests.support.interrupted_runs import assert_same_files, assert_same_run, stop_repeatedly
from tests.support.local_probes import LocalProbes
from tests.support.several_tasks import SOME_EVENTS
from tests.support.tiny import VERB, tiny_config, tiny_data
from tests.support.trained_runs import history_of

FITTED = {"model.head_init": "regression"}
VECTORS = {"a": noisy_vectors(12, seed=0), "b": noisy_vectors(200, seed=1)}
UNTRAINED = gb.recipes.features().with_settings(
    {**FITTED, "model.tensor_encoder": "none", "epochs": 1, "min_epoch_steps": 0, "optim.learning_rate": 1e-12}
)
HERE = ComputeConfig(in_process=True)


def test_every_head_is_the_regression_of_scikit_learn_with_the_lowest_loss_on_val(tmp_path):
    gb.fit(write_features(tmp_path, VECTORS), UNTRAINED, method="equal", out=tmp_path / "run", compute=HERE)
    for head, features in {**VECTORS, "fused": np.hstack([*VECTORS.values()])}.items():
        train, val = ((features[split == SPLITS], CLASSES[split == SPLITS]) for split in ("train", "val"))
        models = (make_pipeline(StandardScaler(), LogisticRegression(C=each)).fit(*train) for each in STRENGTHS)
        expected = min(log_loss(val[1], model.predict_proba(val[0])) for model in models)
        # Both solvers stop at a gradient of 1e-4.
        assert history_of(tmp_path / "run")[0].heldout[head].loss_nats == pytest.approx(expected, abs=5e-3)


def test_without_val_clips_outside_the_fit_choose_the_regularization(tmp_path):
    """Its own training clips would choose the weakest, which is certain of 200 noisy features."""
    data = write_features(tmp_path, VECTORS, splits=np.where(SPLITS == "val", "train", SPLITS))
    run = gb.fit(data, UNTRAINED, method="uni:b", out=tmp_path / "run", compute=HERE)
    assert run.config.blend.train_on == "all"
    assert history_of(tmp_path / "run")[0].heldout["b"].loss_nats > 0.2
    assert run.scores["test"] > 0.5


@pytest.mark.parametrize("settings", [{}, {"model.fusion": "tokens"}, {"model.fused_layers": 0}])
def test_only_last_layers_change_with_several_tasks_and_missing_labels_and_modalities(settings):
    data = tiny_data(train=24, absent={"logmel": [0, 3, 4]}, tasks=(VERB, SOME_EVENTS))
    model = make_model(data.modalities, data.classes, tiny_config().with_settings(settings).model, seed=0)
    before = copy.deepcopy(model.state_dict())
    fit_heads(model, data, LossConfig())
    changed = {name for name, values in model.state_dict().items() if not torch.equal(values, before[name])}
    last = f"fused.{len(model.heads['fused']) - 1}"
    assert changed == {f"heads.{head}.{part}" for head in (*data.modalities, last) for part in ("weight", "bias")}
    scores = {head: each.score() for head, each in measure(model, data.splits["test"], spec=data.spec).items()}
    assert scores["verb/rgb"].value == 1
    assert scores["verb/fused"].value > 0.7  # It reads eight random features, or the output of a random fusion.
    assert all(np.isfinite(score.loss_nats) for score in scores.values())
    assert scores[f"{SOME_EVENTS.name}/rgb"].loss_nats < 0.5  # Guessing has 0.69.
    assert model.training


def test_a_head_without_clips_keeps_its_parameters():
    data = tiny_data(train=9, heldout=9, absent={"logmel": range(9)})
    model = make_model(data.modalities, data.classes, tiny_config().model, seed=0)
    before = model.heads["logmel"].weight.clone()
    fit_heads(model, data, LossConfig())
    assert torch.equal(model.heads["logmel"].weight, before)
    assert all(each.isfinite().all() for each in measure_features(model, data.train, spec=data.spec).logits.values())


def test_a_layer_that_a_method_shares_between_heads_is_left_alone():
    data = tiny_data()
    model = make_model(data.modalities, data.classes, tiny_config().model, seed=0)
    model.heads["flow"] = model.heads["rgb"]
    before = model.heads["rgb"].weight.clone()
    fit_heads(model, data, LossConfig())
    assert torch.equal(model.heads["rgb"].weight, before)


def test_balanced_sampling_gives_a_rare_class_its_weight(tmp_path):
    """Noise tells nothing of the class, so the regression predicts the weighted frequencies: 1/2 instead of 5/6."""
    noise = np.random.default_rng(0).normal(size=(len(SPLITS), 2)).astype(np.float32)
    data = write_features(tmp_path, {"a": noise}, {"label": ["rare", *["usual"] * 5] * (len(SPLITS) // 6)})
    gb.fit(data, UNTRAINED.with_settings({"sampling": "balanced"}), out=tmp_path / "run", compute=HERE)
    assert history_of(tmp_path / "run")[0].heldout["a"].loss_nats == pytest.approx(np.log(2), abs=0.05)


def test_a_refitted_head_is_fitted_too(tmp_path):
    config = UNTRAINED.with_settings({"blend.refit_epochs": 1})
    gb.fit(write_features(tmp_path, VECTORS), config, method="equal", out=tmp_path / "run", compute=HERE)
    scores = read_run(str(tmp_path / "run")).result.predictions.scores["val"]
    assert scores["refit"].loss_nats == pytest.approx(scores["fused"].loss_nats, abs=5e-3)


ONLINE = tiny_config(
    epochs=2, blend=BlendConfig(first_epochs=1, next_epochs=1, refit_epochs=0, encoder_rates="weighted")
).with_settings(FITTED)


def run_online(directory, config=ONLINE, **options):
    data = replace(tiny_data(train=12, heldout=6), modalities=("rgb", "logmel"))
    elsewhere = LocalProbes(data=data) if config.blend.probes == "spread" else None
    runner = Runner(data=data, config=config, data_path="memory", elsewhere=elsewhere, **options)
    runner.run(RunSpec(method="online", seed=0), str(directory))


@pytest.mark.release
def test_probes_start_from_the_fitted_heads_and_a_stopped_run_is_not_fitted_again(tmp_path):
    run_online(tmp_path / "whole")
    assert history_of(tmp_path / "whole")[0].heldout["rgb"].value == 1
    run_online(tmp_path / "spread", ONLINE.with_settings({"blend.probes": "spread"}))
    assert_same_files(tmp_path / "spread", tmp_path / "whole", but=("config.json",))
    every_step = ComputeConfig(checkpoint_every=1)
    assert stop_repeatedly(lambda: run_online(tmp_path / "stopped", compute=every_step), others=False)
    assert_same_run(tmp_path / "stopped", tmp_path / "whole")


def test_settings_that_would_ignore_it_are_refused(tmp_path):
    with pytest.raises(ValueError, match=r"model.fusion mid joins feature maps; choose another fusion"):
        ONLINE.with_settings({"model.fusion": "mid"})
    config = gb.recipes.features().with_settings(FITTED)
    with pytest.raises(ValueError, match=r"leave --model.head-init out"):
        gb.fit(write_features(tmp_path, VECTORS), config, method="linear+equal", out=tmp_path / "run")
