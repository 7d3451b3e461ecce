"""Readers of annotations. All return the same table of clips, `gblend.pipelines.annotations.table.Annotations`:

    your own table        user_table.py      what its columns mean (column_names.py, times.py), its rows as text
                                             (table_files.py, text_files.py), table_spans.py; the splits of several
                                             tables (table_splits.py, table_overlap.py, mixed_tables.py)
    a folder tree         folder.py          the folders name classes and splits
    events in videos       events/           read_events.py tells which tool wrote a file, cut_clips.py makes clips

The public datasets are in `gblend.pipelines.sources`. Large ones are read in whole columns (table.py), and small ones
clip by clip (clip_list.py).

labels.py turns the text of labels into classes, and splits.py draws the splits that are not given. Then
`gblend.pipelines.build_manifest` finds the file of every clip (match_files.py), writes the manifest, and reports which
clips exist. frame_folders.py takes folders of frames for videos, frame_rates.py gives each its rate, and lengths.py
compares videos with their annotated lengths.
"""

from gblend.pipelines.annotations.class_names import class_list
from gblend.pipelines.annotations.events.cut_clips import CutConfig, CutVideos, cut_clips, events_by_video
from gblend.pipelines.annotations.events.read_events import read_events
from gblend.pipelines.annotations.events.videos import SourceVideos
from gblend.pipelines.annotations.file_names import FileContents, name_files
from gblend.pipelines.annotations.folder import from_folder
from gblend.pipelines.annotations.named_lists import pick_files
from gblend.pipelines.annotations.table import Annotations, BadRows, draw_validation
from gblend.pipelines.annotations.text_files import BadRow, open_texts
from gblend.pipelines.annotations.user_table import from_csv, parse_table

__all__ = [
    "Annotations",
    "BadRow",
    "BadRows",
    "CutConfig",
    "CutVideos",
    "FileContents",
    "SourceVideos",
    "class_list",
    "cut_clips",
    "draw_validation",
    "events_by_video",
    "from_csv",
    "from_folder",
    "name_files",
    "open_texts",
    "parse_table",
    "pick_files",
    "read_events",
]
