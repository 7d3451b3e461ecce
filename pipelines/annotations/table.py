"""The table of annotated clips that every reader of annotations returns, and the checks that its rows pass.

It says which clips a dataset should have. `gblend.pipelines.build_manifest.build_manifest` then finds their files.

Every check handles a whole column at once. A row that fails a check is a bad row, and the first failure is its reason.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Literal

import numpy as np
import pyarrow as pa

from gblend.errors import InputError
from gblend.pipelines.annotations.class_names import folded
from gblend.pipelines.annotations.columns import fill_missing, pc, release_memory, to_array, to_mask
from gblend.pipelines.annotations.splits import SPLIT_ALIASES, draw_splits, given_splits, split_from_filename
from gblend.pipelines.annotations.text_files import BadRow, Text
from gblend.schemas.tables import SPLITS
from gblend.schemas.task import LABEL_PREFIX, Task
from gblend.storage.urls import without_signatures

BadRows = Literal["refuse", "report"]
"""Refuse annotations with bad rows, or leave these rows out and list them in the report."""

MatchedBy = Literal["path", "stem"]
"""How a clip names its file: by the path below the video root, or by the file name without folder and extension."""

FIELDS = {
    "name": pa.string(),
    "split": pa.string(),
    "start_s": pa.float64(),
    "end_s": pa.float64(),
    "length_s": pa.float64(),
    "clip_id": pa.string(),
    "group": pa.string(),
    "video": pa.string(),
    "source": pa.int16(),
    "line": pa.int32(),
}
"""Columns of `Annotations.table` before the label columns."""


def clip_table(columns: Mapping[str, Any]) -> pa.Table:
    """Return `Annotations.table`. Columns of `FIELDS` that are not given are null."""
    return pa.table({name: pa.nulls(len(columns["name"]), kind) for name, kind in FIELDS.items()} | {**columns})


OWN_PREFIX = "own."
"""Prefix of the user's own columns, which gblend keeps without reading them."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Annotations:
    """The annotated clips of a dataset."""

    table: pa.Table
    """One row per clip, with these columns:

    - ``name``: path or stem of the file, see ``matched_by``
    - ``split``: train, val or test
    - ``start_s``, ``end_s``: span in the file; null means start or end of the file
    - ``length_s``: annotated length, also if the file contains only this clip
    - ``clip_id``: null means that path and span make the id
    - ``group``, ``video``: null means that the path is used
    - ``source``, ``line``: index of the annotation file in ``sources``, and line number
    - ``label.TASK``: class indices of each task
    - ``audio_name``, optional: stem of the audio file, if it is not ``name``
    - ``frame_rate_hz``, optional: frames per second, if the clip's video is a folder of frames
    - ``video_s``, optional: length of the clip's whole video
    - ``own.NAME``: text of the user's own columns
    """
    tasks: tuple[Task, ...]
    sources: tuple[str, ...] = ()
    matched_by: MatchedBy = "path"
    root: str = ""
    """Video root as the user wrote it. Paths may begin with it."""
    extension: str | None = None
    """If given, only files with this extension match, for example ``.wav``."""
    bad: tuple[BadRow, ...] = ()
    notes: tuple[str, ...] = ()
    left_out: tuple[str, ...] = ()
    """Names of clips that are left out on purpose, as the notes say. The report does not list their files."""
    audio_column: str = ""
    """The user's column that may name the audio file of each video."""
    duplicates: tuple[str, ...] = ()
    """Rows that the reader has left out because they repeat an earlier row."""
    drawn: tuple[str, ...] = ()
    """The splits that are random."""
    named_splits: Mapping[str, str] = field(default_factory=dict)
    """The split of each of the user's tables that has it from its name."""
    has_decimal_comma: bool = False
    """Whether the times of the user's table show that a comma is its decimal sign."""

    def bad_row(self, position: int, reason: str) -> BadRow:
        """Return a row of `table` as a bad row, with its file and line."""
        source, line = self.table["source"][position].as_py(), self.table["line"][position].as_py()
        return BadRow(source="" if source is None else self.sources[source], line=line or 0, reason=reason)


def draw_validation(
    annotations: Annotations, share: float, *, seed: int, known: Mapping[str, str] | None = None
) -> Annotations:
    """Turn a share of the training clips into validation, in whole groups, if there is none yet.

    If an earlier draw made validation clips, the groups in ``known`` keep the split that it gave them.
    """
    table, task = annotations.table, annotations.tasks[0]
    split = to_array(table["split"])
    in_train = to_mask(pc.equal(split, "train"))
    if not share or not in_train.any() or pc.any(pc.equal(split, "val")).as_py():
        return annotations
    labels, groups = _classes_and_groups(table.filter(pa.array(in_train)), task)
    earlier = {group: split for group, split in (known or {}).items() if split != "test"}
    drawn = draw_splits(
        labels, groups, val=share, test=0.0, seed=seed, known=earlier if "val" in earlier.values() else {}
    )
    split = pc.replace_with_mask(split, pa.array(in_train), pa.array(drawn, pa.string()))
    note = (
        f"{drawn.count('val')} of {len(drawn)} training clips are val, because they come without val; see --val of "
        "`gblend manifest`"
    )
    table = table.set_column(table.schema.get_field_index("split"), "split", split)
    return replace(annotations, table=table, notes=(*annotations.notes, note), drawn=("val",))


