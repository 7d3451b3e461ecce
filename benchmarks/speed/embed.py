"""Measures how fast `gblend embed` encodes images, relative to a plain loop with the same encoder, and its memory.

    python -m benchmarks.embed [--clips 12] [--rounds 3] [--check]        (about two minutes)

The plain loop maps shards, decodes the chosen JPEG frames, prepares them as the encoder expects, and encodes them in
batches. It stores nothing. Both load the encoder and run in turns in one process on one thread. Each pass of the job is
compared with the passes of the loop before and after it, and the median of these ratios of CPU time counts.

The memory is that of the whole command, for the clips and for ten times as many.

On an AMD EPYC, the job encodes 1.08 times the plain loop's clips per CPU second.
"""

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import cv2
import numpy as np
import pyarrow as pa
import torch

from benchmarks.shared.job import ROOT, environment
from benchmarks.shared.table import table
from gblend.embedding.embed_dataset import EmbedConfig, embed_dataset
from gblend.embedding.image_encoder import load_encoder
from gblend.schemas import FeatureSpec, RgbSpec, ShardDone
from gblend.storage.dataset_files import read_dataset_info
from tests.support.shards import Clip, write_dataset, write_done

MIN_RATIO = 0.90
"""Lower limit for the clips per CPU second, relative to the plain loop."""
MAX_GROWTH = 1.10
"""Limit for the memory with ten times as many clips, relative to the memory with the clips."""

FPS, SECONDS, HEIGHT, WIDTH = 10.0, 2, 256, 340
FEATURES_PER_S, BATCH = 2.0, 32
PER_SHARD = 6


def write_clips(folder: Path, count: int) -> str:
    """Write a dataset of ``count`` clips, four of them distinct, and return its path."""
    rng = np.random.default_rng(0)
    coarse = rng.integers(0, 256, (4, int(FPS * SECONDS), 32, 42, 3), dtype=np.uint8)
    kinds = [np.stack([cv2.resize(image, (WIDTH, HEIGHT)) for image in clip]) for clip in coarse]
    clips = [Clip(name=f"clip{i}", frames=kinds[i % 4]) for i in range(count)]
    features = FeatureSpec(modalities=("rgb",), rgb=RgbSpec(fps=FPS, short_side_px=HEIGHT))
    data = write_dataset(folder, {"train": clips}, spec=features, per_shard=PER_SHARD)
    shards = read_dataset_info(data).shards
    for shard in shards:
        (folder / shard.name / "ledger.arrow").touch()  # The job needs its name only.
    write_done(folder)
    for shard in shards:
        path = folder / shard.name / "done.json"
        path.write_text(replace(ShardDone.loads(path.read_text()), clips=shard.clips).dumps())
    return data


def run_loop(data: str, encoder_name: str) -> list[np.ndarray]:
    """Encode the clips in a plain loop and return the features of every batch."""
    encoder = load_encoder(encoder_name)
    waiting, features = torch.empty(0), []
    step = int(FPS / FEATURES_PER_S)
    for path in sorted(Path(data).glob("*/*/rgb.arrow")):
        file = pa.ipc.open_file(pa.memory_map(str(path)))
        for row in range(file.num_record_batches):
            frames = file.get_batch(row)["frames"][0].values[::step]
            images = [cv2.imdecode(np.frombuffer(f.as_buffer(), np.uint8), cv2.IMREAD_COLOR_RGB) for f in frames]
            prepared = encoder.prepare(torch.from_numpy(np.stack(images)).permute(0, 3, 1, 2))  # pyright: ignore
            waiting = torch.cat([waiting, prepared]) if len(waiting) else prepared
            if len(waiting) >= BATCH:
                features.append(encoder.encode(waiting[:BATCH]).numpy())
                waiting = waiting[BATCH:]
    if len(waiting):
        features.append(encoder.encode(waiting).numpy())
    return features


def run_job(data: str, encoder_name: str, name: str) -> None:
    """Encode the clips as `gblend embed` does."""
    config = EmbedConfig(data=data, encoder=encoder_name, name=name, fps=FEATURES_PER_S, batch_size=BATCH)
    embed_dataset(config, step=lambda *_: None)


def cpu_s(work: Callable[[], object]) -> float:
    """Return the CPU time of a call."""
    started_s = time.process_time()
    work()
    return time.process_time() - started_s


def peak_mib(data: str, encoder_name: str) -> float:
    """Run the command in a process of its own and return its largest resident memory."""
    command = [sys.executable, "-m", "gblend.jobs.embed", "--data", data, "--encoder", encoder_name, "--name", "look"]
    job = subprocess.Popen(command, env=environment(), cwd=ROOT, stdout=subprocess.DEVNULL)
    _, status, usage = os.wait4(job.pid, 0)
    job.returncode = os.waitstatus_to_exitcode(status)
    if job.returncode:
        raise RuntimeError(f"gblend embed failed with status {job.returncode}")
    return usage.ru_maxrss / 1024


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--clips", type=int, default=12)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--encoder", default="timm:resnet18.a1_in1k")
    parser.add_argument("--check", action="store_true", help="exit with 1 if a limit is missed")
    args = parser.parse_args()
    torch.set_num_threads(1)
    cv2.setNumThreads(1)
    with tempfile.TemporaryDirectory() as folder:
        data = write_clips(Path(folder, "few"), args.clips)
        run_loop(data, args.encoder)  # The first pass is slower, because caches are empty.
        loops, jobs = [cpu_s(lambda: run_loop(data, args.encoder))], []
        for i in range(args.rounds):
            jobs.append(cpu_s(lambda name=f"look{i}": run_job(data, args.encoder, name)))
            loops.append(cpu_s(lambda: run_loop(data, args.encoder)))
        few = peak_mib(data, args.encoder)
        many = peak_mib(write_clips(Path(folder, "many"), 10 * args.clips), args.encoder)
    ratio = statistics.median((loops[i] + loops[i + 1]) / 2 / job for i, job in enumerate(jobs))
    rows = [
        ["plain loop", args.clips / statistics.median(loops)],
        ["gblend embed", args.clips / statistics.median(jobs)],
    ]
    print(table(["encoded by", "clips per CPU second"], rows))
    print(
        f"clips per CPU second over the plain loop: {ratio:.2f} (limit {MIN_RATIO:.2f}), peak memory with {args.clips} "
        f"and {10 * args.clips} clips: {few:.0f} and {many:.0f} MiB (limit {MAX_GROWTH:.2f} times)"
    )
    return int(args.check and (ratio < MIN_RATIO or many > MAX_GROWTH * few))


if __name__ == "__main__":
    sys.exit(main())
