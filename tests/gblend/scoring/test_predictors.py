"""Predictors, computed by hand for single clips; the stack is compared with SciPy and a grid."""

import dataclasses

import numpy as np
import pytest
import scipy.optimize
import scipy.special

from gblend.scoring.combine_heads import best_available, mean, stack
from gblend.scoring.fit_stack import fit_stack
from gblend.scoring.head_outputs import HeadOutputs, join_outputs
from gblend.scoring.predictors import (
    joint_score,
    prediction_of_head,
    rank_heads,
    score,
    score_heads,
    score_predictions,
)

CLASSES = 5


def outputs(
    strengths=(1.0, 0.5, 2.0),
    *,
    clips: int = 120,
    seed: int = 0,
    missing: float = 0.0,
    heads=("rgb", "logmel", "fused"),
) -> HeadOutputs:
    """Return outputs of heads with the given accuracy. Their errors are partly shared."""
    rng = np.random.default_rng(seed)
    labels = rng.integers(0, CLASSES, clips)
    logits = rng.normal(size=(len(strengths), clips, CLASSES)) + rng.normal(size=(clips, CLASSES))
    logits += np.array(strengths)[:, None, None] * np.eye(CLASSES)[labels]
    return HeadOutputs(
        heads=tuple(heads[: len(strengths)]),
        log_probs=scipy.special.log_softmax(logits, axis=2).astype(np.float32),
        counted=rng.random((len(strengths), clips)) >= missing,
        labels=labels,
        positions=np.arange(clips),
    )


def cross_entropy(weights, head_outputs: HeadOutputs) -> float:
    joined = scipy.special.log_softmax(np.tensordot(weights, head_outputs.log_probs.astype(np.float64), axes=1), axis=1)
    return float(-joined[np.arange(len(head_outputs.labels)), head_outputs.labels].mean())


def fitted(head_outputs: HeadOutputs, stack_sum="at-most-one"):
    return fit_stack(head_outputs.log_probs, head_outputs.usable(), head_outputs.labels, stack_sum=stack_sum)


@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize("strengths", [(1.0, 0.5), (2.0, -1.0, 0.5), (3.0, 2.0, 2.5), (0.2, 0.1, 0.0, 3.0, 1.0, 1.0)])
def test_the_stack_with_sum_one_reaches_the_minimum_that_scipy_finds(strengths, seed):
    head_outputs = outputs(strengths, seed=seed, heads=tuple("abcdef"))
    fit = fitted(head_outputs, stack_sum="one")
    reference = scipy.optimize.minimize(
        lambda w: cross_entropy(w, head_outputs),
        np.full(len(strengths), 1 / len(strengths)),
        method="SLSQP",
        bounds=[(0, 1)] * len(strengths),
        constraints={"type": "eq", "fun": lambda w: w.sum() - 1},
        options={"ftol": 1e-12},
    )
    assert fit.loss_nats == pytest.approx(cross_entropy(fit.weights, head_outputs), abs=1e-9)
    assert fit.loss_nats <= reference.fun + 1e-7
    assert fit.gap_nats < 1e-7
    np.testing.assert_allclose(fit.weights, reference.x, atol=0.01)


def test_no_point_of_a_fine_grid_is_better_than_the_stack():
    head_outputs = outputs()
    steps = np.linspace(0, 1, 41)
    grid = [(a, b, 1 - a - b) for a in steps for b in steps if a + b <= 1]
    assert fitted(head_outputs).loss_nats <= min(cross_entropy(np.array(point), head_outputs) for point in grid)


def test_the_fit_does_not_depend_on_the_size_of_chunks(monkeypatch):
    whole = fitted(outputs())
    monkeypatch.setattr("gblend.scoring.metrics.CHUNK_VALUES", 3 * CLASSES * 7)
    np.testing.assert_allclose(fitted(outputs()).weights, whole.weights, atol=1e-6)


def test_heads_worse_than_chance_get_no_weight():
    stack_of_heads = fitted(outputs((-3.0, 3.0, -3.0)))
    np.testing.assert_allclose(stack_of_heads.weights, [0, 1, 0], atol=1e-6)


def overconfident(head_outputs: HeadOutputs, by) -> HeadOutputs:
    log_probs = scipy.special.log_softmax(np.reshape(by, (-1, 1, 1)) * head_outputs.log_probs, axis=2)
    return dataclasses.replace(head_outputs, log_probs=log_probs.astype(np.float32))


