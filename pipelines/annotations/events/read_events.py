"""Read the events of an annotation tool. The content tells which one it is."""

import json
import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from gblend.errors import InputError
from gblend.pipelines.annotations.events.json_forms import read_json, read_short_form
from gblend.pipelines.annotations.events.text_forms import (
    is_audacity,
    is_subtitles,
    is_textgrid,
    parse_xml,
    read_audacity,
    read_cvat,
    read_elan,
    read_subtitles,
    read_textgrid,
)
from gblend.pipelines.annotations.events.videos import EventList, SourceVideos, place_segments
from gblend.pipelines.annotations.files import are_media, list_files
from gblend.pipelines.annotations.splits import named_split
from gblend.pipelines.annotations.table import BadRows, check_bad_rows
from gblend.pipelines.annotations.table_files import is_typed_table, json_rows, open_table
from gblend.pipelines.annotations.text_files import counted, csv_rows, lines, open_texts
from gblend.pipelines.annotations.user_table import from_csv
from gblend.schemas.task import UNCLEAR_EVENT, Event
from gblend.storage.files import is_directory, read_bytes

OF_ONE_VIDEO = (".txt", ".srt", ".vtt", ".textgrid", ".eaf")
"""Extensions of files that describe one video, which has the same name."""

EXTENSIONS = (*OF_ONE_VIDEO, ".json", ".jsonl", ".ndjson", ".csv", ".tsv", ".xml", ".parquet", ".feather", ".arrow")
"""Files that are read in a folder, where programs put others beside them."""


def read_events(
    path: str, *, videos: SourceVideos, tiers: Sequence[str] = (), bad_rows: BadRows = "refuse"
) -> EventList:
    """Read the events of a file, or of all files in a folder, given as path or fsspec URL.

    ``tiers`` are those of ELAN and Praat to read; all by default.
    """
    files, events = {path: path.rpartition("/")[2]}, EventList()
    if is_directory(path):
        names = list_files(path)
        names = names.filter(are_media(names, EXTENSIONS)).to_pylist()
        files = {f"{path.rstrip('/')}/{name}": name for name in names}
        if not files:
            raise InputError(f"{path} holds no annotations; their files end with {', '.join(EXTENSIONS)}")
    splits: dict[str, str] = {}
    classes: dict[str, str] = {}
    for file, name in files.items():
        video = name.rpartition(".")[0] or name
        if len(files) > 1 and name.lower().endswith(OF_ONE_VIDEO) and not read_bytes(file).strip():
            events.videos.setdefault(video, "")  # Somebody has looked through it, and nothing happens.
            continue
        if names := _class_names(file):
            classes |= names
            continue
        of_file = _read_file(file, video=video, videos=videos, tiers=tiers, bad_rows=bad_rows)
        splits |= dict.fromkeys(of_file.videos, named_split(name))
        events.join(of_file)
    if len(set(splits.values())) > 1 and "" not in splits.values():  # As in train.csv and test.csv.
        events.videos.update({video: split or splits.get(video, "") for video, split in events.videos.items()})
    unclear = [event for event in events.events if event.label == UNCLEAR_EVENT]
    events.unclear.extend(replace(event, label="") for event in unclear)
    events.notes.extend(
        counted(len(unclear), f"events are called {UNCLEAR_EVENT!r}, so nobody knows what happens then")
    )
    events.events[:] = [
        replace(event, label=classes.get(event.label, event.label))
        for event in events.events
        if event.label != UNCLEAR_EVENT
    ]
    check_bad_rows(events.bad, sources=list(files), has_good=bool(events.events), bad_rows=bad_rows)
    if not events.events:
        raise InputError(f"{path} has no event with a start, an end and a label")
    place_segments(events, videos)
    return events


def _class_names(path: str) -> dict[str, str]:
    """Return the names of AudioSet's classes by their codes, if the file lists them (``mid_to_display_name.tsv``)."""
    text = read_bytes(path) if path.endswith(".tsv") else b""
    if not re.match(rb"/\w/\w+\t[^\t\n]+\n", text):
        return {}
    return dict(line.split("\t", 1) for line in text.decode().splitlines())


