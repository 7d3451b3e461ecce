"""Reads the features of clips from one table instead of a file per clip.

A row is a clip or, if the names of clips repeat, one of its steps in time. Rows may have any order, and shards need
them in the order of the dataset. All numbers are therefore copied to a file on disk once, in batches, from where the
columns of many clips are read at a time.

This is apart from `gblend.pipelines.tensor_files`, because it needs the readers of annotations. Their import takes a
tenth of a second, which processes that decode videos need not spend.
"""

import tempfile
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property, lru_cache
from itertools import pairwise
from typing import Any

import numpy as np
import pyarrow as pa
from jaxtyping import Bool, Float32, Float64, Int

from gblend.errors import InputError, shorten
from gblend.pipelines.annotations.column_names import TableColumns, find_table_columns
from gblend.pipelines.annotations.media_extensions import MEDIA_INSIDE
from gblend.pipelines.annotations.table_files import TableFile, open_table, to_text
from gblend.pipelines.decoding.clip_types import DecodeLimits
from gblend.pipelines.decoding.errors import DecodeError, MissingFileError, TooLargeError, UnreadableError
from gblend.pipelines.tensor_files import (
    PART_BYTES,
    CheckedClips,
    TensorColumn,
    modality_name,
    non_finite_text,
    other_form_text,
)
from gblend.schemas.tables import pc
from gblend.schemas.tensor import TensorForm
from gblend.storage.files import Store, one_line_no_space, with_retries
from gblend.storage.patterns import expand_pattern
from gblend.storage.scratch import process_scratch
from gblend.storage.table_parts import parquet_parts

NUMBER = r"^([+-]?(\d+\.?\d*|\.\d+)([eE][+-]?\d+)?|-?[iI]nf(inity)?)$"
"""Matches a number in a text file."""

DECIMAL_COMMA = r"^([+-]?\d*),(\d+([eE][+-]?\d+)?)$"
"""Matches a number as spreadsheets write it in many countries. Features have no separators of thousands."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Rows:
    """The tensors of some rows."""

    values: Float32[np.ndarray, " numbers"]
    """The tensors, one after another, in row-major order.
    NaN stands for missing and non-numeric values."""
    sizes: Int[np.ndarray, " rows"]
    """Number of values of each row; 0 if it has no tensor."""
    shapes: Int[np.ndarray, "rows axes"]
    """Shape of each row's tensor; -1 along an axis with lists of several lengths."""


def read_lists(column: pa.Array) -> Rows:
    """Read a column of lists, nested once per axis. A row that is null or empty has no tensor.

    >>> rows = read_lists(pa.array([[[1, 2], [3, 4]], None, [[5, 6]], [[7], [8, 9]]]))
    >>> rows.shapes.tolist(), rows.sizes.tolist(), rows.values.tolist()
    ([[2, 2], [0, 0], [1, 2], [2, -1]], [4, 0, 2, 3], [1.0, 2.0, 3.0, 4.0, 5.0, 6.0, 7.0, 8.0, 9.0])
    """
    inner: tuple[int, ...] = ()
    values: Any = column
    if isinstance(column.type, pa.FixedShapeTensorType):
        if column.type.permutation not in (None, list(range(len(column.type.shape)))):
            raise InputError(f"tensors of {column.type} have their axes in another order; write them as lists")
        inner, values = tuple(column.type.shape), column.storage  # pyright: ignore[reportAttributeAccessIssue]
    sizes, axes = np.ones(len(column), np.int64), []
    while not (pa.types.is_integer(values.type) or pa.types.is_floating(values.type)):
        lengths = pc.fill_null(pc.list_value_length(values), 0).to_numpy(zero_copy_only=False).astype(np.int64)
        filled = np.flatnonzero(sizes)
        starts = (np.cumsum(sizes) - sizes)[filled]
        axis, total = np.zeros(len(sizes), np.int64), np.zeros(len(sizes), np.int64)
        if len(filled):
            shortest, longest = (np.asarray(f.reduceat(lengths, starts)) for f in (np.minimum, np.maximum))
            axis[filled] = np.where(shortest == longest, shortest, -1)
            total[filled] = np.add.reduceat(lengths, starts)
        axes.append(axis)
        sizes, values = total, values.flatten()
    shapes = np.stack(axes, axis=1)
    if inner:
        shapes = np.where(sizes[:, None] > 0, np.array(inner), 0)
    return Rows(values=_to_float32(values), sizes=sizes, shapes=shapes)


