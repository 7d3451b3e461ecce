"""Outputs and labels are measured as the user means them, or refused. What limits an estimate is logged."""

import math
import re

import pytest
import torch
import torch.nn.functional as F
from torch.utils.data import DataLoader, Subset, TensorDataset

from gblend import InputError
from tests.support.custom_loop import HELDOUT, TRAINING
from tests.support.plain_probes import (
    Plain,
    assert_estimate,
    by_hand,
    cross_entropy,
    first_estimate,
    make_blend,
    no_probe,
    relabelled,
    train,
)


def binary(logits, labels):
    return F.binary_cross_entropy_with_logits(logits, labels.float(), reduction="none").mean(dim=1)


def squared(outputs, scores):
    return (outputs - scores).square().mean(dim=1)


def per_step(logits, labels):
    return F.cross_entropy(logits.view(len(labels), 3, -1), labels, reduction="none").sum(dim=1)


def padded(at):
    def sequences(labels):
        steps = torch.stack([labels, (labels + 1) % 3], dim=1)
        steps[labels == 0, at] = -100
        return steps

    return sequences


OWN_LOSSES = {
    "scores": (1, lambda y: y[:, None] - 1.5, squared),
    "class weights": (3, lambda y: y, torch.nn.CrossEntropyLoss(torch.tensor([1.0, 2, 3]), reduction="none")),
    "label smoothing": (3, lambda y: y, torch.nn.CrossEntropyLoss(label_smoothing=0.2, reduction="none")),
    "padded on the left": (6, padded(0), per_step),
    "padded on the right": (6, padded(1), per_step),
}


@pytest.mark.parametrize("kind", OWN_LOSSES)
def test_an_own_loss_measures_all_samples(kind, lines):
    outputs, change, loss = OWN_LOSSES[kind]
    data = relabelled(change)
    expected = by_hand(lambda: Plain(outputs), data, loss, guessing=math.inf)
    assert_estimate(first_estimate(Plain(outputs), data, loss, loss=loss), expected)
    assert not any("left out" in line for line in lines)


@pytest.mark.parametrize(
    ("change", "loss"),
    [
        (lambda y: F.one_hot(y).float(), binary),
        (lambda y: F.one_hot(y), binary),
        (lambda y: F.one_hot(y).bool(), binary),
        (lambda y: 0.8 * F.one_hot(y) + 0.1, binary),
        (lambda y: y.int(), lambda logits, y: cross_entropy(logits, y.long())),
        (lambda y: y.byte(), cross_entropy),
    ],
    ids=["multi-label", "as integers", "as bool", "soft", "int32", "uint8"],
)
def test_the_default_loss_takes_classes_and_multi_label_targets(change, loss):
    data = relabelled(change)
    guessing = math.log(2 if loss is binary else 3)
    assert_estimate(first_estimate(Plain(), data, loss), by_hand(Plain, data, loss, guessing=guessing))


@pytest.mark.parametrize(
    ("outputs", "change"),
    [
        (1, lambda y: y[:, None] - 1.5),
        (1, lambda y: y[:, None] + 1.0),
        (1, lambda y: y[:, None] / -4),
        (3, lambda y: 2.0 * F.one_hot(y) - 1),
        (1, lambda y: (y % 2).float()),
        (1, lambda y: y % 2),
        (3, lambda y: y[:, None]),
        (3, lambda y: y + 1),
        (4, lambda y: F.one_hot(y).float()),
    ],
    ids=["scores", "stars", "negative", "signs", "binary", "one logit", "column", "from 1", "other width"],
)
def test_the_default_loss_refuses_other_labels_before_any_probe(outputs, change):
    with pytest.raises(InputError, match=r"cannot take labels .* of audio; .* int64 \(batch\).* give loss="):
        first_estimate(Plain(outputs), relabelled(change), train=no_probe)


