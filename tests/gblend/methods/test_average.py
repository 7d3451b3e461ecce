"""The method linear+equal, and the folds and intervals with which `auto` scores it."""

import copy
from functools import partial

import numpy as np
import pytest
import torch
from scipy import stats
from sklearn.metrics import adjusted_rand_score

import gblend as gb
from gblend.data.folds import group_folds, similar_clusters
from gblend.data.run_data import join_clips, load_run_data
from gblend.methods.average import fit_average
from gblend.networks.average import MeanProbability
from gblend.results.model_score import bootstrap_variance, interval
from gblend.runs.average_trainer import network_seed
from gblend.runs.finished_runs import read_run
from tests.support.feature_tables import CLASSES, SPLITS, noisy_vectors, write_features
from tests.support.interrupted_runs import SAVED, stop_before, stop_when
from tests.support.trained_runs import assert_same_parameters

pytestmark = pytest.mark.in_process

CONFIG = gb.recipes.features().with_settings({"epochs": 3, "model.tensor_width": 32})
HERE = gb.ComputeConfig(in_process=True)
FEATURES = {"a": noisy_vectors(8, seed=0), "b": np.repeat(noisy_vectors(4, seed=1)[:, None], 3, axis=1)}


def fit(data, out, refit_on="none", **settings):
    config = CONFIG.with_settings({"blend.refit_on": refit_on, **settings})
    return gb.fit(data, config, method="linear+equal", out=out, compute=HERE)


def test_the_head_is_the_mean_probability_with_a_temperature_for_each_task():
    head, logits = MeanProbability({"one": 3, "several": 2}), torch.randn(4, 2, 5) * 3
    head.temperature[:], head.is_multi_label[1] = torch.tensor([2.0, 0.5]), True
    one, several = head(logits.flatten(1)).split([3, 2], dim=1)
    torch.testing.assert_close((one * 2).softmax(dim=1), logits[..., :3].softmax(dim=2).mean(dim=1))
    torch.testing.assert_close((several * 0.5).sigmoid(), logits[..., 3:].sigmoid().mean(dim=1))


@pytest.mark.guarantee("honest-scores")
def test_a_refit_learns_from_val_and_never_from_test(tmp_path):
    """Train lacks the third class, so a model of train alone has at most two thirds right."""
    features = {"a": FEATURES["a"] + 30 * (CLASSES == 2)[:, None], "b": FEATURES["b"] + 30 * CLASSES[:, None, None]}
    labels = [
        None if (split, label) == ("train", 2) else label for split, label in zip(SPLITS, CLASSES.tolist(), strict=True)
    ]
    run = fit(write_features(tmp_path / "true", features, {"label": labels}), tmp_path / "run", "val")
    assert list(run.scores) == ["test"]
    assert run.scores["test"] > 0.8
    assert run.to_json()["branch_epochs"] == 1 + 2 * CONFIG.epochs
    wrong = [(label + 1) % 3 if split == "test" else label for split, label in zip(SPLITS, labels, strict=True)]
    fit(write_features(tmp_path / "wrong", features, {"label": wrong}), tmp_path / "same", "val")
    assert_same_parameters(tmp_path / "run", tmp_path / "same")


@pytest.mark.release
def test_it_learns_several_tasks_and_labels_and_is_exported(tmp_path):
    labels = {
        "label.kind": CLASSES,
        "label.tags": [["odd"] * (at % 2) + ["large"] * (at > 0) for at in CLASSES.tolist()],
    }
    run = fit(write_features(tmp_path, FEATURES, labels), tmp_path / "run")
    assert min(run.scores.values()) > 0.75
    pytest.importorskip("onnxruntime")
    run.export_onnx(tmp_path / "model.onnx")  # It compares the outputs with those of PyTorch.


def test_patience_ends_both_fits_and_every_epoch_has_a_record(tmp_path):
    run = fit(write_features(tmp_path, FEATURES), tmp_path / "run", "val", epochs=40, patience=1, min_epoch_steps=0)
    result = read_run(run.path).result
    assert result.epochs == result.kept_epoch + 1 < 40
    assert set(run.history["epoch"].to_pylist()) == set(range(result.epochs + 1))
    assert result.branch_epochs == result.epochs + result.kept_epoch + 1


