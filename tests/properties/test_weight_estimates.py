"""An estimate is the paper's Algorithm 1: O, G and the weights are those of probes that these tests train."""

import itertools
import math
import random
from dataclasses import replace

import numpy as np
import pytest
import torch
import torch.nn.functional as F
from sklearn.metrics import label_ranking_average_precision_score

from tests.support.cases import seeds
from tests.support.plain_blending import (
    TOLERANCE,
    copy_of,
    draw_problem,
    heads_of,
    initial_parameters,
    new_optimizer,
    plain_step,
    predict,
    train_on_workers,
)
from tests.support.trained_runs import estimates_of, parameters, train_run

pytestmark = pytest.mark.slow

OF_ALL = {
    "model.fused_layers": [0],  # In so many steps, rounding could put a ReLU on the other side of zero.
    "epochs": [5, 6],
    "blend.first_epochs": [2, 3],
    "blend.next_epochs": [1, 2],
    "blend.measure": ["loss", "loss", "accuracy"],
    "blend.probe_end": ["last", "best-v"],
    "blend.scale": ["one", "heads"],
}
OF_METHOD = {
    "online": {"blend.probes": ["shared", "sequential"], "blend.probe_epochs": [0, 0, 1], "blend.staleness": [0, 0, 1]},
    "offline": {},
    "tracked": {"blend.track_since": ["super-epoch", "start"]},
}


def draw_run(method, seed):
    data, config = draw_problem(seed)
    rng = random.Random(f"{method} {seed}")
    if method == "online" and rng.random() < 0.3:
        data = replace(data, probe_part=sorted({*data.train_slice, *range(10)}))
    settings = {name: rng.choice(values) for name, values in (OF_ALL | OF_METHOD[method]).items()}
    return method, data, config.with_settings(settings)


@torch.no_grad()
def measure(model, clips, head, blend):
    logits, labels = predict(model, clips, head)
    if blend.measure == "loss":
        return float((F.cross_entropy if labels.ndim == 1 else F.binary_cross_entropy_with_logits)(logits, labels))
    if labels.ndim == 1:
        return float((logits.argmax(dim=1) != labels).double().mean())
    return 1 - label_ranking_average_precision_score(labels, logits)


def train_probe(start, branch, data, config, epochs):
    """Return the model before and after each epoch in which one branch trains alone, with a new optimizer."""
    probe = copy_of(start)
    optimizer = new_optimizer(probe)
    clips = data.train if data.probe_part is None else data.train.take(data.probe_part)
    models = [start]
    for epoch in epochs[: config.blend.probe_epochs or None]:
        plain_step(probe, optimizer, clips, {(key, branch): 1.0 for key in data.tasks}, config, epoch=epoch)
        models.append(copy_of(probe))
    return models


def assert_estimate(record, probes, key, data, blend, *, is_untrained):
    for at, (branch, models) in enumerate(probes.items()):
        heldout = np.array([measure(model, data.heldout, (key, branch), blend) for model in models])
        train = np.array([measure(model, data.train.take(data.train_slice), (key, branch), blend) for model in models])
        end = record.end_epochs[at]
        assert end == len(models) - 1 if blend.probe_end == "last" else heldout[end] < heldout[1:].min() + TOLERANCE
        guessing = math.log(len(data.tasks[key].classes) if data.tasks[key].kind == "single" else 2)
        if is_untrained and blend.measure == "loss" and min(heldout[0], train[0]) > 1.1 * guessing:
            heldout[0] = train[0] = guessing
        gap = heldout - train
        assert record.generalization[at] == pytest.approx(heldout[0] - heldout[end], abs=TOLERANCE)
        assert record.overfitting[at] == pytest.approx(gap[end] - gap[0], abs=TOLERANCE)
    # A small O magnifies rounding without limit, so the weights are computed from the O and G that were just checked.
    scores = np.maximum(record.generalization, 0) / np.maximum(np.square(record.overfitting), 1e-100)
    scores = scores if scores.any() else np.ones(len(scores))
    assert record.weights == pytest.approx(scores / scores.sum())


def assert_plain_run(directory, method, data, config):
    """Train by Algorithm 2 or 3, and compare every estimate and the final parameters."""
    blend = config.blend
    branches = (*data.modalities, "fused")
    later = [] if method == "offline" else range(blend.first_epochs, config.epochs, blend.next_epochs)
    super_epochs = [range(*ends) for ends in itertools.pairwise([0, *later, config.epochs])]
    model = initial_parameters(data, config)
    optimizer = new_optimizer(model)
    checkpoints = [copy_of(model)]
    records = iter(estimates_of(directory))
    weights = dict.fromkeys(heads_of(data), 1 / len(branches))
    for number, epochs in enumerate(super_epochs):
        if method == "tracked":
            since = 0 if blend.track_since == "start" else super_epochs[number - 1].start
            probes = dict.fromkeys(branches, checkpoints[since:]) if number else {}
        else:
            probed = super_epochs[max(0, number - blend.staleness)]
            since = probed.start
            probes = {name: train_probe(checkpoints[probed.start], name, data, config, probed) for name in branches}
        for key in data.tasks if probes else ():
            record = next(records)
            assert record.epoch == epochs.start
            assert_estimate(record, probes, key, data, blend, is_untrained=since == 0)
            weights |= {(key, branch): weight for branch, weight in zip(branches, record.weights, strict=True)}
        scaled = {head: weight * (len(branches) if blend.scale == "heads" else 1) for head, weight in weights.items()}
        for epoch in epochs:
            plain_step(model, optimizer, data.train, scaled, config, epoch=epoch)
            checkpoints.append(copy_of(model))
    assert next(records, None) is None
    torch.testing.assert_close(dict(parameters(directory)), model, rtol=0, atol=TOLERANCE)


@pytest.mark.parametrize(
    ("method", "seed"),
    [(method, seed) for method, count in {"online": 10, "offline": 4, "tracked": 4}.items() for seed in seeds(count)],
)
def test_a_run_estimates_and_applies_the_weights_of_plain_probes(method, seed, tmp_path):
    _, data, config = draw_run(method, seed)
    needed = {name: str(tmp_path / name) for name in (*data.modalities, "fused") if method == "offline"}
    for name, directory in needed.items():
        train_run(directory, "naive" if name == "fused" else f"uni:{name}", config=config, data=data)
    train_run(tmp_path / "run", method, config=config, data=data, needed=needed)
    assert_plain_run(tmp_path / "run", method, data, config)


def test_two_workers_estimate_the_same(tmp_path):
    runs = [draw_run("online", seed + 1) for seed in seeds(3)]
    train_on_workers(runs, tmp_path, workers=2)
    for number, run in enumerate(runs):
        assert_plain_run(tmp_path / str(number), *run)
