"""Other programs read the files of events: FFmpeg reads subtitles, and `gblend manifest events` all.

Labels are text of the user, whatever stands in them.
"""

import csv
import io
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import av
import pytest

from gblend.detection.event_files import FORMAT_OF, format_events
from gblend.pipelines.annotations.events.read_events import read_events
from gblend.pipelines.annotations.events.videos import SourceVideos
from gblend.schemas.task import Event


def event(start_s: float, end_s: float, label: str) -> Event:
    return Event(file="a, b.mp4", start_s=start_s, end_s=end_s, label=label, probability=0.75)


EVENTS = [event(0.0, 2.0, "dog"), event(2.0, 3725.05, "cat, dog"), event(2.5, 4.0, "dog")]
AWKWARD = ("<b>bold</b>", "a --> b", "{\\an8}up", "a\n\nb\tc", '=1+1, "x"', "a & b &lt; c", "1\n00:00:09,000 --> 0")


def shown(path: Path) -> list[tuple[float, float, str]]:
    """Return the subtitles of a file as FFmpeg understands them: start, end and text, in which it writes { as \\{{}."""
    subtitles = []
    with av.open(str(path)) as file:
        packets: Iterator[Any] = file.demux(subtitles=0)
        for packet in packets:
            for subtitle in packet.decode():
                start_s, lasts_s = (float(ticks * packet.time_base) for ticks in (packet.pts, packet.duration))
                subtitles.append((start_s, start_s + lasts_s, subtitle.ass.decode().split(",", 8)[8]))
    return subtitles


@pytest.mark.parametrize("ending", [".srt", ".vtt"])
def test_players_show_subtitles_at_their_time(tmp_path, ending):
    path = tmp_path / f"events{ending}"
    path.write_text(format_events(EVENTS, FORMAT_OF[ending]))
    assert shown(path) == [
        (0.0, 2.0, "dog"),
        (2.0, pytest.approx(3725.05), "cat, dog"),
        (2.5, 4.0, "dog"),
    ]


@pytest.mark.parametrize("label", AWKWARD)
@pytest.mark.parametrize("ending", [".srt", ".vtt"])
def test_players_show_every_label_as_text(tmp_path, ending, label):
    path = tmp_path / f"events{ending}"
    path.write_text(format_events([event(0.0, 1.0, label), event(1.0, 2.0, "next")], FORMAT_OF[ending]))
    first, second = (text.replace("\u2060", "").replace("\\{{}", "{") for _, _, text in shown(path))
    assert (first, second) == (" ".join(label.split()), "next")


def test_a_table_and_lines_of_json_keep_every_label():
    events = [event(0.0, 1.0, label) for label in AWKWARD]
    rows = list(csv.DictReader(io.StringIO(format_events(events, "csv"), newline="")))
    assert [row["class"].removeprefix("'") for row in rows] == list(AWKWARD)
    assert rows[0] == {"file": "a, b.mp4", "start": "0.0", "end": "1.0", "class": AWKWARD[0], "probability": "0.75"}
    lines = [json.loads(line) for line in format_events(events, "jsonl").splitlines()]
    assert [line["class"] for line in lines] == list(AWKWARD)


@pytest.mark.parametrize("label", ["=1+1", "+A1", "-2+3", "@SUM(A1)", "'=quoted", "a\r=1+1", "'tis", "-1"])
def test_a_spreadsheet_finds_no_formula_in_a_table_and_gblend_reads_the_original_text(tmp_path, label):
    path = tmp_path / "events.csv"
    path.write_text(format_events([Event(file="-0A1.mp4", start_s=0.0, end_s=1.0, label=label)], "csv"), newline="")
    with path.open(newline="") as table:
        cells = [cell for row in csv.reader(table) for cell in row]
    assert not [cell for cell in cells if cell.startswith(("=", "+", "-", "@")) and cell != "-1"]
    (read,) = read_events(str(path), videos=SourceVideos(["-0A1.mp4"])).events
    assert (read.file, read.label) == ("-0A1.mp4", " ".join(label.split()))


def test_audacity_gets_a_line_for_each_event():
    assert format_events(EVENTS[:1], "audacity") == "0.000000\t2.000000\tdog\n"
    assert format_events([event(1.0, 2.0, "a\tb\nc")], "audacity") == "1.000000\t2.000000\ta b c\n"


def test_label_studio_gets_predictions_in_its_frames():
    """Worked out by hand: it counts 24 frames a second from 1, so the first two seconds are frames 1 to 48."""
    (task,) = json.loads(format_events(EVENTS[:1], "label-studio"))
    assert task["data"] == {"video": "a, b.mp4", "fps": 24}
    (result,) = task["predictions"][0]["result"]
    assert result["value"] == {"ranges": [{"start": 1, "end": 48}], "timelinelabels": ["dog"]}
    # The tags of its template "Video Frame Classification". The validator of label-studio-sdk 2.1 refuses other names.
    assert (result["from_name"], result["to_name"]) == ("videoLabels", "video")


@pytest.mark.parametrize("format", ["csv", "jsonl", "srt", "vtt", "audacity"])
def test_what_is_written_can_be_read_as_annotations(tmp_path, format):
    ending = next(ending for ending, each in FORMAT_OF.items() if each == format)
    path = tmp_path / f"a, b{ending}"
    path.write_text(format_events(EVENTS, format))
    events = read_events(str(path), videos=SourceVideos(["a, b.mp4"])).events
    expected = [(each.start_s, each.end_s, each.label) for each in EVENTS]
    assert [(each.start_s, each.end_s, each.label) for each in events] == expected
