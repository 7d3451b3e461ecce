"""The first table of `benchmarks.speed.loader`: the path of the Kinetics guide, beside release 0.6.0 and other readers.

Both releases preprocess the same videos with the guide's flags. The CPU time of a clip is the difference between a job
with `COPIES` of each video and a job with one. Then all readers take turns at the training windows of ``paper-r3d50``:
16 frames from a random start, a short side of 256 or 320 px, a random crop of 224 px, and a flip. Only gblend also
reads log-mel. From S3, the time is that of the worker and its two loader processes, with the copy that pins a batch,
and without the server. Each ratio is the median over the rounds.

The peers are compared with the shards that `preprocess` plans for Kinetics, which repeat the same clips
(`benchmarks.shared.repeated_dataset`). Nearly every window then maps its files, and most also read their indexes, which
a real run does once in each loader process. The files are in the page cache.

The rows with flow have the flags of that guide's section on flow, and read frames, flow and log-mel. A further table
has the size of a clip, and what JPEG does to its flow (`benchmarks.speed.stored_flow`).

The table in docs/benchmarks.md is from nine videos of 240 to 360 px, cut to 10 s: the samples of MMAction2 (3), decord
(1), Synchformer (3) and video_features (2). The other readers crop before they resize, as gblend does. A loader writes
each window into shared memory, and the worker copies the batch once, into pinned memory. Of the time for a window
from a disk, decoding takes half, and converting colors, resizing and flipping a quarter.
"""

import importlib.util
import os
import shutil
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa

from benchmarks.shared.job import ROOT, environment, extract_release, make_manifest, preprocess_command, tail
from benchmarks.shared.object_store import object_store
from benchmarks.shared.processes import run_measured
from benchmarks.shared.repeated_dataset import planned_shards, repeat_dataset
from benchmarks.shared.table import table
from benchmarks.speed.peer_readers import CROP_PX, FRAMES, PEERS, Reader, draw_windows, write_mp4
from benchmarks.speed.stored_flow import storage_table
from gblend.schemas import Task
from gblend.storage.h264 import H264Decoder

RELEASE, RELEASE_COMMIT = "0.6.0", "709d3596"

FRAME_FLAGS = ("--rgb.fps=15", "--rgb.short-side-px=256", "--rgb.codec=h264")
FLAGS = ("--modalities", "rgb", "logmel", *FRAME_FLAGS)
FLOW_FLAGS = ("--modalities", "rgb", "flow", "logmel", *FRAME_FLAGS, "--flow.downscale=2")

COPIES, MIN_CLIPS, LATENCY_S, PREPROCESS_ROUNDS = 5, 6, 0.05, 3

KINETICS_CLIPS, FEW_SHARDS = 240_000, 20

MAX_COST_OF_SHARDS = 1.08
"""Budget for the time of a window with the shards of Kinetics, over that with `FEW_SHARDS`."""

