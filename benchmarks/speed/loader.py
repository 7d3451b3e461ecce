"""Measures how fast training windows are read: on the path of the guides, and beside a plain loop.

    python -m benchmarks.loader [VIDEO ...] [--only guides|loop] [--check]        (about ten minutes)

The first table has the path of the Kinetics guide, beside release 0.6.0, TorchCodec, decord and SPDL
(`benchmarks.speed.guide_path`). Give it real videos of about 10 s and 256 px; without any, it renders some.

The second compares the loader with a plain loop that maps, decodes and crops the same windows of JPEG frames.
Its clips are as large as after preprocessing: 10 s at 10 frames/s with a short side of 128 px, as JPEG frames, flow and
log-mel in shards of 40 clips. Two tasks have the windows of the recipe small-cpu (8 frames, every second one, resized
and cropped). The third has windows like those of the paper, at a smaller size (16 frames, flow, scale jitter, mirroring
and masks).

The plain loop is what an engineer would write for this task alone: `pyarrow` memory maps, one `cv2.imdecode`, one
resize and one crop per frame, and arrays stacked into tensors. It knows the position of every window in advance. The
loader also chooses windows and masks, checks files, and makes complete training batches. Both read the same windows in
the same order in one process on one thread, and the script first checks that their arrays are identical.

Another row has the same windows from memory, where they are once they were decoded.

Both run in turns. Each pass of the loader is compared with the passes of the loop before and after it, and the median
of these ratios counts. Loader processes and Ray Data (``--ingest ray``) use other cores, so the table compares their
elapsed time and not their CPU time. With ``--beside CHECKOUT``, the table compares Ray Data with that of another
checkout instead.

On an AMD EPYC, the loader reads 0.93 to 1.03 times the plain loop's windows per CPU second (``--only loop``).
"""

import argparse
import os
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import cv2
import numpy as np
import pyarrow as pa
import torch

from benchmarks.shared.job import ROOT
from benchmarks.shared.media import write_clips as write_videos
from benchmarks.shared.table import table
from benchmarks.speed.guide_path import MIN_CLIPS, compare_guide_path
from benchmarks.speed.ray_passes import compare_passes
from gblend.config import InputConfig, TrainConfig
from gblend.data.batches import Batch, training_batches, training_loader
from gblend.data.choose_window import Window, choose_window
from gblend.data.run_data import RunData, load_run_data
from gblend.data.shared_loader import LoaderSettings
from gblend.data.stored_clip_dataset import StoredClipDataset
from gblend.data.windows import frame_indices, mel_positions
from gblend.recipes import small_cpu
from gblend.schemas import FeatureSpec, FlowSpec, RgbSpec
from gblend.workers.ray_loader import feed_from_ray
from gblend.workers.session import connect
from tests.support.shards import Clip, write_dataset

MIN_RATIO = 0.95
"""Lower limit for the samples per CPU second, relative to the plain loop."""

FPS, SECONDS, HEIGHT, WIDTH = 10.0, 10, 128, 170
PER_SHARD = 40
ENTROPY = (0, 0, 0)


@dataclass(frozen=True, kw_only=True, slots=True)
class Task:
    """Windows to read."""

    name: str
    """Name in the table."""
    modalities: tuple[str, ...]
    """Modalities of the model."""
    input: InputConfig
    """Length, size and augmentation of the windows."""

    def config(self) -> TrainConfig:
        """Return the configuration of a run that reads these windows."""
        return replace(small_cpu(), modalities=self.modalities, input=self.input)


TASKS = (
    Task(name="small-cpu: rgb, logmel", modalities=("rgb", "logmel"), input=small_cpu().input),
    Task(name="small-cpu: rgb, flow, logmel", modalities=("rgb", "flow", "logmel"), input=small_cpu().input),
    Task(
        name="16 x 112 px, augmented",
        modalities=("rgb", "flow", "logmel"),
        input=InputConfig(
            frames=16,
            scale_px=128,
            jitter_px=(128, 160),
            crop_px=112,
            flip="horizontal",
            time_masks=(2, 20),
            band_masks=(2, 8),
        ),
    ),
)


