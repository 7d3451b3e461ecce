import csv
import io
import json
from datetime import timedelta

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from gblend.pipelines.annotations.user_table import from_csv
from gblend.pipelines.build_manifest import build_manifest
from gblend.schemas.task import class_names
from tests.support.text_tables import parse_table


def labelled(labels, **options):
    """Read a CSV file with these label cells, in the splits train, train, val and test, or as given."""
    text = io.StringIO()
    splits = options.pop("splits", ["train", "train", "val", "test"])
    rows = [(f"{i}.mp4", splits[i % len(splits)], label) for i, label in enumerate(labels)]
    csv.writer(text).writerows([("path", "split", "label"), *rows])
    return parse_table(text.getvalue(), what="x.csv", **options)


def names_of(annotations):
    """Return the class names of every clip."""
    (task,) = annotations.tasks
    names = class_names(annotations.table[task.column].combine_chunks(), task)
    return names.to_pylist()


def test_json_lines_read_like_csv_and_lists_are_several_labels(tmp_path):
    (tmp_path / "a.jsonl").write_text(
        '{"path": "a.mp4", "start": 0, "end": 2.5, "label": ["x", 2], "split": "train"}\n'
    )
    (tmp_path / "a.csv").write_text("path,start,end,label,split\na.mp4,0,2.5,x|2,train\n")
    drop = ["line"]
    one, other = (from_csv(str(tmp_path / name)) for name in ("a.jsonl", "a.csv"))
    assert one.table.drop_columns(drop) == other.table.drop_columns(drop)
    assert one.tasks == other.tasks


@pytest.mark.parametrize(
    "path", ["../x.mp4", "a/../../x", "/etc/x", "http://h/x.mp4", "concat:a.ts|b.ts", "file:/x.mp4"]
)
def test_a_path_that_leads_out_of_the_root_is_refused_with_its_line(path):
    with pytest.raises(ValueError, match=r"x.csv, line 2: path .* is not a plain path below the video root"):
        parse_table(f"path,split,label\n{path},train,x\n", what="x.csv")


def test_malformed_json_lines_are_bad_rows(official):
    annotations = parse_table(
        official("constructed/manifest_edge.jsonl").replace('"label":', '"split":"val","label":'),
        what="e.jsonl",
        bad_rows="report",
    )
    assert [row.line for row in annotations.bad] == [3, 5, 6, 7]
    with pytest.raises(ValueError, match="two rows share the clip id 'a' but differ in"):
        build_manifest(annotations, files=["good.mp4", "-i.mp4"])
    table, report = build_manifest(annotations, files=["good.mp4", "-i.mp4"], bad_rows="report")
    assert table["clip_id"].to_pylist() == ["a", "f"]
    assert [row.line for row in report.bad] == [3, 5, 6, 7, 9]
    assert report.missing == ("missing.mp4",)
    assert report.annotated == report.found + report.missing_clips + len(report.duplicates) + len(report.bad)


@pytest.mark.parametrize(
    ("labels", "note"),
    [
        (["Dog", "dog"], "classes 'Dog' and 'dog' of label look alike"),
        (["dog", "cat", "dog, cat"], "'dog, cat' is taken as one class of label; separate several labels by '|'"),
        (["dog", "cat", "dog/cat"], "'dog/cat' is taken as one class of label"),
        (["01", "1", "x"], "classes '01' and '1' of label look alike"),
        (["dog", "N/A"], "'N/A' is taken as a class of label; leave the cell empty if the label is missing"),
        (["dog", "dog"], "label has a single class, 'dog'"),
        (["0", "1", "1,0"], "'1,0' is taken as one class of label; separate"),
        (
            ["Drum, Music", "Guitar, Music", "Siren, Alarm"],
            "'Drum, Music' is taken as one class of label, as are 1 other",
        ),
        (["dog", "cat", "dog and cat"], "'dog and cat' is taken as one class"),
        (["dog", "cat", "dog\ncat"], "'dog cat' is taken as one class"),
        (["bee,fly", "ant"], "'bee,fly' is taken as one class"),
        (["16 0", "3"], "'16 0' is taken as one class"),
        (["0", "-1", "1"], "'-1' is taken as a class of label; leave the cell empty if the label is missing"),
    ],
)
def test_labels_that_may_be_meant_otherwise_are_noted(labels, note):
    _, report = build_manifest(labelled(labels, splits=["train"]), files=["0.mp4", "1.mp4", "2.mp4"])
    assert any(note in line for line in report.notes)


