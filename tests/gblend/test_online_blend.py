"""`OnlineBlend` gives the weights of the algorithm to a user's own loop and does not change the run."""

import copy
import json
import random

import numpy as np
import pytest
import torch
import torch.nn.functional as F
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

from gblend import BlendConfig, BlendModel, OnlineBlend
from gblend.custom_models.batches import forward_batch
from gblend.custom_models.losses import measure_samples
from gblend.data.randomness import preserve_random_state
from tests.support.custom_loop import HELDOUT, TRAINING, fit, net

HEADS = ("audio", "image", "fused")
EPOCHS = 4


def online(train=None, loader: DataLoader | None = None, **changes) -> OnlineBlend:
    loader = loader or DataLoader(TRAINING, 16, shuffle=True)
    settings = {
        "epochs": EPOCHS,
        "train": train or (lambda network, probe: fit(network, probe.weights, probe.epochs, loader)),
        "train_batches": DataLoader(TRAINING, 16),
        "valid_batches": DataLoader(HELDOUT, 16),
        "blend": BlendConfig(first_epochs=3, next_epochs=2),
    }
    return OnlineBlend(**{**settings, **changes})


def start_of_run() -> None:
    torch.manual_seed(7)
    np.random.seed(7)  # noqa: NPY002


def run(weights_at, loader: DataLoader) -> dict[str, torch.Tensor]:
    start_of_run()
    network = net()
    optimizer = torch.optim.SGD(network.parameters(), lr=0.1, momentum=0.9)
    for epoch in range(EPOCHS):
        fit(network, weights_at(epoch, network), 1, loader, optimizer)
    return network.state_dict()


def mean_losses(network: nn.Module, data: TensorDataset) -> dict[str, float]:
    network.eval()
    with torch.no_grad():
        logits = network(*data.tensors[:2])
    return {head: float(F.cross_entropy(logits[head], data.tensors[2])) for head in HEADS}


def test_weights_are_g_over_o_squared_of_every_head_trained_alone():
    def train(network, probe):  # without chance, so that this test can do the same by itself
        optimizer = torch.optim.SGD(network.parameters(), lr=0.3)
        for _ in range(probe.epochs):
            network.eval()
            optimizer.zero_grad()
            audio, image, labels = TRAINING.tensors
            F.cross_entropy(network(audio, image)[probe.head], labels).backward()
            optimizer.step()

    paper = {"blend": BlendConfig(first_epochs=3, fused_floor=0), "loss": nn.CrossEntropyLoss(reduction="none")}
    weights = online(train, **paper).weights_at(0, net())
    start, scores = net(), []
    for head in HEADS:
        branch = net()
        optimizer = torch.optim.SGD(branch.parameters(), lr=0.3)
        branch.eval()
        for _ in range(3):
            optimizer.zero_grad()
            F.cross_entropy(branch(*TRAINING.tensors[:2])[head], TRAINING.tensors[2]).backward()
            optimizer.step()
        train_change, valid_change = (
            mean_losses(branch, data)[head] - mean_losses(start, data)[head] for data in (TRAINING, HELDOUT)
        )
        scores.append(max(-valid_change, 0) / (valid_change - train_change) ** 2)
    assert weights == pytest.approx({h: s / sum(scores) for h, s in zip(HEADS, scores, strict=True)}, rel=1e-4)


