"""The precision ``auto``: bfloat16 on devices that compute faster in it, and float32 on all others.

It is decided on the machine that computes, so a model from a GPU does not predict ten times slower on an old CPU.
Features of the two kinds differ by rounding.
"""

from contextlib import AbstractContextManager, nullcontext
from functools import cache

import torch

from gblend.data.embedding_options import Precision
from gblend.training.mixed_precision import bf16_autocast, slow_bf16_warning


def in_precision(precision: Precision, device: torch.device) -> AbstractContextManager[None]:
    """Return the context in which an encoder computes."""
    return bf16_autocast(device) if precision == "auto" and has_fast_bf16(device) else nullcontext()


@cache
def has_fast_bf16(device: torch.device) -> bool:
    """Whether a device has instructions for bfloat16, and PyTorch uses them.

    The time alone would not do: where both types are about as fast, a resumed job could decide otherwise.
    """
    # PyTorch has no public function for this. Processors with AMX have these instructions, too.
    if device.type == "cpu" and not getattr(torch.cpu, "_is_avx512_bf16_supported", bool)():
        return False
    with torch.inference_mode(False), torch.enable_grad():
        return slow_bf16_warning(device) is None
