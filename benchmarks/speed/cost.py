"""Reports the cost of 1,000 clips and estimates it for public datasets (`benchmarks.speed.preprocess` with --cost).

The measured clips have the usual format of Kinetics and AudioSet copies: 10 s, 340 x 256, 30 frames/s. The cost of
1080p is estimated: the CPU time of the plain loop for two such files, divided by the speed of the job relative to the
plain loop.
"""

import json
import subprocess
import sys

from benchmarks.shared.job import ROOT, environment
from benchmarks.shared.media import write_clips
from benchmarks.shared.table import table
from benchmarks.speed.preprocess_runs import Bench, Cost

HD_SECONDS = 6.0

EPIC_VIDEO_S = 100 * 3600.0
EPIC_SEGMENTS = 90_000
EPIC_SEGMENT_S = 3.1


def cost_report(bench: Bench, job: Cost, *, speed_ratio: float) -> str:
    """Return a table of measured costs and one of estimates.

    ``speed_ratio`` is the speed of the job relative to the plain loop.
    """
    clips = bench.clips
    megabytes = {
        name: sum(path.stat().st_size for path in (bench.folder / "job").rglob(pattern)) / 1e6 * 1000 / clips
        for name, pattern in (("rgb", "rgb.arrow"), ("flow", "flow.arrow"), ("log-mel", "logmel.arrow"), ("all", "*"))
    }
    cpu_s = 1000 * job.steady_s
    cost_rows = [["CPU s", cpu_s], ["core hours", cpu_s / 3600], ["start, CPU s once per job", job.start_s]]
    cost_rows += [[f"MB written, {name}", value] for name, value in megabytes.items()]
    hd = time_hd(bench)
    reading_s, storing_s = hd["decode"] + hd["sound"], sum(hd.values()) - hd["decode"] - hd["sound"]
    epic_hours = (reading_s * EPIC_VIDEO_S + storing_s * EPIC_SEGMENTS * EPIC_SEGMENT_S) / speed_ratio / 3600
    per_second = megabytes["all"] / 1000 / 10
    rows = [
        _estimate("Kinetics-400", 240_000, job, megabytes["all"], "10 s at 340 x 256, 30 frames/s, as measured"),
        _estimate("AudioSet", 2_000_000, job, megabytes["all"], "10 s kept at 340 x 256, 30 frames/s, as measured"),
        [
            "EPIC-KITCHENS-100",
            EPIC_SEGMENTS,
            epic_hours,
            epic_hours / 64,
            EPIC_SEGMENTS * EPIC_SEGMENT_S * per_second / 1e3,
            f"100 h of 1080p at 50 frames/s read once, {EPIC_SEGMENTS:,} segments of {EPIC_SEGMENT_S} s stored; "
            f"1080p measured in the plain loop ({reading_s:.2f} CPU s per second to read), over {speed_ratio:.2f}",
        ],
    ]
    headers = ["dataset", "clips", "core hours", "hours on 64 cores", "GB", "assumptions"]
    return "\n".join(["", "cost of 1,000 clips", "", table(["what", "value"], cost_rows), "", table(headers, rows)])


def _estimate(name: str, clips: int, job: Cost, megabytes: float, assumptions: str) -> list[object]:
    hours = clips * job.steady_s / 3600
    return [name, clips, hours, hours / 64, clips / 1000 * megabytes / 1e3, assumptions]


def time_hd(bench: Bench) -> dict[str, float]:
    """Return the CPU seconds by stage that the plain loop needs for one second of 1080p at 50 frames/s."""
    videos = bench.empty_path("videos-hd")
    write_clips(videos, clips=2, distinct=2, seconds=HD_SECONDS, height=1080, width=1920, fps=50)
    command = [sys.executable, "-m", "benchmarks.speed.bare_loop", str(videos), str(bench.empty_path("loop-hd")), "1"]
    result = subprocess.run(command, env=environment(), cwd=ROOT, check=True, capture_output=True, text=True)
    spent_s = json.loads(result.stdout)["spent_s"]
    return {stage: value / (2 * HD_SECONDS) for stage, value in spent_s.items()}
