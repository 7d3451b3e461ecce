"""bf16 gives the gradients of fp32, also where the convolutions of a CPU are wrong."""

import inspect
import platform
import time
from contextlib import nullcontext
from dataclasses import replace

import pytest
import torch
from torch import nn
from torch.utils._python_dispatch import TorchDispatchMode

from gblend.config import ComputeConfig
from gblend.data.batches import Batch
from gblend.networks.make_model import make_model
from gblend.networks.prepare import prepare_for_training
from gblend.recipes import small_cpu
from gblend.training import mixed_precision
from gblend.training.hook_arguments import StepPosition
from gblend.training.loop import make_optimizer
from gblend.training.mixed_precision import bf16_autocast, is_right_in_bf16, slow_bf16_warning
from gblend.training.step import ActiveLearner, head_masks, train_step
from gblend.training.train_state import Learner
from tests.support.noisy_dataset import ACTION

CPU = torch.device("cpu")
ROUNDING = torch.finfo(torch.bfloat16).eps / 2
CLIPS = 4
MODALITIES = ("rgb", "flow", "logmel")


@pytest.fixture(autouse=True)
def no_earlier_checks():
    is_right_in_bf16.cache_clear()
    yield
    is_right_in_bf16.cache_clear()


class FaultyKernel(TorchDispatchMode):
    """A CPU whose bf16 weight gradients of convolutions over two frames pass through ``damage``."""

    def __init__(self, damage) -> None:
        super().__init__()
        self.damage = damage

    def __torch_dispatch__(self, function, types, args=(), kwargs=None):
        result = function(*args, **(kwargs or {}))
        if function is torch.ops.aten.convolution_backward.default:
            values = args[1]
            if values.dtype == torch.bfloat16 and values.ndim == 5 and values.shape[2] == 2:
                return result[0], self.damage(result[1]), result[2]
        return result


def wrong_layers(kernels) -> tuple[list[str], set[torch.dtype]]:
    """Train `small-cpu` for a step in bf16. Return the layers with wrong results, and the types of all outputs.

    Each layer is computed again in fp32, from the input and the upstream gradient that it had in the step. Rounding
    its operands and its result to bf16 changes a sum by at most 3 roundings of the sum of the absolute terms, and each
    clip whose part is added in bf16 by one more.
    """
    config = replace(small_cpu(), precision="bf16")
    model = make_model(MODALITIES, 6, config.model, seed=0)
    prepare_for_training(model, config, ComputeConfig())
    layers = {
        name: layer for name, layer in model.named_modules() if isinstance(layer, nn.Conv2d | nn.Conv3d | nn.Linear)
    }
    weights, inputs, upstream = {name: layer.weight.detach().clone() for name, layer in layers.items()}, {}, {}

    def record(name, values, output):
        inputs[name] = values.detach().float().clone()
        output.register_hook(lambda gradient: upstream.update({name: gradient.clone()}))

    hooks = [
        layer.register_forward_hook(lambda _, args, output, name=name: record(name, args[0], output))
        for name, layer in layers.items()
    ]
    window, generator = config.input, torch.Generator().manual_seed(0)
    frames = (window.frames, window.crop_px, window.crop_px)
    shapes = {"rgb": (3, *frames), "flow": (2, *frames), "logmel": (1, window.mel_frames, 40)}
    batch = Batch(
        position=torch.arange(CLIPS),
        labels={"": torch.arange(CLIPS)},
        arrays={name: torch.randn(CLIPS, *shape, generator=generator) for name, shape in shapes.items()},
        present=dict.fromkeys(MODALITIES, torch.ones(CLIPS, dtype=torch.bool)),
        enlarged=torch.ones(CLIPS),
    )
    learner = Learner(
        model=model, weights=dict.fromkeys(model.head_names, 0.25), optimizer=make_optimizer(model, config)
    )
    active = ActiveLearner.begin(learner, model, (0,), [])
    with kernels:
        at = StepPosition(entropy=(0,), number=0, clips=len(batch.position))
        train_step(
            active,
            batch,
            head_masks(learner, batch, CPU),
            0.0,
            position=at,
            config=config,
            class_weights={"": None},
            tasks={"": ACTION},
        )
    for hook in hooks:
        hook.remove()

    def weight_gradient(name, values, gradient):
        weight = weights[name].requires_grad_()
        return torch.autograd.grad(
            torch.func.functional_call(layers[name], {"weight": weight}, values), weight, gradient
        )[0]

    wrong = []
    for name, layer in layers.items():
        gradient = upstream[name].float()
        expected = weight_gradient(name, inputs[name], gradient)
        bound = (3 + CLIPS) * ROUNDING * weight_gradient(name, inputs[name].abs(), gradient.abs())
        if not ((layer.weight.grad - expected).abs() <= bound).all():
            wrong.append(name)
    return wrong, {gradient.dtype for gradient in upstream.values()}


