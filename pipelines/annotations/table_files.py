"""Read the rows of a user's table: Parquet, Arrow (Feather) and CSV in batches, and JSON. The content tells the format.

Whatever the format, annotations become text cells, so that all of them pass the same checks.
"""

import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import dataclass
from itertools import islice
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from gblend.errors import InputError, shorten
from gblend.pipelines.annotations.column_names import Columns, is_column_name, is_path_name
from gblend.pipelines.annotations.columns import is_list, pc
from gblend.pipelines.annotations.json_text import DECODER, parse_json, without_lone_surrogates
from gblend.pipelines.annotations.labels import LABEL_SEPARATOR, NO_CLASS, join_labels
from gblend.pipelines.annotations.media_extensions import IMAGES_AND_GIF, MEDIA_EXTENSIONS, MEDIA_INSIDE
from gblend.pipelines.annotations.ray_tensors import schema_with_lists, tensors_as_lists
from gblend.pipelines.annotations.table import OWN_PREFIX
from gblend.pipelines.annotations.text_files import (
    BadRow,
    Text,
    open_texts,
    plain_name,
    table_rows,
    text_lines,
    to_columns,
)
from gblend.pipelines.settings import TENSOR_EXTENSIONS
from gblend.storage.open_file import open_file
from gblend.storage.table_parts import TablePart, table_parts, warn_of_deleted_rows

BATCH_BYTES = 64 << 20
"""About how many bytes of a Parquet file are in memory at a time."""

BATCH_ROWS = 1 << 14
"""Most rows of a batch."""

ARROW_STREAM = b"\xff\xff\xff\xff"
"""First bytes of an Arrow file without an index at its end."""


@dataclass(frozen=True, kw_only=True, slots=True)
class TableFile:
    """An open table."""

    schema: pa.Schema
    """The table's columns.
    The columns of a text file are strings."""
    read: Callable[[Sequence[str]], Iterator[pa.Table]]
    """Yields the rows in batches, with the given columns."""

    def read_all(self, columns: Sequence[str]) -> pa.Table:
        """Return all rows, with the given columns."""
        batches = [*self.read(columns)]
        return pa.concat_tables(batches) if batches else self.schema.empty_table().select(list(columns))


def is_typed_table(path: str) -> bool:
    """Whether a table is Parquet or Arrow, by its content."""
    with _open_binary(table_parts(path)[0].path) as file:
        return file.read(6).startswith((b"PAR1", b"ARROW1", ARROW_STREAM))


@contextmanager
def open_table(*paths: str) -> Iterator[TableFile]:
    """Open the `table_parts` of paths or fsspec URLs as one table.

    A damaged file, one of another format, or one with other columns than the first is an `InputError`.
    """
    parts = [part for path in paths for part in table_parts(path)]
    if [part.path for part in parts] != [paths[0]]:
        warn_of_deleted_rows(parts[0].path)
    what = shorten(paths)
    is_one_file = len(parts) == 1 and not parts[0].partition
    with _open_file(parts[0].path) if is_one_file else nullcontext(_join_parts(parts, what=what)) as table:
        try:
            yield table
        except (pa.ArrowInvalid, pa.ArrowNotImplementedError) as error:
            why = " ".join(str(error).split())
            raise InputError(f"{what} has a column of an unusable type ({why}); store it as text or numbers") from None


def _join_parts(parts: Sequence[TablePart], *, what: str) -> TableFile:
    """Return a table that reads one part after the other. One is open at a time, because there may be thousands."""
    schemas = {part.path: _schema_of(part) for part in parts}
    parts = [part for part in parts if schemas[part.path].names]  # An empty block may have no columns.
    if not parts:
        raise InputError(f"{what} has no rows")
    first = parts[0].path
    for part in parts:
        if others := sorted({*schemas[part.path].names} ^ {*schemas[first].names}):
            raise InputError(
                f"{first} and {part.path} differ in the columns {shorten(others)}; give all parts the same"
            )
    try:
        # Writers infer the types part by part: a column may have only whole numbers or empty cells in one.
        schema = pa.unify_schemas([schemas[part.path] for part in parts], promote_options="permissive")
    except (pa.ArrowInvalid, pa.ArrowTypeError) as error:
        raise InputError(f"the parts of {what} differ in their types ({error}); give all parts the same") from None

    def read(columns: Sequence[str]) -> Iterator[pa.Table]:
        for part in parts:
            yield from _read_part(part, pa.schema([schema.field(name) for name in columns]))

    return TableFile(schema=schema, read=read)


