"""Read the annotations of AudioSet, which are multi-label.

The segment files begin with comment lines, the last of which holds the column names. Copies without comments are read
too. A file that a spreadsheet or an incomplete download has damaged is refused as a whole, because the lost data does
not show in every row.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from functools import partial

import pyarrow as pa

from gblend.errors import InputError, shorten
from gblend.pipelines.annotations.class_names import by_class_number, check_classes, read_small_table
from gblend.pipelines.annotations.columns import pc
from gblend.pipelines.annotations.labels import count_labels, multi_labels
from gblend.pipelines.annotations.table import AnnotationRows, Annotations, BadRows, Labels, draw_validation
from gblend.pipelines.annotations.text_files import (
    BadRow,
    Text,
    csv_rows,
    open_texts,
    our_names,
    plain_name,
    to_columns,
)
from gblend.pipelines.annotations.times import seconds_columns
from gblend.pipelines.sources.build import BuiltManifest, FileFlags, build_named

COLUMNS = {"YTID": "id", "start_seconds": "start", "end_seconds": "end", "positive_labels": "labels"}
"""Column names in the files -> our names."""

CLASS_COLUMNS = ("index", "mid", "display_name")
"""Columns of the class list."""

CLASSES = 527

CODE = r"/[a-z]/\w+"
"""Matches a label code, such as ``/m/09x0r``."""


def parse(
    texts: Mapping[str, Text],
    *,
    classes: Mapping[str, str],
    task: str = "event",
    splits: Sequence[str] = (),
    bad_rows: BadRows = "refuse",
) -> Annotations:
    r"""Read the segment files, given by name. `name_files` must add the names of the media files.

    ``classes`` has the class names by label code, from `read_classes`. ``splits`` has the split of each file; by
    default its name tells it, where ``eval`` means test.

    >>> text = '# YTID, start_seconds, end_seconds, positive_labels\n--4gqARaEJE, 0.000, 10.000, "/m/068hy,/m/0bt9lr"\n'
    >>> parse({"eval.csv": text}, classes={"/m/0bt9lr": "Dog", "/m/068hy": "Animal"}).table["label.event"].to_pylist()
    [[1, 0]]
    """
    notes: list[str] = []
    rows = AnnotationRows.read(texts, partial(_read_file, notes=notes), splits=splits, bad_rows=bad_rows)
    ids = rows.video_ids()
    start_s, end_s = seconds_columns(rows, {"start": 1.0, "end": 1.0}).values()
    rows.reject(pc.or_(pc.is_null(start_s), pc.is_null(end_s)), lambda row: "start or end is empty")
    rows.require_spans(start_s, end_s)
    labels = _read_labels(rows, classes, task=task, notes=notes)
    columns = {
        "name": ids,
        "split": rows["split"],
        "start_s": start_s,
        "end_s": end_s,
        "length_s": pc.subtract(end_s, start_s),
        "group": ids,
        "video": ids,
    }
    return rows.to_annotations(columns, [labels], matched_by="stem", notes=notes)


def _read_labels(rows: AnnotationRows, classes: Mapping[str, str], *, task: str, notes: list[str]) -> Labels:
    """Convert the label codes. A shortened class list selects its classes, unless a code of it may be misspelt."""
    counts = count_labels(rows["labels"], separator=",") if len(classes) < CLASSES else {}
    others = {code: count for code, count in counts.items() if code not in classes and re.fullmatch(CODE, code)}
    where = "the class file"
    if others and (absent := [code for code in classes if code not in counts]):
        where += f", which selects no classes because no row has {shorten(absent)}; correct or remove such codes"
        others = {}
    labels = multi_labels(
        rows,
        "labels",
        task,
        separator=",",
        kind="multi",
        classes=list(classes.values()),
        keys=list(classes),
        where=where,
        dropped=others,
    )
    if others:
        left_out = rows.leave_out(pc.and_(pc.is_null(labels.column), pc.match_substring_regex(rows["labels"], CODE)))
        notes.append(
            f"the class file selects {len(classes)} classes; {sum(others.values())} labels of {len(others)} other "
            f"classes are dropped, and {left_out} clips without a selected class are left out"
        )
    rows.reject(pc.is_null(labels.column), lambda row: "positive_labels is empty")
    return labels


def read_classes(text: Text, *, what: str) -> dict[str, str]:
    r"""Read ``class_labels_indices.csv``: label codes with class names, in the order of the class indices.

    >>> read_classes('index,mid,display_name\n0,/m/09x0r,"Speech"\n', what="class_labels_indices.csv")
    {'/m/09x0r': 'Speech'}
    """
    header, table = read_small_table(text, what=what)
    our_names(header, {name: name for name in CLASS_COLUMNS}, needed=CLASS_COLUMNS, what=what)
    table = by_class_number(table, "index", what=what).values()
    names = check_classes([row["displayname"] for row in table], what=what)
    mids = check_classes([row["mid"] for row in table], what=what)
    return dict(zip(mids, names, strict=True))


def _read_file(text: Text, *, what: str, source: int, bad: list[BadRow], notes: list[str]) -> pa.Table:
    rows = csv_rows(text, what=what)
    header, declared = [], None
    for line, row in rows:
        if row[0].startswith("#") and not row[-1].strip():
            raise InputError(
                f"{what}, line {line} is padded with commas: a spreadsheet has rewritten this file, which destroys ids "
                "that begin with '-' and scatters labels over columns; take the original file"
            )
        header = [cell.strip() for cell in (row[0].lstrip("# "), *row[1:])]
        count = [cell for cell in header if cell.startswith("num_segs=")]
        declared = int(count[0].removeprefix("num_segs=")) if count else declared
        if not row[0].startswith("#") or "ytid" in map(plain_name, header):
            break
    if "ytid" not in map(plain_name, header):
        raise InputError(
            f"{what} has no header line; it must name {', '.join(COLUMNS)}, and the first line that is no comment is: "
            f"{', '.join(header)[:80] or 'missing'}"
        )
    names = our_names(header, COLUMNS, needed=tuple(COLUMNS.values()), what=what)
    line, row, bad_before = 0, header, len(bad)

    def segments() -> Iterator[tuple[int, list[str]]]:
        nonlocal line, row
        for line, row in rows:
            if "#NAME?" in row[names.index("id") :][:1]:
                raise InputError(
                    f"{what}, line {line}: '#NAME?' is what a spreadsheet makes of an id that begins with '-'; "
                    "take the original file"
                )
            yield line, row

    cells = to_columns(segments(), names, what=what, source=source, bad=bad)
    if len(row) < len(header):
        raise InputError(f"{what}, line {line}: the file ends in the middle of a row; download it again")
    count = cells.num_rows + len(bad) - bad_before
    if declared is not None and declared != count:
        notes.append(f"{what} says it has {declared} segments and holds {count}")
    return cells


def manifest(
    *,
    annotations: tuple[str, ...],
    classes: str,
    flags: FileFlags,
    splits: tuple[str, ...] = (),
    val: float = 0.1,
    seed: int = 0,
    task: str = "event",
) -> BuiltManifest:
    """Make a manifest from the segment files of AudioSet, which are multi-label.

    Args:
        annotations: One or more segment files (eval_segments.csv, ...). Paths or fsspec URLs.
        classes: class_labels_indices.csv, with the index and the name of each label code. A copy with fewer rows
            selects these classes.
        flags: Paths, names of files, and checks.
        splits: Split of each annotation file, in order. Default: taken from the file name (eval is test).
        val: Share of the training clips that become validation, in whole source videos. 0 keeps all in train.
        seed: Seed of this draw.
        task: Name of the task.
    """
    with open_texts(annotations) as texts, open_texts([classes]) as lists:
        names = read_classes(lists[classes], what=classes)
        clips = parse(texts, classes=names, task=task, splits=splits, bad_rows=flags.bad_rows)
    clips = draw_validation(clips, val, seed=seed)
    return build_named(clips, flags)
