"""Locks on files, and temporary directories that are removed even if the process that made them was killed.

A process keeps a lock on a file in its directory, and the kernel releases the lock when the process ends. Whoever makes
the next directory with the same prefix removes those without a lock. A directory is without a lock for a moment while
it is made or removed, so an empty one counts as abandoned only after a minute.

On a file system without locks, nobody can tell that a directory is abandoned, so only its own process removes it.

Several processes can share a directory. Each holds a lock on it, and the last one removes it.
"""

import atexit
import os
import re
import shutil
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import lru_cache

from gblend.process.system import NoLocksError, lock_file, unlock_file, user_id

LOCK_FILE = "owner.lock"

PROCESS_PREFIX = "gblend-"
"""Start of the name of every `process_scratch`."""

NEW_LOCK_FILE = "new"
"""Name of the lock file until it is locked."""

MIN_UNOWNED_S = 60.0
"""A directory without a lock file is abandoned if it has not changed for this long."""

RANDOM_SUFFIX = re.compile("[a-z0-9_]{8}")
"""What `tempfile` appends to the prefix."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Scratch:
    """A temporary directory of this process, with the file descriptor that holds its lock."""

    path: str
    lock: int

    def remove(self) -> None:
        """Remove the directory with its contents."""
        _remove(self.path)
        os.close(self.lock)

    def leave(self) -> None:
        """Stop using a shared directory. The last process that does removes it."""
        os.close(self.lock)
        _remove_abandoned(self.path)


def make_scratch(prefix: str, *, root: str | None = None) -> Scratch:
    """Make a temporary directory in ``root`` (or the system's), after removing abandoned ones with the same prefix."""
    root = root or tempfile.gettempdir()
    clean_up(prefix, root)
    path = tempfile.mkdtemp(prefix=prefix, dir=root)
    # The file is locked before it gets its final name, so no other process finds it unlocked.
    lock = os.open(os.path.join(path, NEW_LOCK_FILE), os.O_CREAT | os.O_RDWR)
    try:
        lock_file(lock)
    except NoLocksError:
        os.close(lock)  # Windows cannot rename an open file.
        lock = os.open(os.devnull, os.O_RDONLY)
    os.rename(os.path.join(path, NEW_LOCK_FILE), os.path.join(path, LOCK_FILE))
    return Scratch(path=path, lock=lock)


def share_scratch(path: str) -> Scratch:
    """Make a temporary directory that other processes of this user can share, or join them.

    The name must be a prefix for `clean_up` and eight characters like those of `tempfile`.
    """
    while True:
        try:
            os.makedirs(path, mode=0o700, exist_ok=True)
            if os.stat(path, follow_symlinks=False).st_uid != user_id():
                raise PermissionError(f"{path} belongs to somebody else")
            lock = os.open(os.path.join(path, LOCK_FILE), os.O_CREAT | os.O_RDWR, 0o600)
        except FileNotFoundError:
            continue  # Another process has just removed the directory.
        except FileExistsError:
            if os.path.isfile(path):
                raise
            continue  # The same, at another moment.
        lock_file(lock, shared=True)
        if is_at(lock, os.path.join(path, LOCK_FILE)):
            return Scratch(path=path, lock=lock)
        os.close(lock)


def clean_up(prefix: str, root: str) -> None:
    """Remove the directories with this prefix whose processes have all ended."""
    for name in os.listdir(root):
        if name.startswith(prefix) and RANDOM_SUFFIX.fullmatch(name, len(prefix)) is not None:
            _remove_abandoned(os.path.join(root, name))


def _remove_abandoned(path: str) -> None:
    """Remove a directory if nobody uses it. It stays locked meanwhile, so that nobody joins it."""
    lock = _lock_abandoned(path)
    if lock is not None or _is_unowned(path):
        _remove(path)
    if lock is not None:
        os.close(lock)


def _lock_abandoned(path: str) -> int | None:
    """Lock a directory whose processes have ended; None if one uses it, or if it has no lock file."""
    try:
        lock = os.open(os.path.join(path, LOCK_FILE), os.O_RDWR)
    except OSError:
        return None  # It has none, belongs to another user, or is no directory.
    with suppress(OSError):
        if lock_file(lock, wait=False) and is_at(lock, os.path.join(path, LOCK_FILE)):
            return lock
    os.close(lock)
    return None


def _is_unowned(path: str) -> bool:
    """Whether a directory without a lock file is empty and has not changed for a while."""
    try:
        return set(os.listdir(path)) <= {NEW_LOCK_FILE} and time.time() - os.stat(path).st_mtime > MIN_UNOWNED_S
    except OSError:
        return False  # Another process has removed it.


def _remove(path: str) -> None:
    """Remove a directory, its lock file last, so that after a kill the rest still counts as abandoned."""
    with suppress(OSError):
        for name in os.listdir(path):
            if name != LOCK_FILE:
                entry = os.path.join(path, name)
                shutil.rmtree(entry, ignore_errors=True) if os.path.isdir(entry) else os.unlink(entry)
    shutil.rmtree(path, ignore_errors=True)


def process_scratch() -> str:
    """Return the directory for downloads and uploads of this process. It is removed when the process ends."""
    return _scratch_of(os.getpid())


@lru_cache(maxsize=1)
def _scratch_of(process: int) -> str:
    """A forked process has a directory of its own. It inherits the exit handlers, and must not remove its parent's."""
    scratch = make_scratch(PROCESS_PREFIX)
    atexit.register(lambda: os.getpid() == process and scratch.remove())
    return scratch.path


@contextmanager
def locked(path: str) -> Iterator[int]:
    """Open a file, which is created if needed, and keep other processes and threads out during a ``with`` block."""
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
    try:
        lock_file(descriptor)
        try:
            yield descriptor
        finally:
            unlock_file(descriptor)
    finally:
        os.close(descriptor)


def is_at(descriptor: int, path: str) -> bool:
    """Whether this path still leads to an open file, which others may have removed and made again."""
    try:
        return os.stat(path).st_ino == os.fstat(descriptor).st_ino
    except FileNotFoundError:
        return False
