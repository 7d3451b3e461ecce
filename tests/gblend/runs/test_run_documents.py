"""The files of a run are complete and can be read back."""

from dataclasses import replace

import numpy as np
import pytest

from gblend.config import LossConfig, OptimConfig
from gblend.networks.checkpoint import read_checkpoint
from gblend.networks.make_model import make_model
from gblend.results.text_format import decimal
from gblend.runs.finished_runs import read_run
from gblend.schemas.run import epoch_record, run_result
from gblend.scoring.head_outputs import join_outputs, load_outputs
from gblend.scoring.predictors import score_predictions
from gblend.storage.documents import read_json, read_lines, to_json, write_json
from gblend.training.measure import measure
from gblend.workers.runs_report import result_text
from tests.support.tiny import CLASSES, MODALITIES, NOUN, VERB, tiny_config, tiny_data
from tests.support.trained_runs import (
    remove_new_settings,
    train_offline,
    train_run,
    train_single_modalities,
)

pytestmark = pytest.mark.slow


def test_weights_can_be_computed_again_from_the_estimate_record(tmp_path):
    record = train_offline(tmp_path)
    start, end = (
        np.subtract(getattr(record, f"{at}_valid"), getattr(record, f"{at}_train")) for at in ("start", "end")
    )
    generalization = np.subtract(record.start_valid, record.end_valid)
    np.testing.assert_allclose(record.generalization, generalization, atol=1e-12)
    np.testing.assert_allclose(record.overfitting, end - start, atol=1e-12)
    score = np.maximum(generalization, 0) / (end - start) ** 2
    np.testing.assert_allclose(record.weights, score / score.sum(), rtol=1e-9)
    assert record.heads == (*MODALITIES, "fused")
    assert all(se > 0 for se in record.overfitting_se)


def test_history_has_every_head_after_every_epoch(tmp_path):
    train_run(tmp_path / "equal", "equal")
    lines = read_lines(str(tmp_path / "equal" / "history.jsonl"))
    assert {*lines[1]} == {"epoch", "train", "heldout", "weights", "learning_rate"}, "as release 0.1.0 has written it"
    assert {*lines[0]} == {*lines[1], "guessing"}
    history = [epoch_record(line) for line in lines]
    assert [record.epoch for record in history] == [0, 1, 2, 3]
    for record in history:
        assert list(record.train) == list(record.heldout) == [*MODALITIES, "fused"]
        assert all(score.count == 9 for score in (*record.train.values(), *record.heldout.values()))


def test_checkpoint_holds_the_network_that_was_scored(tmp_path):
    result = train_run(tmp_path / "equal", "equal")
    model = make_model(MODALITIES, len(CLASSES), tiny_config().model, seed=99)
    model.load_state_dict(read_checkpoint(str(tmp_path / "equal" / "checkpoint.pt")))
    data = tiny_data()
    scores = measure(model, data.splits["test"], spec=data.spec)
    for head, losses in scores.items():
        found, stored = losses.score(), result.scores["test"][head]
        assert (found.loss_nats, found.value, found.count) == (stored.loss_nats, stored.value, stored.count)


def test_predictors_can_be_scored_again_from_the_stored_outputs(tmp_path):
    result = train_run(tmp_path / "equal", "equal")
    stored = load_outputs(str(tmp_path / "equal" / "predictions.npz"))
    assert list(stored) == ["heldout", "val", "test"]
    splits = {split: stored[split] for split in ("val", "test")}
    again = score_predictions(stored["heldout"], splits)
    for split, scores in again.scores.items():
        assert scores == {name: score for name, score in result.predictions.scores[split].items() if name != "refit"}
    assert again.stack_weights == result.predictions.stack_weights
    assert list(result.predictions.scores["test"]) == ["fused", "best-head", "mean", "stack", "refit"]
    assert result.predictions.scores["test"]["fused"] == result.scores["test"]["fused"]
    assert run_result(read_json(str(tmp_path / "equal" / "result.json"))) == result


@pytest.mark.parametrize("predictor", ["fused", "best-head", "mean", "stack"])
def test_network_with_several_heads_is_scored_by_the_chosen_predictor(tmp_path, predictor):
    result = train_run(tmp_path / "equal", "equal", config=tiny_config(predict_by=predictor))
    assert result.primary == predictor
    assert result.primary_score("test") == result.predictions.scores["test"][predictor]
    val = result.primary_score("val").value
    assert result_text(result).startswith(f"equal seed 0: {predictor} accuracy val {decimal(val)}, test ")


def test_network_with_a_single_head_is_scored_by_that_head(tmp_path):
    result = train_run(tmp_path / "uni", "uni:rgb", config=tiny_config(predict_by="stack"))
    assert result.primary == "rgb"
    assert result.primary_score("test") == result.scores["test"]["rgb"]


def test_chosen_predictor_scores_each_task_and_all_tasks_together(tmp_path):
    data = tiny_data(tasks=(VERB, NOUN))
    result = train_run(tmp_path / "equal", "equal", config=tiny_config(predict_by="stack"), data=data)
    for task, name in (("verb", "verb/stack"), ("", "stack")):
        assert result.primary_score("test", task) == result.predictions.scores["test"][name]


@pytest.mark.parametrize(("predict_by", "predictor"), [("stack", "stack"), ("fused", "mean")])
def test_ensemble_is_scored_by_the_chosen_predictor_or_the_mean(tmp_path, predict_by, predictor):
    config = tiny_config(predict_by=predict_by)
    probes = train_single_modalities(tmp_path, config)
    result = train_run(tmp_path / "ensemble", "ensemble", config=config, needed=probes)
    assert result.primary == predictor
    assert result.primary_score("test") == result.scores["test"][predictor]
    assert result.primary_score("test") == result.predictions.scores["test"][predictor]


