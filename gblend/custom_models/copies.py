"""Copies of a user's model, to measure or to train."""

import copy
from collections.abc import Callable, Mapping, Sequence
from typing import Any, cast

import torch
from torch import Tensor, nn
from torch.nn.parallel import DistributedDataParallel
from torch.nn.parameter import is_lazy
from torch.overrides import TorchFunctionMode

from gblend.errors import InputError
from gblend.networks.model import BlendModel


class _WithoutGraphs(TorchFunctionMode):
    """Lets `copy.deepcopy` take tensors that a model keeps from its last step, wherever it keeps them."""

    def __torch_function__(
        self, func: Any, types: Any, args: Sequence[Any] = (), kwargs: Mapping[str, Any] | None = None
    ) -> Any:
        if func is Tensor.__deepcopy__ and not args[0].is_leaf:
            return args[0].detach().clone()
        return func(*args, **(kwargs or {}))


def unwrap(network: nn.Module) -> nn.Module:
    """Return the module inside the wrappers of `torch.compile`, `DataParallel` and DDP."""
    network = getattr(network, "_orig_mod", network)
    return unwrap(network.module) if isinstance(network, nn.DataParallel | DistributedDataParallel) else network


def copy_model(network: nn.Module) -> nn.Module:
    """Return a deep copy of a model in the modes in which it trains, or raise `InputError`."""
    groups = [layer.process_group for layer in network.modules() if isinstance(layer, nn.SyncBatchNorm)]
    try:
        with _WithoutGraphs():
            copied = copy.deepcopy(network, {id(group): group for group in groups})  # Groups cannot be copied.
    except torch.cuda.OutOfMemoryError:
        raise
    except (AssertionError, RuntimeError, TypeError) as error:
        raise InputError(
            f"probes train copies of the model, and copy.deepcopy fails for {type(network).__name__} "
            f"({' '.join(str(error).split())}); give a model that can be copied, with DDP in place of FSDP"
        ) from error
    return copied if _trains(network) else copied.train()


def copy_branch(network: nn.Module, head: str, *, branch: Callable[[nn.Module, str], nn.Module] | None) -> nn.Module:
    """Return a copy of a model in the modes in which it trains, to train it for one head.

    ``branch`` is the user's function that copies a branch. If it is None, a `BlendModel` is copied in part and any
    other model as a whole. In a whole copy, parameters that the head does not use get no gradient and stay the same.
    """
    if branch is None and not isinstance(network, BlendModel):
        return copy_model(network)
    with _WithoutGraphs():
        copied = cast(BlendModel, network).branch(head) if branch is None else branch(network, head)
    if {id(p) for p in network.parameters()} & {id(p) for p in copied.parameters()}:
        raise InputError(
            f"branch must return a deep copy; what it returned for {head} shares parameters with the model"
        )
    return copied if _trains(network) and _trains(copied) else copied.train()


def _trains(network: nn.Module) -> bool:
    """Whether the modes are the user's choice for training. Eval mode throughout is what a validation leaves."""
    return any(layer.training for layer in unwrap(network).modules())


def parameter_values(network: nn.Module) -> list[Tensor]:
    """Return the parameters for `has_parameters`. Version counters would miss the steps of a fused optimizer."""
    return [values.detach().to("cpu", copy=True) for values in network.parameters() if not is_lazy(values)]


def has_parameters(network: nn.Module, values: Sequence[Tensor]) -> bool:
    """Whether a model still has these `parameter_values`."""
    now = [parameter for parameter in network.parameters() if not is_lazy(parameter)]
    return len(now) == len(values) and all(torch.equal(new.cpu(), old) for new, old in zip(now, values, strict=True))
