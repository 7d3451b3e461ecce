"""Hooks change a step as their papers say. Learned weights are tested in ``test_loss.py``."""

import copy
import math
from dataclasses import replace

import pytest
import torch
from torch import nn

from gblend.config import EncodersConfig, OptimConfig
from gblend.data.batches import Batch, training_loader
from gblend.data.inputs import to_inputs
from gblend.methods.former_ogm_ge import FormerOgmGe, label_scores, modulation_factors
from gblend.methods.mmpareto import MMPareto, pareto_gradient
from gblend.methods.ogm_ge import OgmGe
from gblend.methods.umt import Teachers, feature_distance
from gblend.networks.compiling import compiler_settings
from gblend.networks.make_model import make_model
from gblend.schemas.heads import FUSED
from gblend.training.loop import EpochRange, make_optimizer, train_networks
from gblend.training.step_hooks import StepHook
from gblend.training.train_state import Learner, TrainState
from tests.support.tiny import CLASSES, MODALITIES, tiny_config, tiny_data
from tests.support.traced_graphs import traced_graphs

PLAIN_SGD = OptimConfig(learning_rate=0.1, momentum=0.0, weight_decay=0.0, schedule="constant")
CONFIG = tiny_config(batch_size=24, optim=PLAIN_SGD, model=replace(tiny_config().model, fused_dropout=0.0))
"""One step on all clips."""


def network():
    return make_model(MODALITIES, len(CLASSES), CONFIG.model, seed=0)


def without_batch_norm(model):
    model = copy.deepcopy(model)
    for module in list(model.modules()):
        for name, child in module.named_children():
            if isinstance(child, nn.modules.batchnorm._BatchNorm):
                setattr(module, name, nn.Identity())
    return model


def one_step(model, *hooks: StepHook, config=CONFIG, compiled=False) -> dict[str, torch.Tensor]:
    """Return the gradient of every parameter in the only step of an epoch."""
    model = copy.deepcopy(model)
    if compiled:
        model.compile_parts()
    before = {name: values.detach().clone() for name, values in model.named_parameters()}
    weights = dict.fromkeys(model.head_names, 1.0)
    learner = Learner(model=model, weights=weights, optimizer=make_optimizer(model, config), hooks=hooks)
    position = EpochRange(start_epoch=0, epochs=1)
    train_networks(TrainState(learners=[learner]), tiny_data(), config, epoch_range=position, seed=0)
    return {name: (before[name] - values.detach()) / 0.1 for name, values in model.named_parameters()}


def test_two_parameters_of_an_encoder_share_one_direction():
    """If each parameter had a direction of its own, the result would raise the loss of the own head."""
    combined = pareto_gradient(torch.tensor([-3.0, -1.0]), torch.tensor([1.0, 1.0]), gain=1.5)
    torch.testing.assert_close(combined, torch.tensor([-1.342, 2.683]), atol=1e-3, rtol=0)


@pytest.mark.parametrize("micro_batches", [1, 2])
@pytest.mark.guarantee("published-methods")
def test_encoders_get_the_gradient_of_mmpareto_and_heads_their_own(micro_batches):
    config = replace(CONFIG, micro_batches=micro_batches)
    model = network()
    if micro_batches > 1:  # The statistics of a batch depend on its size.
        model = without_batch_norm(model)
    plain, pareto = one_step(model, config=config), one_step(model, MMPareto(gain=1.5, by_tensor=False), config=config)
    fused = one_step(model.branch(FUSED), config=config)
    for modality in MODALITIES:
        names = [name for name in plain if name.startswith(f"encoders.{modality}.")]
        g, both = (torch.cat([values[name].flatten() for name in names]) for values in (fused, plain))
        expected = pareto_gradient(g, both - g, gain=1.5)
        torch.testing.assert_close(
            torch.cat([pareto[name].flatten() for name in names]), expected, atol=1e-4, rtol=1e-3
        )
    for name in plain:
        if name.startswith("heads."):
            torch.testing.assert_close(pareto[name], plain[name])


