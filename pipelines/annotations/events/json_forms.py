"""Read events from JSON: Label Studio, VIA (VGG Image Annotator) and ActivityNet.

Label Studio writes regions of audio in seconds, and those of a video's timeline as frames, the first of which is 1. Its
short forms, JSON-MIN and CSV, have the same regions in a column per tag.
"""

import json
import math
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any

from gblend.errors import InputError
from gblend.pipelines.annotations.events.video_names import is_other_format, path_of
from gblend.pipelines.annotations.events.videos import LABEL_STUDIO_RATE, EventList, Mark, SourceVideos
from gblend.pipelines.annotations.json_text import parse_json
from gblend.pipelines.annotations.media_extensions import AUDIO_EXTENSIONS, is_media
from gblend.pipelines.annotations.splits import canonical_split
from gblend.pipelines.annotations.text_files import BadRow, counted, plain_name
from gblend.pipelines.annotations.times import time_meaning, to_seconds
from gblend.storage.urls import without_signatures

Entry = Mapping[str, Any]

COUNTED = (
    f"frames are counted at {LABEL_STUDIO_RATE:g} a second, as Label Studio does whatever the video has; if your "
    "<Video> tag has a frameRate, add --frame-rate to gblend manifest events"
)
"""Note on timelines. The export does not have the tag."""

COUNTED_BY_TASK = (
    "frames are counted at the frame rate in the data of each task; if your <Video> tag has another frameRate, add "
    "--frame-rate to gblend manifest events"
)

OTHER_FORMAT = "the videos of some tasks do not exist; their events go to the file of the task with the same stem"

MEDIA_KEYS = ("video", "videourl", "audio", "audiourl")
"""Plain names of the annotated file in the data of a task, as the templates of Label Studio have them."""

RATE_KEY = r"(video)?(fps|framerate|framespersecond)"
"""Matches plain names of the frame rate in the data of a task."""


def read_json(content: Any, *, what: str, videos: SourceVideos) -> EventList | None:
    """Read an export, given as the values in it. None if no tool writes it: it may be a table."""
    if isinstance(content, dict):
        if isinstance(content.get("database"), dict):
            return _read_activitynet(content["database"], what=what)
        if isinstance(content.get("metadata"), dict) and isinstance(content.get("file"), dict):
            return _read_via(content, what=what)
        content = [content]
    if not isinstance(content, list) or not content or not all(isinstance(each, dict) for each in content):
        return None
    if any({"annotations", "completions", "result"} & each.keys() or _is_task(each) for each in content):
        if any(isinstance(each.get("images"), list) for each in content):
            raise InputError(f"{what} is COCO, which describes images; export JSON or 'CVAT for video 1.1'")
        return _read_label_studio(content, what=what, videos=videos)
    if is_short_form({key for each in content for key in each}):
        return read_short_form(content, what=what, videos=videos)
    return None


def _is_task(entry: Entry) -> bool:
    return isinstance(entry.get("data"), dict) and ("predictions" in entry or entry.keys() <= {"id", "data", "meta"})


def is_short_form(columns: Collection[str]) -> bool:
    """Whether the columns are those of JSON-MIN or CSV of Label Studio, and not of a table with a row per event."""
    has_start = any(time_meaning(plain_name(name))[0] == "start" for name in columns)
    return "annotation_id" in columns and ("lead_time" in columns or not has_start)


def _read_label_studio(tasks: Sequence[Entry], *, what: str, videos: SourceVideos) -> EventList:
    events, unseen, repeated = EventList(), 0, 0
    for number, task in enumerate(_with_tasks(tasks), start=1):
        annotations = task.get("annotations") or task.get("completions") or []
        done = [each for each in annotations if isinstance(each, dict) and not _is_true(each.get("was_cancelled"))]
        if not done:
            unseen += 1
            continue
        repeated += len(done) - 1
        chosen = next((each for each in done if _is_true(each.get("ground_truth"))), None)
        chosen = next(filter(_has_events, done), done[0]) if chosen is None else chosen
        regions = _regions(chosen)
        video = _add_regions(events, task.get("data") or {}, regions, what=what, task=number, videos=videos)
        if chosen.get("is_cut_off"):
            events.leave_out(video, f"task {number} has a list that is cut off", what=what)
    events.notes.extend(counted(unseen, f"tasks of {what} are not annotated yet; their videos are left out"))
    used = "ground truth is used, or else the first with events"
    events.notes.extend(counted(repeated, f"further annotations of tasks with several are not read; {used}"))
    return events


