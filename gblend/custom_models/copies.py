"""Copies of a user's model, to measure or to train."""

import copy
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, cast

import torch
from torch import Tensor, nn
from torch.nn.parallel import DistributedDataParallel
from torch.nn.parameter import is_lazy
from torch.overrides import TorchFunctionMode

from gblend.custom_models.views import ParameterMemory, view_like
from gblend.errors import InputError
from gblend.networks.model import BlendModel

SAMPLED_VALUES = 1024
"""Values of a frozen parameter that are kept to notice a probe that unfreezes and trains it."""


class _Copying(TorchFunctionMode):
    """Lets `copy.deepcopy` take views of parameters, and tensors that a model keeps from its last step, anywhere."""

    def __init__(self, network: nn.Module) -> None:
        super().__init__()
        self.memory = ParameterMemory(network)

    def __torch_function__(
        self, func: Any, types: Any, args: Sequence[Any] = (), kwargs: Mapping[str, Any] | None = None
    ) -> Any:
        if func is Tensor.__deepcopy__:
            values, memo = args
            if (base := self.memory.base_of(values)) is not None:
                return view_like(values, base=base, copied=copy.deepcopy(base, memo))
            if not values.is_leaf:
                return values.detach().clone()
        return func(*args, **(kwargs or {}))


def unwrap(network: nn.Module) -> nn.Module:
    """Return the module inside the wrappers of `torch.compile`, `DataParallel` and DDP."""
    network = getattr(network, "_orig_mod", network)
    return unwrap(network.module) if isinstance(network, nn.DataParallel | DistributedDataParallel) else network


def copy_model(network: nn.Module) -> nn.Module:
    """Return a deep copy of a model in the modes in which it trains, or raise `InputError`."""
    groups = [layer.process_group for layer in network.modules() if isinstance(layer, nn.SyncBatchNorm)]
    memo: dict[int, Any] = {id(group): group for group in groups}  # Groups cannot be copied.
    copying = _Copying(network)
    try:
        with copying:
            copied = copy.deepcopy(network, memo)
    except torch.cuda.OutOfMemoryError:
        raise
    except (AssertionError, RuntimeError, TypeError) as error:
        raise InputError(
            f"probes train copies of the model, and copy.deepcopy fails for {type(network).__name__} "
            f"({' '.join(str(error).split())}); give a model that can be copied, with DDP in place of FSDP"
        ) from error
    for parameter in network.parameters():  # A parameter copies itself without asking the mode.
        base = copying.memory.base_of(parameter)
        if base is not None and id(base) in memo and id(parameter) in memo:
            memo[id(parameter)].data = view_like(parameter, base=base, copied=memo[id(base)])
    if not _trains(network):
        copied.train()  # An override may return nothing.
    return copied


def copy_branch(network: nn.Module, head: str, *, branch: Callable[[nn.Module, str], nn.Module] | None) -> nn.Module:
    """Return a copy of a model in the modes in which it trains, to train it for one head.

    ``branch`` is the user's function that copies a branch. If it is None, a `BlendModel` is copied in part and any
    other model as a whole. In a whole copy, parameters that the head does not use get no gradient and stay the same.
    """
    if branch is None and not isinstance(network, BlendModel):
        return copy_model(network)
    with _Copying(network):
        copied = cast(BlendModel, network).branch(head) if branch is None else branch(network, head)
    if {id(p) for p in network.parameters()} & {id(p) for p in copied.parameters()}:
        raise InputError(
            f"branch must return a deep copy; what it returned for {head} shares parameters with the model"
        )
    if not (_trains(network) and _trains(copied)):
        copied.train()
    return copied


def _trains(network: nn.Module) -> bool:
    """Whether the modes are the user's choice for training. Eval mode throughout is what a validation leaves."""
    return any(layer.training for layer in unwrap(network).modules())


@dataclass(frozen=True, kw_only=True, slots=True)
class KeptValues:
    """Every ``step``-th value of a parameter, on the CPU."""

    values: Tensor
    step: int


def parameter_values(network: nn.Module) -> list[KeptValues]:
    """Return the parameters for `has_parameters`. Version counters would miss the steps of a fused optimizer.

    Of a frozen parameter, only a sample is kept, because a frozen encoder may be larger than the RAM.
    """
    kept = []
    for parameter in _readable(network):
        step = 1 if parameter.requires_grad else max(1, parameter.numel() // SAMPLED_VALUES)
        kept.append(KeptValues(values=_values_at(parameter, step).to("cpu", copy=True), step=step))
    return kept


def has_parameters(network: nn.Module, kept: Sequence[KeptValues]) -> bool:
    """Whether a model still has these `parameter_values`."""
    now = _readable(network)
    return len(now) == len(kept) and all(
        torch.equal(_values_at(new, old.step).cpu(), old.values) for new, old in zip(now, kept, strict=True)
    )


def _readable(network: nn.Module) -> list[nn.Parameter]:
    """Leave out lazy and offloaded parameters, which have no values, and frozen quantized ones, which cannot learn."""
    return [
        parameter
        for parameter in network.parameters()
        if not (is_lazy(parameter) or parameter.is_meta)
        if parameter.requires_grad or (type(parameter) is nn.Parameter and parameter.is_floating_point())
    ]


def _values_at(parameter: Tensor, step: int) -> Tensor:
    values = parameter.detach()
    if values.layout != torch.strided:
        values = values.to_sparse_coo().coalesce().values()
    return values if step == 1 else values.flatten()[::step]
