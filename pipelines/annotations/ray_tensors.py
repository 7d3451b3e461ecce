"""Convert the tensor columns of Ray Data to lists, nested once per axis.

Arrow knows these extension types only once ``ray.data`` is imported. Until then, it gives their flat storage, and has
the shape in the metadata of the field. Ray chooses the type block by block, so only lists fit all parts of a table.
"""

import json
import pickle
import pickletools
from typing import Any

import numpy as np
import pyarrow as pa

from gblend.errors import InputError
from gblend.pipelines.annotations.columns import pc

FIXED_SHAPE = ("ray.data.arrow_tensor", "ray.data.arrow_tensor_v2")
"""Extension types whose metadata are the shape, and whose cells are flat lists."""

VARIABLE_SHAPE = "ray.data.arrow_variable_shaped_tensor"
"""Extension type whose metadata are the number of axes, and whose cells have the fields ``data`` and ``shape``."""


def schema_with_lists(schema: pa.Schema) -> pa.Schema:
    """Return the schema that `tensors_as_lists` gives a table."""
    return tensors_as_lists(pa.Table.from_batches([], schema)).schema


def tensors_as_lists(table: pa.Table) -> pa.Table:
    """Return a table with lists in place of Ray's tensors."""
    for at, field in enumerate(table.schema):
        name, metadata = _extension(field)
        if name not in (*FIXED_SHAPE, VARIABLE_SHAPE):
            continue
        chunks = [getattr(chunk, "storage", chunk) for chunk in table.column(at).chunks]
        chunks = chunks or [pa.array([], getattr(field.type, "storage_type", field.type))]
        try:
            lists = [_nest(chunk, _read_integers(metadata), has_shapes=name == VARIABLE_SHAPE) for chunk in chunks]
        except ValueError as error:
            raise InputError(
                f"the tensors in the column {field.name!r} are damaged ({error}); write them again"
            ) from None
        table = table.set_column(at, field.name, pa.chunked_array(lists))
    return table


def _extension(field: pa.Field) -> tuple[str, bytes]:
    """Return the name and the metadata of a field's extension type, registered or not."""
    if isinstance(field.type, pa.ExtensionType):
        return field.type.extension_name, field.type.__arrow_ext_serialize__()
    metadata = field.metadata or {}
    return metadata.get(b"ARROW:extension:name", b"").decode(), metadata.get(b"ARROW:extension:metadata", b"")


def _read_integers(metadata: bytes) -> list[int]:
    """Read JSON, or the pickle of Ray 2.49 to 2.54. That is only disassembled, because loading it could run code.

    >>> _read_integers(b"[7, 300]"), _read_integers(b"2"), _read_integers(pickle.dumps((7, 300)))
    ([7, 300], [2], [7, 300])
    """
    if metadata.startswith(pickle.PROTO):
        operations: Any = pickletools.genops(metadata)
        return [value for opcode, value, _ in operations if opcode.name.startswith("BININT")]
    return np.ravel(json.loads(metadata)).tolist()


def _nest(cells: Any, metadata: list[int], *, has_shapes: bool) -> pa.Array:
    present = cells.drop_null()
    if has_shapes:
        (axes,) = metadata
        flat = present.field("data")
        shapes = present.field("shape").flatten().to_numpy().reshape(len(present), axes)
    else:
        flat = present
        shapes = np.tile(metadata or [1], (len(present), 1))
    if not np.array_equal(shapes.prod(axis=1), pc.list_value_length(flat).to_numpy()):
        raise ValueError("their sizes do not fit their shapes")
    lists = flat.flatten()
    for axis in reversed(range(shapes.shape[1])):
        lengths = np.repeat(shapes[:, axis], shapes[:, :axis].prod(axis=1))
        lists = pa.LargeListArray.from_arrays(pa.array(np.append(0, lengths.cumsum()), pa.int64()), lists)
    if not cells.null_count:
        return lists
    is_valid = cells.is_valid().to_numpy(zero_copy_only=False)
    return lists.take(pa.array(is_valid.cumsum() - 1, mask=~is_valid))
