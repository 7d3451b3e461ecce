"""Hashes that tell whether two runs have the same data.

Stored runs have these hashes, so the bytes that are hashed must never change: they are what `json.dumps` returns for
the whole lists. They are made piece by piece, because the lists of two million clips would take gigabytes.
"""

import hashlib
import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Literal

import pyarrow as pa

from gblend.data.clip_index import ClipIndex
from gblend.data.text_column import CHUNK_ROWS, chunks_of
from gblend.schemas import FeatureSpec, Task, TensorSpec
from gblend.schemas.task import class_names


def fingerprint(
    features: FeatureSpec,
    indexes: Sequence[ClipIndex],
    *,
    columns: Mapping[str, TensorSpec] | None = None,
    holdout_limit: int = 0,
) -> str:
    """Return the SHA-256 of the feature specs, the custom columns, and the ids, labels and groups of all clips.

    ``holdout_limit`` is the limit on the clips of V if it has made V smaller, and otherwise 0.
    """
    digest = hashlib.sha256(json.dumps([features.format_version, features.to_json()], sort_keys=True).encode())
    for index in indexes:
        for piece in _index_json(index):
            digest.update(piece.encode())
    if columns:
        digest.update(json.dumps({name: spec.describe() for name, spec in columns.items()}, sort_keys=True).encode())
    if holdout_limit:
        digest.update(json.dumps({"holdout_limit": holdout_limit}).encode())
    return digest.hexdigest()


def annotations_fingerprint(
    indexes: Mapping[str, ClipIndex], tasks: Mapping[str, Task], *, splits: Literal["given", "folds"]
) -> str:
    """Return a short hash of the labels, groups and splits of all clips.

    It does not depend on the modalities or shards, nor on the fold: all folds of a column have the same annotations, so
    splits do not count if a fold decides them.
    """
    tables = []
    for split, index in indexes.items():
        columns = [index.clip_ids.array, index.groups.array, pa.repeat(split if splits == "given" else "", len(index))]
        columns += [class_names(index.labels[key], task) for key, task in tasks.items()]
        tables.append(pa.table(columns, names=[str(number) for number in range(len(columns))]))
    batches = pa.concat_tables(tables).sort_by("0").to_batches(CHUNK_ROWS)
    digest = hashlib.sha256()
    for piece in _list_json(list(zip(*batch.to_pydict().values(), strict=True)) for batch in batches):
        digest.update(piece.encode())
    return digest.hexdigest()[:16]


def _index_json(index: ClipIndex) -> Iterator[str]:
    """Yield the JSON of [ids, labels, groups]. With several tasks, the labels are an object with a list for each."""
    yield "["
    yield from _list_json(chunks_of(index.clip_ids.array))
    yield ", "
    if "" in index.labels:
        yield from _list_json(chunks_of(index.labels[""]))
    else:
        for number, (key, column) in enumerate(index.labels.items()):
            yield f"{', ' if number else '{'}{json.dumps(key)}: "
            yield from _list_json(chunks_of(column))
        yield "}"
    yield ", "
    yield from _list_json(chunks_of(index.groups.array))
    yield "]"


def _list_json(chunks: Iterable[list]) -> Iterator[str]:
    """Yield the JSON of a list, given its parts.

    >>> "".join(_list_json([[1, "é"], [], [None]])) == json.dumps([1, "é", None])
    True
    """
    yield "["
    for number, chunk in enumerate(filter(None, chunks)):
        yield (", " if number else "") + json.dumps(chunk)[1:-1]
    yield "]"
