"""The method `linear` against scikit-learn, and the recipe `features` around it."""

import json
from functools import partial

import numpy as np
import pytest
import torch
import torch.nn.functional as F
from sklearn.linear_model import LogisticRegression
from sklearn.metrics import average_precision_score, log_loss
from sklearn.multiclass import OneVsRestClassifier
from sklearn.preprocessing import StandardScaler

import gblend as gb
from gblend.api.settings.resolve import resolve_config
from gblend.methods import check_methods
from gblend.methods.linear import STRENGTHS
from gblend.methods.logistic import regularization_path
from gblend.recipes import features
from gblend.storage.documents import write_json
from tests.support.feature_tables import CLASSES, SPLITS, noisy_vectors, write_features

pytestmark = pytest.mark.in_process

TRAIN, VAL, TEST = (split == SPLITS for split in ("train", "val", "test"))

TOLERANCE = 0.02
"""L-BFGS stops at a gradient of 1e-4 for the mean loss of 120 clips. With the curvature of the penalty, 1 / (120 C),
that is an error of 0.012 C in a weight. At larger C, the curvature of the loss limits it."""


def train_linear(data, out, **settings):
    """Train in this process, and return the probabilities on test by task."""
    config = features().with_settings({"modalities": data.modalities, **settings})
    runner = gb.Runner(data=gb.load_run_data(data.path, config), config=config, data_path=data.path)
    runner.run(gb.RunSpec(method="linear", seed=0), str(out))
    return lambda task="": np.exp(gb.load_outputs(f"{out}/predictions.npz", task)["test"].log_probs[0])


def by_sklearn(x, y, *, known=True, **options):
    x = np.nan_to_num(StandardScaler().fit(x[TRAIN]).transform(x)).astype(np.float64)
    best_score, best = (-1.0, 0.0), None
    for strength in STRENGTHS:
        model = LogisticRegression(C=strength, tol=1e-8, max_iter=1000, **options)
        model = (OneVsRestClassifier(model) if y.ndim > 1 else model).fit(x[TRAIN & known], y[TRAIN & known])
        val_x, val_y = x[VAL & known], y[VAL & known]
        score = average_precision_score(val_y, model.predict_proba(val_x)) if y.ndim > 1 else model.score(val_x, val_y)
        loss = log_loss(*(each.ravel() if y.ndim > 1 else each for each in (val_y, model.predict_proba(val_x))))
        if (score, -loss) > best_score:
            best_score, best = (score, -loss), model
    return best.predict_proba(x[TEST])


@pytest.mark.parametrize("width", [6, 200], ids=["narrow", "more channels than clips"])
def test_it_is_the_regression_of_scikit_learn_and_the_model_that_users_load(tmp_path, width):
    a, b = noisy_vectors(width, seed=0), noisy_vectors(4, seed=1)
    probabilities = train_linear(write_features(tmp_path, {"a": a, "b": b}), tmp_path / "run")()
    np.testing.assert_allclose(probabilities, by_sklearn(np.hstack([a, b]), CLASSES), atol=TOLERANCE)
    model = gb.load_run(tmp_path / "run").load_model()
    loaded = model({"a": torch.from_numpy(a[TEST]), "b": torch.from_numpy(b[TEST])})["fused"]
    np.testing.assert_allclose(loaded.detach().numpy(), probabilities, atol=1e-4)


def test_every_class_of_a_multi_label_task_is_a_regression(tmp_path):
    x, y = noisy_vectors(6, seed=0), np.stack([CLASSES == 0, CLASSES < 2, CLASSES == 2], axis=1)
    labels = {"label": ["|".join(name for name, has in zip("abc", row, strict=True) if has) for row in y]}
    probabilities = train_linear(write_features(tmp_path, {"a": x}, labels), tmp_path / "run")()
    np.testing.assert_allclose(probabilities, by_sklearn(x, y), atol=TOLERANCE)


def test_each_task_has_its_own_fit_on_its_labelled_clips_and_a_missing_modality_has_its_mean(tmp_path):
    a, b = noisy_vectors(6, seed=0), noisy_vectors(4, seed=1)
    lacks_b, known = np.arange(len(a)) % 7 == 0, TEST | (np.arange(len(a)) % 5 > 0)
    other = (CLASSES + (a[:, 0] > np.median(a[:, 0]))) % 3
    labels = {
        "label.first": [f"c{at}" for at in CLASSES],
        "label.second": [f"c{at}" if has else None for at, has in zip(other, known, strict=True)],
    }
    data = write_features(
        tmp_path, {"a": a, "b": [None if lacks else x for lacks, x in zip(lacks_b, b, strict=True)]}, labels
    )
    probabilities = train_linear(data, tmp_path / "run", missing="zero")
    x = np.hstack([a, np.where(lacks_b[:, None], np.nan, b)])
    np.testing.assert_allclose(probabilities("first"), by_sklearn(x, CLASSES), atol=TOLERANCE)
    np.testing.assert_allclose(probabilities("second"), by_sklearn(x, other, known=known), atol=TOLERANCE)


def test_of_sequences_it_uses_the_order_in_time_if_val_shows_that_it_matters(tmp_path):
    """Every class has its peak in another third of the time, so means and deviations are those of noise."""
    steps = np.random.default_rng(0).normal(0, 0.3, (len(CLASSES), 12, 2)).astype(np.float32)
    steps[..., 0] += np.arange(12) // 4 == CLASSES[:, None]
    probabilities = train_linear(write_features(tmp_path, {"motion": steps}), tmp_path / "run")()
    assert (probabilities.argmax(axis=1) == CLASSES[TEST]).all()


def test_it_is_confident_where_every_strength_is_always_right_on_val(tmp_path):
    x = np.eye(3, dtype=np.float32)[CLASSES]
    assert train_linear(write_features(tmp_path, {"a": x}), tmp_path / "run")().max(axis=1).min() > 0.9


