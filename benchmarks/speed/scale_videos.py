"""The shapes of `benchmarks.scale` with files, digests and the planned shards: Kinetics-400 and AudioSet as videos.

The jobs are those of the README, with tiny frames and networks, on a Ray cluster of one node and two CPUs. Decoding,
windows and epochs are cut short (`benchmarks.speed.scale_stand_ins`), so what is left is the bookkeeping.

Every video of Kinetics is a file of its own: one second of 16 px, and a hole that makes it larger than 1 MiB. AudioSet
begins with a finished dataset (`benchmarks.shared.repeated_dataset`), and trains with one worker.

The worker of a job is the process with the most CPU time, besides the driver and Ray's services. Memory is the peak of
private resident memory. The silence is the longest time in which the job has printed nothing.
"""

import io
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import Any

import av
import numpy as np

from benchmarks.shared.job import ROOT, environment, make_manifest, preprocess_command, tail
from benchmarks.shared.nodes import simulated_nodes
from benchmarks.shared.processes import ProcessUsage, Usage, run_measured
from benchmarks.shared.repeated_dataset import planned_shards, repeat_dataset, youtube_ids
from benchmarks.speed.scale_datasets import audioset_labels
from gblend.pipelines.media.digests import SMALL_BYTES
from gblend.process.global_state import environment_variables
from gblend.schemas import Task

TINY_FRAMES = "--rgb.short-side-px 16"
TINY_RUN = (
    "--input.frames 2 --input.crop-px 8 --input.scale-px 16 --input.jitter-px 16 20 --input.mel-frames 8 "
    "--model.visual-depth None --model.visual-layers 1 --model.visual-width 4 --model.audio-depth None "
    "--model.audio-layers 1 --model.audio-width 4 --model.fused-hidden 16 --epoch-passes 1 --memory-gib 0 "
    "--precise-bn-iters 2"
)

MISSING_EVERY = 50
"""Every download of Kinetics lacks some videos."""


@dataclass(frozen=True, kw_only=True, slots=True)
class VideoShape:
    """A dataset of videos to rehearse."""

    clips: int
    """Size of the real dataset."""
    prepare: Callable[[Path, int], dict[str, str]]
    """Writes the inputs for so many clips into a folder, and returns the command of each row."""


@dataclass(frozen=True, kw_only=True, slots=True)
class VideoCost:
    """What a job has taken."""

    driver: ProcessUsage
    worker: ProcessUsage | None
    silence_s: float


def tiny_video() -> bytes:
    """Return an MP4 file of one second, whose last box extends to the end of the file."""
    file = io.BytesIO()
    with av.open(file, "w", format="mp4") as container:
        video: Any = container.add_stream("mpeg4", rate=15, width=16, height=16)
        audio: Any = container.add_stream("aac", rate=16_000, layout="mono", bit_rate=8000)
        for level in range(0, 150, 10):
            container.mux(video.encode(av.VideoFrame.from_ndarray(np.full((16, 16, 3), level, np.uint8), "rgb24")))
        tone = np.sin(np.arange(16_000, dtype=np.float32)[None] / 4) / 4
        frame = av.AudioFrame.from_ndarray(tone, format="flt", layout="mono")
        frame.sample_rate = 16_000
        container.mux([*video.encode(), *audio.encode(frame), *audio.encode()])
    return file.getvalue() + bytes(4) + b"free"


