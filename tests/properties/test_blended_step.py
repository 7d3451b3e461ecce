"""A step follows the gradient of the paper's Eq. 7, however workers and micro-batches divide its batch."""

import random

import pytest
import torch

import gblend as gb
from gblend.training.optimizer import make_optimizer
from tests.support.cases import seeds
from tests.support.plain_blending import (
    TOLERANCE,
    Encoder,
    draw_problem,
    drop_first_feature,
    heads_of,
    initial_parameters,
    new_optimizer,
    plain_step,
    train_on_workers,
)
from tests.support.trained_runs import parameters, train_run


def draw_run(seed):
    """The first step of SGD is the gradient itself. A second one shows what the first has left behind."""
    data, config = draw_problem(seed)
    rng = random.Random(f"weights {seed}")
    weights = []
    for _ in data.tasks:
        of_task = [rng.choice([0.0, rng.uniform(0.1, 1)]), *(rng.uniform(0.1, 1) for _ in data.modalities)]
        weights += rng.sample(of_task, len(of_task))
    return "fixed", data, config.with_settings({"epochs": rng.randint(1, 2), "blend.fixed_weights": weights})


class Opaque(torch.autograd.Function):
    """Like compiled code and synchronized BatchNorm, it takes an undefined gradient for zeros."""

    forward = staticmethod(lambda _, x: x.clone())
    backward = staticmethod(lambda _, gradient: gradient)


class OpaqueEncoder(Encoder):
    def forward(self, x):
        return Opaque.apply(super().forward(x))


def draw_run_with_unreached_encoders(seed):
    """The fused head and some modalities have the weight 0, and weight decay would shrink them."""
    data, config = draw_problem(seed)
    rng = random.Random(f"zeros {seed}")
    trained = rng.sample(data.modalities, rng.randrange(1, len(data.modalities)))
    settings = {
        "blend.fixed_weights": [float(branch in trained) for _, branch in heads_of(data)],
        "model.encoders.other": dict.fromkeys(data.modalities, f"{__name__}:OpaqueEncoder"),
    }
    return "fixed", data, config.with_settings({"epochs": 2, "optim.weight_decay": 0.1, **settings})


def assert_plain_steps(directory, data, config, weights):
    expected = initial_parameters(data, config)
    optimizer = new_optimizer(expected, config.optim)
    by_head = dict(zip(heads_of(data), weights, strict=True))
    for epoch in range(config.epochs):
        plain_step(expected, optimizer, data.train, by_head, config, epoch=epoch)
    trained = parameters(directory)
    torch.testing.assert_close(dict(trained), {name: expected[name] for name in trained}, rtol=0, atol=TOLERANCE)


@pytest.mark.parametrize("seed", seeds(12))
def test_a_step_has_the_gradient_of_the_weighted_sum_of_the_losses(seed, tmp_path):
    method, data, config = draw_run(seed)
    train_run(tmp_path, method, config=config, data=data)
    assert_plain_steps(tmp_path, data, config, config.blend.fixed_weights)


@pytest.mark.parametrize("seed", seeds(3))
def test_the_baselines_are_that_step_with_their_weights(seed, tmp_path):
    data, config = draw_problem(seed)
    config = config.with_settings({"epochs": 2})
    branches = [branch for _, branch in heads_of(data)]
    weights_by_method = {
        "equal": [1 / (len(data.modalities) + 1)] * len(branches),
        "naive": [float(branch == "fused") for branch in branches],
        f"uni:{branches[1]}": [float(branch == branches[1]) for branch in branches],
    }
    for method, weights in weights_by_method.items():
        train_run(tmp_path / method, method, config=config, data=data)
        assert_plain_steps(tmp_path / method, data, config, weights)


@pytest.mark.parametrize("seed", seeds(8))
def test_regularizers_act_where_they_belong(seed, tmp_path, monkeypatch):
    monkeypatch.setattr(torch.nn.functional, "dropout", drop_first_feature)
    data, config = draw_problem(seed)
    rng = random.Random(f"regularizers {seed}")
    choices = {
        "model.unimodal_dropout": [0.0, 0.3],
        "model.fused_dropout": [0.0, 0.2, 0.4],
        "optim.weight_decay_on": ["all", "weights"],
        "optim.momentum_type": ["classical", "nesterov"],
    }
    drawn = {name: rng.choice(values) for name, values in choices.items()}
    config = config.with_settings({"epochs": 2, "optim.weight_decay": 0.1, **drawn})
    train_run(tmp_path, "equal", config=config, data=data)
    assert_plain_steps(tmp_path, data, config, [1 / (len(data.modalities) + 1)] * len(heads_of(data)))


def test_weight_decay_on_weights_spares_norms_and_biases():
    nn = torch.nn
    model = nn.Sequential(nn.Conv1d(2, 2, 1), nn.BatchNorm1d(2), nn.LayerNorm((2, 3)), nn.Linear(3, 3))
    for parameter in model.parameters():
        parameter.grad = torch.zeros_like(nn.init.ones_(parameter))
    optim = gb.OptimConfig(name="adamw", weight_decay=0.5, weight_decay_on="weights")
    make_optimizer(model, gb.TrainConfig(name="decay", optim=optim)).step()
    assert [name for name, each in model.named_parameters() if (each < 1).any()] == ["0.weight", "3.weight"]


@pytest.mark.slow
@pytest.mark.parametrize("workers", [2, 3])
def test_workers_with_uneven_shares_take_the_same_step(workers, tmp_path):
    runs = [draw_run(seed + workers) for seed in seeds(6)]
    runs += [draw_run_with_unreached_encoders(seed + workers) for seed in seeds(2)]
    train_on_workers(runs, tmp_path, workers=workers)
    for number, (_, data, config) in enumerate(runs):
        assert_plain_steps(tmp_path / str(number), data, config, config.blend.fixed_weights)