@pytest.mark.parametrize("method", ["equal", "ensemble"])
def test_finished_run_is_read_back_with_another_predictor_and_not_trained_again(tmp_path, method):
    probes = train_single_modalities(tmp_path) if method == "ensemble" else None
    train_run(tmp_path / "run", method, needed=probes)
    written = (tmp_path / "run" / "predictions.npz").stat().st_mtime_ns
    again = train_run(tmp_path / "run", method, config=tiny_config(predict_by="stack"), needed=probes)
    assert (tmp_path / "run" / "predictions.npz").stat().st_mtime_ns == written
    assert again.primary == "stack"
    fresh = train_run(tmp_path / "fresh", method, config=tiny_config(predict_by="stack"), needed=probes)
    assert again == replace(fresh, seconds=again.seconds)
    assert read_run(str(tmp_path / "run"), "stack").result == again


def test_finished_run_of_an_earlier_version_without_predict_by_is_read_back(tmp_path):
    first = train_run(tmp_path / "run", "uni:rgb")
    config = read_json(str(tmp_path / "run" / "config.json"))
    del config["predict_by"]
    write_json(str(tmp_path / "run" / "config.json"), config)
    assert train_run(tmp_path / "run", "uni:rgb") == first


def test_setting_that_an_earlier_version_lacks_counts_as_its_default(tmp_path):
    first = train_run(tmp_path / "run", "uni:rgb")
    remove_new_settings(tmp_path / "run")
    assert train_run(tmp_path / "run", "uni:rgb") == first
    with pytest.raises(ValueError, match=r"other settings \(optim.clip_norm: None there, 1.0 now\)"):
        train_run(tmp_path / "run", "uni:rgb", config=tiny_config(optim=OptimConfig(learning_rate=0.05, clip_norm=1.0)))


def test_result_without_predictions_can_be_read(tmp_path):
    """A model with a single head has none, and neither has a run of an earlier version."""
    result = train_run(tmp_path / "uni", "uni:rgb")
    assert result.predictions is None
    values = to_json(result)
    del values["predictions"]
    assert run_result(values) == result


def test_ensemble_of_probes_can_be_scored_from_their_stored_outputs(tmp_path):
    train_offline(tmp_path)
    names = [f"uni-{name}-s0" for name in MODALITIES]
    stored = {name: load_outputs(str(tmp_path / name / "predictions.npz")) for name in [*names, "naive-s0"]}
    for members in (names, [*names, "naive-s0"]):
        heldout, test = (join_outputs({name: stored[name][split] for name in members}) for split in ("heldout", "test"))
        scores = score_predictions(heldout, {"test": test})
        assert len(scores.stack_weights) == len(members)
        assert scores.scores["test"]["stack"].count == 7


def test_finished_run_is_read_back_and_not_trained_again(tmp_path):
    first = train_run(tmp_path / "run", "uni:rgb")
    written = (tmp_path / "run" / "checkpoint.pt").stat().st_mtime_ns
    assert train_run(tmp_path / "run", "uni:rgb") == first
    assert (tmp_path / "run" / "checkpoint.pt").stat().st_mtime_ns == written


def test_finished_run_with_other_settings_is_refused_with_the_difference(tmp_path):
    train_run(tmp_path / "run", "uni:rgb")
    with pytest.raises(ValueError, match=r"other settings \(epochs: 3 there, 4 now\)"):
        train_run(tmp_path / "run", "uni:rgb", config=tiny_config(epochs=4))


def test_a_fused_head_that_is_never_trained_predicts_nothing(tmp_path):
    blend = replace(tiny_config().blend, fixed_weights=(0.5, 0.0, 0.5, 0.0))
    result = train_run(tmp_path / "run", "fixed", config=tiny_config(blend=blend))
    assert (result.predict_by, result.primary, result.untrained_heads) == ("fused", "stack", ("flow", "fused"))
    assert set(result.predictions.ranking) == {"rgb", "logmel"}
    assert result.predictions.stack_weights["fused"] == 0.0
    stored = load_outputs(tmp_path / "run" / "predictions.npz")
    assert score_predictions(stored["heldout"], {"test": stored["test"]}).ranking == result.predictions.ranking
    outputs = stored["test"]
    both = np.exp(outputs.log_probs[[outputs.heads.index(head) for head in ("rgb", "logmel")]]).mean(axis=0)
    accuracy = (both.argmax(axis=1) == outputs.labels).mean()
    assert result.predictions.scores["test"]["mean"].value == pytest.approx(accuracy)


def test_a_network_can_learn_from_all_clips_with_nothing_to_score(tmp_path):
    data = replace(tiny_data(), splits={})
    result = train_run(tmp_path / "run", "equal", config=tiny_config(predict_by="stack"), data=data)
    assert (result.scores, result.predictions.scores) == ({}, {})
    assert result_text(result).startswith("equal seed 0: not scored, ")
    assert read_run(str(tmp_path / "run")).result == result


def test_runs_are_compared_by_the_metric_that_the_settings_choose(tmp_path):
    config = tiny_config(loss=LossConfig(class_weights="balanced"))
    result = train_run(
        tmp_path / "run", "uni:rgb", config=config, data=replace(tiny_data(), class_counts={"": [2, 2, 2]})
    )
    assert result.primary_score("test").metric == "balanced_accuracy"
    assert "balanced accuracy val" in result_text(result)
    metrics = {
        by: read_run(str(tmp_path / "run"), None, by).result.primary_score("test").metric for by in ("f1", "accuracy")
    }
    assert metrics == {"f1": "f1", "accuracy": "accuracy"}
