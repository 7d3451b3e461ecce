"""Arrays in the memory of this machine, which processes share so that each is read or decoded once.

They are files in a directory that the kernel keeps in memory. All processes that read the same dataset share one, and
the last of them removes it. If that was killed, the job or the next process that needs such a directory does
(`remove_unused_memory`).

The first process decides how much memory the arrays may take. What does not fit is not kept, and callers read it again.
"""

import atexit
import hashlib
import math
import mmap
import os
import shutil
import threading
import weakref
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass

import numpy as np
import pyarrow as pa

from gblend.process.machine_limits import free_memory_bytes
from gblend.process.system import has_locks, lock_file, temporary_directory_with_locks, unlock_file, user_id
from gblend.storage.scratch import Scratch, clean_up, locked, share_scratch

PREFIX = "gblend-memory-"
"""Start of the names of the directories."""

MEMORY_FOLDER = "/dev/shm"
"""Where Linux keeps files in memory. Other systems use the directory for temporary files."""

HEADER_BYTES = 64
"""Bytes before those of `SharedMemory.buffer`, which keep them aligned for Arrow."""

FREE_SHARE = 0.5
"""Part of the free memory that the arrays may take if the user sets no limit."""


@dataclass(frozen=True, slots=True)
class SharedMemory:
    """The arrays of one dataset."""

    key: str
    """Says what the arrays are made of. Processes with the same key share them."""
    limit_bytes: int | None = None
    """Memory for all arrays. None: a part of what is free."""

    @property
    def is_off(self) -> bool:
        """Whether nothing is kept: the user wants that, or there are no locks, as on Windows."""
        return self.limit_bytes == 0 or not has_locks(_root())

    def array(self, name: str, shape: tuple[int, ...], fill: Callable[[np.ndarray], object]) -> np.ndarray | None:
        """Return a float32 array. The first process that needs it calls ``fill`` with zeros, and the others wait.

        None means that there is no room for it.
        """
        size = 4 * int(np.prod(shape))
        if size == 0 or self.is_off:
            return None
        with self.locked(name) as descriptor:
            # The byte after the array says that it is complete. Without it, the process that filled it was killed.
            if os.pread(descriptor, 1, size) != b"\1":
                if os.fstat(descriptor).st_size == 0 and not (self.take(size) and _allocate(descriptor, size + 1)):
                    return None
                fill(np.frombuffer(mmap.mmap(descriptor, size), np.float32).reshape(shape))
                os.pwrite(descriptor, b"\1", size)
            return np.frombuffer(mmap.mmap(descriptor, size, access=mmap.ACCESS_COPY), np.float32).reshape(shape)

    def buffer(self, name: str, make: Callable[[], pa.Buffer]) -> pa.Buffer:
        """Return bytes that the first process makes, while the others wait. Without room, each makes its own."""
        if self.is_off:
            return make()
        with self.locked(name) as descriptor:
            # The size comes first, and is written last.
            size = int.from_bytes(os.pread(descriptor, 8, 0), "little")
            if size == 0:
                data = make()
                size = data.size
                if not (self.take(size) and _allocate(descriptor, HEADER_BYTES + size)):
                    return data
                with mmap.mmap(descriptor, HEADER_BYTES + size) as mapped:
                    mapped[HEADER_BYTES:] = memoryview(data).cast("B")
                os.pwrite(descriptor, size.to_bytes(8, "little"), 0)
            return pa.py_buffer(mmap.mmap(descriptor, HEADER_BYTES + size, access=mmap.ACCESS_READ)).slice(HEADER_BYTES)

    def _folder(self) -> str:
        """Join the other processes. What this process used for another dataset is left; its arrays stay valid."""
        if self.key not in _joined:
            leave_memory()
            remove_unused_memory()
            digest = hashlib.sha256(f"{user_id()} {self.key}".encode()).hexdigest()
            _joined[self.key] = share_scratch(os.path.join(_root(), PREFIX + digest[:8]))
        return _joined[self.key].path

    def locked(self, name: str) -> AbstractContextManager[int]:
        """Open a file and lock it. Its name has the whole key, because that of the directory has only a part."""
        return locked(os.path.join(self._folder(), hashlib.sha256(f"{self.key} {name}".encode()).hexdigest()))

    def room(self) -> int:
        """Return how many more bytes the arrays may take."""
        self.take(0)
        with self.locked("room") as room:
            return int(os.pread(room, 20, 0))

    def take(self, size: int) -> bool:
        """Take a part of the memory that the arrays may have. Return whether there was enough."""
        with self.locked("room") as room:
            text = os.pread(room, 20, 0)
            free = int(text) if text else memory_limit(self.limit_bytes)
            has_room = size <= free
            os.pwrite(room, f"{free - size * has_room:20d}".encode(), 0)
        return has_room


SharedRow = Callable[[int, Callable[[], memoryview]], bytes | memoryview]
"""Returns a row of a clip by its number, and calls the function if nobody has made it yet."""


def make_row(at: int, make: Callable[[], memoryview]) -> memoryview:
    """Make a row that is not kept."""
    return make()


