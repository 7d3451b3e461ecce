"""Finished runs as they are compared now, and error messages for directories that are none."""

import json
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from gblend.networks.make_model import make_model
from gblend.runs import run_scores
from gblend.runs.finished_runs import keep_choices, read_run
from gblend.schemas.run import RunResult
from gblend.scoring.compared_by import as_compared
from gblend.scoring.head_outputs import HeadOutputs, save_outputs
from tests.support.synthetic import result, write_run
from tests.support.tiny import tiny_config, tiny_data


def make_comparison(root: Path, *, finished: tuple[str, ...], unfinished: tuple[str, ...] = ()) -> str:
    for name in (*finished, *unfinished):
        (root / "runs" / name).mkdir(parents=True)
    for name in finished:
        (root / "runs" / name / "result.json").write_text(json.dumps({}))
    return str(root)


def test_message_for_a_comparison_names_one_of_its_runs_with_a_network(tmp_path):
    comparison = make_comparison(tmp_path, finished=("ensemble-s0", "equal-s0"), unfinished=("dropout-s0",))
    with pytest.raises(ValueError, match=rf"holds no result\.json; .*such as {comparison}/runs/equal-s0$"):
        read_run(f"{comparison}/")


def test_message_for_an_unfinished_comparison_says_so(tmp_path):
    with pytest.raises(ValueError, match="a comparison of which no run has finished"):
        read_run(make_comparison(tmp_path, finished=(), unfinished=("equal-s0",)))


@pytest.mark.parametrize("missing", ["drop", "zero"])
def test_a_finished_run_has_the_best_head_by_the_metric_that_it_is_now_compared_by(tmp_path, monkeypatch, missing):
    """One head names the class of nine clips in ten for all of them, the other tells both classes apart."""
    labels = np.repeat([0, 1], [90, 10])
    frequent, balanced = np.zeros(100, int), np.concatenate([np.repeat([0, 1], [76, 14]), np.ones(10, int)])
    log_probs = np.log(np.where(np.eye(2)[np.stack([frequent, balanced, 1 - labels])] > 0, 0.8, 0.2))
    outputs = HeadOutputs(
        heads=("rgb", "logmel", "fused"),
        log_probs=log_probs.astype(np.float32),
        counted=np.ones((3, 100), bool),
        labels=labels,
        positions=np.arange(100),
    )
    monkeypatch.setattr(run_scores, "keep_on_first_worker", lambda *_, **__: {"": outputs})
    data = tiny_data()
    data = replace(data, modalities=("rgb", "logmel"), splits={"test": data.splits["test"]})
    model = make_model(data.modalities, 2, tiny_config().model, seed=0)
    run = result("equal", 0, dict.fromkeys(outputs.heads, 0.5))

    def trained(metric: str) -> RunResult:
        scores = run_scores.score_run(model, data, refitted=None, metric=metric, stack_sum="at-most-one")
        new = replace(run, scores=scores.scores, predictions=scores.predictions, without=scores.without)
        return as_compared(new, {"predict_by": "best-head", "measure_by": metric})

    write_run(tmp_path, trained("accuracy"), config=tiny_config(missing=missing).to_json())
    save_outputs(f"{tmp_path}/predictions.npz", {"": {"heldout": outputs, "test": outputs}})
    again, expected = read_run(str(tmp_path), "best-head", "balanced-accuracy"), trained("balanced_accuracy")
    assert again.result.predictions == expected.predictions
    assert again.result.primary_score("test") == expected.primary_score("test")
    assert read_run(str(tmp_path)).result == trained("accuracy")
    score = again.result.primary_score("test", without="rgb")
    assert score == (expected.primary_score("test", without="rgb") if missing == "drop" else None)
    keep_choices(again, "balanced-accuracy")
    (tmp_path / "predictions.npz").unlink()
    assert read_run(str(tmp_path)).result == again.result
