"""The start of a new model is measured with statistics for the BatchNorm layers that train, and for no others."""

import copy
from functools import partial

import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

from gblend import InputError
from tests.support import plain_probes
from tests.support.custom_loop import HELDOUT, TRAINING
from tests.support.plain_probes import Plain, assert_estimate, cross_entropy, mean_loss, train

DECIBELS = [TensorDataset(a, 5 * image - 40, y) for a, image, y in (TRAINING.tensors, HELDOUT.tensors)]

new_model = partial(Plain, norm=nn.BatchNorm1d)

# With the default loss, guessing would replace a wrong start, and hide it.
first_estimate = partial(plain_probes.first_estimate, loss=cross_entropy)
by_hand = partial(plain_probes.by_hand, guessing=torch.inf)


class ChannelsLast(nn.BatchNorm1d):
    def forward(self, input):
        return super().forward(input[:, None].transpose(1, 2)).squeeze(2)


class TrackingInstanceNorm(nn.InstanceNorm1d):
    def __init__(self, channels):
        super().__init__(channels, affine=True, track_running_stats=True)

    def forward(self, input):
        """In training, its instance is the batch, so that it computes what BatchNorm does."""
        return super().forward(input.T[None])[0].T


def with_statistics():
    model = new_model()
    with torch.no_grad():
        inputs = model.image[0](DECIBELS[0].tensors[1])
    model.image[1].running_var, model.image[1].running_mean = torch.var_mean(inputs, dim=0, correction=0)
    return model


MODELS = {
    "plain": new_model,
    "in eval mode": lambda: new_model().eval(),
    "subclass": partial(Plain, norm=ChannelsLast),
    "InstanceNorm": partial(Plain, norm=TrackingInstanceNorm),
    "synchronized": partial(Plain, norm=nn.SyncBatchNorm),
    "DataParallel": lambda: nn.DataParallel(new_model()),
}


@pytest.mark.parametrize("kind", MODELS)
def test_only_the_measured_start_gets_statistics(kind):
    model = MODELS[kind]()
    before = copy.deepcopy(model.state_dict())
    # Subtracting a mean that is 16 times the deviation costs four bits.
    rounding = 16 * 8 * torch.finfo(torch.float32).eps
    assert_estimate(first_estimate(model, DECIBELS), by_hand(new_model, DECIBELS, make_start=with_statistics), rounding)
    torch.testing.assert_close(model.state_dict(), before, rtol=0, atol=0)


def test_pretrained_statistics_stay_although_no_batch_was_counted():
    def pretrained():
        model = new_model()
        model.image[1].running_mean += 0.5
        return model

    assert_estimate(first_estimate(pretrained()), by_hand(pretrained))


def frozen():
    model = new_model()
    model.image.eval()
    return model


def test_a_layer_in_eval_mode_keeps_its_mode_and_its_initial_statistics():
    assert_estimate(first_estimate(frozen()), by_hand(frozen))


def test_a_new_head_in_training_mode_does_not_wake_a_model_in_eval_mode():
    model = new_model().eval()
    model.heads.train()
    assert_estimate(first_estimate(model), by_hand(frozen))


@pytest.mark.parametrize("trains", [False, True])
def test_modes_that_train_sets_decide_which_layers_get_statistics(trains):
    def train_probe(branch, probe):
        branch.image.train(trains)
        train(branch, probe.weights, probe.epochs, data=DECIBELS[0])

    given, meant = (frozen, new_model) if trains else (new_model, frozen)
    assert first_estimate(given(), DECIBELS, train=train_probe) == first_estimate(meant(), DECIBELS)


def test_a_sample_that_is_not_finite_does_not_spoil_the_statistics_and_is_named():
    audio, image, labels = (values.clone() for values in TRAINING.tensors)
    image[25, 1] = torch.nan
    with pytest.raises(InputError, match=r"loss of image .* 1 of 48 samples of train_batches, first for sample 25 "):
        first_estimate(new_model(), (TensorDataset(audio, image, labels), HELDOUT))


def test_a_deep_model_starts_near_its_exact_loss_if_each_batch_has_one_class():
    def deep():
        model = Plain()
        blocks = [nn.Sequential(nn.Linear(8, 8), nn.BatchNorm1d(8), nn.ReLU()) for _ in range(6)]
        model.image = nn.Sequential(nn.Linear(3, 8), *blocks)
        return model

    audio, image, labels = (values[TRAINING.tensors[2].argsort()] for values in TRAINING.tensors)
    data = TensorDataset(audio, image + 20 * labels[:, None], labels)
    exact = deep()
    torch.optim.swa_utils.update_bn([data.tensors[1]], exact.image)
    estimate = first_estimate(deep(), (data, data), train_batches=DataLoader(data, 4))
    # The limit by which gblend's own training tells a start that is far above guessing.
    assert estimate.start_valid[1] <= 1.1 * mean_loss(exact, "image", data)