def write_clips(folder: Path, count: int) -> str:
    """Write a dataset with ``count`` training clips and two test clips, and return its path.

    Only four clips are distinct, because encoding takes long.
    """
    rng = np.random.default_rng(0)
    rgb = RgbSpec(fps=FPS, short_side_px=HEIGHT)
    spec = FeatureSpec(rgb=rgb, flow=FlowSpec(preset="fast"), format_version=4)  # Earlier checkouts read it.
    frames = int(FPS * SECONDS)

    def images(height: int, channels: int) -> np.ndarray:
        """Return moving textured images, which need about as many bytes per frame as camera footage."""
        coarse = rng.integers(0, 256, (40, 60, channels), dtype=np.uint8)
        large = cv2.resize(coarse, (2 * WIDTH, 2 * height), interpolation=cv2.INTER_CUBIC).reshape(
            2 * height, 2 * WIDTH, channels
        )
        return np.stack([large[i % height :, i % WIDTH :][:height, :WIDTH] for i in range(frames)])

    kinds = [
        {
            "frames": images(HEIGHT, 3),
            "flow": images(2 * HEIGHT, 1)[:-1, ..., 0],
            "logmel": rng.normal(16.0, 8.0, (SECONDS * 100, spec.logmel.mels)).astype(np.float16),
        }
        for _ in range(4)
    ]
    splits = {
        split: [Clip(name=f"{split}{i}", label=i % 3, **kinds[i % 4]) for i in range(size)]
        for split, size in (("train", count), ("test", 2))
    }
    return write_dataset(folder, splits, spec=spec, per_shard=PER_SHARD)