@pytest.mark.parametrize("settings", [{}, {"modality_dropout": 0.5}])
def test_detached_encoders_get_the_gradient_of_their_own_heads_alone(settings):
    """The fused head gets the same gradient as with equal weights."""
    config, model = replace(CONFIG, **settings), network()
    equal = one_step(model, config=config)
    model.detached = True
    detached = one_step(model, config=config)
    for modality in MODALITIES:
        for name, expected in one_step(model.branch(modality), config=config).items():
            torch.testing.assert_close(detached[name], expected)
            assert not name.startswith("encoders.") or not torch.equal(detached[name], equal[name])
    for name in equal:
        if name.startswith("heads.fused."):
            torch.testing.assert_close(detached[name], equal[name])


def test_combined_gradients_have_the_memory_format_of_their_parameters():
    """Fused optimizers go through both in the order of memory, and would mix up the gradients of a convolution."""
    model, hook, data = network(), MMPareto(gain=1.5), batch()
    hook.before_forward(model, data)
    hook.after_backward(model, data, torch.Generator())
    assert all(parameter.grad.stride() == parameter.stride() for parameter in model.encoders.parameters())


def test_mmpareto_leaves_a_frozen_encoder_as_it_is():
    model = network()
    model.encoders["rgb"].requires_grad_(False)
    gradients = one_step(model, MMPareto(gain=1.5))
    assert all(not values.any() for name, values in gradients.items() if name.startswith("encoders.rgb."))
    assert any(values.any() for name, values in gradients.items() if name.startswith("encoders.flow."))


def test_the_distance_has_the_published_gradient():
    features = torch.tensor([[1.0, 2.0], [0.0, 1.0]], requires_grad=True)
    (10.0 * feature_distance(features, torch.tensor([[0.0, 2.0], [2.0, 1.0]])) / 2).backward()
    assert features.grad.tolist() == [[5.0, 0.0], [-10.0, 0.0]]


@pytest.mark.parametrize("micro_batches", [1, 2])
def test_the_loss_of_umt_adds_the_distance_to_teachers_that_stay_as_they_are(micro_batches):
    config = replace(CONFIG, micro_batches=micro_batches)
    model = without_batch_norm(network()).branch(FUSED)
    encoders = dict(make_model(MODALITIES, len(CLASSES), config.model, seed=1).encoders.items())
    before = {name: copy.deepcopy(encoder.state_dict()) for name, encoder in encoders.items()}
    naive = one_step(model, config=config)
    weak, strong = (one_step(model, Teachers(encoders, strength=strength), config=config) for strength in (1.0, 3.0))
    for name, values in naive.items():
        torch.testing.assert_close(strong[name] - values, 3 * (weak[name] - values), atol=1e-4, rtol=1e-2)
        assert name.startswith("encoders.") == bool((weak[name] - values).abs().max() > 1e-6), name
    for name, encoder in encoders.items():
        assert all(torch.equal(values, before[name][key]) for key, values in encoder.state_dict().items())


def batch(absent=None) -> Batch:
    data = tiny_data(absent=absent)
    loaded = next(training_loader(data.train, [list(range(8))], (0,)))
    return replace(loaded, arrays=to_inputs(loaded.arrays, data.spec))


def test_a_linear_fused_head_gives_the_scores_of_the_paper():
    """The score is the softmax of W_u f_u at the label. W_u are the columns of the classifier for modality u."""
    model, data = network().eval(), batch()
    dims = [encoder.output_dim for encoder in model.encoders.values()]
    model.heads["fused"] = linear = torch.nn.Linear(sum(dims), len(CLASSES), bias=False)
    scores = label_scores(model, data)
    for name, columns in zip(MODALITIES, linear.weight.split(dims, dim=1), strict=True):
        with torch.no_grad():
            probability = (model.encoders[name](data.arrays[name]) @ columns.T).softmax(dim=1)
        assert scores[name] == pytest.approx(float(probability[torch.arange(8), data.labels[""]].mean()), rel=1e-5)