@pytest.mark.guarantee("resume")
def test_a_run_resumes_in_both_fits_and_has_the_model_of_a_fit_outside_a_run(tmp_path):
    data = write_features(tmp_path, FEATURES)
    train = partial(fit, data, tmp_path / "run", "val", min_epoch_steps=0)
    stop_before(train, f"epochs: {SAVED}", times=2)
    stop_before(train, f"refit: {SAVED}", times=2)
    with stop_when(lambda _: False) as moments:
        run = train()
    assert "epochs: step" not in moments
    clips, model = load_run_data(data.path, run.config), run.load_model().network
    trained, val = copy.deepcopy(model.state_dict()), clips.splits["val"]
    model.heads["fused"].temperature.fill_(1.0)
    fit_average(model, clips, run.config, val=val, final=join_clips([clips.train, val]), seed=network_seed(0))
    torch.testing.assert_close(trained, model.state_dict(), rtol=0, atol=0)


def test_a_run_that_release_0_3_0_has_saved_starts_anew(tmp_path, monkeypatch):
    train = partial(fit, write_features(tmp_path, FEATURES), min_epoch_steps=0)
    with monkeypatch.context() as patch:  # As in that release, the plain trainer saves the average.
        patch.setattr("gblend.runs.make_trainer.Average", type(None))
        stop_before(partial(train, tmp_path / "old"), f"epochs: {SAVED}")
    stop_before(partial(train, tmp_path / "old"), f"epochs: {SAVED}", times=2)
    assert train(tmp_path / "old").history == train(tmp_path / "new").history
    assert_same_parameters(tmp_path / "old", tmp_path / "new")


def test_a_comparison_refuses_a_refit_and_prints_the_command_for_it(tmp_path):
    data = write_features(tmp_path, FEATURES)
    with pytest.raises(gb.InputError, match="no run may train on it"):
        gb.compare(data, CONFIG.with_settings({"blend.refit_on": "val"}), methods=["linear+equal"], out=tmp_path / "c")
    comparison = gb.compare(data, CONFIG, methods=["linear"], seeds=[0], out=tmp_path / "c", compute=HERE)
    assert "--method linear+equal --blend.refit-on val" in comparison.to_text()


def test_the_brief_text_of_a_comparison_has_one_row_for_a_method_and_ends_with_commands(tmp_path):
    data, config = write_features(tmp_path, FEATURES), CONFIG.with_settings({"min_epoch_steps": 0})
    comparison = gb.compare(data, config, methods=["equal"], seeds=[0], out=tmp_path / "c", compute=HERE)
    lines = comparison.to_text(brief=True).splitlines()
    assert lines[0] == comparison.advice[0]
    assert sum(line.startswith(("logistic regression  ", "equal weights  ")) for line in lines) == 2
    assert lines[-2].endswith("--in-process")
    assert lines[-1].startswith("  gblend evaluate")


def test_folds_keep_groups_and_balance_classes():
    rng = np.random.default_rng(0)
    groups = rng.integers(60, size=1200)
    labels = (groups % 4 == 0).astype(int)
    folds = group_folds(labels.tolist(), groups, 5, seed=0)
    assert all(len(set(folds[groups == group])) == 1 for group in range(60))
    assert np.bincount(folds[labels == 1]) == pytest.approx(labels.sum() / 5, rel=0.15)


def test_clusters_find_sources_also_in_blocks(monkeypatch):
    monkeypatch.setattr("gblend.data.folds.BLOCK_CLIPS", 300)
    rng = np.random.default_rng(0)
    sources, classes = np.arange(1000) // 10, np.arange(1000) % 2
    features = rng.normal(size=(100, 32))[sources] + 5 * classes[:, None] + 0.1 * rng.normal(size=(1000, 32))
    assert adjusted_rand_score(sources, similar_clusters(features.astype(np.float32), classes)) > 0.85


def test_the_interval_is_wilsons_for_independent_clips_and_covers_with_groups():
    correct = np.arange(400) < 340
    variance = bootstrap_variance(lambda rows: correct[rows].mean(), np.arange(400))
    expected = stats.binomtest(340, 400).proportion_ci(method="wilson")
    assert interval(0.85, variance, clips=400, groups=400) == pytest.approx(expected, abs=0.005)
    rng, groups, covered = np.random.default_rng(0), np.arange(400) // 20, 0
    for _ in range(100):
        hits = rng.random(400) < rng.beta(4, 1, size=20)[groups]  # 0.8 on average.
        variance = bootstrap_variance(lambda rows, hits=hits: hits[rows].mean(), groups)
        low, high = interval(hits.mean(), variance, clips=400, groups=20)
        covered += low < 0.8 < high
    assert covered >= 88  # Three standard deviations below 95. Without groups, it is about 70.


def test_a_class_may_have_the_name_of_a_split(tmp_path):
    for name in ("bus", "car", "train"):
        (tmp_path / name).mkdir()
        (tmp_path / name / f"{name}.jpg").write_text(name)
    assert gb.Manifest.from_folder(tmp_path).tasks[0].classes == ("bus", "car", "train")