def test_a_head_that_guesses_is_not_needed_to_damp_an_overconfident_one():
    head_outputs = overconfident(outputs((2.0, 0.0), clips=600), by=(5.0, 0.01))
    assert fitted(head_outputs, stack_sum="one").weights[1] > 0.7
    scores = score_predictions(head_outputs, {"test": head_outputs})
    assert scores.stack_weights == pytest.approx({"rgb": 1.0, "logmel": 0.0}, abs=1e-6)
    assert scores.stack_factors == pytest.approx({"": 1 / 5}, abs=0.03)  # Strength 2 at variance 2 is calibrated.


def test_at_the_smallest_factor_the_least_wrong_head_predicts_without_ties():
    head_outputs = outputs((-3.0, -1.0, -2.0))
    scores = score_predictions(head_outputs, {"test": outputs()})
    assert scores.stack_factors == pytest.approx({"": 0.01})
    assert scores.stack_weights == pytest.approx({"rgb": 0.0, "logmel": 1.0, "fused": 0.0}, abs=1e-6)
    assert scores.scores["test"]["stack"].metrics == score_heads({"": outputs()})["logmel"].metrics


def test_heads_that_give_all_classes_the_same_probability_keep_the_factor_one():
    assert fitted(overconfident(outputs(), by=0.0)).factor == 1


def test_the_factor_also_damps_the_only_head_that_is_left():
    head_outputs = overconfident(outputs(), by=5.0)
    alone = dataclasses.replace(head_outputs, counted=head_outputs.counted & np.array([[True], [False], [False]]))
    scores = score_predictions(head_outputs, {"test": alone})
    factor, by_predictor = scores.stack_factors[""], scores.scores["test"]
    assert factor < 0.5
    assert by_predictor["stack"].loss_nats == pytest.approx(cross_entropy([factor, 0, 0], alone))
    assert by_predictor["mean"].loss_nats == pytest.approx(cross_entropy([1, 0, 0], alone))


def test_two_copies_of_a_head_are_as_good_as_one():
    one = outputs((1.0,))
    twice = join_outputs({"a": one, "b": one})
    assert fitted(twice).loss_nats == pytest.approx(fitted(one).loss_nats)
    assert fitted(twice).weights.sum() == pytest.approx(1.0)


def test_the_stack_does_not_depend_on_the_order_of_heads():
    head_outputs = outputs()
    order = [2, 0, 1]
    permuted = dataclasses.replace(
        head_outputs, log_probs=head_outputs.log_probs[order], counted=head_outputs.counted[order]
    )
    np.testing.assert_allclose(fitted(permuted).weights, fitted(head_outputs).weights[order], atol=1e-5)


def test_the_stack_is_fitted_on_clips_with_outputs_of_all_heads():
    head_outputs = outputs(missing=0.3)
    whole = head_outputs.counted.all(axis=0)
    kept = dataclasses.replace(
        head_outputs,
        log_probs=head_outputs.log_probs[:, whole],
        counted=head_outputs.counted[:, whole],
        labels=head_outputs.labels[whole],
        positions=head_outputs.positions[whole],
    )
    assert fitted(head_outputs).clips == whole.sum() < 120
    np.testing.assert_allclose(fitted(head_outputs).weights, fitted(kept).weights, atol=1e-6)


def test_without_such_clips_the_weights_are_equal():
    head_outputs = outputs((1.0, 0.5), clips=4)
    apart = dataclasses.replace(
        head_outputs, counted=np.array([[True, True, False, False], [False, False, True, True]])
    )
    assert fitted(apart).weights.tolist() == [0.5, 0.5]
    assert fitted(apart).clips == 0


def test_a_diverged_head_gets_no_weight_and_affects_no_clip():
    head_outputs = outputs()
    broken = head_outputs.log_probs.copy()
    broken[1] = np.nan
    diverged = dataclasses.replace(head_outputs, log_probs=broken)
    without_it = dataclasses.replace(
        head_outputs,
        heads=("rgb", "fused"),
        log_probs=head_outputs.log_probs[[0, 2]],
        counted=head_outputs.counted[[0, 2]],
    )
    np.testing.assert_allclose(fitted(diverged).weights[[0, 2]], fitted(without_it).weights, atol=1e-6)
    assert fitted(diverged).weights[1] == 0
    scores, expected = (
        score_predictions(head_outputs, {"test": head_outputs}) for head_outputs in (diverged, without_it)
    )
    for predictor in ("best-head", "mean", "stack"):
        assert scores.scores["test"][predictor].value == expected.scores["test"][predictor].value
    assert scores.ranking[-1] == "logmel"


