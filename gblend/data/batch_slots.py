"""Shared memory through which loader processes hand batches to their worker.

A loader process writes its windows straight into a slot. The worker copies them out once, into pinned memory for a GPU,
and marks the slot as free. Both keep the slot mapped, because the page faults of new shared memory take a third as long
as decoding the windows in it. The few other bytes of a batch travel in the message.
"""

import math
import os
import pickle
import uuid
import weakref
from collections.abc import Callable, Mapping
from dataclasses import replace
from multiprocessing.reduction import ForkingPickler
from typing import Any

import numpy as np
import torch
from torch import Tensor

from gblend.data.batches import Batch
from gblend.data.stored_clip_dataset import Layout

ALIGNMENT_BYTES = 64
"""Each array begins at a multiple of this.
The bytes before the first array tell whether the slot is in use."""

_of_worker: "weakref.WeakValueDictionary[str, BatchSlots]" = weakref.WeakValueDictionary()
"""The slots that this process receives batches through, by their token."""


class BatchSlots:
    """The slots of a pool. The worker makes this object, and each loader process gets a copy."""

    def __init__(self, *, pinned: bool) -> None:
        self.pinned, self._token = pinned, uuid.uuid4().hex
        self._slots: dict[tuple[int, int], Tensor] = {}  # By the id of a loader process, and a number.
        _of_worker[self._token] = self

    def __getstate__(self) -> dict[str, Any]:
        return {**self.__dict__, "_slots": {}}

    def take(self, layout: Layout) -> "Slot":
        """Return a free slot that fits the arrays of ``layout``, in a loader process.

        If none is free, allocate one.
        """
        offsets = _offsets(layout)
        free = (key for key, memory in self._slots.items() if not memory.numpy()[0])
        key = next(free, (os.getpid(), len(self._slots)))
        if key not in self._slots or len(self._slots[key]) < offsets[-1]:
            self._slots[key] = torch.empty(offsets[-1], dtype=torch.uint8).share_memory_()
        return Slot(token=self._token, key=key, memory=self._slots[key], layout=layout)

    def keep(self, slot: "Slot") -> None:
        """Keep a slot mapped in the worker. PyTorch then gives the same mapping to the next batch in it."""
        self._slots[slot.key] = slot.memory


class Slot:
    """The shared memory of one batch."""

    def __init__(self, *, token: str, key: tuple[int, int], memory: Tensor, layout: Layout) -> None:
        self.token, self.key, self.memory, self._layout = token, key, memory, layout

    def arrays(self) -> dict[str, np.ndarray]:
        """Return the arrays of the batch, which lie in the slot."""
        memory, starts = self.memory.numpy(), _offsets(self._layout)[:-1]
        return {
            name: np.ndarray(shape, dtype, memory, start)
            for (name, (shape, dtype)), start in zip(self._layout.items(), starts, strict=True)
        }

    def message(self, batch: Batch, on_error: Callable[[Exception], object]) -> "Message":
        """Mark the slot as used, and return the message that sends a batch whose arrays lie in the slot."""
        rest = replace(batch, arrays={}).map(Tensor.numpy)
        packed = bytes(ForkingPickler.dumps((self, rest)))
        self.memory.numpy()[0] = True
        return Message(packed, on_error)


class Message:
    """A batch that is pickled already. The receiving process gets the batch, or the result of ``on_error``."""

    def __init__(self, packed: bytes, on_error: Callable[[Exception], object]) -> None:
        self._arguments = packed, on_error

    def __reduce__(self) -> tuple[Callable[..., object], tuple[object, ...]]:
        return _receive, self._arguments


def _receive(packed: bytes, on_error: Callable[[Exception], object]) -> object:
    """Copy a batch out of its slot. For a GPU, this runs in the thread in which a `DataLoader` pins batches."""
    slot, rest = pickle.loads(packed)
    slots = _of_worker.get(slot.token)
    if slots is None:  # The pool is being shut down.
        return None
    slots.keep(slot)
    try:
        arrays: Mapping[str, np.ndarray] = slot.arrays()
        copy = _to_pinned if slots.pinned else lambda array: torch.from_numpy(array.copy())
        return replace(rest.map(torch.from_numpy), arrays={name: copy(array) for name, array in arrays.items()})
    except (RuntimeError, MemoryError) as error:  # It would end that thread without a word.
        return on_error(error)
    finally:
        slot.memory.numpy()[0] = False


def _to_pinned(array: np.ndarray) -> Tensor:
    pinned = torch.empty_like(torch.from_numpy(array), pin_memory=True)
    pinned.numpy()[:] = array  # PyTorch would copy with a thread for each core.
    return pinned


def _offsets(layout: Layout) -> list[int]:
    """Return where each array begins in a slot, and the size of the slot.

    >>> _offsets({"rgb": ((100,), np.dtype("uint8")), "logmel": ((2, 8), np.dtype("float32"))})
    [64, 192, 256]
    """
    offsets = [ALIGNMENT_BYTES]
    for shape, dtype in layout.values():
        size = math.prod(shape) * dtype.itemsize
        offsets.append(offsets[-1] + size + -size % ALIGNMENT_BYTES)
    return offsets
