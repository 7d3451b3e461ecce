"""Runs the preprocessing job, a plain loop and other tools over the same videos, and measures what they cost."""

import json
import os
import shutil
import sys
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

from benchmarks.shared.job import ROOT, bytes_below, environment, make_manifest, preprocess_command, tail
from benchmarks.shared.media import write_clips
from benchmarks.shared.processes import Usage, run_measured

SECONDS = 10.0
"""Length of a video."""

DISTINCT = 12
"""Number of different videos. The others are hard links to them."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Bench:
    """Videos and manifests of the benchmark."""

    folder: Path
    """Scratch directory."""
    clips: int
    """Number of videos."""
    processes: int
    """Number of processes of the plain loop and other tools: one per core."""

    def videos(self, part: int = 1) -> Path:
        """Return the directory with the first 1/``part`` of the videos."""
        return self.folder / f"videos-{self.clips // part}"

    def manifest(self, part: int = 1) -> Path:
        """Return the manifest of the first 1/``part`` of the videos."""
        return self.folder / f"clips-{self.clips // part}.parquet"

    def empty_path(self, name: str) -> Path:
        """Return the path of a directory and delete the directory if it exists."""
        shutil.rmtree(self.folder / name, ignore_errors=True)
        return self.folder / name


@dataclass(frozen=True, kw_only=True, slots=True)
class Cost:
    """Cost of a run over some clips."""

    clips: int
    """Number of clips."""
    usage: Usage
    """CPU time and memory. The progress of its samples is the number of bytes written."""

    @property
    def steady_by_kind(self) -> dict[str, float]:
        """CPU seconds per clip in the second half of the run, by kind of process."""
        trace = self.usage.trace
        whole = trace[-1].progress
        half = next(reading for reading in trace if reading.progress >= whole / 2)
        end = next(reading for reading in trace if reading.progress >= whole)
        clips = self.clips * (end.progress - half.progress) / whole
        return {kind: (s - half.cpu_s_by_kind.get(kind, 0.0)) / clips for kind, s in end.cpu_s_by_kind.items()}

    @property
    def steady_s(self) -> float:
        """CPU seconds per clip in the second half of the run."""
        return sum(self.steady_by_kind.values())

    @property
    def busy_cores(self) -> float:
        """Share of all cores that the whole run kept busy, its start included."""
        return self.usage.cpu_s / self.usage.wall_s / len(os.sched_getaffinity(0))

    @property
    def start_s(self) -> float:
        """CPU seconds of the whole run that do not depend on the number of clips."""
        return self.usage.cpu_s - self.clips * self.steady_s


def prepare(folder: Path, clips: int) -> Bench:
    """Make the videos, and manifests of all of them, of half and of a quarter."""
    bench = Bench(folder=folder, clips=clips, processes=len(os.sched_getaffinity(0)))
    names = write_clips(bench.videos(), clips=clips, distinct=DISTINCT, seconds=SECONDS)
    for part in (1, 2, 4):
        part_names = names[: clips // part]
        if part > 1:
            bench.videos(part).mkdir()
            for name in part_names:
                os.link(bench.videos() / name, bench.videos(part) / name)
        make_manifest(part_names, videos=bench.videos(part), out=bench.manifest(part))
    return bench


def run_job(bench: Bench, part: int = 1, *, address: str | None = None, root: str = ROOT) -> Cost:
    """Run the job over 1/``part`` of the clips, on the cluster at ``address`` or on its own.

    ``root`` is the checkout whose code runs.
    """
    out = bench.empty_path("job")
    command = preprocess_command(bench.manifest(part), bench.videos(part), out, clips_per_shard=None)
    cost = _run(bench, command, out, part, log="job.log", address=address, root=root)
    if cost is None:
        raise RuntimeError(f"the job failed: {tail(bench.folder / 'job.log')}")
    return cost


def run_loop(bench: Bench) -> Cost:
    """Run the plain loop over all clips. The last line of loop.log has its CPU time by stage."""
    out = bench.empty_path("loop")
    command = [sys.executable, "-m", "benchmarks.speed.bare_loop", str(bench.videos()), str(out), str(bench.processes)]
    cost = _run(bench, command, out, 1, log="loop.log")
    if cost is None:
        raise RuntimeError(f"the plain loop failed: {tail(bench.folder / 'loop.log')}")
    return cost


def run_other_tool(bench: Bench, name: str, part: int) -> Cost | None:
    """Run another tool over 1/``part`` of the clips. Return None if it fails."""
    out = bench.empty_path("tool")
    videos = bench.videos(part)
    command = [sys.executable, "-m", "benchmarks.speed.rivals", name, str(videos), str(out), str(bench.processes)]
    return _run(bench, command, out, part, log="tool.log")


def _run(
    bench: Bench,
    command: list[str],
    out: Path,
    part: int,
    *,
    log: str,
    address: str | None = None,
    root: str = ROOT,
) -> Cost | None:
    env = environment(address)
    env["PYTHONPATH"] = os.pathsep.join([root, env["PYTHONPATH"]])
    usage = run_measured(command, env=env, cwd=root, log=bench.folder / log, progress=lambda: bytes_below(out))
    return Cost(clips=bench.clips // part, usage=usage) if usage.status == 0 else None


@dataclass(frozen=True, kw_only=True, slots=True)
class ComparisonResult:
    """Runs of the job and the plain loop in turns. The loop runs first and last."""

    jobs: tuple[Cost, ...]
    """Runs of the job."""
    loops: tuple[Cost, ...]
    """Runs of the plain loop, one more than of the job."""
    loop_stages_s: dict[str, float]
    """CPU seconds per clip by stage, mean over all runs of the loop."""

    def loop_s(self, i: int) -> float:
        """Return the CPU seconds per clip of the loops before and after the i-th run of the job."""
        return (self.loops[i].steady_s + self.loops[i + 1].steady_s) / 2

    @property
    def ratios(self) -> list[float]:
        """Clips per CPU second relative to the loop, for every run of the job."""
        return [self.loop_s(i) / job.steady_s for i, job in enumerate(self.jobs)]

    @property
    def middle(self) -> int:
        """Index of the run with the median ratio. Of two in the middle, the lower one counts."""
        return sorted(range(len(self.jobs)), key=self.ratios.__getitem__)[(len(self.jobs) - 1) // 2]

    @property
    def job(self) -> Cost:
        """Run of the job with the median ratio."""
        return self.jobs[self.middle]

    @property
    def loop(self) -> Cost:
        """Run of the loop before `job`."""
        return self.loops[self.middle]


def run_in_turns(bench: Bench, repeats: int) -> ComparisonResult:
    """Run the job and the plain loop in turns."""
    jobs, loops, stages = [], [], Counter[str]()
    for i in range(2 * repeats + 1):
        if i % 2:
            jobs.append(run_job(bench))
        else:
            loops.append(run_loop(bench))
            stages.update(json.loads(tail(bench.folder / "loop.log"))["spent_s"])
    clips = len(loops) * bench.clips
    by_stage = {stage: spent_s / clips for stage, spent_s in stages.items()}
    return ComparisonResult(jobs=tuple(jobs), loops=tuple(loops), loop_stages_s=by_stage)
