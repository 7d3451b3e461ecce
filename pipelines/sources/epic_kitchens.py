"""Read the annotations of EPIC-KITCHENS-55 and -100: segments of long videos, each with a verb and a noun.

The header tells the edition. Class ids of the two editions differ, so all files must be of the same edition. Times come
from the time stamps and not from the frame numbers, which refer to frames extracted by the authors. Clips of the same
participant form a group.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Literal

import numpy as np
import pyarrow as pa

from gblend.errors import InputError
from gblend.pipelines.annotations.class_names import by_class_number, check_classes, read_small_table, spellings
from gblend.pipelines.annotations.columns import pc, to_array, to_mask
from gblend.pipelines.annotations.frame_folders import FrameFolders
from gblend.pipelines.annotations.labels import single_labels
from gblend.pipelines.annotations.table import AnnotationRows, Annotations, BadRows, Labels
from gblend.pipelines.annotations.text_files import (
    BadRow,
    Text,
    counted,
    open_texts,
    our_names,
    plain_name,
    table_rows,
    to_columns,
)
from gblend.pipelines.annotations.times import to_seconds
from gblend.pipelines.media.names import split_source
from gblend.pipelines.sources.build import BuiltManifest, SpanFlags, build

Edition = Literal["55", "100"]

ShortSegments = Literal["keep", "expand"]
"""Keep segments that are shorter than a training window, or widen them around their centre."""

ROW_ID: dict[Edition, str] = {"55": "uid", "100": "narration_id"}
"""Column with the id of a segment. Its name tells the edition."""

REQUIRED_COLUMNS = ("participant_id", "video_id", "start_timestamp", "stop_timestamp")

LABEL_COLUMNS = ("verb", "verb_class", "noun", "noun_class")

TIMESTAMP = r"^(?P<h>\d{1,3}):(?P<m>[0-5]\d):(?P<s>[0-5]\d)(?:[.,](?P<f>\d{1,6}))?$"
"""Matches hours, minutes and seconds with up to six decimal places."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Classes:
    """Verb or noun classes."""

    edition: Edition
    keys: tuple[str, ...]
    """Class names in the order of their ids."""
    what: str
    ids: tuple[int, ...] = ()
    """The ids, which have gaps in a subset. By default, they count from 0."""


def read_classes(text: Text, *, what: str, head: Literal["verb", "noun"]) -> Classes:
    r"""Read a file of verb or noun classes of either edition.

    >>> read_classes("verb_id,class_key,verbs\n0,take,['take']\n", what="EPIC_verb_classes.csv", head="verb").edition
    '55'
    """
    header, table = read_small_table(text, what=what)
    names = set(map(plain_name, header))
    if {f"{head}id", "classkey"} <= names:
        edition, id_column, name_column = "55", f"{head}id", "classkey"
    elif {"id", "key"} <= names:
        edition, id_column, name_column = "100", "id", "key"
    else:
        raise InputError(
            f"{what} is not a file of {head} classes; its header is: {', '.join(header) or 'empty'}; "
            f"it must have {head}_id and class_key (edition 55) or id and key (edition 100)"
        )
    rows = by_class_number(table, id_column, what=what)
    keys = check_classes([row[name_column] for row in rows.values()], what=what)
    return Classes(edition=edition, keys=keys, what=what, ids=tuple(rows))


def read_durations(text: Text, *, what: str) -> dict[str, float]:
    r"""Read the length of each video in seconds from ``EPIC_video_info.csv`` or ``EPIC_100_video_info.csv``.

    >>> read_durations("video,resolution,duration,fps\nP01_01,1920x1080,1652.15,59.94\n", what="EPIC_video_info.csv")
    {'P01_01': 1652.15}
    """
    header, table = read_small_table(text, what=what)
    our_names(header, {"video": "id", "video_id": "id", "duration": "duration"}, needed=("id", "duration"), what=what)
    durations_s = {}
    for row in table:
        video, duration = row.get("videoid") or row.get("video", ""), row["duration"]
        durations_s[video] = to_seconds(duration) or 0.0
        if not durations_s[video]:
            raise InputError(f"{what}: the duration of {video} must be a number of seconds above 0, got {duration!r}")
    return durations_s


