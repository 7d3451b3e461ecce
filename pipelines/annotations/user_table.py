"""Read the user's own annotations from a table with column names: CSV and its relatives, JSON, Parquet or Arrow.

`from_csv` is the way in. `gblend.pipelines.annotations.table_files` reads the rows as text cells,
`gblend.pipelines.annotations.column_names` says what the columns mean, and this file checks and converts the cells.

The video root can be a table of features (`gblend.pipelines.feature_table`). Its rows then take the place of files.
"""

import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

import pyarrow as pa

from gblend.errors import InputError, shorten
from gblend.pipelines.annotations.class_names import NO_VALUE
from gblend.pipelines.annotations.column_names import (
    Columns,
    find_annotation_columns,
    find_columns,
    find_manifest_columns,
    is_column_name,
    is_manifest,
    list_columns,
)
from gblend.pipelines.annotations.columns import empty_to_null, pc
from gblend.pipelines.annotations.labels import (
    LABEL_SEPARATOR,
    cell_text,
    join_labels,
    multi_labels,
    read_flags,
    read_lists,
)
from gblend.pipelines.annotations.match_files import without_root
from gblend.pipelines.annotations.splits import canonical_split
from gblend.pipelines.annotations.table import OWN_PREFIX, AnnotationRows, Annotations, BadRows, Labels
from gblend.pipelines.annotations.table_files import (
    TableFile,
    annotation_cells,
    is_typed_table,
    json_rows,
    open_table,
    without_steps,
)
from gblend.pipelines.annotations.table_spans import check_units, read_spans
from gblend.pipelines.annotations.table_splits import find_tables, roles_of_tables, splits_of_tables
from gblend.pipelines.annotations.text_files import (
    BadRow,
    Text,
    open_texts,
    table_rows,
    text_lines,
    to_columns,
)
from gblend.pipelines.annotations.times import has_decimal_comma
from gblend.pipelines.media.names import is_table
from gblend.schemas.checks import require
from gblend.storage.table_parts import warn_of_deleted_rows

ABSOLUTE_PATH = r"^[/\\]|^file:/|^[A-Za-z][A-Za-z0-9+.-]*://|^concat:.*\|"
"""Matches absolute paths, URLs and FFmpeg's lists of files. Other colons are harmless: decoders prepend the root."""

PARENT_FOLDER = r"(^|[/\\])\.\.([/\\]|$)"
"""Matches paths that may lead out of the video root."""

CONTROL_CHARACTER = r"[\x00-\x08\x0e-\x1f\x7f]"
"""Matches characters that nobody sees, as in color codes of a terminal."""

MAX_TABLES = 1 << 15
"""The column ``source`` has 16 bits."""

LIST_AS_TEXT = r"^(\[.+\]|\{.*\})$"
"""Matches lists as text that `read_lists` could not read."""


Cells = tuple[pa.Table, Columns, list[BadRow]]
"""The text cells of a table, what its columns mean, and the rows that cannot be divided into these cells."""


def from_csv(
    path: str | Sequence[str],
    *,
    default_task: str = "label",
    bad_rows: BadRows = "refuse",
    videos: str = "",
    needs_split: bool = True,
) -> Annotations:
    """Read annotations from paths, fsspec URLs or patterns, as one table. The content tells the format.

    A table without a column of splits has the split in its name. Without ``needs_split``, the caller draws them
    instead, and they are null.
    """
    paths = find_tables([path] if isinstance(path, str) else path)
    tables = _read_each(paths, default_task=default_task, videos=videos)
    named = {}
    if needs_split or not all(columns.lacks_split for _, columns, _ in tables):
        tables, named = _with_named_splits(tables, paths)
    cells, columns, bad = _join_tables(tables, paths)
    meanings = shorten([f"{path} is {split}" for path, split in named.items()])
    notes = [f"the names of the tables give their splits: {meanings}"] if named else []
    columns = replace(columns, lacks_split="", notes=(*columns.notes, *notes))
    annotations = to_annotations(cells, columns, bad, sources=paths, bad_rows=bad_rows, videos=videos)
    return replace(annotations, named_splits=named)


