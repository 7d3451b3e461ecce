import json

import pyarrow.compute as pc
import pyarrow.parquet as pq
import pytest

from gblend.pipelines.annotations.folder import from_folder
from gblend.pipelines.annotations.user_table import from_csv
from gblend.pipelines.build_manifest import build_manifest
from gblend.pipelines.manifest import read_manifest, write_manifest
from gblend.pipelines.media.listing import list_root
from gblend.pipelines.media.root import MediaRoot
from tests.support.text_tables import parse_table


def test_a_spreadsheet_export_reads_like_a_plain_file(tmp_path):
    plain = "path,start,end,label,split\na.mp4,1.5,3,dog,train\nb.mp4,,,cat,validation\n"
    (tmp_path / "plain.csv").write_text(plain)
    (tmp_path / "excel.csv").write_bytes(b"\xef\xbb\xbf" + plain.replace("\n", "\r\n").encode())
    assert from_csv(str(tmp_path / "plain.csv")).table == from_csv(str(tmp_path / "excel.csv")).table


def test_columns_are_found_by_name_in_any_order():
    rows = parse_table("extra, split ,label,path\n1,train,dog,a.mp4\n", what="x.csv")
    assert rows.table.select(["name", "split", "label.label"]).to_pylist() == [
        {"name": "a.mp4", "split": "train", "label.label": 0}
    ]
    assert rows.tasks[0].classes == ("dog",)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("a.mp4,train,dog\n", "x.csv has no column 'path'; its header is: a.mp4, train, dog; the first line must name"),
        ("path,split\na,train\n", "no column 'label' or 'label.TASK'"),
        ("path,split,label\na,dev,x\n", "line 2: split 'dev' is unknown"),
        ("path,split,label,start\na,train,x,1:90\n", "line 2: start must be seconds, got '1:90'"),
        ("path,split,label\n", "has no rows"),
        ("path,split,label\na.mp4,train,Speech, male\n", "x.csv, line 2: 4 cells where 3 belong; put .* quotes"),
        ("path,split,label\na.mp4,train\n", "x.csv, line 2: 2 cells where 3 belong"),
        ('path,split,label\na,train,"x\nb,train,x\n', "x.csv, line 3 is not CSV"),
        ("path,split,label,start,start_s\na,train,x,1,2\n", "two columns for 'start'"),
        ("path,split,label,start date\na,train,x,1\n", "a column 'start date'; call it 'start'"),
        ("path,spilt,label\na,train,x\n", "a column 'spilt'; call it 'split'"),
        ("path,split,label,gruop\na,train,x,1\n", "a column 'gruop'; call it 'group'"),
        ("path,split,label,start\n\na,train,x,inf\n", "line 3: start must be seconds, got 'inf'; allowed: .* from 0"),
        ("path,split,label,end\na,train,x,nan\n", "line 2: end must be seconds, got 'nan'"),
        ("path,split,label,start\na,train,x,-1\n", "line 2: start must be seconds, got '-1'"),
        ("path,split,label,start,end\na,train,x,3,3\n", "line 2: end must be after start, got start '3' and end '3'"),
        ("path,split,label,end\na,train,x,0\n", "line 2: end must be after start, got start '0' and end '0'"),
    ],
)
def test_a_wrong_annotation_file_is_an_error_that_names_the_line(text, message):
    with pytest.raises(ValueError, match=message):
        parse_table(text, what="x.csv")


def test_the_names_of_a_manifest_are_read_like_those_of_a_csv_file():
    ours = parse_table("path,split,label,start,end,id\na,train,x,1,2,n\n", what="x")
    assert parse_table("uri,split,label,start_s,end_s,clip_id\na,train,x,1,2,n\n", what="x") == ours


def test_integer_classes_sort_as_numbers_and_names_as_text():
    rows = parse_table("path,split,label\na,train,10\nb,train,9\nc,train,2\n", what="x")
    table, _ = build_manifest(rows, files=["a", "b", "c"])
    assert table.schema.metadata[b"gblend.tasks"].count(b'["2", "9", "10"]') == 1
    assert table["label.label"].to_pylist() == [2, 1, 0]


def test_several_labels_in_a_cell_make_a_multi_label_task():
    rows = parse_table("path,split,label.event\na,train,dog|cat\nb,train,dog\nc,test,\n", what="x")
    table, report = build_manifest(rows, files=["a", "b", "c"])
    assert table["label.event"].to_pylist() == [[1, 0], [1], None]
    assert report.histogram["event"]["train"] == {"cat": 1, "dog": 2}


