"""Predict clips that are given as features: arrays in memory, the rows of a table, or files of tensors."""

import math
import tempfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import islice
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from gblend.data.choose_window import CENTRAL
from gblend.data.run_dataset_info import MUCH_LONGER
from gblend.data.stored_clip import StoredClip
from gblend.errors import InputError
from gblend.inference.clip_prediction import predict_windows
from gblend.inference.computing import computing
from gblend.inference.loaded_model import LoadedModel
from gblend.inference.needed_modalities import needed_modality_note
from gblend.inference.prediction import LONG_CLIP, Prediction, prediction_of
from gblend.pipelines.annotations.column_names import find_table_columns, is_annotation
from gblend.pipelines.decoding.clip_types import ClipFailure, DecodeLimits
from gblend.pipelines.decoding.errors import UnreadableError
from gblend.pipelines.feature_table import FeatureTable
from gblend.pipelines.tensor_files import modality_name, to_tensor
from gblend.schemas import TensorSpec
from gblend.schemas.tensor import MOST_STEPS, TensorForm
from gblend.storage.scratch import process_scratch

BATCH = 256
"""Clips that are predicted together."""

Specs = Mapping[str, TensorSpec]
"""The modalities that a model reads."""


@dataclass(frozen=True, kw_only=True, slots=True)
class FeatureClip:
    """The tensors of a clip by modality, or why it has none."""

    name: str
    tensors: Mapping[str, np.ndarray] = field(default_factory=dict)
    failure: ClipFailure | None = None
    notes: tuple[str, ...] = ()


def clips_of_arrays(features: Mapping[str, Any], specs: Specs, *, others: Sequence[str] = ()) -> list[FeatureClip]:
    """Return the clips of arrays (clips, ...) by modality, named by their rows. Without that axis, it is one clip.

    ``others`` are modalities of the run that this model does not read.
    """
    names = {key: modality_name(str(key)) for key in features if not is_annotation(str(key))}
    unknown = [key for key, name in names.items() if name not in (*specs, *others)]
    if unknown or not specs.keys() & names.values():
        raise InputError(
            f"the run reads {', '.join(specs)}; got features of {', '.join(map(str, features)) or 'nothing'}"
        )
    rows = {name: _rows(features[key], name, specs[name]) for key, name in names.items() if name in specs}
    if len({len(tensors) for tensors in rows.values()}) > 1:
        lengths = ", ".join(f"{name} has {len(tensors)}" for name, tensors in rows.items())
        raise InputError(f"all arrays need one row for each clip; {lengths}")
    return [
        _checked(str(at), {name: each for name, each in zip(rows, tensors, strict=True) if each is not None})
        for at, tensors in enumerate(zip(*rows.values(), strict=True))
    ]


def _rows(values: Any, name: str, spec: TensorSpec) -> Sequence[np.ndarray | None]:
    """Return the tensor of every clip, from an array or from a list with an array or None for each."""
    try:
        if isinstance(values, list | tuple):
            rows = [None if each is None else _as_array(each) for each in values]
        else:
            rows = [*_as_array(values)]
    except (TypeError, ValueError) as error:
        raise InputError(
            f"features[{name!r}] must be numbers of shape (clips, {_shape_text(spec)}) ({error})"
        ) from error
    if rows and all(row is not None and row.ndim == len(spec.shape) - 1 for row in rows):
        # One axis is missing: that of the clips, unless the model's first one has a length of 1.
        rows = [np.asarray(row)[None] for row in rows] if spec.shape[0] == 1 else [np.array(rows)]
    for at, row in enumerate(rows):
        if row is not None and (problem := _misfit(name, row.shape, spec)):
            raise InputError(f"row {at}: {problem}")
    return rows


def _as_array(values: Any) -> np.ndarray:
    with np.errstate(over="ignore"):  # What is too large becomes infinite, and fails its clip.
        return np.asarray(values.detach().cpu().float() if hasattr(values, "detach") else values, np.float32)


def _checked(name: str, tensors: Mapping[str, np.ndarray]) -> FeatureClip:
    try:
        return FeatureClip(name=name, tensors={key: to_tensor(key, values) for key, values in tensors.items()})
    except UnreadableError as error:
        return FeatureClip(name=name, failure=ClipFailure.from_error(error))


def modalities_in(schema: pa.Schema, *, what: str) -> set[str]:
    """Return the modalities whose features a table has."""
    named = schema if "id" in schema.names else schema.append(pa.field("id", pa.string()))
    return {modality_name(name) for name in find_table_columns(named, what=what).features}


def open_table_in_memory(table: pa.Table, limits: DecodeLimits) -> FeatureTable:
    """Read the features of a table as those of a file are read. Without ids, its clips are named by their rows."""
    try:
        find_table_columns(table.schema, what="the table")
    except InputError:  # Any other mistake than a missing id is reported below.
        table = table.append_column("id", pa.array(map(str, range(table.num_rows)), pa.string()))
    with tempfile.TemporaryDirectory(dir=process_scratch()) as directory:
        file = f"{directory}/table.parquet"
        pq.write_table(table, file)
        try:
            return FeatureTable(file, limits)
        except InputError as error:
            raise InputError(str(error).replace(file, "the table")) from error


