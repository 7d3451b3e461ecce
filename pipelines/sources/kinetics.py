"""Read the annotations of Kinetics-400, -600 and -700.

Their CSV files have the columns ``label,youtube_id,time_start,time_end,split``; older and shorter forms are read too.
Each clip is a file ``ID_SSSSSS_EEEEEE`` (start and end in seconds) in any folder below the video root.
"""

from collections.abc import Mapping, Sequence
from functools import partial

import pyarrow as pa

from gblend.pipelines.annotations.class_names import class_list
from gblend.pipelines.annotations.columns import pc
from gblend.pipelines.annotations.labels import absent_classes, single_labels
from gblend.pipelines.annotations.table import AnnotationRows, Annotations, BadRows
from gblend.pipelines.annotations.text_files import Text, named_columns, open_texts
from gblend.pipelines.annotations.times import padded_seconds
from gblend.pipelines.sources.build import BuiltManifest, FileFlags, build_named

COLUMNS = {
    "label": "label",
    "label-name": "label",
    "youtube_id": "id",
    "video-id": "id",
    "time_start": "start",
    "start-time": "start",
    "time_end": "end",
    "end-time": "end",
    "split": "split",
}
"""Column names in the official files and in those of an older crawler -> our names."""

FILES = "{id}_{start_s:06}_{end_s:06}"
"""Official names of the media files, as a template of `gblend.pipelines.annotations.file_names`."""


def parse(
    texts: Mapping[str, Text],
    *,
    task: str = "action",
    classes: Sequence[str] | None = None,
    splits: Sequence[str] = (),
    bad_rows: BadRows = "refuse",
) -> Annotations:
    r"""Read the annotation files, given by name. Only test clips may have no label.

    >>> text = "label,youtube_id,time_start,time_end,split\nabseiling,-_3456789ab,4,14,validate\n"
    >>> parse({"k.csv": text}).table.select(["name", "split", "group"]).to_pylist()
    [{'name': '-_3456789ab_000004_000014', 'split': 'val', 'group': '-_3456789ab'}]
    """
    read_file = partial(named_columns, columns=COLUMNS, needed=("id", "start", "end"))
    rows = AnnotationRows.read(texts, read_file, splits=splits, bad_rows=bad_rows)
    ids = rows.video_ids()
    start, end = padded_seconds(rows, "start"), padded_seconds(rows, "end")
    length_s = pc.subtract(pc.cast(end, pa.float64()), pc.cast(start, pa.float64()))
    rows.require_spans(pc.cast(start, pa.float64()), pc.cast(end, pa.float64()))
    split = rows.splits()
    unlabelled = pc.or_kleene(pc.is_null(rows["label"]), pc.equal(rows["label"], ""))
    rows.reject(
        pc.and_(unlabelled, pc.not_equal(split, "test")), lambda row: "label is empty; only test clips may have none"
    )
    labels = single_labels(rows, "label", task, classes=classes)
    columns = {
        "name": pc.binary_join_element_wise(ids, start, end, "_"),
        "split": split,
        "length_s": length_s,
        "group": ids,
        "video": ids,
    }
    notes = absent_classes(labels) if classes else []
    return rows.to_annotations(columns, [labels], matched_by="stem", notes=notes)


def manifest(
    *,
    annotations: tuple[str, ...],
    flags: FileFlags,
    classes: str | None = None,
    splits: tuple[str, ...] = (),
    task: str = "action",
) -> BuiltManifest:
    """Make a manifest from the CSV files of Kinetics-400, -600 or -700, in DeepMind's or the older crawler's form.

    If several files have the name of a clip, one in a folder of replacements is preferred, then one in a folder named
    after the clip's split. Only test clips may lack a label.

    Args:
        annotations: One or more CSV files. Paths or fsspec URLs.
        flags: Paths, names of files, and checks.
        classes: Text file with a class name per line, in the order of class indices. Default: the sorted labels.
        splits: Split of each annotation file, in order. Default: taken from the column "split" or the file name.
        task: Name of the task.
    """

    def read_labels() -> tuple[str, ...]:
        with open_texts(annotations) as again:
            return parse(again, task=task, splits=splits, bad_rows=flags.bad_rows).tasks[0].classes

    with open_texts(annotations) as texts, open_texts([classes] if classes else []) as lists:
        names = class_list(lists[classes], what=classes, labels=read_labels) if classes else None
        clips = parse(texts, task=task, classes=names, splits=splits, bad_rows=flags.bad_rows)
    return build_named(clips, flags, official=FILES)
