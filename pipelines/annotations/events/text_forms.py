r"""Read events from text files: subtitles, labels of Audacity, TextGrids of Praat, and XML of ELAN and CVAT.

    SRT, WebVTT    00:00:03,400 --> 00:00:06,100, and the label in the lines below, up to an empty one or other times
    Audacity       3.400000 \t 6.100000 \t label; a line that begins with a backslash has frequencies
    TextGrid       tiers of intervals that fill the whole video. Those without a text are no events.
    ELAN           annotations that begin and end at named moments (time slots, in milliseconds) or as their parent does
    CVAT           tracks, which tell in which frames an object is seen

Praat ignores every word of a TextGrid that is neither a number, nor in quotes, nor in <>. The long and the short form
are the same to it, and to this reader.

No tool writes a document type into its XML, and only such a declaration can define entities, which a small file may
blow up to gigabytes, or which name other files. So it is refused.
"""

import html
import re
from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from xml.etree.ElementTree import Element, TreeBuilder
from xml.parsers import expat

from gblend.errors import InputError
from gblend.pipelines.annotations.events.videos import EventList, SourceVideos
from gblend.pipelines.annotations.text_files import BadRow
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
    """Whether a text has a subtitle near its start."""
    return re.search(rf"(?m)^{CUE}$", text[:4096]) is not None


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
            for _ in range(int(next(tokens))):
                times = [float(next(tokens)) for _ in range(2 if kind == "IntervalTier" else 1)]
                label = next(tokens)
                if label.strip() and (not tiers or name in tiers):
                    events.add(video, times[0], times[-1], label, what=what)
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


def parse_xml(text: str, *, what: str) -> Element:
    """Return the root element. A file with a document type is an `InputError`, as is one that is no XML.

    >>> parse_xml("<!DOCTYPE a [<!ENTITY b 'c'>]><a>&b;</a>", what="x.xml")
    Traceback (most recent call last):
        ...
    gblend.errors.InputError: x.xml declares a document type, which no annotation tool writes; export it again
    """
    builder, parser = TreeBuilder(), expat.ParserCreate()

    def refuse(*_: object) -> None:
        raise InputError(f"{what} declares a document type, which no annotation tool writes; export it again")

    parser.buffer_text = True
    parser.StartElementHandler, parser.EndElementHandler = builder.start, builder.end
    parser.CharacterDataHandler, parser.StartDoctypeDeclHandler = builder.data, refuse
    try:
        parser.Parse(text, True)
    except expat.ExpatError as error:
        raise InputError(f"{what} is not a whole XML file ({error}); export it again") from None
    return builder.close()


def read_elan(root: Element, *, video: str, what: str, videos: SourceVideos, tiers: Sequence[str] = ()) -> EventList:
    """Read an annotation document of ELAN. ``video`` is the name to look for if none that it links exists."""
    media = sorted(
        root.findall("HEADER/MEDIA_DESCRIPTOR"), key=lambda each: not each.get("MIME_TYPE", "").startswith("video")
    )
    names = {each.get("MEDIA_URL", ""): float(each.get("TIME_ORIGIN") or 0) / 1000 for each in media} | {video: 0.0}
    video = next((name for name in names if videos.find(name)), next(iter(names)))
    origin_s = names[video]  # Where in this video the time of the document begins.
    slots_s = _time_slots(root, what=what)
    events = EventList(videos={video: ""})
    spans, parents = {}, {}
    for each in root.iterfind("TIER/ANNOTATION/*"):
        name = each.get("ANNOTATION_ID", "")
        if each.tag == "ALIGNABLE_ANNOTATION":
            spans[name] = tuple(slots_s.get(each.get(f"TIME_SLOT_REF{end}", "")) for end in (1, 2))
        else:
            parents[name] = each.get("ANNOTATION_REF", "")
    names = [tier.get("TIER_ID", "") for tier in root.iterfind("TIER")]
    require_tiers(tiers, names, what=what)
    for tier, tier_name in zip(root.iterfind("TIER"), names, strict=True):
        if tiers and tier_name not in tiers:
            continue
        for each in tier.iterfind("ANNOTATION/*"):
            name, seen = each.get("ANNOTATION_ID", ""), set()
            while name in parents and name not in seen:
                seen.add(name)
                name = parents[name]
            start_s, end_s = spans.get(name, (None, None))
            if start_s is None or end_s is None:
                raise InputError(
                    f"{what}: the annotation {each.get('ANNOTATION_ID')} has no time; save it again in ELAN"
                )
            label = (each.findtext("ANNOTATION_VALUE") or "").strip() or tier_name
            events.add(video, start_s + origin_s, end_s + origin_s, label, what=what)
    return events


