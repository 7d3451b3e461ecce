"""Mean and stack for multi-label tasks, compared with SciPy and with the stack for two classes."""

import numpy as np
import pytest
import scipy.optimize
import scipy.special
import torch

from gblend.scoring.combine_heads import combine_heads, logits_of, mean_of_logits, stack, stack_of_logits
from gblend.scoring.fit_stack import Stack, fit_stack

CLASSES = 7


def random_logits(strengths=(1.0, 0.5, 2.0), *, clips=150, seed=0):
    """Return logits of heads with the given accuracy. Their errors are partly shared."""
    rng = np.random.default_rng(seed)
    truth = rng.random((clips, CLASSES)) < rng.uniform(0.05, 0.6, CLASSES)
    logits = rng.normal(size=(len(strengths), clips, CLASSES)) + rng.normal(size=(clips, CLASSES)) - 1
    return logits + np.array(strengths)[:, None, None] * (2 * truth - 1), truth


def fitted_stack(logits, truth, stack_sum="at-most-one") -> Stack:
    return fit_stack(scipy.special.log_expit(logits), np.ones(logits.shape[:2], dtype=bool), truth, stack_sum=stack_sum)


def cross_entropy(weights, logits, truth):
    likely = scipy.special.expit(np.tensordot(weights, logits, axes=1))
    return float(-np.where(truth, np.log(likely), np.log1p(-likely)).mean())


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("strengths", [(1.0, 0.5), (2.0, -1.0, 0.5), (3.0, 2.0, 2.5), (0.2, 0.1, 0.0, 3.0, 1.0, 1.0)])
def test_the_stack_with_sum_one_reaches_the_minimum_that_scipy_finds(strengths, seed):
    logits, truth = random_logits(strengths, seed=seed)
    fitted = fitted_stack(logits, truth, stack_sum="one")
    reference = scipy.optimize.minimize(
        lambda w: cross_entropy(w, logits, truth),
        np.full(len(strengths), 1 / len(strengths)),
        method="SLSQP",
        bounds=[(0, 1)] * len(strengths),
        constraints={"type": "eq", "fun": lambda w: w.sum() - 1},
        options={"ftol": 1e-12},
    )
    assert fitted.loss_nats == pytest.approx(cross_entropy(fitted.weights, logits, truth), abs=1e-9)
    assert fitted.loss_nats <= reference.fun + 1e-7
    assert fitted.gap_nats < 1e-7
    np.testing.assert_allclose(fitted.weights, reference.x, atol=0.01)


def test_the_stack_equals_that_of_two_classes_per_label():
    logits, truth = random_logits()
    log_probs = np.stack([scipy.special.log_expit(-logits), scipy.special.log_expit(logits)], axis=-1)
    flat, usable = log_probs.reshape(3, -1, 2), np.ones((3, truth.size), dtype=bool)
    reference = fit_stack(flat, usable, truth.reshape(-1).astype(np.int64), stack_sum="at-most-one")
    fitted = fitted_stack(logits, truth)
    np.testing.assert_allclose(fitted.weights, reference.weights, atol=1e-5)
    assert fitted.loss_nats == pytest.approx(reference.loss_nats, abs=1e-9)
    joined = stack_of_logits(logits, np.ones((3, len(truth)), dtype=bool), fitted.weights)
    expected = np.exp(stack(flat, usable, fitted.weights))[:, 1].reshape(truth.shape)
    np.testing.assert_allclose(scipy.special.expit(joined), expected, rtol=1e-9)


def test_the_fit_does_not_depend_on_the_size_of_chunks(monkeypatch):
    logits, truth = random_logits()
    whole = fitted_stack(logits, truth)
    monkeypatch.setattr("gblend.scoring.metrics.CHUNK_VALUES", 3 * CLASSES * 11)
    np.testing.assert_allclose(fitted_stack(logits, truth).weights, whole.weights, atol=1e-6)


def test_large_logits_cause_no_overflow():
    logits, truth = random_logits()
    with np.errstate(all="raise", under="ignore"):
        minimum = fitted_stack(1e4 * logits, truth)
        mean_of_logits(1e4 * logits, np.ones((3, len(truth)), dtype=bool))
    assert np.isfinite(minimum.loss_nats)