def read_frame_rates(
    text: Text, *, what: str, durations_s: Mapping[str, float], frames: FrameFolders
) -> dict[str, float]:
    """Return the frame rate of each video that is a folder of frames, from the file of `read_durations`.

    That file has the rate of the recording, at which users extract frames. The authors extracted ``rgb_frames`` at 60
    per second, and at 50 for the videos with three digits, whatever the recording has. The rate that better matches the
    video's length is chosen.
    """
    recorded = {
        row.get("videoid") or row.get("video", ""): row.get("fps", "") for row in read_small_table(text, what=what)[1]
    }
    rates_hz = {}
    for folder, count in frames.lengths.items():
        if (video := split_source(folder)[1][:-1]) in durations_s:
            stated_hz = filter(None, (to_seconds(recorded[video]), 50.0 if len(video) > len("P01_01") else 60.0))
            rates_hz[video] = min((abs(count / each - durations_s[video]), each) for each in stated_hz)[1]
    return rates_hz


def _is_whole_video(folder: str) -> bool:
    """Tell the frames of a video from the few that the download has once more, for object detection."""
    return "object_detection_images/" not in folder


def _with_column(clips: Annotations, name: str, by_video: Mapping[str, float]) -> Annotations:
    position = pc.index_in(to_array(clips.table["video"]), pa.array(list(by_video), pa.string()))
    column = pa.array(list(by_video.values()), pa.float64()).take(position)
    return replace(clips, table=clips.table.append_column(name, column))


def parse(
    texts: Mapping[str, Text],
    *,
    verbs: Classes,
    nouns: Classes,
    durations_s: Mapping[str, float] | None = None,
    durations_from: str = "the list of videos",
    window_s: float = 1.0,
    short: ShortSegments = "keep",
    val_participants: Sequence[str] = (),
    splits: Sequence[str] = (),
    bad_rows: BadRows = "refuse",
) -> Annotations:
    """Read the annotation files of one edition, given by name. Clips from files without label columns have no labels.

    Segments are cut to the length of their video, if it is known. ``durations_from`` names the file with these lengths
    in errors. The training segments of ``val_participants`` become validation, because edition 55 has no validation
    files.
    """
    editions: dict[str, Edition] = {}
    rows = AnnotationRows.read(texts, partial(_read_file, editions=editions), splits=splits, bad_rows=bad_rows)
    edition = _common_edition(editions, verbs, nouns)
    videos = rows.require_match(
        "video_id", r"^P\d\d_\d{2,3}$", lambda row: f"video_id {row['video_id']!r} is not like P01_01 or P01_101"
    )
    participants = rows.require_match(
        "participant_id", r"^P\d\d$", lambda row: f"participant_id {row['participant_id']!r} is not like P01"
    )
    start_us, stop_us = _microseconds(rows, "start_timestamp"), _microseconds(rows, "stop_timestamp")
    rows.reject(
        pc.less_equal(stop_us, start_us),
        lambda row: f"stop {row['stop_timestamp']!r} is not after start {row['start_timestamp']!r}",
    )
    labels = [_labels(rows, "verb", verbs), _labels(rows, "noun", nouns)]
    duration_us = _durations_us(videos, durations_s)
    rows.reject(
        pc.greater_equal(start_us, duration_us),
        lambda row: (
            f"start {row['start_timestamp']!r} is after the end of video {row['video_id']}, which lasts "
            f"{(durations_s or {})[row['video_id']]:g} s according to {durations_from}; correct the one that is wrong"
        ),
    )
    notes = _duration_notes(rows.good, stop_us, duration_us, durations_from) if durations_s else []
    stop_us = pc.min_element_wise(stop_us, duration_us)
    if short == "expand":
        is_short = pc.less(pc.subtract(stop_us, start_us), round(window_s * 1e6))
        count = np.count_nonzero(to_mask(is_short) & rows.good)
        start_us, stop_us = _expand(start_us, stop_us, duration_us, window_us=round(window_s * 1e6))
        notes.append(f"{count} segments shorter than {window_s:g} s were widened around their centre")
    columns = {
        "name": videos,
        "split": _splits(rows, participants, val_participants),
        "start_s": _seconds(start_us),
        "end_s": _seconds(stop_us),
        "length_s": _seconds(pc.subtract(stop_us, start_us)),
        "clip_id": rows["id"] if edition == "100" else pc.binary_join_element_wise(videos, rows["id"], "_uid"),
        "group": participants,
        "video": videos,
    }
    clips = rows.to_annotations(columns, labels, matched_by="stem", notes=notes)
    return _with_column(clips, "video_s", durations_s) if durations_s else clips


