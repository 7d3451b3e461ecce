"""Measures the CPU time and memory of a command with all its child processes, from /proc (Linux).

Linux adds the CPU time of a process to that of its parent when the parent waits for it. Ray's raylet does not wait for
its workers. So all processes are sampled while the command runs, and the last sample of each one counts. Processes that
lose their parent become children of this process, so that none is missed.
"""

import ctypes
import os
import signal
import subprocess
import time
from collections import defaultdict
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

SAMPLE_S = 0.1
"""Time between two samples. CPU time that a process uses after its last sample is not counted."""

PR_SET_CHILD_SUBREAPER = 36
RAY_SERVICES = (
    "/raylet/raylet",
    "gcs_server",
    "ray/dashboard",
    "ray::DashboardAgent",
    "ray::RuntimeEnvAgent",
    "runtime_env/agent",
    "log_monitor",
    "monitor.py",
)
"""Parts of the command lines of Ray's processes that are not workers."""

_TICKS_PER_S = os.sysconf("SC_CLK_TCK")
_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")


@dataclass(frozen=True, kw_only=True, slots=True)
class Process:
    """A sample of one process."""

    pid: int
    """Process id."""
    parent: int
    """Process id of the parent."""
    state: str
    """R for running, S for sleeping, Z for zombie, and so on."""
    cpu_s: float
    """User and system time of this process without its children."""
    resident_bytes: int
    """Resident memory."""
    born_ticks: int
    """Start time in clock ticks. Process ids are used again, so this and `pid` together identify a process."""
    command: str
    """Command line, or the title that the process has set."""

    @property
    def kind(self) -> str:
        """Role of the process in a job: driver, worker, decoder or Ray service."""
        if "gblend.pipelines.decoding.subprocess_main" in self.command:
            return "decoder"
        if any(part in self.command for part in RAY_SERVICES):
            return "ray service"  # Comes before workers: the command line of a raylet contains that of a worker.
        if self.command.startswith("ray::") or "default_worker.py" in self.command:
            return "worker"
        return "driver"


@dataclass(frozen=True, kw_only=True, slots=True)
class Sample:
    """A sample of all processes of a command."""

    progress: float
    """Value of the function ``progress`` of `run_measured`."""
    cpu_s_by_kind: dict[str, float]
    """CPU time so far by `Process.kind`."""
    time_s: float
    """Time since the start of the command."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ProcessUsage:
    """What one process has used while a command ran."""

    kind: str
    is_command: bool
    cpu_s: float
    private_bytes: int
    """Largest sample of its resident memory that is neither a file's nor shared."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Usage:
    """CPU time and memory of a command and all processes that it started."""

    status: int
    """Exit status of the command."""
    cpu_s: float
    """User and system time of all its processes."""
    wall_s: float
    """Time from start to exit of the command."""
    cpu_s_by_kind: dict[str, float]
    """CPU time by `Process.kind`."""
    trace: tuple[Sample, ...]
    """All samples in order of time."""
    peak_bytes: int
    """Largest sum of the resident memory of all Ray workers and decoders."""
    peak_process_bytes: int
    """Largest resident memory of a single worker or decoder."""
    largest_process_bytes: int
    """Largest resident memory that any single process has had, also between samples."""
    processes: tuple[ProcessUsage, ...]
    """Also those that ran before the command, such as the idle workers of a cluster."""


def read_process(pid: int) -> Process | None:
    """Take a sample of a process. Return None if it does not exist."""
    try:
        fields = _read_stat(pid)
        command = Path(f"/proc/{pid}/cmdline").read_bytes().replace(b"\0", b" ").decode(errors="replace").strip()
    except OSError:
        return None
    return Process(
        pid=pid,
        parent=int(fields[1]),
        state=fields[0],
        cpu_s=(int(fields[11]) + int(fields[12])) / _TICKS_PER_S,
        resident_bytes=int(fields[21]) * _PAGE_BYTES,
        born_ticks=int(fields[19]),
        command=command,
    )


def descendants(root: int) -> list[Process]:
    """Return all children of ``root`` and their children, except zombies."""
    below: dict[int, list[int]] = {}
    for name in os.listdir("/proc"):
        if name.isdigit():
            with suppress(OSError):
                below.setdefault(int(_read_stat(int(name))[1]), []).append(int(name))
    processes, waiting = [], [root]
    while waiting:
        children = below.get(waiting.pop(), [])
        waiting += children
        processes += [
            process for process in map(read_process, children) if process is not None and process.state != "Z"
        ]
    return processes


def _read_stat(pid: int) -> list[str]:
    """Return the fields of /proc/PID/stat after the process name. The name may contain spaces and parentheses."""
    stat = Path(f"/proc/{pid}/stat").read_text()
    return stat[stat.rindex(")") + 2 :].split()


@contextmanager
def adopted_orphans() -> Iterator[None]:
    """During a ``with`` block, make processes that lose their parent children of this process."""
    libc = ctypes.CDLL(None, use_errno=True)
    libc.prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    try:
        yield
    finally:
        libc.prctl(PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)