def test_clips_without_any_head_get_equal_probabilities_and_no_score():
    head_outputs = outputs(clips=3)
    nothing = dataclasses.replace(head_outputs, counted=np.zeros((3, 3), dtype=bool))
    for log_probs in (
        mean(nothing.log_probs, nothing.usable()),
        stack(nothing.log_probs, nothing.usable(), np.full(3, 1 / 3)),
        best_available(nothing.log_probs, nothing.usable(), [0, 1, 2]),
    ):
        np.testing.assert_allclose(np.exp(log_probs), 1 / CLASSES)
    found_scores = score_predictions(nothing, {"test": nothing}).scores["test"]
    assert {head_score.count for head_score in found_scores.values()} == {0}
    assert all(np.isnan(head_score.value) for head_score in found_scores.values())


def one_clip(head_outputs: HeadOutputs, clip: int):
    """Return the heads that a clip has, and their probabilities."""
    heads = np.flatnonzero(head_outputs.counted[:, clip])
    return heads, np.exp(head_outputs.log_probs[heads, clip].astype(np.float64))


WEIGHTS = np.array([0.5, 0.2, 0.3])


def test_every_predictor_uses_the_heads_that_a_clip_has():
    head_outputs = outputs(missing=0.4)
    usable = head_outputs.usable()
    predictions = (
        np.exp(mean(head_outputs.log_probs, usable)),
        np.exp(stack(head_outputs.log_probs, usable, WEIGHTS)),
        np.exp(best_available(head_outputs.log_probs, usable, [2, 0, 1])),
    )
    assert not usable.any(axis=0).all()  # some clips have nothing, some a part
    for clip in range(len(head_outputs.labels)):
        heads, probs = one_clip(head_outputs, clip)
        if heads.size == 0:
            continue
        share = WEIGHTS[heads] / WEIGHTS[heads].sum()
        geometric = np.prod(probs ** share[:, None], axis=0)
        first = probs[heads.tolist().index(next(h for h in (2, 0, 1) if h in heads))]
        for prediction, expected in zip(
            predictions, (probs.mean(axis=0), geometric / geometric.sum(), first), strict=True
        ):
            np.testing.assert_allclose(prediction[clip], expected, rtol=1e-5)


def test_heads_with_weight_zero_are_averaged_if_a_clip_has_no_others():
    head_outputs = outputs((1.0, 0.5), clips=4)
    usable = np.array([[False] * 4, [True] * 4])
    log_probs = stack(head_outputs.log_probs, usable, np.array([1.0, 0.0]))
    np.testing.assert_allclose(log_probs, head_outputs.log_probs[1], atol=1e-6)


def test_the_values_of_missing_heads_are_ignored():
    head_outputs = outputs(missing=0.4)
    nonsense = dataclasses.replace(
        head_outputs, log_probs=np.where(head_outputs.counted[:, :, None], head_outputs.log_probs, np.float32(-50.0))
    )
    assert score_predictions(nonsense, {"test": nonsense}) == score_predictions(head_outputs, {"test": head_outputs})


def test_heads_are_ranked_by_accuracy_and_then_by_loss_on_shared_clips():
    probs = np.array(
        [
            [[0.6, 0.4], [0.6, 0.4], [0.9, 0.1]],  # right on the first; the last clip is not everybody's
            [[0.9, 0.1], [0.9, 0.1], [0.5, 0.5]],  # the same, of lower loss on the first and higher on the second
            [[0.6, 0.4], [0.4, 0.6], [0.5, 0.5]],  # right on both
        ]
    )
    head_outputs = HeadOutputs(
        heads=("a", "b", "c"),
        log_probs=np.log(probs),
        counted=np.array([[True, True, True], [True, True, False], [True, True, False]]),
        labels=np.array([0, 1, 0]),
        positions=np.arange(3),
    )
    assert rank_heads(head_outputs) == [2, 0, 1]


def test_choices_are_made_on_v_and_scores_are_of_the_split():
    valid, test = outputs((3.0, 0.0, 1.0), seed=0), outputs((0.0, 3.0, 1.0), seed=1)
    scores = score_predictions(valid, {"test": test})
    assert scores.ranking == ("rgb", "fused", "logmel")
    assert scores.stack_clips == 120
    assert list(scores.scores["test"]) == ["fused", "best-head", "mean", "stack"]
    rgb = score(test.log_probs[0], test.labels, test.counted[0])
    assert scores.scores["test"]["best-head"].value == rgb.value
    assert scores.stack_weights["rgb"] == pytest.approx(fitted(valid).weights[0])


