import csv
import io

import pytest

from gblend.pipelines.annotations.table import draw_validation
from gblend.pipelines.build_manifest import build_manifest
from gblend.pipelines.sources import audioset, vggsound
from gblend.schemas.tables import SPLITS, pc


def test_both_forms_read_alike_and_labels_keep_their_commas():
    long = '-aaaaaaa_aa,7,"pigeon, dove cooing",test\n'
    short = '-aaaaaaa_aa_000007.mp4,"pigeon, dove cooing"\r\n'
    assert vggsound.parse({"vggsound.csv": long}).table == vggsound.parse({"test.csv": short}).table
    table, _ = build_manifest(vggsound.parse({"vggsound.csv": long}), files=["video/-aaaaaaa_aa_000007.mp4"])
    assert table["group"].to_pylist() == ["-aaaaaaa_aa"]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("aaaaaaaaaaa,1,x,dev\n", "line 1: split 'dev' is unknown"),
        ("aaaaaaaaaaa,1.5,x,test\n", "line 1: start must be whole seconds"),
        ("youtube_id,start,label,split\n", "line 1: video id 'youtube_id'"),
        ("a,b,c\n", "line 1: 3 cells; VGGSound has id,start,label,split or file,label"),
        ("aaaaaaaaaaa,1,,test\n", "line 1: label is empty"),
    ],
)
def test_a_bad_row_is_named_with_its_line(text, message):
    with pytest.raises(ValueError, match=message):
        vggsound.parse({"vggsound.csv": text})


@pytest.mark.parametrize(("name", "rows"), [("vggsound.csv", 65), ("test.csv", 209), ("AStest.csv", 63)])
def test_the_official_rows_read_as_the_csv_module_reads_them(official, name, rows):
    classes = vggsound.read_classes(official("vggsound/stat.csv"), what="stat.csv")
    text = official(f"vggsound/{name}")
    annotations = vggsound.parse({name: text}, classes=classes, splits=["test"])
    expected = list(csv.reader(io.StringIO(text, newline="")))
    assert len(classes) == 309
    assert annotations.table.num_rows == rows == len(expected)
    named = [row[0].removesuffix(".mp4") if len(row) == 2 else f"{row[0]}_{int(row[1]):06d}" for row in expected]
    assert annotations.table["name"].to_pylist() == named
    label = 1 if len(expected[0]) == 2 else 2
    assert annotations.table["label.sound"].to_pylist() == [classes.index(row[label]) for row in expected]


def test_a_share_of_the_training_clips_becomes_val_in_whole_videos():
    rows = [
        f"{video:011},{start},{'ab'[video % 2]},{'test' if video < 10 else 'train'}\n"
        for video in range(50)
        for start in (1, 20)
    ]
    official = vggsound.parse({"vggsound.csv": "".join(rows)})
    drawn = draw_validation(official, 0.1, seed=0)
    table = drawn.table.select(["group", "split"]).to_pylist()
    assert [sum(row["split"] == split for row in table) for split in SPLITS] == [72, 8, 20]
    assert len({(row["group"], row["split"]) for row in table}) == 50
    assert drawn.notes[-1].startswith("8 of 80 training clips are val, because they come without val")
    assert draw_validation(drawn, 0.5, seed=0) == drawn
    assert draw_validation(official, 0.0, seed=0) == official


def test_clips_with_several_labels_are_drawn_too():
    rows = "".join(f'{video:011},0,10,"/m/{video % 2},/m/2"\n' for video in range(40))
    classes = {f"/m/{code}": f"class {code}" for code in range(3)}
    segments = audioset.parse(
        {"train.csv": "# YTID, start_seconds, end_seconds, positive_labels\n" + rows}, classes=classes
    )
    table = draw_validation(segments, 0.1, seed=0).table
    val = table.filter(pc.equal(table["split"], "val"))["label.event"].to_pylist()
    assert sorted(val) == [[0, 2]] * 2 + [[1, 2]] * 2
