"""Apply modules only to the clips of a batch that have their modality."""

from collections.abc import Callable
from typing import Any, cast

import torch
from torch import Tensor, nn

from gblend.networks.batch_norm import must_call


def apply_where_present(
    present: Tensor | None, module: nn.Module, values: Any, *, call: Callable[[Any], Tensor] | None = None
) -> Tensor:
    """Apply a module to the clips that are present (None: all), and return zeros for the others.

    If no clip is present, the module is skipped, unless other workers may wait for this one inside it. The output still
    has its usual size, so that the result for a clip does not depend on the other clips of the batch. ``values`` are a
    tensor, or a list of tensors, with the batch as first axis. ``call`` replaces the call of the module.
    """
    call = module if call is None else call
    if present is None:
        return call(values)
    if torch.compiler.is_compiling() and not module.training:
        # An exported graph cannot depend on the data. In eval mode, clips do not influence each other.
        outputs = module(values)
        return torch.where(present.view(-1, *[1] * (outputs.ndim - 1)), outputs, 0.0)
    reference, is_complete = values[0] if isinstance(values, list) else values, bool(present.all())
    if not must_call(module, has_clips=is_complete or bool(present.any()), device=reference.device):
        return reference.new_zeros(len(present), *_output_shape(module, reference))
    if is_complete:
        return call(values)
    positions = present.nonzero()[:, 0].to(reference.device, non_blocking=True)
    outputs = call([x[positions] for x in values] if isinstance(values, list) else values[positions])
    return outputs.new_zeros(len(present), *outputs.shape[1:]).index_put((positions,), outputs)


def keep_clips(chosen: Tensor, features: Tensor) -> Tensor:
    """Replace the features of all clips that are not chosen by zeros."""
    mask = chosen.to(features.device, non_blocking=True).view(-1, *[1] * (features.ndim - 1))
    return torch.where(mask, features, 0.0)


def _output_shape(module: nn.Module, values: Tensor) -> tuple[int, ...]:
    """Return the shape of the output for one clip: a vector, or the map of a truncated trunk."""
    sizes = zip(values.shape[2:], cast(tuple[int, ...], getattr(module, "strides", ())), strict=False)
    return (cast(int, module.output_dim), *(-(-size // stride) for size, stride in sizes))