@pytest.mark.parametrize(
    "labels", [["pigeon, dove", "1,500 m"], ["A", "A-"], ["-1", "1"], ["2,0", "1,0"], ["Rock &amp; Pop", "Jazz"]]
)
def test_names_that_are_clear_get_no_note(labels):
    assert build_manifest(labelled(labels, splits=["train"]), files=["0.mp4", "1.mp4"])[1].notes == ()


def test_a_class_without_a_training_clip_is_noted():
    _, report = build_manifest(labelled(["0", "1", "1", "-1"]), files=[f"{i}.mp4" for i in range(4)])
    assert report.notes == (
        "no training clip has these classes of label: -1; if a name means that the label is unknown, leave the cell "
        "empty",
    )


def test_clips_without_a_label_are_counted():
    _, report = build_manifest(labelled(["x", "", "y", "[]"]), files=[f"{i}.mp4" for i in range(4)])
    assert "1 clips have no label for the task label, which is neither trained nor scored on them" in report.notes


@pytest.mark.parametrize(
    "text",
    [
        "dog|cat",
        "['dog', 'cat']",
        '["dog", "cat"]',
        "['dog' 'cat']",
        "('dog', 'cat')",
        "{'dog', 'cat'}",
        '{"choices":["dog","cat"]}',
        '{"dog":true,"cat":true,"cow":false}',
        '{"dog":1,"cat":1,"cow":0}',
    ],
)
def test_several_labels_are_read_as_programs_write_them(text):
    assert [sorted(each) for each in names_of(labelled(["cow", text]))] == [["cow"], ["cat", "dog"]]


@pytest.mark.parametrize("empty", ["[]", "0|0|0"])
def test_a_clip_can_show_none_of_the_classes(empty):
    flags = "0" in empty
    annotations = labelled(["1|0|1" if flags else "0|2", empty, ""])
    assert names_of(annotations) == [["0", "2"], [], None]


def test_lists_with_a_place_for_each_class_are_read_alike_in_every_format(tmp_path):
    lists = [[1, 0, 0], [0, 1, 1], [0, 0, 0]]
    table = {"path": ["0.mp4", "1.mp4", "2.mp4"], "split": ["train"] * 3}
    for kind in (float, bool, int):
        labels = [list(map(kind, each)) for each in lists]
        pq.write_table(pa.table({**table, "label": labels}), tmp_path / f"{kind.__name__}.parquet")
    rows = [dict(zip(("path", "split", "label"), row, strict=True)) for row in zip(*table.values(), lists, strict=True)]
    (tmp_path / "x.jsonl").write_text("\n".join(map(json.dumps, rows)))
    for path in tmp_path.iterdir():
        assert names_of(from_csv(str(path))) == [["0"], ["1", "2"], []], path
    assert names_of(labelled(["[1 0]", "[0 1]"])) == names_of(labelled(["[1. 0.]", "[0. 1.]"])) == ["0", "1"]


@pytest.mark.parametrize("lists", [["0.2|0.8", "0.9|0.1"], ["3|0|0", "0|1|2"]])
def test_lists_of_amounts_are_no_labels(lists):
    with pytest.raises(ValueError, match=r"lists of numbers such as .* which are no class numbers; write the classes"):
        labelled(lists)


@pytest.mark.parametrize("odd", [[1, 0], [1, None, 0], "2", [0, 1, 2]])
def test_a_label_that_differs_from_lists_of_zeros_and_ones_is_a_bad_row(odd):
    labels = [[1, 0, 0], [0, 1, 1], odd, [0, 0, 1], [1, 0, 0]]
    text = "\n".join(json.dumps({"path": f"{i}.mp4", "split": "train", "label": each}) for i, each in enumerate(labels))
    with pytest.raises(ValueError, match=r"line 3: label .* is no list of 3 times 0 or 1"):
        parse_table(text, what="x.jsonl")
    assert names_of(parse_table(text, what="x.jsonl", bad_rows="report")) == [["0"], ["1", "2"], ["2"], ["0"]]


def test_one_ticked_box_names_its_class():
    assert names_of(labelled(['{"dog":true}', '{"cat":true}', "{}"])) == ["dog", "cat", None]


@pytest.mark.parametrize("label", ['{"dog": 1}', '{"animal": "dog", "size": "big"}'])
def test_answers_of_annotation_tools_that_are_unclear_are_refused(label):
    with pytest.raises(ValueError, match=r"label.* write "):
        labelled([label, label])
    with pytest.raises(ValueError, match=r"label has .*; write "):
        parse_table(f'{{"path": "a.mp4", "split": "train", "label": {label}}}\n' * 2, what="x.jsonl")


