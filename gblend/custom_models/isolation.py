"""Keeps probes away from the model and the loaders of the run.

`copy.deepcopy` does not copy functions. So a lambda or a hook that ``__init__`` has made still refers to the original,
and a probe would train only a part of what it computes with.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any, NoReturn

import torch
from torch import Tensor, nn
from torch.nn.parameter import is_lazy
from torch.utils.data import DataLoader, DistributedSampler

from gblend.custom_models.copies import copy_model
from gblend.errors import InputError

REMEDY = (
    "copy.deepcopy does not copy a lambda, closure or hook that refers to the model, so make that a method, and let "
    "train and forward= use only the copy that they get"
)


def require_independent_copy(network: nn.Module, compute: Callable[[nn.Module], Mapping[str, Tensor]]) -> None:
    """Raise `InputError` if a copy needs the original to ``compute`` its logits. Frozen layers may be shared."""
    copy = copy_model(network)  # Later, it would get the hooks too.
    held, versions = _held_tensors(network), _versions(network)
    buffers = list(network.buffers())
    with ExitStack() as hooks:
        for name, layer in network.named_modules():
            if _learns(layer) and not isinstance(layer, torch.jit.ScriptModule):  # TorchScript takes no hooks.
                hooks.enter_context(layer.register_forward_pre_hook(partial(_refuse, f"calls {name or 'forward'}")))
        try:
            logits = compute(copy)
        except (AttributeError, LookupError, RuntimeError, TypeError):
            if written := _written(network, held):
                _refuse(f"stores its tensors in {written}")
            raise
    if _versions(network) != versions or list(map(id, network.buffers())) != list(map(id, buffers)):
        _refuse("changes buffers")
    # A hook may only record for the user. But if the copy reads the record, one that is made now computes otherwise.
    if written := _written(network, held):
        again = compute(copy_model(network))
        if not all(torch.allclose(values, again[head], equal_nan=True) for head, values in logits.items()):
            _refuse(f"stores its tensors in {written}")


@contextmanager
def protect_model(network: nn.Module) -> Iterator[None]:
    """Raise `InputError` before a gradient reaches the model, and at the end if the model has changed."""

    def refuse(change: str, *_: object) -> NoReturn:
        raise InputError(
            f"train changed the model of the run ({change}); it must train only the copy that it gets, with an "
            "optimizer for the parameters of this copy, and the copy must not use the original by a lambda or closure"
        )

    versions = _versions(network)
    with ExitStack() as hooks:
        for name, parameter in network.named_parameters():
            if parameter.requires_grad and not is_lazy(parameter):
                hooks.enter_context(parameter.register_hook(partial(refuse, f"a gradient for {name}")))
        yield
    if _versions(network) != versions:
        refuse("a parameter or buffer")


@contextmanager
def protect_loaders(iterables: Iterable[Any]) -> Iterator[None]:
    """Let the run go on where it was in loaders, and in the loaders that they wrap, whoever reads them meanwhile.

    A loader with persistent workers has one iterator for all its readers, and PyTorch has no public way to a second.
    """
    parts = [part for iterable in iterables for part in (iterable, *getattr(iterable, "__dict__", {}).values())]
    with ExitStack() as restore:
        for loader in parts:
            if isinstance(loader, DataLoader) and hasattr(loader, "_iterator"):
                restore.callback(setattr, loader, "_iterator", loader._iterator)
                loader._iterator = None
                if isinstance(sampler := getattr(loader.batch_sampler, "sampler", loader.sampler), DistributedSampler):
                    restore.callback(sampler.set_epoch, sampler.epoch)
        yield


def _refuse(action: str, *_: object) -> NoReturn:
    raise InputError(f"a copy of the model {action} of the original, which probes must not touch; {REMEDY}")


def _learns(layer: nn.Module) -> bool:
    has_statistics = layer.training and getattr(layer, "track_running_stats", False)
    return has_statistics or any(parameter.requires_grad for parameter in layer.parameters())


def _versions(network: nn.Module) -> list[int]:
    """Return PyTorch's version counter of every parameter and buffer, which increases with each change in place."""
    return [values._version for values in (*network.parameters(), *network.buffers())]


def _held_tensors(network: nn.Module) -> dict[int, tuple[str, Tensor]]:
    """Return the tensors that layers have in an attribute, or in its dict or list, by id and with its name."""
    held = {}
    for prefix, layer in network.named_modules():
        for name, value in vars(layer).items():
            items = value.values() if isinstance(value, dict) else value if isinstance(value, list) else [value]
            held |= {id(item): (f"{prefix}.{name}".lstrip("."), item) for item in items if isinstance(item, Tensor)}
    return held


def _written(network: nn.Module, held: Mapping[int, object]) -> str | None:
    """Return an attribute that has got a tensor since `_held_tensors`."""
    return next((name for key, (name, _) in _held_tensors(network).items() if key not in held), None)