def _time_slots(root: Element, *, what: str) -> dict[str, float]:
    """Return the seconds of every time slot. Those without a time lie evenly between their neighbours, as in ELAN."""
    slots = [(slot.get("TIME_SLOT_ID", ""), slot.get("TIME_VALUE")) for slot in root.iterfind("TIME_ORDER/TIME_SLOT")]
    for name, value in slots:
        if value and not re.fullmatch(r"\d+", value):
            raise InputError(
                f"{what}: the time slot {name} has the time {value!r}, not whole ms; save it again in ELAN"
            )
    known = [at for at, (_, value) in enumerate(slots) if value is not None]
    seconds = {}
    for at, (name, _) in enumerate(slots):
        before, after = bisect_right(known, at) - 1, bisect_left(known, at)
        if before >= 0 and after < len(known):
            first, last = (float(slots[known[each]][1] or 0) / 1000 for each in (before, after))
            seconds[name] = first + (last - first) * (at - known[before]) / max(1, known[after] - known[before])
    return seconds


def read_cvat(root: Element, *, video: str, what: str, videos: SourceVideos) -> EventList:
    """Read tracks of CVAT for video: an event lasts as long as an object is seen."""
    jobs = root.findall("meta/job")
    tasks = {task.findtext("id", ""): task for task in (*root.iterfind("meta//task"), *jobs)}
    if root.find("image") is not None or not (tasks or root.find("track") is not None):
        raise InputError(f"{what} has no tracks; export the task in the form 'CVAT for video 1.1'")
    names, steps, offsets = {}, {}, {}
    offset, subset = 0, None  # A project numbers the frames of each subset through all of its videos.
    for name, task in tasks.items():
        names[name] = task.findtext("source") or root.findtext("meta/source") or task.findtext("name") or video
        step = re.search(r"step=(\d+)", task.findtext("frame_filter") or "")
        steps[name] = int(step[1]) if step else 1
        if task.findtext("subset") != subset:
            offset, subset = 0, task.findtext("subset")
        offsets[name] = offset
        offset += int(task.findtext("start_frame") or 0) + steps[name] * int(task.findtext("size") or 0)
    if jobs and video in names.values() and not videos.find(video):
        reason = (
            f"a job of CVAT does not name its video, and none is called {video!r}; name this file after its video, or "
            "export the task"
        )
        return EventList(bad=[BadRow(source=what, line=0, reason=reason)])
    events = EventList(videos=dict.fromkeys(names.values() or [video], ""))
    only = next(iter(tasks), "")
    for track in root.iterfind("track"):
        task = track.get("task_id", only)
        name, step, label = names.get(task, video), steps.get(task, 1), track.get("label", "")
        offset = offsets.get(task, 0)
        shapes = sorted((int(shape.get("frame", "0")) - offset, _is_outside(shape)) for shape in track)
        first = None
        for at, (frame, outside) in enumerate(shapes):
            first = frame if first is None and not outside else first
            is_last = at + 1 == len(shapes)
            if first is not None and (outside or is_last):
                end, rate = frame if outside else frame + step, videos.frame_rate(name)
                events.add(name, first / rate, end / rate, label, what=what)
                first = None
    return events


def _is_outside(shape: Element) -> bool:
    """Whether an object has left the image. Of a skeleton, each point says so."""
    points = [shape] if shape.get("outside") else [each for each in shape if each.get("outside")]
    return bool(points) and all(each.get("outside") == "1" for each in points)
