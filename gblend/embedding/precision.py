"""The precision ``auto``: bfloat16 on devices that have instructions for it, and float32 on all others.

It is decided on the machine that computes, so a model from a GPU does not predict ten times slower on an old CPU.
Features of the two kinds differ by rounding.
"""

from contextlib import AbstractContextManager, nullcontext

import torch

from gblend.schemas.embedding_options import Precision
from gblend.training.mixed_precision import bf16_autocast


def in_precision(precision: Precision, device: torch.device) -> AbstractContextManager[None]:
    """Return the context in which an encoder computes."""
    return bf16_autocast(device) if precision == "auto" and has_fast_bf16(device) else nullcontext()


def has_fast_bf16(device: torch.device) -> bool:
    """Whether a device has instructions for bfloat16, and PyTorch can use them.

    Nothing is timed, because the same command would then give other features on a busy machine.
    """
    if device.type == "cuda":
        return torch.cuda.is_bf16_supported(including_emulation=False)
    # Not every supported PyTorch has a public function for this. Processors with AMX have these instructions, too.
    has_instructions = getattr(torch.cpu, "_is_avx512_bf16_supported", bool)()
    return device.type == "cpu" and has_instructions and torch.backends.mkldnn.is_available()
