"""Measures the CPU time of training on feature vectors, relative to a plain PyTorch loop on arrays.

    python -m benchmarks.features [--clips 6000] [--epochs 12] [--method equal] [--data DIR] [--check]     (one minute)

gblend's side is what a worker of ``gblend train features`` does for a run: it reads a dataset directory, trains,
measures losses on T' and V after every epoch, and writes its records and state. The plain loop has the same model,
optimizer and batches in memory, and measures the same clips in one forward pass each. It cannot resume, and writes
nothing.

Both train in one process and take turns, one epoch at a time. Each epoch of gblend is compared with the plain ones just
before and after it, and the median of these ratios counts. The first epoch is not measured. Without ``--data``, the
script makes a table of features and preprocesses it, which takes most of its time.

On an AMD EPYC, with RAVDESS as ``--data``, gblend takes 1.35 times the CPU time of the plain loop.
"""

import argparse
import statistics
import sys
import tempfile
import time
from dataclasses import replace
from functools import partial
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import torch
import torch.nn.functional as F
from torch import Tensor

from benchmarks.shared.table import table
from benchmarks.speed.turns import AfterStep, in_turns
from gblend.api.settings.resolve import resolve_config
from gblend.config import TrainConfig
from gblend.data.batches import Batch, measuring_loader, passes_per_epoch
from gblend.data.run_data import RunData, load_run_data
from gblend.data.shared_loader import LoaderSettings
from gblend.data.stored_clip_dataset import WindowDataset
from gblend.methods import RunSpec
from gblend.networks.make_model import make_model
from gblend.networks.model import BlendModel
from gblend.pipelines.annotations.user_table import from_csv
from gblend.pipelines.build_manifest import build_manifest
from gblend.pipelines.dataset import PreprocessConfig, preprocess
from gblend.pipelines.manifest import write_manifest
from gblend.pipelines.media.listing import list_root
from gblend.pipelines.media.root import MediaRoot
from gblend.recipes import features
from gblend.runs.runner import Runner
from gblend.schemas.heads import FUSED

MAX_RATIO = 1.5
"""Upper limit for the CPU time of an epoch, relative to the plain loop."""

DIMS = {"phone": 26, "rotation": 26, "sound": 28, "watch": 46}
"""Length of the vectors of each modality. Those of recorded sensors are about as long."""

CLASSES = 6


def write_features(folder: Path, clips: int) -> str:
    """Write a dataset of feature vectors, four fifths of them for training, and return its path."""
    rng = np.random.default_rng(0)
    labels = rng.integers(0, CLASSES, clips)
    columns = {
        "id": [f"clip{i}" for i in range(clips)],
        "split": [("train", "train", "train", "train", "val" if i % 2 else "test")[i % 5] for i in range(clips)],
        "label": [f"class {label}" for label in labels],
    }
    for name, dim in DIMS.items():
        vectors = rng.normal(size=(CLASSES, dim))[labels] + 2 * rng.normal(size=(clips, dim))
        columns[name] = pa.array(list(vectors.astype(np.float32)))
    path, manifest, data = (str(folder / name) for name in ("features.parquet", "clips.parquet", "data"))
    pq.write_table(pa.table(columns), path)
    write_manifest(build_manifest(from_csv(path, videos=path), files=list_root(MediaRoot(url=path)).files)[0], manifest)
    preprocess(PreprocessConfig(manifest=manifest, videos=path, out=data, clips_per_shard=1000))
    return data


def all_clips(data: WindowDataset, positions: range | list[int]) -> Batch:
    """Return clips as one batch."""
    (batch,) = measuring_loader(data, positions, batch_size=len(positions), rank=0, world=1)
    return batch


