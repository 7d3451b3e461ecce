"""Read a table with a row per event. A row without times and label is a video in which nothing happens.

A table that names no video is about the video that it is named after. Columns that change what a row means are read,
too: whether the class is present, who has marked it, and where times run on through several files.
"""

import math
import re
from collections import Counter, defaultdict
from dataclasses import dataclass, replace
from itertools import accumulate

import pyarrow as pa

from gblend.errors import InputError
from gblend.pipelines.annotations.column_names import Columns
from gblend.pipelines.annotations.columns import pc
from gblend.pipelines.annotations.events.videos import EventList, Mark, SourceVideos
from gblend.pipelines.annotations.table import OWN_PREFIX, AnnotationRows
from gblend.pipelines.annotations.table_files import json_rows
from gblend.pipelines.annotations.text_files import counted, csv_rows, lines, open_texts, plain_name
from gblend.pipelines.annotations.times import time_meaning, to_seconds
from gblend.pipelines.annotations.user_table import check_cells, read_cells, read_labels
from gblend.schemas.task import UNCLEAR_EVENT

PRESENT = r"present|pos(itive)?|true|t|yes|y|1(\.0*)?"
ABSENT = r"not[_ -]?present|absent|neg(ative)?|false|f|no|n|0+(\.0*)?"
UNCERTAIN = r"uncertain|unsure|unk(nown)?|maybe|\?"
"""Match cells of the column `present`, in lower case."""