def _regions(annotation: Entry) -> list[Entry]:
    return [result.get("value", {}) for result in annotation.get("result") or [] if isinstance(result, dict)]


def _has_events(annotation: Entry) -> bool:
    has_span = any(any(_spans_s(region, LABEL_STUDIO_RATE)) for region in _regions(annotation))
    return has_span or bool(annotation.get("is_cut_off"))


def _with_tasks(entries: Sequence[Entry]) -> list[Entry]:
    """Return tasks with their annotations. Cloud storages of Label Studio have annotations that hold their task."""
    tasks: dict[object, Entry] = {}
    for number, entry in enumerate(entries):
        if "result" not in entry:
            tasks[number] = entry
            continue
        task = entry["task"] if isinstance(entry.get("task"), dict) else {}
        data = entry.get("data") or task.get("data", {})
        key = (task.get("id", number), json.dumps(data))
        tasks.setdefault(key, {"data": data, "annotations": []})["annotations"].append(entry)
    return list(tasks.values())


def _is_true(value: Any) -> bool:
    """Read a flag of JSON or CSV."""
    return str(value).lower() in ("true", "1")


def read_short_form(rows: Sequence[Entry], *, what: str, videos: SourceVideos) -> EventList:
    """Read JSON-MIN or CSV of Label Studio as the full JSON: they have a row per annotation, or per task without one.

    In CSV, the regions of a cell are JSON.
    """
    tasks: dict[object, dict[str, Any]] = {}
    for row in rows:
        regions, is_cut_off = [], False
        for value in row.values():
            if isinstance(value, str) and re.match(r"\[\s*\{", value):
                try:
                    value = parse_json(value)
                except ValueError:
                    is_cut_off = True
            if isinstance(value, list):
                regions += [each for each in value if isinstance(each, dict)]
        task = tasks.setdefault((str(row.get("id")), *_media_names(row)), {"data": row, "annotations": []})
        if regions or is_cut_off or row.get("annotation_id") not in (None, ""):
            flags = {name: row.get(name) for name in ("was_cancelled", "ground_truth")}
            task["annotations"].append(
                {**flags, "result": [{"value": each} for each in regions], "is_cut_off": is_cut_off}
            )
    return _read_label_studio(list(tasks.values()), what=what, videos=videos)


def _media_names(data: Entry) -> list[str]:
    """Return the media files of a task: videos first, and of these the one whose key says so."""
    names = {
        key: without_signatures(value)
        for key, value in data.items()
        if isinstance(value, str) and is_media(path_of(value))
    }

    def rank(key: str) -> tuple[bool, bool]:
        return path_of(names[key]).lower().endswith(AUDIO_EXTENSIONS), plain_name(key) not in MEDIA_KEYS

    return [names[key] for key in sorted(names, key=rank)]


def _frame_rate(data: Entry, videos: SourceVideos) -> tuple[float, str]:
    """Return the frames per second of a task's timeline, and a note. A tag can take them from the task: ``$fps``."""
    stated = (_number(value) for key, value in data.items() if re.fullmatch(RATE_KEY, plain_name(key)))
    rate = next((each for each in stated if 0 < each < math.inf), None)
    if videos.frames_per_s:
        differs = rate not in (None, videos.frames_per_s)
        return videos.frames_per_s, "--frame-rate replaces the frame rate that tasks have" if differs else ""
    return (LABEL_STUDIO_RATE, COUNTED) if rate is None else (rate, COUNTED_BY_TASK)


def _number(value: Any) -> float:
    """Return a number or a time, also if it is in quotes; NaN if it is none."""
    if isinstance(value, int | float):
        return float(value)
    number = to_seconds(value.strip()) if isinstance(value, str) else None
    return math.nan if number is None else number


