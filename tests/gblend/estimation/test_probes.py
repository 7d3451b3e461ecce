"""Probes give the same losses together or one after another, decode each clip once and do not change the run."""

from dataclasses import replace

import numpy as np
import pytest
import torch

from gblend.config import BlendConfig, EncodersConfig, LossConfig, OptimConfig
from gblend.estimation import probes as probes_module
from gblend.estimation.estimate_weights import ENDS
from gblend.estimation.probes import Probes
from gblend.networks.make_model import make_model
from gblend.training.loop import EpochRange, make_optimizer, train, train_networks
from gblend.training.snapshots import PARTS, take_snapshot
from gblend.training.train_state import Learner, TrainState
from tests.support.tiny import CLASSES, MODALITIES, tiny_config, tiny_data

pytestmark = pytest.mark.slow

HEADS = (*MODALITIES, "fused")
SUPER_EPOCH = EpochRange(start_epoch=1, epochs=2)


def network():
    return make_model(MODALITIES, len(CLASSES), tiny_config().model, seed=0)


def learner(model, config):
    weights = dict.fromkeys(model.head_names, 1.0)
    return Learner(model=model, weights=weights, optimizer=make_optimizer(model, config))


def probes_of(model, data, config, start):
    probes = Probes(model=model, data=data, config=config, epoch_range=SUPER_EPOCH, seed=5)
    probes.run()
    return probes.losses(start)


def probe(model, data, **blend):
    config = tiny_config(blend=BlendConfig(**blend))
    return probes_of(model, data, config, take_snapshot(model, data, config.loss))


def test_branches_trained_side_by_side_end_with_the_bits_of_branches_trained_alone():
    data, config = tiny_data(train=25, absent={"logmel": [0, 3]}), tiny_config(optim=OptimConfig(name="adam"))
    heads = (*HEADS, "fused")  # two with dropout: each draws on a random state of its own
    together = [network().branch(head) for head in heads]
    alone = [network().branch(head) for head in heads]
    train_state = TrainState(learners=[learner(m, config) for m in together], epoch=1)
    train_networks(train_state, data, config, epoch_range=SUPER_EPOCH, seed=5, stream=2)
    for model in alone:
        train(model, data, config, weights={model.head_names[0]: 1.0}, position=SUPER_EPOCH, seed=5, stream=2)
    assert together[-1].heads["fused"][0].p > 0
    for one, other in zip(together, alone, strict=True):
        for name, values in one.state_dict().items():
            assert torch.equal(values, other.state_dict()[name]), name


def test_shared_and_sequential_probes_find_the_same_losses():
    shared, sequential = (probe(network(), tiny_data(), probes=kind) for kind in ("shared", "sequential"))
    assert list(shared) == list(sequential) == list(HEADS)
    for head in HEADS:
        for end in ENDS:
            for part in PARTS:
                one, other = (getattr(getattr(losses[head], end), part) for losses in (shared, sequential))
                np.testing.assert_array_equal(one, other)


@pytest.mark.parametrize("fusion", ["mid", "se-gate", "nl-gate", "lmf", "tokens"])
def test_shared_and_sequential_probes_find_the_same_losses_with_every_fusion(fusion):
    layers = {"visual_layers": (1, 1), "audio_layers": (1, 1), "mid_stages": 1}
    model = replace(tiny_config().model, fusion=fusion, **layers)
    losses = []
    for kind in ("shared", "sequential"):
        config = tiny_config(model=model, blend=BlendConfig(probes=kind))
        network, data = make_model(MODALITIES, len(CLASSES), model, seed=0), tiny_data()
        probe_losses = probes_of(network, data, config, take_snapshot(network, data, config.loss))
        losses.append([probe_losses[head].end_heldout.loss_nats for head in HEADS])
    np.testing.assert_array_equal(*losses)


