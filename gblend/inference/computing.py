"""One thread of a process computes with models at a time, while the others decode.

Models that compute at once would only share the same cores. And much of what they use is not safe for threads: hooks
that read inner layers, tokenizers, custom code, and the global settings that libraries change while they load a model.
"""

import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager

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
