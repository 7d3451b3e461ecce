"""Annotations that are written are read back, and any other text gives a result or an `InputError`."""

import json
import math
from contextlib import suppress
from datetime import timedelta

import pandas as pd
import pytest
from hypothesis import example, given, strategies as st

from benchmarks.shared.annotation_files import FPS, TABLES, VIDEO, WRITERS, json_lines, srt, via
from gblend.detection.event_files import FORMAT_OF, format_events
from gblend.errors import InputError
from gblend.pipelines.annotations.events.read_events import read_events
from gblend.pipelines.annotations.events.videos import SourceVideos
from gblend.pipelines.annotations.table_files import json_rows
from gblend.pipelines.annotations.times import find_times, to_seconds
from gblend.pipelines.annotations.user_table import from_csv
from gblend.schemas.task import Event
from tests.support.strategies import edited

EXAMPLE = [(10, 60, "dog"), (100, 1600, "door bell")]

WORDS = st.text(st.characters(categories=["L", "N"]), max_size=6).map("x{}".format)
"""Labels for formats that give signs a meaning, such as | in a table."""

PIECES = st.characters(categories=["L", "N", "P", "S", "Zs"]) | st.sampled_from(
    [*'<>&"!', "-->", "<i>", "{\\a}", "&lt;"]
)
LABELS = (
    st.lists(PIECES, max_size=6)
    .map(lambda pieces: " ".join("".join(pieces).split()))
    .filter(lambda text: text.strip("?"))
)


@st.composite
def spans(draw, labels):
    frames = sorted(draw(st.sets(st.integers(0, 3 * 3600 * FPS), min_size=2, max_size=8)))
    return [(start, end, draw(labels)) for start, end in zip(frames[::2], frames[1::2], strict=False)]


@pytest.fixture(scope="module")
def save(tmp_path_factory):
    folder = tmp_path_factory.mktemp("annotations")

    def write(name, text):
        (folder / name).unlink(missing_ok=True)  # ext4 waits for the disk when a file is overwritten.
        (folder / name).write_bytes(text.encode())
        return str(folder / name)

    return write


def events_in(path):
    return read_events(path, videos=SourceVideos([VIDEO], frames_per_s=FPS)).events


def spans_in(path):
    return [(round(each.start_s * FPS, 6), round(each.end_s * FPS, 6), each.label) for each in events_in(path)]


@pytest.mark.parametrize("write", WRITERS)
@given(data=st.data())
def test_events_of_every_tool_are_read_back(write, save, data):
    written = data.draw(spans(WORDS if write in (srt, *TABLES) else LABELS))
    assert spans_in(save(WRITERS[write], write(written))) == written


@pytest.mark.parametrize("extension", [".srt", ".vtt", ".txt", ".json"])
@given(written=spans(LABELS))
@example(written=[(1765, 1766, "70.6 * 25 is just below 1765"), (1800, 1900, r"{\an8}")])
def test_predicted_events_are_read_back(extension, save, written):
    events = [Event(file=VIDEO, start_s=start / FPS, end_s=end / FPS, label=label) for start, end, label in written]
    text = format_events(events, FORMAT_OF[extension], frame_rate=FPS)
    accepted = text.replace('"predictions":', '"annotations":')  # As in Label Studio.
    assert spans_in(save(f"a{extension}", accepted)) == written


@pytest.mark.parametrize("write", WRITERS)
@given(data=st.data())
def test_any_text_gives_valid_events_or_an_input_error(write, save, data):
    path = save(WRITERS[write], data.draw(edited(write(EXAMPLE))))
    with suppress(InputError):
        for event in events_in(path):
            assert 0 <= event.start_s < event.end_s
            assert event.label.encode()


@pytest.mark.parametrize("write", TABLES)
@given(data=st.data())
def test_any_text_gives_clips_or_an_input_error(write, save, data):
    with suppress(InputError):
        clips = from_csv(save(TABLES[write], data.draw(edited(write(EXAMPLE)) | st.text())))
        assert all(clips.table["name"].to_pylist())


@given(
    rows=st.lists(
        st.dictionaries(st.text(), st.text() | st.integers() | st.none(), min_size=1), min_size=1, max_size=5
    ),
    layout=st.sampled_from([("", "\n", ""), ("[", ",", "]"), ("[\n", ",\n\n", "\n]")]),
    indent=st.sampled_from([None, 1]),
    ensure_ascii=st.booleans(),
)
def test_json_rows_are_read_back_with_their_lines(rows, layout, indent, ensure_ascii):
    (text, between, end), lines = layout, []
    for row in rows:
        text += between * bool(lines)
        lines.append(text.count("\n") + 1)
        text += json.dumps(row, indent=indent, ensure_ascii=ensure_ascii)
    assert json_rows(text + end, what="a.json", bad=[]) == [*zip(lines, rows, strict=True)]


UNITS_S = {"": 1, "s": 1, "seconds": 1, "ms": 1e-3, "msec": 1e-3, "us": 1e-6, "ns": 1e-9, "min": 60, "hours": 3600}


@given(
    words=st.lists(st.sampled_from(["time", "timestamp", "clip", "segment", "pos", "t", "in"]), max_size=2),
    unit=st.sampled_from([*UNITS_S, "frame", "frames", "samples", "index", "ticks"]),
    separator=st.sampled_from(["_", " ", "-", ""]),
)
@example(words=["time"], unit="samples", separator="_")
def test_the_name_of_a_time_column_gives_its_unit(words, unit, separator):
    header = [separator.join([role, *words, unit]) for role in ("start", "end")]
    if unit in UNITS_S:
        assert find_times(header, what="a.csv") == {"start": (0, UNITS_S[unit]), "end": (1, UNITS_S[unit])}
    else:
        with pytest.raises(InputError, match="frame or sample numbers"):
            find_times(header, what="a.csv")


@given(st.integers(0, 10**9))
def test_times_of_python_and_pandas_are_read_back(milliseconds):
    span = timedelta(milliseconds=milliseconds)
    for cell in (span, pd.Timedelta(span), pd.Timedelta(span).isoformat(), milliseconds / 1000):
        assert to_seconds(str(cell)) == pytest.approx(milliseconds / 1000, abs=1e-6)


@given(st.sampled_from(["1:02:03,5", "2 min 3 s", "PT3.5S", "1,062.5"]).flatmap(edited) | st.text("019:.,ehmsPT -"))
@example("PT")
@example(f"{10**400} s")
def test_any_cell_is_a_finite_time_with_a_digit_or_none(cell):
    seconds = to_seconds(cell)
    assert seconds is None or (0 <= seconds < math.inf and any(map(str.isdecimal, cell)))


def test_json_with_half_a_character_is_read_and_endless_nesting_is_refused(save):
    assert spans_in(save("a.jsonl", json_lines([(0, 25, "dog \ud83d")]))) == [(0, 25, "dog \ufffd")]
    with pytest.raises(InputError, match="has no rows"):
        events_in(save("a.json", "[" * 100_000))


@pytest.mark.parametrize("name", ["7", "1.5", "true", "null"])
def test_a_via_project_whose_file_name_is_no_text_is_refused(name, save):
    path = save("via.json", via(EXAMPLE).replace(json.dumps(VIDEO), name))
    with pytest.raises(InputError, match=f"has the file name {name}, which is no text"):
        events_in(path)


def test_a_label_may_have_thousands_of_digits(save):
    label = "9" * 5000
    path = save("events.csv", f"path,start,end,label\n{VIDEO},0,1,{label}\n")
    assert [event.label for event in events_in(path)] == [label]
