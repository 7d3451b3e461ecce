"""Inputs with the shape of Kinetics-400, AudioSet and EPIC-KITCHENS-100, and trivial content, for `benchmarks.scale`.

The first two are tables with two short vectors per clip, and the real numbers of clips, classes and labels. The third
has segments of long, tiny videos.
"""

import os
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from benchmarks.shared.media import write_clip

CHANNELS = 16
SEGMENTS_PER_VIDEO, SEGMENT_S = 67, 1.0


@dataclass(frozen=True, kw_only=True, slots=True)
class Shape:
    """A dataset to rehearse."""

    clips: int
    """Size of the real dataset."""
    fraction: float
    """Part of it that is rehearsed."""
    write: Callable[[Path, int], str]
    """Writes ``clips.parquet`` with so many clips into a folder, and returns the name of the video root in it."""
    preprocess: str = ""
    """Flags of ``gblend preprocess``."""
    train: str = "features"
    """Recipe and flags of ``gblend train``."""


def write_kinetics(folder: Path, clips: int) -> str:
    """400 classes of equal size, with val and test."""
    rng = np.random.default_rng(0)
    labels = rng.integers(400, size=clips)
    signal = rng.normal(size=(400, 2 * CHANNELS))[labels]
    return _write_table(folder, _names("action", 400, labels), signal, _splits(np.arange(clips), val=0.065, test=0.13))


def write_audioset(folder: Path, clips: int) -> str:
    """527 classes with a long tail, and one to three of them per clip. Val is what `manifest audioset` holds out."""
    rng = np.random.default_rng(0)
    classes = audioset_labels(rng, clips)
    offsets, flat = classes.offsets.to_numpy(), classes.values.to_numpy()
    labels = pa.ListArray.from_arrays(classes.offsets, _names("event", 527, flat))
    signal = np.add.reduceat(rng.normal(size=(527, 2 * CHANNELS)).astype(np.float32)[flat], offsets[:-1])
    return _write_table(folder, labels, signal, _splits(np.arange(clips), val=0.1, test=0.01))


def audioset_labels(rng: np.random.Generator, clips: int) -> pa.ListArray:
    """Draw one to three of 527 classes for each clip."""
    drawn = np.sort(_long_tail(rng, 527, (clips, 3)), axis=1)
    is_kept = (np.diff(drawn, axis=1, prepend=-1) > 0) & (rng.random(drawn.shape) < [1.0, 0.5, 0.5])
    offsets = np.concatenate([[0], np.cumsum(is_kept.sum(axis=1))])
    return pa.ListArray.from_arrays(pa.array(offsets, pa.int32()), pa.array(drawn[is_kept], pa.int32()))


def write_epic(folder: Path, clips: int) -> str:
    """97 verbs and 300 nouns, for segments of videos that are links to one file."""
    rng, (videos, segments) = np.random.default_rng(0), np.divmod(np.arange(clips), SEGMENTS_PER_VIDEO)
    names = [f"P{number:04d}.mp4" for number in range(videos[-1] + 1)]
    (folder / "videos").mkdir()
    first = folder / "videos" / names[0]
    write_clip(first, seed=0, seconds=SEGMENTS_PER_VIDEO * SEGMENT_S, height=32, width=48, fps=4)
    for name in names[1:]:
        os.link(first, folder / "videos" / name)
    columns = {
        "path": pa.array(names).take(videos),
        "start": segments * SEGMENT_S,
        "end": (segments + 1) * SEGMENT_S,
        "split": _splits(videos, val=0.15, test=0.15),
        "label.verb": _names("verb", 97, _long_tail(rng, 97, (clips,))),
        "label.noun": _names("noun", 300, _long_tail(rng, 300, (clips,))),
    }
    pq.write_table(pa.table(columns), folder / "clips.parquet")
    return "videos"


def _long_tail(rng: np.random.Generator, classes: int, shape: tuple[int, ...]) -> np.ndarray:
    """Draw classes by Zipf's law."""
    weights = 1 / np.arange(1, classes + 1)
    return rng.choice(classes, size=shape, p=weights / weights.sum())


def _names(word: str, classes: int, labels: np.ndarray) -> pa.Array:
    return pa.array([f"{word} {number:03d}" for number in range(classes)]).take(labels)


def _splits(groups: np.ndarray, *, val: float, test: float) -> np.ndarray:
    """Return the split of each clip, given the number of its group. The last groups are val and test."""
    remaining = 1 - (groups + 0.5) / (groups[-1] + 1)
    return np.where(remaining < test, "test", np.where(remaining < test + val, "val", "train"))


def _write_table(folder: Path, labels: pa.Array, signal: np.ndarray, splits: np.ndarray) -> str:
    values = (signal + np.random.default_rng(1).normal(scale=1.3, size=signal.shape)).astype(np.float32)
    columns = {"id": [f"v{number:010d}_000010_000020" for number in range(len(values))], "label": labels}
    for name, part in (("visual", values[:, :CHANNELS]), ("acoustic", values[:, CHANNELS:])):
        columns[name] = pa.FixedSizeListArray.from_arrays(part.ravel(), CHANNELS)
    pq.write_table(pa.table({**columns, "split": splits}), folder / "clips.parquet")
    return "clips.parquet"


SHAPES = {
    "kinetics": Shape(clips=240_000, fraction=1.0, write=write_kinetics),
    "audioset": Shape(clips=2_000_000, fraction=1.0, write=write_audioset),
    "epic": Shape(
        clips=67_000,
        fraction=0.1,
        write=write_epic,
        preprocess="--modalities rgb logmel --rgb.fps 4 --rgb.short-side-px 16",
        train="small-cpu --input.frames 2 --input.frame-step 1 --input.crop-px 8 --input.scale-px 8 "
        "--input.mel-frames 8 --model.visual-layers 1 --model.visual-width 4 --model.audio-layers 1 "
        "--model.audio-width 4 --batch-size 128 --cache-gib 0.001",
    ),
}