def read_numbers(columns: list[pa.Array]) -> Rows:
    """Read columns with one number each of a vector. A row in which all are missing has no tensor.

    >>> rows = read_numbers([pa.array(["1", "", "x"]), pa.array(["2.5", "", "3"])])
    >>> rows.shapes.tolist(), rows.values.tolist()
    ([[2], [0], [2]], [1.0, 2.5, nan, 3.0])
    """
    values = np.stack([_to_float32(column) for column in columns], axis=1)
    has = ~np.all([_is_missing(column) for column in columns], axis=0)
    sizes = np.where(has, len(columns), 0)
    return Rows(values=values[has].ravel(), sizes=sizes, shapes=sizes[:, None])


def _is_missing(column: Any) -> Bool[np.ndarray, " rows"]:
    """Return the mask of the cells that are empty or, in a typed column, NaN."""
    mask = pc.equal(column, "") if pa.types.is_string(column.type) else pc.is_null(column, nan_is_null=True)
    return pc.fill_null(mask, True).to_numpy(zero_copy_only=False)


def _to_float32(column: Any) -> Float32[np.ndarray, " numbers"]:
    """Return numbers in single precision.

    Missing values, and text that is no number, become NaN.
    """
    if pa.types.is_string(column.type):
        column = _parse_numbers(column)
    with np.errstate(over="ignore"):  # Values too large for single precision become infinite and are refused later.
        return column.to_numpy(zero_copy_only=False).astype(np.float32)


def _parse_numbers(cells: Any) -> Any:
    """Return text as float64; null where it is no number.

    >>> _parse_numbers(pa.array(["-0,25", "1.5e1", "1,2,3", "-Infinity"])).to_pylist()
    [-0.25, 15.0, None, -inf]
    """
    cells = pc.replace_substring_regex(cells, DECIMAL_COMMA, r"\1.\2")
    return pc.if_else(pc.match_substring_regex(cells, NUMBER), cells, None).cast(pa.float64())


def open_features(path: str, limits: DecodeLimits) -> "FeatureTable":
    """Return a table of features. It stays open in this process until one of its files changes."""
    return _open_version(path, limits, repr([(match, _version(match)) for match in expand_pattern(path)]))


def _version(path: str) -> object:
    if parquet_parts(path):  # A listing, because every shard asks, and there may be thousands of parts.
        return Store(path).find_details()
    return with_retries(path, lambda fs, file: fs.ukey(file))


@lru_cache(maxsize=1)
def _open_version(path: str, limits: DecodeLimits, version: str) -> "FeatureTable":
    return FeatureTable(path, limits)