NO_ROOM = 1
"""Marks a clip, or a whole dataset, without room in the table of `SharedRows`."""


class SharedRows:
    """Rows of bytes, such as decoded images. Any process makes a row when it first needs it.

    They are in one file. It begins with a table of 8 bytes for the dataset and for each clip, which say where the rows
    of a clip begin. Behind it, each clip has its place from the moment when it is first needed: a byte for every row,
    written last, says that the row is complete, and then come the rows, which have the same size.
    """

    def __init__(self, memory: SharedMemory, name: str, *, clips: int) -> None:
        self._memory, self._name, self._clips = memory, name, clips
        self._file: int | None = None
        self._pid = 0
        self.is_too_large = False
        """Whether the dataset was found to have no room, so that no row is kept."""

    def __getstate__(self) -> dict:
        return {**self.__dict__, "_file": None}

    def of(self, clip: int, *, count: int, size: int) -> SharedRow:
        """Return what gives the ``count`` rows of a clip, each of ``size`` bytes, and makes those that are missing."""
        if self._file is None or self._pid != os.getpid():  # A fork would share the lock of its parent.
            if self._memory.is_off:
                return make_row
            with self._memory.locked(self._name) as descriptor:
                os.ftruncate(descriptor, max(8 * (1 + self._clips), os.fstat(descriptor).st_size))
                file = os.dup(descriptor)
            weakref.finalize(self, os.close, file)  # Threads that come here together have a descriptor each.
            self._file, self._pid = file, os.getpid()
        file = self._file
        start = _read_start(file, clip) or _read_start(file, -1) or self._begin(file, clip, count * (1 + size))
        if start == NO_ROOM:
            self.is_too_large = _read_start(file, -1) == NO_ROOM
            return make_row
        complete = os.pread(file, count, start)

        def row(at: int, make: Callable[[], memoryview]) -> bytes | memoryview:
            place = start + count + at * size
            if complete[at]:
                return os.pread(file, size, place)
            data = make()
            with suppress(OSError):  # Others have filled the memory.
                if len(data) == size and os.pwrite(file, data, place) == size:
                    os.pwrite(file, b"\1", start + at)
            return data

        return row

    def _begin(self, file: int, clip: int, size: int) -> int:
        """Give a clip its place in the file, unless another process has just done so, and return that.

        If the whole dataset has no room, judged by the first clip, nothing of it is kept.
        """
        with _beginning:  # Threads that share ``file`` share its lock.
            lock_file(file)
            try:
                return _read_start(file, clip) or _read_start(file, -1) or self._place(file, clip, size)
            finally:
                unlock_file(file)

    def _place(self, file: int, clip: int, size: int) -> int:
        end = os.fstat(file).st_size
        is_first = end == 8 * (1 + self._clips)
        if is_first and size * self._clips > self._memory.room():
            start, clip = NO_ROOM, -1
        elif self._memory.take(size):
            start = end
            os.ftruncate(file, end + size)
        else:
            start = NO_ROOM
        os.pwrite(file, start.to_bytes(8, "little"), 8 * (1 + clip))
        return start


_beginning = threading.Lock()


def _read_start(file: int, clip: int) -> int:
    """Return where the rows of a clip begin. Clip -1 stands for the dataset."""
    return int.from_bytes(os.pread(file, 8, 8 * (1 + clip)), "little")


_joined: dict[str, Scratch] = {}
"""The directory that this process uses, by its key."""


def memory_limit(limit_bytes: int | None) -> int:
    """Return how much memory the arrays may take, given the user's limit. None: a part of what is free."""
    room = shutil.disk_usage(_root()).free
    return int(FREE_SHARE * min(free_memory_bytes(), room)) if limit_bytes is None else min(limit_bytes, room)


def room_for_batches() -> float:
    """Return the bytes of ``/dev/shm`` that the arrays leave to loader processes. Systems without it have no limit."""
    if not os.path.isdir(MEMORY_FOLDER):
        return math.inf
    usage = shutil.disk_usage(MEMORY_FOLDER)
    return min(usage.free, (1 - FREE_SHARE) * usage.total) if usage.total else math.inf  # A tmpfs may have no size.


def remove_unused_memory() -> None:
    """Remove the arrays of processes that have all ended."""
    clean_up(PREFIX, _root())


def leave_memory() -> None:
    """Stop using the directory, because this process ends or needs another."""
    while _joined:
        _joined.popitem()[1].leave()


atexit.register(remove_unused_memory)
atexit.register(leave_memory)  # It runs first.


def _root() -> str:
    return MEMORY_FOLDER if os.access(MEMORY_FOLDER, os.W_OK) else temporary_directory_with_locks()


def _allocate(descriptor: int, size: int) -> bool:
    """Give a file its size and its memory. Without that, writing to a mapping of it could kill the process."""
    try:
        os.posix_fallocate(descriptor, 0, size) if hasattr(os, "posix_fallocate") else os.ftruncate(descriptor, size)
    except OSError:  # Others have filled the memory.
        os.ftruncate(descriptor, 0)
        return False
    return True
