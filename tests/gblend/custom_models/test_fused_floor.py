"""By default, a user's loop trains the head that predicts. An explicit 0 gives the weights of the paper."""

import copy
import json
import pickle
from dataclasses import asdict, replace

import pytest
import torch
import torch.nn.functional as F
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

from gblend import BlendConfig, OnlineBlend, SampleLosses, gb_estimate
from gblend.config.dotted_names import with_settings
from tests.support.plain_probes import Plain, first_estimate, make_blend, train

SCHEDULE = BlendConfig(first_epochs=2, next_epochs=2)


def spoil_fused(branch, probe):
    """The fused probe ends far worse than it began, so the formula gives it weight 0."""
    train(branch, probe.weights, probe.epochs)
    branch.heads["fused"].weight.data *= -5


def fused_weight(blend=SCHEDULE, train_probe=spoil_fused):
    return first_estimate(Plain(), blend=blend, train=train_probe).loss_weights["fused"]


def test_the_fused_head_learns_although_its_probe_overfits():
    def samples(count):  # The audio is noise, and easy to memorize.
        labels = torch.randint(3, (count,))
        return TensorDataset(torch.randn(count, 200), torch.randn(count, 3) + 2 * F.one_hot(labels, 3), labels)

    def fit(model, weights, epochs):
        train(model, weights, epochs, data=training, optimizer=torch.optim.Adam(model.parameters(), 0.03))

    def accuracy(**settings):
        model = Plain()
        model.audio[0] = nn.Linear(200, 8)
        blend = OnlineBlend(
            epochs=10,
            train=lambda branch, probe: fit(branch, probe.weights, probe.epochs),
            train_batches=DataLoader(training, 100),
            valid_batches=DataLoader(heldout, 100),
            **settings,
        )
        fit(model, blend.weights_at(0, model), 10)
        *inputs, labels = test.tensors
        return float((model(*inputs)["fused"].argmax(dim=1) == labels).float().mean())

    torch.manual_seed(0)
    training, heldout, test = samples(96), samples(200), samples(1000)
    assert accuracy(blend=BlendConfig(fused_floor=0)) < 0.45 < 0.55 < accuracy()


@pytest.mark.parametrize(
    "blend",
    [
        SCHEDULE,
        replace(SCHEDULE, smoothing=0.5),
        copy.deepcopy(SCHEDULE),
        pickle.loads(pickle.dumps(SCHEDULE)),
        with_settings(SCHEDULE, {"next_epochs": 1}),
    ],
    ids=["own", "replace", "deepcopy", "pickle", "with_settings"],
)
def test_a_configuration_that_names_no_floor_gets_a_tenth(blend):
    assert fused_weight(blend) == 0.1


@pytest.mark.parametrize("floor", [0, 0.0, 0.05, 0.3])
def test_a_named_floor_holds_and_is_not_logged(floor, lines):
    assert fused_weight(replace(SCHEDULE, fused_floor=floor)) == floor
    assert not any("is raised" in line for line in lines)


def test_the_default_is_the_estimate_with_a_named_tenth():
    default, named = (
        first_estimate(Plain(), blend=blend, train=spoil_fused)
        for blend in (SCHEDULE, replace(SCHEDULE, fused_floor=0.1))
    )
    assert default == named


def test_a_copy_through_json_has_the_floor_of_its_original():
    copied = BlendConfig(**json.loads(json.dumps(asdict(SCHEDULE))))
    assert copied == SCHEDULE
    assert fused_weight(copied) == 0.1


def test_everywhere_else_the_default_is_0():
    start = {"audio": [1.0, 1.0], "fused": [1.0, 1.0]}
    end = SampleLosses(train={"audio": [0.4, 0.4], "fused": [0, 0]}, valid={"audio": [0.5, 0.5], "fused": [2, 2]})
    assert gb_estimate(SampleLosses(train=start, valid=start), end).weights == (1, 0)


def diverge(branch, probe):
    train(branch, probe.weights, probe.epochs)
    branch.heads["fused"].weight.data.fill_(torch.nan)


def skip_fused(branch, probe):
    if probe.head != "fused":
        train(branch, probe.weights, probe.epochs)


@pytest.mark.parametrize("train_probe", [diverge, skip_fused])
def test_a_fused_probe_that_diverged_or_trained_nothing_gives_no_weight(train_probe):
    assert fused_weight(train_probe=train_probe) == 0


def test_a_model_without_a_fused_head_has_no_floor():
    def forward(model, batch):
        return {name.replace("fused", "joint"): logits for name, logits in model(*batch[:2]).items()}, batch[2]

    def train_probe(branch, probe):
        spoil_fused(branch, replace(probe, head=probe.head.replace("joint", "fused")))

    assert first_estimate(Plain(), forward=forward, train=train_probe).loss_weights["joint"] == 0


def test_a_cap_below_the_floor_holds():
    def forward(model, batch):
        logits = model(*batch[:2])
        return {f"audio {at}": logits["audio"] for at in range(11)} | {"fused": logits["fused"]}, batch[2]

    def train_probe(branch, probe):
        spoil_fused(branch, replace(probe, head=probe.head.split()[0]))

    estimate = first_estimate(Plain(), forward=forward, train=train_probe, blend=replace(SCHEDULE, weight_cap=0.09))
    assert estimate.weights == pytest.approx([0.09] * 11 + [0.01])


def test_loaded_estimates_stay_and_the_first_that_the_floor_changes_is_logged(lines):
    paper = make_blend(train=spoil_fused, blend=replace(SCHEDULE, fused_floor=0))
    model = Plain()
    paper.weights_at(0, model)
    blend = make_blend(train=spoil_fused, epochs=6)
    blend.load_state_dict(paper.state_dict())
    assert [blend.weights_at(epoch, model)["fused"] for epoch in range(6)] == [0, 0, 0.1, 0.1, 0.1, 0.1]
    (line,) = (line for line in lines if "is raised" in line)
    assert "epoch 2: the weight of fused is raised from 0 to 0.1" in line
    assert "fused_floor=0" in line


def test_a_floor_that_changes_nothing_is_not_logged(lines):
    assert fused_weight(replace(SCHEDULE, shrinkage=0.3)) == pytest.approx(0.1)
    assert not any("is raised" in line for line in lines)