def draw_all_splits(annotations: Annotations, *, val: float, test: float, known: Mapping[str, str]) -> Annotations:
    """Assign random splits to clips without splits, in whole groups.

    Groups in ``known`` keep their split.
    """
    table = annotations.table
    drawn = draw_splits(*_classes_and_groups(table, annotations.tasks[0]), val=val, test=test, known=known)
    table = table.set_column(table.schema.get_field_index("split"), "split", pa.array(drawn))
    return replace(annotations, table=table, drawn=SPLITS)


def _classes_and_groups(table: pa.Table, task: Task) -> tuple[list[str], list[str]]:
    codes = to_array(table[task.column])
    if task.kind == "multi":  # The first label of each clip stands for all.
        has_label = pc.greater(pc.list_value_length(codes), 0)
        codes = codes.values.take(pc.if_else(has_label, codes.offsets[:-1], None))
    labels = ["" if code is None else task.classes[code] for code in codes.to_pylist()]
    return labels, fill_missing(to_array(table["group"]), to_array(table["name"])).to_pylist()


VIDEO_ID = r"^[A-Za-z0-9_-]{11}$"
"""Matches a YouTube id. It may contain ``-`` and ``_``, so file names cannot be split at these characters."""

ReasonText = Callable[[dict[str, Any]], str]
"""Function that returns why a row is bad. Its argument maps column names to the cells of the row."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Labels:
    """Labels of one task."""

    task: Task
    column: Any
    """Class indices as int32 or list<int32>. Null means that the clip is not labelled."""


def _without_signatures(cells: pa.Table) -> pa.Table:
    """Remove the signatures of links, because cells get into manifests, reports and errors."""
    for at, column in enumerate(cells.columns):
        if pa.types.is_string(column.type) and pc.any(pc.match_substring(column, "?")).as_py():
            chunks = [[cell and without_signatures(cell) for cell in chunk.to_pylist()] for chunk in column.chunks]
            cells = cells.set_column(at, cells.field(at), pa.chunked_array(chunks, column.type))
    return cells


class AnnotationRows:
    """The rows of all annotation files as text cells, with a mask of the rows that passed all checks so far.

    ``tables`` has the cells of each file, made by `to_columns`, and ``bad`` the rows that were bad when it was read.
    """

    def __init__(
        self, tables: Sequence[pa.Table], *, sources: Sequence[str], bad: Sequence[BadRow], bad_rows: BadRows
    ) -> None:
        self.bad_rows: BadRows = bad_rows
        self.cells = _without_signatures(pa.concat_tables(tables, promote_options="default"))
        self.sources = tuple(sources)
        self.bad = list(bad)
        self.rejected: dict[int, BadRow] = {}
        """The bad rows that are among the cells, by position."""
        self.good = np.ones(self.cells.num_rows, bool)
        if not self.cells.num_rows:
            first = f"; the first of {len(bad)} bad ones: {bad[0]}" if bad else ""
            raise InputError(f"{', '.join(sources)} has no rows{first}")

    @classmethod
    def read(
        cls,
        texts: Mapping[str, Text],
        read_file: Callable[..., pa.Table],
        *,
        splits: Sequence[str] = (),
        bad_rows: BadRows = "refuse",
    ) -> "AnnotationRows":
        """Read annotation files, given by name, with a function that returns one file's text cells (`to_columns`).

        ``splits`` names the split of each file. Otherwise, the column ``split`` or the name of the file tells it.
        """
        given, bad, tables = given_splits(splits, files=len(texts)), list[BadRow](), []
        for index, (what, text) in enumerate(texts.items()):
            cells = read_file(text, what=what, source=index, bad=bad)
            if given and "split" in cells.column_names:
                cells = cells.drop_columns("split")
            if "split" not in cells.column_names:
                split = given[index] if given else split_from_filename(what)
                cells = cells.append_column("split", pa.repeat(pa.scalar(split, pa.string()), cells.num_rows))
            tables.append(cells)
        return cls(tables, sources=list(texts), bad=bad, bad_rows=bad_rows)

    def __getitem__(self, name: str) -> Any:
        """Return a column of text cells. It is null if no annotation file has the column."""
        if name in self.cells.column_names:
            return self.cells[name]
        return pa.chunked_array([pa.nulls(len(self.good), pa.string())])

    def reject(self, failed: Any, reason: ReasonText) -> None:
        """Mark rows as bad. Null in ``failed`` means that the row passed."""
        mask = failed if isinstance(failed, np.ndarray) else to_mask(failed)
        for position in np.flatnonzero(mask & self.good):
            row = self.cells.slice(int(position), 1).to_pylist()[0]
            self.bad.append(BadRow(source=self.sources[row["source"]], line=row["line"], reason=reason(row)))
            self.rejected[int(position)] = self.bad[-1]
        self.good[mask] = False

    def leave_out(self, is_unwanted: Any) -> int:
        """Leave rows out without making them bad. Return how many good rows these were."""
        mask = to_mask(is_unwanted) & self.good
        self.good[mask] = False
        return int(mask.sum())

    def require_match(self, name: str, pattern: str, reason: ReasonText) -> Any:
        """Return a column and reject rows whose cell does not match the pattern. Their cells become null."""
        text = self[name]
        matches = pc.match_substring_regex(text, pattern)
        if pc.all(matches).as_py() is not False:
            return text
        self.reject(pc.invert(matches), reason)
        return pc.if_else(matches, text, pa.scalar(None, pa.string()))

    def splits(self) -> Any:
        """Return the column ``split`` with gblend's names of the splits."""
        split = pc.utf8_lower(self["split"])
        for alias, name in SPLIT_ALIASES.items():
            split = pc.if_else(pc.equal(split, alias), name, split)
        self.reject(
            pc.invert(pc.is_in(split, pa.array(SPLITS))),
            lambda row: f"split {row['split']!r} is unknown; allowed: {', '.join(SPLITS)}",
        )
        return split

    def video_ids(self) -> Any:
        """Return the column ``id``, which must hold YouTube ids."""
        return self.require_match(
            "id",
            VIDEO_ID,
            lambda row: f"video id {row['id']!r} is not 11 letters, digits, '-' or '_'",
        )

    def require_spans(self, start_s: Any, end_s: Any) -> None:
        """Reject rows whose end is not after their start."""
        self.reject(
            pc.less_equal(end_s, pc.fill_null(start_s, 0.0)),
            lambda row: f"end must be after start, got start {row.get('start') or '0'!r} and end {row.get('end')!r}",
        )

    def reject_unknown(self, column: str, unknown: Any, classes: Sequence[str], *, where: str) -> None:
        """Reject rows with a label that is not one of the classes. ``where`` names the class list in the reason."""
        similar = {folded(name): name for name in classes}

        def reason(row: dict[str, Any]) -> str:
            name = similar.get(folded(row[column]))
            return f"label {row[column]!r} is not in {where}" + (f"; there is {name!r}" if name else "")

        self.reject(unknown, reason)

    def check_bad_rows(self) -> tuple[BadRow, ...]:
        """Return the bad rows in file order. Raise `InputError` if they are refused, or if no row is good."""
        return check_bad_rows(self.bad, sources=self.sources, has_good=bool(self.good.any()), bad_rows=self.bad_rows)

    def to_annotations(
        self,
        columns: Mapping[str, Any],
        labels: Sequence[Labels],
        *,
        matched_by: MatchedBy,
        root: str = "",
        notes: Sequence[str] = (),
    ) -> Annotations:
        """Return the good rows as annotations. Columns of `FIELDS` that are not given are null."""
        bad = self.check_bad_rows()
        given = {name: columns.get(name) for name in FIELDS} | {name: self[name] for name in ("source", "line")}
        given |= {name: column for name, column in columns.items() if name.startswith(OWN_PREFIX)}
        given |= {LABEL_PREFIX + label.task.name: label.column for label in labels}
        self.cells = self.cells.select([])  # Free the text: only the converted columns are needed from here on.
        table: dict[str, Any] = {}
        array_by_id: dict[int, Any] = {}
        for name, column in given.items():
            if column is None:
                table[name] = pa.nulls(int(np.count_nonzero(self.good)), FIELDS[name])
                continue
            if id(column) not in array_by_id:  # The same column may be name, group and video: filter it once.
                array_by_id[id(column)] = to_array(column if self.good.all() else column.filter(pa.array(self.good)))
            table[name] = array_by_id[id(column)]
        release_memory()
        return Annotations(
            table=pa.table(table),
            tasks=tuple(label.task for label in labels),
            sources=self.sources,
            matched_by=matched_by,
            root=root,
            bad=bad,
            notes=tuple(notes),
        )


class BadRowsError(InputError):
    """Some rows cannot be used, and ``--bad-rows report`` would leave them out."""


def check_bad_rows(
    bad: Sequence[BadRow], *, sources: Sequence[str], has_good: bool, bad_rows: BadRows
) -> tuple[BadRow, ...]:
    """Return the bad rows in file order. Raise `InputError` if they are refused, or if no row is good."""
    bad = sorted(bad, key=lambda row: (sources.index(row.source), row.line))
    if bad and not has_good:
        raise InputError(f"{bad[0]}; no row can be used, all {len(bad)} are bad")
    if bad and bad_rows == "refuse":
        raise BadRowsError(f"{bad[0]}; bad rows: {len(bad)}; --bad-rows report leaves them out and lists them")
    return tuple(bad)
