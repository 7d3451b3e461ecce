"""Datasets from arrays in memory, by way of the table of features that `preprocess` reads."""

import logging
import tempfile
from collections.abc import Mapping
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from gblend.api.dataset_writing import write_dataset
from gblend.api.manifest import Manifest
from gblend.data.annotations import with_drawn_column
from gblend.errors import InputError
from gblend.pipelines.annotations.column_names import is_annotation
from gblend.pipelines.annotations.splits import draw_splits
from gblend.pipelines.manifest import DrawnSplits
from gblend.pipelines.shards.dataset_plan import ChangedDatasetError
from gblend.schemas import FeatureSpec
from gblend.schemas.tables import SPLITS, pc
from gblend.schemas.task import LABEL_PREFIX

logger = logging.getLogger(__name__)

OTHER_OUT = "choose another out= or delete it"

VAL, TEST = 0.2, 0.2
"""Fractions of every class for val and test. Of the few clips that fit in memory, a tenth is too noisy."""


def write_arrays(
    features: Mapping[str, Any], labels: Any, *, out: str, groups: Any, splits: Any, seed: int
) -> dict[str, Any]:
    """Write the dataset of `gblend.Dataset.from_arrays`, and return its counts."""
    table = table_of_arrays(features, labels, groups=groups, splits=splits, seed=seed)
    if splits is None:
        table = with_drawn_column(table, out, seed=seed)
    with tempfile.TemporaryDirectory(prefix="gblend-") as directory:
        file = f"{directory}/arrays.parquet"
        pq.write_table(table, file)
        try:
            manifest = Manifest.from_table(file, videos=file)
            if splits is None:
                manifest.table = DrawnSplits(splits=SPLITS, is_requested=False).attach(manifest.table)
            return write_dataset(manifest, out=out, videos=file, features=FeatureSpec(), max_error_rate=0.0)
        except InputError as error:  # It names the temporary file, and may advise a flag of `preprocess`.
            message = f"{error.problem}; {OTHER_OUT}" if isinstance(error, ChangedDatasetError) else str(error)
            raise InputError(message.replace(file, "the arrays")) from error


def table_of_arrays(features: Mapping[str, Any], labels: Any, *, groups: Any, splits: Any, seed: int) -> pa.Table:
    """Return a row for every clip. The arguments are those of `gblend.Dataset.from_arrays`.

    >>> table_of_arrays({"a": np.eye(2)}, [3, 4], groups=None, splits=["train", "test"], seed=0).to_pydict()
    {'id': ['0', '1'], 'split': ['train', 'test'], 'label': [3, 4], 'a': [[1.0, 0.0], [0.0, 1.0]]}
    """
    if not isinstance(features, Mapping) or not features:
        got = "no modality" if isinstance(features, Mapping) else type(features).__name__
        raise InputError(f'features must map names of modalities to arrays, such as {{"audio": X_audio}}; got {got}')
    if reserved := [name for name in features if not isinstance(name, str) or is_annotation(name)]:
        raise InputError(f"features: {reserved[0]!r} cannot be the name of a modality; choose another, such as audio")
    tensors = {name: _tensor_column(values, f"features[{name!r}]") for name, values in features.items()}
    by_task = {f"{LABEL_PREFIX}{task}": each for task, each in labels.items()} if isinstance(labels, Mapping) else None
    columns = {name: _label_column(values) for name, values in (by_task or {"label": labels}).items()}
    given = {
        name: _column(values, f"{name}s")
        for name, values in (("split", splits), ("group", groups))
        if values is not None
    }
    lengths = {name: len(column) for name, column in (tensors | columns | given).items()}
    if len(set(lengths.values())) > 1:
        listed = ", ".join(f"{name} has {length}" for name, length in lengths.items())
        raise InputError(f"all arrays need one row for each clip; {listed}")
    clips = next(iter(lengths.values()))
    ids = [f"{number:0{len(str(clips - 1))}}" for number in range(clips)]  # Sorted as text, they keep their order.
    if splits is None:
        given["split"] = _drawn_splits(next(iter(columns.values())), given.get("group", pa.array(ids)), seed)
        if groups is None:
            logger.info("note: the random split takes the clips as independent; if some have one source, pass groups=")
    return pa.table({"id": ids, **given, **columns, **tensors})