def test_the_fused_predictor_has_the_score_of_the_fused_head():
    head_outputs = outputs(missing=0.3)
    log_probs = head_outputs.log_probs[2, head_outputs.counted[2]]
    labels = head_outputs.labels[head_outputs.counted[2]]
    fused = score_predictions(head_outputs, {"test": head_outputs}).scores["test"]["fused"]
    assert fused.count == head_outputs.counted[2].sum()
    assert fused.value == (log_probs.argmax(axis=1) == labels).mean()
    assert fused.loss_nats == pytest.approx(-log_probs[np.arange(len(labels)), labels].mean())


def test_an_ensemble_is_better_than_its_best_network():
    """Each model alone is weak, and their errors are independent."""
    outputs_of_split = {}
    for split, seed in (("heldout", 0), ("test", 100)):
        labels = np.random.default_rng(seed).integers(0, CLASSES, 400)
        outputs_of_split[split] = {
            name: HeadOutputs(
                heads=(head,),
                log_probs=scipy.special.log_softmax(
                    np.random.default_rng(seed + at).normal(size=(1, 400, CLASSES)) + 1.5 * np.eye(CLASSES)[labels],
                    axis=2,
                ),
                counted=np.ones((1, 400), dtype=bool),
                labels=labels,
                positions=np.arange(400),
            )
            for at, (name, head) in enumerate((("uni-rgb", "rgb"), ("uni-logmel", "logmel"), ("naive", "fused")), 1)
        }

    def ensemble(*names):
        valid, test = (
            join_outputs({name: outputs_of_split[split][name] for name in names}) for split in ("heldout", "test")
        )
        return score_predictions(valid, {"test": test}).scores["test"]

    both, three = ensemble("uni-rgb", "uni-logmel"), ensemble("uni-rgb", "uni-logmel", "naive")
    assert list(both) == ["best-head", "mean", "stack"]
    for predictor in ("mean", "stack"):
        assert both["best-head"].value + 0.03 < both[predictor].value < three[predictor].value


def test_the_mean_of_tasks_leaves_out_the_same_tasks_for_all_heads():
    verb = outputs(clips=20)
    events = np.zeros((20, CLASSES), dtype=bool)
    none = dataclasses.replace(verb, labels=events)
    some = dataclasses.replace(verb, labels=events | (np.arange(20) == 0)[:, None])
    only_others = dataclasses.replace(
        some, counted=np.arange(20) > np.zeros((3, 1))
    )  # no prediction for the first clip

    def joint(*tasks: HeadOutputs):
        return joint_score([prediction_of_head(task, "rgb") for task in tasks], dict(zip("abc", tasks, strict=False)))

    accuracy = score(verb.log_probs[0], verb.labels, verb.counted[0]).value
    assert (joint(verb, none).value, joint(verb, none).count) == (accuracy, 20)
    assert joint(verb, some, none) == joint(verb, some)
    assert np.isnan([joint(none, none).value, joint(verb, only_others).value]).all()


def test_tasks_that_are_labelled_on_different_clips_are_scored_by_the_mean_of_their_metrics():
    verb, noun = outputs(clips=30), outputs(clips=30, seed=1)

    def of(task: HeadOutputs, labelled) -> HeadOutputs:
        return dataclasses.replace(
            task, labels=np.where(labelled, task.labels, -1), counted=task.counted & np.asarray(labelled)
        )

    def joint(*tasks: HeadOutputs):
        return joint_score([prediction_of_head(task, "rgb") for task in tasks], dict(zip("ab", tasks, strict=True)))

    first = np.arange(30) < 12
    alone = [score_heads({"": task})["rgb"] for task in (of(verb, first), of(noun, ~first))]
    apart = joint(of(verb, first), of(noun, ~first))
    assert (apart.metrics, apart.count) == ({"mean": sum(each.value for each in alone) / 2}, 30)
    assert apart.loss_nats == pytest.approx(sum(each.loss_nats for each in alone))
    one_common = joint(of(verb, first), of(noun, np.arange(30) >= 11))
    assert (set(one_common.metrics), one_common.count) == ({"accuracy", "top5"}, 1)


def test_the_metric_of_the_run_chooses_the_best_head():
    """One head names the class of nine clips in ten for all of them, the other tells both classes apart."""
    labels = np.repeat([0, 1], [90, 10])
    named = np.stack([np.zeros(100, int), np.concatenate([np.repeat([0, 1], [76, 14]), np.ones(10, int)])])
    log_probs = np.log(np.where(np.eye(2)[named] > 0, 0.8, 0.2)).astype(np.float32)
    valid = HeadOutputs(
        heads=("one", "both"),
        log_probs=log_probs,
        counted=np.ones((2, 100), bool),
        labels=labels,
        positions=np.arange(100),
    )
    assert (rank_heads(valid), rank_heads(valid, "balanced_accuracy")) == ([0, 1], [1, 0])
