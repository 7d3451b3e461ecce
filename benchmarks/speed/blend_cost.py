"""Measures the CPU time of an ``online`` super-epoch with its probes, relative to naive training of the same epochs.

    python -m benchmarks.blend_cost [--clips 200] [--epochs 2] [--repeats 3] [--check]        (about five minutes)

In theory, the ratio is 3 for any number k of modalities. A super-epoch first trains k+1 probes. The probe of the fused
head costs as much as naive training, and the k probes of single modalities cost together about the same. Then the run
trains all heads, which costs as much again. Clips are decoded only twice, because all probes use the same batches.

One column of the table contains the time for measuring losses and the other one does not. The run is measured after
every epoch, as naive training is, and probes at their end. The last line has the highest ratio of both columns.

The script makes shards with clips of 2 s: textured frames (JPEG), flow and log-mel. Models, windows and optimizer are
those of the recipe small-cpu. Everything runs in one process on one thread. Every training is compared with the mean of
the naive trainings just before and after it, and the median of these ratios counts. Each random window that is cut from
a clip for training counts as one decode, for any number of models and modalities. Precise BatchNorm is off: it reads a
fixed number of batches for each model and epoch, which would be most of these few clips.
"""

import argparse
import statistics
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any
from unittest.mock import patch

import cv2
import numpy as np
import torch

from benchmarks.shared.table import table
from gblend.config import TrainConfig
from gblend.config.blend_config import PAPER, ROBUST
from gblend.data.run_data import RunData, load_run_data
from gblend.data.stored_clip_dataset import Sample, WindowDataset, WindowIndex
from gblend.methods import RunSpec
from gblend.networks.make_model import make_model
from gblend.recipes import small_cpu
from gblend.runs.trainer import Trainer
from gblend.schemas import FeatureSpec, RgbSpec, Task
from gblend.training.loop import make_optimizer
from gblend.training.snapshots import LossSnapshot, take_snapshot
from gblend.training.train_state import Learner, TrainState
from tests.support.shards import Clip, write_dataset

MAX_RATIO = 3.2
"""Limit for the CPU time of a super-epoch, relative to naive training."""
MAX_DECODES = 2.0
"""Limit for the decodes per clip and epoch: one for all probes together, one for the run."""

FRAMES, SIDE, FPS, MEL_FRAMES = 20, 48, 10.0, 200
MODALITY_SETS = (("rgb", "logmel"), ("rgb", "flow", "logmel"))
"""Sets of modalities. In theory, both have the same ratio."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Cost:
    """Cost of one training."""

    cpu_s: float
    """User and system time of this process."""
    measuring_s: float
    """Part of `cpu_s` for measuring losses on T' and V."""
    decodes: float
    """Decodes per clip of T and epoch."""

    @property
    def training_s(self) -> float:
        """CPU time without measuring losses."""
        return self.cpu_s - self.measuring_s


class CountedClips:
    """Wraps a dataset and counts the random windows that are cut from each clip."""

    def __init__(self, clips: WindowDataset, window_counts: Counter[int]) -> None:
        self.clips, self.window_counts = clips, window_counts

    @property
    def tasks(self) -> Mapping[str, Task]:
        """Tasks of the wrapped dataset."""
        return self.clips.tasks

    def __len__(self) -> int:
        return len(self.clips)

    def __getitem__(self, window_index: WindowIndex) -> Sample:
        if window_index[1] is not None:
            self.window_counts[window_index[0]] += 1
        return self.clips[window_index]

    def select_modalities(self, modalities: tuple[str, ...]) -> "CountedClips":
        """Return the dataset with fewer modalities and the same counter."""
        return CountedClips(self.clips.select_modalities(modalities), self.window_counts)


def write_clips(folder: Path, count: int) -> str:
    """Write a dataset with ``count`` training clips in three classes, and return its path."""
    rng = np.random.default_rng(0)
    spec = FeatureSpec(rgb=RgbSpec(fps=FPS, fixed_size_px=(SIDE, SIDE)))

    def images(frames: int, height: int, width: int, channels: int) -> np.ndarray:
        coarse = rng.integers(0, 256, (frames, 6, 6, channels), dtype=np.uint8)
        return np.stack([cv2.resize(c, (width, height), interpolation=cv2.INTER_CUBIC) for c in coarse])

    def clip(name: str, number: int) -> Clip:
        return Clip(
            name=name,
            label=number % 3,
            frames=images(FRAMES, SIDE, SIDE, 3),
            flow=images(FRAMES - 1, 2 * SIDE, SIDE, 1).reshape(FRAMES - 1, 2 * SIDE, SIDE),
            logmel=rng.normal(16.0, 8.0, (MEL_FRAMES, spec.logmel.mels)).astype(np.float16),
        )

    splits = {split: [clip(f"{split}{i}", i) for i in range(size)] for split, size in (("train", count), ("val", 6))}
    return write_dataset(folder, splits, spec=spec)


