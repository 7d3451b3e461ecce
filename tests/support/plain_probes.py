"""A user's training without chance, and the estimate that Algorithm 1 gives for it, computed without gblend."""

import numpy as np
import pytest
import torch
import torch.nn.functional as F
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

from gblend import BlendConfig, OnlineBlend
from tests.support.custom_loop import HELDOUT, TRAINING

HEADS = ("audio", "image", "fused")
PROBE_EPOCHS = 2
LN_3 = float(np.log(3))

ROUNDING = 8 * torch.finfo(torch.float32).eps
"""Relative error of a mean loss. Other batch sizes change the order of the sums in a few layers."""


class Plain(nn.Module):
    """Two encoders and three heads. All instances begin with the same parameters."""

    def __init__(self, outputs=3, norm=nn.Identity):
        super().__init__()
        torch.manual_seed(0)
        self.audio = nn.Sequential(nn.Linear(5, 8), nn.Tanh())
        self.image = nn.Sequential(nn.Linear(3, 8), norm(8), nn.Tanh())
        self.heads = nn.ModuleDict(
            {head: nn.Linear(width, outputs) for head, width in zip(HEADS, (8, 8, 16), strict=True)}
        )

    def forward(self, audio, image):
        return self.classify(self.audio(audio), self.image(image))

    def classify(self, audio, image):
        features = {"audio": audio, "image": image, "fused": torch.cat([audio, image], dim=1)}
        return {head: layer(features[head]) for head, layer in self.heads.items()}


def cross_entropy(logits, labels):
    return F.cross_entropy(logits.float(), labels, reduction="none")


def relabelled(change):
    """Return the training samples and the holdout set with other labels."""
    return [TensorDataset(*data.tensors[:2], change(data.tensors[2].clone())) for data in (TRAINING, HELDOUT)]


def train(model, weights, epochs=1, *, data=TRAINING, loss=cross_entropy, optimizer=None):
    """Train in the modes that the model has."""
    optimizer = optimizer or torch.optim.SGD(model.parameters(), lr=0.2)
    for _ in range(epochs):
        for audio, image, labels in DataLoader(data, 16):
            logits = model(audio, image)
            optimizer.zero_grad()
            sum(weight * loss(logits[head], labels).mean() for head, weight in weights.items()).backward()
            optimizer.step()


def no_probe(branch, probe):
    raise AssertionError("a probe was trained")


def make_blend(data=(TRAINING, HELDOUT), train_loss=cross_entropy, **changes):
    """Return a blend with estimates at the epochs 0 and 2, of 4."""
    settings = {
        "epochs": 4,
        "train": lambda branch, probe: train(branch, probe.weights, probe.epochs, data=data[0], loss=train_loss),
        "train_batches": DataLoader(data[0], 20),
        "valid_batches": DataLoader(data[1], 20),
        "blend": BlendConfig(first_epochs=PROBE_EPOCHS, next_epochs=PROBE_EPOCHS),
    }
    return OnlineBlend(**settings | changes)


def first_estimate(model, *arguments, **changes):
    blend = make_blend(*arguments, **changes)
    blend.weights_at(0, model)
    return blend.estimates[0]


@torch.no_grad()
def mean_loss(model, head, data, loss=cross_entropy):
    audio, image, labels = data.tensors
    return float(loss(model.eval()(audio, image)[head], labels).double().mean())


def by_hand(make_model=Plain, data=(TRAINING, HELDOUT), loss=cross_entropy, *, make_start=None, guessing=LN_3):
    """Return the mean losses of the probes, (start and end, train and valid, head).

    ``guessing`` is the loss that replaces a far higher start: infinite if the blend has a ``loss`` of its own.
    """
    losses = np.zeros((2, 2, len(HEADS)))
    for at, head in enumerate(HEADS):
        start, end = (make_start or make_model)(), make_model()
        train(end, {head: 1.0}, PROBE_EPOCHS, data=data[0], loss=loss)
        losses[..., at] = [[mean_loss(model, head, part, loss) for part in data] for model in (start, end)]
        if (losses[0, :, at] > 1.1 * guessing).all():
            losses[0, :, at] = guessing
    return losses


def assert_estimate(estimate, losses, rounding=ROUNDING, *, floor=0.1):
    """Compare the losses with those `by_hand`, and the weights with G / O^2 within what their rounding allows."""
    assert estimate.heads == HEADS
    measured = [[estimate.start_train, estimate.start_valid], [estimate.end_train, estimate.end_valid]]
    np.testing.assert_allclose(measured, losses, rtol=rounding)
    train_fall, gain = losses[0] - losses[1]
    scores = gain.clip(min=0) / (train_fall - gain) ** 2
    error = rounding * losses.max()  # G has two losses, and O four. Normalizing at most doubles a relative error.
    relative = 2 * (2 * error / abs(gain) + 2 * 4 * error / abs(train_fall - gain)).max()
    weights = scores / scores.sum()
    if weights[-1] < floor:
        weights = np.append((1 - floor) * scores[:-1] / scores[:-1].sum(), floor)
    assert estimate.weights == pytest.approx(tuple(weights), rel=relative)
