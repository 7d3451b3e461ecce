"""Write events as files that players, editors and annotation tools open.

    .csv     a table: file, start, end, class, probability. Times are in seconds
    .jsonl   the same, as a line of JSON for each event
    .srt     subtitles for players; .vtt for browsers, too
    .txt     labels of Audacity
    .json    predictions for Label Studio, with the tags of its template "Video Frame Classification"

Labels are text of the user, and stay text: no line break, tab or tag in them can become a part of the format.
"""

import html
import json
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from gblend.pipelines.annotations.csv_cells import format_csv
from gblend.pipelines.annotations.events.videos import LABEL_STUDIO_RATE
from gblend.schemas.task import Event

FORMAT_OF = {
    ".csv": "csv",
    ".jsonl": "jsonl",
    ".ndjson": "jsonl",
    ".srt": "srt",
    ".vtt": "vtt",
    ".txt": "audacity",
    ".json": "label-studio",
}
"""Format by the ending of a file name."""

OF_ONE_VIDEO = ("srt", "vtt", "audacity")
"""Formats that do not name the video."""

JOINER = "\u2060"
"""An invisible character of no width. SRT has no other way to write a tag or an arrow as text."""


def format_events(events: Sequence[Event], format: str, *, frame_rate: float = LABEL_STUDIO_RATE) -> str:
    """Return events as the text of a file. ``format`` is a value of `FORMAT_OF`.

    Label Studio counts ``frame_rate`` frames per second, whatever the videos have.
    """
    writers: dict[str, Callable[[Sequence[Event]], str]] = {
        "csv": _csv,
        "jsonl": lambda events: "".join(f"{json.dumps(event_row(event))}\n" for event in events),
        "srt": _srt,
        "vtt": _vtt,
        "audacity": _audacity,
        "label-studio": partial(_label_studio, frame_rate=frame_rate),
    }
    return writers[format](events)


def event_row(event: Event) -> dict[str, Any]:
    """Return an event with plain names and rounded numbers, for people and programs."""
    return {
        "class": event.label,
        "probability": None if event.probability is None else round(event.probability, 4),
        "file": event.file,
        "start": round(event.start_s, 3),
        "end": round(event.end_s, 3),
    }


def _csv(events: Sequence[Event]) -> str:
    header = ["file", "start", "end", "class", "probability"]
    return format_csv([header, *([row[name] for name in header] for row in map(event_row, events))])


def _cue_text(label: str) -> str:
    return _one_line(label).replace("{\\", f"{{{JOINER}\\")  # Players take {\an8} for a position.


def _srt(events: Sequence[Event]) -> str:
    cues = []
    for number, event in enumerate(events, start=1):
        label = _cue_text(event.label).replace("<", f"<{JOINER}").replace("-->", f"--{JOINER}>")
        cues.append(f"{number}\n{clock(event.start_s, ',')} --> {clock(event.end_s, ',')}\n{label}\n")
    return "\n".join(cues)


def _vtt(events: Sequence[Event]) -> str:
    text = "WEBVTT\n"
    for event in events:
        label = html.escape(_cue_text(event.label), quote=False)
        text += f"\n{clock(event.start_s, '.')} --> {clock(event.end_s, '.')}\n{label}\n"
    return text


def _audacity(events: Sequence[Event]) -> str:
    return "".join(f"{event.start_s:.6f}\t{event.end_s:.6f}\t{_one_line(event.label)}\n" for event in events)


def _label_studio(events: Sequence[Event], *, frame_rate: float) -> str:
    tasks: dict[str, dict[str, Any]] = {}
    for event in events:
        data = {"video": event.file, "fps": frame_rate}  # For projects with frameRate="$fps".
        predictions = [{"model_version": "gblend", "result": []}]
        task = tasks.setdefault(event.file, {"data": data, "predictions": predictions})
        # Label Studio counts frames from 1, and the last one belongs to the span. 70.6 * 25 is just below 1765.
        first, last = int(round(event.start_s * frame_rate, 6)) + 1, round(event.end_s * frame_rate)
        results = task["predictions"][0]["result"]
        results.append(
            {
                "id": f"event{len(results) + 1}",
                "from_name": "videoLabels",
                "to_name": "video",
                "type": "timelinelabels",
                "score": event.probability,
                "value": {"ranges": [{"start": first, "end": max(first, last)}], "timelinelabels": [event.label]},
            }
        )
    return json.dumps(list(tasks.values()), indent=1) + "\n"


def clock(time_s: float, separator: str) -> str:
    """Return a time as subtitles have it.

    >>> clock(3725.0504, ","), clock(59.9996, ".")
    ('01:02:05,050', '00:01:00.000')
    """
    seconds, milliseconds = divmod(round(time_s * 1000), 1000)
    return f"{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}{separator}{milliseconds:03}"


def _one_line(label: str) -> str:
    return " ".join(label.split())