def test_several_tasks_have_a_column_each():
    rows = parse_table("path,split,label.verb,label.noun,group\na,train,cut,onion,P01\n", what="x")
    table, _ = build_manifest(rows, files=["a"])
    assert table.column_names[-2:] == ["label.verb", "label.noun"]
    assert table["group"].to_pylist() == ["P01"]


@pytest.mark.parametrize(("ends_s", "count"), [(("", ""), None), (("2", ""), None), (("2", "3"), 0), (("0.5", ""), 1)])
def test_short_clips_are_counted_only_where_lengths_are_known(ends_s, count):
    text = "path,split,label,end\na,train,0,{}\nb,train,1,{}\n".format(*ends_s)
    _, report = build_manifest(parse_table(text, what="x"), files=["a", "b"])
    assert report.lines()[1].startswith("ignored" if count is None else f"clips shorter than 1 s {count},")
    assert report.lines()[-1] == "label, train: 2 labels: 0 (1), 1 (1)"
    assert [*json.loads(report.to_json())][-1] == "notes"


def test_missing_and_repeated_clips_are_reported_and_left_out():
    text = "path,split,label\na,train,x\na,train,x\ngone,train,x\n"
    table, report = build_manifest(parse_table(text, what="x"), files=["a"])
    assert table.num_rows == 1
    assert (report.annotated, report.found, report.missing, report.duplicates) == (3, 1, ("gone",), ("a",))
    assert report.lines()[0] == "annotated 3: found 1, missing 1, duplicates 1, bad rows 0"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (
            "path,split,label\na,train,x\na,train,y\n",
            r"clip id 'a' but differ in label.label: 'x' and 'y'.*separated by '\|'",
        ),
        ("path,split,label\na,train,x\na,test,x\n", "clip id 'a' but differ in split: 'train' and 'test'"),
        ("path,split,label,id\na,train,x,n\nb,train,x,n\n", "clip id 'n' but differ in uri: 'a' and 'b'"),
    ],
)
def test_two_different_rows_with_one_id_are_an_error(text, message):
    with pytest.raises(ValueError, match=message):
        build_manifest(parse_table(text, what="x"), files=["a", "b"])


def test_files_and_spans_that_differ_a_little_are_clips_of_their_own():
    paths = ["a b.mp4", "a_b.mp4", "a%20b.mp4", "a.mp4", "a.mp4@0-1000"]
    text = "path,split,label,end\n" + "".join(f"{path},train,x,\n" for path in paths)
    text += "a.mp4,train,x,1\na.mp4,train,x,0.0001\na.mp4,train,x,0.0002\n"
    table, report = build_manifest(parse_table(text, what="x"), files=paths)
    assert (table.num_rows, report.duplicates) == (8, ())


def test_no_file_at_all_is_an_error():
    with pytest.raises(ValueError, match="none of the 1 annotated files exists"):
        build_manifest(parse_table("path,split,label\na,train,x\n", what="x"), files=[])


def test_a_tree_without_splits_is_split_within_every_class_the_same_way_each_time():
    paths = [f"{c}/{i:02d}.mp4" for c in ("cat", "dog") for i in range(20)] + ["dog/notes.txt"]
    rows = from_folder(paths, seed=3)
    assert rows == from_folder(reversed(paths), seed=3)
    assert rows != from_folder(paths, seed=4)
    for name in ("cat", "dog"):
        of_class = pc.equal(rows.table["label.label"], rows.tasks[0].classes.index(name))
        splits = rows.table["split"].filter(of_class).to_pylist()
        assert (splits.count("train"), splits.count("val"), splits.count("test")) == (16, 2, 2)


def test_a_tree_of_splits_keeps_them():
    rows = from_folder(["train/dog/a.mp4", "val/dog/b.mp4", "test/cat/deep/c.mp4"])
    assert rows.table["split"].to_pylist() == ["test", "train", "val"]
    assert [rows.tasks[0].classes[code] for code in rows.table["label.label"].to_pylist()] == ["cat", "dog", "dog"]


def test_a_mixture_of_split_and_class_folders_is_an_error():
    with pytest.raises(ValueError, match=r"\(train, val\) and others do not \(replacement\); name all of them"):
        from_folder(["train/dog/a.mp4", "val/dog/b.mp4", "replacement/x.mp4"])


