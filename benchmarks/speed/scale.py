"""Rehearses the jobs at the size of Kinetics, AudioSet and EPIC-KITCHENS, and at a tenth of it.

    python -m benchmarks.scale [--only audioset] [--fraction 0.1] [--check]

The content is trivial (`benchmarks.speed.scale_datasets`), so what grows with the number of clips stands out. Sources
and datasets lie in an S3 server on loopback, which adds latency and counts requests and bytes. `train` is one epoch of
``online`` with its probes. Memory is the peak of the largest process. The time in metrics is sampled by py-spy, which
comes with Ray: it is that in `gblend.scoring`, which also combines the heads and fits the stack.

Scoring takes 11 % of `train` for AudioSet, and may take 20 %.
"""

import argparse
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

from benchmarks.shared.job import ROOT, environment
from benchmarks.shared.object_store import ObjectStore, object_store
from benchmarks.shared.processes import run_measured
from benchmarks.shared.table import table
from benchmarks.speed.scale_datasets import SHAPES, Shape

MAX_GROWTH = 12.0
"""Budget for time and memory at ten times the clips, as a multiple."""

MAX_TRAIN_GIB = 4.0
MAX_METRICS_FRACTION = 0.2


@dataclass(frozen=True, kw_only=True, slots=True)
class Cost:
    """What a job has taken."""

    cpu_s: float
    memory_gib: float
    requests: int
    read_mb: float
    metrics_fraction: float | None


def rehearse(shape: Shape, clips: int, folder: Path, store: ObjectStore, *, latency_s: float) -> dict[str, Cost]:
    """Run all jobs. ``folder`` is a bucket of the store."""
    folder.mkdir()
    root, bucket = shape.write(folder, clips), f"s3://{folder.name}"
    data, manifest, run = f"{bucket}/data", f"{bucket}/manifest.parquet", f"{folder}/run"
    lines = {
        "manifest": f"csv --annotations {folder}/clips.parquet --videos {bucket}/{root} --out {manifest}",
        "preprocess": f"--manifest {manifest} --videos {bucket}/{root} --out {data} {shape.preprocess}",
        "inspect": data,
        "train": f"{shape.train} --data {data} --out {run} --method online --epochs 1 --blend.refit-epochs 1",
        "evaluate": f"--run {run} --data {data} --split test --clips 1",
        "report": f"{run} --out {folder}/report.html",
    }
    (folder / "tmp").mkdir()
    variables = {**environment(), **store.environment, "TMPDIR": str(folder / "tmp")}
    costs = {}
    for job, line in lines.items():
        command, log = [sys.executable, "-m", f"gblend.jobs.{job}", *line.split()], folder / f"{job}.log"
        profile = folder / "train.profile" if job == "train" else None
        if profile is not None:
            spy = [str(Path(sys.executable).with_name("py-spy")), "record", "--subprocesses", "--nonblocking"]
            command = [*spy, "--rate=10", "--format=raw", "--full-filenames", f"--output={profile}", "--", *command]
        store.take_counts(latency_s=latency_s)
        usage = run_measured(command, env=variables, cwd=ROOT, log=log, timeout_s=3600.0)
        # The status of py-spy is not that of the job.
        if not Path(run, "report.html").exists() if profile else usage.status:
            raise RuntimeError(f"{job} of {clips} clips failed: {log.read_text()[-1000:]}")
        counts = store.take_counts()
        costs[job] = Cost(
            cpu_s=usage.cpu_s,
            memory_gib=usage.largest_process_bytes / 2**30,
            requests=counts["requests"],
            read_mb=counts["bytes"] / 1e6,
            metrics_fraction=None if profile is None else metrics_fraction(profile.read_text()),
        )
        print(f"{folder.name} {job}: {costs[job]}", file=sys.stderr, flush=True)
    return costs


def metrics_fraction(profile: str) -> float:
    r"""Return the fraction of py-spy's samples that lie in `gblend.scoring`.

    >>> metrics_fraction("a (gblend/runs/x.py);b (gblend/scoring/y.py) 1\na (gblend/runs/x.py) 3")
    0.25
    """
    stacks = [line.rpartition(" ") for line in profile.splitlines()]
    in_scoring = sum(int(count) for stack, _, count in stacks if "gblend/scoring/" in stack)
    return in_scoring / sum(int(count) for *_, count in stacks)


def missed_budgets(name: str, job: str, small: Cost, large: Cost) -> list[str]:
    """Name the budgets that a job misses."""
    budgets = {
        "time grows too fast": large.cpu_s <= MAX_GROWTH * small.cpu_s,
        "memory grows too fast": large.memory_gib <= MAX_GROWTH * small.memory_gib,
        "too much memory": job != "train" or large.memory_gib <= MAX_TRAIN_GIB,
        "metrics take too long": name != "audioset" or (large.metrics_fraction or 0.0) <= MAX_METRICS_FRACTION,
    }
    return [f"{name} {job}: {problem}" for problem, holds in budgets.items() if not holds]


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.scale", description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--only", nargs="+", choices=list(SHAPES), default=list(SHAPES), help="datasets to rehearse")
    parser.add_argument("--fraction", type=float, help="larger size over the real one (default: 1; for epic 0.1)")
    parser.add_argument("--latency-ms", type=float, default=10.0, help="latency of the store")
    parser.add_argument("--work", type=Path, help="new directory that keeps the files and logs")
    parser.add_argument("--check", action="store_true", help="exit with 1 if a budget is missed")
    options = parser.parse_args()
    rows, missed = [], []
    with tempfile.TemporaryDirectory(prefix="gblend-scale-") as temporary:
        work = (options.work or Path(temporary)).resolve()
        work.mkdir(exist_ok=options.work is None)
        with object_store(work) as store:
            for name in options.only:
                shape = SHAPES[name]
                clips = round(shape.clips * (options.fraction or shape.fraction))
                small, large = (
                    rehearse(shape, size, work / f"{name}-{size}", store, latency_s=options.latency_ms / 1000)
                    for size in (clips // 10, clips)
                )
                for job, cost in large.items():
                    growth = (cost.cpu_s / small[job].cpu_s, cost.memory_gib / small[job].memory_gib)
                    fraction = "-" if cost.metrics_fraction is None else cost.metrics_fraction
                    measured = (cost.cpu_s, growth[0], cost.memory_gib, growth[1], cost.requests, cost.read_mb)
                    rows.append([name, clips, job, *measured, fraction])
                    missed += missed_budgets(name, job, small[job], cost)
    titles = ["CPU s", "over a tenth", "GiB", "over a tenth", "requests", "MB read", "in metrics"]
    print(table(["dataset", "clips", "job", *titles], rows), *missed, sep="\n")
    return int(options.check and bool(missed))


if __name__ == "__main__":
    sys.exit(main())