def _add_regions(
    events: EventList, data: Entry, regions: Sequence[Entry], *, what: str, task: int, videos: SourceVideos
) -> str:
    """Add the events of a task, and return the name of its video."""
    names = _media_names(data)
    if not names:
        events.bad.append(BadRow(source=what, line=0, reason=f"task {task} names no video or audio file"))
        return ""
    formats = [names[0], *(name for name in names if is_other_format(name, names[0]))]
    video = next(filter(videos.find, formats), names[0])
    if video != names[0] and OTHER_FORMAT not in events.notes:
        events.notes.append(OTHER_FORMAT)
    events.videos.setdefault(video, "")
    rate, note = _frame_rate(data, videos)
    if note and note not in events.notes and any("ranges" in region for region in regions):
        events.notes.append(note)
    by_span: dict[tuple[float, float], list[str]] = {}  # The transcript about a region may stand in several entries.
    for region in regions:
        labels = [
            label
            for kind, value in region.items()
            if isinstance(value, list) and kind not in ("ranges", "sequence", "text")
            for label in value
            if isinstance(label, str)
        ]
        for span in _spans_s(region, rate):
            by_span.setdefault(span, []).extend(labels)
    for (start_s, end_s), labels in by_span.items():
        for label in labels or [""]:
            events.add(video, start_s, end_s, label, what=what, mark=Mark(part=str(task)))
    return video


def _spans_s(region: Entry, rate: float) -> Iterator[tuple[float, float]]:
    """Yield the spans of a region: of audio, of the timeline, or in which a shape is seen."""
    if isinstance(region.get("ranges"), list):
        for span in region["ranges"]:
            yield (_number(span["start"]) - 1) / rate, _number(span["end"]) / rate
    elif isinstance(region.get("sequence"), list):
        first = None
        for key in region["sequence"]:
            if key.get("enabled", True) and first is None:
                first = _number(key["time"])
            elif not key.get("enabled", True) and first is not None:
                yield first, _number(key["time"])
                first = None
        if first is not None:
            yield first, _number(region.get("duration") or region["sequence"][-1]["time"])
    elif not any(math.isnan(_number(region.get(end))) for end in ("start", "end")):  # Regions of text have paths.
        yield _number(region["start"]), _number(region["end"])


def _read_via(project: Entry, *, what: str) -> EventList:
    files = {name: file.get("src") or file.get("fname", "") for name, file in project["file"].items()}
    views = {name: view.get("fid_list", []) for name, view in project.get("view", {}).items()}
    attributes = project.get("attribute", {})
    events, others = EventList(), 0
    for segment in project["metadata"].values():
        of_view = [files[str(name)] for name in views.get(str(segment.get("vid")), [])]
        events.videos.update(dict.fromkeys(of_view[:1], ""))
        times = [_number(each) for each in segment.get("z", [])]
        if len(times) != 2:
            others += bool(times)
            continue
        video = next(iter(of_view), "")
        labels = []
        for attribute, value in segment.get("av", {}).items():
            options = attributes.get(attribute, {}).get("options", {})
            answers = str(value).split(",") if options else [str(value)]
            labels += [options.get(answer, answer) for answer in answers if answer]
        for label in labels or [""]:
            events.add(video, times[0], times[1], label, what=what)
    for name in events.videos:
        if not isinstance(name, str):
            raise InputError(f"{what} has the file name {json.dumps(name)}, which is no text; export it again")
    # A project lists its videos from the start, so one without any mark may still wait for its annotator.
    unseen = {files[str(name)] for each in views.values() for name in each[:1]} - events.videos.keys()
    events.notes.extend(counted(len(unseen), f"videos of {what} have no annotations and are left out"))
    events.notes.extend(counted(others, f"marks of {what} are moments or shapes in a frame, and no events"))
    return events


def _read_activitynet(database: Mapping[str, Entry], *, what: str) -> EventList:
    events, hidden = EventList(), 0
    for name, video in database.items():
        if not video.get("annotations"):
            hidden += 1  # Those of the test set are secret, so nobody knows what happens there.
            continue
        events.videos[name] = canonical_split(video.get("subset", ""))
        for each in video["annotations"]:
            times_s = [_number(time) for time in each["segment"]]
            if len(times_s) != 2 or any(map(math.isnan, times_s)):
                reason = (
                    f"the segment {json.dumps(each['segment'])[:60]} of {name} is not a start and an end in seconds"
                )
                events.leave_out(name, reason, what=what)
            else:
                events.add(
                    name, times_s[0], times_s[1], str(each["label"] if each["label"] is not None else ""), what=what
                )
    events.notes.extend(counted(hidden, f"videos of {what} have no annotations and are left out"))
    return events
