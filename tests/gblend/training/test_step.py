"""Options of the training step: micro-batches, gradient clipping, precision and BatchNorm.

Tests with several workers are in ``tests/gblend/networks/test_distributed.py``.
"""

from dataclasses import replace

import pytest
import torch
from torch import nn

from gblend.config import ComputeConfig, ModelConfig, OptimConfig, TrainConfig
from gblend.networks.make_model import make_model
from gblend.networks.model import BlendModel
from gblend.networks.prepare import prepare_for_training
from gblend.training.loop import EpochRange, train
from gblend.training.measure import measure
from tests.support.tiny import CLASSES, MODALITIES, tiny_config, tiny_data

HEADS = (*MODALITIES, "fused")
PLAIN_SGD = OptimConfig(learning_rate=0.1, momentum=0.0, weight_decay=0.0, schedule="constant")


def network_of(config: TrainConfig, **compute) -> BlendModel:
    network = make_model(MODALITIES, len(CLASSES), config.model, seed=0)
    prepare_for_training(network, config, ComputeConfig(**compute))
    return network


def one_step(network: BlendModel, config: TrainConfig) -> dict[str, torch.Tensor]:
    """Return the change of every parameter after one step on all clips."""
    before = {name: values.detach().clone() for name, values in network.named_parameters()}
    weights = dict.fromkeys(HEADS, 0.25)
    train(network, tiny_data(), config, weights=weights, position=EpochRange(start_epoch=0, epochs=1), seed=0)
    return {name: values.detach() - before[name] for name, values in network.named_parameters()}


def test_clipping_scales_the_gradient_to_its_norm_over_all_parameters():
    free = one_step(network_of(config := tiny_config(batch_size=24, optim=PLAIN_SGD)), config)
    norm = sum(float((change / 0.1).double().square().sum()) for change in free.values()) ** 0.5
    for clip, scale in ((0.5 * norm, 0.5), (2.0 * norm, 1.0)):
        config = tiny_config(batch_size=24, optim=replace(PLAIN_SGD, clip_norm=clip))
        for name, change in one_step(network_of(config), config).items():
            torch.testing.assert_close(change, scale * free[name], rtol=1e-3, atol=1e-6)


@pytest.mark.parametrize("fusion", ["concat", "se-gate", "nl-gate", "lmf", "tokens", "mid"])
def test_in_bf16_layers_compute_in_bf16_and_parameters_stay_in_fp32(fusion):
    sizes = {"visual_layers": (1, 1), "visual_width": 4, "audio_layers": (1, 1), "audio_width": 4, "fused_hidden": 8}
    model = ModelConfig(**sizes, fusion=fusion, mid_stages=1)
    config = tiny_config(model=model, batch_size=24, precision="bf16", missing="zero", optim=PLAIN_SGD)
    network, seen = network_of(config), {}
    for name, module in network.named_modules():
        if isinstance(module, nn.Linear):  # On some CPUs, some convolutions stay in fp32.
            module.register_forward_hook(lambda _m, _x, out, name=name: seen.setdefault(out.dtype, set()).add(name))
    changes = one_step(network, config)
    assert list(seen) == [torch.bfloat16]
    assert {parameter.dtype for parameter in network.parameters()} == {torch.float32}
    assert all(change.isfinite().all() for change in changes.values())


def test_a_network_trained_in_bf16_is_measured_in_fp32():
    config = tiny_config(batch_size=24, precision="bf16", optim=PLAIN_SGD)
    network, data = network_of(config), tiny_data()
    one_step(network, config)
    dtypes = set()
    network.heads["rgb"].register_forward_hook(lambda _module, _x, out: dtypes.add(out.dtype))
    measure(network, data.heldout, spec=data.spec)
    assert dtypes == {torch.float32}


class OwnNorm(nn.BatchNorm3d):
    """Custom subclass of BatchNorm."""


def test_synchronised_batch_norm_refuses_custom_batch_norm_classes():
    network = make_model(MODALITIES, len(CLASSES), tiny_config().model, seed=0)
    network.encoders["rgb"].stem[1] = OwnNorm(4)
    with pytest.raises(ValueError, match=r"batch_norm sync is for PyTorch's own BatchNorm, .*OwnNorm; use"):
        prepare_for_training(network, tiny_config(batch_norm="sync"), ComputeConfig())


def test_synchronised_batch_norm_keeps_parameters_and_results():
    local, shared = (network_of(tiny_config(batch_norm=name)) for name in ("local", "sync"))
    one, other = local.state_dict(), shared.state_dict()
    assert list(one) == list(other)
    assert all(torch.equal(values, other[name]) for name, values in one.items())
    steps = [one_step(network, tiny_config()) for network in (local, shared)]
    assert all(torch.equal(change, steps[1][name]) for name, change in steps[0].items())


def test_the_memory_format_does_not_change_results():
    config, data, measured = tiny_config(batch_size=9), tiny_data(train=25), {}
    for order in ("channels-last", "contiguous"):
        network = network_of(config, memory_format=order)
        one_step(network, config)
        assert network.encoders["rgb"].stem[0].weight.is_contiguous() is (order == "contiguous")
        measured[order] = measure(network, data.heldout, spec=data.spec)
    for head, losses in measured["contiguous"].items():
        assert losses.loss_nats == pytest.approx(measured["channels-last"][head].loss_nats, rel=1e-3)