def test_a_bf16_step_of_small_cpu_agrees_with_fp32_in_every_layer():
    wrong, dtypes = wrong_layers(nullcontext())
    assert wrong == []
    assert torch.bfloat16 in dtypes


def test_a_convolution_with_a_wrong_gradient_stays_in_fp32(caplog):
    assert wrong_layers(FaultyKernel(lambda gradient: 10 * gradient)) == ([], {torch.bfloat16, torch.float32})
    assert "is wrong in bf16 on this CPU, so it stays in fp32" in caplog.text


def test_without_the_check_that_gradient_would_be_trained_on(monkeypatch):
    monkeypatch.setattr(mixed_precision, "CONVOLUTIONS", ())
    wrong, _ = wrong_layers(FaultyKernel(lambda gradient: 10 * gradient))
    assert {name.split(".")[1] for name in wrong} == {"rgb", "flow"}


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc fills new memory on request")
def test_a_kernel_that_reads_uninitialized_memory_is_noticed_even_if_that_is_zero():
    def add_new_memory(gradient):
        return gradient + torch.empty(2**26, dtype=torch.bfloat16)[-1]  # So much comes from the system, as zeros.

    layer = nn.Conv3d(2, 2, 3, padding=1)
    with FaultyKernel(add_new_memory), bf16_autocast(CPU):
        assert layer(torch.ones(1, 2, 2, 4, 4)).dtype == torch.float32


def test_the_check_draws_no_global_random_number_and_takes_any_call():
    values, weight, state = torch.ones(1, 1, 2, 2), torch.ones(1, 1, 2, 2), torch.get_rng_state()
    with bf16_autocast(CPU), torch.no_grad():
        assert torch.conv2d(values, weight=weight, stride=[1, 1]).item() == 4.0
        assert torch.conv2d(values.expand(3, 1, 2, 2), weight).flatten().tolist() == [4.0] * 3
        assert torch.conv2d(values[:0], weight).shape == (0, 1, 1, 1)
    assert torch.equal(torch.get_rng_state(), state)


@pytest.mark.parametrize(("bf16_s", "expected"), [(17.0, "17.0 times as long in bf16; --precision fp32"), (0.8, None)])
def test_a_cpu_that_is_slower_in_bf16_is_named(monkeypatch, bf16_s, expected):
    clock = [0.0]

    class Timed(TorchDispatchMode):
        def __torch_dispatch__(self, function, types, args=(), kwargs=None):
            if function is torch.ops.aten.convolution.default:
                clock[0] += bf16_s if args[0].dtype == torch.bfloat16 else 1.0
            return function(*args, **(kwargs or {}))

    monkeypatch.setattr(time, "perf_counter", lambda: clock[0])
    with Timed():
        warning = inspect.unwrap(slow_bf16_warning)(CPU)  # It measures once per process.
    assert warning is None if expected is None else expected in warning
