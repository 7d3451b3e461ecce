"""Measures the CPU time of preprocessing by stage: decoding, flow, JPEG and so on."""

import re
import subprocess
import sys
from collections import Counter
from pathlib import Path

from benchmarks.shared.job import ROOT, environment
from benchmarks.speed.bare_loop import STAGES
from benchmarks.speed.preprocess_runs import Bench, ComparisonResult

CLIPS_PER_SHARD = 12
"""For the profile."""

STAGE_OF_FUNCTION = {"_jpeg": "jpeg", "scaled": "scale"}
"""Stage of preprocessing by function, for those that share a file with another stage."""

STAGE_OF_FILE = {
    "features/flow.py": "flow",
    "features/logmel.py": "mel",
    "decoding/clip_builder.py": "decode",
    "decoding/decode_frames.py": "decode",
    "decoding/frame_sampler.py": "decode",
    "decoding/media_file.py": "decode",
    "decoding/mono_audio.py": "sound",
    "decoding/timestamps.py": "decode",
    "decoding/tracks.py": "decode",
    "features/make_clips.py": "check",
    "decoding/subprocess_client.py": "transfer",
    "decoding/subprocess_main.py": "transfer",
    "decoding/subprocess_pipe.py": "transfer",
    "shards/shard_writer.py": "write",
    "shards/write_shard.py": "write",
    "storage/files.py": "write",
}
"""Stage of preprocessing by source file. The innermost function of a stack that is in one of these files counts."""


def stage_rows(bench: Bench, comparison: ComparisonResult) -> list[list[object]]:
    """Return the rows of the table of stages: CPU time per clip, measured by the loop and by a profile of the job."""
    job, loop_s, loop = comparison.job, comparison.loop_s(comparison.middle), comparison.loop_stages_s
    scale = loop_s / sum(loop.values())  # Stages are means over all runs of the loop.
    profile = profile_stages(bench)
    samples = max(sum(profile.values()), 1)
    # The profile has the share of each stage in the CPU time of workers and decoders.
    spent_s = job.steady_by_kind
    inside_s = spent_s.get("worker", 0.0) + spent_s.get("decoder", 0.0)
    rows: list[list[object]] = []
    for stage in [*STAGES, *sorted(set(profile) - set(STAGES))]:
        in_loop, in_job = scale * loop.get(stage, 0.0), profile[stage] / samples * inside_s
        rows.append([stage, 1e3 * in_loop, f"{in_loop / loop_s:.1%}", 1e3 * in_job, f"{in_job / job.steady_s:.1%}"])
    for kind in sorted({*spent_s} - {"worker", "decoder"}):
        rows.append([kind, 0.0, "0.0%", 1e3 * spent_s[kind], f"{spent_s[kind] / job.steady_s:.1%}"])
    rows.append(["all", 1e3 * loop_s, "100.0%", 1e3 * job.steady_s, "100.0%"])
    return rows


def profile_stages(bench: Bench) -> Counter[str]:
    """Return the number of profiler samples by stage.

    The profile is of a quarter of the clips, preprocessed in one process and its decoder, without Ray.
    """
    spy = Path(sys.executable).with_name("py-spy")
    if not spy.exists():
        print("the table has no stages of the job, because py-spy is not installed (pip install 'ray[default]')")
        return Counter()
    raw = bench.folder / "profile.raw"
    paths = [bench.manifest(4), bench.videos(4), bench.empty_path("in-process")]
    command = [str(spy), "record", "--subprocesses", "--rate", "200", "--format", "raw", "--output", str(raw), "--"]
    subprocess.run(
        [*command, sys.executable, "-m", "benchmarks.speed.in_process", *map(str, paths), str(CLIPS_PER_SHARD)],
        env=environment(),
        cwd=ROOT,
        check=True,
        capture_output=True,
    )
    samples: Counter[str] = Counter()
    for line in raw.read_text().splitlines():
        stack, _, count = line.rpartition(" ")
        stage = stage_of(stack)
        if stage is not None:
            samples[stage] += int(count)
    return samples


def stage_of(stack: str) -> str | None:
    """Return the stage of a sampled stack. Return None for imports and other work before the first clip.

    >>> stage_of("write_shard (pipelines/shards/write_shard.py:61);_jpeg (pipelines/features/make_clips.py:3)")
    'jpeg'
    >>> stage_of("<module> (pipelines/features/flow.py:3);_find_and_load (<frozen importlib._bootstrap>:1176)") is None
    True
    """
    if "importlib" in stack or not re.search(r"write_shard|subprocess_main", stack):
        return None
    for frame in reversed(stack.split(";")):
        if stage := STAGE_OF_FUNCTION.get(frame.partition(" (")[0]):
            return stage
        for name, stage in STAGE_OF_FILE.items():
            if f"/{name}" in frame:
                return stage
    return "other"