def read_tables(paths: Sequence[str], **options: Any) -> Cells:
    """Join the `read_cells` of tables whose columns mean the same. The column ``source`` is an index into ``paths``."""
    return _join_tables(_read_each(paths, **options), paths)


def _read_each(paths: Sequence[str], **options: Any) -> list[Cells]:
    require(0 < len(paths) <= MAX_TABLES, "the number of tables", f"1 to {MAX_TABLES} (a directory is one)", len(paths))
    if len(paths) > 1:
        warn_of_deleted_rows(paths[0])
    return [read_cells(path, **options) for path in paths]


def _with_named_splits(tables: Sequence[Cells], paths: Sequence[str]) -> tuple[list[Cells], dict[str, str]]:
    """Add the column ``split`` to the tables that lack it, and return their splits by path."""
    columns_of_splits = (cells["split"] for cells, columns, _ in tables if not columns.lacks_split)
    given = {canonical_split(name) for column in columns_of_splits for name in pc.unique(column).to_pylist() if name}
    splits = splits_of_tables(paths, has_val_rows="val" in given)
    if not all(columns.lacks_split for _, columns, _ in tables):  # A column may give the training clips.
        roles = zip(splits, roles_of_tables(paths), strict=True)
        splits = ["" if split == "train" != role else split for split, role in roles]
    completed = list[Cells]()
    named = dict[str, str]()
    for (cells, columns, bad), path, split in zip(tables, paths, splits, strict=True):
        if columns.lacks_split:
            if not any(splits) and all(each.lacks_split for _, each, _ in tables):
                raise InputError(columns.lacks_split)
            if not split:  # A draw would mix the splits of the others.
                raise InputError(f"{path} has no column 'split'; add one, or put train, val or test into its name")
            cells = cells.append_column("split", pa.repeat(pa.scalar(split), cells.num_rows))
            columns = replace(columns, names=(*columns.names, "split"))
            named[path] = split
        completed.append((cells, columns, bad))
    return completed, named


def _join_tables(tables: Sequence[Cells], paths: Sequence[str]) -> Cells:
    _, first, _ = tables[0]
    numbered = list[pa.Table]()
    for source, (cells, columns, _) in enumerate(tables):
        if others := _read_columns(columns) ^ _read_columns(first):
            names = shorten(sorted({name for name, _ in others}))
            raise InputError(
                f"{paths[0]} and {paths[source]} differ in {names}; give all tables the same columns and units"
            )
        numbers = pa.repeat(pa.scalar(source, pa.int16()), cells.num_rows)
        numbered.append(cells.set_column(cells.column_names.index("source"), "source", numbers))
    notes = dict.fromkeys(note for _, columns, _ in tables for note in columns.notes)
    bad = [row for _, _, rows in tables for row in rows]
    return pa.concat_tables(numbered, promote_options="default"), replace(first, notes=tuple(notes)), bad


def _read_columns(columns: Columns) -> set[tuple[str, float | None]]:
    """Return the columns that are read, with the units of times."""
    return {(name, columns.units_s.get(name)) for name in (*columns.names, *columns.details.values()) if name}


def read_cells(
    path: str, *, default_task: str = "label", videos: str = "", events: bool = False, labelled: bool = True
) -> Cells:
    """Read a table as text. Rows that are ``events`` need no split, and may name files as an annotation tool does.

    Rows that are not ``labelled`` need only a path.
    """
    find = partial(_find_columns, default_task=default_task, what=path, videos=videos, events=events, labelled=labelled)
    if is_typed_table(path):
        with open_table(path) as table:
            columns = find(table.schema)
            return annotation_cells(table, columns, what=path), columns, []
    with open_texts([path]) as texts:
        return _text_cells(texts[path], find, what=path)


def unlabelled_cells(table: pa.Table, *, what: str) -> Cells:
    """Return what `read_cells` does for clips without labels, of a table in memory."""
    columns = _find_columns(table.schema, default_task="label", what=what, videos="", labelled=False)
    file = TableFile(schema=table.schema, read=lambda names: iter([table.select(list(names))]))
    return annotation_cells(file, columns, what=what), columns, []


