"""What depends on the operating system: locks, sockets, processes, and the cores and memory of an allocation.

No other module imports `fcntl` or `resource`, or reads ``/proc``. Linux has all of it. macOS has no cgroups and no
limit for the memory of a decoder. On Windows, the library imports, and `require_unix` rejects what cannot work.
"""

import ctypes
import errno
import hashlib
import multiprocessing.util
import os
import socket
import sys
import tempfile
import threading
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from pathlib import Path

from gblend.errors import InputError

try:
    import fcntl
    import resource
except ImportError:
    IS_UNIX = False
else:
    IS_UNIX = True

PROC, CGROUP = Path("/proc"), Path("/sys/fs/cgroup")

NO_LOCKS = frozenset({errno.ENOSYS, errno.ENOLCK, errno.EOPNOTSUPP, errno.ENOTSUP, errno.EINVAL, 524})
"""Errors of file systems without locks, such as Lustre without ``flock``. 524 is the kernel's own ENOTSUPP."""

LOCAL_TEMPORARY = ("/tmp", "/var/tmp")
"""Directories that replace ``TMPDIR`` where it cannot be used."""

MAX_SOCKET_ROOT_BYTES = 64
"""Longest directory for the sockets of `multiprocessing`, which adds 32 bytes. A socket's path has at most 103."""


def require_unix(work: str) -> None:
    """Raise `InputError` on Windows."""
    if not IS_UNIX:
        raise InputError(f"{work} needs Linux or macOS; on Windows, run gblend in WSL 2")


def user_id() -> int:
    """Return the owner that new files get. On Windows, all files have the owner 0."""
    return os.getuid() if hasattr(os, "getuid") else 0


def sync(path: str) -> None:
    """Wait until a local file or directory is stored on the disk. Windows cannot do that for a directory."""
    if IS_UNIX or not os.path.isdir(path):
        descriptor = os.open(path, os.O_RDONLY if IS_UNIX else os.O_RDWR)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)


class NoLocksError(OSError):
    """The file system, or the operating system, cannot lock files."""


def read_at(descriptor: int, start: int, size: int) -> bytes:
    """Read so many bytes from a position, or up to the end of the file. On Unix, that is usually one call."""
    data = b""
    while len(data) < size:
        if IS_UNIX:
            more = os.pread(descriptor, size - len(data), start + len(data))
        else:
            os.lseek(descriptor, start + len(data), os.SEEK_SET)
            more = os.read(descriptor, size - len(data))
        if not more:
            break
        data += more
    return data


def lock_file(descriptor: int, *, shared: bool = False, wait: bool = True) -> bool:
    """Lock an open file until it is closed. Without ``wait``, return False if somebody else has locked it."""
    if not IS_UNIX:
        raise NoLocksError("this system cannot lock files")
    try:
        fcntl.flock(descriptor, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | (0 if wait else fcntl.LOCK_NB))
    except BlockingIOError:
        return False
    except OSError as error:
        if error.errno in NO_LOCKS:
            raise NoLocksError(f"the file system cannot lock files ({error.strerror})") from error
        raise
    return True


def unlock_file(descriptor: int) -> None:
    """Release a lock. Closing the file would not do it while a mapping or another descriptor of it exists."""
    fcntl.flock(descriptor, fcntl.LOCK_UN)


@cache
def has_locks(directory: str) -> bool:
    """Whether this process can make files in a directory and lock them."""
    try:
        with tempfile.TemporaryFile(dir=directory) as file:
            return lock_file(file.fileno())
    except OSError:
        return False


def temporary_directory_with_locks() -> str:
    """Return ``TMPDIR``, or a local directory if only that has locks."""
    return next(filter(has_locks, (tempfile.gettempdir(), *LOCAL_TEMPORARY)), tempfile.gettempdir())


def short_temporary_directory() -> str:
    """Return a directory whose path leaves room for the names of sockets."""
    return next((path for path in LOCAL_TEMPORARY if os.access(path, os.W_OK)), tempfile.gettempdir())


_choosing_sockets = threading.Lock()


