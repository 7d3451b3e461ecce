"""No first estimate of a new model has a G above 1.1 times the loss of guessing, however high its untrained loss is."""

import random
from pathlib import Path

import numpy as np
import pytest
import torch
from sklearn.metrics import log_loss

from tests.support.cases import seeds
from tests.support.loud_encoders import CLIPS, SPLITS, draw_labels, fit_features, write_features
from tests.support.trained_runs import estimates_of, history_of

pytestmark = [pytest.mark.slow, pytest.mark.in_process]

FROM_EPOCH_0 = {
    "offline": (0,),
    "online": (0,),
    "online(staleness=1)": (0, 1),
    "online(reuse='offline')": (0,),
    "online(reuse='offline',staleness=1)": (0, 1),
    "tracked": (1,),
    "probe-free": (1, 2),
}
"""By method, the epochs of the estimates whose probes start at epoch 0."""


def brier(logits, labels):
    probabilities = logits.softmax(dim=1) if labels.ndim == 1 else logits.sigmoid()
    targets = torch.eye(logits.shape[1])[labels] if labels.ndim == 1 else labels
    return (probabilities - targets).square().sum(dim=1) + 0.01 * logits.square().mean(dim=1)


def guessing_on_val(labels, counted, *, is_custom):
    """Return the loss of guessing by its formula, or by scikit-learn."""
    if labels.ndim == 1:
        classes = labels.max() + 1
        return 1 - 1 / classes if is_custom else np.log(classes)
    if is_custom:
        return 0.25 * labels.shape[1]
    train, val = labels[SPLITS == "train"], labels[(SPLITS == "val") & counted]
    frequencies = (train.sum(axis=0) + 1) / (len(train) + 2)
    return log_loss(val.ravel(), np.tile(frequencies, len(val)))


@pytest.mark.parametrize(
    ("method", "seed"), [(method, at + seed) for at, method in enumerate(FROM_EPOCH_0) for seed in seeds(1)]
)
def test_a_first_estimate_counts_no_loss_above_guessing(method, seed, tmp_path):
    rng = random.Random(seed)
    labels = {task: draw_labels(task, seed) for task in rng.sample(["verb", "noun", "tags"], rng.randint(1, 3))}
    has_loud = np.random.default_rng(seed).random(CLIPS) >= rng.choice([0.0, 0.3])
    is_custom = rng.random() < 0.3
    settings = {"missing": "zero", "loss.callable": f"{__name__}:brier" if is_custom else None}
    data = write_features(tmp_path / "data", labels, has_loud=has_loud)
    run = Path(fit_features(data, method, tmp_path / "run", settings).path)

    first = history_of(run)[0]
    replaced = set()
    for estimate in estimates_of(run):
        is_first = estimate.epoch in FROM_EPOCH_0[method]
        for at, head in enumerate(estimate.heads):
            task, _, branch = head.rpartition("/")
            counted = has_loud | (branch != "loud")
            guessing = guessing_on_val(labels[task or next(iter(labels))], counted, is_custom=is_custom)
            assert first.guessing[head]["heldout"] == pytest.approx(guessing, rel=1e-5)
            is_replaced = f"{head} (measured" in estimate.reason
            assert is_first or not is_replaced
            if is_replaced:
                replaced.add(branch)
                assert estimate.start_valid[at] == pytest.approx(guessing, rel=1e-5)
                assert estimate.start_train[at] == first.guessing[head]["train"]
                assert estimate.generalization[at] == pytest.approx(guessing - estimate.end_valid[at], abs=1e-5)
            if is_first:
                assert estimate.generalization[at] <= 1.1 * guessing
            if is_first and branch == "loud":
                assert is_replaced
                assert first.heldout[head].loss_nats > 2 * guessing
    assert "loud" in replaced