def prepare_kinetics(folder: Path, clips: int) -> dict[str, str]:
    """Write the annotations and videos as the official download has them."""
    contents, videos = tiny_video(), list(enumerate(youtube_ids(clips)))
    for split, of_split in {"val": videos[: clips // 13], "train": videos[clips // 13 :]}.items():
        (folder / "videos" / split).mkdir(parents=True)
        rows = [f"action {number % 400:03d},{video},10,11,{split}\n" for number, video in of_split]
        (folder / f"{split}.csv").write_text("label,youtube_id,time_start,time_end,split\n" + "".join(rows))
        for number, video in of_split:
            if (number + number // 400) % MISSING_EVERY:
                with open(folder / "videos" / split / f"{video}_000010_000011.mp4", "wb") as file:
                    file.write(contents)
                    file.truncate(SMALL_BYTES + 1 + number)
    root, data, run = f"--videos {folder}/videos", folder / "data", folder / "run"
    preprocess = f"preprocess --recipe kinetics-r3d50 {TINY_FRAMES} --manifest {folder}/clips.parquet {root}"
    recipe = f"kinetics-r3d50 --data {data} {TINY_RUN} --epochs 2 --blend.first-epochs 1"
    annotations = f"--annotations {folder}/train.csv {folder}/val.csv"
    return {
        "manifest": f"manifest kinetics {annotations} {root} --out {folder}/clips.parquet",
        "preprocess": f"{preprocess} --out {data}",
        "preprocess, unchanged": f"{preprocess} --out {data}",
        "train": f"train {recipe} --out {run} --workers 2",
        "evaluate": f"evaluate --run {run} --split val --workers 2",
        "predict": f"predict --run {run} {folder}/videos --out {folder}/predictions.parquet",
        "tune": f"tune {recipe} --out {folder}/search --space schedules --num-samples 2 --no-retrain",
    }


def prepare_audioset(folder: Path, clips: int) -> dict[str, str]:
    """Write a dataset with 1 % of its clips each in val and test."""
    (folder / "videos").mkdir()
    names = ["a.mp4", "b.mp4"]
    for name in names:
        (folder / "videos" / name).write_bytes(tiny_video() + name.encode())
    manifest = make_manifest(names, videos=folder / "videos", out=folder / "clips.parquet")
    flags = f"--recipe audioset-r3d50 {TINY_FRAMES}".split()
    command = preprocess_command(manifest, folder / "videos", folder / "template", *flags, clips_per_shard=None)
    _run(command, environment(), folder / "template.log")
    counts = {"train": clips - 2 * (clips // 100), "val": clips // 100, "test": clips // 100}
    task = Task(name="label", kind="multi", classes=tuple(f"event {number:03d}" for number in range(527)))
    data, labels = folder / "data", audioset_labels(np.random.default_rng(0), clips)
    repeat_dataset(folder / "template", data, clips=counts, shards=planned_shards(counts), task=task, labels=labels)
    return {
        "train": f"train audioset-r3d50 --data {data} {TINY_RUN} --epochs 1 --out {folder}/run",
        "evaluate": f"evaluate --run {folder}/run --split test",
    }


def rehearse_videos(shape: VideoShape, clips: int, folder: Path) -> dict[str, VideoCost]:
    """Run all jobs of a shape in a new folder."""
    folder.mkdir()
    costs, lines = {}, shape.prepare(folder, clips)
    with _stand_ins(folder / "site"), simulated_nodes(1, head_cpus=2) as nodes:
        for row, line in lines.items():
            job, *flags = line.split()
            command = [sys.executable, "-m", f"gblend.jobs.{job}", *flags]
            costs[row] = cost_of(_run(command, environment(nodes.address), folder / f"{row}.log"))
            print(f"{folder.name} {row}: {costs[row]}", file=sys.stderr, flush=True)
    return costs


def cost_of(usage: Usage) -> VideoCost:
    """Return the cost of a job whose progress is the size of its output."""
    driver = next(process for process in usage.processes if process.is_command)
    others = [process for process in usage.processes if not process.is_command and process.kind != "ray service"]
    printed_s = [now.time_s for before, now in pairwise(usage.trace) if now.progress != before.progress]
    return VideoCost(
        driver=driver,
        worker=max(others, key=lambda process: process.cpu_s, default=None),
        silence_s=float(np.diff([0.0, *printed_s, usage.wall_s]).max()),
    )


def _run(command: list[str], variables: dict[str, str], log: Path) -> Usage:
    usage = run_measured(command, env=variables, cwd=ROOT, log=log, timeout_s=3600, progress=lambda: log.stat().st_size)
    if usage.status:
        raise RuntimeError(f"{log} ends with an error: {tail(log)}")
    return usage


@contextmanager
def _stand_ins(folder: Path) -> Iterator[None]:
    """Let every Python process that starts during a ``with`` block install the stand-ins, also the workers of Ray."""
    folder.mkdir()
    (folder / "sitecustomize.py").write_text("from benchmarks.speed.scale_stand_ins import install\n\ninstall()\n")
    paths = filter(None, [str(folder), os.environ.get("PYTHONPATH")])
    with environment_variables({"PYTHONPATH": os.pathsep.join(paths)}):
        yield


VIDEO_SHAPES = {
    "kinetics-videos": VideoShape(clips=260_000, prepare=prepare_kinetics),
    "audioset-videos": VideoShape(clips=2_000_000, prepare=prepare_audioset),
}
