"""What a dry run measures besides the run itself. All workers call these functions together."""

import time

import torch

from gblend.networks import distributed

ALL_REDUCES = 3
"""The quickest counts, because the first of a size may set up connections."""


def device_time_s(device: torch.device) -> float:
    """Wait for a GPU, so that its work and its errors count for the phase that has queued them."""
    if device.type == "cuda":
        torch.cuda.synchronize(device)
    return time.perf_counter()


def all_reduce_s(size_bytes: int, device: torch.device) -> float:
    """Return the time in which the workers sum gradients of this size."""
    gradients = torch.zeros(size_bytes // torch.float32.itemsize, device=device)
    times_s = []
    for _ in range(ALL_REDUCES):
        distributed.barrier()
        started_s = device_time_s(device)
        distributed.all_reduce_sum(gradients)
        times_s.append(device_time_s(device) - started_s)
    return min(times_s)


def least_free_bytes(device: torch.device) -> int:
    """Return what the fullest GPU had left at the peak of PyTorch's allocator.

    The driver also counts the allocator's cache, the CUDA context, NCCL and other processes.
    """
    released_bytes = torch.cuda.max_memory_reserved(device) - torch.cuda.memory_reserved(device)
    by_worker = torch.zeros(distributed.world_size(), dtype=torch.int64)
    by_worker[distributed.rank()] = max(0, torch.cuda.mem_get_info(device)[0] - released_bytes)
    return int(distributed.all_reduce_sum(by_worker.to(device)).min())