def test_two_modalities_have_the_factors_of_the_paper():
    factors = modulation_factors({"rgb": 0.3, "logmel": 0.6}, alpha=0.4)
    assert factors == {"rgb": 1.0, "logmel": pytest.approx(1 - math.tanh(0.4 * 2.0))}


def test_of_three_modalities_each_is_compared_with_the_mean_of_the_others():
    factors = modulation_factors({"rgb": 0.6, "flow": 0.4, "logmel": 0.2}, alpha=0.5)
    assert factors == {"rgb": pytest.approx(1 - math.tanh(0.5 * 0.6 / 0.3)), "flow": 1.0, "logmel": 1.0}


@pytest.mark.parametrize("scores", [{"rgb": 0.0, "logmel": 0.0}, {"rgb": 0.25, "logmel": 0.25}])
def test_equal_scores_slow_no_modality(scores):
    assert modulation_factors(scores, alpha=0.5) == {"rgb": 1.0, "logmel": 1.0}


def test_clips_that_lack_a_modality_do_not_lower_its_score():
    model, data = network().eval(), batch(absent={"logmel": [0, 3]})
    has = data.present["logmel"]
    only = replace(
        data,
        arrays={name: values[has] for name, values in data.arrays.items()},
        present={name: torch.ones(int(has.sum()), dtype=torch.bool) for name in MODALITIES},
        labels={"": data.labels[""][has]},
    )
    assert int(has.sum()) < 8
    assert label_scores(model, data)["logmel"] == pytest.approx(label_scores(model, only)["logmel"])


def test_scoring_changes_neither_the_network_nor_random_state_nor_the_mode_of_frozen_parts():
    model = network().train()
    model.encoders["rgb"].eval()
    before, state = {n: b.clone() for n, b in model.named_buffers()}, torch.get_rng_state()
    label_scores(model, batch())
    assert torch.equal(torch.get_rng_state(), state)
    assert all(torch.equal(buffer, before[name]) for name, buffer in model.named_buffers())
    assert all(parameter.grad is None for parameter in model.parameters())
    assert model.training
    assert model.encoders["logmel"].training
    assert not any(part.training for part in model.encoders["rgb"].modules())


def test_encoders_get_their_factor_and_noise_of_the_gradients_spread_and_the_head_stays():
    model, data = network(), batch()
    for parameter in model.parameters():
        parameter.grad = torch.randn(parameter.shape, generator=torch.Generator().manual_seed(1))
    before = {name: parameter.grad.clone() for name, parameter in model.named_parameters()}
    factors = modulation_factors(label_scores(model, data), alpha=0.5)
    FormerOgmGe(alpha=0.5).after_backward(model, data, torch.Generator().manual_seed(2))
    assert sorted(factors.values())[0] < 1.0
    for name, parameter in model.named_parameters():
        kind, modality, *_ = name.split(".")
        change = parameter.grad - before[name] * (factors[modality] if kind == "encoders" else 1.0)
        if kind == "heads":
            assert not change.any(), name
        elif change.numel() >= 200:
            assert float(change.std()) == pytest.approx(float(before[name].std()), rel=0.25), name
            assert abs(float(change.mean())) < 0.25, name


def test_the_same_generator_gives_the_same_noise():
    gradients = []
    for _ in range(2):
        model = network()
        for parameter in model.parameters():
            parameter.grad = torch.ones_like(parameter).cumsum(0)
        FormerOgmGe(alpha=0.5).after_backward(model, batch(), torch.Generator().manual_seed(2))
        gradients.append([parameter.grad for parameter in model.parameters()])
    assert all(torch.equal(one, other) for one, other in zip(*gradients, strict=True))


