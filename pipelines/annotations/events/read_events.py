"""Read the events of an annotation tool. The content tells which one it is."""

import re
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from gblend.errors import InputError
from gblend.pipelines.annotations.column_names import is_column_name
from gblend.pipelines.annotations.events.json_forms import is_short_form, read_json, read_short_form
from gblend.pipelines.annotations.events.repeats import remove_repeats
from gblend.pipelines.annotations.events.table_form import read_table
from gblend.pipelines.annotations.events.text_forms import (
    is_audacity,
    is_subtitles,
    is_textgrid,
    read_audacity,
    read_subtitles,
    read_textgrid,
)
from gblend.pipelines.annotations.events.unread_forms import refuse_unread_form
from gblend.pipelines.annotations.events.videos import EventList, SourceVideos, place_segments
from gblend.pipelines.annotations.events.xml_forms import parse_xml, read_cvat, read_elan
from gblend.pipelines.annotations.json_text import parse_json
from gblend.pipelines.annotations.media_extensions import are_media
from gblend.pipelines.annotations.notes import ColumnsNote
from gblend.pipelines.annotations.splits import named_split
from gblend.pipelines.annotations.table import BadRows, check_bad_rows
from gblend.pipelines.annotations.table_files import is_typed_table
from gblend.pipelines.annotations.text_files import counted, lines, open_texts, table_rows, text_lines
from gblend.pipelines.media.names import is_table
from gblend.pipelines.media.root import MediaRoot
from gblend.schemas.task import UNCLEAR_EVENT
from gblend.storage.files import Store, is_directory, read_bytes
from gblend.storage.patterns import expand_pattern
from gblend.storage.table_parts import parquet_parts
from gblend.storage.urls import without_signatures

OF_ONE_VIDEO = (".txt", ".srt", ".vtt", ".textgrid", ".eaf")
"""Extensions of files that describe one video, which has the same name."""

TABLES = (".jsonl", ".ndjson", ".csv", ".tsv", ".parquet", ".feather", ".arrow")

EXTENSIONS = (*OF_ONE_VIDEO, ".json", ".xml", *TABLES)
"""Files that are read in a folder, where programs put others beside them."""


def read_events(
    path: str, *, videos: SourceVideos, tiers: Sequence[str] = (), bad_rows: BadRows = "refuse"
) -> EventList:
    """Read the events of a file, or of all files in a folder, given as path or fsspec URL.

    ``tiers`` are those of ELAN and Praat to read; all by default.
    """
    files = {file: file.rstrip("/").rpartition("/")[2] for file in expand_pattern(path)}
    events = EventList()
    if is_directory(path) and not _is_one_table(path):
        # Imported here, because the listing imports this package.
        from gblend.pipelines.media.listing import list_root

        listing = list_root(MediaRoot(url=path, follow_links=True))
        events.notes.extend(listing.notes)
        names = listing.files.filter(are_media(listing.files, EXTENSIONS)).to_pylist()
        files = {f"{path.rstrip('/')}/{name}": name for name in names}
        if not files:
            raise InputError(f"{path} holds no annotations; their files end with {', '.join(EXTENSIONS)}")
    names_of_videos = {file: name.rpartition(".")[0] or name for file, name in files.items()}
    videos.annotation_files.update(names_of_videos.values())
    splits: dict[str, str] = {}
    classes: dict[str, str] = {}
    for file, name in files.items():
        video = names_of_videos[file]
        if names := _class_names(file):
            classes |= names
            continue
        is_blank = len(files) > 1 and _is_blank(file)
        of_file = EventList() if is_blank else _read_file(file, video=video, videos=videos, tiers=tiers)
        _remove_signatures(of_file)
        is_empty = not (of_file.videos or of_file.bad or of_file.unclear or _reasons(of_file))
        if is_empty and (name.lower().endswith(OF_ONE_VIDEO) or videos.find(video)):
            events.videos.setdefault(video, "")  # Somebody has looked through it, and nothing happens.
            continue
        if (
            len(files) == 1
            and list(of_file.videos) == [video]
            and name.lower().endswith(TABLES)
            and not videos.find(video)
        ):
            raise InputError(
                f"{file} has no column 'path', and no video is called {video!r}; add a column with the video of each "
                "event, or name the table after its video"
            )
        splits |= dict.fromkeys(of_file.videos, named_split(name))
        events.join(of_file)
    if len(set(splits.values())) > 1 and "" not in splits.values():  # As in train.csv and test.csv.
        events.videos.update({video: split or splits.get(video, "") for video, split in events.videos.items()})
    unclear = [event for event in events.events if event.label == UNCLEAR_EVENT]
    for event in unclear:
        events.mark_unclear(event.file, event.start_s, event.end_s)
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
        why = "".join(f"; {note}" for note in _reasons(events))
        raise InputError(f"{path} has no event with a start, an end and a label{why}")
    videos.compare_names(events.videos)
    place_segments(events, videos)
    remove_repeats(events, videos)
    events.notes.extend(videos.inexact_notes(events.videos))
    return events


