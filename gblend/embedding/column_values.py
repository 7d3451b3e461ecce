"""Reads and checks the file of values for `gblend.embedding.column`: a column ``clip_id`` and one tensor per clip.

The file may have its rows in any order, but the shards of a dataset need them in the dataset's order. The values are
therefore sorted into a file on disk, so that memory holds one batch of rows at a time.
"""

import hashlib
import math
import os
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Any

import numpy as np
import pyarrow as pa
from jaxtyping import Bool, Float32, Int

from gblend.errors import InputError
from gblend.pipelines.annotations.table_files import is_typed_table, open_table
from gblend.pipelines.feature_table import read_lists
from gblend.pipelines.manifest import repeated_rows
from gblend.pipelines.tensor_files import non_finite_text
from gblend.schemas.tables import pc
from gblend.schemas.tensor import TensorSpec
from gblend.storage.channel_statistics import channel_statistics

BATCH_ROWS = 1024
"""Number of rows that are converted at a time."""

CHUNK_BYTES = 64 << 20
"""Bytes of values that are in memory at a time while statistics and the checksum are computed."""


class OtherValuesError(InputError):
    """A clip has another tensor in the dataset than in the file, whose tensors have the given shape."""

    def __init__(self, *, clip_id: str, shape: tuple[int, ...]) -> None:
        super().__init__(f"clip {clip_id!r} has another tensor")
        self.clip_id, self.shape = clip_id, shape


@dataclass(frozen=True, kw_only=True, slots=True)
class Tensors:
    """The tensors of a dataset's clips, in the order of the dataset."""

    spec: TensorSpec
    """Shape and statistics."""
    has: Bool[np.ndarray, " clips"]
    """Whether each clip has a tensor."""
    values: Float32[np.ndarray, "clips numbers"]
    """The tensors, flattened in row-major order and mapped from disk. Clips without a tensor have zeros."""
    unstored: int
    """Number of rows in the file whose clips preprocessing could not store."""


