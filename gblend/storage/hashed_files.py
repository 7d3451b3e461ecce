"""Which local files of tensors were found intact, in memory that a reader shares with its loader processes.

PyTorch's ``DataLoader`` starts new processes in every epoch. Each of them would otherwise hash the whole dataset again.
"""

import ctypes
import hashlib
import multiprocessing
from collections.abc import Sequence
from multiprocessing.context import get_spawning_popen
from multiprocessing.reduction import ForkingPickler
from typing import Any


class HashedFiles:
    """The version in which each of some files of some shards had its checksum."""

    def __init__(self, shards: Sequence[str], files: Sequence[str], slots: Any = None) -> None:
        self._shards = {shard: at for at, shard in enumerate(shards)}
        self._files = tuple(files)
        self._slots = _new_slots(len(shards) * len(files)) if slots is None else slots

    def __reduce__(self) -> tuple[type, tuple[object, ...]]:
        return HashedFiles, (tuple(self._shards), self._files)  # A copy begins anew.

    def reduce_for_process(self) -> tuple[type, tuple[object, ...]]:
        """Add the shared memory for a process that is being started. Only multiprocessing's own pickler can pass it."""
        slots = None if get_spawning_popen() is None else self._slots
        return HashedFiles, (tuple(self._shards), self._files, slots)

    def has(self, shard: str, file: str, version: object) -> bool:
        """Whether a process has found this version of a file intact."""
        return self._slots[self._position(shard, file)] == _stamp(version)

    def add(self, shard: str, file: str, version: object) -> None:
        """Record that a version of a file is intact."""
        self._slots[self._position(shard, file)] = _stamp(version)

    def _position(self, shard: str, file: str) -> int:
        return self._shards[shard] * len(self._files) + self._files.index(file)


ForkingPickler.register(HashedFiles, HashedFiles.reduce_for_process)


def _new_slots(count: int) -> Any:
    try:
        return multiprocessing.RawArray(ctypes.c_uint64, count)
    except OSError:  # A machine without /dev/shm has no loader processes either.
        return [0] * count


def _stamp(version: object) -> int:
    """Eight bytes are written at once, and so need no lock."""
    return int.from_bytes(hashlib.blake2b(repr(version).encode(), digest_size=8).digest())