def run_measured(
    command: Sequence[str],
    *,
    env: Mapping[str, str],
    cwd: str,
    log: Path,
    timeout_s: float = 1800.0,
    progress: Callable[[], float] = lambda: 0.0,
) -> Usage:
    """Run a command to its end and measure it. Every sample stores the value of ``progress()``."""
    before = {process.pid: process.cpu_s for process in descendants(os.getpid())}
    last_samples: dict[tuple[int, int], Process] = {}
    private_bytes: defaultdict[tuple[int, int], int] = defaultdict(int)
    trace: list[Sample] = []

    def add_sample() -> None:
        cpu_by_kind = _cpu_by_kind(last_samples.values(), before)
        trace.append(Sample(progress=progress(), cpu_s_by_kind=cpu_by_kind, time_s=time.monotonic() - started_s))

    peak = peak_process = largest = 0
    started_s = time.monotonic()
    with adopted_orphans(), log.open("ab") as output:
        child = subprocess.Popen(command, env=dict(env), cwd=cwd, stdout=output, stderr=output, start_new_session=True)
        while True:
            running = descendants(os.getpid())
            tree = [process for process in running if process.pid not in before]
            last_samples.update({(process.pid, process.born_ticks): process for process in running})
            resident = [p.resident_bytes for p in tree if p.kind in ("worker", "decoder")]
            peak, peak_process = max(peak, sum(resident)), max([peak_process, *resident])
            largest = max([largest, *(_status_bytes(process.pid, "VmHWM") for process in tree)])
            for process in running:
                key = process.pid, process.born_ticks
                private_bytes[key] = max(private_bytes[key], _status_bytes(process.pid, "RssAnon"))
            add_sample()
            if time.monotonic() - started_s > timeout_s:
                _kill(tree)
            time.sleep(SAMPLE_S)
            waited, status, usage = os.wait4(child.pid, os.WNOHANG)
            if waited:
                break
        child.returncode = os.waitstatus_to_exitcode(status)
        add_sample()
        wall_s = time.monotonic() - started_s
        _kill(orphans(before, grace_s=30.0))
    cpu_by_kind = _cpu_by_kind(last_samples.values(), before)
    # If all parents wait for their children, the sum of the kernel is exact. It does not contain Ray's workers.
    kernel_cpu_s = usage.ru_utime + usage.ru_stime
    return Usage(
        status=child.returncode,
        cpu_s=max(kernel_cpu_s, sum(cpu_by_kind.values())),
        wall_s=wall_s,
        cpu_s_by_kind=cpu_by_kind,
        trace=tuple(trace),
        peak_bytes=peak,
        peak_process_bytes=peak_process,
        largest_process_bytes=largest,
        processes=tuple(
            ProcessUsage(
                kind=process.kind,
                is_command=process.pid == child.pid,
                cpu_s=process.cpu_s - before.get(process.pid, 0.0),
                private_bytes=private_bytes[key],
            )
            for key, process in last_samples.items()
        ),
    )


def _status_bytes(pid: int, field: str) -> int:
    """Return a size in /proc/PID/status; 0 if the process has ended."""
    with suppress(OSError):
        for line in Path(f"/proc/{pid}/status").read_text().splitlines():
            if line.startswith(f"{field}:"):
                return int(line.split()[1]) * 1024
    return 0


def _cpu_by_kind(processes: Iterable[Process], before: Mapping[int, float]) -> dict[str, float]:
    """Return the CPU time by kind of process, without the time that was used before the command started."""
    spent_s: defaultdict[str, float] = defaultdict(float)
    for process in processes:
        spent_s[process.kind] += process.cpu_s - before.get(process.pid, 0.0)
    return dict(spent_s)


def orphans(before: Container[int], *, grace_s: float, except_kind: str | None = None) -> list[Process]:
    """Return processes without their original parent, and their children, that still run after ``grace_s``.

    Process ids in ``before`` and processes of the kind ``except_kind`` do not count.
    """
    deadline_s = time.monotonic() + grace_s
    while True:
        _collect_zombies(before)
        children = [process for process in descendants(os.getpid()) if process.parent == os.getpid()]
        adopted = [process for process in children if process.pid not in before]
        remaining = [*adopted, *(below for process in adopted for below in descendants(process.pid))]
        remaining = [process for process in remaining if process.kind != except_kind]
        if not remaining or time.monotonic() > deadline_s:
            return remaining
        time.sleep(SAMPLE_S)


def wait_until_gone(processes: Iterable[Process], *, timeout_s: float) -> list[Process]:
    """Wait until the processes have ended, and return those that still run after ``timeout_s``."""
    deadline_s = time.monotonic() + timeout_s
    remaining = list(processes)
    while remaining and time.monotonic() < deadline_s:
        _collect_zombies(())
        now = {process.pid: process.born_ticks for process in map(read_process, [p.pid for p in remaining]) if process}
        remaining = [process for process in remaining if now.get(process.pid) == process.born_ticks]
        time.sleep(SAMPLE_S)
    return remaining


def _kill(processes: Iterable[Process]) -> None:
    for process in processes:
        with suppress(ProcessLookupError):
            os.kill(process.pid, signal.SIGKILL)


def _collect_zombies(before: Container[int]) -> None:
    """Wait for ended children that this process adopted. Code that started a child waits for it itself."""
    for name in os.listdir("/proc"):
        if name.isdigit() and int(name) not in before:
            process = read_process(int(name))
            if process is not None and process.parent == os.getpid() and process.state == "Z":
                with suppress(ChildProcessError):
                    os.waitpid(process.pid, os.WNOHANG)