class TwoLayers(nn.Module):
    """Encoder that compiles quickly, and saves a tensor of its own for the backward pass."""

    output_dim = 3

    def __init__(self, channels: int) -> None:
        super().__init__()
        self.layers = nn.Sequential(nn.Linear(channels, 4), nn.Tanh(), nn.Linear(4, 3))

    def forward(self, x):
        return self.layers(x.flatten(2).mean(dim=2))


@pytest.mark.slow
def test_mmpareto_trains_a_compiled_model_also_after_another_method_has_compiled_it():
    encoders = EncodersConfig(**dict.fromkeys(MODALITIES[:2], f"{__name__}:TwoLayers"))
    model = make_model(MODALITIES[:2], len(CLASSES), replace(CONFIG.model, encoders=encoders), seed=0)
    expected = one_step(model, MMPareto(gain=1.5))
    # AOTAutograd decides which buffers are donated. Generating code would only take time.
    with traced_graphs("aot_eager") as graphs, compiler_settings(cores=1):
        one_step(model, compiled=True)
        torch.testing.assert_close(one_step(model, MMPareto(gain=1.5), compiled=True), expected)
    assert len(graphs) == 2


def test_mmpareto_rescales_each_tensor_and_only_upwards():
    model = network()
    both, fused, pareto = one_step(model), one_step(model.branch(FUSED)), one_step(model, MMPareto(gain=1.5))
    conflicts = 0
    for modality in MODALITIES:
        names = [name for name in both if name.startswith(f"encoders.{modality}.")]
        g, total = (torch.cat([values[name].flatten() for name in names]) for values in (fused, both))
        u = total - g
        conflicts += g @ u < 0
        alpha = 0.5 if g @ u > 0 else (u - g) @ u / (g - u).square().sum()
        for name in names:
            direction = 2 * alpha * fused[name] + 2 * (1 - alpha) * (both[name] - fused[name])
            expected = 1.5 * direction * max(1, both[name].norm() / direction.norm())
            torch.testing.assert_close(pareto[name], expected, atol=1e-4, rtol=1e-2)
    assert conflicts


@pytest.mark.parametrize("micro_batches", [1, 2])
def test_ogm_scores_the_training_pass_with_half_of_the_bias_and_modulates_kernels(micro_batches):
    config = CONFIG.with_settings({"micro_batches": micro_batches, "model.fused_layers": 0})
    model = make_model(("rgb", "logmel"), len(CLASSES), config.model, seed=0).branch(FUSED)
    weight, bias = (each.detach() for each in model.heads[FUSED].parameters())
    scores, passes = dict.fromkeys(model.modalities, 0.0), []

    class Scores(StepHook):
        def after_forward(self, forward):
            for (name, features), columns in zip(forward.features.items(), weight.chunk(2, dim=1), strict=True):
                probabilities = (features.detach() @ columns.T + bias / 2).softmax(dim=1)
                scores[name] += float(probabilities.gather(1, forward.label[:, None]).sum())

    plain = one_step(model, Scores(), config=config)
    model.encoders["rgb"].register_forward_hook(lambda module, *_: passes.append(module.training))
    modulated = one_step(model, OgmGe(alpha=0.8, noise=0.0), config=config)
    assert passes == [True] * micro_batches
    behind, ahead = sorted(scores, key=scores.get)
    noisy, factor = (
        one_step(model, OgmGe(alpha=0.8), config=config),
        1 - math.tanh(0.8 * scores[ahead] / scores[behind]),
    )
    for name, gradient in plain.items():
        is_slowed = name.startswith(f"encoders.{ahead}.") and gradient.dim() > 1
        torch.testing.assert_close(modulated[name], gradient * (factor if is_slowed else 1))
        if gradient.numel() > 200:  # The standard deviation of 200 values has a standard error of 5 %.
            assert (noisy[name] - modulated[name]).std() == pytest.approx(gradient.std(), rel=0.25)
    torch.testing.assert_close(one_step(model, OgmGe(alpha=0.8, last_epoch=-1), config=config), plain)