def _text_cells(text: Text, find: Callable[[pa.Schema], Columns], *, what: str) -> Cells:
    bad: list[BadRow] = []
    _, first = next(text_lines(text, what=what), (0, ""))
    if not isinstance(text, str):
        text.seek(0)
    is_json = what.lower().endswith((".jsonl", ".ndjson", ".json")) or first.startswith(("{", "["))
    rows, entries, skipped = iter(()), [], 0
    if is_json:
        entries = json_rows(text, what=what, bad=bad)
        names = list(dict.fromkeys(key for _, entry in entries for key in entry))
        if not names:
            raise InputError(f"{what} has no rows" + (f"; the first of {len(bad)} bad ones: {bad[0]}" if bad else ""))
    else:
        names, rows, skipped = table_rows(text, what=what, is_name=is_column_name)
    header = pa.schema([(name, pa.string()) for name in names])
    columns = find(header)
    if is_json:
        rows = _json_cells(entries, dict(zip(names, columns.kept, strict=True)), columns, what=what, bad=bad)
    if skipped:
        columns = replace(
            columns, notes=(f"the header is line {skipped + 1}; what is above it is skipped", *columns.notes)
        )
    return to_columns(rows, columns.kept, what=what, source=0, bad=bad), columns, bad


def _find_columns(
    schema: pa.Schema, *, default_task: str, what: str, videos: str, events: bool = False, labelled: bool = True
) -> Columns:
    if is_table(videos):
        return find_annotation_columns(schema, default_task=default_task, what=what)
    if not labelled and is_manifest(schema):
        return find_manifest_columns(schema, what=what)
    lists = list_columns(schema)
    return find_columns(
        schema.names, default_task=default_task, what=what, events=events, lists=lists, labelled=labelled
    )


def _json_cells(
    entries: Iterable[tuple[int, dict[str, Any]]],
    names: Mapping[str, str],
    columns: Columns,
    *,
    what: str,
    bad: list[BadRow],
) -> Iterator[tuple[int, list[str]]]:
    """Yield the line and the cells of every object. ``names`` has our name of each key; empty if it is not read."""
    for line, entry in entries:
        cells, key = [], ""
        try:
            for key, name in names.items():
                value = entry.get(key) if name else None
                if name.startswith(OWN_PREFIX) and value is not None:
                    cells.append(value if isinstance(value, str) else json.dumps(value))
                else:
                    cells.append((join_labels if name in columns.tasks else cell_text)(value))
        except ValueError as error:
            bad.append(BadRow(source=what, line=line, reason=f"{key} {error}"))
        else:
            yield line, cells


def to_annotations(
    cells: pa.Table, columns: Columns, bad: list[BadRow], *, sources: Sequence[str], bad_rows: BadRows, videos: str
) -> Annotations:
    """Check and convert the cells of the tables ``sources`` for a manifest."""
    if columns.lacks_split:
        raise InputError(columns.lacks_split)
    if is_table(videos) and cells.num_rows:
        cells = without_steps(cells)
    rows = AnnotationRows([cells], sources=sources, bad=bad, bad_rows=bad_rows)
    table, notes = check_cells(rows, columns, videos=videos)
    notes = [*columns.notes, *notes]
    labels = [read_labels(rows, name, task, notes) for name, task in columns.tasks.items()]
    decimal_comma = has_decimal_comma([rows[name] for name in columns.units_s])
    annotations = rows.to_annotations(table, labels, matched_by="path", root=videos, notes=notes)
    return replace(annotations, audio_column=columns.details.get("audio", ""), has_decimal_comma=decimal_comma)