def _schema_of(part: TablePart) -> pa.Schema:
    with _open_file(part.path) as table:
        added = [pa.field(name, pa.string()) for name in part.partition if name not in table.schema.names]
        return pa.schema([*table.schema, *added], metadata=table.schema.metadata)


def _read_part(part: TablePart, schema: pa.Schema) -> Iterator[pa.Table]:
    with _open_file(part.path) as table:
        in_file = set(table.schema.names)
        stored = [name for name in schema.names if name in in_file]
        for batch in table.read(stored or table.schema.names[:1]):  # Some column must tell the number of rows.
            cells = {name: pa.repeat(pa.scalar(cell, pa.string()), len(batch)) for name, cell in part.partition.items()}
            cells |= {name: batch[name] for name in stored}
            yield pa.table(cells).select(schema.names).cast(schema)


@contextmanager
def _open_file(path: str) -> Iterator[TableFile]:
    with _open_binary(path) as file, ExitStack() as stack:
        start = file.read(6)
        file.seek(0)
        with _as_damage(path):
            if start.startswith(b"PAR1"):
                table = _open_parquet(file)
            elif start.startswith((b"ARROW1", ARROW_STREAM)):
                table = _open_arrow(file, has_index=start == b"ARROW1")
            else:
                table = _open_text(stack.enter_context(open_texts([path]))[path], what=path)

        def read(columns: Sequence[str]) -> Iterator[pa.Table]:
            with _as_damage(path):
                yield from map(tensors_as_lists, table.read(columns))

        yield TableFile(schema=schema_with_lists(table.schema), read=read)


@contextmanager
def _as_damage(path: str) -> Iterator[None]:
    try:
        yield
    except pa.ArrowInvalid as error:
        raise InputError(f"{path} is not a whole table ({' '.join(str(error).split())}); write it again") from None


@contextmanager
def _open_binary(path: str) -> Iterator[Any]:
    try:
        file = open_file(path)
    except IsADirectoryError:
        raise InputError(
            f"{path} is a directory, which is a table only if it has Parquet files and no others; name the files"
        ) from None
    with file:
        yield file


def _open_parquet(file: Any) -> TableFile:
    # Buffered, because a whole column of a row group would be read at once otherwise.
    parquet = pq.ParquetFile(file, buffer_size=1 << 20)
    groups = [parquet.metadata.row_group(i) for i in range(parquet.num_row_groups)]
    row_bytes = max((group.total_byte_size / max(1, group.num_rows) for group in groups), default=1.0)
    rows = max(1, min(BATCH_ROWS, int(BATCH_BYTES / max(1.0, row_bytes))))

    def read(columns: Sequence[str]) -> Iterator[pa.Table]:
        for batch in parquet.iter_batches(rows, columns=list(columns)):
            yield pa.Table.from_batches([batch]).select(list(columns))

    return TableFile(schema=parquet.schema_arrow, read=read)


def _open_arrow(file: Any, *, has_index: bool) -> TableFile:
    open_file: Any = pa.ipc.open_file if has_index else pa.ipc.open_stream
    schema = open_file(file).schema

    def read(columns: Sequence[str]) -> Iterator[pa.Table]:
        file.seek(0)
        fields = [schema.get_field_index(name) for name in columns]
        reader = open_file(file, options=pa.ipc.IpcReadOptions(included_fields=fields))
        batches = map(reader.get_batch, range(reader.num_record_batches)) if has_index else reader
        for batch in batches:
            yield pa.Table.from_batches([batch]).select(list(columns))

    return TableFile(schema=schema, read=read)


def _open_text(text: Any, *, what: str) -> TableFile:
    header, _, _ = table_rows(text, what=what, is_name=is_column_name)

    def read(columns: Sequence[str]) -> Iterator[pa.Table]:
        text.seek(0)
        _, rows, _ = table_rows(text, what=what, is_name=is_column_name)
        names = [name if name in columns else "" for name in header]
        # Rows of another width are bad rows, which the report on the manifest lists.
        while batch := list(islice(rows, 1 << 10)):
            yield to_columns(batch, names, what=what, source=0, bad=[]).select(list(columns))

    return TableFile(schema=pa.schema([(name, pa.string()) for name in header]), read=read)


