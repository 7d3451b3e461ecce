"""The parameters on which a model's features depend, in the order in which its forward pass reads them.

The order of registration does not tell which layers come last. X-CLIP registers its first norm after its blocks,
wav2vec 2.0 may register its last norm before them, and V-JEPA 2 ends with blocks that its features do not use.
"""

import copy
from collections.abc import Iterable, Iterator, Sequence
from statistics import median
from typing import Any

import torch
from torch import Tensor, nn
from torch.autograd.graph import saved_tensors_hooks
from torch.overrides import TorchFunctionMode

from gblend.networks.backbones.backbone import with_gradients


@with_gradients
def forward_order(module: nn.Module, example: Tensor) -> list[nn.Parameter]:
    """Return the parameters that the output for an example depends on, in the order of their first use.

    >>> class Backwards(nn.Sequential):
    ...     def forward(self, x): return self[0](self[2](x))
    >>> network = Backwards(*(nn.Linear(2, 2, bias=False) for _ in range(3)))
    >>> names = {parameter: name for name, parameter in network.named_parameters()}
    >>> [names[parameter] for parameter in forward_order(network, torch.zeros(1, 2))]
    ['2.weight', '0.weight']
    """
    try:
        names = _trace(_copy_on(module, "meta"), example.to("meta"))  # There, PyTorch computes shapes only.
    except (RuntimeError, TypeError):  # The model reads the values of its tensors, so it has to compute them.
        names = _trace(_copy_on(module, example.device), example.clone())
    parameters = dict(module.named_parameters())
    return [parameters[name] for name in names]


def blocks_in_order(groups: Iterable[Sequence[str]], order: Sequence[str]) -> list[list[str]]:
    """Cut the names in ``order`` wherever one of the groups begins. What comes before the first group is left out.

    The groups are in order of depth. A member that is read before the middle of the previous group is misplaced, and
    does not begin a block.

    >>> blocks_in_order([["a"], ["b", "first"], ["unused"]], ["first", "a", "between", "b", "last"])
    [['a', 'between'], ['b', 'last']]
    """
    position = {name: at for at, name in enumerate(order)}
    starts, middle = [], -1.0
    for group in groups:
        if members := [position[name] for name in group if position.get(name, -1) > middle]:
            starts.append(min(members))
            middle = median(members)
    return [[*order[start:end]] for start, end in zip(starts, [*starts[1:], len(order)], strict=False)]


def _copy_on(module: nn.Module, device: torch.device | str) -> nn.Module:
    """Return a copy in eval mode, with no frozen parameter. Some models keep tensors of a forward pass for the next."""
    tensors: dict[int, Any] = {id(each): each.detach().to(device, copy=True) for each in module.buffers()}
    for each in module.parameters():
        tensors[id(each)] = nn.Parameter(each.detach().to(device, copy=True), each.is_floating_point())
    for part in module.modules():  # Such as the weight of `torch.nn.utils.weight_norm`, which cannot be deep-copied.
        tensors |= {id(x): x.detach().to(device) for x in vars(part).values() if isinstance(x, Tensor) and x.grad_fn}
    return copy.deepcopy(module, tensors).eval()


def _trace(module: nn.Module, example: Tensor) -> list[str]:
    """Return the names of the parameters of `forward_order`."""
    names = {id(parameter): name for name, parameter in module.named_parameters()}
    # No backward pass follows, so no activation is saved.
    with torch.random.fork_rng(devices=[]), saved_tensors_hooks(lambda _: None, torch.as_tensor), _FirstUses() as uses:
        output = module(example)
    used = {id(leaf) for leaf in _leaves(output)}
    return [names[key] for key in uses.ids if key in used and key in names]


def _leaves(output: Tensor) -> Iterator[Tensor]:
    """Yield the tensors that would get a gradient from an output."""
    waiting: list[Any] = [output.grad_fn]
    seen: set[Any] = {None}
    while waiting:
        if (node := waiting.pop()) not in seen:
            seen.add(node)
            waiting += [earlier for earlier, _ in node.next_functions]
            if hasattr(node, "variable"):
                yield node.variable


class _FirstUses(TorchFunctionMode):
    """Records the parameters that operations compute with. Asking for the shape or the type of one does not count."""

    def __init__(self) -> None:
        super().__init__()
        self.ids: dict[int, None] = {}

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        result = func(*args, **(kwargs or {}))
        if _tensors_in([result]):
            read = _tensors_in([*args, *(kwargs or {}).values()])
            self.ids |= dict.fromkeys(id(each) for each in read if isinstance(each, nn.Parameter))
        return result


def _tensors_in(values: Iterable[Any]) -> list[Tensor]:
    """Return the tensors among some values, also those inside lists and tuples."""
    tensors = []
    for value in values:
        if isinstance(value, Tensor):
            tensors.append(value)
        elif isinstance(value, list | tuple):
            tensors += _tensors_in(value)
    return tensors