def test_a_sample_of_many_clips_chooses_the_strength_and_all_clips_are_fitted(tmp_path, monkeypatch):
    monkeypatch.setattr("gblend.methods.linear.CHOICE_CLIPS", 40)
    x = noisy_vectors(6, seed=0)
    probabilities = train_linear(write_features(tmp_path, {"a": x}), tmp_path / "run")()
    x = StandardScaler().fit(x[TRAIN]).transform(x)
    fits = (LogisticRegression(C=strength, tol=1e-8).fit(x[TRAIN], CLASSES[TRAIN]) for strength in STRENGTHS)
    assert min(np.abs(fit.predict_proba(x[TEST]) - probabilities).max() for fit in fits) < TOLERANCE


def test_it_needs_feature_vectors():
    with pytest.raises(gb.InputError, match=r"method linear needs feature vectors.* add some with `gblend embed`"):
        check_methods(["linear"], ("rgb", "pose"), features())


@pytest.fixture(scope="module")
def data(tmp_path_factory) -> gb.Dataset:
    return write_features(
        tmp_path_factory.mktemp("features"), {name: noisy_vectors(6, seed=ord(name)) for name in "ab"}
    )


SHORT = features().with_settings({"epochs": 2, "min_epoch_steps": 10})


def test_every_comparison_on_features_has_it_and_its_models_have_trained_on_all_training_clips(data, tmp_path):
    comparison = gb.compare(data, SHORT, methods=["naive"], seeds=[0], out=tmp_path)
    assert comparison.table["method"].to_pylist() == ["linear", "naive"]
    assert comparison.recommended.method == "linear"
    assert f"--out {tmp_path}/best --method linear+equal --blend.refit-on val" in repr(comparison)
    result = json.loads((tmp_path / "runs/naive-s0/result.json").read_text())
    # 120 clips are 4 steps, so an epoch of at least 10 steps has 3 passes.
    assert (result["train_clips"], result["heldout_clips"], result["train_samples"]) == (120, 60, 2 * 3 * 120)


def test_without_val_a_part_of_train_is_held_out(tmp_path):
    data = write_features(tmp_path, {"a": noisy_vectors(6, seed=0)}, splits=np.where(VAL, "test", SPLITS))
    run_data = gb.load_run_data(data.path, SHORT.with_settings({"modalities": ["a"]}))
    assert (len(run_data.train), len(run_data.heldout)) == (96, 24)


def test_a_run_that_an_earlier_release_has_started_keeps_its_architecture(data, tmp_path):
    former = {"model.tensor_encoder": "conv", "model.tensor_width": 64, "model.tensor_dropout": (0.0, 0.0)}
    former |= {"model.fused_layers": 2, "model.fused_dropout": 0.5, "min_epoch_steps": 0, "optim.learning_rate": 1e-3}
    former |= {"blend.holdout_share": 0.2, "blend.refit_epochs": 2, "predict_by": "stack", "epochs": 1}
    run = gb.fit(data, features().with_settings(former), method="equal", out=tmp_path)
    stored = json.loads((tmp_path / "config.json").read_text())
    del stored["min_epoch_steps"], stored["settings_version"]
    stored["model"] = {
        name: v for name, v in stored["model"].items() if "tensor" not in name and name != "fused_layers"
    }
    write_json(f"{tmp_path}/config.json", stored)
    (tmp_path / "result.json").unlink()
    assert gb.fit(data, features().with_settings({"epochs": 1}), out=tmp_path).scores == run.scores


def test_a_comparison_of_an_earlier_release_keeps_its_recipe_after_linear_was_added(data, tmp_path):
    stored = gb.recipes.features().with_settings({"optim.learning_rate": 1e-3}).to_json()
    write_json(f"{tmp_path}/runs/linear-s0/config.json", stored)
    del stored["min_epoch_steps"], stored["model"]["tensor_encoder"]
    write_json(f"{tmp_path}/runs/naive-s0/config.json", stored)
    config = resolve_config(features(), data=data.path, out=str(tmp_path))
    assert (config.model.tensor_encoder, config.optim.learning_rate) == ("conv", 1e-3)


def slow_features():
    return features().with_settings({"optim.learning_rate": 1e-5})


def test_a_schedule_replaces_the_settings_of_a_custom_recipe_and_unused_ones_are_named(data, tmp_path, lines):
    schedule = gb.TrialConfig(method="equal", settings={"optim.learning_rate": 0.007, "epochs": 1})
    assert gb.fit(data, slow_features, schedule=schedule, out=tmp_path / "tuned").config.optim.learning_rate == 0.007
    gb.fit(data, slow_features, method="linear", out=tmp_path / "linear")
    assert "note: linear makes no gradient steps, so it does not use optim.learning_rate" in lines


def test_a_method_may_not_choose_other_clips_than_its_rivals():
    with pytest.raises(gb.InputError, match="configure may not change missing, because all methods get the same"):
        check_methods(["tests.support.custom_code:KeepsAllClips"], ("a", "b"), features())


def test_with_two_classes_our_c_is_half_that_of_scikit_learn():
    x = np.random.default_rng(0).normal(size=(40, 3))
    y = (x[:, 0] > 0).astype(np.int64)
    vectors, loss = torch.tensor(x).float(), partial(F.cross_entropy, target=torch.tensor(y), reduction="sum")
    ((weight, bias),) = regularization_path(vectors, loss, classes=2, strengths=[0.1])
    expected = LogisticRegression(C=0.2, tol=1e-8).fit(x, y).predict_proba(x)
    np.testing.assert_allclose((vectors @ weight.T + bias).softmax(1), expected, atol=0.002)