def to_text(column: pa.ChunkedArray) -> pa.Array:
    """Return the cells of a column as trimmed text. NaN, by which pandas marks a missing number, becomes null.

    A length of time has its unit, because its type tells it and the name of the column may not.

    >>> to_text(pa.chunked_array([[1.0, float("nan")]])).to_pylist()
    ['1', None]
    >>> to_text(pa.chunked_array([pa.array([1500], pa.duration("ms"))])).to_pylist()
    ['1.500 s']
    """
    cells: Any = column.combine_chunks()
    if pa.types.is_dictionary(cells.type):
        cells = cells.dictionary_decode()
    if cells.type == pa.uuid():
        return pa.array([each and str(each) for each in cells.to_pylist()], pa.string())
    if pa.types.is_floating(cells.type):
        cells = pc.if_else(pc.is_nan(cells), None, cells)
    if pa.types.is_duration(cells.type):
        return _seconds_text(cells)
    return pc.utf8_trim_whitespace(cells.cast(pa.string()))


def _seconds_text(spans: Any) -> Any:
    digits = {"s": 0, "ms": 3, "us": 6, "ns": 9}[spans.type.unit]
    ticks = spans.cast(pa.int64())
    sign = pc.if_else(pc.less(ticks, 0), "-", "")
    whole = pc.divide(pc.abs(ticks), 10**digits)
    rest = pc.subtract(pc.abs(ticks), pc.multiply(whole, 10**digits))
    fraction = pc.utf8_lpad(rest.cast(pa.string()), digits, "0") if digits else ""
    return pc.binary_join_element_wise(sign, whole.cast(pa.string()), "." if digits else "", fraction, " s", "")


def json_rows(text: Text, *, what: str, bad: list[BadRow]) -> list[tuple[int, dict[str, Any]]]:
    r"""Return the objects with their line numbers. Lines that hold no object are added to ``bad``.

    >>> json_rows('[{"path": "a"},\n {"path": "b"}]', what="x.json", bad=[])
    [(1, {'path': 'a'}), (2, {'path': 'b'})]
    """
    lines = list(text_lines(text, what=what))
    if lines and not _is_object(lines[0][1]):
        try:
            rows = [(lines[at][0], entry) for at, entry in _objects_in("\n".join(line for _, line in lines))]
        except ValueError:
            pass  # The first of several lines may be bad. The errors below name it.
        else:
            return rows if lines[0][1].startswith("[") else _unwrap(rows, what=what)
    rows = []
    for number, line in lines:
        try:
            entry = parse_json(line)
        except ValueError:
            bad.append(BadRow(source=what, line=number, reason=f"not JSON: {line[:60]!r}"))
            continue
        if isinstance(entry, dict):
            rows.append((number, entry))
        else:
            bad.append(BadRow(source=what, line=number, reason=f"not a JSON object: {line[:60]!r}"))
    return _unwrap(rows, what=what)


def _names_file(entry: dict[str, Any]) -> bool:
    """Whether an object has the path of a clip. The ``name`` of a whole dataset, such as ``esc.mini``, is none."""
    paths = (value for name, value in entry.items() if isinstance(value, str) and is_path_name(plain_name(name)))
    return any(path.lower().endswith((*MEDIA_EXTENSIONS, *IMAGES_AND_GIF, *TENSOR_EXTENSIONS)) for path in paths)


def _unwrap(rows: list[tuple[int, dict[str, Any]]], *, what: str) -> list[tuple[int, dict[str, Any]]]:
    """Return the clips of a file that is a single object, which may be one clip or hold a list of them."""
    if len(rows) != 1:
        return rows
    line, only = rows[0]
    lists = [value for value in only.values() if isinstance(value, list) and value and isinstance(value[0], dict)]
    if len(lists) == 1 and all(isinstance(entry, dict) for entry in lists[0]):
        if _names_file(only) and not any(map(_names_file, lists[0])):  # One clip with details, such as boxes.
            return rows
        return [(line, entry) for entry in lists[0]]  # The clips lie beside general information.
    if any(isinstance(value, str) and is_column_name(plain_name(name)) for name, value in only.items()):
        return rows
    if any(isinstance(value, dict) for value in only.values()) or all(isinstance(each, list) for each in only.values()):
        raise InputError(
            f"{what} is a JSON object of columns; write an object per clip, as pandas does with "
            "df.to_json(FILE, orient='records', lines=True)"
        )
    return rows


