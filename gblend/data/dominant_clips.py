"""Finds the training clips that make up nearly all the variance of a tensor, such as those with a fill value.

Standardizing then leaves the other clips alike, and a model learns nothing from the modality. A few extreme clips that
differ from channel to channel, as with rare words, or that are the end of a long tail, are not meant. Many clips
count only if each holds one value everywhere: otherwise they may be a class.
"""

import json
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial

import numpy as np
import pyarrow as pa
from jaxtyping import Bool, Float, Int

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
    parts = [(_distances(chunk, mean, sd, varies), _fill_values(chunk), chunk.steps) for chunk in chunks()]
    if sum(len(steps) for _, _, steps in parts) < MIN_CLIPS:
        return []
    distances, fills, steps = (np.concatenate(each) for each in zip(*parts, strict=True))
    order = np.argsort(-distances, kind="stable")
    is_dominant = _are_filled(chunks(), fills, steps) if fills.any() else np.zeros(len(order), dtype=bool)
    few = order[: int(MAX_FRACTION * len(order)) + 1]
    if len(gaps := np.flatnonzero(distances[few[:-1]] > MIN_GAP * distances[few[1:]])):
        is_far = np.isin(np.arange(len(order)), few[: gaps[-1] + 1])
        if _dominate(chunks(), is_far):
            is_dominant |= is_far
    return order[is_dominant[order]].tolist()


def _fill_values(chunk: Tensors) -> Float[np.ndarray, " clips"]:
    """Return the value that each clip holds in all of its several channels and steps; 0 if it has no such value."""
    values, starts = chunk.values, np.cumsum(chunk.steps) - chunk.steps
    if values.shape[1] == 1:
        return np.zeros(len(starts))
    lowest, highest = np.minimum.reduceat(values.min(axis=1), starts), np.maximum.reduceat(values.max(axis=1), starts)
    return np.where(lowest == highest, lowest, 0).astype(np.float64)


def _are_filled(
    chunks: Iterable[Tensors], fills: Float[np.ndarray, " clips"], steps: Int[np.ndarray, " clips"]
) -> Bool[np.ndarray, " clips"]:
    """Return which clips hold a fill value, if these make up nearly all the variance in most channels."""
    none = np.zeros(len(fills), dtype=bool)
    others, highest, are_counts = None, -np.inf, True
    for values, is_filled in _with_rows_of(chunks, fills != 0):
        if len(rest := values[~is_filled]):
            others = Moments.of(rest) if others is None else others.join(Moments.of(rest))
            highest, are_counts = max(highest, rest.max()), are_counts and _are_counts(rest)
    if others is None:
        return none
    # However many clips hold a value that is nearer, it cannot cause that share of the variance.
    mean, variance = np.array(others.mean), np.array(others.squares) / others.count
    reach = np.sqrt(MIN_SHARE / (1 - MIN_SHARE) * variance)[variance > 0]
    below, above = np.sort(mean[variance > 0] - reach), np.sort(mean[variance > 0] + reach)
    far_channels = len(below) - np.searchsorted(below, fills, side="right") + np.searchsorted(above, fills)
    is_far = (fills != 0) & (2 * far_channels > len(reach))
    if are_counts:  # A mask has only ones in the clips that need no padding.
        is_far &= (fills < 0) | (fills > highest)
    if not is_far.any():
        return none

    def with_clips(moments: Moments, chosen: np.ndarray) -> Moments:
        if not chosen.any():
            return moments
        count, value = int(steps[chosen].sum()), float(np.average(fills[chosen], weights=steps[chosen]))
        squares = float(steps[chosen] @ (fills[chosen] - value) ** 2)
        return moments.join(Moments(count=count, mean=(value,) * len(mean), squares=(squares,) * len(mean)))

    others = with_clips(others, (fills != 0) & ~is_far)
    return is_far if _in_most_channels(others, with_clips(others, is_far)) else none


def _distances(chunk: Tensors, mean: np.ndarray, sd: np.ndarray, varies: np.ndarray) -> Float[np.ndarray, " clips"]:
    """Return the mean squared standardized value of each clip that most of its channels reach."""
    squares = ((chunk.values[:, varies] - mean[varies]) / sd[varies]) ** 2
    if len(squares) > len(chunk.steps):
        squares = np.add.reduceat(squares, np.cumsum(chunk.steps) - chunk.steps) / chunk.steps[:, None]
    middle = (squares.shape[1] - 1) // 2
    return np.partition(squares, middle, axis=1)[:, middle]


def _dominate(chunks: Iterable[Tensors], is_far: np.ndarray) -> bool:
    """Whether some clips make up nearly all the variance in most channels, in which the other clips vary, too."""
    far, others, are_counts = list[np.ndarray](), None, True
    for values, mask in _with_rows_of(chunks, is_far):
        are_counts = are_counts and _are_counts(values)
        far.append(values[mask])
        if not mask.all():
            moments = Moments.of(values[~mask])
            others = moments if others is None else others.join(moments)
    assert others is not None, "only a few clips are far"
    values = np.concatenate(far)
    # A long text has more of every word. A fill value is the same in all channels.
    may_count = values.max(axis=0) == values.max() if are_counts else True
    return _in_most_channels(others, others.join(Moments.of(values)), may_count)


def _in_most_channels(others: Moments, of_all: Moments, may_count: np.ndarray | bool = True) -> bool:
    """Whether the other clips vary in most channels, and have hardly any of their variance."""
    rest, total = np.array(others.squares), np.array(of_all.squares)
    dominated = (rest > 0) & (rest <= (1 - MIN_SHARE) * total) & may_count
    return 2 * int(dominated.sum()) > int((total > 0).sum())


def _with_rows_of(chunks: Iterable[Tensors], is_chosen: np.ndarray) -> Iterator[tuple[np.ndarray, np.ndarray]]:
    """Yield the values of each chunk, and which of their rows belong to the chosen clips."""
    first = 0
    for chunk in chunks:
        yield chunk.values, np.repeat(is_chosen[first : first + len(chunk.steps)], chunk.steps)
        first += len(chunk.steps)


def _are_counts(values: np.ndarray) -> bool:
    return bool((values == np.abs(np.round(values))).all())


def dominant_clip_notes(
    files: ShardFiles,
    info: DatasetInfo,
    columns: Mapping[str, TensorSpec],
    *,
    fold: str = "",
    memory: ClipMemory | None = None,
) -> list[str]:
    """Return a sentence for each of some modalities that a few training clips, or those with a fill value, dominate.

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
