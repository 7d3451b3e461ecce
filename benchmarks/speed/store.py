"""Measures training from an object store: the bytes of an epoch, and the samples per second against a local disk.

    python -m benchmarks.store [--check] [-- FLAGS OF preprocess]

Clips have 10 s, 340 x 256 px and 30 frames/s, and the windows are those of ``paper-r3d50``. An epoch is T in random
windows, and V and T' in central ones. Each simulated node has a process, a cache of 1 % of the dataset, and its part of
every batch; the bytes include opening the dataset. Speed is that of one loader, in turns from the disk and from an S3
server on loopback. The server and the client's requests run on this machine too, so they need a second core.

These are the flags for compact storage and for the guides:

    python -m benchmarks.store -- --rgb.codec h264 --flow.downscale 2
    python -m benchmarks.store -- --modalities rgb logmel --rgb.fps 15 --rgb.codec h264

With the latter, a window takes 2.3 requests on one node, including those that open the small dataset. The sizing in
docs/clusters.md assumes three.
"""

import argparse
import hashlib
import multiprocessing
import os
import statistics
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import cv2
import torch

from benchmarks.shared.job import ROOT, environment, make_manifest, preprocess_command
from benchmarks.shared.media import write_clips
from benchmarks.shared.object_store import object_store
from benchmarks.shared.table import table
from gblend.data.batches import measuring_loader, training_batches, training_loader
from gblend.data.run_data import RunData, load_run_data
from gblend.data.shared_loader import LoaderSettings
from gblend.recipes import paper_r3d50
from gblend.storage.shard_cache import ShardCache

REMOTE = "s3://bucket/data"
MAX_FETCHED, MIN_SPEED = 0.2, 0.8
CACHE_FRACTION = 0.01
BATCH = 8
"""Clips of a batch of all nodes together."""


def open_data(data: str, cache: ShardCache) -> RunData:
    """Open a dataset as a worker does whose node has no memory for decoded clips."""
    cv2.setNumThreads(1)
    torch.set_num_threads(1)
    return load_run_data(data, paper_r3d50(), LoaderSettings(cache=cache, memory_bytes=0))


def read_epoch(data: str, cache: ShardCache, rank: int, world: int) -> dict[tuple[str, int], str]:
    """Read one node's part of an epoch. Return a checksum of each window."""
    run, checksums = open_data(data, cache), {}
    order = training_batches(len(run.train), batch_size=BATCH, entropy=(0,), rank=rank, world=world)
    node = {"batch_size": BATCH, "rank": rank, "world": world}
    loaders = {
        "T": training_loader(run.train, order, (0,)),
        "T'": measuring_loader(run.train, run.train_slice, **node),
        "V": measuring_loader(run.heldout, range(len(run.heldout)), **node),
    }
    for part, batches in loaders.items():
        for batch in batches:
            for at, position in enumerate(batch.position.tolist()):
                arrays = b"".join(values[at].numpy().tobytes() for values in batch.arrays.values())
                checksums[part, position] = hashlib.sha256(arrays).hexdigest()
    return checksums


def samples_per_s(run: RunData, seed: int, *, epochs: int) -> float:
    """Read some epochs of random windows as one long epoch."""
    orders = (
        training_batches(len(run.train), batch_size=BATCH, entropy=(seed, epoch), rank=0, world=1)
        for epoch in range(epochs)
    )
    started_s = time.perf_counter()
    samples = sum(len(batch.position) for batch in training_loader(run.train, [b for o in orders for b in o], (seed,)))
    return samples / (time.perf_counter() - started_s)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.store", description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--clips", type=int, default=44, help="the training clips should fill whole batches")
    parser.add_argument("--latency-ms", type=float, default=50.0)
    parser.add_argument("--turns", type=int, default=3, help="repetitions of the measurement of speed")
    parser.add_argument("--check", action="store_true", help="exit with 1 if a budget is missed")
    parser.add_argument("flags", nargs="*", help="further flags of gblend preprocess, after --")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="gblend-store-") as temporary, object_store(Path(temporary)) as store:
        work, latency_s = Path(temporary), options.latency_ms / 1000
        names = write_clips(work / "videos", clips=options.clips, distinct=2, seconds=10.0)
        manifest, local = make_manifest(names, videos=work / "videos", out=work / "clips.parquet"), work / "bucket/data"
        flags = ["--rgb.fps=30", "--rgb.short-side-px=256", *options.flags]
        command = preprocess_command(manifest, work / "videos", local, *flags, clips_per_shard=10)
        subprocess.run(command, env=environment(), cwd=ROOT, check=True, capture_output=True)
        size = sum(path.stat().st_size for path in local.rglob("*") if path.is_file())
        os.environ.update(store.environment)

        def cache(name: str) -> ShardCache:
            return ShardCache(str(work / name), limit_bytes=int(CACHE_FRACTION * size))

        expected, rows, holds = read_epoch(str(local), cache("none"), 0, 1), [], True
        context = multiprocessing.get_context("forkserver")
        context.set_forkserver_preload(["gblend.data.run_data", "gblend.recipes", "s3fs"])
        for nodes, faults in ((1, {}), (4, {}), (1, {"throttle_every": 11, "drop_every": 13})):
            store.take_counts(latency_s=latency_s, **faults)
            with ProcessPoolExecutor(nodes, context) as pool:
                caches = [cache(f"{len(rows)}-{rank}") for rank in range(nodes)]
                parts = pool.map(read_epoch, [REMOTE] * nodes, caches, range(nodes), [nodes] * nodes)
                is_same = {key: checksum for part in parts for key, checksum in part.items()} == expected
            counts = store.take_counts(latency_s=latency_s)
            name = f"{nodes} node{'s' * (nodes > 1)}" + (f", {counts['faults']} faults" if faults else "")
            rows.append([f"{name}: bytes over the dataset", f"{counts['bytes'] / size:.3f}", f"at most {MAX_FETCHED}"])
            rows.append([f"{name}: requests per window", f"{counts['requests'] / len(expected):.1f}", ""])
            rows.append([f"{name}: windows equal those from the disk", "yes" if is_same else "NO", "yes"])
            holds &= is_same and counts["bytes"] <= MAX_FETCHED * size
        runs = [open_data(data, cache("speed")) for data in (str(local), REMOTE)]
        samples_per_s(runs[1], 0, epochs=1)  # Connections and indexes last for the whole run.
        turns = [[samples_per_s(run, turn, epochs=3) for run in runs] for turn in range(1, 1 + options.turns)]
        ratio = statistics.median(remote / disk for disk, remote in turns)
        rows.append(["samples per second from the disk", f"{statistics.median(disk for disk, _ in turns):.1f}", ""])
        rows.append(["samples per second from the store, over the disk", f"{ratio:.2f}", f"at least {MIN_SPEED}"])
        rows.append(["MB per clip", f"{size / options.clips / 1e6:.2f}", ""])
    print(table(["what", "measured", "budget"], rows))
    return int(options.check and not (holds and ratio >= MIN_SPEED))


if __name__ == "__main__":
    sys.exit(main())