class FeatureTable:
    """The features of all clips in a table, given as one or several paths or URLs.

    A table without features, or with several rows of a clip without an order, is a `ValueError`.
    """

    def __init__(self, path: str | Sequence[str], limits: DecodeLimits) -> None:
        paths = [path] if isinstance(path, str) else path
        path = paths[0] if len(paths) == 1 else shorten(paths)
        self.path = path
        self._limits = limits
        with open_table(*paths) as table:
            columns = find_table_columns(table.schema, what=path)
            if not columns.features:
                raise InputError(
                    f"{path} has no features; write a column of lists for each modality, or columns such as audio_0, "
                    f"audio_1, ... with a number each; {MEDIA_INSIDE}"
                )
            modalities = [modality_name(name) for name in columns.features]
            if len(set(modalities)) < len(modalities):
                repeated = next(name for name in modalities if modalities.count(name) > 1)
                raise InputError(f"{path} has two columns for the modality {repeated!r}; rename one")
            names, self._steps = self._copy(table, columns)
        encoded = names.dictionary_encode()
        clips = pc.fill_null(encoded.indices, -1).to_numpy(zero_copy_only=False)
        self._names = encoded.dictionary
        self._order = np.lexsort((self._steps, clips))
        self._bounds = np.searchsorted(clips[self._order], np.arange(len(self._names) + 1))
        rows_of_clip = np.diff(self._bounds)
        has_steps = bool((rows_of_clip > 1).any())
        if has_steps and np.isnan(self._steps).any():
            repeated = self._names[int(np.argmax(rows_of_clip > 1))].as_py()
            hint = f"write a number into every cell of {columns.step!r}" if columns.step else "add a column 'time'"
            raise InputError(
                f"{path} has several rows with the {columns.key} {repeated!r}; give every clip one row or, if they are "
                f"its steps, {hint}"
            )
        self._forms = {name: values.form(has_steps=has_steps) for name, values in self._values.items()}

    @cached_property
    def clips(self) -> list[str]:
        """Names of all clips, in the order of their first rows.

        A row without a name raises `InputError`.
        """
        if self._bounds[0]:
            raise InputError(f"row {self._order[: self._bounds[0]].min()} of the table has no id; give every row one")
        return self._names.to_pylist()

    def clip_bytes(self, clips: pa.ChunkedArray) -> float:
        """Estimate the stored bytes of a clip, including the 500 bytes that a record batch takes."""
        return sum(4 * values.sizes.sum() / len(self._names) + 500 for values in self._values.values())

    def _copy(self, table: TableFile, columns: TableColumns) -> tuple[pa.Array, Float64[np.ndarray, " rows"]]:
        """Copy all numbers to disk. Return the name of the clip, and the time, of every row."""
        scratch = process_scratch()
        self._values = {name: _Values(scratch) for name in columns.features}
        names, steps = [], [np.empty(0)]
        others = [name for name in (columns.key, columns.step) if name]
        with one_line_no_space(scratch, "make room or set TMPDIR to where there is some, and run again"):
            for batch in table.read([*others, *(column for group in columns.features.values() for column in group)]):
                names.append(to_text(batch[columns.key]))
                steps.append(_to_numbers(batch[columns.step]) if columns.step else np.full(batch.num_rows, np.nan))
                for name, group in columns.features.items():
                    cells = [batch[column].combine_chunks() for column in group]
                    self._values[name].add(read_numbers(cells) if len(cells) > 1 else read_lists(cells[0]))
            for values in self._values.values():
                values.finish()
        return pa.chunked_array(names, pa.string()).combine_chunks(), np.concatenate(steps)

    def _rows(self, clips: Sequence[str]) -> tuple[np.ndarray, np.ndarray]:
        """Return the rows of clips in the order of time, and the position of the clip of each row."""
        found = pc.fill_null(pc.index_in(pa.array(clips, pa.string()), value_set=self._names), -1).to_numpy()
        starts = self._bounds[found]
        counts = np.where(found < 0, 0, self._bounds[found + 1] - starts)
        clip_of_row = np.repeat(np.arange(len(clips)), counts)
        first = np.cumsum(counts) - counts
        return self._order[np.arange(len(clip_of_row)) + (starts - first)[clip_of_row]], clip_of_row

    def _sizes(self, rows: np.ndarray, clip_of_row: np.ndarray, clips: int) -> dict[str, Int[np.ndarray, " clips"]]:
        return {
            column: np.bincount(clip_of_row, values.sizes[rows], minlength=clips).astype(np.int64)
            for column, values in self._values.items()
        }

    def check(self, clips: Sequence[str]) -> CheckedClips:
        """Find out which clips are good. All tensors of a modality need the form that most rows of the table have."""
        rows, clip_of_row = self._rows(clips)
        sizes = self._sizes(rows, clip_of_row, len(clips))
        errors: dict[int, DecodeError] = {}

        def report(bad: np.ndarray, error: Callable[[int], DecodeError]) -> None:
            """Note the error of each of these clips that has none yet."""
            for clip in np.unique(bad).tolist():
                errors.setdefault(clip, error(clip))

        report(
            np.setdiff1d(np.arange(len(clips)), clip_of_row),
            lambda clip: MissingFileError(f"{self.path} has no row for {clips[clip]!r}"),
        )
        report(
            clip_of_row[1:][(np.diff(self._steps[rows]) == 0) & (np.diff(clip_of_row) == 0)],
            lambda clip: UnreadableError(f"{clips[clip]!r} has two rows for the same time; give every step its own"),
        )
        for column, values in self._values.items():
            most_gib = self._limits.max_memory_gib
            text = f"{column!r} has more than --limits.max-memory-gib {most_gib:g} allows"
            report(np.flatnonzero(4 * sizes[column] > most_gib * 2**30), lambda _, text=text: TooLargeError(text))
            for row, problem in values.problems(rows, self._forms[column], column):
                errors.setdefault(int(clip_of_row[row]), UnreadableError(problem))
        without = ~np.any(list(sizes.values()), axis=0)
        report(np.flatnonzero(without), lambda clip: UnreadableError(f"{clips[clip]!r} has no features"))
        is_good = np.ones(len(clips), bool)
        is_good[list(errors)] = False
        forms = {modality_name(column): form for column, form in self._forms.items() if sizes[column][is_good].any()}
        forms = {name: form for name, form in forms.items() if form is not None}
        return CheckedClips(errors=errors, notes={}, forms=forms)

    def read(self, clips: Sequence[str]) -> Iterator[tuple[slice, dict[str, TensorColumn]]]:
        """Yield the tensors of neighbouring clips by modality, with the positions of these clips."""
        rows, clip_of_row = self._rows(clips)
        sizes = self._sizes(rows, clip_of_row, len(clips))
        part_of_clip = np.cumsum(sum(sizes.values())) * 4 // PART_BYTES
        bounds = [*np.flatnonzero(np.diff(part_of_clip, prepend=-1)).tolist(), len(clips)]
        for first, last in pairwise(bounds):
            of_part = rows[slice(*np.searchsorted(clip_of_row, [first, last]))]
            yield (
                slice(first, last),
                {
                    modality_name(column): TensorColumn(values=values.take(of_part), sizes=sizes[column][first:last])
                    for column, values in self._values.items()
                },
            )