def prepare_child_processes(work: str) -> None:
    """Let `multiprocessing` start processes for some work, however long ``TMPDIR`` is.

    It keeps its sockets in a directory that it makes once, and that child processes inherit.
    """
    require_unix(work)
    with _choosing_sockets:
        usual = tempfile.gettempdir()
        if len(os.fsencode(usual)) > MAX_SOCKET_ROOT_BYTES:
            tempfile.tempdir = short_temporary_directory()
            try:
                multiprocessing.util.get_temp_dir()
            finally:
                tempfile.tempdir = usual


def grow_pipe(descriptor: int, size_bytes: int) -> None:
    """Give a pipe a larger buffer. It keeps its size without Linux, or if the user's quota is used up."""
    if hasattr(fcntl, "F_SETPIPE_SZ"):
        with suppress(OSError):
            fcntl.fcntl(descriptor, fcntl.F_SETPIPE_SZ, size_bytes)


def expect_large_tensors() -> None:
    """Let the C library reuse the memory of large tensors, without which an image encoder takes up to a third longer.

    glibc maps every block anew that is larger than all freed ones, up to 32 MiB, and keeps twice that much free memory
    (``mallopt(3)``). So this frees one such block. Unlike ``mallopt``, that overrides no setting of the caller.
    """
    bytes(31 * 2**20)


def release_free_memory() -> None:
    """Return the free memory of the C library's heap to the system. Only glibc has a function for that."""
    trim = getattr(ctypes.CDLL(None), "malloc_trim", None) if IS_UNIX else None
    if trim is not None:
        trim(0)


def allocated_bytes() -> int | None:
    """Return the memory of this process that `limit_allocations` counts; None without Linux."""
    return _kibibytes(PROC / "self/status", "VmData")


def limit_allocations(limit_bytes: int) -> None:
    """Let allocations of this process fail when it has this much memory."""
    _, hard = resource.getrlimit(resource.RLIMIT_DATA)
    soft = limit_bytes if hard == resource.RLIM_INFINITY else min(limit_bytes, hard)
    resource.setrlimit(resource.RLIMIT_DATA, (soft, hard))


def private_bytes() -> int:
    """Return the memory that this process shares with no file; 0 without Linux."""
    return _kibibytes(PROC / "self/status", "RssAnon") or 0


def raise_thread_limit() -> int | None:
    """Raise ``ulimit -u`` to its hard limit, and return that. On Linux, it counts all threads of the user.

    Return None if there is no limit, as for root, or if threads do not count, as on macOS.
    """
    if sys.platform != "linux" or user_id() == 0:
        return None
    try:
        _, hard = resource.getrlimit(resource.RLIMIT_NPROC)
        resource.setrlimit(resource.RLIMIT_NPROC, (hard, hard))
    except (OSError, ValueError):  # A sandbox may hide or lock the limit.
        return None
    return None if hard == resource.RLIM_INFINITY else hard


def cgroup_thread_limits() -> list[tuple[int, int]]:
    """Return ``pids.max`` of each cgroup of this process that has one, with its threads. It also limits root."""
    limits = ((_read(group / "pids.max"), _read(group / "pids.current")) for group in _cgroups("pids"))
    return [(int(limit), int(used or 0)) for limit, used in limits if limit.isdecimal()]


def count_user_threads() -> int:
    """Return the threads of all other processes of the user that this process can see."""
    others = (path for path in PROC.glob("[0-9]*/status") if path.parent.name != str(os.getpid()))
    return sum(_status_number(path, "Threads") or 0 for path in others if _status_number(path, "Uid") == user_id())


def process_table_id() -> str:
    """Return a name that processes share if a process id means the same to them: one machine, boot and container."""
    parts = [socket.gethostname(), _read(PROC / "sys/kernel/random/boot_id")]
    with suppress(OSError):
        parts.append(os.readlink(PROC / "self/ns/pid"))
    return hashlib.sha256(" ".join(parts).encode()).hexdigest()[:12]