class PlainLoop:
    """Plain loop that maps shards, decodes frames and cuts windows."""

    def __init__(self, run: RunData, task: Task, data: str, batches: list[list[int]]) -> None:
        assert isinstance(run.train, StoredClipDataset)
        index = run.train.index
        self.task = task
        self.spec = FeatureSpec(rgb=RgbSpec(fps=FPS, short_side_px=HEIGHT))
        self.files = {
            (shard, name): pa.ipc.open_file(pa.memory_map(f"{data}/{shard}/{name}.arrow"))
            for shard in set(index.shards)
            for name in task.modalities
        }
        self.labels = torch.tensor(index.labels[""].to_pylist())
        self.batches = [[(i, index.shards[i], int(index.rows[i]), self._window(run, i)) for i in b] for b in batches]

    def _window(self, run: RunData, i: int) -> Window:
        assert isinstance(run.train, StoredClipDataset)
        clip = run.train.reader.read(run.train.index.shards[i], int(run.train.index.rows[i]))
        return choose_window(clip, self.task.input, np.random.default_rng((*ENTROPY, i)), spec=self.spec)

    def __iter__(self) -> Iterator[tuple[dict[str, torch.Tensor], torch.Tensor]]:
        for batch in self.batches:
            arrays: dict[str, list[np.ndarray]] = {name: [] for name in self.task.modalities}
            for _, shard, row, window in batch:
                for name in self.task.modalities:
                    stored = self.files[shard, name].get_batch(row)
                    arrays[name].append(
                        self._audio(stored, window) if name == "logmel" else self._images(name, stored, window)
                    )
            yield (
                {name: torch.from_numpy(np.stack(samples)) for name, samples in arrays.items()},
                self.labels[[i for i, *_ in batch]],
            )

    def _images(self, name: str, stored: pa.RecordBatch, window: Window) -> np.ndarray:
        settings, crop = self.task.input, self.task.input.crop_px
        images = stored.column("frames" if name == "rgb" else "fields")[0].values
        short = window.short_side_px or settings.scale_px or HEIGHT
        size = (round(WIDTH * (short / HEIGHT)), short)
        side = crop
        if window.short_side_px:  # Scale jitter crops first.
            size, side = (WIDTH, HEIGHT), round(crop * HEIGHT / short)
        top, left = round(window.top * (size[1] - side)), round(window.left * (size[0] - side))
        interpolation = cv2.INTER_AREA if short < HEIGHT else cv2.INTER_LINEAR
        channels = (crop, crop, 3) if name == "rgb" else (2, crop, crop)
        windows = np.empty((settings.frames, *channels), np.uint8)
        shown = frame_indices(window.start_frame, stored=len(images), frames=settings.frames, step=settings.frame_step)
        for at, i in enumerate(shown.tolist()):
            data = np.frombuffer(images[i].as_buffer(), dtype=np.uint8)
            image = cv2.imdecode(data, cv2.IMREAD_COLOR_RGB if name == "rgb" else cv2.IMREAD_GRAYSCALE)
            assert image is not None
            planes, targets = (
                ([image], [windows[at]]) if name == "rgb" else (image.reshape(2, HEIGHT, WIDTH), windows[at])
            )
            for plane, target in zip(planes, targets, strict=True):
                if size[1] != HEIGHT:
                    plane = cv2.resize(plane, size, interpolation=interpolation)
                plane = plane[top : top + side, left : left + side]
                if side != crop:
                    plane = cv2.resize(plane, (crop, crop), interpolation=interpolation)
                if window.mirrored:
                    cv2.flip(plane, 1, target)
                else:
                    target[:] = plane
        if name == "flow" and window.mirrored:
            windows[:, 0] = 255 - windows[:, 0]
        return windows

    def _audio(self, stored: pa.RecordBatch, window: Window) -> np.ndarray:
        settings, spec = self.task.input, self.spec.logmel
        values = stored.column("values").flatten().to_numpy().reshape(-1, spec.mels).astype(np.float32)
        at = mel_positions(
            start_s=window.start_frame / FPS,
            window_s=settings.frames * settings.frame_step / FPS,
            hop_s=spec.hop_s,
            frames=settings.mel_frames,
            alignment="stretch",
        )
        lower = np.floor(at).astype(int)
        share = (at - lower).astype(np.float32)[:, None]
        padded = np.concatenate([values, np.full((1, spec.mels), spec.silence, np.float32)])
        below, above = np.minimum(lower, len(values)), np.minimum(lower + 1, len(values))
        logmel = padded[below] * (1.0 - share) + padded[above] * share
        for masks, width, axis in (
            (window.time_masks, settings.time_masks[1], 0),
            (window.band_masks, settings.band_masks[1], 1),
        ):
            for mask_width, offset in masks:
                covered = mask_width * width
                start = int(offset * (logmel.shape[axis] - covered))
                np.moveaxis(logmel, axis, 0)[start : start + int(covered)] = spec.mean
        return logmel


def require_same(loader: Sequence[Batch], loop: PlainLoop) -> None:
    """Check that the loader and the plain loop give identical arrays and labels."""
    for batch, (arrays, labels) in zip(loader, loop, strict=True):
        assert torch.equal(batch.labels[""], labels)
        for name, values in arrays.items():
            assert torch.equal(batch.arrays[name], values), f"{name} differs"


@dataclass(frozen=True, kw_only=True, slots=True)
class Cost:
    """Time of one pass over all batches."""

    cpu_s: float
    """User and system time of this process."""
    wall_s: float
    """Elapsed time."""


def spend(batches: Callable[[], Iterator | PlainLoop]) -> Cost:
    """Read all batches once and return the time."""
    cpu_s, wall_s = time.process_time(), time.perf_counter()
    for _ in batches():
        pass
    return Cost(cpu_s=time.process_time() - cpu_s, wall_s=time.perf_counter() - wall_s)