@pytest.mark.parametrize("tree", [["train/dog/a.mp4", "train/b.mp4", "c.MP4"], ["dog/a.mp4", "c.MP4"]])
def test_files_outside_of_class_folders_are_counted_and_listed(tree):
    _, report = build_manifest(from_folder(tree), files=[*tree, "notes.txt"])
    ignored = sorted(set(tree) - {"train/dog/a.mp4", "dog/a.mp4"})
    assert list(report.ignored) == ignored
    assert f"ignored media files {len(ignored)}," in report.lines()[1]
    assert "ignored: c.MP4" in report.lines()


@pytest.mark.parametrize(
    ("shares", "message"),
    [
        ((1.0, 0.0), "share for val must be at least 0 and below 1, got 1.0"),
        ((0.1, -0.1), "share for test must be at least 0 and below 1, got -0.1"),
        ((float("nan"), 0.1), "share for val .* got nan"),
        ((0.5, 0.5), r"must leave some for train: 0\.5 \+ 0\.5"),
    ],
)
def test_invalid_shares_are_an_error(shares, message):
    with pytest.raises(ValueError, match=message):
        from_folder(["dog/a.mp4"], shares=shares)


def test_a_manifest_cannot_replace_a_directory(tmp_path):
    table, _ = build_manifest(from_folder(["dog/a.mp4"]), files=["dog/a.mp4"])
    with pytest.raises(OSError, match=r"is a directory; name a file, such as .*clips.parquet"):
        write_manifest(table, str(tmp_path))
    assert list(tmp_path.iterdir()) == []


def test_a_written_manifest_passes_the_check_of_preprocess(tmp_path):
    (tmp_path / "v" / "dog").mkdir(parents=True)
    (tmp_path / "v" / "dog" / "-a b.mp4").write_bytes(b"")
    files = list_root(MediaRoot(url=str(tmp_path / "v"))).files
    table, _ = build_manifest(from_folder(files), files=files)
    out = tmp_path / "made" / "clips.parquet"
    write_manifest(table, str(out))
    manifest = read_manifest(str(out))
    assert manifest.table.to_pylist()[0]["clip_id"] == "dog/-a%20b.mp4"
    assert pq.read_table(out)["group"].to_pylist() == ["dog/-a b.mp4"]
    assert [p.name for p in out.parent.iterdir()] == ["clips.parquet"]


def test_own_columns_stay_in_the_manifest(tmp_path):
    text = "path,split,label,fold,uri,remark\na.mp4,train,x,3,elsewhere,\nb.mp4,val,y,,,loud\n"
    lines = (
        '{"path": "a.mp4", "split": "train", "label": "x", "fold": 3}\n{"path": "b.mp4", "split": "val", "label": "y"}'
    )
    for annotations in (parse_table(text, what="x"), parse_table(lines, what="x")):
        table = build_manifest(annotations, files=["a.mp4", "b.mp4"])[0]
        write_manifest(table, str(tmp_path / "clips.parquet"))
        manifest = read_manifest(str(tmp_path / "clips.parquet"))
        assert manifest.columns["fold"].to_pylist() == ["3", None]
        assert manifest.table["uri"].to_pylist() == ["a.mp4", "b.mp4"]


def test_missing_clips_are_counted_and_not_their_files():
    text = "path,start,end,split,label\n" + "".join(f"{name},{i},{i + 1},train,x\n" for name in "ab" for i in range(3))
    _, report = build_manifest(parse_table(text, what="x"), files=["a"])
    assert report.lines()[0] == "annotated 6: found 3, missing 3 (of 1 files), duplicates 0, bad rows 0"


@pytest.mark.parametrize(("split", "has_note"), [("train", True), ("val", False)])
def test_a_manifest_with_a_test_split_and_no_val_says_what_it_is_needed_for(split, has_note):
    text = f"path,split,label\na,train,x\nb,test,x\nc,{split},x\n"
    _, report = build_manifest(parse_table(text, what="x"), files=["a", "b", "c"])
    assert any(note.startswith("no clip is in val, on which") for note in report.notes) == has_note


def test_a_manifest_for_a_leaderboard_says_which_jobs_take_it_and_advises_no_val():
    text = "path,split,label\na,train,x\nb,test,\nc,train,y\n"
    _, report = build_manifest(parse_table(text, what="x"), files=["a", "b", "c"])
    (note,) = (note for note in report.notes if "val" in note)
    assert note.endswith("gblend train takes these clips, but compare and tune do not")
