"""The stack has the lowest loss of all weights with a sum from 0.01 to 1, and every clip gets their factor."""

import numpy as np
import pytest
from hypothesis import given, strategies as st
from scipy.optimize import LinearConstraint, minimize
from scipy.special import log_expit, log_softmax

from gblend.scoring.fit_stack import fit_stack
from gblend.scoring.head_outputs import HeadOutputs
from gblend.scoring.predictors import choose, combine_outputs, score_predictions
from tests.support.cases import SEEDS, examples

CLIPS = 40
CLASSES = 3

HEADS = st.lists(
    st.tuples(st.sampled_from([-1.0, 0.0, 0.5, 3.0]), st.sampled_from([0.05, 1.0, 4.0, 10.0])), min_size=1, max_size=4
)
"""For each head, how much it knows, and how confident it is."""


def draw(heads, rng, *, is_multi_label):
    """Return the logits of some heads, and the labels."""
    labels = rng.random((CLIPS, CLASSES)) < 0.4 if is_multi_label else rng.integers(CLASSES, size=CLIPS)
    signs = 2.0 * labels - 1 if is_multi_label else np.eye(CLASSES)[labels]
    return np.stack([scale * (known * signs + rng.normal(size=signs.shape)) for known, scale in heads]), labels


def log_probs_of(logits, labels):
    return log_expit(logits) if labels.ndim == 2 else log_softmax(logits, axis=-1)


def mean_loss(logits, labels):
    if labels.ndim == 2:
        return -log_expit(np.where(labels, logits, -logits)).mean()
    return -log_softmax(logits, axis=1)[np.arange(len(labels)), labels].mean()


@examples(30)
@given(heads=HEADS, seed=SEEDS, is_multi_label=st.booleans())
def test_scipy_finds_no_better_weights(heads, seed, is_multi_label):
    logits, labels = draw(heads, np.random.default_rng(seed), is_multi_label=is_multi_label)
    arguments = (log_probs_of(logits, labels), np.ones(logits.shape[:2], dtype=bool), labels)
    fitted = fit_stack(*arguments, stack_sum="at-most-one")

    def loss(weights):
        return mean_loss(np.tensordot(weights, logits, axes=1), labels)

    size = len(heads)
    limits = LinearConstraint(np.ones(size), 0.01, 1)
    start = np.full(size, 0.1 / size)
    best = minimize(loss, start, method="SLSQP", bounds=[(0, 1)] * size, constraints=limits, tol=1e-12).x
    best *= np.clip(best.sum(), 0.01, 1) / best.sum()  # SLSQP may end slightly beyond a limit.
    assert fitted.weights.min() >= 0
    assert fitted.weights.sum() == pytest.approx(1)
    assert 0.01 <= fitted.factor <= 1
    assert fitted.loss_nats == pytest.approx(loss(fitted.factor * fitted.weights), abs=1e-9)
    assert fitted.loss_nats <= loss(best) + 1e-6

    former = fit_stack(*arguments, stack_sum="one")
    assert former.factor == 1
    if loss(1.0001 * former.weights) < loss(former.weights):  # The heads are not overconfident, so no bit changes.
        assert (fitted.factor, fitted.weights.tolist()) == (1, former.weights.tolist())


@examples(15)
@given(heads=HEADS, seed=SEEDS, is_multi_label=st.booleans(), has_one_head=st.booleans())
def test_scores_and_predictions_have_the_factor_with_any_heads_missing(heads, seed, is_multi_label, has_one_head):
    rng = np.random.default_rng(seed)
    logits, labels = draw(heads, rng, is_multi_label=is_multi_label)
    counted = rng.random(logits.shape[:2]) < 0.7
    counted[0] = True
    counted[1:] &= not has_one_head
    valid, test = (
        HeadOutputs(
            heads=tuple("abcd"[: len(heads)]),
            log_probs=log_probs_of(logits, labels),
            counted=mask,
            labels=labels,
            positions=np.arange(CLIPS),
        )
        for mask in (np.ones_like(counted), counted)
    )
    scores = score_predictions(valid, {"test": test})
    weights = np.array([*scores.stack_weights.values()])[:, None] * counted
    weights = np.where(weights.any(axis=0), weights, counted)
    expected = scores.stack_factors[""] * np.einsum("hc,hck->ck", weights / weights.sum(axis=0), logits)
    predicted = combine_outputs("stack", test, choose(valid, stack_sum="at-most-one"))
    np.testing.assert_allclose(predicted.log_probs, log_probs_of(expected, labels), atol=1e-9)
    assert scores.scores["test"]["stack"].loss_nats == pytest.approx(mean_loss(expected, labels), abs=1e-9)
