"""Copies of remote shard files on the disk of a node. All processes of the node share them, within a size limit.

A copy is named after the SHA-256 of its contents, which the shard's ``done.json`` states. If a remote file changes, its
copy gets another name, so a name always stands for the right contents. The cache relies on locks of the kernel, so a
process that is killed leaves nothing that has to be cleaned up:

- A download goes to a file with the suffix ``.part``, which the downloading process keeps locked. Other processes that
  need the file wait. It gets its final name when its checksum is right and its bytes are on the disk.
- A process that has mapped a file holds a shared lock on it for as long as the mapping exists. Locked files are not
  evicted.
- The modification time of a checked file is set to a constant (`CHECKED_NS`), and any write changes it. A file with
  another time or size is checked again before use, and downloaded again if it is damaged.
- The file ``lock`` holds an upper bound for the size of all files, so only a full directory is listed.

A dataset that is larger than the cache is read by byte ranges. The cache then keeps its indexes (`open_derived`).
"""

import errno
import hashlib
import mmap
import os
import stat
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field

import pyarrow as pa

from gblend.errors import InputError
from gblend.process.system import has_locks, lock_file, require_unix, temporary_directory_with_locks, user_id
from gblend.storage.dataset_files import BegunDataset, changed_dataset_error, damaged_file_error, missing_file_error
from gblend.storage.open_file import open_file
from gblend.storage.scratch import is_at, locked
from gblend.storage.store_errors import NoRangesError

CHECKED_NS = 1_000_000_000 * 10**9
"""Modification time, in nanoseconds, of a file whose checksum was right."""

CHUNK_BYTES = 16 * 2**20
"""Bytes of a download that are held in memory at a time."""

DOWNLOAD_ATTEMPTS = 3
"""How often a file is downloaded at most if its checksum is wrong."""

POLL_S = 0.02
"""Seconds between two attempts to get a lock or room in the cache."""

SPARE_FRACTION = 0.05
"""Fraction of the files that a full cache evicts in addition, so that the next downloads need not list it again."""

GIB = 2**30


@dataclass(frozen=True, kw_only=True, slots=True)
class StoredFile:
    """A shard file, with the checksum and the size in bytes that the shard's ``done.json`` states."""

    url: str
    sha256: str
    size: int
    begun: BegunDataset | None = field(default=None, compare=False)
    """The dataset when the job began, if the errors can tell whether it has changed."""

    def missing_error(self) -> ValueError:
        """Return the error for the case that the file does not exist."""
        if self.begun is not None and self.begun.has_changed():
            return changed_dataset_error(self.begun.data)
        return missing_file_error(self.url)

    def changed_error(self) -> ValueError:
        """Return the error for the case that the file has other contents."""
        if self.begun is not None and self.begun.has_changed():
            return changed_dataset_error(self.begun.data)
        stated = f"SHA-256 {self.sha256[:12]}..., {self.size} bytes"
        return damaged_file_error(
            self.url, f"is not what its shard's done.json says ({stated}): it has changed or is damaged"
        )


