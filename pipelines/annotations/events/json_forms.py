"""Read events from JSON: Label Studio, VIA (VGG Image Annotator) and ActivityNet.

Label Studio writes regions of audio in seconds, and those of a video's timeline as frames, the first of which is 1. Its
short forms, JSON-MIN and CSV, have the same regions in a column per tag.
"""

import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from gblend.errors import InputError
from gblend.pipelines.annotations.events.videos import LABEL_STUDIO_RATE, EventList, SourceVideos, path_of
from gblend.pipelines.annotations.files import AUDIO_EXTENSIONS, is_media
from gblend.pipelines.annotations.splits import canonical_split
from gblend.pipelines.annotations.text_files import BadRow, counted

Entry = Mapping[str, Any]

COUNTED = (
    f"frames are counted at {LABEL_STUDIO_RATE:g} a second, as Label Studio does whatever the video has; if your "
    "<Video> tag has a frameRate, add --frame-rate to gblend manifest events"
)
"""Note on timelines. The export does not have the tag."""


def read_json(content: Any, *, what: str, videos: SourceVideos) -> EventList | None:
    """Read an export, given as the values in it. None if no tool writes it: it may be a table."""
    if isinstance(content, dict):
        if isinstance(content.get("database"), dict):
            return _read_activitynet(content["database"], what=what, videos=videos)
        if isinstance(content.get("metadata"), dict) and isinstance(content.get("file"), dict):
            return _read_via(content, what=what)
        if "_via_img_metadata" in content:
            raise InputError(f"{what} is of VIA for images; mark events in VIA 3 for video and audio")
        content = [content]
    if not isinstance(content, list) or not content or not all(isinstance(each, dict) for each in content):
        return None
    if any({"annotations", "completions", "result"} & each.keys() for each in content):
        return _read_label_studio(content, what=what, videos=videos)
    if all("annotation_id" in each for each in content):
        return read_short_form(content, what=what, videos=videos)
    return None


def _read_label_studio(tasks: Sequence[Entry], *, what: str, videos: SourceVideos) -> EventList:
    events, unseen, repeated = EventList(), 0, 0
    for number, task in enumerate(tasks, start=1):
        annotations = [task] if "result" in task else task.get("annotations") or task.get("completions") or []
        done = [each for each in annotations if isinstance(each, dict) and not each.get("was_cancelled")]
        done.sort(key=lambda each: not each.get("ground_truth"))
        if not done:
            unseen += 1
            continue
        repeated += len(done) - 1
        data = task.get("data") or task.get("task", {}).get("data", {})
        results = [result for result in done[0].get("result", []) if isinstance(result, dict)]
        regions = [result.get("value", {}) for result in results]
        _add_regions(events, data, regions, what=what, task=number, videos=videos)
    events.notes.extend(counted(unseen, f"tasks of {what} are not annotated yet; their videos are left out"))
    events.notes.extend(
        counted(repeated, "further annotations of tasks with several are not read; ground truth is first")
    )
    return events


def read_short_form(rows: Sequence[Entry], *, what: str, videos: SourceVideos) -> EventList:
    """Read JSON-MIN or CSV of Label Studio. In CSV, the regions of a cell are JSON."""
    events = EventList()
    for number, row in enumerate(rows, start=1):
        regions, cut_off = [], False
        for value in row.values():
            if isinstance(value, str) and value.startswith("[{"):
                try:
                    value = json.loads(value)
                except ValueError:
                    cut_off = True
            if isinstance(value, list):
                regions += [each for each in value if isinstance(each, dict)]
        video = _add_regions(events, row, regions, what=what, task=number, videos=videos)
        if cut_off:
            events.leave_out(video, f"row {number} has a list that is cut off", what=what)
    return events


def _add_regions(
    events: EventList, data: Entry, regions: Sequence[Entry], *, what: str, task: int, videos: SourceVideos
) -> str:
    """Add the events of a task, and return the name of its video."""
    names = [value for value in data.values() if isinstance(value, str) and is_media(path_of(value))]
    names.sort(key=lambda name: name.lower().endswith(AUDIO_EXTENSIONS))
    video = next((name for name in names if videos.find(name)), names[0] if names else "")
    if not video:
        events.bad.append(BadRow(source=what, line=0, reason=f"task {task} names no video or audio file"))
        return ""
    events.videos.setdefault(video, "")
    if videos.frames_per_s is None and COUNTED not in events.notes and any("ranges" in region for region in regions):
        events.notes.append(COUNTED)
    by_span: dict[tuple[float, float], list[str]] = {}  # The transcript about a region may stand in several entries.
    for region in regions:
        labels = [
            label
            for kind, value in region.items()
            if isinstance(value, list) and kind not in ("ranges", "sequence", "text")
            for label in value
            if isinstance(label, str)
        ]
        for span in _spans_s(region, video, videos):
            by_span.setdefault(span, []).extend(labels)
    for (start_s, end_s), labels in by_span.items():
        for label in labels or [""]:
            events.add(video, start_s, end_s, label, what=what)
    return video


def _spans_s(region: Entry, video: str, videos: SourceVideos) -> Iterator[tuple[float, float]]:
    """Yield the spans of a region: of audio, of the timeline, or in which a shape is seen."""
    if isinstance(region.get("ranges"), list):
        rate = videos.frame_rate(video, default=LABEL_STUDIO_RATE)
        for span in region["ranges"]:
            yield (span["start"] - 1) / rate, span["end"] / rate
    elif isinstance(region.get("sequence"), list):
        first = None
        for key in region["sequence"]:
            if key.get("enabled", True) and first is None:
                first = key["time"]
            elif not key.get("enabled", True) and first is not None:
                yield first, key["time"]
                first = None
        if first is not None:
            yield first, region.get("duration") or region["sequence"][-1]["time"]
    elif all(isinstance(region.get(end), int | float) for end in ("start", "end")):
        yield region["start"], region["end"]


def _read_via(project: Entry, *, what: str) -> EventList:
    files = {name: file.get("src") or file.get("fname", "") for name, file in project["file"].items()}
    views = {name: view.get("fid_list", []) for name, view in project.get("view", {}).items()}
    attributes = project.get("attribute", {})
    events = EventList(videos=dict.fromkeys((files[name] for each in views.values() for name in each), ""))
    for segment in project["metadata"].values():
        times = segment.get("z", [])
        if len(times) != 2:
            continue  # A box in an image, or a moment.
        video = next((files[str(name)] for name in views.get(str(segment.get("vid")), [])), "")
        labels = []
        for attribute, value in segment.get("av", {}).items():
            options = attributes.get(attribute, {}).get("options", {})
            answers = str(value).split(",") if options else [str(value)]
            labels += [options.get(answer, answer) for answer in answers if answer]
        for label in labels or [""]:
            events.add(video, times[0], times[1], label, what=what)
    return events


def _read_activitynet(database: Mapping[str, Entry], *, what: str, videos: SourceVideos) -> EventList:
    events, hidden = EventList(), 0
    for name, video in database.items():
        name = f"v_{name}" if videos.find(f"v_{name}") else name  # As the usual downloaders call the files.
        if not video.get("annotations"):
            hidden += 1  # Those of the test set are secret, so nobody knows what happens there.
            continue
        events.videos[name] = canonical_split(video.get("subset", ""))
        for each in video["annotations"]:
            start_s, end_s = each["segment"]
            events.add(name, start_s, end_s, each["label"], what=what)
    events.notes.extend(counted(hidden, f"videos of {what} have no annotations and are left out"))
    return events