def train(method: str, data: RunData, config: TrainConfig) -> Cost:
    """Train one run with its probes, without scores on val and test, and return the cost."""
    window_counts: Counter[int] = Counter()
    counting_data = replace(data, train=CountedClips(data.train, window_counts))
    joint = make_model(data.modalities, data.classes, config.model, seed=0, shapes=data.shapes)
    model = joint.branch("fused") if method == "naive" else joint
    state = TrainState(learners=[Learner(model=model, weights={}, optimizer=make_optimizer(model, config))])
    run = Trainer(data=counting_data, config=config, spec=RunSpec(method=method, seed=0), train_state=state, needed={})
    measuring_s = 0.0

    def timed(*arguments: Any, **options: Any) -> LossSnapshot:
        nonlocal measuring_s
        started_s = time.process_time()
        snapshot = take_snapshot(*arguments, **options)
        measuring_s += time.process_time() - started_s
        return snapshot

    with patch("gblend.runs.history.take_snapshot", timed), patch("gblend.estimation.probes.take_snapshot", timed):
        started_s = time.process_time()
        run.train()
        cpu_s = time.process_time() - started_s
    decodes = window_counts.total() / len(data.train) / config.epochs
    return Cost(cpu_s=cpu_s, measuring_s=measuring_s, decodes=decodes)


def settings(modalities: tuple[Any, ...], epochs: int, **blend: Any) -> TrainConfig:
    """Return the recipe small-cpu with one super-epoch and other settings of ``blend``."""
    base = small_cpu().with_settings({"precise_bn_iters": 0})
    one_super_epoch = replace(base.blend, first_epochs=epochs, **{**PAPER, **blend})
    return replace(base, modalities=modalities, epochs=epochs, blend=one_super_epoch)


def compare(data_path: str, modalities: tuple[str, ...], *, epochs: int, repeats: int) -> list[list[object]]:
    """Return the rows of the table for one set of modalities."""
    plain = settings(modalities, epochs)
    variants = {
        "all heads, no probes": ("equal", plain),
        "super-epoch, probes side by side": ("online", plain),
        "super-epoch, probes one by one": ("online", settings(modalities, epochs, probes="sequential")),
        "super-epoch, probes on half of T": ("online", settings(modalities, epochs, probe_fraction=0.5)),
        "super-epoch, robust": ("online", settings(modalities, epochs, **ROBUST)),
    }
    loaded = {variant: load_run_data(data_path, config) for variant, (_, config) in variants.items()}
    naive_data = load_run_data(data_path, plain)
    train("naive", naive_data, plain)  # The first training is slower, because caches are empty.
    before = train("naive", naive_data, plain)
    costs: dict[str, list[Cost]] = {variant: [] for variant in ("naive", *variants)}
    ratios, training_ratios = ({variant: [] for variant in variants} for _ in range(2))
    for _ in range(repeats):
        for variant, (method, config) in variants.items():
            cost = train(method, loaded[variant], config)
            after = train("naive", naive_data, plain)
            costs["naive"].append(after)
            costs[variant].append(cost)
            ratios[variant].append(2 * cost.cpu_s / (before.cpu_s + after.cpu_s))
            training_ratios[variant].append(2 * cost.training_s / (before.training_s + after.training_s))
            before = after
    return [
        [
            " + ".join(modalities),
            variant,
            statistics.median(cost.cpu_s for cost in variant_costs),
            *(statistics.median(ratio[variant]) if variant in variants else 1.0 for ratio in (ratios, training_ratios)),
            variant_costs[0].decodes,
        ]
        for variant, variant_costs in costs.items()
    ]


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--clips", type=int, default=200, help="number of training clips, including the holdout set")
    parser.add_argument("--epochs", type=int, default=2, help="number of epochs of the super-epoch")
    parser.add_argument("--repeats", type=int, default=3)
    parser.add_argument("--check", action="store_true", help="exit with 1 if a limit is exceeded")
    args = parser.parse_args()
    torch.set_num_threads(1)
    rows: list[list[object]] = []
    with tempfile.TemporaryDirectory() as folder:
        data = write_clips(Path(folder), args.clips)
        for modalities in MODALITY_SETS:
            rows += compare(data, modalities, epochs=args.epochs, repeats=args.repeats)
    print(
        table(["modalities", "training", "CPU s", "over naive", "without measuring", "decodes per clip, epoch"], rows)
    )
    exact = [row for row in rows if row[1] == "super-epoch, probes side by side"]
    ratio = max(float(str(value)) for row in exact for value in row[3:5])
    decodes = max(float(str(row[5])) for row in exact)
    print(
        f"CPU time of an online super-epoch over naive training: {ratio:.2f} (limit {MAX_RATIO}), "
        f"decodes per clip and epoch: {decodes:g} (limit {MAX_DECODES:g})"
    )
    return int(args.check and (ratio > MAX_RATIO or decodes > MAX_DECODES))


if __name__ == "__main__":
    sys.exit(main())
