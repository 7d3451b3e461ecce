"""Whole runs with several tasks or multi-label tasks: weights, probes, scores and results of every task."""

import json
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import sklearn.metrics

from gblend.config import BlendConfig
from gblend.methods import RunSpec, needed_runs, with_needed_runs
from gblend.runs.runner import Runner
from gblend.schemas.heads import heads_by_task
from gblend.schemas.run import epoch_record
from gblend.scoring.head_outputs import load_outputs
from gblend.storage.documents import read_lines
from tests.support.several_tasks import BRANCHES, HEADS, SOME, SOME_EVENTS, TWO
from tests.support.tiny import EVENT, MODALITIES, VERB, tiny_config, tiny_data
from tests.support.trained_runs import estimates_of

pytestmark = pytest.mark.slow


def train_run(root: Path, methods, tasks, config=None, data=None):
    config = config or tiny_config()
    data = data or tiny_data(tasks=tasks)
    results = {}
    for run in with_needed_runs([RunSpec(method=method, seed=0) for method in methods], MODALITIES, config):
        needed = {head: str(root / other.name) for head, other in needed_runs(run, MODALITIES, config).items()}
        runner = Runner(data=data, config=config, data_path="memory")
        results[run.method] = runner.run(run, str(root / run.name), needed)
    return results


def test_a_result_counts_classes_without_training_clips(tmp_path):
    data = replace(tiny_data(tasks=TWO), class_counts={"verb": [9, 8, 7], "noun": [24, 0]})
    assert train_run(tmp_path, ["uni:rgb"], TWO, data=data)["uni:rgb"].untrained_classes == {"noun": 1}
    assert json.loads((tmp_path / "uni-rgb-s0" / "result.json").read_text())["untrained_classes"] == {"noun": 1}


@pytest.mark.parametrize(
    ("method", "scale"), [("equal", "one"), *((each, "heads") for each in ("online", "tracked", "offline"))]
)
def test_the_weights_of_every_task_have_the_same_sum(tmp_path, method, scale):
    config = tiny_config(blend=BlendConfig(first_epochs=2, next_epochs=1, scale=scale, refit_epochs=0))
    train_run(tmp_path, [method], TWO, config)
    for line in read_lines(str(tmp_path / f"{method}-s0" / "history.jsonl"))[1:]:
        record = epoch_record(line)
        assert list(record.weights) == list(HEADS)
        for heads in heads_by_task(HEADS).values():
            assert sum(record.weights[head] for head in heads) == pytest.approx(1.0 if scale == "one" else 4.0)


def test_every_task_has_its_own_weights(tmp_path):
    train_run(tmp_path, ["offline"], TWO)
    verb, noun = estimates_of(tmp_path / "offline-s0")
    assert (verb.heads, noun.heads) == (HEADS[:4], HEADS[4:])
    assert verb.weights != noun.weights
    for estimate in (verb, noun):
        gain = np.maximum(estimate.generalization, 0)
        score = gain / np.square(estimate.overfitting)
        np.testing.assert_allclose(estimate.weights, score / score.sum(), rtol=1e-9)


def test_a_probe_trains_the_heads_of_all_tasks_and_is_the_single_modality_run(tmp_path):
    train_run(tmp_path, ["offline"], TWO)
    verb, noun = estimates_of(tmp_path / "offline-s0")
    last = epoch_record(read_lines(str(tmp_path / "uni-flow-s0" / "history.jsonl"))[-1])
    assert list(last.heldout) == ["verb/flow", "noun/flow"]
    assert last.weights == {"verb/flow": 1.0, "noun/flow": 1.0}
    at = BRANCHES.index("flow")
    assert (verb.end_valid[at], noun.end_valid[at]) == tuple(score.loss_nats for score in last.heldout.values())


