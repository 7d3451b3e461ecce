"""Finds the few training clips that make up nearly all the variance of a tensor, such as those with a fill value.

Standardizing then leaves the other clips alike, and a model learns nothing from the modality. A few extreme clips that
differ from channel to channel, as with rare words, or that are the end of a long tail, are not meant.
"""

import json
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial

import numpy as np
import pyarrow as pa
from jaxtyping import Float, Int

from gblend.data.clip_index import ClipIndex
from gblend.data.clip_memory import ClipMemory
from gblend.data.embedding_source import read_embedding_sources
from gblend.data.split import open_split
from gblend.errors import shorten
from gblend.schemas import DatasetInfo, TensorSpec, feature_file
from gblend.schemas.tables import pc
from gblend.storage.channel_statistics import Moments
from gblend.storage.shard_files import ShardFiles

MIN_CLIPS = 10
"""With fewer training clips, one of them is far from the others by chance."""

MAX_FRACTION = 0.1
"""Largest fraction of the training clips that are a few."""

MIN_GAP = 10.0
"""Each of these clips is farther from the mean than all others by this factor, in squared standard deviations."""

MIN_SHARE = 0.95
"""Nearly all of a channel's variance. The other clips then span less than a quarter of the model's unit."""

VALUES_AT_ONCE = 2**20
"""About so many values are converted to double precision at a time."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Tensors:
    """The tensors of some clips."""

    values: Float[np.ndarray, "steps channels"]
    """Those of all clips, one after another."""
    steps: Int[np.ndarray, " clips"]
    """Rows of `values` that each clip has: at least one."""


def find_dominant_clips(
    chunks: Callable[[], Iterable[Tensors]], mean: Float[np.ndarray, " channels"], sd: Float[np.ndarray, " channels"]
) -> list[int]:
    """Return the positions of the dominant clips, the farthest first. ``chunks`` is called again if some stand out.

    >>> values = np.random.default_rng(0).normal(size=(40, 3))
    >>> values[7] = -9999.0
    >>> find_dominant_clips(lambda: [Tensors(values=values, steps=np.ones(40, int))], values.mean(0), values.std(0))
    [7]
    """
    varies = sd != 1.0 if (sd != 1.0).any() else np.ones(len(sd), dtype=bool)  # A constant channel has the sd 1.
    distances = np.concatenate([np.zeros(0), *(_distances(chunk, mean, sd, varies) for chunk in chunks())])
    if len(distances) < MIN_CLIPS:
        return []
    order = np.argsort(-distances, kind="stable")[: int(MAX_FRACTION * len(distances)) + 1]
    gaps = np.flatnonzero(distances[order[:-1]] > MIN_GAP * distances[order[1:]])
    if not len(gaps):
        return []
    far = order[: gaps[-1] + 1]
    return far.tolist() if _dominate(chunks(), np.isin(np.arange(len(distances)), far)) else []


def _distances(chunk: Tensors, mean: np.ndarray, sd: np.ndarray, varies: np.ndarray) -> Float[np.ndarray, " clips"]:
    """Return the mean squared standardized value of each clip that most of its channels reach."""
    squares = ((chunk.values[:, varies] - mean[varies]) / sd[varies]) ** 2
    if len(squares) > len(chunk.steps):
        squares = np.add.reduceat(squares, np.cumsum(chunk.steps) - chunk.steps) / chunk.steps[:, None]
    middle = (squares.shape[1] - 1) // 2
    return np.partition(squares, middle, axis=1)[:, middle]


def _dominate(chunks: Iterable[Tensors], is_far: np.ndarray) -> bool:
    """Whether some clips make up nearly all the variance in most channels, in which the other clips vary, too."""
    far, others, first, are_counts = list[np.ndarray](), None, 0, True
    for chunk in chunks:
        mask = np.repeat(is_far[first : first + len(chunk.steps)], chunk.steps)
        first += len(chunk.steps)
        are_counts = are_counts and bool((chunk.values == np.abs(np.round(chunk.values))).all())
        far.append(chunk.values[mask])
        if not mask.all():
            moments = Moments.of(chunk.values[~mask])
            others = moments if others is None else others.join(moments)
    assert others is not None, "only a few clips are far"
    values = np.concatenate(far)
    rest, total = np.array(others.squares), np.array(others.join(Moments.of(values)).squares)
    dominated = (rest > 0) & (rest <= (1 - MIN_SHARE) * total)
    if are_counts:  # A long text has more of every word. A fill value is the same in all channels.
        dominated &= values.max(axis=0) == values.max()
    return 2 * int(dominated.sum()) > int((total > 0).sum())


def dominant_clip_notes(
    files: ShardFiles,
    info: DatasetInfo,
    columns: Mapping[str, TensorSpec],
    *,
    fold: str = "",
    memory: ClipMemory | None = None,
) -> list[str]:
    """Return a sentence for each of some modalities that a few training clips dominate.

    Embeddings are left out, because the user cannot correct them. With ``memory``, one process of a machine looks.
    """
    sources = read_embedding_sources(files.data, info) if columns else {}
    notes = []
    for name, spec in columns.items():
        if name in sources and not sources[name].extracts_from:
            continue
        find = partial(_dominant_ids, files, info, name, spec, fold=fold, memory=memory)
        key = f"dominant clips {json.dumps([name, fold, info.annotations, spec.to_json()])}"
        if clip_ids := json.loads((find() if memory is None else memory.buffer(key, find)).to_pybytes()):
            subject = "1 training clip makes" if len(clip_ids) == 1 else f"{len(clip_ids)} training clips make"
            notes.append(
                f"{subject} up nearly all the variance of {name} ({shorten(clip_ids)}), so that all other clips look "
                f"alike to a model; if that is a fill value or a fault, correct the tensor or leave the clip out."
            )
    return notes


def _dominant_ids(
    files: ShardFiles, info: DatasetInfo, name: str, spec: TensorSpec, *, fold: str, memory: ClipMemory | None
) -> pa.Buffer:
    """Return the ids of the dominant clips as JSON."""
    clips = open_split(files, info, "train", (name,), missing="keep", unlabelled="keep", fold=fold).stored
    clips = clips.take(clips.present[name])
    chunks = partial(_read_tensors, files, clips, name, spec)
    # Sequences are stretched in memory, which would hide a fill value in a few steps.
    if memory is not None and len(spec.shape) == 1 and (stored := memory.stored(name, spec)) is not None:
        chunks = partial(_take_vectors, stored, memory.numbers(clips))
    positions = find_dominant_clips(chunks, np.array(spec.mean), np.array(spec.sd))
    return pa.py_buffer(json.dumps([clips.clip_ids[at] for at in positions]).encode())


def _take_vectors(stored: np.ndarray, numbers: np.ndarray) -> Iterator[Tensors]:
    at_once = max(1, VALUES_AT_ONCE // stored.shape[1])
    for start in range(0, len(numbers), at_once):
        values = stored[numbers[start : start + at_once]]
        yield Tensors(values=values, steps=np.ones(len(values), np.int64))


def _read_tensors(files: ShardFiles, clips: ClipIndex, name: str, spec: TensorSpec) -> Iterator[Tensors]:
    """The clips of an index are in the order of their shards."""
    first, at_once = 0, max(1, VALUES_AT_ONCE // spec.size)
    for shard, count in clips.shards.counts().items():
        cells = files.read_table(shard, feature_file(name))["values"].combine_chunks()
        for start in range(first, first + count, at_once):
            part = cells.take(clips.rows[start : min(start + at_once, first + count)])
            steps = pc.list_value_length(part).to_numpy().astype(np.int64) // spec.channels
            yield Tensors(values=part.flatten().to_numpy().reshape(-1, spec.channels), steps=steps)
        first += count