class ShardCache:
    """A directory with copies of shard files."""

    def __init__(
        self, directory: str | None = None, *, limit_bytes: int, sharers: int = 1, max_wait_s: float = 300.0
    ) -> None:
        """Describe a cache. Its directory, by default `default_directory`, is created with the first download.

        ``sharers`` processes of this node read through the cache, so each may keep only its part mapped. ``max_wait_s``
        is how long to wait for room while all copies are in use.
        """
        self.directory = default_directory() if directory is None else directory
        self.limit_bytes = limit_bytes
        self.sharers = sharers
        self._max_wait_s = max_wait_s

    @property
    def mapped_bytes(self) -> int:
        """Bytes that one process may keep mapped. All processes together leave half of the cache for the next files."""
        return self.limit_bytes // (2 * self.sharers)

    def open(self, file: StoredFile) -> pa.Buffer:
        """Map a whole file, after downloading it if needed. It is not evicted while the buffer exists."""
        while (descriptor := self._open_copy(file)) is None:
            self.fetch(file)
        try:
            # The mapping duplicates the descriptor, so the lock lasts until the mapping is gone.
            return pa.py_buffer(mmap.mmap(descriptor, 0, access=mmap.ACCESS_READ))
        finally:
            os.close(descriptor)

    def fetch(self, file: StoredFile) -> None:
        """Download a file unless the cache has it. If several processes need it, one of them downloads it."""
        while (copy := self._open_copy(file)) is None:
            with self._writing(self._path(file)) as part:
                if part is not None:
                    self._wait_for_room(file, part)
                    self._download(file, part)
                    _publish(part, self._path(file))
        os.close(copy)

    def open_derived(self, name: str, make: Callable[[], bytes]) -> pa.Buffer:
        """Return a small file that one process of the node makes. Without room, it is returned and not kept.

        The buffer holds no lock. It stays valid if the file is evicted.
        """
        path = os.path.join(self.directory, name)
        while (mapped := _map_checked(path)) is None:
            with self._writing(path) as part:
                if part is not None:
                    data = make()
                    if self._reserve(len(data), part):
                        _write(part, data)
                        os.fsync(part)
                        _publish(part, path)
                    return pa.py_buffer(data)
        return mapped

    @contextmanager
    def _writing(self, path: str) -> Iterator[int | None]:
        """Yield the locked unfinished file for a path; None if another process has written the file or given up."""
        self._make_directory()
        part = f"{path}.part"
        descriptor = os.open(part, os.O_RDWR | os.O_CREAT, 0o644)
        is_locked = False
        try:
            is_locked = _lock_part(descriptor, part)
            # The file may have been finished just before this unfinished one was created.
            yield descriptor if is_locked and not os.path.exists(path) else None
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
            raise InputError(
                f"no space left on the disk of the cache {self.directory}; lower --cache-gib "
                f"({self.limit_bytes / GIB:g}) or choose another --cache-dir"
            ) from error
        finally:
            if is_locked and is_at(descriptor, part):
                os.unlink(part)
            os.close(descriptor)

    def _path(self, file: StoredFile) -> str:
        return os.path.join(self.directory, f"{file.sha256}.arrow")

    def _open_copy(self, file: StoredFile) -> int | None:
        """Open an undamaged copy and lock it for reading; None if there is none. A damaged copy is deleted."""
        path = self._path(file)
        try:
            descriptor = os.open(path, os.O_RDONLY)
        except FileNotFoundError:
            return None
        lock_file(descriptor, shared=True)
        info = os.fstat(descriptor)
        whole = info.st_size == file.size and (info.st_mtime_ns == CHECKED_NS or _sha256(descriptor) == file.sha256)
        if whole and is_at(descriptor, path):
            os.utime(descriptor, ns=(time.time_ns(), CHECKED_NS))
            return descriptor
        if not whole and is_at(descriptor, path):
            os.unlink(path)
        os.close(descriptor)
        return None

    def _wait_for_room(self, file: StoredFile, part: int) -> None:
        """Reserve the size of a file, as soon as enough other files are not in use."""
        if file.size > self.limit_bytes:
            raise InputError(
                f"{file.url} has {file.size / GIB:.3g} GiB, more than the cache may hold ({self.limit_bytes / GIB:.3g} "
                "GiB); raise --cache-gib, so that it holds all files that are read at a time"
            )
        deadline_s = time.monotonic() + self._max_wait_s
        while not self._reserve(file.size, part):
            if time.monotonic() > deadline_s:
                raise InputError(
                    f"the cache {self.directory} may hold {self.limit_bytes / GIB:.3g} GiB, all of it in use, and "
                    f"{file.url} takes {file.size / GIB:.3g} GiB more; raise --cache-gib"
                )
            time.sleep(POLL_S)

    def _reserve(self, size: int, part: int) -> bool:
        """Evict files until an unfinished one fits, and give it its size. Return whether it fits."""
        if size > self.limit_bytes:
            return False
        with locked(os.path.join(self.directory, "lock")) as counter:  # Only one process at a time adds up sizes.
            text = os.pread(counter, 20, 0).strip()
            used = int(text) if text.isdigit() else self.limit_bytes + 1
            if used + size > self.limit_bytes:
                used = self._evict_until(self.limit_bytes - size, part)
            fits = used + size <= self.limit_bytes
            os.pwrite(counter, f"{used + size * fits:20d}".encode(), 0)
            if fits:
                os.ftruncate(part, size)
        return fits

    def _evict_until(self, allowed_bytes: int, part: int) -> int:
        """Evict files until the others take at most so much, if possible. Return how much they take."""
        part_inode = os.fstat(part).st_ino
        copies = [(path, info) for path, info in self._copies() if info.st_ino != part_inode]
        used = sum(info.st_size for _, info in copies)
        spare = int(SPARE_FRACTION * len(copies)) if used > allowed_bytes else 0
        for path, info in copies:
            is_needed = used > allowed_bytes
            if (is_needed or spare > 0) and _evict(path):
                used, spare = used - info.st_size, spare - (not is_needed)
        return used

    def _copies(self) -> list[tuple[str, os.stat_result]]:
        """List the files in the order of eviction: unfinished ones, then the least recently used."""
        copies = []
        for entry in os.scandir(self.directory):
            if entry.name.endswith((".arrow", ".index", ".part")):
                with suppress(FileNotFoundError):
                    copies.append((entry.path, entry.stat()))
        return sorted(copies, key=lambda copy: 0 if copy[0].endswith(".part") else copy[1].st_atime_ns)

    def _download(self, file: StoredFile, descriptor: int) -> None:
        try:
            self._download_in_blocks(file, descriptor, block_bytes=CHUNK_BYTES)
        except NoRangesError:  # As one stream, which starts again after an error.
            self._download_in_blocks(file, descriptor, block_bytes=0)

    def _download_in_blocks(self, file: StoredFile, descriptor: int, *, block_bytes: int) -> None:
        for _ in range(DOWNLOAD_ATTEMPTS):
            os.lseek(descriptor, 0, os.SEEK_SET)
            digest, size = hashlib.sha256(), 0
            for chunk in _chunks(file, block_bytes):
                size += len(chunk)
                if size > file.size:
                    break
                digest.update(chunk)
                _write(descriptor, chunk)
            if size == file.size and digest.hexdigest() == file.sha256:
                os.fsync(descriptor)
                return
        raise file.changed_error()

    def _make_directory(self) -> None:
        require_unix("the cache for remote datasets")
        os.makedirs(self.directory, mode=0o700, exist_ok=True)
        owner = os.stat(self.directory, follow_symlinks=False)
        if self.directory == default_directory() and (owner.st_uid != user_id() or not stat.S_ISDIR(owner.st_mode)):
            raise InputError(f"{self.directory} belongs to somebody else; choose another --cache-dir")
        if os.access(self.directory, os.W_OK) and not has_locks(self.directory):
            raise InputError(f"the cache {self.directory} cannot lock files; choose a --cache-dir on a local disk")