def plain_loop(data: RunData, config: TrainConfig, heads: tuple[str, ...], after_epoch: AfterStep) -> None:
    """Train with plain PyTorch on arrays."""
    model = make_model(data.modalities, data.classes, config.model, seed=0, shapes=data.shapes)
    train = all_clips(data.train, range(len(data.train)))
    measured = [all_clips(data.train, list(data.train_slice)), all_clips(data.heldout, range(len(data.heldout)))]
    optim = config.optim
    optimizer = torch.optim.AdamW(model.parameters(), optim.learning_rate, weight_decay=optim.weight_decay, fused=True)
    steps, passes = round(len(data.train) / config.batch_size), passes_per_epoch(len(data.train), config)
    schedule = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, config.epochs * passes * steps)
    for _ in range(config.epochs):
        model.train()
        for chosen in (batch for _ in range(passes) for batch in torch.randperm(len(data.train)).tensor_split(steps)):
            outputs = logits({name: values[chosen] for name, values in train.arrays.items()}, model, heads)
            losses = [F.cross_entropy(values, train.labels[""][chosen]) for values in outputs.values()]
            optimizer.zero_grad()
            (torch.stack(losses).sum() / len(heads)).backward()
            optimizer.step()
            schedule.step()
        model.eval()
        with torch.no_grad():
            for batch in measured:
                for values in logits(batch.arrays, model, heads).values():
                    F.cross_entropy(values, batch.labels[""], reduction="none").numpy()
                    (values.argmax(1) == batch.labels[""]).numpy()
        after_epoch()


def logits(inputs: dict[str, Tensor], model: BlendModel, heads: tuple[str, ...]) -> dict[str, Tensor]:
    """Return the logits of some heads."""
    read = {name: encoder(inputs[name]) for name, encoder in model.encoders.items() if {name, FUSED} & set(heads)}
    assert model.fusion is not None
    return {
        name: model.heads[name](model.fusion(list(read.values())) if name == FUSED else read[name]) for name in heads
    }


def gblend_loop(
    data: RunData, config: TrainConfig, method: str, data_path: str, out: str, after_epoch: AfterStep
) -> None:
    """Train as a worker does."""
    runner = Runner(data=data, config=config, data_path=data_path, after_epoch=lambda _: after_epoch())
    runner.run(RunSpec(method=method, seed=0), out)


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--clips", type=int, default=6000, help="clips of the table that the script makes")
    parser.add_argument("--data", help="dataset directory with features, instead of that table")
    parser.add_argument("--epochs", type=int, default=12)
    parser.add_argument("--method", choices=["equal", "naive"], default="equal")
    parser.add_argument("--check", action="store_true", help="exit with 1 if gblend takes longer than the limit")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        path = args.data or write_features(Path(folder), args.clips)
        config = replace(resolve_config(features(), data=path, out=path), epochs=args.epochs)
        started_s = time.process_time()
        data = load_run_data(path, config, LoaderSettings())
        all_clips(data.train, [0])
        opened_s = time.process_time() - started_s
        heads = (FUSED,) if args.method == "naive" else (*data.modalities, FUSED)
        plain, ours = in_turns(
            [
                partial(plain_loop, data, config, heads),
                partial(gblend_loop, data, config, args.method, path, f"{folder}/run"),
            ],
            steps=1,
            clock=time.process_time,
        )
    ratios = [ours_s / ((a + b) / 2) for a, b, ours_s in zip(plain[1:], plain[2:], ours[1:], strict=False)]
    rows = [
        ["plain loop", len(data.train), 1000 * statistics.median(plain[1:]), "-"],
        [f"gblend, {args.method}", len(data.train), 1000 * statistics.median(ours[1:]), opened_s],
    ]
    print(table(["training on features", "clips", "CPU ms per epoch", "CPU s to open"], rows))
    ratio = statistics.median(ratios)
    print(f"CPU time of an epoch on features over the plain loop: {ratio:.2f} (limit {MAX_RATIO})")
    return int(args.check and ratio > MAX_RATIO)


if __name__ == "__main__":
    sys.exit(main())
