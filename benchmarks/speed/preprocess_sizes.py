"""The costs of `gblend preprocess` that could grow with bytes, beside 0.10.0.

    python -m benchmarks.preprocess_sizes [--clips 60] [--check]

Memory is the peak of the job's largest process, for one shard of raw frames with 3.9 MB a clip. The CPU time is that of
the whole command, for log-mel of generated videos of 720p and 10 s.

On an AMD EPYC, a shard of 200 clips takes 1.06 times the peak memory of one of 20 clips.
"""

import argparse
import os
import resource
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from benchmarks.shared.job import ROOT, checksums, environment, extract_release, make_manifest, preprocess_command, tail
from benchmarks.shared.media import write_clips
from benchmarks.shared.table import table

RELEASE = ("0.10.0", "a61dabe")
MAX_MEMORY_GROWTH = 1.2
MAX_AUDIO_COST = 0.25
RAW_FRAMES = "--modalities rgb --rgb.codec raw --rgb.short-side-px 256"


def run(manifest: Path, flags: str, *, root: str) -> tuple[resource.struct_rusage, dict[str, str]]:
    """Write one shard of the videos beside a manifest. Return the job's usage, and the checksums of its Arrow files."""
    out = manifest.with_suffix(".data")
    command = preprocess_command(
        manifest, manifest.parent, out, *flags.split(), "--max-cpus", "1", clips_per_shard=1000
    )
    with manifest.with_suffix(".log").open("w") as log:
        job = subprocess.Popen(command, cwd=root, env=environment(root=root), stdout=log, stderr=log)
        _, job.returncode, usage = os.wait4(job.pid, 0)
    if job.returncode:
        raise RuntimeError(f"preprocess failed: {tail(Path(log.name))}")
    stored = {name: checksum for name, checksum in checksums(out).items() if name.endswith(".arrow")}
    shutil.rmtree(out)
    return usage, stored


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--clips", type=int, default=60, help="number of videos of 720p")
    parser.add_argument("--check", action="store_true", help="exit with 1 outside the limits")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        roots = (ROOT, extract_release(*RELEASE, Path(folder, "release")))
        short = Path(folder, "short")
        names = write_clips(short, clips=200, distinct=1, seconds=1.0, fps=15)
        shards = [make_manifest(names[:count], videos=short, out=short / f"{count}.parquet") for count in (20, 200)]
        few, many = ([run(shard, RAW_FRAMES, root=root)[0].ru_maxrss >> 10 for root in roots] for shard in shards)
        large = Path(folder, "large")
        names = write_clips(large, clips=args.clips, distinct=1, seconds=10.0, height=720, width=1280)
        manifest = make_manifest(names, videos=large, out=large / "clips.parquet")
        audio = [run(manifest, "--modalities logmel", root=root) for root in roots]
    cpu_s = [usage.ru_utime + usage.ru_stime for usage, _ in audio]
    is_same = audio[0][1] == audio[1][1]
    rows = [
        ["MiB for 20 clips", *few],
        ["MiB for 200 clips", *many],
        ["growth", many[0] / few[0], many[1] / few[1]],
        ["CPU s for log-mel", *cpu_s],
        [f"over {RELEASE[0]}, with {'the same' if is_same else 'OTHER'} bytes", cpu_s[0] / cpu_s[1], ""],
    ]
    print(table(["what", "now", RELEASE[0]], rows))
    is_within = many[0] <= MAX_MEMORY_GROWTH * few[0] and cpu_s[0] <= MAX_AUDIO_COST * cpu_s[1] and is_same
    return int(args.check and not is_within)


if __name__ == "__main__":
    sys.exit(main())