class _Values:
    """The numbers of one modality in an anonymous temporary file, which the system removes when it is closed."""

    def __init__(self, directory: str) -> None:
        self._file = tempfile.TemporaryFile(dir=directory)  # noqa: SIM115 - it stays open for reading
        self._sizes, self._shapes, self._finite = [np.empty(0, np.int64)], list[np.ndarray](), [np.empty(0, bool)]
        self.sizes = np.empty(0, np.int64)
        """Number of values of each row; 0 if it lacks the modality."""

    def add(self, rows: Rows) -> None:
        rows.values.tofile(self._file)
        finite = np.ones(len(rows.sizes), bool)
        finite[np.searchsorted(np.cumsum(rows.sizes), np.flatnonzero(~np.isfinite(rows.values)), side="right")] = False
        self._sizes.append(rows.sizes)
        self._shapes.append(rows.shapes)
        self._finite.append(finite)

    def finish(self) -> None:
        """Prepare for reading, after all rows have been added."""
        self._file.flush()
        self.sizes, self._is_finite = np.concatenate(self._sizes), np.concatenate(self._finite)
        self._shape_of_row = np.concatenate(self._shapes) if self._shapes else np.empty((0, 1), np.int64)
        ends = np.append(0, np.cumsum(self.sizes))
        mapped = np.memmap(self._file, np.float32, "r") if ends[-1] else np.empty(0, np.float32)
        numbers = pa.Array.from_buffers(pa.float32(), len(mapped), [None, pa.py_buffer(mapped)])
        self._lists = pa.LargeListArray.from_arrays(pa.array(ends, pa.int64()), numbers)

    def _steps(self, rows: np.ndarray) -> Int[np.ndarray, "rows axes"]:
        """Return the shape of one step of each row. A vector is one step."""
        return self._shape_of_row[rows][:, 1:] if self._shape_of_row.shape[1] > 1 else self._shape_of_row[rows]

    def form(self, *, has_steps: bool) -> TensorForm | None:
        """Return the form that most rows have; None if there is no tensor."""
        rows = np.flatnonzero(self.sizes)
        rows = rows[(self._steps(rows) > 0).all(axis=1)]
        shapes, first, counts = np.unique(self._steps(rows), axis=0, return_index=True, return_counts=True)
        if not len(shapes):
            return None
        most = int(np.argmax(counts))
        self._example = tuple(self._shape_of_row[rows[first[most]]].tolist())
        is_vector = self._shape_of_row.shape[1] == 1 and not has_steps
        return TensorForm(time="none" if is_vector else "any", shape=tuple(shapes[most].tolist()))

    def problems(self, rows: np.ndarray, form: TensorForm | None, column: str) -> Iterator[tuple[int, str]]:
        """Yield the positions of rows that are no tensor of this form, and the reason."""
        filled, steps = self.sizes[rows] > 0, self._steps(rows)
        other = filled & (True if form is None else (steps != form.shape).any(axis=1))
        for at in np.flatnonzero(other | filled & ~self._is_finite[rows]).tolist():
            if (steps[at] < 0).any():
                yield at, f"{column!r} has lists of several lengths; all steps need the same one"
            elif form is not None and other[at]:
                yield at, other_form_text(repr(column), tuple(self._shape_of_row[rows[at]].tolist()), self._example)
            else:
                tensor = self.take(rows[at : at + 1]).reshape(self._shape_of_row[rows[at]])
                yield at, non_finite_text(repr(column), tensor)

    def take(self, rows: np.ndarray) -> Float32[np.ndarray, " numbers"]:
        """Return the numbers of rows, one after another."""
        return self._lists.take(pa.array(rows)).flatten().to_numpy()


def _to_numbers(column: pa.ChunkedArray) -> Float64[np.ndarray, " rows"]:
    """Return times as numbers; NaN for cells without one."""
    cells: Any = column.combine_chunks()
    if pa.types.is_temporal(cells.type):
        cells = cells.cast(pa.int64() if cells.type.bit_width == 64 else pa.int32())
    if pa.types.is_string(cells.type):
        cells = _parse_numbers(cells)
    # Times only order the rows, so today's timestamps in nanoseconds may be rounded, to 256 ns.
    return cells.cast(pa.float64(), safe=False).to_numpy(zero_copy_only=False)
