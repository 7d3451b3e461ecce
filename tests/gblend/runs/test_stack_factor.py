"""Runs on features, of which ``text`` makes its head overconfident, and ``voice`` is pure noise."""

from pathlib import Path

import numpy as np
import onnxruntime
import pytest
import torch
from scipy.special import expit, softmax

import gblend as gb
from gblend.jobs.cli import main
from gblend.storage.documents import read_json, write_json
from tests.support.feature_tables import write_features
from tests.support.trained_runs import history_of

pytestmark = [pytest.mark.slow, pytest.mark.in_process]

HERE = gb.ComputeConfig(in_process=True)
CONFIG = gb.recipes.features().with_settings(
    {"epochs": 2, "min_epoch_steps": 40, "optim.learning_rate": 0.02, "predict_by": "stack"}
)

SPLITS = np.repeat(["train", "val", "test"], [150, 300, 20])
CLASSES = np.arange(len(SPLITS)) % 2
RNG = np.random.default_rng(0)
FEATURES = {
    "text": (RNG.normal(size=(len(SPLITS), 100)) + 0.1 * (2 * CLASSES[:, None] - 1)).astype(np.float32),
    "voice": RNG.normal(size=(len(SPLITS), 3)).astype(np.float32),
}
TEST = {name: values[SPLITS == "test"] for name, values in FEATURES.items()}
TRUTH = CLASSES[SPLITS == "test"]


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    return write_features(tmp_path_factory.mktemp("one-task"), FEATURES, {"label": CLASSES.astype(str)}, SPLITS)


@pytest.fixture(scope="module")
def run(data, tmp_path_factory):
    return gb.fit(data, CONFIG, method="equal", out=tmp_path_factory.mktemp("stack") / "run", compute=HERE)


def predictions_of(run):
    return read_json(f"{run.path}/result.json")["predictions"]


def test_the_head_that_guesses_gets_little_weight_and_a_note_names_the_factor(run, capsys):
    chosen = predictions_of(run)
    assert chosen["stack_weights"]["voice"] < 0.4
    assert chosen["stack_factors"][""] < 0.7
    assert main(["evaluate", "--run", run.path]) == 0
    printed = " ".join("".join(capsys.readouterr()).split())
    assert f"stack multiplies its weights by {chosen['stack_factors']['']:.2f}." in printed


def test_the_score_and_predict_agree_on_the_only_head_that_is_left(run):
    predictions = run.predict({"text": TEST["text"], "voice": [None] * len(TRUTH)})
    stack, text = (np.array([each.outputs[name] for each in predictions]) for name in ("stack", "text"))
    np.testing.assert_allclose(stack, softmax(predictions_of(run)["stack_factors"][""] * np.log(text), 1), atol=1e-5)
    score = read_json(f"{run.path}/result.json")["without"]["voice"]["test"]["stack"]
    assert score["loss_nats"] == pytest.approx(-np.log(stack[np.arange(len(TRUTH)), TRUTH]).mean(), abs=1e-5)


def outputs_of_network(run, present, _folder):
    with torch.no_grad():
        return gb.load_network(run.path)(TEST, {name: torch.from_numpy(has) for name, has in present.items()})


def outputs_of_onnx(run, present, folder):
    run.export_onnx(folder / "model.onnx")
    session = onnxruntime.InferenceSession(folder / "model.onnx")
    outputs = session.run(None, TEST | {f"has_{name}": has for name, has in present.items()})
    names = [each.name.removeprefix("probabilities/") for each in session.get_outputs()]
    return dict(zip(names, outputs, strict=True))


@pytest.mark.parametrize("predict", [outputs_of_network, pytest.param(outputs_of_onnx, marks=pytest.mark.release)])
def test_each_task_has_its_factor_also_with_very_confident_heads(predict, tmp_path):
    labels = {"label.kind": CLASSES.astype(str), "label.tags": [["a"] if each else ["b", "c"] for each in CLASSES]}
    data = write_features(tmp_path, FEATURES, labels, SPLITS)
    run = gb.fit(data, CONFIG, method="equal", out=tmp_path / "run", compute=HERE)
    chosen = predictions_of(run)
    assert len({1.0, *chosen["stack_factors"].values()}) == 3

    present = {"text": np.ones(len(TRUTH), dtype=bool), "voice": np.arange(len(TRUTH)) > 4}
    outputs = predict(run, present, tmp_path)
    for task, factor in chosen["stack_factors"].items():
        stored = gb.load_outputs(f"{run.path}/predictions.npz", task)["test"]
        log_probs = stored.log_probs.astype(np.float64)
        logits = log_probs - np.log(-np.expm1(log_probs)) if task == "tags" else log_probs
        has_head = np.stack([present.get(head, present["voice"]) for head in stored.heads])
        weights = np.array([[chosen["stack_weights"][f"{task}/{head}"]] for head in stored.heads]) * has_head
        weights = np.where(weights.any(axis=0), weights, has_head)
        summed = factor * np.einsum("hc,hck->ck", weights / weights.sum(axis=0), logits)
        expected = expit(summed) if task == "tags" else softmax(summed, axis=1)
        np.testing.assert_allclose(outputs[f"{task}/stack"], expected, atol=1e-4)


@pytest.mark.release
@pytest.mark.parametrize(("version", "is_damped"), [(9, False), (10, True)])
def test_runs_that_join_a_comparison_get_its_rule_also_for_their_epochs(data, tmp_path, version, is_damped):
    config = CONFIG.with_settings({"patience": 1})
    options = {"seeds": [0], "out": tmp_path, "compute": HERE}
    gb.compare(data, config, methods=["uni:text"], **options)
    for file in map(str, tmp_path.glob("runs/*/config.json")) if version == 9 else ():
        write_json(file, {k: v for k, v in read_json(file).items() if k != "stack_sum"} | {"settings_version": 9})
    runs = {run.method: run for run in gb.compare(data, config, methods=["equal", "ensemble"], **options).runs}
    for method in ("equal", "ensemble"):
        assert (predictions_of(runs[method])["stack_factors"][""] < 1) == is_damped
    result = read_json(f"{runs['equal'].path}/result.json")
    kept = history_of(Path(runs["equal"].path))[result["kept_epoch"]]
    assert kept.val.loss_nats == pytest.approx(result["predictions"]["scores"]["val"]["stack"]["loss_nats"])
