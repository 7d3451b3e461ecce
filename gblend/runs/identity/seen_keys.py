"""The keys by which a run knows its training clips: hashes of 56 bits, of texts and of stored tensors."""

from collections.abc import Iterable, Iterator, Sequence
from hashlib import sha256
from itertools import islice
from typing import Any

import numpy as np
import pyarrow as pa
from jaxtyping import Bool, Int64

from gblend.data.stored_clip_dataset import StoredClipDataset
from gblend.process.progress import counted_lines
from gblend.schemas.layout import feature_file

KEY_BYTES = 7

HASHED_AT_ONCE = 256
"""So many values are in memory at a time. A tensor may have megabytes."""

ABSENT = -1
"""Stands for the key of a tensor that a clip lacks."""

MAX_COPIES = 4
MAX_CATEGORY_VALUES = 7
"""Clips with equal tensors are copies, unless there are more than `MAX_COPIES` of them and the tensors have at most
this many distinct values, as one-hot codes and ratings do."""

Mask = Bool[np.ndarray, " _clips"]
Keys = Int64[np.ndarray, " _clips"]


def hash_keys(kind: str, values: Iterable[str] | Iterable[bytes]) -> Int64[np.ndarray, " values"]:
    r"""Return the first `KEY_BYTES` of the SHA-256 of each value, which comes after the name of its kind.

    >>> hash_keys("file", ["1f"]).tolist() == [int.from_bytes(sha256(b"file\0" b"1f").digest()[:7])]
    True
    """
    start = f"{kind}\0".encode()
    rest: Any = iter(values)
    parts = [np.empty(0, np.int64)]
    while chunk := list(islice(rest, HASHED_AT_ONCE)):
        encoded: Any = map(str.encode, chunk) if isinstance(chunk[0], str) else chunk
        hashes = b"".join([sha256(start + each).digest() for each in encoded])
        first_words = np.frombuffer(hashes, ">u8").reshape(len(chunk), -1)[:, 0]
        parts.append((first_words >> 8 * (8 - KEY_BYTES)).astype(np.int64))
    return np.concatenate(parts)


def are_categories(clips: StoredClipDataset, modalities: Sequence[str], *, firsts: Keys, counts: Keys) -> Mask:
    """Return which sets of equal clips only share a category, given the first clip and the size of each set."""
    is_category = counts > MAX_COPIES
    frequent = np.flatnonzero(is_category)
    values: list[set[float]] = [set() for _ in frequent]
    if len(frequent):
        for _, rows, tensors in _stored_tensors(clips.with_index(clips.index.take(firsts[frequent])), modalities):
            for row, tensor in zip(rows.tolist(), tensors, strict=True):
                values[row].update(np.unique(tensor)[: MAX_CATEGORY_VALUES + 1].tolist())
    is_category[frequent] = [len(distinct) <= MAX_CATEGORY_VALUES for distinct in values]
    return is_category


def stored_tensor_keys(clips: StoredClipDataset, modalities: Sequence[str]) -> Int64[np.ndarray, "clips modalities"]:
    """Return the key of each clip's tensor in some modalities, or `ABSENT`."""
    keys = np.full((len(clips.index), len(modalities)), ABSENT)
    total = sum(int(clips.index.present[name].sum()) for name in modalities)
    add = counted_lines("keys of the clips", "tensors", total=total)
    for name, rows, tensors in _stored_tensors(clips, modalities):
        keys[rows, modalities.index(name)] = hash_keys(f"tensor {name}", (tensor.tobytes() for tensor in tensors))
        add(len(rows))
    return keys


def _stored_tensors(
    clips: StoredClipDataset, modalities: Sequence[str]
) -> Iterator[tuple[str, np.ndarray, Iterator[np.ndarray]]]:
    """Yield a modality, positions of clips and their values, shard by shard, which is much faster than clip by clip."""
    index = clips.index
    shards = index.shards.codes()
    order = np.argsort(shards, kind="stable")
    for of_shard in np.split(order, np.flatnonzero(np.diff(shards[order])) + 1):
        for name in modalities:
            present = of_shard[index.present[name][of_shard]]
            if not len(present):
                continue
            table = clips.reader.files.read_table(index.shards[int(present[0])], feature_file(name))
            column = table["values"].combine_chunks()
            yield name, present, _rows_of(column, index.rows[present])


def _rows_of(column: pa.Array, rows: np.ndarray) -> Iterator[np.ndarray]:
    values, starts = column.values.to_numpy(), column.offsets.to_numpy()
    return (values[start:end] for start, end in zip(starts[rows].tolist(), starts[rows + 1].tolist(), strict=True))