def _is_one_table(folder: str) -> bool:
    """Whether a folder has the parts of a table. In any other folder, a file's name may tell its video or its split."""
    return any(is_table(folder) or part.partition for part in parquet_parts(folder))


def _reasons(events: EventList) -> list[str]:
    """Return the notes that may tell why there is no event."""
    return [note for note in events.notes if not isinstance(note, ColumnsNote)]


def _remove_signatures(events: EventList) -> None:
    """Name videos without the signatures of their links, which would get into the report."""
    if any("?" in video for video in events.videos):
        videos = {without_signatures(video): split for video, split in events.videos.items()}
        events.videos.clear()
        events.videos.update(videos)
        for listed in (events.events, events.unclear):
            listed[:] = [replace(event, file=without_signatures(event.file)) for event in listed]


def _is_blank(path: str) -> bool:
    """Whether a file has no text, or an empty list of JSON."""
    if is_directory(path) or is_typed_table(path) or (Store(path).size("") or 0) > 1024:
        return False
    if not read_bytes(path).strip():  # `open_texts` refuses an empty file.
        return True
    with open_texts([path]) as texts:
        return "".join(lines(texts[path], what=path)).strip() in ("", "[]")


def _class_names(path: str) -> dict[str, str]:
    """Return the names of AudioSet's classes by their codes, if the file lists them (``mid_to_display_name.tsv``)."""
    if not path.endswith(".tsv") or _is_blank(path):
        return {}
    names = {}
    with open_texts([path]) as texts:
        for number, line in text_lines(texts[path], what=path):
            if row := re.fullmatch(r"(/\w/\w+)\t([^\t]+)", line):
                names[row[1]] = row[2]
            elif not names:
                break
            else:
                raise InputError(f"{path}, line {number} must be the code of a class, a tab and its name, got {line!r}")
    return names


def _read_file(path: str, *, video: str, videos: SourceVideos, tiers: Sequence[str]) -> EventList:
    try:
        events = _read_export(path, video=video, videos=videos, tiers=tiers)
        events = read_table(path, video=video, videos=videos) if events is None else events
    except InputError:
        refuse_unread_form(path)
        raise
    if events.bad and not events.events:
        refuse_unread_form(path)
    return events


def _read_export(path: str, *, video: str, videos: SourceVideos, tiers: Sequence[str]) -> EventList | None:
    """Read a file in the form of a tool; None if it has none of them, and so may be a table."""
    if is_typed_table(path):
        return None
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
            return read_json(_content(text), what=path, videos=videos)
        if is_textgrid(text):
            return read_textgrid(text, video=video, what=path, tiers=tiers)
        if is_subtitles(text):
            return read_subtitles(text, video=video, what=path)
        if is_audacity(text):
            return read_audacity(text, video=video, what=path)
        header, rows, _ = table_rows(text, what=path, is_name=is_column_name)
        if is_short_form(header):
            return read_short_form([dict(zip(header, row, strict=False)) for _, row in rows], what=path, videos=videos)
    except InputError:
        raise
    except (AttributeError, IndexError, KeyError, OverflowError, TypeError, ValueError) as error:
        why = f"an entry lacks {error}" if isinstance(error, KeyError) else "an entry has a value of another kind"
        raise InputError(f"{path} is not as its annotation tool writes it: {why}; export it again") from error
    return None


def _content(text: str) -> Any:
    try:
        return parse_json(text)
    except ValueError:
        return None  # JSON lines, or damaged: the reader of tables says where.