def test_several_label_columns_are_refused_with_what_to_do():
    with pytest.raises(
        ValueError, match="several columns such as 'label_0'; write the classes of a clip in one column"
    ):
        parse_table("path,split,label_0,label_1\na.mp4,train,1,0\n", what="x.csv")


def test_a_typed_length_of_time_tells_its_unit(tmp_path):
    columns = {"path": ["a.mp4"], "split": ["train"], "label": ["x"], "start": [1.5]}
    for name in ("length", "length_ms"):
        for unit in ("s", "ms", "us", "ns"):
            length = pa.array([timedelta(seconds=2)], pa.duration(unit))
            pq.write_table(pa.table({**columns, name: length}), tmp_path / "x.parquet")
            assert from_csv(str(tmp_path / "x.parquet")).table["end_s"].to_pylist() == [3.5]


@pytest.mark.parametrize(("start", "rate", "noted"), [("25", "fps", True), ("2.5", "fps", False), ("25", "cut", False)])
def test_times_that_may_count_frames_are_noted(start, rate, noted):
    text = f"path,split,label,start,end,{rate}\na.mp4,train,x,{start},50,25\n"
    note = f"start and end are read as seconds; if they count frames or samples, divide them by {rate!r}"
    assert (note in parse_table(text, what="x.csv").notes) is noted


def test_times_longer_than_media_files_are_noted():
    text = "path,split,label,start,end\na.mp4,train,x,2000000,2048000\n"
    (note,) = parse_table(text, what="x.csv").notes
    assert note.startswith(
        "clips last 13.3 h and begin or end up to 23.7 days after the start of their file; times must"
    )


@pytest.mark.parametrize("label", ["nan", "NaN", "#N/A", "#NAME?", "dog|nan", "[dog, cat]", "do\x00g"])
def test_text_that_programs_write_instead_of_a_label_is_refused(label):
    with pytest.raises(ValueError, match=r"x.csv, line 3: label .*; "):
        parse_table(f'path,split,label\na.mp4,train,dog\nb.mp4,train,"{label}"\n', what="x.csv")


def test_a_json_array_and_objects_over_several_lines_read_like_json_lines(tmp_path):
    rows = [{"path": "a.mp4", "split": "train", "label": "x"}, {"path": "b.mp4", "split": "val", "label": None}]
    forms = [
        "\n".join(map(json.dumps, rows)),
        json.dumps(rows),
        json.dumps(rows, indent=2),
        "\n".join(json.dumps(row, indent=2) for row in rows),
        json.dumps({"version": 1, "clips": rows}),
    ]
    tables = []
    for form in forms:
        (tmp_path / "clips.json").write_text(form)
        tables.append(from_csv(str(tmp_path / "clips.json")).table.drop_columns("line"))
    assert all(table == tables[0] for table in tables)


@pytest.mark.parametrize("column", ['{"0": "%s"}', '["%s"]'])
def test_a_json_object_of_columns_is_refused_with_the_call_that_writes_rows(column):
    cells = {"path": "a.mp4", "split": "train", "label": "x"}
    text = ", ".join(f'"{name}": {column % cell}' for name, cell in cells.items())
    with pytest.raises(ValueError, match=r"df.to_json\(FILE, orient='records', lines=True\)"):
        parse_table(f"{{{text}}}", what="x.json")


@pytest.mark.parametrize(
    ("columns", "cells", "span"),
    [
        ("from_ms,to_ms", "1000,3000", (1.0, 3.0)),
        ("from,until", "1,3", (1.0, 3.0)),
        ("segment_start_ms,segment_end_ms", "1000,3000", (1.0, 3.0)),
        ("start_ns,end_ns", "1000000000,3000000000", (1.0, 3.0)),
        ("timestamp_ms,duration_ms", "1000,2000", (1.0, 3.0)),
        ("t1,t2", "0:01,0:03", (1.0, 3.0)),
        ("start (min:sec),end (min:sec)", "1:05,1:10.5", (65.0, 70.5)),
        ("start,end", "0 days 00:00:01.500000,1 day 0:00:00", (1.5, 86400.0)),
        ("start,end", "PT1.5S,P0DT0H1M2S", (1.5, 62.0)),
    ],
)
def test_times_are_read_in_the_unit_of_their_column(columns, cells, span):
    table = parse_table(f"path,split,label,{columns}\na.mp4,train,x,{cells}\n", what="x.csv").table
    assert (table["start_s"][0].as_py(), table["end_s"][0].as_py()) == span


