"""Do faults of an object store change a result?

    python -m benchmarks.store_faults [--check]

`preprocess`, `train`, `tune` and `predict` run twice on S3, through a proxy on loopback. The second time, a tenth of
the requests fail, and every job meets an outage of a minute and a change of the keys. Shards, weights and predictions
must be those of the first time, and no clip may fail. No job is started again.

On 32 clips, 324 of 565 requests failed in `preprocess`, 779 of 1,277 in `train`, 316 of 1,262 in `tune`, and 166 of 297
in `predict`.
"""

import argparse
import random
import shutil
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass, field
from pathlib import Path

import pyarrow.parquet as pq

import gblend
from benchmarks.shared.fault_proxy import Fault, Request, fault_proxy, issue_key
from benchmarks.shared.job import ROOT, checksums, environment
from benchmarks.shared.media import write_clip
from benchmarks.shared.object_store import object_store
from benchmarks.shared.table import table

CLIPS, FAILING_FRACTION, OUTAGE_S = 32, 0.1, 60.0
FAULTS: tuple[Fault, ...] = ((503, "SlowDown"), (500, "InternalError"), "drop", "cut")

TRAINING = "small-cpu --data s3://work/preprocess --epochs 2 --cache-dir {cache}"
JOBS = {
    "preprocess": "--manifest s3://work/clips.parquet --videos s3://work/videos --out s3://work/preprocess "
    "--modalities rgb logmel --rgb.short-side-px 36",
    "train": f"{TRAINING} --out s3://work/train --method equal --cache-gib 0.0003",  # It reads byte ranges.
    "tune": f"{TRAINING} --out s3://work/tune --space weights --num-samples 2 --scheduler none --max-concurrent 1 "
    "--final-seeds 1",
    "predict": "--run s3://work/train s3://work/videos/ --out s3://work/predict.parquet",
}


@dataclass(kw_only=True, slots=True)
class Disturbance:
    """The rule of the proxy during one job."""

    keys: Path
    usual_requests: int
    """Those of the undisturbed job, which place the outage and the new keys. 0: requests are only counted."""
    requests: int = 0
    faults: int = 0
    key: str = "FIRST"
    outage_ends_s: float = 0.0
    chance: random.Random = field(default_factory=lambda: random.Random(0))

    def __call__(self, request: Request) -> Fault | None:
        """Return the fault for a request."""
        fault = self._choose(request) if self.usual_requests else None
        self.requests += 1
        self.faults += fault is not None
        return fault

    def _choose(self, request: Request) -> Fault | None:
        progress = (self.requests - self.faults) / self.usual_requests
        if progress > 0.4 and not self.outage_ends_s:
            self.outage_ends_s = time.monotonic() + OUTAGE_S
        if progress > 0.7 and self.key == "FIRST":
            self.key = "SECOND"
            issue_key(self.keys, self.key)
        if time.monotonic() < self.outage_ends_s:
            return "drop"
        if request.key != self.key:
            return 400, "ExpiredToken"
        return self.chance.choice(FAULTS) if self.chance.random() < FAILING_FRACTION else None


@dataclass(frozen=True, kw_only=True, slots=True)
class Outcome:
    """What a job has met and written."""

    rule: Disturbance
    wall_s: float
    results: dict[str, object]
    """Checksums of shards or weights by file, or predictions by video."""
    failed_clips: int


def run_jobs(folder: Path, undisturbed: dict[str, Outcome]) -> dict[str, Outcome]:
    """Run the jobs on the bucket ``work`` of a folder: with faults, if they have run ``undisturbed``."""
    outcomes, keys = {}, folder / "credentials"
    with object_store(folder) as store, fault_proxy(store.endpoint) as proxy:
        variables = {name: value for name, value in environment().items() if not name.startswith("AWS_")}
        variables |= {name: value for name, value in store.environment.items() if "KEY" not in name}
        variables |= {"AWS_ENDPOINT_URL": proxy.endpoint, "AWS_SHARED_CREDENTIALS_FILE": str(keys)}
        for job, flags in JOBS.items():
            rule = Disturbance(keys=keys, usual_requests=undisturbed[job].rule.requests if undisturbed else 0)
            issue_key(keys, rule.key)
            proxy.rule, began_s = rule, time.monotonic()
            print(f"{job}, {'with' if undisturbed else 'without'} faults", file=sys.stderr, flush=True)
            words = [word.format(cache=folder / "cache") for word in flags.split()]
            command = [sys.executable, "-m", "gblend", job, *words, "--quiet"]
            subprocess.run(command, env=variables, cwd=ROOT, stdout=subprocess.DEVNULL, check=True)
            outcomes[job] = read_outcome(folder / "work" / job, rule, wall_s=time.monotonic() - began_s)
    return outcomes


def read_outcome(out: Path, rule: Disturbance, *, wall_s: float) -> Outcome:
    results: dict[str, object]
    if out.name == "predict":
        rows = pq.read_table(out.with_suffix(".parquet")).to_pylist()
        results, good = {row["file"]: row for row in rows}, sum(row["error"] is None for row in rows)
    else:
        results = {name: each for name, each in checksums(out).items() if name.endswith((".arrow", "checkpoint.pt"))}
        good = pq.read_table(out.parent / "preprocess/ledger.parquet")["status"].to_pylist().count("ok")
    return Outcome(rule=rule, wall_s=wall_s, results=results, failed_clips=CLIPS - good)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--check", action="store_true", help="exit with 1 if a result differs or a clip fails")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        first, second = Path(directory, "first"), Path(directory, "second")
        for number in range(CLIPS):
            split = "train" if number < 24 else "val" if number < 28 else "test"
            path = first / "work/videos" / split / "ab"[number % 2] / f"{number}.mp4"
            path.parent.mkdir(parents=True, exist_ok=True)
            write_clip(path, seed=number, seconds=1.2, height=96, width=96, fps=5)
        gblend.Manifest.from_folder(first / "work/videos", out=first / "work/clips.parquet")
        shutil.copytree(first, second)
        undisturbed = run_jobs(first, {})
        disturbed = run_jobs(second, undisturbed)
    rows, is_good = [], True
    for job, now in disturbed.items():
        before = undisturbed[job]
        same = f"{sum(now.results.get(name) == each for name, each in before.results.items())} of {len(before.results)}"
        rows.append([job, now.rule.requests, now.rule.faults, before.wall_s, now.wall_s, same, now.failed_clips])
        has_met_all = now.rule.key == "SECOND"
        is_good &= has_met_all and bool(now.results) and now.results == before.results and not now.failed_clips
    print(table(["job", "requests", "failed", "undisturbed, s", "disturbed, s", "same results", "failed clips"], rows))
    return int(arguments.check and not is_good)


if __name__ == "__main__":
    sys.exit(main())
