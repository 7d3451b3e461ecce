"""Datasets of features whose classes overlap, made from a table."""

from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

import gblend as gb

SPLITS = np.array(["train"] * 120 + ["val"] * 60 + ["test"] * 60)
CLASSES = np.arange(len(SPLITS)) % 3

ABOVE_CHANCE = 1 / 3 + 4 * (2 / 9 / 60) ** 0.5
"""Four standard errors above guessing, on val or test."""

SHORT = gb.recipes.features().with_settings({"epochs": 3, "min_epoch_steps": 8})


def noisy_vectors(width: int, *, seed: int) -> np.ndarray:
    """Return a vector per clip, whose channels differ in scale and offset."""
    rng = np.random.default_rng(seed)
    values = rng.normal(size=(3, width))[CLASSES] * 2 / width**0.5 + rng.normal(size=(len(CLASSES), width))
    return (values * rng.uniform(0.1, 10, width) + rng.normal(0, 5, width)).astype(np.float32)


def write_features(folder: Path, features: dict, labels: dict | None = None, splits: np.ndarray = SPLITS) -> gb.Dataset:
    """Write a dataset. ``features`` has a tensor or None per clip, by modality."""
    columns = {"id": [f"clip{at:03}" for at in range(len(splits))], "split": splits}
    columns |= labels or {"label": [f"class{at}" for at in CLASSES]}
    columns |= {name: [None if x is None else x.tolist() for x in values] for name, values in features.items()}
    folder.mkdir(exist_ok=True)
    pq.write_table(pa.table(columns), folder / "table.parquet")
    clips = gb.Manifest.from_table(folder / "table.parquet", videos=folder / "table.parquet")
    return gb.preprocess(clips, out=folder / "data")
