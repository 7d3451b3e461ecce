"""The time that ``--dry-run`` projects, beside that of the real command.

    python -m benchmarks.dry_run [--clips 600] [--epochs 8] [--only online s3 compare growth] [--check]

The jobs train ``small-cpu`` on generated frames and log-mel. The real time is that of the whole command, with its
imports and its report, which the projection leaves out. ``growth`` times the dry run itself, at ten times the clips.
It needs idle cores.

On a Xeon, a dry run on 6,000 clips takes 1.11 times as long as one on 600. docs/benchmarks.md has the other figures.
"""

import argparse
import json
import shlex
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from benchmarks.shared.job import environment
from benchmarks.shared.object_store import object_store
from benchmarks.shared.table import table
from benchmarks.speed.blend_cost import write_clips
from tests.support.shards import write_done

MAX_ERROR = 0.3
MAX_GROWTH = 1.5
LATENCY_S = 0.05

JOBS = {
    "online": "train small-cpu --data bucket/data --out online --method online",
    "s3": "train small-cpu --data s3://bucket/data --out s3://bucket/run --workers 2 "
    "--cache-gib 0.002 --cache-dir cache",
    "compare": "compare small-cpu --data bucket/data --out comparison --methods offline --seeds 0 1",
}


def run(job: str, *, root: Path, variables: Mapping[str, str]) -> tuple[float, dict[str, Any]]:
    """Return the seconds that a job takes, and its result."""
    command = [sys.executable, "-m", "gblend", *shlex.split(job), "--modalities", "rgb", "logmel", "--json"]
    started_s = time.monotonic()
    ended = subprocess.run(command, cwd=root, env={**environment(), **variables}, capture_output=True, text=True)
    if ended.returncode:
        raise RuntimeError(f"`gblend {job}` failed: {ended.stderr.strip()[-500:]}")
    return time.monotonic() - started_s, json.loads(ended.stdout)


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--clips", type=int, default=600, help="number of training clips")
    parser.add_argument("--epochs", type=int, default=8)
    parser.add_argument("--only", nargs="+", choices=[*JOBS, "growth"], default=[*JOBS, "growth"])
    parser.add_argument("--check", action="store_true", help="exit with 1 outside the limits")
    args = parser.parse_args()
    rows = []
    is_within = True
    with tempfile.TemporaryDirectory() as folder, object_store(Path(folder)) as store:
        root = Path(folder)
        write_clips(root / "bucket/data", args.clips)
        write_done(root / "bucket/data")
        store.take_counts(latency_s=LATENCY_S)
        for name in args.only:
            job = f"{JOBS['online' if name == 'growth' else name]} --epochs {args.epochs}"
            if name == "growth":
                write_clips(root / "more", 10 * args.clips)
                small_s, _ = run(f"{job} --out small --dry-run", root=root, variables={})
                large_s, _ = run(f"{job} --data more --out large --dry-run", root=root, variables={})
                rows.append(["ten times the clips", large_s, "", "", large_s / small_s])
                is_within &= large_s / small_s <= MAX_GROWTH
            else:
                dry_s, estimate = run(f"{job} --dry-run", root=root, variables=store.environment)
                real_s, _ = run(job, root=root, variables=store.environment)
                rows.append([name, dry_s, estimate["seconds"], real_s, estimate["seconds"] / real_s])
                is_within &= abs(estimate["seconds"] / real_s - 1) <= MAX_ERROR
    print(table(["job", "dry run, s", "projected, s", "real, s", "ratio"], rows))
    return int(args.check and not is_within)


if __name__ == "__main__":
    sys.exit(main())
