import random
import unicodedata

import pyarrow as pa
import pytest

from gblend.pipelines.annotations.match_files import find_paths
from gblend.pipelines.build_manifest import build_manifest
from tests.support.text_tables import parse_table

FILES = ["one.mp4", "kitchen/two.mp4", "Café/élan 3.mp4", "a/b/.c/4.mov", "videos/one.mp4"]


def test_a_file_is_found_in_every_spelling_of_its_path():
    rng = random.Random(0)
    on_disk = [unicodedata.normalize(rng.choice(["NFC", "NFD"]), file) for file in FILES]
    ways = [
        lambda path: path,
        lambda path: f"./{path}",
        lambda path: path.replace("/", "\\"),
        lambda path: path.replace("/", "//"),
        lambda path: path.replace("/", "/./"),
        lambda path: f"data/v/{path}",
    ]
    for _ in range(200):
        chosen = [rng.randrange(len(FILES)) for _ in range(5)]
        names = [unicodedata.normalize(rng.choice(["NFC", "NFD"]), rng.choice(ways)(FILES[at])) for at in chosen]
        assert find_paths(pa.array(names), pa.array(on_disk), root="data/v").tolist() == chosen


def test_the_name_as_written_comes_first():
    files = pa.array([r"a\b.mp4", "a/b.mp4", "v/one.mp4", "one.mp4"])
    assert find_paths(pa.array([r"a\b.mp4", "v/one.mp4"]), files, root="v").tolist() == [0, 2]


@pytest.mark.parametrize(
    ("name", "hint"),
    [("kitchen/Two.MP4", "kitchen/two.mp4"), ("kitchen/two.avi", "kitchen/two.mp4"), ("two.mp4", "kitchen/two.mp4")],
    ids=["letter case", "extension", "folder"],
)
def test_a_missing_file_comes_with_the_one_that_is_probably_meant(name, hint):
    text = f"path,split,label\n{name},train,x\none.mp4,train,x\n"
    _, report = build_manifest(parse_table(text, what="x.csv"), files=FILES)
    assert f"missing: {name} (there is {hint})" in report.lines()
    with pytest.raises(ValueError, match=f"none of the 1 annotated files exists .*; there is {hint}"):
        build_manifest(parse_table(f"path,split,label\n{name},train,x\n", what="x.csv"), files=FILES)


def test_a_name_that_several_files_have_is_no_hint():
    text = "path,split,label\n1.mp4,train,x\nok.mp4,train,x\n"
    _, report = build_manifest(parse_table(text, what="x.csv"), files=["a/1.mp4", "b/1.mp4", "ok.mp4"])
    assert report.similar == {}


@pytest.mark.parametrize("root", ["/data/videos", "/data/videos/", "s3://bucket/v"])
def test_a_path_may_begin_with_the_video_root(root):
    text = f"path,split,label\n{root.rstrip('/')}/kitchen/two.mp4,train,x\n"
    table, _ = build_manifest(parse_table(text, what="x.csv", videos=root), files=FILES)
    assert table["uri"].to_pylist() == ["kitchen/two.mp4"]
    with pytest.raises(ValueError, match=f"is not a plain path below the video root {root}"):
        parse_table("path,split,label\n/elsewhere/two.mp4,train,x\n", what="x.csv", videos=root)