def check_cells(rows: AnnotationRows, columns: Columns, *, videos: str = "") -> tuple[dict[str, Any], list[str]]:
    """Reject bad rows. Return the columns of `Annotations.table` without the labels, for all rows, and notes."""
    for name in columns.tasks:
        rows.cells = rows.cells.set_column(rows.cells.column_names.index(name), name, read_lists(rows[name]))
    _reject_odd_text(rows, columns)
    path = read_paths(rows, videos=videos)
    if not (columns.events or is_table(videos)):  # In a table of features, they are names of clips.
        reject_outside_root(rows, path, videos=videos)
    split = rows.splits() if "split" in columns.names else pa.nulls(len(path), pa.string())
    start_s, end_s = read_spans(rows, columns)
    notes = check_units(rows, columns, start_s, end_s)
    table = {
        "name": path,
        "split": split,
        "start_s": start_s,
        "end_s": end_s,
        "length_s": pc.subtract(end_s, pc.fill_null(start_s, 0.0)),
        "clip_id": path if is_table(videos) else empty_to_null(rows["id"]),
        "group": empty_to_null(rows["group"]),
        **{name: empty_to_null(rows[name]) for name in rows.cells.column_names if name.startswith(OWN_PREFIX)},
    }
    return table, notes


def read_paths(rows: AnnotationRows, *, videos: str) -> Any:
    """Return the paths of all rows, absolute ones without the root, and reject empty ones."""
    path = rows["path"]
    is_absolute = pc.match_substring_regex(path, ABSOLUTE_PATH)
    if pc.any(is_absolute).as_py() and not is_table(videos):
        path = pc.if_else(is_absolute, without_root(path, videos), path)
    rows.reject(pc.equal(path, ""), lambda row: "path is empty")
    return path


def reject_outside_root(rows: AnnotationRows, path: Any, *, videos: str) -> None:
    """Reject the rows whose path, from `read_paths`, may lead out of the root."""
    rows.reject(
        pc.match_substring_regex(path, f"{ABSOLUTE_PATH}|{PARENT_FOLDER}"),
        lambda row: (
            f"path {row['path']!r} is not a plain path below the video root{f' {videos}' if videos else ''}; "
            "correct it, or name its root with --videos"
        ),
    )


def read_labels(rows: AnnotationRows, name: str, task: str, notes: list[str]) -> Labels:
    """Convert a column of labels, and add to ``notes`` how it is understood."""
    cells, classes, odd = read_flags(rows[name], column=name)
    if not classes:
        return multi_labels(rows, name, task, separator=LABEL_SEPARATOR, kind="auto")
    rows.reject(
        pc.is_in(rows[name], value_set=pa.array(odd, pa.string())),
        lambda row: f"{name} {row[name]!r} is no list of {len(classes)} times 0 or 1, as the other labels are",
    )
    notes.append(f"the lists of 0 and 1 in {name!r} have a place for each of {len(classes)} classes, numbered from 0")
    rows.cells = rows.cells.set_column(rows.cells.column_names.index(name), name, cells)
    return multi_labels(rows, name, task, separator=LABEL_SEPARATOR, kind="auto", classes=classes)


def _reject_odd_text(rows: AnnotationRows, columns: Columns) -> None:
    """Reject rows with text that people did not write, which would become a class, a file or a group."""
    edge = rf"\s*(^|$|{re.escape(LABEL_SEPARATOR)})\s*"
    problems = {
        f"{edge}({NO_VALUE}){edge}": "is what programs write for a missing or wrong value; leave the cell empty or "
        "correct it",
        CONTROL_CHARACTER: "has a control character; remove it",
        LIST_AS_TEXT: "is a list as text; separate several labels by '|', and write a column 'label.TASK' for each "
        "question",
    }
    for name in ("path", "id", "group", *columns.tasks):
        # Labels and groups are repeated. Columns with odd text are rare, and each pattern takes time.
        cells = rows[name] if name in ("path", "id") else pc.unique(rows[name])
        if not pc.any(pc.match_substring_regex(cells, "|".join(problems))).as_py():
            continue
        for pattern, problem in problems.items():
            if pattern != LIST_AS_TEXT or name in columns.tasks:
                rows.reject(
                    pc.match_substring_regex(rows[name], pattern),
                    lambda row, name=name, problem=problem: f"{name} {row[name]!r} {problem}",
                )
