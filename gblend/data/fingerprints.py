"""Hashes that tell whether two runs have the same data.

Stored runs have these hashes, so the bytes that are hashed must never change: they are what `json.dumps` returns for
the whole lists. They are made piece by piece, because the lists of two million clips would take gigabytes.
"""

import hashlib
import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Any, Literal

import pyarrow as pa

from gblend.data.clip_index import ClipIndex
from gblend.data.text_column import CHUNK_ROWS, chunks_of
from gblend.schemas import FeatureSpec, Task, TensorSpec
from gblend.schemas.features import fingerprint_of
from gblend.schemas.tables import AUDIO_URI, FRAME_RATE, pc
from gblend.schemas.task import class_names


@dataclass(frozen=True, kw_only=True, slots=True)
class ClipsIdentity:
    """Hashes of what `fingerprints` do not cover of the clips of a run."""

    classes: str
    sources: str
    """Of their files and spans; empty for a dataset without a table of annotations."""
    contents: Mapping[str, str]
    """By modality, of the shards that hold them (`gblend.storage.shard_files.ShardFiles.modality_checksums`)."""


def fingerprints(
    features: Sequence[FeatureSpec],
    indexes: Sequence[ClipIndex],
    *,
    columns: Mapping[str, TensorSpec] | None = None,
    holdout_limit: int = 0,
) -> list[str]:
    """Return the SHA-256 of each feature spec with the custom columns, and the ids, labels and groups of all clips.

    ``holdout_limit`` is the limit on the clips of V if it has made V smaller, and otherwise 0.
    """
    texts = (json.dumps([each.format_version, each.to_json()], sort_keys=True) for each in features)
    digests, ends = [hashlib.sha256(text.encode()) for text in texts], []
    if columns:
        ends.append(json.dumps({name: spec.describe() for name, spec in columns.items()}, sort_keys=True))
    if holdout_limit:
        ends.append(json.dumps({"holdout_limit": holdout_limit}))
    for piece in chain(*map(_index_json, indexes), ends):
        for digest in digests:
            digest.update(piece.encode())
    return [digest.hexdigest() for digest in digests]


def classes_fingerprint(tasks: Sequence[Task]) -> str:
    """Return a short hash of the class names."""
    return fingerprint_of([task.classes for task in tasks])[:16]


def sources_fingerprint(annotations: pa.Table, clip_ids: Any) -> str:
    """Return a short hash of the files and spans of some clips. Paths are below the video root, so that may move."""
    rows, digest = pc.index_in(clip_ids, value_set=annotations["clip_id"]), hashlib.sha256()
    for name in ("uri", "start_s", "end_s", AUDIO_URI, FRAME_RATE):
        if name not in annotations.column_names or (column := annotations[name].take(rows)).null_count == len(column):
            continue
        digest.update(name.encode())
        if pa.types.is_floating(column.type):
            digest.update(column.fill_null(-1.0).to_numpy().astype("<f8").tobytes())
        else:
            for chunk in chunks_of(column.fill_null("")):
                digest.update("\0".join(chunk).encode())
    return digest.hexdigest()[:16]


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
