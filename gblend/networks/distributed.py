"""Communication between training workers through `torch.distributed`.

With one process, every function is the identity.
"""

import io
import warnings
import weakref
from collections.abc import Iterable
from contextlib import AbstractContextManager, nullcontext
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor, nn
from torch.nn.parallel import DistributedDataParallel


def rank() -> int:
    """Return the rank of this worker, from 0."""
    return dist.get_rank() if dist.is_initialized() else 0


def world_size() -> int:
    """Return the number of workers."""
    return dist.get_world_size() if dist.is_initialized() else 1


def all_reduce_sum(values: Tensor) -> Tensor:
    """Sum tensors of the same shape over all workers, in place."""
    if world_size() > 1:
        dist.all_reduce(values)
    return values


def all_true(condition: bool, *, device: torch.device) -> bool:
    """Return on every worker whether the condition holds on all, so that none continues alone and waits forever."""
    return int(all_reduce_sum(torch.tensor(int(condition), device=device))) == world_size()


def first_rank_without(condition: bool, *, device: torch.device) -> int | None:
    """Return the lowest rank on which the condition does not hold; None if it holds on every worker."""
    without = torch.zeros(world_size(), dtype=torch.int64, device=device)
    without[rank()] = int(not condition)
    ranks = all_reduce_sum(without).nonzero()
    return int(ranks[0]) if len(ranks) else None


def broadcast_int(number: int, *, device: torch.device, source: int = 0) -> int:
    """Return the number of one worker on every worker."""
    return int(all_reduce_sum(torch.tensor(number if rank() == source else 0, dtype=torch.int64, device=device)))


def broadcast_object(values: Any, *, device: torch.device, source: int = 0) -> Any:
    """Return the value of one worker on every worker.

    It may consist of tensors, numbers, text, lists and dictionaries. The values of the other workers are ignored.
    """
    if world_size() == 1:
        return values
    buffer = io.BytesIO()
    torch.save(values, buffer)
    size = broadcast_int(buffer.tell(), device=device, source=source)
    data = torch.zeros(size, dtype=torch.uint8)
    if rank() == source:
        data = torch.frombuffer(bytearray(buffer.getvalue()), dtype=torch.uint8)
    received = all_reduce_sum(data.to(device)).cpu()
    return torch.load(io.BytesIO(received.numpy().tobytes()), weights_only=True)


def barrier() -> None:
    """Wait until every worker has called this function.

    NCCL's own barrier guesses the GPU from the rank, and hangs if nodes have different numbers of workers.
    """
    if world_size() > 1:
        needs_gpu = "cpu:" not in dist.get_backend_config()
        all_true(True, device=torch.device("cuda", torch.cuda.current_device()) if needs_gpu else torch.device("cpu"))


def wrap_ddp(model: nn.Module, *, unused: bool) -> nn.Module:
    """Wrap a model in DistributedDataParallel, which averages gradients over workers in every backward pass.

    Buffers are not synchronised: `average_buffers` does this at fixed times. ``unused`` says whether some parameters
    may get no gradient.
    """
    if world_size() == 1:
        return model
    with warnings.catch_warnings():
        # Newer releases of PyTorch rename this setting. Older ones, which we support, know only this name.
        warnings.filterwarnings("ignore", "`broadcast_buffers` is deprecated", FutureWarning)
        wrapped = DistributedDataParallel(model, broadcast_buffers=False, find_unused_parameters=unused)
    for parameter in model.parameters():
        if parameter.requires_grad and 1 in parameter.shape:
            hook = parameter.register_post_accumulate_grad_hook(_match_strides)
            weakref.finalize(wrapped, hook.remove)  # A model is wrapped again for every super-epoch.
    return wrapped


def _match_strides(parameter: Tensor) -> None:
    """Give a gradient the strides of its parameter, without a copy, if they differ only in axes of size 1.

    The stride of such an axis has no meaning, and a convolution chooses it by its kernel, which depends on the batch
    size. But DistributedDataParallel compares all strides, and warns of a loss of speed.
    """
    gradient, strides = parameter.grad, parameter.stride()
    if gradient is None or gradient.is_sparse or gradient.stride() == strides:
        return
    if all(size == 1 or gradient.stride(axis) == strides[axis] for axis, size in enumerate(parameter.shape)):
        gradient.as_strided_(parameter.shape, strides)


def keep_gradients(network: nn.Module) -> AbstractContextManager[object]:
    """Return a context in which backward passes accumulate gradients without averaging them over workers."""
    return network.no_sync() if isinstance(network, DistributedDataParallel) else nullcontext()


def average_gradients(parameters: Iterable[nn.Parameter]) -> None:
    """Average the gradients of parameters outside of `wrap_ddp` over all workers."""
    if world_size() == 1:
        return
    for parameter in parameters:
        if parameter.grad is not None:
            all_reduce_sum(parameter.grad).div_(world_size())


def average_buffers(model: nn.Module) -> None:
    """Average the floating-point buffers (BatchNorm's running statistics) over all workers.

    Training calls this at the end of every epoch, and measurements never do, so that they have no effect on training.
    """
    if world_size() == 1:
        return
    buffers = [buffer for buffer in model.buffers() if buffer.is_floating_point()]
    if not buffers:
        return
    flat = torch.cat([buffer.reshape(-1) for buffer in buffers])
    all_reduce_sum(flat).div_(world_size())
    for buffer, mean in zip(buffers, flat.split([b.numel() for b in buffers]), strict=True):
        buffer.copy_(mean.view_as(buffer))
