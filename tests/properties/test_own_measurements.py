"""In a user's loop, what is measured depends on the samples, and not on how they are divided into batches."""

import numpy as np
import pytest
import torch
from hypothesis import given, strategies as st
from torch import nn

from gblend import BlendConfig, OnlineBlend
from tests.support.cases import SEEDS, examples

COUNT = 12

CUTS = st.lists(st.integers(1, COUNT - 1), unique=True).map(sorted)

TOLERANCE = 2**-26
"""Half the digits of float64: a variance is a difference of squares."""


class OneHead(nn.Sequential):
    def forward(self, inputs):
        return {"fused": super().forward(inputs)}


def squares(outputs, labels):
    return outputs.flatten(1).square().add(outputs.flatten(1)).mean(dim=1)


def estimate_of(model, batches):
    def train(branch, probe):  # It only shows that the layers train.
        branch(torch.cat([inputs for inputs, _ in batches]))

    blend = OnlineBlend(epochs=1, train=train, train_batches=batches, valid_batches=batches[:1], loss=squares)
    blend.weights_at(0, model)
    return blend.estimates[0]


@examples(15)
@given(SEEDS, CUTS, st.sampled_from([(), (3,), (2, 3)]), st.floats(-100, 100))
def test_a_new_batch_norm_gets_the_statistics_of_all_samples(seed, cuts, axes, offset):
    inputs = torch.from_numpy(np.sort(np.random.default_rng(seed).normal(offset, 5, (COUNT, 2, *axes)), axis=0))
    norm = (nn.BatchNorm2d if len(axes) == 2 else nn.BatchNorm1d)(2).double()
    batches = [(part, torch.zeros(len(part))) for part in inputs.tensor_split(cuts)]
    estimate = estimate_of(OneHead(norm), batches)
    expected = squares(norm(inputs).detach(), None)  # In training mode, it normalizes by these statistics.
    assert estimate.start_valid[0] == pytest.approx(float(expected[: len(batches[0][0])].mean()), abs=TOLERANCE)


@examples(15)
@given(SEEDS, CUTS, st.sampled_from([(), (2,)]), st.booleans())
def test_a_sample_counts_unless_all_its_integers_are_negative_or_a_float_is_nan(seed, cuts, axes, as_floats):
    rng = np.random.default_rng(seed)
    inputs = torch.from_numpy(rng.normal(size=(COUNT, 2)))
    batches, counts = [], []
    for part in inputs.tensor_split(cuts):
        labels = rng.choice([-100, -1, 0, 2], (len(part), rng.integers(1, 4), *axes))  # Each batch has its own length.
        labels[0] = 0
        rows = [row.ravel().tolist() for row in labels]
        counts += [-100 not in row if as_floats else max(row) >= 0 for row in rows]
        batches.append((part, torch.from_numpy(np.where(labels == -100, np.nan, labels) if as_floats else labels)))
    estimate = estimate_of(OneHead(), batches)
    assert estimate.train_clips == (sum(counts),)
    assert estimate.start_train[0] == pytest.approx(float(squares(inputs[counts], None).mean()), abs=TOLERANCE)


@examples(15)
@given(SEEDS, CUTS, st.integers(2, 5), st.booleans(), st.sampled_from([0.1, 1.0, 30.0]))
def test_only_a_first_start_far_above_guessing_is_replaced(seed, cuts, classes, is_multi_label, level):
    rng = np.random.default_rng(seed)
    logits = torch.from_numpy(rng.normal(0, level, (2, COUNT, classes)))
    if is_multi_label:
        labels = torch.from_numpy(rng.integers(2, size=(2, COUNT, classes))).float()
        losses, guessing = (logits.exp().log1p() - labels * logits).mean(dim=2), np.log(2)
    else:
        labels = torch.from_numpy(rng.integers(classes, size=(2, COUNT)))
        losses, guessing = logits.logsumexp(dim=2) - logits.gather(2, labels[..., None])[..., 0], np.log(classes)
    labels[:, 0] = -1
    measured = losses[:, 1:].mean(dim=1).tolist()
    train, valid = (
        list(zip(logits[at].tensor_split(cuts), labels[at].tensor_split(cuts), strict=True)) for at in (0, 1)
    )
    schedule = BlendConfig(first_epochs=1)
    blend = OnlineBlend(epochs=2, train=lambda *_: None, train_batches=train, valid_batches=valid, blend=schedule)
    for epoch in range(2):
        blend.weights_at(epoch, OneHead())
    first, later = blend.estimates
    is_replaced = min(measured) > 1.1 * guessing
    assert first.start_train + first.start_valid == pytest.approx([guessing] * 2 if is_replaced else measured, rel=1e-5)
    assert ("guessing: fused" in first.reason) == is_replaced
    assert later.start_train + later.start_valid == pytest.approx(measured, rel=1e-5)
