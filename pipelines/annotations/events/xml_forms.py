"""Read events from the XML of ELAN and CVAT.

    ELAN    annotations that begin and end at named moments (time slots, in milliseconds) or as their parent does
    CVAT    tracks, which tell in which frames an object is seen

No tool writes a document type into its XML, and only such a declaration can define entities, which a small file may
blow up to gigabytes, or which name other files. So it is refused.
"""

import re
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Mapping, Sequence
from xml.etree.ElementTree import Element, TreeBuilder
from xml.parsers import expat

from gblend.errors import InputError
from gblend.pipelines.annotations.events.text_forms import require_tiers
from gblend.pipelines.annotations.events.videos import EventList, Mark, SourceVideos
from gblend.pipelines.annotations.text_files import BadRow, counted

ONLY_TRACKS = (
    "gblend reads no tags and no shapes of single frames: mark each event as a track, and export 'CVAT for video 1.1'"
)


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
    events = EventList(videos={video: ""})
    if video != (first := next(iter(names))):
        events.notes.append(f"{what} is about {first}, which does not exist; {videos.find(video)} gets its events")
    require_tiers(tiers, [tier.get("TIER_ID", "") for tier in root.iterfind("TIER")], what=what)
    spans_s = _annotation_spans_s(root, what=what)
    for tier in root.iterfind("TIER"):
        tier_name = tier.get("TIER_ID", "")
        if tiers and tier_name not in tiers:
            continue
        for each in tier.iterfind("ANNOTATION/*"):
            name = each.get("ANNOTATION_ID", "")
            if name not in spans_s:
                raise InputError(f"{what}: the annotation {name} has no time; save it again in ELAN")
            start_s, end_s = spans_s[name]
            label = (each.findtext("ANNOTATION_VALUE") or "").strip() or tier_name
            events.add(video, start_s + origin_s, end_s + origin_s, label, what=what, mark=Mark(tier=tier_name))
    return events


def _annotation_spans_s(root: Element, *, what: str) -> dict[str, tuple[float, float]]:
    """Return start and end of every annotation that has them. Parts without times share their parent evenly."""
    parents = {tier.get("TIER_ID", ""): tier.get("PARENT_REF", "") for tier in root.findall("TIER")}
    tiers = sorted(root.findall("TIER"), key=lambda tier: _count_steps(tier.get("TIER_ID", ""), parents))
    slots_s = _time_slots(root, tiers, what=what)
    spans_s: dict[str, tuple[float, float]] = {}
    for tier in tiers:
        for each in tier.iterfind("ANNOTATION/ALIGNABLE_ANNOTATION"):
            first, last = _slots_of(each)
            if first in slots_s and last in slots_s:
                spans_s[each.get("ANNOTATION_ID", "")] = slots_s[first], slots_s[last]
        parts: dict[str, dict[str, str]] = defaultdict(dict)  # Parent -> part -> the part before it.
        for each in tier.iterfind("ANNOTATION/REF_ANNOTATION"):
            parts[each.get("ANNOTATION_REF", "")][each.get("ANNOTATION_ID", "")] = each.get("PREVIOUS_ANNOTATION", "")
        for parent in parts.keys() & spans_s.keys():
            start_s, end_s = spans_s[parent]
            places = {name: _count_steps(name, parts[parent]) for name in parts[parent]}
            step_s = (end_s - start_s) / max(1, *places.values())
            spans_s |= {name: (start_s + (at - 1) * step_s, start_s + at * step_s) for name, at in places.items()}
    return spans_s


def _count_steps(name: str, before: Mapping[str, str]) -> int:
    """Return the length of the chain that leads from a name to one without a predecessor. A circle ends it, too."""
    seen = set[str]()
    while name in before and name not in seen:
        seen.add(name)
        name = before[name]
    return len(seen)


def _slots_of(annotation: Element) -> tuple[str, str]:
    return annotation.get("TIME_SLOT_REF1", ""), annotation.get("TIME_SLOT_REF2", "")


def _time_slots(root: Element, tiers: Sequence[Element], *, what: str) -> dict[str, float]:
    """Return the seconds of every time slot.

    Those without a time lie evenly between the ends of their chain of annotations in a tier. The neighbours in the
    list of slots may belong to other tiers, so they count only for a slot outside of any chain.
    """
    slots = [(slot.get("TIME_SLOT_ID", ""), slot.get("TIME_VALUE")) for slot in root.iterfind("TIME_ORDER/TIME_SLOT")]
    for name, value in slots:
        if value and not re.fullmatch(r"\d+", value):
            raise InputError(
                f"{what}: the time slot {name} has the time {value!r}, not whole ms; save it again in ELAN"
            )
    seconds = {name: float(value) / 1000 for name, value in slots if value}
    for tier in tiers:
        following = dict(map(_slots_of, tier.iterfind("ANNOTATION/ALIGNABLE_ANNOTATION")))
        for start in [slot for slot in following if slot in seconds]:
            chain = [following.pop(start)]
            while chain[-1] not in seconds and chain[-1] in following:
                chain.append(following.pop(chain[-1]))
            if chain[-1] in seconds:
                step_s = (seconds[chain[-1]] - seconds[start]) / len(chain)
                seconds |= {slot: seconds[start] + at * step_s for at, slot in enumerate(chain[:-1], start=1)}
    known = [at for at, (_, value) in enumerate(slots) if value]
    for at, (name, _) in enumerate(slots):
        before, after = bisect_right(known, at) - 1, bisect_left(known, at)
        if name not in seconds and before >= 0 and after < len(known):
            first, last = (float(slots[known[each]][1] or 0) / 1000 for each in (before, after))
            seconds[name] = first + (last - first) * (at - known[before]) / max(1, known[after] - known[before])
    return seconds


def read_cvat(root: Element, *, video: str, what: str, videos: SourceVideos) -> EventList:
    """Read tracks of CVAT for video: an event lasts as long as an object is seen."""
    jobs = root.findall("meta/job")
    tasks = {task.findtext("id", ""): task for task in (*root.iterfind("meta//task"), *jobs)}
    if root.find("image") is not None or not (tasks or root.find("track") is not None):
        raise InputError(f"{what} has no tracks; {ONLY_TRACKS}")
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
    marked = {names.get(track.get("task_id", only), video) for track in root.iterfind("track")}
    if not marked:
        events.notes.append(f"an export of CVAT has no tracks; {ONLY_TRACKS}")
    if len(tasks) > 1:  # A project has all of its tasks, also those that wait for their annotator.
        unseen = events.videos.keys() - marked
        events.notes.extend(counted(len(unseen), f"tasks of {what} have no tracks; their videos are left out"))
        for name in unseen:
            del events.videos[name]
    if root.find("tag") is not None:
        events.notes.append(f"{what} has tags; {ONLY_TRACKS}")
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
