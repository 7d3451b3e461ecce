"""Copies of a video are found whatever their names, and stay in one split."""

from gblend.pipelines.annotations.folder import from_folder
from gblend.pipelines.build_manifest import build_manifest
from gblend.pipelines.media.root import MediaRoot
from tests.support.text_tables import parse_table

VIDEOS = {
    "dog/a.mp4": b"x" * 9000,
    "dog/b.mp4": b"y" * 9000,
    "cat/c.mp4": b"x" * 9000,
    "cat/d.mp4": b"",
    "cat/e.mp4": b"",
}


def test_only_whole_copies_are_found(tmp_path):
    videos = {**VIDEOS, "dog/nearly.mp4": b"y" * 8999 + b"z"}
    for name, data in videos.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_bytes(data)
    root = MediaRoot(url=str(tmp_path))
    assert root.find_copies(map(root.entry, [*videos, "dog/gone.mp4"]), checksums={}) == {"dog/a.mp4": "cat/c.mp4"}


def test_copies_stay_in_one_split_and_other_labels_are_named():
    videos = [f"{label}/{i}.mp4" for label in ("cat", "dog") for i in range(20)]
    copies = {f"dog/{i}.mp4": f"cat/{i}.mp4" for i in range(0, 20, 2)}
    clips = from_folder(videos, copies=copies)
    split = dict(zip(clips.table["name"].to_pylist(), clips.table["split"].to_pylist(), strict=True))
    assert all(split[copy] == split[original] for copy, original in copies.items())
    assert set(split.values()) == {"train", "val", "test"}
    _, report = build_manifest(clips, files=videos, copies=copies)
    note = "10 files are copies of others, 10 of them with another label, such as dog/0.mp4 and cat/0.mp4"
    assert note in report.notes


def test_copies_in_two_splits_are_reported_like_clips_of_one_video():
    clips = parse_table("path,split,label\na.mp4,train,x\nb.mp4,test,x\n", what="x.csv")
    table, report = build_manifest(clips, files=["a.mp4", "b.mp4"], copies={"b.mp4": "a.mp4"})
    assert report.shared_videos == {"a.mp4": ("train", "test")}
    assert table["group"].to_pylist() == ["a.mp4", "a.mp4"]