@pytest.mark.parametrize(("kind", "networks_at_once"), [("shared", 4), ("sequential", 1)])
def test_sequential_probes_hold_one_network_at_a_time(kind, networks_at_once, monkeypatch):
    seen = []
    train_networks = probes_module.train_networks

    def watched(train_state, *args, **settings):
        seen.append(len(train_state.learners))
        return train_networks(train_state, *args, **settings)

    monkeypatch.setattr(probes_module, "train_networks", watched)
    probe(network(), tiny_data(), probes=kind)
    assert set(seen) == {networks_at_once}


def test_a_shared_pass_decodes_every_clip_once_an_epoch_for_all_probes():
    data = tiny_data()
    probe(network(), data)
    drawn = [position for position, entropy in data.train.drawn if entropy is not None]
    assert sorted(drawn) == sorted(list(range(24)) * SUPER_EPOCH.epochs)


@pytest.mark.parametrize("kind", ["shared", "sequential"])
def test_probing_leaves_the_network_and_the_random_state_as_they_are(kind):
    model = network().train()
    before, state = {n: v.clone() for n, v in model.state_dict().items()}, torch.get_rng_state()
    probe(model, tiny_data(), probes=kind)
    assert torch.equal(torch.get_rng_state(), state)
    assert all(torch.equal(values, before[name]) for name, values in model.state_dict().items())
    assert all(parameter.grad is None for parameter in model.parameters())


def test_probes_train_on_their_part_of_the_clips_only():
    part = [1, 2, 3, 5, 8, 13, 21]
    data = replace(tiny_data(), probe_part=part, train_slice=part)
    probe(network(), data)
    drawn = [position for position, entropy in data.train.drawn if entropy is not None]
    assert sorted(drawn) == sorted(part * SUPER_EPOCH.epochs)


def test_a_branch_starts_with_the_losses_of_its_head_in_the_joint_network():
    model, data = network(), tiny_data()
    losses = probe(model, data)
    for head in HEADS:
        alone = take_snapshot(model.branch(head), data, LossConfig())
        np.testing.assert_array_equal(losses[head].start_heldout.loss_nats, alone.heldout[head].loss_nats)
        np.testing.assert_array_equal(losses[head].start_train.loss_nats, alone.train[head].loss_nats)


class InPlace(torch.nn.Module):
    """Custom encoder that changes its input in place."""

    output_dim = 3

    def __init__(self, channels):
        super().__init__()
        self.layer = torch.nn.Linear(channels, 3)

    def forward(self, x):
        return self.layer(x.sub_(0.5).mean(dim=(2, 3, 4)))


def test_an_encoder_that_changes_its_input_in_place_does_not_affect_other_probes():
    model_config = replace(
        tiny_config().model, encoders=EncodersConfig(rgb="tests.gblend.estimation.test_probes:InPlace")
    )
    losses = []
    for kind in ("shared", "sequential"):
        model, data = make_model(MODALITIES, len(CLASSES), model_config, seed=0), tiny_data()
        losses.append(probe(model, data, probes=kind)["fused"].end_heldout.loss_nats)
    np.testing.assert_array_equal(*losses)


def test_a_custom_loss_is_also_measured_before_and_after_a_probe(tmp_path, monkeypatch):
    """Cross-entropy in bits trains like cross-entropy in nats, and its measured losses are 1 / ln 2 times as large."""
    (tmp_path / "own_bits.py").write_text(
        "import math\nimport torch.nn.functional as F\n\n"
        "def bits(logits, label):\n    return F.cross_entropy(logits, label, reduction='none') / math.log(2)\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    model, data = network(), tiny_data()
    losses = {}
    for path in (None, "own_bits:bits"):
        # Adam's steps do not depend on the loss's unit.
        config = tiny_config(loss=LossConfig(callable=path), optim=OptimConfig(name="adam", weight_decay=0.0))
        start = take_snapshot(model, data, config.loss)
        losses[path] = probes_of(model, data, config, start)
    for head in HEADS:
        for end in ENDS:
            nats, bits = (getattr(losses[path][head], end).loss_nats for path in (None, "own_bits:bits"))
            np.testing.assert_allclose(bits * np.log(2), nats, rtol=1e-2)
