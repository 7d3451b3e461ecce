"""Read the annotations of VGGSound.

``vggsound.csv`` has the columns ``id,start,label,split``. ``train.csv`` and ``test.csv`` have ``ID_SSSSSS.mp4,label``.
There is no header, so columns are found by their position. Each clip is a file ``ID_SSSSSS`` that holds the ten seconds
from second SSSSSS of the video.
"""

from collections.abc import Mapping, Sequence
from itertools import chain

import pyarrow as pa

from gblend.errors import InputError
from gblend.pipelines.annotations.class_names import HEADERS, check_classes
from gblend.pipelines.annotations.columns import pc
from gblend.pipelines.annotations.labels import absent_classes, single_labels
from gblend.pipelines.annotations.table import AnnotationRows, Annotations, BadRows, draw_validation
from gblend.pipelines.annotations.text_files import BadRow, Text, csv_rows, open_texts, plain_name, to_columns
from gblend.pipelines.annotations.times import padded_seconds
from gblend.pipelines.sources.build import BuiltManifest, FileFlags, build_named

CLASSES = 309
"""Number of classes in the complete dataset."""

LENGTH_S = 10.0
"""Annotated length of every clip."""

FILES = "{id}_{start_s:06}"
"""Official names of the media files, as a template of `gblend.pipelines.annotations.file_names`."""


def parse(
    texts: Mapping[str, Text],
    *,
    task: str = "sound",
    classes: Sequence[str] | None = None,
    splits: Sequence[str] = (),
    bad_rows: BadRows = "refuse",
) -> Annotations:
    r"""Read the annotation files, given by name.

    >>> parse({"vggsound.csv": '---g-f_I2yQ,1,"people marching, slowly",test\n'}).table["name"].to_pylist()
    ['---g-f_I2yQ_000001']
    """
    rows = AnnotationRows.read(texts, _read_file, splits=splits, bad_rows=bad_rows)
    ids, start = rows.video_ids(), padded_seconds(rows, "start")
    split = rows.splits()
    rows.reject(pc.equal(rows["label"], ""), lambda row: "label is empty")
    labels = single_labels(rows, "label", task, classes=classes)
    count = len(labels.task.classes)
    notes = [f"{count} classes; the whole set has {CLASSES}"] if count != CLASSES else []
    notes += absent_classes(labels) if classes else []
    columns = {
        "name": pc.binary_join_element_wise(ids, start, "_"),
        "split": split,
        "length_s": pa.repeat(pa.scalar(LENGTH_S), len(rows.good)),
        "group": ids,
        "video": ids,
    }
    return rows.to_annotations(columns, [labels], matched_by="stem", notes=notes)


def read_classes(text: Text, *, what: str) -> tuple[str, ...]:
    r"""Read the class names from ``stat.csv``. They are the first cell of every line, and a header is skipped.

    >>> read_classes('ambulance siren,1050,vehicle\n"pigeon, dove cooing",900,animals', what="stat.csv")
    ('ambulance siren', 'pigeon, dove cooing')
    """
    names = [row[0].strip() for _, row in csv_rows(text, what=what)]
    return check_classes(names[1:] if names and plain_name(names[0]) in HEADERS else names, what=what)


def _read_file(text: Text, *, what: str, source: int, bad: list[BadRow]) -> pa.Table:
    rows = csv_rows(text, what=what, widths=(4, 2))
    first = next(rows, None)
    if first is None:
        raise InputError(f"{what} has no rows")
    names = {4: ("id", "start", "label", "split"), 2: ("file", "label")}.get(len(first[1]))
    if names is None:
        raise InputError(
            f"{what}, line {first[0]}: {len(first[1])} cells; VGGSound has id,start,label,split or file,label in "
            "every line"
        )
    cells = to_columns(chain([first], rows), names, what=what, source=source, bad=bad)
    if "file" not in names:
        return cells
    stem = pc.replace_substring_regex(cells["file"], r"\.[^.]*$", "")
    cells = cells.append_column("id", pc.utf8_slice_codeunits(stem, 0, 11))
    return cells.append_column("start", pc.utf8_slice_codeunits(stem, 12))


def manifest(
    *,
    annotations: tuple[str, ...],
    flags: FileFlags,
    classes: str | None = None,
    splits: tuple[str, ...] = (),
    val: float = 0.1,
    seed: int = 0,
    task: str = "sound",
) -> BuiltManifest:
    """Make a manifest from vggsound.csv, or from train.csv and test.csv.

    Args:
        annotations: One or more annotation files. Paths or fsspec URLs.
        flags: Paths, names of files, and checks.
        classes: stat.csv, whose first column has the class names. Default: the sorted labels.
        splits: Split of each annotation file, in order. Default: taken from the last column or the file name.
        val: Share of the training clips that become validation, in whole source videos. 0 keeps all in train.
        seed: Seed of this draw.
        task: Name of the task.
    """
    with open_texts(annotations) as texts, open_texts([classes] if classes else []) as lists:
        names = read_classes(lists[classes], what=classes) if classes else None
        clips = parse(texts, task=task, classes=names, splits=splits, bad_rows=flags.bad_rows)
    clips = draw_validation(clips, val, seed=seed)
    return build_named(clips, flags, official=FILES)
