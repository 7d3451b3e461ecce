r"""Read events from text files: subtitles, labels of Audacity, and TextGrids of Praat.

    SRT, WebVTT    00:00:03,400 --> 00:00:06,100, and the label in the lines below, up to an empty one or other times
    Audacity       3.400000 \t 6.100000 \t label; a line that begins with a backslash has frequencies
    TextGrid       tiers of intervals that fill the whole video. Those without a text are no events.

Praat ignores every word of a TextGrid that is neither a number, nor in quotes, nor in <>. The long and the short form
are the same to it, and to this reader.
"""

import html
import re
from collections.abc import Iterator, Sequence

from gblend.errors import InputError
from gblend.pipelines.annotations.events.videos import EventList, Mark
from gblend.pipelines.annotations.times import to_seconds

CUE = r"\s*([\d:.,]+)\s*-->\s*([\d:.,]+)(\s.*)?"
"""Matches the times of a subtitle. Positions on the screen may follow."""

NO_SPACE = "\u2060"
"""A character without width, which `gblend predict` writes into text that would be markup."""

MARKUP = rf"<[^<>{NO_SPACE}][^<>]*>|\{{\\[^{{}}]*\}}"
"""Matches what players take for bold or slanted text, or for a position."""

AUDACITY = r"\s*(\d+(?:[.,]\d+)?)\t(\d+(?:[.,]\d+)?)(?:\t(.*))?"
"""Matches a label of Audacity."""

PRAAT = re.compile(r'"((?:[^"]|"")*)"|(?<!\S)(<\w+>|[-+]?\d[\d.]*(?:[eE][-+]?\d+)?)(?!\S)|(?<!\S)!.*')
"""Matches what Praat reads, and comments."""


def is_subtitles(text: str) -> bool:
    """Whether a text is WebVTT, or has a subtitle near its start."""
    return text.startswith("WEBVTT") or re.search(rf"(?m)^{CUE}$", text[:4096]) is not None


def read_subtitles(text: str, *, video: str, what: str) -> EventList:
    r"""Read SRT or WebVTT.

    >>> read_subtitles("1\n00:00:03,400 --> 00:00:06,100\n<i>dog</i>\n", video="a", what="a.srt").events[0].end_s
    6.1
    """
    events = EventList(videos={video: ""})
    lines = [*text.splitlines(), ""]
    first = next((at for at, line in enumerate(lines) if re.fullmatch(CUE, line)), 0)
    are_numbered = first > 0 and lines[first - 1].strip().isdecimal()
    at = 0
    while at < len(lines):
        times = re.fullmatch(CUE, lines[at])
        at += 1
        if times:
            end = next(at for at in range(at, len(lines)) if not lines[at].strip() or re.fullmatch(CUE, lines[at]))
            own = lines[at:end]
            if are_numbered and lines[end].strip() and own and own[-1].strip().isdecimal():
                own.pop()  # The number of the next subtitle.
            label = re.sub(MARKUP, "", " ".join(own)).replace(NO_SPACE, "")
            label = html.unescape(label) if text.startswith("WEBVTT") else label
            _add(events, video, times[1], times[2], label, what=what, line=at)
            at = end
    return events


def is_audacity(text: str) -> bool:
    """Whether the first line is a label of Audacity."""
    return re.match(rf"{AUDACITY}(\r?\n|$)", text) is not None


def read_audacity(text: str, *, video: str, what: str) -> EventList:
    r"""Read labels of Audacity.

    >>> read_audacity("3.4\t6.1\tdog\n\\\t90.5\t200.0\n", video="a", what="a.txt").events[0].label
    'dog'
    """
    events = EventList(videos={video: ""})
    for number, line in enumerate(text.splitlines(), start=1):
        if not line.strip() or line.startswith("\\"):
            continue
        if label := re.fullmatch(AUDACITY, line):
            _add(events, video, label[1], label[2], label[3] or "", what=what, line=number)
        else:
            reason = f"{line[:60]!r} is no label of Audacity, which has start, end and label with tabs between them"
            events.leave_out(video, reason, what=what, line=number)
    return events


def _add(events: EventList, video: str, start: str, end: str, label: str, *, what: str, line: int) -> None:
    start_s, end_s = (to_seconds(time, decimal_comma=True) or to_seconds(time) for time in (start, end))
    if start_s is None or end_s is None:
        events.leave_out(video, f"{start} and {end} are no times such as 0:01:02.5", what=what, line=line)
    else:
        events.add(video, start_s, end_s, label, what=what, line=line)


def is_textgrid(text: str) -> bool:
    """Whether a text is a TextGrid of Praat."""
    return re.match(r'(?s)\s*(File type = )?"ooTextFile.{0,80}"TextGrid"', text) is not None


def read_textgrid(text: str, *, video: str, what: str, tiers: Sequence[str] = ()) -> EventList:
    """Read a TextGrid. ``tiers`` are the names of those to read; all if it is empty."""
    events = EventList(videos={video: ""})
    tokens = _praat_tokens(text)
    names = []
    try:
        for _ in range(4):  # Kind of file, start and end, and whether there are tiers.
            next(tokens)
        if next(tokens) != "<exists>":
            return events
        for _ in range(int(next(tokens))):
            kind, name, *_ = (next(tokens) for _ in range(4))
            names.append(name)
            is_read, points = not tiers or name in tiers, 0
            for _ in range(int(next(tokens))):
                times = [float(next(tokens)) for _ in range(2 if kind == "IntervalTier" else 1)]
                label = next(tokens)
                if is_read and len(times) == 1:
                    points += 1
                elif is_read and label.strip():
                    events.add(video, times[0], times[1], label, what=what, mark=Mark(tier=name))
            if points:
                events.notes.append(f"the tier {name!r} has points and no intervals, so it is not read; see --tiers")
    except (StopIteration, ValueError, RuntimeError):
        raise InputError(f"{what} is not a whole TextGrid; save it again in Praat as a text file") from None
    require_tiers(tiers, names, what=what)
    return events


def _praat_tokens(text: str) -> Iterator[str]:
    for token in PRAAT.finditer(text):
        if token[1] is not None:
            yield token[1].replace('""', '"')
        elif token[2] is not None:
            yield token[2]


def require_tiers(tiers: Sequence[str], names: Sequence[str], *, what: str) -> None:
    """Raise `InputError` if a file has none of the tiers that the user named."""
    if tiers and not set(tiers) & set(names):
        raise InputError(f"--tiers {' '.join(tiers)}: {what} has none of them; its tiers are: {', '.join(names)}")