def _read_file(text: Text, *, what: str, source: int, bad: list[BadRow], editions: dict[str, Edition]) -> pa.Table:
    header, rows, _ = table_rows(text, what=what, is_name=set(map(plain_name, REQUIRED_COLUMNS)).__contains__)
    plain = set(map(plain_name, header))
    edition: Edition | None = next((each for each, name in ROW_ID.items() if plain_name(name) in plain), None)
    if edition is None:
        raise InputError(
            f"{what} has neither the column uid (edition 55) nor narration_id (edition 100); "
            f"its header is: {', '.join(header) or 'empty'}"
        )
    columns = {ROW_ID[edition]: "id", **{name: name for name in (*REQUIRED_COLUMNS, *LABEL_COLUMNS)}}
    names = our_names(header, columns, needed=REQUIRED_COLUMNS, what=what)
    if ("verb_class" in names) != ("noun_class" in names):
        raise InputError(f"{what} must have both verb_class and noun_class, or neither; its header is: {header}")
    editions[what] = edition
    return to_columns(rows, names, what=what, source=source, bad=bad)


def _common_edition(editions: Mapping[str, Edition], verbs: Classes, nouns: Classes) -> Edition:
    edition_by_file = {**editions, verbs.what: verbs.edition, nouns.what: nouns.edition}
    if len(set(edition_by_file.values())) > 1:
        files = ", ".join(f"{what} ({edition})" for what, edition in edition_by_file.items())
        raise InputError(f"the class ids of EPIC-KITCHENS-55 and -100 differ; take files of one edition, not {files}")
    return verbs.edition


def _labels(rows: AnnotationRows, head: str, classes: Classes) -> Labels:
    """Return the verb or noun labels, after a check that class ids and class names match."""
    column = f"{head}_class"
    labelled = pc.is_valid(rows[column])
    rows.reject(
        pc.and_(labelled, pc.equal(rows[column], "")),
        lambda row: f"{column} is empty: the narration names no valid {head}",
    )
    ids = [str(index) for index in classes.ids or range(len(classes.keys))]
    rows.reject(
        pc.and_(labelled, pc.invert(pc.is_in(rows[column], pa.array(spellings(ids)[0], pa.string())))),
        lambda row: f"{column} {row[column]!r} is none of the {len(ids)} in {classes.what}",
    )
    labels = single_labels(rows, column, head, classes=classes.keys, keys=ids)
    # Some segments are narrated with the name of their class. If most of these names have another id in the class file,
    # it belongs to the other edition.
    named_id = pc.index_in(rows[head], pa.array(classes.keys, pa.string()))
    equal = to_mask(pc.equal(named_id, labels.column))
    comparable = to_mask(pc.and_(pc.is_valid(named_id), pc.is_valid(labels.column)))
    if np.count_nonzero(equal) * 2 < np.count_nonzero(comparable):
        first = int(np.flatnonzero(comparable & ~equal)[0])
        raise InputError(
            f"{classes.what} does not fit the annotations: {head} {rows[head][first].as_py()!r} has class "
            f"{rows[column][first].as_py()} there and {ids[named_id[first].as_py()]} here; "
            "take the class file of one edition"
        )
    return labels


def _microseconds(rows: AnnotationRows, name: str) -> Any:
    """Return a column of time stamps as whole microseconds, because sums of floating-point numbers are not exact."""
    text = rows.require_match(name, TIMESTAMP, lambda row: f"{name} {row[name]!r} is not HH:MM:SS.ff")
    parts = pc.extract_regex(text, TIMESTAMP)
    hours, minutes, seconds = (pc.cast(pc.struct_field(parts, key), pa.int64()) for key in "hms")
    fraction = pc.utf8_rpad(pc.struct_field(parts, "f"), 6, "0")
    whole = pc.add(pc.multiply(pc.add(pc.multiply(hours, 60), minutes), 60), seconds)
    return pc.add(pc.multiply(whole, 1_000_000), pc.cast(fraction, pa.int64()))


def _seconds(microseconds: Any) -> Any:
    return pc.divide(pc.cast(microseconds, pa.float64()), 1e6)


def _durations_us(videos: Any, durations_s: Mapping[str, float] | None) -> Any:
    if not durations_s:
        return pa.nulls(len(videos), pa.int64())
    known = pa.array([int(duration * 1e6) for duration in durations_s.values()], pa.int64())
    return known.take(pc.index_in(videos, pa.array(list(durations_s), pa.string())))


