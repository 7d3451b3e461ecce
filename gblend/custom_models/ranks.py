"""Probes of a user's `DistributedDataParallel` model: all ranks train them together, and join their measurements."""

import logging
import time
from collections.abc import Iterable, Mapping, Sequence, Sized
from fractions import Fraction
from typing import Any, cast

import numpy as np
import torch
import torch.distributed as dist
from torch import nn
from torch.nn.parallel import DistributedDataParallel
from torch.utils.data import DistributedSampler

from gblend.data.randomness import generator_checksums, seed_each_generator, seed_generators, seed_of
from gblend.errors import InputError

logger = logging.getLogger(__name__)

Losses = Mapping[str, np.ndarray]
"""The loss of every sample by head, masked where a sample has no label."""

ROUNDING = 2**-7
"""Relative difference up to which two ranks have measured the same loss: the precision of bf16."""

PATIENCE_S = 10.0
"""Time after which a rank that waits for the others says so."""

ARRIVALS_KEY = "gblend/weights_at"


class WrappedBranch(DistributedDataParallel):
    """Also has the attributes of its module, so that one ``train`` serves one process and several."""

    def __getattr__(self, name: str) -> Any:
        try:
            return super().__getattr__(name)
        except AttributeError:
            if name == "module" or name.startswith("_"):
                raise
            return getattr(self.module, name)


def find_ddp(network: nn.Module) -> DistributedDataParallel | None:
    """Return the model if it is a `DistributedDataParallel`, also behind `torch.compile`."""
    network = getattr(network, "_orig_mod", network)
    return network if isinstance(network, DistributedDataParallel) else None


def wrap_like(ddp: DistributedDataParallel, branch: nn.Module) -> nn.Module:
    """Wrap a branch for the ranks of a model. A probe trains one head, so the other parameters get no gradient."""
    if (wrapped := find_ddp(branch)) is not None:
        return wrapped
    if not any(parameter.requires_grad for parameter in branch.parameters()):
        return branch  # DDP refuses a frozen module, and it has nothing to share.
    return WrappedBranch(branch, ddp.device_ids, process_group=ddp.process_group, find_unused_parameters=True)


def warn_if_alone(ddp: DistributedDataParallel) -> None:
    """Name the remedy unless all ranks arrive at their first estimate. They may only be late, so this is no error.

    The ranks meet in the store of their group. In a collective, Gloo would abort the process without an exception.
    """
    group: Any = ddp.process_group
    store = dist.distributed_c10d._get_process_group_store(group)
    deadline_s = time.monotonic() + PATIENCE_S
    arrivals = 1
    try:
        arrivals = store.add(ARRIVALS_KEY, 1)
        while arrivals < group.size() and time.monotonic() < deadline_s:
            time.sleep(0.01)
            arrivals = store.add(ARRIVALS_KEY, 0)
    finally:  # The store fails if the rank that serves it has ended.
        if arrivals < group.size():
            logger.warning(
                f"warning: weights_at waits for all {group.size()} ranks, and only {arrivals} called it so far; pass "
                "the DDP model on every rank, or model.module on one"
            )


def seed_probe(entropy: tuple[int, ...], ddp: DistributedDataParallel | None) -> None:
    """Seed the global generators, so that ranks share random numbers in a probe exactly where they do in the run.

    A random sampler needs other numbers on each rank, and a permutation that the ranks divide needs the same ones.
    """
    seed = seed_of(entropy)
    if ddp is None:
        seed_generators(seed)
        return
    own = generator_checksums(ddp.device)
    by_generator = zip(*gather(ddp, own), strict=True)
    first_ranks = [of_ranks.index(checksum) for of_ranks, checksum in zip(by_generator, own, strict=True)]
    seed_generators(seed)  # A model may span further devices.
    seed_each_generator([seed_of((*entropy, rank)) if rank else seed for rank in first_ranks], ddp.device)