def _is_object(text: str) -> bool:
    try:
        return isinstance(parse_json(text), dict)
    except ValueError:
        return False


def _objects_in(text: str) -> Iterator[tuple[int, dict[str, Any]]]:
    """Yield the JSON objects of an array or a concatenation, each with the number of line ends before it."""
    text, at, counted, line_ends = without_lone_surrogates(text), 0, 0, 0
    while gap := re.compile(r"[\s,\[\]]*").match(text, at):
        at = gap.end()
        if at == len(text):
            return
        entry, end = DECODER.raw_decode(text, at)
        if not isinstance(entry, dict):
            raise InputError("not an object")
        line_ends += text.count("\n", counted, at)
        yield line_ends, entry
        counted, at = at, end


def annotation_cells(table: TableFile, columns: Columns, *, what: str) -> pa.Table:
    """Return the cells of a table as text.

    List columns are read only if they are labels; custom binary columns never.
    """
    names: dict[str, str] = {}
    for field, name in zip(table.schema, columns.kept, strict=True):
        stored = field.type.value_type if pa.types.is_dictionary(field.type) else field.type
        stored = getattr(stored, "storage_type", stored)  # Of an extension type, such as a UUID or a tensor.
        if name == "path" and pa.types.is_nested(stored):
            raise InputError(f"{what}: the column {field.name!r} holds no paths; {MEDIA_INSIDE}, and list these")
        if pa.types.is_nested(stored):
            is_read = name in columns.tasks
        else:
            is_bytes = stored in (pa.binary(), pa.large_binary(), pa.binary_view()) or pa.types.is_fixed_size_binary(
                stored
            )
            is_read = name != "" and not (is_bytes and name.startswith(OWN_PREFIX))
        if is_read:
            names[field.name] = name

    def text(column: pa.ChunkedArray, given: str) -> pa.Array:
        return _list_text(column, f"{what}: {given}") if pa.types.is_nested(column.type) else to_text(column)

    batches = [
        pa.table({name: text(batch[given], given) for given, name in names.items()})
        for batch in table.read(list(names))
    ]
    cells = (
        pa.concat_tables(batches) if batches else pa.schema(dict.fromkeys(names.values(), pa.string())).empty_table()
    )
    rows = cells.num_rows
    cells = pa.table({name: pc.fill_null(cells[name], "") for name in cells.column_names})
    source = pa.array([0] * rows, pa.int16())
    line = pa.array(range(1, rows + 1), pa.int32())
    return cells.append_column("source", source).append_column("line", line)


def without_steps(cells: pa.Table) -> pa.Table:
    """Return the first row of every clip, and rows that contradict it, of a table whose rows may be steps of clips.

    >>> rows = {"path": ["a", "b", "a", "b"], "split": ["val", "val", "val", "test"], "line": [1, 2, 3, 4]}
    >>> without_steps(pa.table(rows))["line"].to_pylist()
    [1, 2, 4]
    """
    # The user's own columns may differ from step to step. The first row has those of the clip.
    names = [name for name in cells.column_names if name not in ("source", "line") and not name.startswith(OWN_PREFIX)]
    # Lines begin anew in each of several tables.
    numbered = cells.select(names).append_column("line", pa.array(np.arange(cells.num_rows)))
    return cells.take(numbered.group_by(names).aggregate([("line", "min")])["line_min"].sort())


def _list_text(column: pa.ChunkedArray, what: str) -> pa.Array:
    """Return lists of labels as text. ``what`` names the column in errors."""
    lists: Any = column.combine_chunks()
    is_plain = is_list(lists.type) and not pa.types.is_nested(lists.type.value_type)
    if is_plain and not lists.flatten().null_count:
        texts = lists.cast(pa.list_(pa.string()))
        if not pc.any(pc.match_substring(texts.flatten(), LABEL_SEPARATOR)).as_py():
            return pc.if_else(
                pc.equal(pc.list_value_length(texts), 0), NO_CLASS, pc.binary_join(texts, LABEL_SEPARATOR)
            )
    try:
        return pa.array([join_labels(value) for value in lists.to_pylist()], pa.string())
    except ValueError as error:
        raise InputError(f"{what} {error}") from None
