"""Writes the events of one video as each annotation tool does. It uses none of gblend's own writers."""

import csv
import html
import io
import json
from collections.abc import Callable, Sequence
from typing import Any
from xml.sax.saxutils import escape, quoteattr

VIDEO, FPS = "a.mp4", 25

Spans = Sequence[tuple[int, int, str]]
"""First frame, end frame and label of every event. A frame has a whole number of milliseconds."""


def _clock(frame: int, separator: str) -> str:
    seconds = frame // FPS
    return f"{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}{separator}{frame % FPS * 1000 // FPS:03}"


def srt(spans: Spans) -> str:
    return "".join(
        f"{at}\n{_clock(start, ',')} --> {_clock(end, ',')}\n{label}\n\n"
        for at, (start, end, label) in enumerate(spans, 1)
    )


def webvtt(spans: Spans) -> str:
    cues = (f"{_clock(start, '.')} --> {_clock(end, '.')}\n{html.escape(label)}\n" for start, end, label in spans)
    return "\n".join(["WEBVTT\n", *cues]).replace("{", "&#123;")


def audacity(spans: Spans) -> str:
    return "".join(f"{start / FPS:.6f}\t{end / FPS:.6f}\t{label}\n" for start, end, label in spans)


def textgrid(spans: Spans) -> str:
    whole = f"xmin = 0\nxmax = {spans[-1][1] / FPS}"
    lines = ['File type = "ooTextFile"', 'Object class = "TextGrid"', whole, "tiers? <exists>", "size = 1"]
    lines += ['class = "IntervalTier"', 'name = "events"', whole, f"intervals: size = {len(spans)}"]
    for at, (start, end, label) in enumerate(spans, 1):
        text = label.replace('"', '""')
        lines += [f"intervals [{at}]:", f"xmin = {start / FPS}", f"xmax = {end / FPS}", f'text = "{text}"']
    return "\n".join(lines)


def elan(spans: Spans) -> str:
    slots = "\n".join(
        f'<TIME_SLOT TIME_SLOT_ID="{side}{at}" TIME_VALUE="{frame * 1000 // FPS}"/>'
        for at, (start, end, _) in enumerate(spans)
        for side, frame in (("s", start), ("e", end))
    )
    annotations = "\n".join(
        f'<ANNOTATION><ALIGNABLE_ANNOTATION ANNOTATION_ID="a{at}" TIME_SLOT_REF1="s{at}" TIME_SLOT_REF2="e{at}">'
        f"<ANNOTATION_VALUE>{escape(label)}</ANNOTATION_VALUE></ALIGNABLE_ANNOTATION></ANNOTATION>"
        for at, (_, _, label) in enumerate(spans)
    )
    return (
        f'<ANNOTATION_DOCUMENT><HEADER><MEDIA_DESCRIPTOR MEDIA_URL="{VIDEO}" TIME_ORIGIN="0"/></HEADER>'
        f'<TIME_ORDER>{slots}</TIME_ORDER><TIER TIER_ID="events">{annotations}</TIER></ANNOTATION_DOCUMENT>'
    )


def cvat(spans: Spans) -> str:
    tracks = "\n".join(
        f'<track label={quoteattr(label)}><box frame="{start}" outside="0"/><box frame="{end}" outside="1"/></track>'
        for start, end, label in spans
    )
    task = f"<task><id>1</id><size>{spans[-1][1] + 1}</size><source>{VIDEO}</source></task>"
    return f"<annotations><meta>{task}</meta>{tracks}</annotations>"


def via(spans: Spans) -> str:
    segments = [{"vid": "1", "z": [start / FPS, end / FPS], "av": {"1": label}} for start, end, label in spans]
    project = {"file": {"1": {"fname": VIDEO}}, "view": {"1": {"fid_list": ["1"]}}, "attribute": {"1": {"options": {}}}}
    return json.dumps({**project, "metadata": dict(enumerate(segments))})


def label_studio(spans: Spans) -> str:
    regions = [{"ranges": [{"start": start + 1, "end": end}], "timelinelabels": [label]} for start, end, label in spans]
    annotation = {"result": [{"value": region} for region in regions]}
    return json.dumps([{"data": {"video": VIDEO, "fps": FPS}, "annotations": [annotation]}])


def activitynet(spans: Spans) -> str:
    annotations = [{"segment": [start / FPS, end / FPS], "label": label} for start, end, label in spans]
    return json.dumps({"database": {"a": {"subset": "training", "annotations": annotations}}})


def table_rows(spans: Spans) -> list[dict[str, Any]]:
    return [
        {"path": VIDEO, "split": "train", "start": start / FPS, "end": end / FPS, "label": label}
        for start, end, label in spans
    ]


def csv_table(spans: Spans) -> str:
    text, rows = io.StringIO(), table_rows(spans)
    csv.writer(text).writerows([rows[0].keys(), *(row.values() for row in rows)])
    return text.getvalue()


def json_lines(spans: Spans) -> str:
    return "\n".join(map(json.dumps, table_rows(spans)))


def json_array(spans: Spans) -> str:
    return json.dumps(table_rows(spans), indent=1)


Writer = Callable[[Spans], str]

TABLES: dict[Writer, str] = {csv_table: "a.csv", json_lines: "a.jsonl", json_array: "a.json"}
"""Writers of tables, which list clips or events, with the name of their file."""

WRITERS: dict[Writer, str] = {
    srt: "a.srt",
    webvtt: "a.vtt",
    audacity: "a.txt",
    textgrid: "a.TextGrid",
    elan: "a.eaf",
    cvat: "a.xml",
    via: "a.json",
    label_studio: "a.json",
    activitynet: "a.json",
    **TABLES,
}