@pytest.mark.parametrize("mark", [-1, -100])
@pytest.mark.parametrize("change", [lambda y: y, lambda y: F.one_hot(y).float()], ids=["classes", "multi-label"])
def test_the_first_estimate_counts_the_samples_without_a_label(mark, change, lines):
    data = relabelled(change)
    data[1].tensors[2][:4] = mark
    blend, model = make_blend(data, binary if data[0].tensors[2].ndim == 2 else cross_entropy), Plain()
    for epoch in range(4):
        blend.weights_at(epoch, model)
    assert blend.estimates[0].valid_clips == (26, 26, 26)
    (line,) = (line for line in lines if "left out" in line)
    assert "4 of 30 of valid_batches for audio" in line
    assert "train_batches" not in line


@pytest.mark.parametrize(
    ("further", "described"),
    [(torch.zeros(20, 8), r"float32 \(20, 8\)"), (torch.zeros(()), r"float32 \(\)"), (None, "NoneType")],
)
def test_an_output_that_is_no_head_is_refused_by_name(further, described):
    model = Plain()
    model.register_forward_hook(lambda layer, inputs, logits: logits | {"further": further})
    with pytest.raises(InputError, match=f"further {described}; give a function forward="):
        first_estimate(model, train=no_probe)


def test_heads_with_labels_of_their_own_may_differ_in_shape():
    def forward(model, batch):
        logits = model(*batch[:2])
        return logits | {"audio": logits["audio"][:, :2]}, dict.fromkeys(logits, batch[2]) | {"audio": batch[2] % 2}

    assert first_estimate(Plain(), forward=forward).valid_clips == (30, 30, 30)


def test_labels_that_are_no_tensor_are_refused():
    with pytest.raises(InputError, match=r"labels of audio must be a tensor \(batch, \.\.\.\), got list"):
        first_estimate(Plain(), forward=lambda model, batch: (model(*batch[:2]), batch[2].tolist()))


@pytest.mark.slow
def test_unset_fields_of_a_model_output_are_no_heads():
    from dataclasses import make_dataclass

    utils = pytest.importorskip("transformers.utils")
    fields = [(name, torch.Tensor, None) for name in ("audio", "image", "fused", "attentions")]
    output = make_dataclass("Output", fields, bases=(utils.ModelOutput,))
    model = Plain()
    model.register_forward_hook(lambda layer, inputs, logits: output(**logits))
    assert_estimate(first_estimate(model), by_hand())


def test_a_model_that_fails_on_a_batch_as_it_is_gets_a_hint():
    with pytest.raises(RuntimeError) as failure:
        first_estimate(Plain().double())
    assert "forward=" in failure.value.__notes__[0]


def with_infinity():
    audio, image, labels = (values.clone() for values in HELDOUT.tensors)
    audio[23] = -torch.inf
    return TensorDataset(audio, image, labels)


def test_a_loss_that_is_not_finite_before_the_first_step_is_refused():
    with pytest.raises(InputError, match=r"loss of audio .* 1 of 30 samples of valid_batches, first for sample 23 "):
        first_estimate(Plain(), (TRAINING, with_infinity()), train=no_probe)


def test_a_later_loss_that_is_not_finite_is_a_warning(lines):
    blend, model = make_blend(), Plain()
    blend.weights_at(0, model)
    blend.valid_batches = DataLoader(with_infinity(), 20)
    assert blend.weights_at(2, model) == {"audio": 0, "image": 1, "fused": 0}
    assert any("epoch 2: losses of audio, fused are not finite" in line for line in lines)


def test_a_probe_that_diverges_is_a_warning(lines):
    def train_probe(branch, probe):
        train(branch, {probe.head: torch.nan if probe.head == "image" else 1.0})

    assert first_estimate(Plain(), train=train_probe).loss_weights["image"] == 0
    assert "losses of image are not finite" in lines[0]


def test_warnings_are_logged_once_and_in_the_words_of_the_user(lines):
    blend, model = make_blend((TRAINING, Subset(HELDOUT, range(8)))), Plain()
    for epoch in (0, 0, 1):
        blend.weights_at(epoch, model)
    assert lines == [f"warning: estimate at epoch 0: {warning}" for warning in blend.estimates[0].warnings]
    assert "the holdout set has fewer than 20 samples" in lines[0]
    assert not re.search(r"clip|\bV\b|--|method", " ".join(lines))