def _read_file(path: str, *, video: str, videos: SourceVideos, tiers: Sequence[str], bad_rows: BadRows) -> EventList:
    if is_typed_table(path):
        return _read_table(path, bad_rows=bad_rows)
    with open_texts([path]) as texts:
        text = "".join(lines(texts[path], what=path)).removeprefix("\ufeff")
    start = text.lstrip()[:1]
    try:
        if start == "<":
            root = parse_xml(text, what=path)
            if root.tag == "ANNOTATION_DOCUMENT":
                return read_elan(root, video=video, what=path, videos=videos, tiers=tiers)
            if root.tag == "annotations":
                return read_cvat(root, video=video, what=path, videos=videos)
            raise InputError(f"{path} is XML of neither ELAN nor CVAT: it begins with <{root.tag}>")
        if start in ("{", "["):
            events = read_json(_content(text), what=path, videos=videos)
            return _read_table(path, bad_rows=bad_rows) if events is None else events
        if is_textgrid(text):
            return read_textgrid(text, video=video, what=path, tiers=tiers)
        if is_subtitles(text):
            return read_subtitles(text, video=video, what=path)
        if is_audacity(text):
            return read_audacity(text, video=video, what=path)
        rows = csv_rows(text, what=path)
        _, header = next(rows)
        if {"annotation_id", "lead_time"} <= set(header):
            entries = [dict(zip(header, row, strict=False)) for _, row in rows]
            return read_short_form(entries, what=path, videos=videos)
    except (AttributeError, IndexError, KeyError, TypeError) as error:
        missing = f"{type(error).__name__}: {error}"
        raise InputError(f"{path} is not as its annotation tool writes it ({missing}); export it again") from error
    return _read_table(path, bad_rows=bad_rows)


def _content(text: str) -> Any:
    try:
        return json.loads(text)
    except ValueError:
        return None  # JSON lines, or damaged: the reader of tables says where.


def _read_table(path: str, *, bad_rows: BadRows) -> EventList:
    """Read a table with a row per event. A row without times and label is a video in which nothing happens."""
    annotations = from_csv(path, bad_rows=bad_rows, events=True)
    task, *others = annotations.tasks
    if others:
        raise InputError(f"{path} has several columns of labels; events have one, 'label'")
    events = EventList(bad=list(annotations.bad), notes=list(annotations.notes))
    columns = ("name", "split", "start_s", "end_s", "line", task.column)
    for video, split, start_s, end_s, line, label in zip(
        *(annotations.table[name].to_pylist() for name in columns), strict=True
    ):
        if events.videos.setdefault(video, split or "") != (split or ""):
            reason = f"{video} is in {events.videos[video]} and in {split}; a video belongs to one split"
            events.leave_out(video, reason, what=path, line=line)
            continue
        labels = label if isinstance(label, list) else [] if label is None else [label]
        has_times = start_s is not None or end_s is not None
        end_s = float("inf") if end_s is None else end_s  # It goes on to the end of the video.
        if label is None and has_times:
            events.add(video, start_s or 0.0, end_s, "", what=path, line=line)
        events.events.extend(
            Event(file=video, start_s=start_s or 0.0, end_s=end_s, label=task.classes[each]) for each in labels
        )
    if annotations.bad:  # Their events may be anywhere in their videos.
        good = Counter(annotations.table["name"].to_pylist())
        videos = [video for video, count in _count_rows(path, set(good)).items() if count > good[video]]
        events.unclear.extend(Event(file=video, start_s=0.0, end_s=float("inf"), label="") for video in videos)
    return events


def _count_rows(path: str, videos: set[str]) -> Counter[str]:
    """Return how many rows of a table name each video. Bad rows count, too."""
    if is_typed_table(path):
        with open_table(path) as table:
            rows = [row.values() for batch in table.read(table.schema.names) for row in batch.to_pylist()]
    else:
        with open_texts([path]) as texts:
            text = "".join(lines(texts[path], what=path)).removeprefix("\ufeff")
        if text.lstrip()[:1] in ("{", "["):
            rows = [entry.values() for _, entry in json_rows(text, what=path, bad=[])]
        else:
            rows = [row for _, row in csv_rows(text, what=path)]
    return Counter(video for row in rows for video in videos & {cell.strip() for cell in row if isinstance(cell, str)})
