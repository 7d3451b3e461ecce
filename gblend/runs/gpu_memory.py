"""The memory of a GPU: free it after a run, and tell what to change if a run has too little."""

import gc
import re
from collections.abc import Iterator
from contextlib import contextmanager

import torch

from gblend.config import TrainConfig
from gblend.data.batches import MIN_CLIPS, batch_sizes
from gblend.errors import JobError
from gblend.networks import distributed

ALLOCATION_FAILED = re.compile(
    r"_STATUS_ALLOC_FAILED|_DEVICE_ALLOCATION_FAILED|cudaErrorMemoryAllocation"
    r"|CUBLAS_STATUS_NOT_INITIALIZED.*cublasCreate"
)
"""Status codes of CUDA, cuBLAS and cuDNN, which allocate outside of PyTorch. It passes them on only within a text."""


class GpuMemoryError(JobError, torch.OutOfMemoryError):
    """A run does not fit on its GPU."""


@contextmanager
def using_gpu_memory(device: torch.device, config: TrainConfig, *, clips: int) -> Iterator[None]:
    """Enclose a run on this number of training clips."""
    if device.type == "cuda" and torch.cuda.is_initialized():
        torch.cuda.reset_peak_memory_stats(device)  # The log of steps has the peak of this run.
    try:
        yield
    except RuntimeError as error:
        if not isinstance(error, torch.OutOfMemoryError) and not ALLOCATION_FAILED.search(str(error)):
            raise
        per_worker = min(batch_sizes(clips, config.batch_size)) // distributed.world_size()
        raise GpuMemoryError(out_of_memory_text(config, clips_per_worker=per_worker)) from error
    if device.type == "cuda":
        gc.collect()  # Hooks and DistributedDataParallel may hold the model in a cycle.


def out_of_memory_text(config: TrainConfig, *, clips_per_worker: int) -> str:
    """Return the flags to try.

    >>> out_of_memory_text(TrainConfig(name="doc", micro_batches=3, precision="bf16"), clips_per_worker=24)
    'the GPU is out of memory with 8 clips in a forward pass; repeat the command with --micro-batches 6, and it ...
    >>> out_of_memory_text(TrainConfig(name="doc"), clips_per_worker=3)
    'the GPU is out of memory with 3 clips in a forward pass; start again in another --out with --precision bf16'
    """
    more = min(2 * config.micro_batches, clips_per_worker // MIN_CLIPS)
    smaller = "--precision bf16" if config.precision == "fp32" else "fewer --input.frames or a smaller model"
    remedy = f"start again in another --out with {smaller}"
    if more > config.micro_batches:
        remedy = f"repeat the command with --micro-batches {more}, and it continues; or {remedy}"
    at_once = -(-clips_per_worker // config.micro_batches)
    return f"the GPU is out of memory with {at_once} clips in a forward pass; {remedy}"
