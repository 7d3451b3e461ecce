"""Hashes that tell whether two runs have the same data.

Stored runs have these hashes, so the bytes that are hashed must never change: they are what `json.dumps` returns for
the whole lists. They are made piece by piece in Arrow, because the lists of two million clips would take gigabytes.
"""

import hashlib
import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Any, Literal

import numpy as np
import pyarrow as pa

from gblend.data.clip_index import ClipIndex
from gblend.data.json_texts import json_rows, json_texts
from gblend.data.text_column import slices_of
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
            for texts in slices_of(column.fill_null("").combine_chunks()):
                digest.update(_joined(texts, "\0").encode())
    return digest.hexdigest()[:16]


def annotations_fingerprint(
    indexes: Mapping[str, ClipIndex], tasks: Mapping[str, Task], *, splits: Literal["given", "folds"]
) -> str:
    """Return a short hash of the labels, groups and splits of all clips.

    It does not depend on the modalities or shards, nor on the fold: all folds of a column have the same annotations, so
    splits do not count if a fold decides them.
    """
    clip_ids = pa.concat_arrays([index.clip_ids.array for index in indexes.values()])
    groups = pa.concat_arrays([index.groups.array for index in indexes.values()])
    labels = {key: pa.concat_arrays([index.labels[key] for index in indexes.values()]) for key in tasks}
    split_names = pa.array([split if splits == "given" else "" for split in indexes], pa.string())
    split_ends = np.cumsum([len(index) for index in indexes.values()])

    def rows_json(rows: pa.Array) -> pa.Array:
        of_rows = split_names.take(np.searchsorted(split_ends, rows.to_numpy().astype(np.int64), side="right"))
        names = [class_names(labels[key].take(rows), task) for key, task in tasks.items()]
        return json_rows([clip_ids.take(rows), groups.take(rows), of_rows, *names])

    digest = hashlib.sha256()
    for piece in _list_json(map(rows_json, slices_of(pc.sort_indices(clip_ids)))):
        digest.update(piece.encode())
    return digest.hexdigest()[:16]


def _index_json(index: ClipIndex) -> Iterator[str]:
    """Yield the JSON of [ids, labels, groups]. With several tasks, the labels are an object with a list for each."""
    yield "["
    yield from _array_json(index.clip_ids.array)
    yield ", "
    if "" in index.labels:
        yield from _array_json(index.labels[""])
    else:
        for number, (key, column) in enumerate(index.labels.items()):
            yield f"{', ' if number else '{'}{json.dumps(key)}: "
            yield from _array_json(column)
        yield "}"
    yield ", "
    yield from _array_json(index.groups.array)
    yield "]"


def _array_json(values: pa.Array) -> Iterator[str]:
    return _list_json(map(json_texts, slices_of(values)))


def _list_json(chunks: Iterable[pa.Array]) -> Iterator[str]:
    """Yield the JSON of a list, given that of its items in chunks.

    >>> "".join(_list_json(pa.array(chunk, pa.string()) for chunk in (["1", "2"], [], ["null"])))
    '[1, 2, null]'
    """
    yield "["
    for number, chunk in enumerate(filter(len, chunks)):
        yield (", " if number else "") + _joined(chunk, ", ")
    yield "]"


def _joined(texts: pa.Array, separator: str) -> str:
    one_list = pa.ListArray.from_arrays(pa.array([0, len(texts)], pa.int32()), texts.cast(pa.string()))
    return pc.binary_join(one_list, separator)[0].as_py()