def test_the_mean_is_over_the_heads_that_a_clip_has():
    logits, truth = random_logits()
    usable = np.random.default_rng(1).random((3, len(truth))) < 0.7
    usable[:, 0], usable[:, 1] = False, [True, False, False]
    likely = scipy.special.expit(mean_of_logits(logits, usable))
    for clip, has in enumerate(usable.T):
        expected = scipy.special.expit(logits[has, clip]).mean(axis=0) if has.any() else np.full(CLASSES, 0.5)
        np.testing.assert_allclose(likely[clip], expected, rtol=1e-12)


def test_weights_are_scaled_to_the_heads_that_a_clip_has():
    logits, _ = random_logits(clips=5)
    usable = np.array([[1, 1, 0, 0, 0], [1, 0, 1, 1, 0], [1, 1, 1, 0, 0]], dtype=bool)
    joined = stack_of_logits(logits, usable, np.array([0.75, 0.0, 0.25]))
    np.testing.assert_allclose(joined[0], 0.75 * logits[0, 0] + 0.25 * logits[2, 0])
    np.testing.assert_allclose(joined[1], 0.75 * logits[0, 1] + 0.25 * logits[2, 1])
    np.testing.assert_allclose(joined[2], logits[2, 2])
    np.testing.assert_allclose(joined[3], logits[1, 3])  # its only head weighs nothing
    np.testing.assert_array_equal(joined[4], 0.0)


def test_diverged_heads_are_ignored():
    logits, _ = random_logits(clips=2)
    logits[1, 0] = np.nan
    usable = np.isfinite(logits).all(axis=2)
    assert np.isfinite(mean_of_logits(logits, usable)).all()
    assert np.isfinite(stack_of_logits(logits, usable, np.full(3, 1 / 3))).all()


@pytest.mark.parametrize("dtype", [np.float32, np.float64])
def test_logits_are_recovered_from_log_sigmoids(dtype):
    logits = np.linspace(-80, 80, 641).astype(dtype)
    back = logits_of(scipy.special.log_expit(logits).astype(dtype))
    np.testing.assert_allclose(back, logits, rtol=3e-6, atol=1e-6)
    assert back.dtype == dtype


def test_logits_for_probabilities_of_zero_and_one_are_not_nan():
    logits = logits_of(np.array([-np.inf, 0.0], dtype=np.float32))
    assert logits[0] == -np.inf
    assert logits[1] > 80


@pytest.mark.parametrize("multilabel", [False, True])
def test_tensors_give_what_arrays_give(multilabel):
    logits, _ = random_logits()
    log_probs = scipy.special.log_expit(logits) if multilabel else scipy.special.log_softmax(logits, axis=2)
    counted = np.random.default_rng(1).random(logits.shape[:2]) < 0.6
    given = {"log_probs": log_probs, "counted": counted, "weights": np.array([0.75, 0.0, 0.25])}
    chosen = {"ranking": [2, 0, 1], "factor": 0.3}
    if multilabel:
        given["logits"] = logits
    heads = ["rgb", "logmel", "fused"]
    arrays = dict(combine_heads(heads, **given, **chosen))
    tensors = dict(combine_heads(heads, **{name: torch.from_numpy(x) for name, x in given.items()}, **chosen))
    assert list(arrays) == list(tensors) == ["fused", "best-head", "mean", "stack"]
    for name, expected in arrays.items():
        np.testing.assert_allclose(tensors[name].log_probs, expected.log_probs, rtol=1e-6)
        np.testing.assert_array_equal(tensors[name].has_prediction, expected.has_prediction)


def test_saturated_heads_of_a_diverged_run_get_weights():
    wrong = np.array([[[0.0, -700.0]], [[0.0, -740.0]]])  # The curvature is a subnormal number.
    fitted = fit_stack(wrong, np.ones((2, 1), dtype=bool), np.array([1]), stack_sum="at-most-one")
    assert fitted.weights.tolist() == [1.0, 0.0]
