"""One thread of a process computes with models at a time, while the others decode.

Models that compute at once would only share the same cores. And much of what they use is not safe for threads: hooks
that read inner layers, tokenizers, custom code, and the global settings that libraries change while they load a model.
"""

import os
import sys
import threading
import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import torch

from gblend.process.global_state import compute_threads
from gblend.process.machine_limits import count_cores

_lock, _is_forked = threading.RLock(), False


@contextmanager
def computing() -> Iterator[None]:
    """Wait until no other thread computes, and keep the others waiting during a ``with`` block.

    A forked process computes with one thread. OpenMP would wait for ever for the threads of its parent.
    """
    with _lock, compute_threads(torch_threads=_count_threads()):
        yield


@contextmanager
def clearing_frames() -> Iterator[None]:
    """Clear the variables of the functions that an exception has left, also for its causes.

    Otherwise an exception that is kept would keep their tensors, and so the memory of the GPU.
    """
    seen = {id(None), id(sys.exc_info()[1])}  # An exception that the caller is handling stays as it is.
    try:
        yield
    except Exception as error:
        chain: list[Any] = [error]
        while chain:
            if id(each := chain.pop()) not in seen:
                seen.add(id(each))
                traceback.clear_frames(each.__traceback__)
                chain += [each.__cause__, each.__context__]
        raise


def has_spare_core() -> bool:
    """Whether a model on the CPU leaves a core for other work."""
    return _count_threads() < count_cores()


def _count_threads() -> int:
    return 1 if _is_forked else min(torch.get_num_threads(), count_cores())  # PyTorch knows no cgroup quota.


def _after_fork() -> None:
    global _lock, _is_forked
    _lock, _is_forked = threading.RLock(), True


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