def read_tensors(
    path: str,
    *,
    name: str,
    clip_ids: Sequence[str],
    training: Bool[np.ndarray, " clips"],
    failed: set[str],
    directory: str,
    before: Iterable[tuple[int, np.ndarray]] = (),
) -> Tensors:
    """Read a Parquet file of tensors, and check them. The message of an error names the first wrong row.

    The tensors are in the column ``name``, or in the only column beside ``clip_id``. A cell is a number or a list of
    numbers, nested once per axis; null means that the clip has no tensor. Rows of clips that preprocessing could not
    store (``failed``) are counted and ignored.

    Statistics are computed over the ``training`` clips. The sorted values go to the local ``directory``. Tensors that
    the dataset has already (``before``, with the positions of their clips) are added to those of the file. One that
    differs from the file is an `OtherValuesError`.
    """
    has = np.zeros(len(clip_ids), dtype=bool)
    positions = np.empty(0, np.int64)
    shape: tuple[int, ...] | None = None
    values: Any = None
    try:
        if not is_typed_table(path):
            raise InputError(f"{path} is not a Parquet file; write `clip_id` and a tensor column")
        with open_table(path) as table:
            column = _tensor_column(table.schema, name, path)
            ids = table.read_all(["clip_id"])["clip_id"].combine_chunks()
            positions = _positions(ids, clip_ids, failed, path)
            read = 0
            for batch in chain.from_iterable(rows.to_batches(BATCH_ROWS) for rows in table.read([column])):
                part = slice(read, read := read + batch.num_rows)
                filled = batch.column(column).is_valid()
                filled_ids = ids[part].filter(filled).to_pylist()
                tensors = _to_array(batch.column(column).drop_null(), filled_ids, path)
                if not filled_ids:
                    continue
                if values is None:
                    shape = tensors.shape[1:]
                    sorted_file = os.path.join(directory, f"{name}.float32")
                    values = np.memmap(sorted_file, np.float32, "w+", shape=(len(clip_ids), math.prod(shape)))
                if tensors.shape[1:] != shape:
                    raise InputError(
                        f"{path}: the tensor of clip {filled_ids[0]!r} has shape {tensors.shape[1:]}, earlier ones "
                        f"{shape}; all must have one shape: cut or pad them to it"
                    )
                targets = positions[part][filled.to_numpy(zero_copy_only=False)]
                has[targets[targets >= 0]] = True
                values[targets[targets >= 0]] = tensors[targets >= 0].reshape(-1, values.shape[1])
    except FileNotFoundError:
        raise FileNotFoundError(f"there is no file of tensors at {path}") from None
    if shape is not None and values is not None:
        for position, tensor in before:
            if tensor.shape != shape or (has[position] and not np.array_equal(values[position], tensor.ravel())):
                raise OtherValuesError(clip_id=clip_ids[position], shape=shape)
            has[position] = True
            values[position] = tensor.ravel()
    if shape is None or values is None or not (has & training).any():
        raise InputError(f"{path} has a tensor for none of the dataset's training clips; check its clip_id column")
    rows = max(1, CHUNK_BYTES // (8 * values.shape[1]))
    chosen = np.flatnonzero(has & training)
    mean, sd = channel_statistics(
        lambda: (values[chosen[start : start + rows]] for start in range(0, len(chosen), rows)), shape[-1]
    )
    digest = hashlib.sha256(repr(shape).encode() + has.tobytes())
    for start in range(0, len(values), rows):
        digest.update(values[start : start + rows].tobytes())
    spec = TensorSpec(shape=shape, mean=mean, sd=sd, sha256=digest.hexdigest())
    return Tensors(spec=spec, has=has, values=values, unstored=int((positions < 0).sum()))


def _tensor_column(schema: pa.Schema, name: str, path: str) -> str:
    """Return the name of the column that holds the tensors."""
    if "clip_id" not in schema.names or not (
        pa.types.is_string(schema.field("clip_id").type) or pa.types.is_large_string(schema.field("clip_id").type)
    ):
        raise InputError(f"{path} must have a string column 'clip_id'; its columns: {_columns_text(schema)}")
    others = [column for column in schema.names if column != "clip_id"]
    if name in others or len(others) == 1:
        return name if name in others else others[0]
    raise InputError(
        f"{path} must have a column {name!r}, or one only beside 'clip_id'; its columns: {_columns_text(schema)}"
    )


def _columns_text(schema: pa.Schema) -> str:
    return ", ".join(f"{field.name} ({field.type})" for field in schema)


def _positions(ids: Any, clip_ids: Sequence[str], failed: set[str], path: str) -> Int[np.ndarray, " rows"]:
    """Return the position of each row's clip in the dataset; -1 if the clip is not stored."""
    if ids.null_count:
        raise InputError(f"{path} has an empty clip_id; every row needs one")
    repeats, _ = repeated_rows(ids)
    if len(repeats):
        raise InputError(f"{path} has two rows for clip_id {ids[int(repeats[0])].as_py()!r}; give every clip one")
    positions = pc.fill_null(pc.index_in(ids, value_set=pa.array(clip_ids, ids.type)), -1).to_numpy()
    for row in np.flatnonzero(positions < 0).tolist():
        if ids[row].as_py() not in failed:
            raise InputError(
                f"{path} has clip_id {ids[row].as_py()!r}, which the dataset does not know; leave it out, or take the "
                "ids from the clip manifest"
            )
    return positions


def _to_array(cells: pa.Array, clip_ids: list[str], path: str) -> Float32[np.ndarray, "rows *axes"]:  # noqa: F821
    """Convert cells without nulls to one array. All must have the same shape."""
    kind: Any = cells.type.storage_type if isinstance(cells, pa.ExtensionArray) else cells.type
    while pa.types.is_list(kind) or pa.types.is_large_list(kind) or pa.types.is_fixed_size_list(kind):
        kind = kind.value_type
    if not (pa.types.is_floating(kind) or pa.types.is_integer(kind)) and not (clip_ids and pa.types.is_null(kind)):
        raise InputError(f"{path} holds tensors of {kind}; allowed: integers and floating-point numbers")
    if not clip_ids:
        return np.empty((0, 1), np.float32)
    if pa.types.is_null(kind):  # Arrow does not know the type of the numbers in empty lists.
        cells = pa.array([[]] * len(cells), pa.list_(pa.float32()))
    rows = read_lists(pa.FixedSizeListArray.from_arrays(cells, 1) if cells.type == kind else cells)
    shape = tuple(rows.shapes[0].tolist())
    is_ragged = np.any(rows.shapes < 0, axis=1)
    different = np.flatnonzero(is_ragged | (rows.shapes != shape).any(axis=1))
    if len(different):
        first = int(different[0])
        other_shape = f"the shape {tuple(rows.shapes[first].tolist())}, that of clip {clip_ids[0]!r} {shape}"
        raise InputError(
            f"{path}: the tensor of clip {clip_ids[first]!r} has "
            f"{'lists of several lengths' if is_ragged[first] else other_shape}; all must have one shape: cut or pad "
            "them to it"
        )
    if 0 in shape:
        raise InputError(
            f"{path}: the tensor of clip {clip_ids[0]!r} is empty; leave the cell empty (null) where there is none"
        )
    values = rows.values.reshape(len(clip_ids), *shape)
    not_finite = np.flatnonzero(~np.isfinite(values.reshape(len(clip_ids), -1)).all(axis=1))
    if len(not_finite):
        problem = non_finite_text(f"{path}: the tensor of clip {clip_ids[not_finite[0]]!r}", values[not_finite[0]])
        raise InputError(f"{problem}; if the clip lacks the modality, leave its cell empty (null)")
    return values
