"""Read the annotations of Sports-1M.

Every line has the form ``URL label[,label...]``. A label is a line number of ``labels.txt``, counted from 0. Each clip
is a whole video, and its file is named after the video id. `gblend manifest` refuses videos that are in several splits,
because the cross-validation folds of this dataset put videos into both train and test.
"""

import hashlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import pyarrow as pa

from gblend.errors import InputError
from gblend.pipelines.annotations.class_names import class_numbers
from gblend.pipelines.annotations.columns import pc
from gblend.pipelines.annotations.labels import multi_labels
from gblend.pipelines.annotations.table import AnnotationRows, Annotations, BadRows, draw_validation
from gblend.pipelines.annotations.text_files import BadRow, Text, open_texts, text_lines, to_columns
from gblend.pipelines.build_manifest import SharedVideos
from gblend.pipelines.sources.build import BuiltManifest, SpanFlags, build

CLASSES = 487
"""Number of classes in ``labels.txt``."""

SORTED_NAMES_SHA256 = "c22afee216952667"
"""First digits of the checksum of the official class names, sorted, one per line."""

NAMES_SHA256 = "0df67a130a1adb5b"
"""The same in the order of ``labels.txt``. The annotations have line numbers of that file instead of names, so another
order would give every clip a wrong label."""

URL_PREFIX = r"^(https?://)?(www\.)?(youtube\.com/watch\?(.*&)?v=|youtu\.be/)"
"""Matches the part of a URL before the video id."""


def read_classes(text: Text, *, what: str) -> dict[str, int]:
    r"""Read the class names and their numbers from ``labels.txt``.

    >>> read_classes("/m/010dmf,isle of man tt\n/m/012v4j,hiking\n", what="sports_mids.txt")
    Traceback (most recent call last):
        ...
    gblend.errors.InputError: sports_mids.txt has the classes in another order than the annotations; take labels.txt
    """
    numbers = class_numbers(text, what=what, first=0)
    names = [*numbers]
    if _checksum(names[1:]) == NAMES_SHA256:  # The first line is a header.
        return {name: number for number, name in enumerate(names[1:])}
    in_other_order = _checksum(sorted(names)) == SORTED_NAMES_SHA256 and _checksum(names) != NAMES_SHA256
    if in_other_order or all(name.startswith("/m/") for name in names):
        raise InputError(f"{what} has the classes in another order than the annotations; take labels.txt")
    return numbers


def parse(
    texts: Mapping[str, Text],
    *,
    classes: Sequence[str] | Mapping[str, int],
    task: str = "sport",
    splits: Sequence[str] = (),
    bad_rows: BadRows = "refuse",
) -> Annotations:
    r"""Read the partition files, given by name. ``classes`` are in the order of ``labels.txt``, or have numbers.

    >>> text = "https://www.youtube.com/watch?v=UDqivjS-lpI 1,0\n"
    >>> parse({"test_partition.txt": text}, classes=("boomerang", "boxing")).table["label.sport"].to_pylist()
    [[1, 0]]
    """
    rows = AnnotationRows.read(texts, _read_file, splits=splits, bad_rows=bad_rows)
    ids = rows.video_ids()
    numbers = [*classes.values()] if isinstance(classes, Mapping) else range(len(classes))
    labels = multi_labels(
        rows,
        "labels",
        task,
        separator=",",
        kind="multi",
        classes=[*classes],
        keys=[*map(str, numbers)],
        where=f"the class list, which counts from {numbers[0]} to {numbers[-1]}",
    )
    rows.reject(pc.is_null(labels.column), lambda row: "no label")
    notes = [f"{len(classes)} classes; the whole set has {CLASSES}"] if len(classes) != CLASSES else []
    columns = {"name": ids, "split": rows["split"], "group": ids, "video": ids}
    return rows.to_annotations(columns, [labels], matched_by="stem", notes=notes)


def _read_file(text: Text, *, what: str, source: int, bad: list[BadRow]) -> pa.Table:
    lines = ((line, entry.split(maxsplit=1)) for line, entry in text_lines(text, what=what))
    cells = to_columns(lines, ("url", "labels"), what=what, source=source, bad=bad)
    return cells.append_column("id", pc.replace_substring_regex(cells["url"], URL_PREFIX, ""))


def _checksum(names: Sequence[str]) -> str:
    return hashlib.sha256("\n".join(names).encode()).hexdigest()[:16]


@dataclass(frozen=True, kw_only=True, slots=True)
class StrictFlags(SpanFlags):
    """Flags of a dataset whose cross-validation folds have videos in several splits."""

    shared_videos: SharedVideos = "refuse"
    """What to do with videos in several splits. The cross-validation folds have such videos."""


def manifest(
    *,
    annotations: tuple[str, ...],
    classes: str,
    flags: StrictFlags,
    splits: tuple[str, ...] = (),
    val: float = 0.1,
    seed: int = 0,
    task: str = "sport",
) -> BuiltManifest:
    """Make a manifest from the partition files of Sports-1M. Clips are whole videos, and multi-label.

    Args:
        annotations: One or more partition files. Paths or fsspec URLs.
        classes: labels.txt, with a class name per line.
        flags: Paths and checks.
        splits: Split of each annotation file, in order. Default: taken from the file name.
        val: Share of the training clips that become validation, in whole source videos. 0 keeps all in train.
        seed: Seed of this draw.
        task: Name of the task.
    """
    with open_texts(annotations) as texts, open_texts([classes]) as lists:
        names = read_classes(lists[classes], what=classes)
        clips = parse(texts, classes=names, task=task, splits=splits, bad_rows=flags.bad_rows)
    clips = draw_validation(clips, val, seed=seed)
    return build(clips, flags)
