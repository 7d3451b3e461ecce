"""Random generators of training, apart from those of the program around it.

PyTorch has one global random generator per device, and dropout draws from it. Every learner has its own state of this
generator (`Randomness`). So models that train side by side draw the same numbers as each would alone, and the program
around them is not affected.
"""

import pickle
import random
import zlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field

import numpy as np
import torch
from torch import Tensor

ALL_RANKS = 2**32 - 1
"""Replaces the rank in the seed of random numbers that must be the same on all workers."""


def seed_of(entropy: tuple[int, ...]) -> int:
    """Return the seed for a purpose that is identified by some numbers.

    >>> seed_of((0, 1)) == seed_of((0, 1)), seed_of((0, 1)) == seed_of((1, 0))
    (True, False)
    """
    return int(np.random.SeedSequence(entropy).generate_state(1)[0])


@dataclass(kw_only=True)
class Randomness:
    """A learner's own state of PyTorch's global generators, of the CPU and of one device."""

    device: torch.device
    entropy: tuple[int, ...]
    """Numbers that decide the initial state."""
    states: list[Tensor] = field(default_factory=list)
    """States after the last use; empty before the first."""

    @contextmanager
    def in_use(self) -> Iterator[None]:
        """Give the generators the learner's state inside the context, and restore their previous state after it."""
        generators = _generators_of(self.device)  # torch.manual_seed would also seed the other devices
        previous = [generator.get_state() for generator in generators]
        if self.states:
            for generator, state in zip(generators, self.states, strict=True):
                generator.set_state(state)
        else:
            for generator in generators:
                generator.manual_seed(seed_of(self.entropy))
        try:
            yield
        finally:
            self.states = [generator.get_state() for generator in generators]
            for generator, state in zip(generators, previous, strict=True):
                generator.set_state(state)


@contextmanager
def preserve_random_state(own: Sequence[torch.Generator] = ()) -> Iterator[None]:
    """Restore all global generators (PyTorch's, NumPy's and Python's), and those given, after the context."""
    generators = [*_torch_generators(), *own]
    states = [generator.get_state() for generator in generators]
    python_state, numpy_state = random.getstate(), np.random.get_state()  # noqa: NPY002 - a user's code may draw from it
    try:
        yield
    finally:
        for generator, state in zip(generators, states, strict=True):
            generator.set_state(state)
        random.setstate(python_state)
        np.random.set_state(numpy_state)  # noqa: NPY002


def seed_generators(seed: int) -> None:
    """Seed all global generators with a 32-bit number. Call this only inside `preserve_random_state`."""
    for generator in _torch_generators():
        generator.manual_seed(seed)
    random.seed(seed)
    np.random.seed(seed)  # noqa: NPY002


def generator_checksums(device: torch.device) -> list[int]:
    """Return a checksum of the state of each global generator: Python's, NumPy's, the CPU's and the device's."""
    states = [pickle.dumps(random.getstate()), pickle.dumps(np.random.get_state())]  # noqa: NPY002
    states += [generator.get_state().numpy().tobytes() for generator in _generators_of(device)]
    return [zlib.crc32(state) for state in states]


def seed_each_generator(seeds: Sequence[int], device: torch.device) -> None:
    """Give the generators of `generator_checksums` a seed each."""
    setters: list[Callable[[int], object]] = [random.seed, np.random.seed]
    setters += [generator.manual_seed for generator in _generators_of(device)]
    for set_seed, seed in zip(setters, seeds, strict=True):
        set_seed(seed)


def _generators_of(device: torch.device) -> list[torch.Generator]:
    return [torch.default_generator, *([torch.cuda.default_generators[device.index]] if device.type == "cuda" else [])]


def _torch_generators() -> list[torch.Generator]:
    """Return PyTorch's global generators; those of CUDA devices only if something can have been drawn from them."""
    return [torch.default_generator, *(torch.cuda.default_generators if torch.cuda.is_initialized() else ())]