def _drawn_splits(labels: pa.Array, groups: pa.Array, seed: int) -> pa.Array:
    classes = [""] * len(labels) if pa.types.is_list(labels.type) else [str(each) for each in labels.to_pylist()]
    return pa.array(draw_splits(classes, [str(each) for each in groups.to_pylist()], val=VAL, test=TEST, seed=seed))


def _as_numpy(values: Any) -> Any:
    """Convert a tensor of PyTorch, on any device. NumPy has no bf16."""
    if hasattr(values, "detach"):
        values = values.detach().cpu()
        return (values.float() if values.is_floating_point() else values).numpy()
    return values


def _tensor_column(values: Any, name: str) -> pa.Array:
    """Return nested lists of float32 for an array (clips, ...), or for a list with an array or None for every clip."""
    column = numbers = _as_lists(values, name)
    rows = np.arange(len(column))
    while pa.types.is_large_list(numbers.type):
        rows, numbers = rows[pc.list_parent_indices(numbers).to_numpy()], numbers.flatten()
    if len(wrong := rows[~np.isfinite(numbers.to_numpy())]):
        raise InputError(
            f"{name} is not finite in row {wrong[0]}; fill in such values, or give a list with None for these clips"
        )
    return column


def _as_lists(values: Any, name: str) -> Any:
    try:
        if isinstance(values, list | tuple):
            rows = [None if each is None else np.atleast_1d(np.asarray(_as_numpy(each), np.float32)) for each in values]
            kind = next((_nested(row[None]).type for row in rows if row is not None), pa.large_list(pa.float32()))
            return pa.concat_arrays([pa.nulls(1, kind) if row is None else _nested(row[None]) for row in rows])
        array = np.asarray(_as_numpy(values), np.float32)
        return _nested(array[:, None] if array.ndim == 1 else array)
    except (TypeError, ValueError, IndexError) as error:
        raise InputError(
            f"{name} must be numbers of shape (clips, ...), or a list with an array or None for each clip ({error})"
        ) from error


def _nested(array: np.ndarray) -> pa.Array:
    if array.ndim < 2 or not array.size:
        raise InputError(f"its shape is {array.shape}")
    nested: Any = pa.array(array.reshape(-1))
    for size in reversed(array.shape[1:]):
        nested = pa.LargeListArray.from_arrays(np.arange(0, len(nested) + 1, size), nested)
    return nested


def _label_column(labels: Any) -> pa.Array:
    """Return a class, or a list of classes, for every clip. The classes of a matrix are its columns."""
    labels = _as_numpy(labels)
    if getattr(labels, "ndim", 1) != 2:
        return _column(labels, "labels")
    matrix = np.asarray(labels)
    if matrix.shape[1] == 1:
        return _column(matrix[:, 0], "labels")
    if not np.isin(matrix, (0, 1)).all():
        raise InputError(f"labels of shape {matrix.shape} must be 0 and 1, with a column for each class")
    names = np.array([str(name) for name in getattr(labels, "columns", range(matrix.shape[1]))])
    return pa.array([names[row].tolist() for row in matrix.astype(bool)], pa.list_(pa.string()))


def _column(values: Any, name: str) -> pa.Array:
    values = _as_numpy(values)
    try:
        if isinstance(values, str):
            raise TypeError("it is one text")
        return pa.array(values.tolist() if hasattr(values, "tolist") else list(values), from_pandas=True)
    except (TypeError, pa.ArrowException) as error:
        raise InputError(f"{name} must have a number or a text for each clip ({error})") from error