def compare(data: str, task: Task, *, rounds: int, processes: Sequence[int]) -> list[list[object]]:
    """Return the rows of the table for one task: loader, loader processes, Ray Data and plain loop."""
    run = load_run_data(data, task.config(), LoaderSettings(memory_bytes=0))
    batches = training_batches(len(run.train), batch_size=16, entropy=ENTROPY, rank=0, world=1)
    loop = PlainLoop(run, task, data, batches)
    readers = {"in this process": run} | {
        f"{count} loader process{'es' if count > 1 else ''}": load_run_data(
            data, task.config(), LoaderSettings(processes=count, memory_bytes=0)
        )
        for count in processes
    }
    readers["in this process, from memory"] = load_run_data(data, task.config(), LoaderSettings())
    readers["Ray Data, one reader"] = load_run_data(data, task.config(), LoaderSettings(memory_bytes=0))
    feed_from_ray(readers["Ray Data, one reader"], readers=1, device=torch.device("cpu"))
    ratios: dict[str, list[tuple[float, float]]] = {reader: [] for reader in readers}
    costs: dict[str, list[Cost]] = {reader: [] for reader in ("plain loop", *readers)}
    for reader_data in readers.values():
        require_same(list(training_loader(reader_data.train, batches, ENTROPY)), loop)
    before = spend(lambda: loop)
    for _ in range(rounds):
        for reader, reader_data in readers.items():
            cost = spend(lambda reader_data=reader_data: training_loader(reader_data.train, batches, ENTROPY))
            after = spend(lambda: loop)
            ratios[reader].append(
                ((before.cpu_s + after.cpu_s) / 2 / cost.cpu_s, (before.wall_s + after.wall_s) / 2 / cost.wall_s)
            )
            costs[reader].append(cost)
            costs["plain loop"].append(after)
            before = after
    return [
        [
            task.name,
            reader,
            len(run.train) / statistics.median(cost.wall_s for cost in reader_costs),
            statistics.median(cpu for cpu, _ in ratios[reader]) if reader.startswith("in this process") else "-",
            statistics.median(wall for _, wall in ratios[reader]) if reader in readers else 1.0,
        ]
        for reader, reader_costs in costs.items()
    ]


def compare_with_loop(data: str, *, rounds: int, processes: Sequence[int]) -> tuple[str, bool]:
    """Return the second table, and whether its limit holds."""
    with connect(num_cpus=2):
        rows = [row for task in TASKS for row in compare(data, task, rounds=rounds, processes=processes)]
    headers = ["windows", "read by", "samples/s", "samples/CPU-s over plain loop", "samples/s over plain loop"]
    ratio = min(float(str(row[3])) for row in rows if row[1] == "in this process")
    verdict = f"samples per CPU second of the loader over the plain loop: {ratio:.2f} (limit {MIN_RATIO:.2f})"
    return f"{table(headers, rows)}\n{verdict}", ratio >= MIN_RATIO


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("videos", nargs="*", type=Path, help="source videos of the first table")
    parser.add_argument("--only", choices=("guides", "loop"), help="measure one of the tables")
    parser.add_argument("--clips", type=int, default=240, help="training clips of the second table, including V")
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--processes", type=int, nargs="*", default=[1, 2], help="numbers of loader processes")
    parser.add_argument("--check", action="store_true", help="exit with 1 if a limit is missed")
    parser.add_argument("--beside", metavar="CHECKOUT", help="compare Ray Data with the code of another checkout")
    args = parser.parse_args()
    torch.set_num_threads(1)
    cv2.setNumThreads(1)
    holds = True
    with tempfile.TemporaryDirectory() as folder:
        work = Path(folder)
        if args.beside is not None:
            data = write_clips(work, args.clips)
            print(compare_passes(data, [ROOT, os.path.abspath(args.beside)], rounds=args.rounds))
            return 0
        if args.only != "loop":
            if not (videos := args.videos):
                print("no videos are given, so the first table is that of rendered ones", file=sys.stderr)
                names = write_videos(work / "rendered", clips=MIN_CLIPS, distinct=MIN_CLIPS, seconds=10.0)
                videos = [work / "rendered" / name for name in names]
            text, holds = compare_guide_path(videos, work, rounds=args.rounds)
            print(text, end="\n\n", flush=True)
        if args.only != "guides":
            data = write_clips(work / "loop", args.clips)
            text, loop_holds = compare_with_loop(data, rounds=args.rounds, processes=args.processes)
            print(text)
            holds &= loop_holds
    return int(args.check and not holds)


if __name__ == "__main__":
    sys.exit(main())