def _duration_notes(good: np.ndarray, stop_us: Any, duration_us: Any, durations_from: str) -> list[str]:
    excess_us = pc.fill_null(pc.subtract(stop_us, duration_us), 0).to_numpy()[good]
    cut = np.count_nonzero(excess_us > 0)
    unknown = int(np.count_nonzero(to_mask(pc.is_null(duration_us)) & good))
    notes = []
    if cut:
        notes.append(
            f"{cut} segments end up to {excess_us.max() / 1e6:.1f} s after their video and were cut to its length in "
            f"{durations_from}"
        )
    return notes + counted(unknown, "segments are of videos whose length is not known")


def _expand(start_us: Any, stop_us: Any, duration_us: Any, *, window_us: int) -> tuple[Any, Any]:
    """Widen short spans to the length of a window, around the same centre if the video is long enough there.

    >>> start, stop = pa.array([100, 0, 900]), pa.array([300, 9, 1000])
    >>> start, stop = _expand(start, stop, pa.array([None, None, 1000]), window_us=500)
    >>> start.to_pylist(), stop.to_pylist()
    ([0, 0, 500], [500, 500, 1000])
    """
    is_short = pc.less(pc.subtract(stop_us, start_us), window_us)
    centred = pc.subtract(pc.divide(pc.add(start_us, stop_us), 2), window_us // 2)
    latest = pc.subtract(duration_us, window_us)
    start = pc.max_element_wise(pc.min_element_wise(centred, latest), 0)
    stop = pc.min_element_wise(pc.add(start, window_us), duration_us)
    return pc.if_else(is_short, start, start_us), pc.if_else(is_short, stop, stop_us)


def _splits(rows: AnnotationRows, participants: Any, val_participants: Sequence[str]) -> Any:
    """Return the splits, with the training segments of some participants moved to validation."""
    if not val_participants:
        return rows["split"]
    known = set(pc.unique(participants).to_pylist())
    for name in val_participants:
        if name not in known:
            raise InputError(
                f"--val-participants: {name!r} has no segment; there are {', '.join(sorted(known - {None}))}"
            )
    selected = pc.is_in(participants, pa.array(val_participants, pa.string()))
    return pc.if_else(pc.and_(selected, pc.equal(rows["split"], "train")), "val", rows["split"])


def manifest(
    *,
    annotations: tuple[str, ...],
    verbs: str,
    nouns: str,
    flags: SpanFlags,
    video_info: str | None = None,
    short: ShortSegments = "keep",
    val_participants: tuple[str, ...] = (),
    splits: tuple[str, ...] = (),
) -> BuiltManifest:
    """Make a manifest from the files of EPIC-KITCHENS-55 or -100, with the tasks verb and noun.

    The participant is the group. Give files of one edition only, because class ids differ. Start and end come from the
    time stamps, not from frame numbers. Videos are found by name, such as P01/videos/P01_01.MP4, or as folders of
    frames, such as P01/rgb_frames/P01_01/, which need --video-info or --frame-rate.

    Args:
        annotations: One or more annotation files of one edition. Paths or fsspec URLs.
        verbs: Verb classes of the same edition.
        nouns: Noun classes of the same edition.
        flags: Paths and checks.
        video_info: EPIC_video_info.csv or EPIC_100_video_info.csv, to keep clips within the length of their video.
            The report names local videos and folders of frames that have another length.
        short: Whether to keep segments shorter than a window, or to expand them around their centre.
        val_participants: Participants whose training segments become validation. Edition 55 has no validation file.
        splits: Split of each annotation file, in order. Default: taken from the file name.
    """
    beside = [verbs, nouns, *([video_info] if video_info else [])]
    with open_texts(annotations) as texts, open_texts(beside) as lists:
        durations_s = read_durations(lists[video_info], what=video_info) if video_info else None
        clips = parse(
            texts,
            verbs=read_classes(lists[verbs], what=verbs, head="verb"),
            nouns=read_classes(lists[nouns], what=nouns, head="noun"),
            durations_s=durations_s,
            durations_from=video_info or "",
            window_s=flags.window_s,
            short=short,
            val_participants=val_participants,
            splits=splits,
            bad_rows=flags.bad_rows,
        )
    has_rates = bool(video_info) or flags.frame_rate is not None
    listing = flags.list_videos(_is_whole_video if has_rates else None)
    frames = listing.frames
    if video_info and durations_s and flags.frame_rate is None and frames is not None and frames.lengths:
        with open_texts([video_info]) as lists:
            rates_hz = read_frame_rates(lists[video_info], what=video_info, durations_s=durations_s, frames=frames)
        clips = _with_column(clips, "frame_rate_hz", rates_hz)
    return build(clips, flags, listing=listing)
