"""Read the times in a user's table: what its time columns mean, and cells as people and spreadsheets write them.

Names of columns also tell the unit. Cells may be ``62.5``, ``62,5``, ``1:02.5``, ``0:01:02,500`` or ``1m2.5s``. A
number that can mean two things, such as ``1,500``, is never guessed. Other cells of the table may decide it: next to
``0,5``, the comma is a decimal sign.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Any, Literal

import pyarrow as pa

from gblend.errors import InputError
from gblend.pipelines.annotations.columns import empty_to_null, pc, to_mask
from gblend.pipelines.annotations.table import AnnotationRows
from gblend.pipelines.annotations.text_files import plain_name

TimeRole = Literal["start", "end", "duration"]

ROLE_WORDS: dict[TimeRole, str] = {
    "start": "start|begin(?:ning)?|onset",
    "end": "end|stop|finish",
    "duration": "duration|dur|length|len",
}
"""Time column -> words that name it."""

PAIRS = (
    *(("onset", "offset"), ("from", "to"), ("from", "until"), ("from", "till"), ("in", "out"), ("t0", "t1")),
    *(("t1", "t2"), ("tmin", "tmax"), ("xmin", "xmax")),
)
"""Names for start and end that are clear only together."""

STARTS_WITH_DURATION = ("offset", "timestamp", "time", "position")
"""Names for a start that are clear only next to a duration."""

UNITS_S = {
    "hhmmss|hms|mmss|minsec|minutesseconds": 0.0,
    "milliseconds?|millis|msecs?|ms": 1e-3,
    "microseconds?|usecs?|us": 1e-6,
    "nanoseconds?|nanos|ns": 1e-9,
    "seconds?|secs?|s": 1.0,
    "minutes?|mins?": 60.0,
    "hours?|hrs?": 3600.0,
}
"""Words for units of time -> their length in seconds. 0 stands for clock times, so plain numbers are no times there."""

NO_TIMES = "frames?|frm|samples?|index|idx|ticks?"
"""Words for positions that are not measured in time."""

OTHER_WORDS = "timestamps?|timecode|times?|clip|segment|seg|event|action|position|pos|point|number|num|no|t|in|of|at"
"""Words that do not change the meaning."""

UNREAD_TIMES = (
    "(?:clip|event|action)?(?:segment|timestamp|time|timecode|interval|span|range|center|centre|middle|position|"
    "duration|dur|length|len|from|to|until|in|out)s?"
)
"""Matches names of columns that may hold times but do not say when a clip starts and ends."""

ANY_WORD = "|".join((NO_TIMES, OTHER_WORDS, *UNITS_S))  # Longer words first: "samples" is not "s".


def find_times(header: Sequence[str], *, what: str) -> dict[TimeRole, tuple[int, float]]:
    """Return the position and the unit in seconds of the columns for start and end, or start and duration.

    >>> find_times(["path", "begin_ms", "Duration"], what="x.csv")
    {'start': (1, 0.001), 'duration': (2, 1.0)}
    """
    names = [plain_name(name) for name in header]
    found: dict[TimeRole, tuple[int, float]] = {}
    not_times: dict[TimeRole, str] = {}

    def add(role: TimeRole, at: int, unit_s: float | None) -> None:
        if unit_s is None:
            not_times.setdefault(role, header[at])
        elif role in found and found[role][0] != at:
            raise InputError(f"{what} has two columns for {role!r}: {header[found[role][0]]}, {header[at]}; keep one")
        else:
            found[role] = at, unit_s

    for at, name in enumerate(names):
        role, unit_s = time_meaning(name)
        if role:
            add(role, at, unit_s)
    for start_name, end_name in PAIRS:
        start, end = _find_unit(names, start_name), _find_unit(names, end_name)
        if start and end and "end" not in found and found.get("start", start)[0] == start[0]:
            add("start", *start)
            add("end", *end)
    starts = [start for name in STARTS_WITH_DURATION if (start := _find_unit(names, name))]
    if starts and "duration" in found and not {"start", "end"} & found.keys():
        add("start", *starts[0])
    if "end" in found and "duration" in found and "start" not in found:
        end, duration = header[found["end"][0]], header[found["duration"][0]]
        raise InputError(
            f"{what} has {end!r} and {duration!r} but no start; add a column 'start', or remove {duration!r}"
        )
    if "end" in found or "start" not in found:
        found.pop("duration", None)  # It says nothing new, or it is the length of a clip that starts anywhere.
    needed = [name for role, name in not_times.items() if role != "duration" and role not in found]
    if needed and "duration" not in found:
        raise InputError(
            f"{what} has frame or sample numbers in {needed[0]!r}, and gblend needs seconds: divide them by the rate, "
            "and call the columns 'start' and 'end'"
        )
    return found


def time_meaning(name: str) -> tuple[TimeRole | None, float | None]:
    """Return what a plain name of a column means, and its unit in seconds. None instead of a unit: it counts frames.

    >>> time_meaning("starttimems"), time_meaning("endframe"), time_meaning("weekend")
    (('start', 0.001), ('end', None), (None, None))
    """
    for role, role_words in ROLE_WORDS.items():
        words = _other_words(name, role_words)
        if words is not None:
            return role, _unit_s(words)
    return None, None


def _find_unit(names: Sequence[str], word: str) -> tuple[int, float | None] | None:
    """Return position and unit of the first column with a name; None if there is no such column."""
    columns = ((at, _other_words(name, word)) for at, name in enumerate(names))
    return next(((at, _unit_s(words)) for at, words in columns if words is not None), None)


def _other_words(name: str, role_words: str) -> list[str] | None:
    """Return the words beside one that tells the role of a column; None if the name has unknown words."""
    match = re.fullmatch(rf"((?:{ANY_WORD})*)(?:{role_words})((?:{ANY_WORD})*)", name)
    whole_word = rf"(?:{ANY_WORD})(?=(?:{ANY_WORD})*$)"  # The rest must be words, too: "timesamples" has no "times".
    return None if match is None else [word for part in match.groups() for word in re.findall(whole_word, part)]


def _unit_s(words: Sequence[str]) -> float | None:
    """Return the unit that words name, in seconds by default; None if they name frames."""
    if any(re.fullmatch(NO_TIMES, word) for word in words):
        return None
    units_s = (unit_s for word in words for unit, unit_s in UNITS_S.items() if re.fullmatch(unit, word))
    return next(units_s, 1.0)


PLAIN = r"^(\d{1,15}(\.\d*)?|\.\d+)([eE][+-]?\d{1,2})?$"
"""Matches a number that is not negative, as programs write it."""

CLOCK = r"(?:(?P<d>\d{1,3}) days?,? )?(?:(?P<h>\d{1,4}):)?(?P<m>\d{1,4}):(?P<s>[0-5]?\d(?:[.,]\d{1,9})?)"
"""Matches ``1:02:03.5``, ``62:03.5`` and, as pandas writes it, ``0 days 00:00:03.5``."""

SPELLED = (
    r"(?=.*[hms])(?P<d>)(?:(?P<h>\d{1,4}) ?h)? ?(?:(?P<m>\d{1,4}) ?m(?:in)?)? ?"
    r"(?:(?P<s>\d{1,15}(?:[.,]\d+)?) ?s(?:ec)?)?"
)
"""Matches ``1h2m3.5s``, ``2 min 3 s`` and ``3.5 s``."""

ISO = r"P(?!T$)(?:(?P<d>\d{1,3})D)?T(?:(?P<h>\d{1,4})H)?(?:(?P<m>\d{1,4})M)?(?:(?P<s>\d{1,15}(?:[.,]\d+)?)S)?"
"""Matches ``PT3.5S`` and ``P0DT0H0M3.5S``, as ISO 8601 has it."""

THOUSANDS = r"[1-9]\d{0,2}(?P<group>[.,' \u00a0\u202f’])\d{3}(?:(?P=group)\d{3})*(?:[.,]\d+)?"
"""Matches numbers with separated thousands, and ``1.500`` and ``1,500``, which may be less than two."""

DECIMAL_COMMA = r"^(\d+,(\d{1,2}|\d{4,})|0\d*,\d+|\d{4,},\d+)$"
"""Matches numbers whose comma cannot separate thousands."""


def to_seconds(cell: str, *, unit_s: float = 1.0, decimal_comma: bool = False) -> float | None:
    """Return the seconds that a cell means, or None if it is no time or can mean two.

    ``unit_s`` is the length of the unit of plain numbers; 0 if only clock times are clear. ``decimal_comma`` says
    whether other cells have a decimal comma.

    >>> [to_seconds(cell) for cell in ("62.5", "62,5", "1:02.5", "0:01:02,500", "1m 2.5s", "1,062.5", "1,062", "-1")]
    [62.5, 62.5, 62.5, 62.5, 62.5, 1062.5, None, None]
    >>> to_seconds("1,062", decimal_comma=True), to_seconds("1.062", decimal_comma=True), to_seconds("62", unit_s=0.001)
    (1.062, None, 0.062)
    """
    clock = next((match for form in (CLOCK, SPELLED, ISO) if (match := re.fullmatch(form, cell, re.ASCII))), None)
    if clock:
        days, hours, minutes, seconds = (float((clock[unit] or "0").replace(",", ".")) for unit in "dhms")
        return None if clock["h"] and minutes >= 60 else (24 * days + hours) * 3600 + minutes * 60 + seconds
    if not unit_s:
        return None
    if re.fullmatch(r"\d{1,3}[.,]\d{3}", cell, re.ASCII) and not cell.startswith("0"):
        if ("," in cell) != decimal_comma:
            return None
    elif thousands := re.fullmatch(THOUSANDS, cell, re.ASCII):
        cell = cell.replace(thousands["group"], "")
    number = cell.replace(",", ".")
    if not re.fullmatch(PLAIN, number, re.ASCII):
        return None
    # Division is exact where multiplication by 0.001 is not: 2300 ms are 2.3 s.
    return float(number) / round(1 / unit_s) if unit_s < 1 else float(number) * unit_s


def has_decimal_comma(columns: Sequence[Any]) -> bool:
    """Whether a cell in some columns of text is a number whose comma can only be a decimal sign."""
    with_comma = [text for text in columns if pc.any(pc.match_substring(text, ",")).as_py()]
    return any(pc.any(pc.match_substring_regex(text, DECIMAL_COMMA)).as_py() for text in with_comma)


def seconds_columns(rows: AnnotationRows, units_s: Mapping[str, float]) -> dict[str, Any]:
    """Return columns of times in seconds, given the units of plain numbers, and reject rows with other text."""
    decimal_comma = has_decimal_comma([rows[name] for name in units_s])
    return {name: _seconds_column(rows, name, unit_s, decimal_comma) for name, unit_s in units_s.items()}


def padded_seconds(rows: AnnotationRows, name: str) -> Any:
    """Return a column of whole seconds as six digits, as in the names of clip files, and reject other rows."""
    text = rows[name]
    spellings = [each for each in pc.unique(text).to_pylist() if each is not None]
    seconds = [to_seconds(each) for each in spellings]
    padded = [f"{int(each):06}" if each is not None and each % 1 == 0 and each < 1e6 else None for each in seconds]
    values = pa.array(padded, pa.string()).take(pc.index_in(text, pa.array(spellings, pa.string())))
    rows.reject(
        pc.is_null(values),
        lambda row: f"{name} must be whole seconds of at most six digits, got {row[name]!r}",
    )
    return values


def _seconds_column(rows: AnnotationRows, name: str, unit_s: float, decimal_comma: bool) -> Any:
    text = rows[name]
    matches = pc.match_substring_regex(text, f"^$|{PLAIN}")
    if not decimal_comma and unit_s == 1.0 and pc.all(matches).as_py() is not False:
        return pc.cast(empty_to_null(text), pa.float64())
    spellings = pc.unique(text).to_pylist()
    seconds = [to_seconds(each, unit_s=unit_s, decimal_comma=decimal_comma) if each else None for each in spellings]
    values = pa.array(seconds, pa.float64()).take(pc.index_in(text, pa.array(spellings, pa.string())))
    rows.reject(
        to_mask(pc.and_(pc.is_null(values), pc.not_equal(text, ""))),
        lambda row: f"{name} must be seconds, got {row[name]!r}; {_allowed_text(row[name], unit_s)}",
    )
    return values


def _allowed_text(cell: str, unit_s: float) -> str:
    if not unit_s:
        return "the column holds minutes and seconds, so write a time such as 1:02.5"
    if re.fullmatch(r"\d{1,3}[.,]\d{3}", cell, re.ASCII):
        return "it can mean a thousand or a fraction; write 1.5 or 1500, without a separator for thousands"
    return "allowed: a number from 0 on, a time such as 0:01:02.5, or nothing"
