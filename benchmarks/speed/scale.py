"""Rehearses the jobs at the size of Kinetics, AudioSet and EPIC-KITCHENS, and at a tenth of it.

    python -m benchmarks.scale [--only kinetics-videos audioset] [--fraction 0.1] [--check]

The first table has the shapes with millions of videos; `benchmarks.speed.scale_videos` has their method. The rest of
this text is about the second.

The content is trivial (`benchmarks.speed.scale_datasets`), so what grows with the number of clips stands out. Sources
and datasets lie in an S3 server on loopback, which adds latency and counts requests and bytes. `train` is one epoch of
``online`` with its probes. Memory is the peak of the largest process. The time in metrics is sampled by py-spy, which
comes with Ray: it is that in `gblend.scoring`, which also combines the heads and fits the stack.

Scoring takes 8 % of `train` for AudioSet, and may take 20 %.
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
from benchmarks.speed.scale_videos import VIDEO_SHAPES, VideoCost, rehearse_videos
from gblend.process.durations import LINE_EVERY_S

MAX_GROWTH = 12.0
"""Budget for time and memory at ten times the clips, as a multiple."""

MAX_TRAIN_GIB = 4.0
MAX_METRICS_FRACTION = 0.2

MAX_SILENCE_S = 2 * LINE_EVERY_S
"""A step that takes longer than the time between two lines of progress must log its own."""

Rows = list[list[object]]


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


def missed_video_budgets(name: str, job: str, small: VideoCost, large: VideoCost) -> list[str]:
    """Name the budgets that a job on videos misses."""
    budgets = {"silent for too long": large.silence_s <= MAX_SILENCE_S}
    for role, before, now in (("driver", small.driver, large.driver), ("worker", small.worker, large.worker)):
        if before is not None and now is not None:
            budgets[f"time of the {role} grows too fast"] = now.cpu_s <= MAX_GROWTH * max(before.cpu_s, 1.0)
            budgets[f"memory of the {role} grows too fast"] = now.private_bytes <= MAX_GROWTH * before.private_bytes
            budgets[f"the {role} takes too much memory"] = job != "train" or now.private_bytes <= MAX_TRAIN_GIB * 2**30
    return [f"{name} {job}: {problem}" for problem, holds in budgets.items() if not holds]


def video_rows(name: str, work: Path, *, fraction: float | None) -> tuple[Rows, list[str]]:
    """Rehearse a shape of videos at both sizes. Return its rows, and the budgets that it misses."""
    shape = VIDEO_SHAPES[name]
    clips = round(shape.clips * (fraction or 1.0))
    small, large = (rehearse_videos(shape, size, work / f"{name}-{size}") for size in (clips // 10, clips))
    rows, missed = Rows(), []
    for job in large:
        for size, cost in ((clips // 10, small[job]), (clips, large[job])):
            of_driver = (cost.driver.cpu_s, cost.driver.private_bytes / 2**30)
            of_worker = ("-", "-") if cost.worker is None else (cost.worker.cpu_s, cost.worker.private_bytes / 2**30)
            rows.append([name, job, size, *of_driver, *of_worker, cost.silence_s])
        missed += missed_video_budgets(name, job, small[job], large[job])
    return rows, missed


def store_rows(name: str, work: Path, *, fraction: float | None, latency_s: float) -> tuple[Rows, list[str]]:
    """Rehearse a shape in the store at both sizes. Return its rows, and the budgets that it misses."""
    shape = SHAPES[name]
    clips = round(shape.clips * (fraction or shape.fraction))
    with object_store(work) as store:
        small, large = (
            rehearse(shape, size, work / f"{name}-{size}", store, latency_s=latency_s) for size in (clips // 10, clips)
        )
    rows, missed = Rows(), []
    for job, cost in large.items():
        growth = (cost.cpu_s / small[job].cpu_s, cost.memory_gib / small[job].memory_gib)
        measured = (cost.cpu_s, growth[0], cost.memory_gib, growth[1], cost.requests, cost.read_mb)
        rows.append([name, clips, job, *measured, "-" if cost.metrics_fraction is None else cost.metrics_fraction])
        missed += missed_budgets(name, job, small[job], cost)
    return rows, missed


def main() -> int:
    names = [*VIDEO_SHAPES, *SHAPES]
    parser = argparse.ArgumentParser(prog="python -m benchmarks.scale", description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--only", nargs="+", choices=names, default=names, help="datasets to rehearse")
    parser.add_argument("--fraction", type=float, help="larger size over the real one (default: 1; for epic 0.1)")
    parser.add_argument("--latency-ms", type=float, default=10.0, help="latency of the store")
    parser.add_argument("--work", type=Path, help="new directory that keeps the files and logs")
    parser.add_argument("--check", action="store_true", help="exit with 1 if a budget is missed")
    options = parser.parse_args()
    of_videos, of_store, missed = Rows(), Rows(), []
    with tempfile.TemporaryDirectory(prefix="gblend-scale-") as temporary:
        work = (options.work or Path(temporary)).resolve()
        work.mkdir(exist_ok=options.work is None)
        for name in options.only:
            if name in VIDEO_SHAPES:
                rows, problems = video_rows(name, work, fraction=options.fraction)
                of_videos += rows
            else:
                rows, problems = store_rows(name, work, fraction=options.fraction, latency_s=options.latency_ms / 1000)
                of_store += rows
            missed += problems
    if of_videos:
        titles = ["driver: CPU s", "GiB", "worker: CPU s", "GiB", "longest silence, s"]
        print(table(["dataset", "job", "clips", *titles], of_videos), end="\n\n")
    if of_store:
        titles = ["CPU s", "over a tenth", "GiB", "over a tenth", "requests", "MB read", "in metrics"]
        print(table(["dataset", "clips", "job", *titles], of_store))
    print(*missed, sep="\n")
    return int(options.check and bool(missed))


if __name__ == "__main__":
    sys.exit(main())
