"""Compares the time of a comparison of many equal runs with that of plain processes that train the same runs.

    python -m benchmarks.side_by_side [--runs 10] [--epochs 4] [--repeats 1] [--check]       (about four minutes)

There are ``--runs`` runs for every core. `gblend compare` trains them side by side, and is timed from its start to its
report. The plain program starts one Python process for each core, and each trains its share of the runs in a loop. Both
programs must write the same files. They take turns, and the ratio of their times is printed.

On a Xeon, with 10 runs for each core, `gblend compare` takes 1.11 times as long as the plain program.
"""

import argparse
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from benchmarks.shared.job import ROOT, environment
from benchmarks.shared.table import table
from benchmarks.speed.blend_cost import write_clips
from gblend.process.machine_limits import count_cores

MAX_RATIO = 1.15
"""Limit for the time of `gblend compare`, relative to plain processes."""

METHOD = "equal"

PLAIN = """
import sys
from dataclasses import replace
import torch
from gblend.methods import RunSpec
from gblend.data.run_data import load_run_data
from gblend.recipes import small_cpu
from gblend.runs.runner import Runner
data, out, epochs, method, *seeds = sys.argv[1:]
torch.set_num_threads(1)
config = replace(small_cpu(), epochs=int(epochs))
runner = Runner(data=load_run_data(data, config), config=config, data_path=data)
for seed in map(int, seeds):
    run = RunSpec(method=method, seed=seed)
    runner.run(run, f"{out}/runs/{run.name}")
"""
"""The plain program."""


def time_comparison(data: str, out: Path, *, seeds: Sequence[int], epochs: int) -> float:
    """Return the seconds that `gblend compare` takes."""
    command = [sys.executable, "-m", "gblend.jobs.compare", "small-cpu", "--data", data, "--out", str(out)]
    settings = ["--methods", METHOD, "--epochs", str(epochs), "--seeds", *map(str, seeds)]
    return time_processes([[*command, *settings]])


def time_plain_processes(data: str, out: Path, *, seeds: Sequence[int], epochs: int, cores: int) -> float:
    """Return the seconds that plain processes take, one for each core."""
    shares = [list(map(str, seeds[core::cores])) for core in range(cores)]
    return time_processes(
        [[sys.executable, "-c", PLAIN, data, str(out), str(epochs), METHOD, *share] for share in shares]
    )


def time_processes(commands: Sequence[Sequence[str]]) -> float:
    """Run commands at the same time and return how many seconds they take."""
    started_s = time.monotonic()
    processes = [
        subprocess.Popen(command, env=environment(), cwd=ROOT, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
        for command in commands
    ]
    for process in processes:
        _, errors = process.communicate()
        if process.returncode:
            raise RuntimeError(f"a program failed: {errors.decode().strip()[-500:]}")
    return time.monotonic() - started_s


def require_equal(ours: Path, plain: Path) -> None:
    """Raise ``RuntimeError`` if the programs have not trained the same runs."""
    files = sorted(plain.glob("runs/*/history.jsonl"))
    different = [file for file in files if file.read_bytes() != (ours / file.relative_to(plain)).read_bytes()]
    if different or not files:
        raise RuntimeError(f"{len(different)} of {len(files)} runs differ between the programs")


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--runs", type=int, default=10, help="number of runs for each core")
    parser.add_argument("--epochs", type=int, default=4)
    parser.add_argument("--clips", type=int, default=240, help="number of training clips")
    parser.add_argument("--repeats", type=int, default=1)
    parser.add_argument("--check", action="store_true", help=f"exit with 1 if the ratio is above {MAX_RATIO}")
    args = parser.parse_args()
    cores = count_cores()
    seeds = range(args.runs * cores)
    times_s: list[tuple[float, float]] = []
    with tempfile.TemporaryDirectory() as folder:
        data = write_clips(Path(folder), args.clips)
        for repeat in range(args.repeats):
            ours, plain = Path(folder, f"ours-{repeat}"), Path(folder, f"plain-{repeat}")
            times_s.append(
                (
                    time_comparison(data, ours, seeds=seeds, epochs=args.epochs),
                    time_plain_processes(data, plain, seeds=seeds, epochs=args.epochs, cores=cores),
                )
            )
            require_equal(ours, plain)
    ratio = statistics.median(ours_s / plain_s for ours_s, plain_s in times_s)
    print(
        table(
            ["gblend compare, s", f"{cores} plain processes, s", "ratio"],
            [[*pair, pair[0] / pair[1]] for pair in times_s],
        )
    )
    print(f"{len(seeds)} runs on {cores} cores take {ratio:.2f} times the time of plain processes (limit {MAX_RATIO})")
    return int(args.check and ratio > MAX_RATIO)


if __name__ == "__main__":
    sys.exit(main())
