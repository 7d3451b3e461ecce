"""BatchNorm with statistics over the clips of all workers, as one worker with the whole batch would compute them.

On GPUs, that is PyTorch's `torch.nn.SyncBatchNorm`, whose fused kernels exist only there. CPUs get plain tensor
operations and two all-reduce sums, which move three times the bytes (`benchmarks.traffic`). Every worker writes its
mean, variance and count to its own row of a zero matrix. So the sum does not depend on the order of addition.
"""

from typing import Any, TypeVar, cast

import torch
import torch.nn.functional as F
from torch import Tensor, nn
from torch.autograd import Function
from torch.nn.modules.batchnorm import _BatchNorm

from gblend.errors import InputError
from gblend.networks import cuda_layers, distributed

REPLACEABLE = (nn.BatchNorm1d, nn.BatchNorm2d, nn.BatchNorm3d, nn.SyncBatchNorm, cuda_layers.BatchNorm3d)
"""Classes that `sync_batch_norm` replaces. It refuses classes derived from them, which may behave differently."""


class GpuSyncedBatchNorm(nn.SyncBatchNorm):
    """PyTorch's synchronized BatchNorm. A worker without clips passes an empty batch, if another one has clips."""

    def forward(self, input: Tensor) -> Tensor:
        """Normalize (batch, channels, ...)."""
        is_shared = self.training and distributed.world_size() > 1
        if not is_shared or self.running_var is None or input.numel() > self.num_features:
            return self._normalize(input)
        # If all workers together have one value for a channel, the kernel divides by zero. On CPUs, its variance is 0.
        before, output = self.running_var.clone(), self._normalize(input)
        momentum = 1.0 / cast(Tensor, self.num_batches_tracked) if self.momentum is None else self.momentum
        self.running_var.copy_(self.running_var.where(self.running_var.isfinite(), (1.0 - momentum) * before))
        return output

    def _normalize(self, input: Tensor) -> Tensor:
        if len(input):
            return super().forward(input)
        # For an empty batch, PyTorch sends statistics in the type of the input, while the other workers send float32.
        output = super().forward(input.to(torch.promote_types(input.dtype, torch.float32)))
        if self.affine:  # It also leaves these without a gradient. In this sum of no terms, they get zeros.
            output = output + (self.weight + self.bias).sum()
        return output.to(input.dtype)


class SyncedBatchNorm(_BatchNorm):
    """BatchNorm on CPUs for any number of dimensions, which uses the statistics of all workers in training.

    Parameters, buffers and eval mode are those of `torch.nn.BatchNorm2d` and its siblings. All workers must call it
    equally often; a worker without clips passes an empty batch.
    """

    @classmethod
    def of(cls, norm: _BatchNorm) -> "SyncedBatchNorm":
        """Convert a PyTorch BatchNorm. Both modules share parameters and buffers."""
        return _sharing(cls, norm)

    def _check_input_dim(self, input: Tensor) -> None:
        if input.dim() < 2:
            raise InputError(f"BatchNorm needs (batch, channels, ...), got {tuple(input.shape)}")

    def forward(self, input: Tensor) -> Tensor:
        """Normalize (batch, channels, ...). The batch may be empty if another worker has clips."""
        if not self.training or distributed.world_size() == 1:
            return super().forward(input)
        self._check_input_dim(input)
        result, mean, variance, count = _SyncedNormalisation.apply(input, self.weight, self.bias, self.eps)
        if self.track_running_stats:
            self._track(mean, variance * (count / (count - 1).clamp(min=1)), count > 0)
        return result

    @torch.no_grad()
    def _track(self, mean: Tensor, unbiased_variance: Tensor, has_clips: Tensor) -> None:
        """Update the running statistics.

        No value is read back from the device, because that would make the CPU wait for it.
        """
        assert self.num_batches_tracked is not None
        assert self.running_mean is not None
        assert self.running_var is not None
        self.num_batches_tracked.add_(has_clips)
        momentum = 1.0 / self.num_batches_tracked.clamp(min=1) if self.momentum is None else self.momentum
        for running, new in ((self.running_mean, mean), (self.running_var, unbiased_variance)):
            running.lerp_(new.to(running.dtype), (momentum * has_clips).to(running.dtype))


Norm = TypeVar("Norm", bound=_BatchNorm)


def _sharing(kind: type[Norm], norm: _BatchNorm) -> Norm:
    synced = kind(
        norm.num_features,
        eps=norm.eps,
        momentum=norm.momentum,
        affine=norm.affine,
        track_running_stats=norm.track_running_stats,
    )
    synced._parameters, synced._buffers = norm._parameters, norm._buffers
    return synced.train(norm.training)


SYNCED = (SyncedBatchNorm, GpuSyncedBatchNorm)


