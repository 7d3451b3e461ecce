"""Preprocesses good, unusual and broken files in one job (`python -m benchmarks.chaos` with --hostile).

The ledger must have one row for every file, with a reason for each failure, and the memory of workers is limited.

If strace is installed, a second run shows which files and sockets the job opens. Below the root of the videos, it may
only open files of the manifest; elsewhere, only files that Python and the shard need; and it may not open a model
socket. Some broken files refer to `neighbour.ts`, so this file exists but is not in the manifest of the second run.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import pyarrow.parquet as pq

from benchmarks.shared.job import ROOT, environment, make_manifest, preprocess_command, tail
from benchmarks.shared.processes import run_measured

BAIT = "broken/neighbour.ts"
"""Readable file to which some broken files refer. In the traced run, no process may open it."""

LARGEST_WORKER_BYTES = 3 * 2**30
"""Memory limit for each worker and decoder."""

TIMEOUT_S = 600.0


@dataclass(frozen=True, kw_only=True, slots=True)
class HostileResult:
    """Result of a job over a directory of files."""

    files: int
    """Number of files."""
    status: dict[str, int]
    """Number of ledger rows by status."""
    failed: dict[str, str]
    """Stage and reason of every failed file."""
    unexplained: tuple[str, ...]
    """Files that failed without a stage, reason or message, and files without exactly one ledger row."""
    wall_s: float
    """Elapsed time of the job."""
    peak_bytes: int
    """Largest sum of the resident memory of all workers and decoders."""
    peak_process_bytes: int
    """Largest resident memory of a single worker or decoder."""


def run_hostile(videos: Path, names: Sequence[str], folder: Path) -> HostileResult:
    """Preprocess all files in one job. Any number of them may fail."""
    manifest = make_manifest(names, videos=videos, out=folder / "hostile.parquet")
    out, log = folder / "hostile", folder / "hostile.log"
    command = preprocess_command(manifest, videos, out, "--max-error-rate", "1", clips_per_shard=16)
    used = run_measured(command, env=environment(), cwd=ROOT, log=log, timeout_s=TIMEOUT_S)
    if used.status:
        raise RuntimeError(f"the job failed or took more than {TIMEOUT_S:g} s: {tail(log)}")
    ledger = pq.read_table(out / "ledger.parquet").to_pylist()
    rows = Counter(row["uri"] for row in ledger)
    failed = [row for row in ledger if row["status"] == "failed"]
    unexplained = [row["uri"] for row in failed if not (row["stage"] and row["reason"] and row["message"])]
    return HostileResult(
        files=len(names),
        status=dict(Counter(row["status"] for row in ledger)),
        failed={row["uri"]: f"{row['stage']} {row['reason']}" for row in failed},
        unexplained=tuple([*unexplained, *(name for name in names if rows[name] != 1)]),
        wall_s=used.wall_s,
        peak_bytes=used.peak_bytes,
        peak_process_bytes=used.peak_process_bytes,
    )


def no_strace() -> str | None:
    """Return why strace cannot be used here, or None if it can."""
    if shutil.which("strace") is None:
        return "no strace on the PATH"
    result = subprocess.run(["strace", "-f", "-e", "trace=connect", "true"], capture_output=True, check=False)
    return None if result.returncode == 0 else "strace is not allowed to trace processes"


def trace_hostile(videos: Path, names: Sequence[str], folder: Path) -> list[str]:
    """Preprocess the files under strace and return the forbidden calls, if any."""
    manifest_names = [name for name in names if name != BAIT]
    manifest = make_manifest(manifest_names, videos=videos, out=folder / "traced.parquet")
    trace, out = folder / "trace.txt", folder / "traced"
    strace = ["strace", "-f", "-qq", "--seccomp-bpf", "-e", "trace=open,openat,openat2,connect,execve,socket"]
    program = [sys.executable, "-m", "benchmarks.speed.in_process", str(manifest), str(videos), str(out), "16"]
    # In the default temporary directory, the process would also look at directories of other processes.
    temporary = folder / "tmp"
    temporary.mkdir()
    subprocess.run(
        [*strace, "-o", str(trace), *program],
        env={**environment(), "TMPDIR": str(temporary)},
        cwd=ROOT,
        check=True,
        capture_output=True,
        timeout=TIMEOUT_S,
    )
    return offences(trace.read_text(errors="replace").splitlines(), videos=videos, names=manifest_names, out=folder)


def offences(lines: Sequence[str], *, videos: Path, names: Sequence[str], out: Path) -> list[str]:
    """Return the calls of a trace that open a file outside the manifest or a network socket.

    >>> trace = ['7 openat(AT_FDCWD, "/v/a.mp4", O_RDONLY) = 5', '7 openat(AT_FDCWD, "/v/b.ts", O_RDONLY) = 6']
    >>> offences(trace, videos=Path("/v"), names=["a.mp4"], out=Path("/out"))
    ['opened /v/b.ts']
    """
    root = os.path.realpath(videos)
    allowed = {os.path.realpath(videos / name) for name in names}
    harmless = tuple(os.path.realpath(p) for p in (sys.prefix, sys.base_prefix, ROOT, out, "/usr", "/lib", "/lib64"))
    system = ("/proc/", "/sys/", "/dev/null", "/dev/urandom", "/dev/shm", "/etc/ld.so", "/etc/localtime", "/lib")
    forbidden, started = [], False
    for line in lines:
        if re.search(r"\bsocket\(AF_INET6?,", line) or re.search(r"sa_family=AF_INET6?\b", line):
            forbidden.append(f"network: {line[:120]}")
        opened = re.search(r"\bopen(?:at2?)?\((?:[^\"]*, )?\"([^\"]+)\"", line)
        if opened is None or re.search(r"= -1 ", line):
            continue
        path = os.path.realpath(opened[1]) if opened[1].startswith("/") else opened[1]
        inside = path == root or path.startswith(root + "/")
        started = started or path in allowed
        if inside and path not in allowed and "O_DIRECTORY" not in line:
            forbidden.append(f"opened {path}")
        if started and not inside and path.startswith("/") and not path.startswith((*harmless, *system)):
            forbidden.append(f"opened {path}")
    return sorted(set(forbidden)) if started else ["the trace contains no media file, so nothing was checked"]


def hostile_report(videos: Path) -> bool:
    """Run all checks, print the results and return whether the job has passed."""
    names = sorted(str(path.relative_to(videos)) for path in videos.rglob("*") if path.is_file())
    names = [name for name in names if not name.endswith((".md", ".json", ".py"))]
    with tempfile.TemporaryDirectory(prefix="gblend-hostile-") as scratch:
        result = run_hostile(videos, names, Path(scratch))
        untraced = no_strace()
        forbidden = [] if untraced else trace_hostile(videos, names, Path(scratch))
    mib = 2**20
    print(f"{result.files} files in one job: {result.status}, {result.wall_s:.0f} s")
    print(f"reasons: {dict(Counter(result.failed.values()).most_common())}")
    print(f"files without an explanation: {list(result.unexplained) or 'none'}")
    print(f"peak memory of all workers and decoders: {result.peak_bytes / mib:.0f} MiB")
    print(f"peak memory of one of them: {result.peak_process_bytes / mib:.0f} MiB")
    print(f"limit for one of them: {LARGEST_WORKER_BYTES / mib:.0f} MiB")
    print(f"forbidden calls: {'not checked, ' + untraced if untraced else forbidden or 'none'}")
    return not forbidden and not result.unexplained and result.peak_process_bytes <= LARGEST_WORKER_BYTES