Timer = Callable[[int], float]
"""Does some work with a seed, and returns the CPU seconds for a window or a clip."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Row:
    """A way to do the work."""

    name: str
    timer: Timer
    min_speed: float | None = None
    """Lower limit for its speed over that of the first row of its group."""
    is_peer: bool = False


def copy_videos(videos: Sequence[Path], work: Path) -> dict[int, Path]:
    """Return a manifest for one copy of each video, and one for `COPIES`, by their numbers of clips."""
    (work / "videos").mkdir()
    distinct = max(len(videos), MIN_CLIPS)
    names = [f"{at:04d}{videos[at % len(videos)].suffix}" for at in range(COPIES * distinct)]
    for at, name in enumerate(names):
        shutil.copyfile(videos[at % len(videos)], work / "videos" / name)
    return {
        count: make_manifest(names[:count], videos=work / "videos", out=work / f"{count}.parquet")
        for count in (distinct, len(names))
    }


def run_job(root: str, flags: Sequence[str], manifest: Path, out: Path) -> float:
    """Preprocess with the code of a checkout, and return the CPU seconds."""
    work = manifest.parent
    shutil.rmtree(out, ignore_errors=True)
    command = preprocess_command(manifest, work / "videos", out, *flags, clips_per_shard=10)
    usage = run_measured(command, env=environment(root=root), cwd=root, log=work / "log")
    if usage.status:
        sys.exit(f"preprocess failed: {tail(work / 'log')}")
    return usage.cpu_s


def preprocess(root: str, flags: Sequence[str], manifests: Mapping[int, Path], out: Path, _seed: int) -> float:
    """Run the job of a checkout on both manifests. The larger dataset stays in ``out``."""
    cpu_s = [run_job(root, flags, manifest, out) for manifest in manifests.values()]
    few, many = manifests
    return (cpu_s[1] - cpu_s[0]) / (many - few)


def compare_stored_flow(manifest: Path) -> str:
    """Return the table of the ways to store flow."""
    options = {"JPEG 95, the default": (), "JPEG 80": ("--flow.jpeg-quality=80",), "raw": ("--flow.codec=raw",)}
    datasets = {name: manifest.parent / f"flow-{at}" for at, name in enumerate(options)}
    for name, flags in options.items():
        run_job(ROOT, (*FLOW_FLAGS, *flags), manifest, datasets[name])
    return storage_table(datasets, raw=datasets["raw"])


def stored_packets(data: Path, count: int) -> list[list[bytes]]:
    """Return the packets of the first clips of a dataset, in the order of their videos."""
    files = (pa.ipc.open_file(str(path)).read_all() for path in data.glob("*/*/rgb.arrow"))
    return pa.concat_tables(files).sort_by("clip_id")["frames"][:count].to_pylist()


def repeat_clips(template: Path, out: Path, *, shards: int | None) -> str:
    """Write the planned shards of Kinetics, or so many of their size."""
    planned = planned_shards({"train": KINETICS_CLIPS})["train"]
    clips = KINETICS_CLIPS if shards is None else shards * (KINETICS_CLIPS // planned)
    task, labels = Task(name="label", kind="single", classes=("a", "b")), pa.array(np.arange(clips) % 2, pa.int32())
    repeat_dataset(template, out, clips={"train": clips}, shards={"train": shards or planned}, task=task, labels=labels)
    return str(out)


def start_reader(stack: ExitStack, root: str, data: str, *, processes: int, cache: Path) -> Timer:
    """Start `benchmarks.speed.window_reader` with the code of a checkout."""
    script = str(Path(__file__).with_name("window_reader.py"))
    command = [sys.executable, "-P", script, data, str(processes), str(cache)]
    pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    reader = stack.enter_context(subprocess.Popen(command, env=environment(root=root), cwd=root, text=True, **pipes))

    def timer(seed: int) -> float:
        assert reader.stdin is not None
        assert reader.stdout is not None
        print(seed, file=reader.stdin, flush=True)
        return float(reader.stdout.readline())

    return timer


def decode_alone(clips: Sequence[Sequence[bytes]], seed: int) -> float:
    """Decode the packets that windows need, and do nothing with the frames."""
    windows, started_s = draw_windows(seed, [*map(len, clips)], 96), time.process_time()
    for window in windows:
        decoder = H264Decoder(clips[window.clip])
        for at in range(window.start_frame, window.start_frame + FRAMES):
            decoder.planes(at)
    return (time.process_time() - started_s) / len(windows)


def read_with_peer(read: Reader, paths: Sequence[str], frames: Sequence[int], count: int, seed: int) -> float:
    """Read windows with another library, into memory that is used again."""
    out = np.ones((FRAMES, CROP_PX, CROP_PX, 3), np.uint8)
    windows, started_s = draw_windows(seed, frames, count), time.process_time()
    for window in windows:
        read(paths[window.clip], window, out)
    return (time.process_time() - started_s) / len(windows)


def peer_rows(sources: Sequence[Path], clips: Sequence[Sequence[bytes]], work: Path) -> list[Row]:
    """Return the rows of the libraries that are installed."""
    prepared = [write_mp4(packets, work / f"packets-{at}.mp4") for at, packets in enumerate(clips)]
    files = {"the new packets as MP4": (prepared, 72), "the source videos": ([*map(str, sources)], 2 * len(clips))}
    installed = {name: read for name, (package, read) in PEERS.items() if importlib.util.find_spec(package)}
    if missing := [package for name, (package, _) in PEERS.items() if name not in installed]:
        print(f"to compare with all other readers: pip install {' '.join(missing)}", file=sys.stderr)
    frames = [*map(len, clips)]
    return [
        Row(name=f"{name}, {kind}", timer=partial(read_with_peer, read, paths, frames, count), is_peer=True)
        for kind, (paths, count) in files.items()
        for name, read in installed.items()
    ]


def measure(work: str, rows: Sequence[Row], seeds: Sequence[int]) -> tuple[list[list[object]], bool]:
    """Run rows in turns. Return their lines, and whether they keep their limits and gblend is ahead of its peers."""
    turns = [[row.timer(seed) for row in rows] for seed in seeds]
    speeds = [statistics.median(turn[0] / turn[at] for turn in turns) for at in range(len(rows))]
    lines: list[list[object]] = [
        [work, row.name, 1e3 * statistics.median(turn[at] for turn in turns), speeds[at], row.min_speed or "-"]
        for at, row in enumerate(rows)
    ]
    ours = [(speed, row.min_speed) for row, speed in zip(rows, speeds, strict=True) if row.min_speed]
    fastest_peer = max((speed for row, speed in zip(rows, speeds, strict=True) if row.is_peer), default=0.0)
    return lines, all(speed >= limit for speed, limit in ours) and max(ours)[0] > fastest_peer


def compare_guide_path(videos: Sequence[Path], work: Path, *, rounds: int) -> tuple[str, bool]:
    """Return the tables, and whether all limits hold."""
    former, manifests = extract_release(RELEASE, RELEASE_COMMIT, work / "release"), copy_videos(videos, work)
    old, new, with_flow = (work / "bucket" / name for name in ("old", "new", "flow"))
    jobs = [
        Row(name=RELEASE, timer=partial(preprocess, former, FLAGS, manifests, old)),
        Row(name="gblend", timer=partial(preprocess, ROOT, FLAGS, manifests, new), min_speed=1.3),
        Row(name="gblend, with flow", timer=partial(preprocess, ROOT, FLOW_FLAGS, manifests, with_flow)),
    ]
    results = [measure("preprocess a clip", jobs, range(min(rounds, PREPROCESS_ROUNDS)))]
    old_clips, new_clips = (stored_packets(data, len(videos)) for data in (old, new))
    few, many = (repeat_clips(new, work / f"shards-{shards}", shards=shards) for shards in (FEW_SHARDS, None))
    with object_store(work) as store, ExitStack() as stack:
        os.environ.update(store.environment)
        store.take_counts(latency_s=LATENCY_S)
        local = partial(start_reader, stack, processes=0, cache=work / "cache")
        remote = partial(start_reader, stack, processes=2, cache=work / "cache")
        groups = {
            "a window from a disk": [
                Row(name=RELEASE, timer=local(former, str(old))),
                Row(name=f"gblend, a dataset of {RELEASE}", timer=local(ROOT, str(old)), min_speed=1.3),
                Row(name="gblend, a new dataset", timer=local(ROOT, str(new)), min_speed=1.8),
                Row(name="gblend, with flow", timer=local(ROOT, str(with_flow))),
                Row(name=f"decoding alone, packets of {RELEASE}", timer=partial(decode_alone, old_clips)),
                Row(name="decoding alone, the new packets", timer=partial(decode_alone, new_clips)),
            ],
            "a window among many shards": [
                Row(name=f"gblend, {FEW_SHARDS} shards", timer=local(ROOT, few)),
                Row(name="gblend, the shards of Kinetics", timer=local(ROOT, many), min_speed=1 / MAX_COST_OF_SHARDS),
                *peer_rows(videos, new_clips, work),
            ],
            "a window from S3": [
                Row(name=RELEASE, timer=remote(former, "s3://bucket/old")),
                Row(name="gblend, a new dataset", timer=remote(ROOT, "s3://bucket/new"), min_speed=2.0),
                Row(name="gblend, with flow", timer=remote(ROOT, "s3://bucket/flow")),
            ],
        }
        for row in (row for rows in groups.values() for row in rows):
            row.timer(0)  # Imports, processes, connections and indexes last for a whole run.
        results += [measure(name, rows, range(1, 1 + rounds)) for name, rows in groups.items()]
    lines = [line for lines, _ in results for line in lines]
    headers = ["work", "by", "CPU ms", "speed over the first row", "at least"]
    text = f"{table(headers, lines)}\n\n{compare_stored_flow(manifests[min(manifests)])}"
    return text, all(holds for _, holds in results)
