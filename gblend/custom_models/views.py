"""Tensors that share the memory of a parameter, as tied weights do. They follow every step, and must do so in a copy.

`copy.deepcopy` gives each parameter memory of its own, so a copy's view would keep the values from before the probe.
"""

import torch
from torch import Tensor, nn

from gblend.errors import InputError


class ParameterMemory:
    """Finds the parameter of a model in whose memory a tensor lies."""

    def __init__(self, network: nn.Module) -> None:
        self._by_storage: dict[tuple[torch.device, int], list[Tensor]] = {}
        for parameter in sorted(filter(_has_memory, network.parameters()), key=lambda values: -len(_span(values))):
            self._by_storage.setdefault(_storage(parameter), []).append(parameter)

    def base_of(self, values: Tensor) -> Tensor | None:
        """Return the largest parameter that contains a tensor, or None if there is none but the tensor itself."""
        if not _has_memory(values):
            return None
        inner = _span(values)
        for parameter in self._by_storage.get(_storage(values), ()):
            outer = _span(parameter)
            if outer.start <= inner.start and inner.stop <= outer.stop and _is_dense(parameter):
                return None if parameter is values else parameter
        return None


def view_like(view: Tensor, *, base: Tensor, copied: Tensor) -> Tensor:
    """Return the view of ``copied`` that ``view`` is of ``base``. It has a gradient if ``view`` has one."""
    if view.dtype != base.dtype or view.is_conj() or view.is_neg():
        if view.is_leaf:
            return view.detach().clone()
        raise InputError(
            f"the model keeps a view {view.dtype} {tuple(view.shape)} of a parameter {base.dtype} {tuple(base.shape)}, "
            "which the copies for probes cannot have; make this view in forward, and do not keep it"
        )
    with torch.enable_grad():
        source = copied.detach() if view.is_leaf else copied
        return source.as_strided(view.shape, view.stride(), view.storage_offset() - base.storage_offset())


def _has_memory(values: Tensor) -> bool:
    """Subclasses, such as lazy, quantized and sharded tensors, hide their memory or have none."""
    is_plain = type(values) in (Tensor, nn.Parameter) and values.layout == torch.strided and not values.is_nested
    return is_plain and values.device.type not in ("meta", "xla") and values.numel() > 0


def _storage(values: Tensor) -> tuple[torch.device, int]:
    return values.device, values.untyped_storage().data_ptr()


def _span(values: Tensor) -> range:
    """Return the bytes of the storage from the first element to the last one."""
    first = int(values.storage_offset())
    last = first + sum((size - 1) * stride for size, stride in zip(values.shape, values.stride(), strict=True))
    return range(first * values.element_size(), (last + 1) * values.element_size())


def _is_dense(values: Tensor) -> bool:
    """Whether the tensor fills its span. A copy then has the same strides."""
    return len(_span(values)) == values.nbytes