@pytest.mark.parametrize(
    ("columns", "message"),
    [
        ("from_frame,to_frame", "frame or sample numbers in 'from_frame'"),
        ("end,duration", "'end' and 'duration' but no start"),
        ("temporal_start", "call it 'start', in seconds, to have it read"),
    ],
)
def test_times_that_are_unclear_are_refused(columns, message):
    with pytest.raises(ValueError, match=message):
        parse_table(f"path,split,label,{columns}\na.mp4,train,x{',1' * len(columns.split(','))}\n", what="x.csv")


def test_a_column_that_may_hold_times_but_is_not_read_is_noted():
    annotations = parse_table("path,split,label,segment\na.mp4,train,x,1-3\n", what="x.csv")
    assert annotations.notes == (
        "columns kept but not read: segment; every clip is a whole file, because there are no columns "
        "'start' and 'end'",
    )


def test_labels_that_differ_in_spaces_are_one_class():
    text = 'path,split,label\na.mp4,train,big dog\nb.mp4,val,"big\ndog"\nc.mp4,val,big  dog\n'
    assert parse_table(text, what="x.csv").tasks[0].classes == ("big dog",)


def test_empty_cells_after_the_last_column_are_ignored():
    text = "path,split,label\na.mp4,train,dog,,\nb.mp4,val,cat\n"
    assert parse_table(text, what="x.csv").table["name"].to_pylist() == ["a.mp4", "b.mp4"]


@pytest.mark.parametrize(
    ("columns", "cells", "message"),
    [
        ("start (min.sec),end (min.sec)", "1.05,1.10", "start must be seconds, got '1.05'; .* such as 1:02.5"),
        ("start,end", "0.000011574,0.000034722", "write start and end in seconds, not in parts of a day"),
    ],
)
def test_times_in_the_units_of_spreadsheets_are_refused(columns, cells, message):
    with pytest.raises(ValueError, match=message):
        parse_table(f"path,split,label,{columns}\na.mp4,train,x,{cells}\n", what="x.csv")


def test_a_column_for_each_class_is_refused_with_what_to_write_instead():
    with pytest.raises(
        ValueError, match=r"if dog, cat are classes, marked by 1 and 0, write the names of those with a 1"
    ):
        parse_table("path,split,dog,cat\na.mp4,train,1,0\n", what="x.csv")


@pytest.mark.parametrize(
    "above",
    ["Clips of May\n", '"Birds; May",,\n,,\n', "# columns: path, split, label\n# by me\n", 'A 5" screen, and more\n\n'],
)
def test_titles_and_comments_above_the_header_are_skipped(above):
    clips = parse_table(f"{above}path,split,label\na.mp4,train,dog\nb.mp4,x,dog\n", what="x.csv", bad_rows="report")
    assert clips.table["name"].to_pylist() == ["a.mp4"]
    assert clips.bad[0].line == above.count("\n") + 3
    assert "what is above it is skipped" in clips.notes[0]


CLIP = {"path": "a.mp4", "split": "train", "label": {"choices": ["dog"]}}


@pytest.mark.parametrize("indent", [None, 0, 1, "\t"])
@pytest.mark.parametrize(
    ("document", "paths"),
    [
        ({"version": "1", "data": [CLIP, CLIP | {"path": "b.mp4"}]}, ["a.mp4", "b.mp4"]),
        ({"name": "esc.mini", "data": [CLIP | {"path": "a"}, CLIP | {"path": "b"}]}, ["a", "b"]),
        ([CLIP], ["a.mp4"]),
        (CLIP, ["a.mp4"]),
        (CLIP | {"boxes": [{"x": 1, "label": "tail"}]}, ["a.mp4"]),
        ({"path": {"0": "a.mp4"}, "split": {"0": "train"}, "label": {"0": "dog"}}, None),
    ],
    ids=["list in an object", "folders in a named object", "list", "one clip", "one clip with a list", "columns"],
)
def test_indentation_never_changes_what_json_means(document, paths, indent):
    text = json.dumps(document, indent=indent)
    if paths is None:
        with pytest.raises(ValueError, match="object of columns"):
            parse_table(text, what="x.json")
    else:
        assert parse_table(text, what="x.json").table["name"].to_pylist() == paths