def sync_batch_norm(model: nn.Module) -> None:
    """Replace every BatchNorm inside a model that is on its device. The names of parameters and buffers stay."""
    is_on_cpu = all(parameter.is_cpu for parameter in model.parameters())
    children = [(module, *child) for module in model.modules() for child in module.named_children()]
    for module, name, child in children:
        if not isinstance(child, _BatchNorm) or type(child) in SYNCED:
            continue
        if type(child) not in REPLACEABLE:
            raise InputError(
                f"batch_norm sync is for PyTorch's own BatchNorm, and the model has a {type(child).__module__}."
                f"{type(child).__qualname__}; use batch_norm local, or another model"
            )
        setattr(module, name, SyncedBatchNorm.of(child) if is_on_cpu else _sharing(GpuSyncedBatchNorm, child))


def has_synced_batch_norm(model: nn.Module) -> bool:
    """Return whether `sync_batch_norm` has replaced any layer."""
    return any(type(part) in SYNCED for part in model.modules())


def can_sync_batch_norm(model: nn.Module) -> bool:
    """Return whether a model trains BatchNorm layers, and `sync_batch_norm` can replace all of them."""
    norms = [part for part in model.modules() if isinstance(part, _BatchNorm)]
    is_trained = any(norm.training and (not norm.affine or norm.weight.requires_grad) for norm in norms)
    return is_trained and all(type(norm) in REPLACEABLE for norm in norms)


def must_call(module: nn.Module, *, has_clips: bool, device: torch.device) -> bool:
    """Return whether this worker must call a module: for its own clips, or because others wait for it inside.

    All workers ask together. If none had a clip, PyTorch's layer would pull its running statistics towards zero.
    """
    if distributed.world_size() == 1:
        return has_clips
    training = {type(part) for part in module.modules() if part.training}
    if GpuSyncedBatchNorm in training:
        return not distributed.all_true(not has_clips, device=device)
    return has_clips or SyncedBatchNorm in training


class _SyncedNormalisation(Function):
    """Autograd function that returns the normalized batch, and mean, variance and count over all workers."""

    @staticmethod
    def forward(ctx: Any, x: Tensor, weight: Tensor | None, bias: Tensor | None, eps: float) -> tuple[Tensor, ...]:
        axes, channels = [0, *range(2, x.dim())], x.shape[1]
        dtype = torch.promote_types(x.dtype, torch.float32)
        rows = torch.zeros(distributed.world_size(), 2 * channels + 1, dtype=dtype, device=x.device)
        if x.numel() > 0:
            variance, mean = torch.var_mean(x.to(dtype), axes, correction=0)
            count = torch.full((1,), x.numel() / channels, dtype=dtype, device=x.device)
            rows[distributed.rank()] = torch.cat([mean, variance, count])
        means, variances, counts = distributed.all_reduce_sum(rows).split([channels, channels, 1], dim=1)
        total = counts.sum()
        fractions = counts / total.clamp(min=1)
        mean = (fractions * means).sum(dim=0)
        variance = (fractions * (variances + (means - mean) ** 2)).sum(dim=0)
        ctx.save_for_backward(x, weight, mean, torch.rsqrt(variance + eps), total)
        ctx.mark_non_differentiable(mean, variance, total)
        scale, offset = (None if parameter is None else parameter.to(dtype) for parameter in (weight, bias))
        return F.batch_norm(x, mean, variance, scale, offset, training=False, eps=eps), mean, variance, total

    @staticmethod
    def backward(ctx: Any, *gradients: Tensor | None) -> tuple[Tensor | None, ...]:  # type: ignore[override]
        x, weight, mean, scale, count = ctx.saved_tensors
        (gradient, *_) = gradients
        assert gradient is not None
        axes, channel_shape = [0, *range(2, x.dim())], (1, -1, *([1] * (x.dim() - 2)))
        upstream = gradient.to(mean.dtype)
        normalised = (x.to(mean.dtype) - mean.view(channel_shape)) * scale.view(channel_shape)
        sums = torch.stack([upstream.sum(axes), (upstream * normalised).sum(axes)])
        mean_upstream, mean_product = (distributed.all_reduce_sum(sums.clone()) / count.clamp(min=1)).unbind()
        factor = scale if weight is None else scale * weight
        input_gradient = (
            normalised.mul_(-mean_product.view(channel_shape)).add_(upstream).sub_(mean_upstream.view(channel_shape))
        )
        weight_gradient, bias_gradient = (
            (None, None) if weight is None else (sums[1].to(weight.dtype), sums[0].to(weight.dtype))
        )
        return input_gradient.mul_(factor.view(channel_shape)).to(x.dtype), weight_gradient, bias_gradient, None
