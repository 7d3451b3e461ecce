"""Measures the clips per CPU second of the preprocessing job, relative to a plain loop for the same features.

    python -m benchmarks.preprocess [--clips 96] [--repeats 3] [--check]        (about five minutes on two idle cores)

The script first makes the videos: 10 s, 340 x 256, 30 frames/s, H.264 and AAC, with texture and movement. CPU time is
the user and system time of all processes: driver, Ray, workers and decoders.

The result is the cost of a clip in the second half of the run, measured by the bytes written. Starting Ray, Python and
torch costs the same for a hundred clips as for two million, and would be most of the CPU time of this short job. The
table has it in a separate column, beside the CPU time of the whole run.

The speed of a core depends on the other programs on the machine. So the job and the plain loop run in turns, each run
of the job is compared with the loops before and after it, and the median of these ratios counts.

Single runs vary greatly, so the figures in docs/benchmarks.md are medians of three runs.

Other tools (``--only speed``) write no shards or ledger, and make no checks. On an AMD EPYC, ffmpeg with flow
and log-mel in Python takes 1.4 times gblend's CPU time. With neither flow nor audio, ``ray.data.read_videos`` takes 1.2
times the CPU time of gblend's whole job with ``--flow.preset fast``, and TorchCodec 0.5 times.
"""

import argparse
import os
import statistics
import sys
import tempfile
from pathlib import Path

from benchmarks.shared.job import checksums, tail
from benchmarks.shared.nodes import simulated_nodes
from benchmarks.shared.table import table
from benchmarks.speed.checkouts import Way, compare_ways
from benchmarks.speed.cost import cost_report
from benchmarks.speed.preprocess_runs import (
    SECONDS,
    Bench,
    ComparisonResult,
    prepare,
    run_in_turns,
    run_job,
    run_other_tool,
)
from benchmarks.speed.preprocess_stages import stage_rows
from benchmarks.speed.rivals import OTHER_TOOLS

MIN_RATIO = 0.90
"""Lower limit for the clips per CPU second, relative to the plain loop."""


def speed_rows(bench: Bench, comparison: ComparisonResult) -> list[list[object]]:
    """Return the rows of the table of speeds: job, plain loop and other tools."""
    job, loop, loop_s = comparison.job, comparison.loop, comparison.loop_s(comparison.middle)
    does = "rgb, flow and log-mel to checked shards with a ledger"
    usage = job.usage
    rows: list[list[object]] = [
        ["job", 1 / job.steady_s, loop_s / job.steady_s, job.start_s, job.clips, usage.cpu_s, usage.wall_s, does]
    ]
    does = "rgb, flow and log-mel appended to a file"
    rows.append(["plain loop", 1 / loop_s, 1.0, loop.start_s, loop.clips, loop.usage.cpu_s, loop.usage.wall_s, does])
    for name, tool in OTHER_TOOLS.items():
        reason = tool.missing()
        small = large = None
        if reason is None:
            small, large = run_other_tool(bench, name, 4), run_other_tool(bench, name, 2)
            reason = f"failed: {tail(bench.folder / 'tool.log')[:120]}"
        if small is None or large is None:
            rows.append([name, "-", "-", "-", "-", "-", "-", f"not measured: {reason}"])
            continue
        # Some tools write everything at the end, so bytes do not show their progress. The cost per clip comes from the
        # difference between two runs.
        clip_s = (large.usage.cpu_s - small.usage.cpu_s) / (large.clips - small.clips)
        start_s = large.usage.cpu_s - large.clips * clip_s
        usage = large.usage
        rows.append([name, 1 / clip_s, loop_s / clip_s, start_s, large.clips, usage.cpu_s, usage.wall_s, tool.does])
    return rows


def node_rows(bench: Bench) -> tuple[list[list[object]], bool]:
    """Run the job on 1, 2 and 4 simulated nodes. Return the rows of the table and whether all outputs are identical."""
    rows: list[list[object]] = []
    digests = []
    first_s = 0.0
    for count in (1, 2, 4):
        with simulated_nodes(count) as nodes:
            usage = run_job(bench, 2, address=nodes.address).usage
        digests.append(checksums(bench.folder / "job"))
        first_s = first_s or usage.cpu_s
        same = "yes" if digests[-1] == digests[0] else "no"
        rows.append([count, usage.wall_s, usage.cpu_s, usage.cpu_s / first_s, same])
    return rows, all(digest == digests[0] for digest in digests)


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.preprocess", description=(__doc__ or "").partition("\n")[0]
    )
    parser.add_argument("--clips", type=int, default=96, help="number of videos")
    parser.add_argument("--repeats", type=int, default=3, help="number of runs of the job")
    parser.add_argument("--only", choices=["speed", "nodes"], nargs="+", default=["speed", "nodes"])
    parser.add_argument("--beside", metavar="CHECKOUT", help="compare with the code of another checkout instead")
    parser.add_argument("--engines", action="store_true", help="compare threads with Ray Data on two nodes instead")
    parser.add_argument("--cost", action="store_true", help="also print what 1,000 clips and whole datasets cost")
    parser.add_argument(
        "--check", action="store_true", help=f"exit with 1 if the ratio is below {MIN_RATIO} or outputs differ"
    )
    args = parser.parse_args()
    if args.clips < 16 or args.repeats < 1:
        parser.error("--clips must be at least 16 and --repeats at least 1")
    with tempfile.TemporaryDirectory(prefix="gblend-bench-") as folder:
        bench = prepare(Path(folder), args.clips)
        if args.engines or args.beside is not None:
            ways = [Way(name="threads"), Way(name="Ray Data", nodes=2)] if args.engines else [Way(name="this checkout")]
            if args.beside is not None:
                root = os.path.abspath(args.beside)
                ways.append(Way(name=args.beside, root=root, nodes=2 if args.engines else 0))
            print(compare_ways(bench, ways, repeats=args.repeats))
            return 0
        passed = report(bench, args)
    return 0 if passed or not args.check else 1


def report(bench: Bench, args: argparse.Namespace) -> bool:
    """Measure, print the tables and return whether the job passes all checks."""
    same = True
    if "nodes" in args.only:
        rows, same = node_rows(bench)
        print(f"\n{bench.clips // 2} clips on simulated nodes of one CPU each; the machine has {bench.processes}\n")
        print(table(["nodes", "wall s", "CPU s", "over 1 node", "same bytes"], rows))
    if "speed" not in args.only and not args.cost:
        return same
    comparison = run_in_turns(bench, args.repeats)
    print("\nCPU ms per clip by stage, without the start\n")
    print(table(["stage", "plain loop", "share", "job", "share"], stage_rows(bench, comparison)))
    ratio = statistics.median(comparison.ratios)
    if args.cost:
        print(cost_report(bench, comparison.job, speed_ratio=ratio))
    if "speed" in args.only:
        print(f"\nclips of {SECONDS:g} s on {bench.processes} cores; only the whole CPU s contain the start\n")
        headers = ["what", "clips/CPU-s", "of loop", "start CPU s", "clips", "whole CPU s", "wall s", "does"]
        print(table(headers, speed_rows(bench, comparison)))
    print(f"\nratio of each run of the job: {', '.join(f'{ratio:.3f}' for ratio in comparison.ratios)}")
    verdict = "ok" if ratio >= MIN_RATIO else "too slow"
    print(f"\nclips per CPU second over the plain loop, median: {ratio:.2f}, limit {MIN_RATIO:.2f}: {verdict}")
    return same and ratio >= MIN_RATIO


if __name__ == "__main__":
    sys.exit(main())
