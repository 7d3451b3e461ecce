"""The warning of a fused head that fits its training clips far worse than a unimodal head."""

import math
from dataclasses import replace

import numpy as np
import pytest

import gblend as gb
from gblend.results.underfitting import is_far_worse, underfitting
from gblend.runs.finished_runs import read_run
from gblend.schemas.run import HeadScore

pytestmark = pytest.mark.in_process


def score(accuracy, count=100, loss_nats=1.0):
    return HeadScore(loss_nats=loss_nats, metrics={"accuracy": accuracy}, count=count)


@pytest.mark.parametrize(
    ("fused", "unimodal", "expected"),
    [
        (score(0.5), score(0.9), True),
        (score(0.1), score(0.9, 50), True),
        (score(0.85), score(1.0), False),
        (score(0.5, 6), score(1.0, 6), False),
        (score(0.5), score(1.0, 50), False),
        (score(0.5), score(math.nan, 0), False),
        (score(0.0, loss_nats=math.nan), score(1.0), False),
    ],
    ids=["far", "far on common clips", "near", "few clips", "other clips", "no clip", "diverged"],
)
def test_only_a_large_gap_on_the_same_clips_counts(fused, unimodal, expected):
    assert is_far_worse(fused, unimodal) == expected


def fit(folder, method, settings):
    labels = np.arange(300) % 10
    noise = np.random.default_rng(0).normal(0, 0.05, (2, 300, 10))
    data = gb.Dataset.from_arrays({"a": np.eye(10)[labels] + noise[0], "b": noise[1]}, labels, out=folder / "data")
    return read_run(
        gb.fit(data, gb.recipes.small_cpu().with_settings(settings), method=method, out=folder / "run").path
    )


def test_a_head_that_does_not_learn_gets_one_warning_with_its_remedy(tmp_path, lines):
    run = fit(tmp_path, "equal", {"model.fused_projection": 0, "model.fused_hidden": 1})
    (warning,) = [line for line in lines if "underfits" in line]
    assert "--model.fused-projection" in warning
    history = tuple(replace(record, weights={"a": 0.9, "b": 0.09, "fused": 0.01}) for record in run.history)
    assert "loss weight" in underfitting(replace(run, history=history))


@pytest.mark.parametrize(("method", "settings"), [("equal", {}), ("fixed", {"blend.fixed_weights": (1, 1, 0)})])
def test_a_head_that_learns_or_is_not_trained_gets_none(method, settings, tmp_path):
    run = fit(tmp_path, method, settings)
    assert run.history[-1].train["a"].value > 0.9
    assert underfitting(run) == ""


def test_a_fused_head_that_an_estimate_has_starved_points_to_the_stack(tmp_path):
    run = fit(tmp_path, "tracked", {"predict_by": "fused"})

    def note(*, weight=0.05, fused=0.8, stack=0.9, predict_by="fused"):
        first = replace(run.estimates[0], weights=(0.9 - weight, 0.1, weight))
        predictions = replace(run.result.predictions, scores={"val": {"stack": score(stack)}})
        result = replace(
            run.result, scores={"val": {"fused": score(fused)}}, predictions=predictions, predict_by=predict_by
        )
        return underfitting(replace(run, result=result, estimates=(first,)))

    assert all(text in note() for text in ("0.05", "0.800", "0.900", "--predict-by stack"))
    assert note(weight=0.1) == note(fused=0.81) == note(predict_by="stack") == ""
