"""Running statistics for layers of BatchNorm or InstanceNorm that have never seen a batch.

With the initial mean 0 and variance 1, a new model's loss in eval mode can be far above guessing, and G would count
its fall. `torch.optim.swa_utils.update_bn` does not serve here, because batches for measuring may be sorted by class
or have one sample, and ranks may have different numbers of them. So the layers stay in eval mode, and normalize by the
mean and variance of all their inputs so far. If the first batches are not typical, deep layers get other inputs from
them than they will get in the end, so the passes over the batches go on until the statistics settle.
"""

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from fractions import Fraction
from typing import Any, cast

import torch
import torch.nn.functional as F
from torch import Tensor, nn
from torch.nn.modules.batchnorm import _NormBase
from torch.nn.parallel import DistributedDataParallel
from torch.overrides import TorchFunctionMode

from gblend.custom_models.ranks import gather, share_without_padding
from gblend.data.randomness import preserve_random_state

SETTLED = 0.05
"""Relative change of every layer's variance in a pass, up to which no further pass follows."""

MAX_PASSES = 8
"""A new ResNet-50 needs two passes over mixed batches, and about four if each batch has one of very unlike classes."""


def initial_norms(network: nn.Module) -> dict[str, _NormBase]:
    """Return the layers with initial statistics by name. Older pre-trained weights have no ``num_batches_tracked``."""
    return {
        name: layer
        for name, layer in network.named_modules()
        if isinstance(layer, _NormBase) and layer.running_mean is not None and layer.running_var is not None
        if not layer.running_mean.is_meta and not layer.running_mean.any() and (layer.running_var == 1).all()
    }


def set_statistics(
    norms: Mapping[str, _NormBase],
    batches: Iterable[Any],
    *,
    run: Callable[[Any], object],
    ddp: DistributedDataParallel | None,
) -> set[str]:
    """Give layers the statistics of their inputs as they ``run`` batches, on all ranks. Return those with inputs."""
    shares = share_without_padding(batches)
    accumulating = _Accumulating(norms)
    variances: dict[str, float] = {}
    for _ in range(MAX_PASSES):
        with preserve_random_state():
            for index, batch in enumerate(batches):
                accumulating.share = shares.get(index, Fraction(1))
                with accumulating:
                    run(batch)
        of_ranks = [accumulating.sums] if ddp is None else gather(ddp, accumulating.sums)
        before = dict(variances)
        for name in {name for sums in of_ranks for name in sums}:
            pooled = torch.stack([sums[name] for sums in of_ranks if name in sums]).sum(dim=0) / len(of_ranks)
            accumulating.sums[name] = pooled
            mean, variance = _mean_and_variance(pooled)
            cast(Tensor, norms[name].running_mean).copy_(mean)
            cast(Tensor, norms[name].running_var).copy_(variance)
            variances[name] = float(variance.sum())
        if all(math.isclose(value, before.get(name, 0.0), rel_tol=SETTLED) for name, value in variances.items()):
            break
    return set(variances)


class _Accumulating(TorchFunctionMode):
    """Sums up what `F.batch_norm` gets. A hook would get another tensor from a subclass that transposes its input."""

    def __init__(self, norms: Mapping[str, _NormBase]) -> None:
        super().__init__()
        self.names = {id(layer.running_mean): name for name, layer in norms.items()}
        self.sums: dict[str, Tensor] = {}
        """Count, sum and sum of squares by layer, float64 (3, channels), on the CPU."""
        self.share = Fraction(1)
        """The leading part of the present batch that counts. The model gets all of it, as it may gather from ranks."""

    def __torch_function__(
        self, func: Any, types: Any, args: Sequence[Any] = (), kwargs: Mapping[str, Any] | None = None
    ) -> Any:
        if func is F.instance_norm and kwargs and id(kwargs["running_mean"]) in self.names:  # The same in eval mode.
            args = (args[0], *(kwargs[name] for name in ("running_mean", "running_var", "weight", "bias")))
            func, kwargs = F.batch_norm, {"eps": kwargs["eps"]}
        if func is F.batch_norm and (name := self.names.get(id(args[1]))) is not None and args[0].numel():
            inputs, initial = args[:2]
            counted = inputs[: math.ceil(self.share * len(inputs))]
            # A sample that is not finite would spoil all losses, and could not be named.
            if len(counted) and (sums := _sums_of(counted)).isfinite().all():
                self.sums[name] = self.sums.get(name, 0) + sums
            if name in self.sums:
                args = (inputs, *(values.to(initial) for values in _mean_and_variance(self.sums[name])), *args[3:])
        return func(*args, **(kwargs or {}))


def _sums_of(inputs: Tensor) -> Tensor:
    precise = inputs.to(torch.promote_types(inputs.dtype, torch.float32))
    moments = torch.var_mean(precise, dim=[0, *range(2, inputs.ndim)], correction=0)
    variance, mean = torch.stack(moments).cpu().double()
    return inputs.numel() / len(mean) * torch.stack([torch.ones_like(mean), mean, variance + mean**2])


def _mean_and_variance(sums: Tensor) -> tuple[Tensor, Tensor]:
    """Without Bessel's correction, so that ranks that all have the same samples agree with one process."""
    _, mean, mean_square = sums / sums[0]
    return mean, (mean_square - mean**2).clamp(min=0)
