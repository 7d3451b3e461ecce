"""Recognize exports and project files of annotation tools that gblend does not read, and name the form that it does."""

import re

from gblend.errors import InputError
from gblend.storage.open_file import open_file
from gblend.storage.table_parts import table_parts

SNIFFED_BYTES = 1 << 16

UNREAD_FORMS = (
    (
        rb"(?m)\A(\xef\xbb\xbf)?# Exported using VGG Image Annotator|^# CSV_HEADER ?= ?metadata_id",
        "a CSV export of VIA; save the project as JSON in VIA, and give that file",
    ),
    (
        rb'\A[^\n]*region_shape_attributes|"_via_img_metadata"|"file_attributes"\s*:',
        "of VIA for images; mark events in VIA 3 for video and audio",
    ),
    (
        rb"\ASQLite format 3|audacityproject",
        "a project of Audacity or another database; in Audacity, export the labels as a text file",
    ),
    (rb"\AooBinaryFile|\A\"Praat chronological", "a form of Praat that gblend does not read; save it as a text file"),
    (
        rb"\A(\xef\xbb\xbf)?\[Script Info\]|<tt[\s>]",
        "a form of subtitles that gblend does not read; save SRT or WebVTT",
    ),
    (
        rb"\A([^\t\n\d][^\t\n]*\t[^\t\n]*)(\t\d[\d:.]*){2,}\t[^\t\n]*(\n|\Z)",
        "tab-delimited text without a header, as ELAN exports it; give the .eaf file, or add a header with start, "
        "end and label",
    ),
    (
        rb'\A\s*\{[\s\S]*"(project_format_version|behaviors_conf)"\s*:',
        "a project of BORIS; export its aggregated events as CSV or TSV",
    ),
    (
        rb'\A\s*\{[\s\S]*"categories"\s*:\s*[\[{]',
        "COCO or Datumaro, which describe images; export JSON from Label Studio, or 'CVAT for video 1.1' from CVAT",
    ),
)
"""Starts of such files, with what they are and what to do."""


def refuse_unread_form(path: str) -> None:
    """Raise `InputError` if a file that could not be read is one of `UNREAD_FORMS`."""
    with open_file(table_parts(path)[0].path) as file:
        start = file.read(SNIFFED_BYTES)
    for pattern, what in UNREAD_FORMS:
        if re.search(pattern, start):
            raise InputError(f"{path} is {what}")