def clips_of_table(table: FeatureTable, names: Sequence[str]) -> Iterator[FeatureClip]:
    """Yield some clips of a table."""
    checked = table.check(names)
    good = [name for at, name in enumerate(names) if at not in checked.errors]

    def read() -> Iterator[dict[str, np.ndarray]]:
        for _, columns in table.read(good) if good else ():
            parts = {name: np.split(each.values, np.cumsum(each.sizes)[:-1]) for name, each in columns.items()}
            for tensors in zip(*parts.values(), strict=True):
                present = ((name, values) for name, values in zip(parts, tensors, strict=True) if values.size)
                yield {name: _shaped(values, checked.forms[name]) for name, values in present}

    tensors = read()
    for at, name in enumerate(names):
        if at in checked.errors:
            yield FeatureClip(name=name, failure=ClipFailure.from_error(checked.errors[at]))
        else:
            yield FeatureClip(name=name, tensors=next(tensors))


def _shaped(values: np.ndarray, form: TensorForm) -> np.ndarray:
    return values if form.time == "none" else values.reshape(-1, *form.shape)


def predict_features(clips: Iterable[FeatureClip], model: LoadedModel) -> Iterator[Prediction]:
    """Yield the prediction for every clip. Sequences much longer than those of the training are cut into windows."""
    trained, remaining = model.on_device(), iter(clips)
    specs = {name: spec for name, spec in trained.inputs.columns.items() if name in trained.model.modalities}
    while batch := [_fitted(clip, specs) for clip in islice(remaining, BATCH)]:
        windows = [_windows(clip.tensors, specs) for clip in batch if clip.failure is None]
        with computing():
            predicted = predict_windows(trained, windows, views=CENTRAL, spec=trained.inputs.features)
        results = zip(predicted, windows, strict=True)
        for clip in batch:
            if clip.failure is not None:
                yield Prediction(file=clip.name, error=clip.failure.message, reason=clip.failure.reason)
                continue
            heads, parts = next(results)
            long = f"{LONG_CLIP}: mean of {len(parts)} windows" if len(parts) > 1 else ""
            needed = needed_modality_note(parts, trained)
            yield prediction_of(
                heads,
                trained,
                file=clip.name,
                note="; ".join(filter(None, [*clip.notes, needed, long])),
                note_kinds={"long-clip": bool(long), "needs-modality": bool(needed), "repaired": bool(clip.notes)},
            )


def _fitted(clip: FeatureClip, specs: Specs) -> FeatureClip:
    """Return a clip with the tensors that a model reads, or with a failure if one has another shape."""
    tensors = {name: values for name, values in clip.tensors.items() if name in specs}
    notes = []
    # A table cannot tell a vector from a sequence of one step.
    for name, values in tensors.items():
        if values.size == values.shape[-1] and values.ndim <= 2 and len(specs[name].shape) <= 2:
            tensors[name] = values.reshape(*[1] * (len(specs[name].shape) - 1), -1)
        elif specs[name].shape == (values.size,):  # Up to 0.9.0, runs trained on flattened tensors of Ray Data.
            tensors[name] = values.reshape(-1)
            notes.append(f"{name} of shape {values.shape} was flattened, because the run reads a vector")
        if problem := _misfit(name, tensors[name].shape, specs[name]):
            return FeatureClip(name=clip.name, failure=ClipFailure.from_error(UnreadableError(problem)))
    return replace(clip, tensors=tensors, notes=tuple(notes))


def _misfit(name: str, shape: tuple[int, ...], spec: TensorSpec) -> str:
    """Describe how a tensor differs from those of the training in more than its number of steps; empty if it fits."""
    if shape and TensorForm.of(shape) == TensorForm.of(spec.shape):
        return ""
    return f"{name} has the shape {shape}, and the run reads ({_shape_text(spec)}) for each clip"


def _shape_text(spec: TensorSpec) -> str:
    return ", ".join(map(str, spec.shape if len(spec.shape) == 1 else ("steps", *spec.shape[1:])))


def _windows(tensors: Mapping[str, np.ndarray], specs: Specs) -> list[StoredClip]:
    """Cut all sequences of a clip into the same number of parts, which have at most the steps of the training clips."""
    sequences = {name: values for name, values in tensors.items() if values.ndim > 1}
    steps = {name: specs[name].shape[0] for name in sequences}
    # With so many steps, the training clips may have had any length.
    ratio = max((len(sequences[name]) / most for name, most in steps.items() if most != MOST_STEPS), default=1.0)
    count = math.ceil(ratio) if ratio > MUCH_LONGER else 1

    def part(values: np.ndarray, at: int) -> np.ndarray:
        start = at * len(values) // count
        return values[start : max(start + 1, (at + 1) * len(values) // count)]

    return [
        StoredClip(columns={**tensors, **{name: part(values, at) for name, values in sequences.items()}})
        for at in range(count)
    ]
