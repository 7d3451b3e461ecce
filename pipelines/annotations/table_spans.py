"""Read the span of each row of a user's table, and notice times in another unit or under an unknown name."""

import re
from collections.abc import Collection, Sequence
from typing import Any

import pyarrow as pa

from gblend.errors import InputError
from gblend.pipelines.annotations.column_names import Columns, similar_column, unclear_name_error
from gblend.pipelines.annotations.columns import pc
from gblend.pipelines.annotations.table import OWN_PREFIX, AnnotationRows
from gblend.pipelines.annotations.text_files import plain_name
from gblend.pipelines.annotations.times import ANY_WORD, seconds_columns, time_meaning, to_seconds
from gblend.pipelines.decoding.clip_types import DecodeLimits
from gblend.process.durations import duration_text

SHORTEST_S = 0.03
"""If all clips are shorter, their times are in another unit."""

LONGEST_FILE_S, LONGEST_CLIP_S = 12 * 3600.0, DecodeLimits().max_duration_s
"""If a time or the usual length of a clip exceeds these, they are probably in another unit."""

RATE = "fps|framerate|samplerate|samplingrate|samplingfrequency|sr"
"""Matches plain names of columns with the number of frames or samples in a second."""

OTHER_TIME = r"\d[\d.,:;]*( ?ms)?"
"""Matches times that `to_seconds` does not read, such as timecodes with frames."""


def read_spans(rows: AnnotationRows, columns: Columns) -> tuple[Any, Any]:
    """Return start and end of every row in seconds, and reject rows whose cells are no times or an empty span."""
    seconds = seconds_columns(rows, columns.units_s)
    start_s, end_s = (seconds.get(name, pa.nulls(len(rows.good), pa.float64())) for name in ("start", "end"))
    if "duration" in seconds:
        end_s = pc.add(pc.fill_null(start_s, 0.0), seconds["duration"])
        is_empty = pc.equal(end_s, pc.fill_null(start_s, 0.0))
        rows.reject(is_empty, lambda row: f"duration must be above 0, got {row['duration']!r}")
    rows.require_spans(start_s, end_s)
    return start_s, end_s


def check_units(rows: AnnotationRows, columns: Columns, start_s: Any, end_s: Any) -> list[str]:
    """Raise `InputError` if the times cannot be seconds, and return a note if they probably are not."""
    length_s = pc.subtract(end_s, pc.fill_null(start_s, 0.0))
    are_short = 0 < (pc.max(length_s).as_py() or 0.0) < SHORTEST_S
    # Nobody trains on such clips. One may predict them, unless all times may be fractions of a day.
    if are_short and (columns.tasks or pc.max(end_s).as_py() < 1):
        raise InputError(
            f"{rows.sources[0]} has no clip as long as an image ({SHORTEST_S:g} s); write start and end in seconds, "
            "not in parts of a day, as spreadsheets store times"
        )
    return _time_notes(start_s, end_s, length_s) or _rate_notes(rows, columns)


def _time_notes(start_s: Any, end_s: Any, length_s: Any) -> list[str]:
    """Return a note about times that are probably no seconds, because media files are shorter."""
    last_s = max(pc.max(times_s).as_py() or 0.0 for times_s in (start_s, end_s))
    usual_s = pc.approximate_median(length_s).as_py() or 0.0
    if last_s < LONGEST_FILE_S and usual_s < LONGEST_CLIP_S:
        return []
    return [
        f"clips last {duration_text(usual_s)} and begin or end up to {duration_text(last_s)} after the start of their "
        "file; times must be seconds, so divide them if they count milliseconds, frames or samples"
    ]


def _rate_notes(rows: AnnotationRows, columns: Columns) -> list[str]:
    """Return a note about whole numbers beside a column with a rate, because they may count frames or samples."""
    rates = [name for name in columns.kept if re.fullmatch(RATE, plain_name(name.removeprefix(OWN_PREFIX)))]
    times = [name for name, unit_s in columns.units_s.items() if unit_s == 1.0]
    if not rates or not times:
        return []
    if not all(pc.all(pc.match_substring_regex(rows[name], r"^\d*(\.0*)?$")).as_py() for name in times):
        return []
    return [
        f"{' and '.join(times)} are read as seconds; if they count frames or samples, divide them by "
        f"{rates[0].removeprefix(OWN_PREFIX)!r}"
    ]


def check_unread_times(cells: pa.Table, read: Collection[str], *, sources: Sequence[str]) -> list[str]:
    """Raise `InputError` if a column has starts or ends that are not ``read``. Return a note on a doubtful column.

    A manifest refuses every name that resembles ``start`` or ``end``. A table to predict often comes from another
    system, with columns such as ``end_user`` and ``start_date``, so its cells count, too.
    """
    missing = {"start", "end"} - {"end" if role == "duration" else role for role in read}
    roles = dict[str, str]()
    for column in cells.column_names:
        name = column.removeprefix(OWN_PREFIX)
        role = similar_column(name) or ""
        if role in missing and not time_meaning(plain_name(name))[0] and _has_times(cells[column]):
            roles[name] = role
    notes = []
    for name, role in roles.items():
        is_one_of_pair = len({*roles.values()}) > 1 or len(missing) == 1
        if is_one_of_pair or not _names_other_thing(name):
            source: int = cells["source"].filter(cells[OWN_PREFIX + name].is_valid())[0].as_py()
            raise unclear_name_error(name, role, what=sources[source])
        notes.append(f"the column {name!r} is not read; if it has times, call it {role!r}")
    return notes


def _has_times(column: pa.ChunkedArray) -> bool:
    cells = filter(None, pc.unique(column).to_pylist())
    return any(re.fullmatch(OTHER_TIME, cell) or to_seconds(cell) is not None for cell in cells)


def _names_other_thing(name: str) -> bool:
    """Whether ``start`` or ``end`` qualifies a word that is not about time.

    >>> [_names_other_thing(name) for name in ("end_user_id", "video_end", "video_end_s", "start of speech", "strat")]
    [True, False, False, False, False]
    """
    following = re.search(r"(?:start|end)[\W_]+([a-z]+)", name.lower())
    return following is not None and not re.fullmatch(f"{ANY_WORD}|offset|ts|video|audio", following[1])