TOLERANCE_S = 1.0
"""How much the length that an annotation tool states of a video may differ from that of its file."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Row:
    """A row that has passed the checks of all tables."""

    video: str
    split: str
    start_s: float | None
    end_s: float | None
    labels: tuple[str, ...] | None
    """None: its cell is empty."""
    line: int
    others: dict[str, str]
    """Cells of the columns of `gblend.pipelines.annotations.column_names.EVENT_DETAILS`."""
    unread: tuple[str, ...]
    """Cells of the other columns, except for times. They tell events at nearly the same time apart."""


def read_table(path: str, *, video: str, videos: SourceVideos) -> EventList:
    """Read the events of a table. ``video`` is the name of its file without the extension."""
    cells, columns, unsplit = read_cells(path, events=True)
    if len(columns.tasks) > 1:
        raise InputError(f"{path} has several columns of labels; events have one, 'label'")
    events = EventList(notes=list(columns.notes), bad=list(unsplit))
    if "path" not in columns.names:
        cells = cells.append_column("path", pa.array([video] * cells.num_rows, pa.string()))
        events.videos[video] = ""
    if unsplit:  # Their events may be anywhere in their videos.
        named = Counter(cells["path"].to_pylist())
        counts = _count_rows(path, set(named)) if "path" in columns.names else {video: math.inf}
        for name in (name for name, count in counts.items() if count > named[name]):
            events.mark_unclear(name)
    if not cells.num_rows:
        return events
    rows = _good_rows(cells, columns, events, what=path)
    rows = _only_present(rows, events, what=path) if "present" in columns.details else rows
    for row in _in_own_files(rows, columns, events, videos, what=path):
        if events.videos.get(row.video) not in (None, "", row.split):
            reason = f"{row.video} is in {events.videos[row.video]} and in {row.split}; a video belongs to one split"
            events.leave_out(row.video, reason, what=path, line=row.line)
            continue
        events.videos[row.video] = row.split
        has_times = row.start_s is not None or row.end_s is not None
        span = row.start_s or 0.0, math.inf if row.end_s is None else row.end_s  # It goes on to the end of the video.
        mark = Mark(annotator=row.others.get("annotator", ""), part=row.others.get("observation", ""), cells=row.unread)
        for label in ([""] if has_times else []) if row.labels is None else row.labels:
            events.add(row.video, *span, label, what=path, line=row.line, mark=mark)
    return events


def _good_rows(cells: pa.Table, columns: Columns, events: EventList, *, what: str) -> list[Row]:
    """Return the rows that pass the checks. The others go to ``events``, with their time if they tell it."""
    rows = AnnotationRows([cells], sources=[what], bad=[], bad_rows="report")
    checked, notes = check_cells(rows, columns)
    ((column, task),) = columns.tasks.items()
    labels: list[tuple[str, ...] | None] = [None] * cells.num_rows
    if pc.any(pc.invert(pc.is_in(rows[column].filter(pa.array(rows.good)), pa.array(["", "[]"])))).as_py():
        read = read_labels(rows, column, task, notes)
        codes = [[each] if isinstance(each, int) else each for each in read.column.to_pylist()]
        labels = [None if each is None else tuple(read.task.classes[code] for code in each) for each in codes]
    events.notes.extend(notes)
    events.bad.extend(rows.bad)
    splits = checked["split"].to_pylist() if "split" in columns.names else [""] * cells.num_rows
    details = {name: rows[OWN_PREFIX + given].to_pylist() for name, given in columns.details.items()}
    own = [name.removeprefix(OWN_PREFIX) for name in columns.kept if name.startswith(OWN_PREFIX)]
    unread = [
        rows[OWN_PREFIX + name].to_pylist()
        for name in own
        if name not in columns.details.values() and time_meaning(plain_name(name))[0] is None
    ]
    values = (each.to_pylist() for each in (checked["name"], checked["start_s"], checked["end_s"], rows["line"]))
    good = []
    for at, (video, start_s, end_s, line) in enumerate(zip(*values, strict=True)):
        if rows.good[at]:
            others = {name: of_rows[at] or "" for name, of_rows in details.items()}
            good.append(
                Row(
                    video=video,
                    split=splits[at],
                    start_s=start_s,
                    end_s=end_s,
                    labels=labels[at],
                    line=line,
                    others=others,
                    unread=tuple(column[at] or "" for column in unread),
                )
            )
        elif start_s is None or end_s is None or end_s < start_s:
            events.mark_unclear(video)
        else:
            events.mark_unclear(video, start_s, end_s)
    return good


def _count_rows(path: str, videos: set[str]) -> Counter[str]:
    """Return how many rows of a text file name each video, also those that cannot be divided into cells."""
    with open_texts([path]) as texts:
        text = "".join(lines(texts[path], what=path)).removeprefix("\ufeff")
    if text.lstrip()[:1] in ("{", "["):
        rows = [entry.values() for _, entry in json_rows(text, what=path, bad=[])]
    else:
        rows = [row for _, row in csv_rows(text, what=path)]
    return Counter(video for row in rows for video in videos & {cell.strip() for cell in row if isinstance(cell, str)})


def _only_present(rows: list[Row], events: EventList, *, what: str) -> list[Row]:
    """Empty the rows that deny their class. Such tables have a row per short frame, so neighbours are one event."""
    kept: list[Row] = []
    absent = 0
    by_end: dict[tuple[object, ...], int] = {}
    for row in sorted(rows, key=lambda row: row.start_s or 0.0):
        answer = row.others["present"].strip().lower()
        is_absent = re.fullmatch(ABSENT, answer) is not None
        if is_absent or (row.start_s is None and row.end_s is None and not row.labels):
            absent += is_absent
            kept.append(replace(row, start_s=None, end_s=None, labels=()))  # Somebody has looked at its video.
            continue
        if not re.fullmatch(f"{PRESENT}|{UNCERTAIN}", answer):
            reason = f"present must be PRESENT or 1, NOT_PRESENT or 0, or UNCERTAIN, got {row.others['present']!r}"
            end_s = math.inf if row.end_s is None else row.end_s
            events.leave_out(row.video, reason, what=what, line=row.line, start_s=row.start_s or 0.0, end_s=end_s)
            continue
        row = replace(row, labels=(UNCLEAR_EVENT,)) if re.fullmatch(UNCERTAIN, answer) else row
        kind = row.video, row.labels, row.others.get("annotator")
        at = by_end.pop((*kind, row.start_s), len(kept))
        kept[at : at + 1] = [replace(kept[at], end_s=row.end_s) if at < len(kept) else row]
        if row.end_s is not None:
            by_end[*kind, row.end_s] = at
    events.notes.extend(counted(absent, "rows say that their class is not present, and are no events"))
    return sorted(kept, key=lambda row: row.line)


def _in_own_files(
    rows: list[Row], columns: Columns, events: EventList, videos: SourceVideos, *, what: str
) -> list[Row]:
    """Count times from the start of each video, where they run on through the videos of an observation.

    BORIS and Raven play several files as one. Raven can also write the time in the file.
    """
    if "offset" in columns.details:
        return [_at_offset(row) for row in rows]
    if "observation" not in columns.details and not columns.is_one_recording:
        return rows
    observations: dict[str, list[Row]] = defaultdict(list)
    placed = [row for row in rows if row.start_s is None or row.end_s is None]
    for row in rows:
        if row.start_s is not None and row.end_s is not None:
            observations[row.others.get("observation", "")].append(row)
    for of_observation in observations.values():
        spans_s = _file_spans_s(of_observation, videos)
        if spans_s is None:
            reason = (
                f"times run on through several videos, and where {of_observation[-1].video} begins is not known; write "
                "times from the start of each video, or have an observation for each"
            )
            events.leave_out(of_observation[-1].video, reason, what=what, line=of_observation[-1].line)
            for video in {row.video for row in of_observation[:-1]}:
                events.mark_unclear(video)
        elif spans_s:
            placed += [part for row in of_observation for part in _parts(row, spans_s)]
            events.notes.append(f"times run on through {', '.join(spans_s)}, and are counted from the start of each")
        else:
            placed += of_observation
    return placed


def _at_offset(row: Row) -> Row:
    offset_s = to_seconds(row.others["offset"]) or to_seconds(row.others["offset"], decimal_comma=True)
    if offset_s is None or row.start_s is None or row.end_s is None:
        return row
    return replace(row, start_s=offset_s, end_s=round(offset_s + row.end_s - row.start_s, 6))


def _file_spans_s(rows: list[Row], videos: SourceVideos) -> dict[str, tuple[float, float]] | None:
    """Return start and end of each video in the time of an observation.

    Empty: its times count from the start of each video. None: they do not, or may not, and cannot be converted, because
    a video is missing or has no row.
    """
    starts_s: dict[str, list[float]] = defaultdict(list)
    for row in sorted(rows, key=lambda row: row.start_s or 0.0):
        starts_s[row.video].append(row.start_s or 0.0)
    lengths_s = [videos.length_s(path) if (path := videos.find(name)) else None for name in starts_s]
    known_s = [length_s for length_s in lengths_s if length_s is not None]
    parts_s = [to_seconds(part.strip()) for part in re.split(r"[;|]", rows[0].others.get("total", ""))]
    total_s = sum(part_s or 0.0 for part_s in parts_s)
    ends_s = list(accumulate(length_s or 0.0 for length_s in lengths_s))
    spans_s = dict(zip(starts_s, zip([0.0, *ends_s], ends_s, strict=False), strict=True))
    tolerance_s = TOLERANCE_S * len(spans_s)
    if any(times_s[0] < spans_s[name][0] - tolerance_s for name, times_s in starts_s.items()):
        return {}  # Too early to follow the other videos, as with several cameras.
    if len(spans_s) == 1:
        return None if known_s and total_s > known_s[0] + tolerance_s else {}
    if len(known_s) == len(spans_s) and abs(total_s - ends_s[-1]) <= tolerance_s:
        return spans_s
    return {} if known_s and total_s and all(abs(total_s - each) <= TOLERANCE_S for each in known_s) else None


def _parts(row: Row, spans_s: dict[str, tuple[float, float]]) -> list[Row]:
    """Return an event in the times of each video that it lasts through."""
    start_s, end_s = row.start_s or 0.0, row.end_s or 0.0
    within = [name for name, (first_s, last_s) in spans_s.items() if start_s < last_s and end_s > first_s]
    return [
        replace(
            row,
            video=name,
            start_s=round(max(0.0, start_s - spans_s[name][0]), 6),
            end_s=round(end_s - spans_s[name][0], 6),
        )
        for name in within or [row.video]
    ]
