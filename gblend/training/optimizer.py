"""The optimizer of a model, with its groups of parameters."""

from collections.abc import Mapping

import torch

from gblend.config import TrainConfig
from gblend.networks.backbones.encoder import is_pretrained
from gblend.training.step import parameters_outside
from gblend.training.train_state import MODALITY, RATE_FACTOR

SGD_MOMENTUM = 0.9
"""Momentum of SGD if the configuration has none."""


def make_optimizer(
    model: torch.nn.Module,
    config: TrainConfig,
    learned: torch.nn.Module | None = None,
    *,
    weighted_encoders: Mapping[str, torch.nn.Module] | None = None,
) -> torch.optim.Optimizer:
    """Create an optimizer for all parameters that are not frozen.

    Pre-trained encoders have a learning rate of their own, relative to the others' (``model.encoders``).
    The parameters of ``learned``, such as loss weights, get no weight decay, which would pull them towards 1.
    The rates of ``weighted_encoders``, by modality, follow the loss weights (``blend.encoder_rates``).
    """
    optim = config.optim
    trained = [parameter for parameter in model.parameters() if parameter.requires_grad]
    encoders = [module for module in model.modules() if is_pretrained(module)]
    pretrained = {parameter for encoder in encoders for parameter in encoder.parameters()}
    groups: list[dict] = [{"params": [parameter for parameter in trained if parameter not in pretrained]}]
    if any(parameter in pretrained for parameter in trained):
        factor = config.model.encoders.learning_rate_factor
        groups.append({"params": [p for p in trained if p in pretrained], RATE_FACTOR: factor})
    if weighted_encoders:
        groups = [part for group in groups for part in _split_by_encoder(group, weighted_encoders)]
    if optim.weight_decay_on == "weights":
        groups = [part for group in groups for part in _split_by_decay(group, model)]
    if learned is not None and (of_hooks := [p for p in parameters_outside(learned, model) if p.requires_grad]):
        groups.append({"params": of_hooks, "weight_decay": 0.0})
    rate, decay = optim.learning_rate, optim.weight_decay
    if optim.name == "sgd":
        momentum = SGD_MOMENTUM if optim.momentum is None else optim.momentum
        fused = True if any(parameter.is_cuda for parameter in trained) else None
        nesterov = optim.momentum_type == "nesterov"
        optimizer = torch.optim.SGD(
            groups, lr=rate, momentum=momentum, nesterov=nesterov, weight_decay=decay, fused=fused
        )
        optimizer.register_step_pre_hook(_start_momentum)
        return optimizer
    if optim.name == "adagrad":
        return torch.optim.Adagrad(groups, lr=rate, weight_decay=decay)
    kind = torch.optim.AdamW if optim.name == "adamw" else torch.optim.Adam
    return kind(groups, lr=rate, weight_decay=decay, fused=True)


def _split_by_encoder(group: dict, encoders: Mapping[str, torch.nn.Module]) -> list[dict]:
    """Divide a group of parameters into one for each encoder, and one for the others."""
    modalities = {parameter: name for name, encoder in encoders.items() for parameter in encoder.parameters()}
    parts = {name: [p for p in group["params"] if modalities.get(p) == name] for name in (None, *encoders)}
    return [group | {"params": part} | ({MODALITY: name} if name else {}) for name, part in parts.items() if part]


def _split_by_decay(group: dict, model: torch.nn.Module) -> list[dict]:
    """Divide a group of parameters into the weights, and the biases and norms, which get no weight decay."""
    exempt = {each for name, each in model.named_parameters() if each.ndim <= 1 or name.endswith(".bias")}
    for module in model.modules():
        if isinstance(module, torch.nn.LayerNorm | torch.nn.RMSNorm):  # Their parameters may have several axes.
            exempt.update(module.parameters())
    decayed = group | {"params": [each for each in group["params"] if each not in exempt]}
    others = group | {"params": [each for each in group["params"] if each in exempt], "weight_decay": 0.0}
    return [part for part in (decayed, others) if part["params"]]


def _start_momentum(optimizer: torch.optim.Optimizer, *_: object) -> None:
    """Start the momentum of parameters at zero, which changes no step.

    Fused SGD fails if some parameters have a momentum and others get their first gradient, such as those of a head
    whose weight was 0.
    """
    for group in optimizer.param_groups:
        if group["fused"] and group["momentum"] != 0.0:
            for parameter in group["params"]:
                if parameter.grad is not None and optimizer.state[parameter].get("momentum_buffer") is None:
                    optimizer.state[parameter]["momentum_buffer"] = torch.zeros_like(parameter)
