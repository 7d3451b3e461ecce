"""Change a setting of the whole process for a while. The library leaves the process of its user as it found it."""

import gc
import logging
import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager


@contextmanager
def environment_variables(variables: Mapping[str, str]) -> Iterator[None]:
    """Set environment variables during a ``with`` block."""
    before = {name: os.environ.get(name) for name in variables}
    os.environ.update(variables)
    try:
        yield
    finally:
        set_variables(before)


def set_variables(variables: Mapping[str, str | None]) -> None:
    """Set environment variables, and remove those whose value is None."""
    for name, value in variables.items():
        if value is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = value


@contextmanager
def log_levels(levels: Mapping[str, int]) -> Iterator[None]:
    """Set the levels of other libraries' loggers, by name, during a ``with`` block."""
    before = {name: logging.getLogger(name).level for name in levels}
    for name, level in levels.items():
        logging.getLogger(name).setLevel(level)
    try:
        yield
    finally:
        for name, level in before.items():
            logging.getLogger(name).setLevel(level)


@contextmanager
def without_garbage_collection() -> Iterator[None]:
    """Keep all threads from starting a collection of reference cycles during a ``with`` block."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


@contextmanager
def compute_threads(*, torch_threads: int, opencv_threads: int = 1) -> Iterator[None]:
    """Set the numbers of threads of PyTorch and OpenCV during a ``with`` block."""
    import cv2  # Only here, because some callers of this module need neither.
    import torch

    def set_opencv(threads: int) -> None:
        # 0 also means this thread alone. With 1, OpenCV waits for its pool to end: for ever in a forked child.
        cv2.setNumThreads(0 if threads == 1 else threads)

    before = torch.get_num_threads(), cv2.getNumThreads()
    torch.set_num_threads(torch_threads)
    set_opencv(opencv_threads)
    try:
        yield
    finally:
        torch.set_num_threads(before[0])
        set_opencv(before[1])