def test_the_score_of_all_tasks_together_is_reported_for_every_branch_and_predictor(tmp_path):
    runs = train_run(tmp_path, ["equal", "ensemble"], TWO)
    result = runs["equal"]
    outputs = {task: load_outputs(str(tmp_path / "equal-s0" / "predictions.npz"), task) for task in ("verb", "noun")}
    at = BRANCHES.index("fused")
    correct = [
        outputs[task]["test"].log_probs[at].argmax(axis=1) == outputs[task]["test"].labels for task in ("verb", "noun")
    ]
    fused = result.scores["test"]["fused"]
    assert fused.value == np.mean(correct[0] & correct[1])
    assert fused.loss_nats == pytest.approx(
        result.scores["test"]["verb/fused"].loss_nats + result.scores["test"]["noun/fused"].loss_nats
    )
    predictors = result.predictions.scores["test"]
    assert [name for name in predictors if "/" not in name] == ["fused", "best-head", "mean", "stack", "refit"]
    assert predictors["fused"] == fused
    assert predictors["verb/mean"].value >= predictors["mean"].value <= predictors["noun/mean"].value
    assert set(runs["ensemble"].scores["test"]) == {"mean", "verb/mean", "noun/mean"}


def test_top_five_of_all_tasks_is_the_product_of_their_probabilities(tmp_path):
    result = train_run(tmp_path, ["naive"], TWO)["naive"]
    outputs = {
        task: load_outputs(str(tmp_path / "naive-s0" / "predictions.npz"), task)["test"] for task in ("verb", "noun")
    }
    product = np.exp(outputs["verb"].log_probs[0][:, :, None] + outputs["noun"].log_probs[0][:, None, :]).reshape(7, 6)
    labels = outputs["verb"].labels * 2 + outputs["noun"].labels
    expected = sklearn.metrics.top_k_accuracy_score(labels, product, k=5, labels=range(6))
    assert result.scores["test"]["fused"].metrics["top5"] == pytest.approx(expected)


def test_with_a_multilabel_task_the_mean_metric_of_the_tasks_is_reported(tmp_path):
    scores = train_run(tmp_path, ["naive"], (VERB, EVENT))["naive"].scores["test"]
    assert scores["fused"].metrics == {
        "mean": pytest.approx((scores["verb/fused"].value + scores["event/fused"].value) / 2)
    }


@pytest.mark.release
@pytest.mark.parametrize("tasks", [(EVENT,), (SOME, SOME_EVENTS)], ids=["several labels", "partly labelled tasks"])
def test_every_method_runs_to_its_end(tmp_path, tasks):
    methods = ["online", "uncertainty", "early-stop", "pretrain", "offline", "ensemble+naive", "dropout", "tracked"]
    blend = BlendConfig(first_epochs=1, next_epochs=1, measure="accuracy")
    runs = train_run(tmp_path, methods, tasks, tiny_config(epochs=2, blend=blend))
    for result in runs.values():
        for score in (
            *result.scores["test"].values(),
            *(result.predictions.scores["test"].values() if result.predictions else ()),
        ):
            assert np.isfinite(score.loss_nats)
            assert np.isfinite(score.value)
    json.loads((tmp_path / "online-s0" / "result.json").read_text())


def test_a_multilabel_task_is_learned(tmp_path):
    train_run(tmp_path, ["equal"], (EVENT,), tiny_config(epochs=8))
    history = [epoch_record(line) for line in read_lines(str(tmp_path / "equal-s0" / "history.jsonl"))]
    for head in BRANCHES:
        assert history[-1].train[head].loss_nats < history[0].train[head].loss_nats
    assert history[-1].train["flow"].value > 0.9


def test_outputs_of_several_tasks_name_them(tmp_path):
    train_run(tmp_path, ["naive"], TWO)
    path = str(tmp_path / "naive-s0" / "predictions.npz")
    assert np.load(path)["tasks"].tolist() == ["verb", "noun"]
    assert list(load_outputs(path, "noun")) == ["heldout", "val", "test"]
    with pytest.raises(ValueError, match="has no task ''; it has verb, noun"):
        load_outputs(path)