def test_estimating_weights_does_not_change_the_run():
    loader = DataLoader(TRAINING, 16, shuffle=True)
    blend = online(loader=loader)
    asked = run(blend.weights_at, loader)
    assert [(estimate.epoch, estimate.probe_epochs) for estimate in blend.estimates] == [(0, 3), (3, 1)]
    given = {epoch: blend.estimates[epoch // 3].loss_weights for epoch in range(EPOCHS)}
    expected = run(lambda epoch, _: given[epoch], loader)
    assert all(torch.equal(values, expected[name]) for name, values in asked.items())


def test_pythons_random_generator_is_restored():  # by itself: in tests beartype draws from it too
    with preserve_random_state():
        before = random.getstate()
        random.random()
    assert random.getstate() == before


def test_a_loaders_generator_is_restored_and_starts_alike_in_all_probes():
    generator = torch.Generator().manual_seed(3)
    loader, orders = DataLoader(TRAINING, 16, shuffle=True, generator=generator), []

    def train(network, probe):
        orders.append([audio.sum().item() for audio, _, _ in loader])

    before = generator.get_state()
    online(train, generators=(generator,)).weights_at(0, net())
    assert torch.equal(generator.get_state(), before)
    assert orders[0] == orders[1] == orders[2]


def test_probes_of_one_estimate_share_random_numbers_and_other_estimates_differ():
    drawn = []

    def train(network, probe):
        drawn.append((torch.rand(1).item(), np.random.rand(), random.random()))  # noqa: NPY002

    blend = online(train)
    for epoch in range(EPOCHS):
        blend.weights_at(epoch, net())
    assert drawn[:3] == drawn[:1] * 3
    assert drawn[3:] == drawn[3:4] * 3
    assert len(set(drawn)) == 2


def test_probes_are_copies_in_training_mode_and_the_network_stays_unchanged():
    network = net().eval()
    network.heads["audio"].weight.grad = torch.ones(3, 8)
    seen = []

    def train(branch, probe):
        seen.append((branch.training, branch.heads["audio"].weight.grad))

    online(train).weights_at(0, network)
    assert seen == [(True, None)] * 3
    assert not network.training
    assert torch.equal(network.heads["audio"].weight.grad, torch.ones(3, 8))


def test_a_probe_does_not_train_parameters_that_its_head_does_not_use():
    network, probed = net(), {}

    def train(branch, probe):
        fit(branch, probe.weights, probe.epochs, DataLoader(TRAINING, 16))
        probed[probe.head] = branch

    online(train).weights_at(0, network)
    assert torch.equal(probed["audio"].image[0].weight, network.image[0].weight)
    assert not torch.equal(probed["audio"].audio[0].weight, network.audio[0].weight)


def test_of_a_blend_model_only_the_branch_is_copied():
    branches = {}
    batches = [({"audio": audio, "image": image}, labels) for audio, image, labels in DataLoader(TRAINING, 16)]
    blend = online(
        lambda branch, probe: branches.update({probe.head: branch}), train_batches=batches, valid_batches=batches
    )
    blend.weights_at(0, blend_model())
    assert {head: branch.modalities for head, branch in branches.items()} == {
        "audio": ("audio",),
        "image": ("image",),
        "fused": ("audio", "image"),
    }


def test_a_restored_blend_has_its_weights_without_new_probes():
    blend = online()
    weights = blend.weights_at(0, net())
    state = json.loads(json.dumps(blend.state_dict()))

    def train(network, probe):
        raise AssertionError("a probe of an estimate that is there")

    again = online(train)
    again.load_state_dict(state)
    assert again.weights_at(0, net()) == weights
    assert again.weights_at(2, net()) == weights


def test_smoothing_uses_the_previous_estimate():
    blend = online(blend=BlendConfig(first_epochs=3, next_epochs=2, smoothing=0.5))
    for epoch in range(EPOCHS):
        blend.weights_at(epoch, net())
    assert blend.estimates[1].previous_weights == blend.estimates[0].weights


def test_a_sample_can_be_excluded_for_a_single_head():
    def forward(network, batch):
        audio, image, labels = batch
        silent = audio[:, 0] < 0
        by_head = {"audio": labels.masked_fill(silent, -1), "image": labels, "fused": labels}
        return network(audio, image), by_head

    blend = online(forward=forward)
    blend.weights_at(0, net())
    audible = int((HELDOUT.tensors[0][:, 0] >= 0).sum())
    assert 0 < audible < 30
    assert blend.estimates[0].valid_clips == (audible, 30, 30)


def test_a_zero_one_loss_gives_o_and_g_of_error_rates():
    blend = online(loss=lambda logits, labels: (logits.argmax(dim=1) != labels).float())
    network = net()
    blend.weights_at(0, network)
    with torch.no_grad():
        wrong = network.eval()(*HELDOUT.tensors[:2])["audio"].argmax(dim=1) != HELDOUT.tensors[2]
    assert blend.estimates[0].start_valid[0] == pytest.approx(wrong.float().mean().item())


def refused(match: str, *, epoch: int = 0, network: nn.Module | None = None, train=None, **changes) -> None:
    with pytest.raises(ValueError, match=match):
        online(train or (lambda branch, probe: None), **changes).weights_at(epoch, network or net())


def test_training_the_network_of_the_run_in_a_probe_is_an_error():
    network = net()
    refused(
        "train changed the model of the run",
        train=lambda branch, probe: fit(network, probe.weights, 1, DataLoader(TRAINING, 16)),
        network=network,
    )


def test_shuffled_measurement_batches_are_an_error():
    refused("valid_batches returned other samples", valid_batches=DataLoader(HELDOUT, 16, shuffle=True))


def test_measurement_batches_that_can_be_read_only_once_are_an_error():
    refused("no batch to measure", valid_batches=iter(list(DataLoader(HELDOUT, 16))))


def test_a_branch_that_shares_parameters_with_the_network_is_an_error():
    refused("what it returned for audio shares parameters", branch=lambda network, head: copy.copy(network))


def test_a_loss_that_is_a_mean_is_refused():
    refused("loss must return one number for each of 16 samples", loss=F.cross_entropy)


def test_a_network_that_predicts_with_a_tensor_is_refused():
    batches = [(torch.zeros(4, 5), torch.zeros(4, dtype=torch.int64))]
    refused("the model must return a dict", network=nn.Linear(5, 3), train_batches=batches, valid_batches=batches)


@pytest.mark.parametrize("nested", [False, True])
def test_batches_can_be_dicts_with_the_inputs_by_name(nested):
    def as_dicts(data):
        names = ("audio", "image", "labels")
        batches = [dict(zip(names, batch, strict=True)) for batch in DataLoader(data, 16)]
        if nested:  # as those of ClipDataset
            return [{"label": batch.pop("labels"), "inputs": batch, "clip_id": ["a"]} for batch in batches]
        return batches

    weights = []
    for changes in ({}, {"train_batches": as_dicts(TRAINING), "valid_batches": as_dicts(HELDOUT)}):
        start_of_run()
        weights.append(online(**changes).weights_at(0, net()))
    assert weights[0] == weights[1]


def test_a_dict_without_labels_is_refused():
    batches = [{"audio": torch.zeros(4, 5), "target": torch.zeros(4)}]
    refused("a batch is a dict without labels; it has audio, target; give a function forward=", train_batches=batches)


def test_labels_that_lack_a_head_are_refused():
    refused(
        r"labels must have one entry for every head, and there is none for \w+; they have other",
        forward=lambda network, batch: (network(*batch[:-1]), {"other": batch[-1]}),
    )


def test_weights_in_the_middle_of_a_super_epoch_need_its_estimate():
    refused("there is no estimate for the super-epoch that began at epoch 0", epoch=2)


def test_an_epoch_beyond_the_run_is_refused():
    refused("epoch must be in 0 to 3", epoch=4)


def blend_model() -> BlendModel:
    torch.manual_seed(0)
    encoders = {"audio": nn.Linear(5, 8), "image": nn.Linear(3, 8)}
    for encoder in encoders.values():
        encoder.output_dim = 8
    return BlendModel(
        encoders=encoders, heads={name: nn.Linear(8, 3) for name in encoders} | {"fused": nn.Linear(16, 3)}
    )


@pytest.mark.parametrize("several", [False, True])
@pytest.mark.parametrize("own_loss", [False, True])
def test_a_head_has_no_loss_for_samples_that_lack_its_modality(several, own_loss):
    audio, image, label = HELDOUT[:6]
    present = {"audio": torch.tensor([1, 1, 1, 1, 0, 0]).bool(), "image": torch.tensor([1, 1, 0, 0, 1, 0]).bool()}
    label = F.one_hot(label, 3).float() if several else label
    batch = {"inputs": {"audio": audio, "image": image}, "present": present, "label": label}

    def loss(logits, labels):
        return (logits.argmax(dim=1) != (labels.argmax(dim=1) if several else labels)).float()

    measured = measure_samples(blend_model(), [batch], **({"loss": loss} if own_loss else {}))
    assert {head: int(of.losses.count()) for head, of in measured.items()} == {"audio": 4, "image": 3, "fused": 5}
    blend = online(lambda branch, probe: None, train_batches=[batch], valid_batches=[batch])
    blend.weights_at(0, blend_model())
    assert blend.estimates[0].valid_clips == (4, 3, 5)


def test_an_own_loss_gets_labelled_samples_only():
    audio, image, labels = HELDOUT[:6]
    labels = labels.masked_fill(torch.tensor([0, 1, 0, 0, 0, 1]).bool(), -1)
    batches = [(audio, image, labels), (audio, image, labels.new_full((6,), -1))]
    own = measure_samples(net(), batches, loss=lambda logits, labels: F.cross_entropy(logits, labels, reduction="none"))
    for head, measured in measure_samples(net(), batches).items():
        assert own[head].losses.count() == 4
        np.testing.assert_allclose(own[head].losses.compressed(), measured.losses.compressed(), rtol=1e-6)


def test_a_network_can_take_all_inputs_by_name():
    class Named(type(net())):
        def forward(self, **inputs):
            return super().forward(inputs["audio"], inputs["image"])

    audio, image, labels = HELDOUT[:6]
    network = Named()
    logits, _ = forward_batch(network.eval(), {"audio": audio, "image": image, "labels": labels})
    assert torch.equal(logits["fused"], network(audio=audio, image=image)["fused"])


def test_a_floor_for_the_fused_head_needs_its_name():
    def forward(network, batch):
        logits = network(*batch[:-1])
        return {"joint": logits["fused"], "audio": logits["audio"]}, batch[-1]

    floor = BlendConfig(first_epochs=3, next_epochs=2, fused_floor=0.3)
    refused("fused_floor is for a head called 'fused', and the model has joint, audio;", forward=forward, blend=floor)
