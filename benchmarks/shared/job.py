"""Starts the preprocessing job from its command line and inspects the dataset directory that it writes."""

import os
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from gblend.ray_internals.access import new_token_environment
from gblend.storage.files import sha256_of
from gblend.storage.job_log import LOG_FILE
from gblend.workers.session import NO_USAGE_STATS

ROOT = str(Path(__file__).resolve().parents[2])
"""Root of the checkout. Jobs run here, so benchmarks measure this code from any working directory."""

TOKEN = new_token_environment()
"""Environment variables that the clusters which this process starts share with their jobs."""


def environment(address: str | None = None, *, root: str = ROOT) -> dict[str, str]:
    """Return environment variables for a job on the Ray cluster at ``address``; without one, the job starts its own.

    Every process of the job computes on one thread.
    """
    variables = {name: value for name, value in os.environ.items() if not name.startswith(("RAY_ADDRESS", "RAY_AUTH"))}
    variables["OMP_NUM_THREADS"] = "1"
    variables["PYTHONPATH"] = os.pathsep.join(filter(None, [root, os.environ.get("PYTHONPATH")]))
    return variables if address is None else {**variables, **TOKEN, **NO_USAGE_STATS, "RAY_ADDRESS": address}


def extract_release(release: str, commit: str, folder: Path) -> str:
    """Take the source of a release from the history of this clone, and return the root of that checkout."""
    folder.mkdir()
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        sys.exit(f"this clone lacks release {release} (commit {commit}); run `git fetch --unshallow`")
    subprocess.run(["tar", "-x", "-C", str(folder)], input=archive.stdout, check=True)
    return str(folder)


def make_manifest(names: Sequence[str], *, videos: Path, out: Path) -> Path:
    """Write a manifest with one clip and group per file, all in the train split, and return its path ``out``."""
    annotations = out.with_suffix(".csv")
    rows = [f'"{name}",train,{"ab"[i % 2]},{i}\n' for i, name in enumerate(names)]
    annotations.write_text("path,split,label,group\n" + "".join(rows), encoding="utf-8")
    command = [sys.executable, "-m", "gblend.jobs.manifest", "csv", "--annotations", str(annotations)]
    done = subprocess.run(
        [*command, "--videos", str(videos), "--out", str(out)],
        env=environment(),
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )
    if done.returncode:
        raise RuntimeError(f"gblend.jobs.manifest failed: {done.stderr.strip()[-500:]}")
    return out


def preprocess_command(
    manifest: Path, videos: Path, out: Path, *options: str, clips_per_shard: int | None
) -> list[str]:
    """Return the command line of the preprocessing job.

    ``options`` are further options. Without ``clips_per_shard``, the job chooses the sizes.
    """
    command = [sys.executable, "-m", "gblend.jobs.preprocess", "--manifest", str(manifest), "--videos", str(videos)]
    size = [] if clips_per_shard is None else ["--clips-per-shard", str(clips_per_shard)]
    return [*command, "--out", str(out), *size, *options]


def checksums(out: Path) -> dict[str, str]:
    """Return the SHA-256 of every file of a dataset directory by relative path, except for the log."""
    return {
        str(path.relative_to(out)): sha256_of(str(path))
        for path in sorted(out.rglob("*"))
        if path.is_file() and path.name != LOG_FILE
    }


def bytes_below(folder: Path) -> int:
    """Return the size of all files in a directory and its subdirectories. Files may disappear meanwhile."""
    total = 0
    for directory, _, names in os.walk(folder):
        for name in names:
            with suppress(FileNotFoundError):
                total += os.stat(os.path.join(directory, name)).st_size
    return total


def finished_files(out: Path, *, since: Mapping[str, tuple[int, int]] | None = None) -> dict[str, tuple[int, int]]:
    """Return (inode, modification time in ns) of every file in finished shards, by relative path.

    With ``since``, an earlier result, only shards that were finished after it count.
    """

    def identify(path: Path) -> tuple[str, tuple[int, int]]:
        status = path.stat()
        return str(path.relative_to(out)), (status.st_ino, status.st_mtime_ns)

    files: dict[str, tuple[int, int]] = {}
    for done in out.glob("*/*/done.json"):
        if identify(done) not in (since or {}).items():
            files.update(identify(path) for path in done.parent.iterdir() if not path.name.startswith("."))
    return files


def tail(log: Path) -> str:
    """Return the last line of a log, which usually has the reason of a failure."""
    lines = log.read_text(errors="replace").strip().splitlines() if log.exists() else []
    return lines[-1] if lines else "no output"