def default_directory() -> str:
    """Return the user's cache directory, below the system's directory for temporary files."""
    return os.path.join(temporary_directory_with_locks(), f"gblend-shards-{user_id()}")


def _chunks(file: StoredFile, block_bytes: int) -> Iterator[bytes]:
    """Yield the bytes of a remote file."""
    try:
        with open_file(file.url, block_size=block_bytes) as source:
            while chunk := source.read(CHUNK_BYTES):
                yield chunk
    except FileNotFoundError:
        raise file.missing_error() from None


def _publish(part: int, path: str) -> None:
    """Give a checked file its final name."""
    os.utime(part, ns=(time.time_ns(), CHECKED_NS))
    os.replace(f"{path}.part", path)


def _map_checked(path: str) -> pa.Buffer | None:
    """Map a file; None if there is none. One that has changed since it was checked is deleted."""
    with suppress(FileNotFoundError):
        if os.stat(path).st_mtime_ns != CHECKED_NS:
            os.unlink(path)
            return None
        os.utime(path, ns=(time.time_ns(), CHECKED_NS))
        with pa.memory_map(path) as file:
            return file.read_buffer()
    return None


def _evict(path: str) -> bool:
    """Delete a file, unless a process has mapped it or is downloading it. Return whether it was deleted."""
    try:
        descriptor = os.open(path, os.O_RDONLY)
    except FileNotFoundError:
        return False
    try:
        if not (lock_file(descriptor, wait=False) and is_at(descriptor, path)):
            return False
        os.unlink(path)
        return True
    finally:
        os.close(descriptor)


def _lock_part(descriptor: int, part: str) -> bool:
    """Wait for the lock on an unfinished file; False if the file has been finished or deleted meanwhile.

    This polls, because waiting in the kernel could last very long: once the file is finished, a process may map it and
    so hold a lock on it until that process ends.
    """
    while is_at(descriptor, part):
        if lock_file(descriptor, wait=False):
            return is_at(descriptor, part)
        time.sleep(POLL_S)
    return False


def _sha256(descriptor: int) -> str:
    os.lseek(descriptor, 0, os.SEEK_SET)
    with open(descriptor, "rb", closefd=False) as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def _write(descriptor: int, data: bytes) -> None:
    view = memoryview(data)
    while view:
        view = view[os.write(descriptor, view) :]