def gather(ddp: DistributedDataParallel, value: Any) -> list[Any]:
    """Return the value of every rank."""
    gathered: list[Any] = [None] * dist.get_world_size(ddp.process_group)
    with torch.cuda.device(ddp.device if ddp.device.type == "cuda" else -1):  # NCCL sends from the current device.
        dist.all_gather_object(gathered, value, ddp.process_group)
    return gathered


def broadcast_buffers(ddp: DistributedDataParallel, copy: nn.Module) -> None:
    """Give a copy the BatchNorm statistics of the first rank, so that all ranks measure one model."""
    group: Any = ddp.process_group
    for buffer in copy.buffers():
        values = buffer.contiguous()
        dist.broadcast(values, dist.get_global_rank(group, 0), group)
        if values is not buffer and not torch.equal(values, buffer):  # An expanded constant cannot be written to.
            buffer.copy_(values)


def join_ranks(ddp: DistributedDataParallel, times: Sequence[Losses], batches: Iterable[Any]) -> list[Losses]:
    """Return the losses of all ranks with every sample once, given this rank's losses on ``batches`` at some times.

    A `DistributedSampler` tells which samples are padding. With other batches, the ranks have either the same samples,
    and so the same losses, or a share each.
    """
    heads = list(times[0])
    losses = np.ma.stack([np.ma.stack([of_time[head] for head in heads]) for of_time in times])  # (time, head, sample)
    gathered = gather(ddp, (losses, _sample_indices(batches, losses.shape[-1])))
    shares, indices = zip(*gathered, strict=True)
    joined = np.ma.concatenate(shares, axis=-1)
    if None not in indices:
        _, first = np.unique(np.concatenate(indices), return_index=True)
        joined = joined[..., first]
    elif all(_are_same(share, shares[0]) for share in shares):
        joined = shares[0]
    return [dict(zip(heads, of_time, strict=True)) for of_time in joined]


def require_all_samples(batches: Iterable[Any]) -> None:
    """Raise `InputError` if dividing the holdout samples among the ranks drops some."""
    if (sampler := _find_sampler(batches)) is None:
        return
    batching: Any = getattr(batches, "batch_sampler", None)
    drops_batch = getattr(batching, "drop_last", False) and len(sampler) % batching.batch_size
    if drops_batch or (sampler.drop_last and sampler.total_size < len(sampler.dataset)):
        raise InputError(
            "valid_batches leave out some holdout samples; set drop_last=False in their loader and sampler"
        )


def share_without_padding(batches: Iterable[Any]) -> dict[int, Fraction]:
    """Return the share of new samples in the batch that ends with a `DistributedSampler`'s padding, by its index."""
    sampler = _find_sampler(batches)
    if type(sampler) is not DistributedSampler:  # A subclass may divide the samples in its own way.
        return {}
    loader: Any = batches
    sizes = [len(batch) for batch in loader.batch_sampler]
    padding = sum(sizes) - len(range(sampler.rank, len(cast(Sized, sampler.dataset)), sampler.num_replicas))
    return {len(sizes) - 1: 1 - Fraction(padding, sizes[-1])} if padding > 0 else {}


def _find_sampler(batches: Iterable[Any]) -> Any:
    sampler = getattr(getattr(batches, "batch_sampler", None), "sampler", None)
    return sampler if isinstance(sampler, DistributedSampler) and sampler.num_replicas > 1 else None


def _sample_indices(batches: Iterable[Any], count: int) -> list[int] | None:
    """Return the index in the dataset of each measured sample; None if the batches do not tell it."""
    loader: Any = batches
    indices = [index for batch in loader.batch_sampler for index in batch] if _find_sampler(loader) else []
    return indices if len(indices) == count else None


def _are_same(first: np.ndarray, second: np.ndarray) -> bool:
    """Whether two ranks have the same losses, in any order."""
    first, second = (np.sort(np.ma.filled(losses, 0.0)) for losses in (first, second))
    return first.shape == second.shape and np.allclose(first, second, rtol=ROUNDING, atol=1e-6, equal_nan=True)