def process_start(pid: int) -> int:
    """Return the clock tick at which a process started, which tells it from later ones with its id. 0: unknown."""
    fields = _process_fields(pid)
    return int(fields[19]) if fields else 0


def is_running(pid: int, *, start: int) -> bool | None:
    """Whether the process with this id and `process_start` runs; None if the system cannot tell."""
    if not IS_UNIX:
        return None
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    except PermissionError:
        pass  # It belongs to another user.
    fields = _process_fields(pid)
    return fields[0] not in "ZX" and start in (0, int(fields[19])) if fields else None


def _process_fields(pid: int) -> list[str]:
    """Return the fields of ``proc_pid_stat(5)`` from the state on."""
    return _read(PROC / f"{pid}/stat").rpartition(")")[2].split()


def count_cores() -> int:
    """Return the number of cores within the CPU affinity and the quotas of this process, at least one."""
    cores = [len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1]
    for group in _cgroups("cpu"):
        quota, _, period = _read(group / "cpu.max").partition(" ")
        if not quota:
            quota, period = _read(group / "cpu.cfs_quota_us"), _read(group / "cpu.cfs_period_us")
        if quota.isdecimal() and period.isdecimal():
            cores.append(int(quota) // int(period))
    return max(1, min(cores))


def machine_free_bytes() -> int:
    """Return the free memory of the machine. On macOS it is all its memory, and on Windows 0."""
    free = _kibibytes(PROC / "meminfo", "MemAvailable")
    if free is None and hasattr(os, "sysconf"):
        return os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    return free or 0


def can_read_free_memory() -> bool:
    """Whether `machine_free_bytes` is what other programs leave."""
    return _kibibytes(PROC / "meminfo", "MemAvailable") is not None


MEMORY_FILES = (
    ("memory.max", "memory.current", ("inactive_file", "active_file")),
    ("memory.high", "memory.current", ("inactive_file", "active_file")),
    ("memory.limit_in_bytes", "memory.usage_in_bytes", ("total_inactive_file", "total_active_file")),
)
"""Files of a cgroup with a limit and with the usage, and the entries of ``memory.stat`` for cached files, which the
kernel frees when memory is needed. A file that was read twice is active; shared memory is in neither entry. The last
row is for version 1."""


def free_memory_bytes() -> int:
    """Return the memory that is free on the machine and within the limits of all cgroups of this process."""
    free = [machine_free_bytes()]
    for group in _cgroups("memory"):
        for limit_file, usage_file, cached in MEMORY_FILES:
            if (limit := _read(group / limit_file)).isdecimal():
                statistics = dict(line.split() for line in _read(group / "memory.stat").splitlines())
                used = int(_read(group / usage_file) or 0) - sum(int(statistics.get(name, 0)) for name in cached)
                free.append(int(limit) - max(0, used))
    return max(0, min(free))


def _cgroups(controller: str) -> Iterator[Path]:
    """Yield the cgroups of this process and all above them, because Slurm limits the job and not its tasks.

    Some may not exist: a container may see its own cgroup as the root.
    """
    for line in _read(PROC / "self/cgroup").splitlines() or ["0::/"]:
        _, controllers, path = line.split(":", 2)
        if controller in controllers.split(","):
            mounts = {CGROUP / controller, CGROUP / controllers}
        else:
            mounts = set() if controllers else {CGROUP, CGROUP / "unified"}
        own = Path(path.lstrip("/"))
        yield from (mount / group for mount in mounts for group in (own, *own.parents))


def _kibibytes(path: Path, name: str) -> int | None:
    """Return in bytes what a line such as ``MemAvailable: 8 kB`` states."""
    number = _status_number(path, name)
    return None if number is None else number * 1024


def _status_number(path: Path, name: str) -> int | None:
    """Return the first number of a line such as ``Threads: 8``."""
    lines = (line.split() for line in _read(path).splitlines() if line.startswith(f"{name}:"))
    return next((int(words[1]) for words in lines), None)


def _read(path: Path) -> str:
    try:
        return path.read_text(errors="replace").strip()
    except OSError:  # Another system, or no such limit.
        return ""
