"""Copies of datasets of YouTube videos name their files in several ways."""

import pyarrow as pa
import pytest

from gblend.pipelines.annotations.file_names import name_files
from gblend.pipelines.build_manifest import build_manifest
from gblend.pipelines.sources import kinetics, kinetics_sounds, vggsound

ID = "-a_aaaaaaaa"
SETS = {
    "kinetics": (
        kinetics.parse({"k.csv": f"label,youtube_id,time_start,time_end,split\nx,{ID},4,14,train\n"}),
        kinetics.FILES,
    ),
    "vggsound": (vggsound.parse({"v.csv": f"{ID},4,x,train\n"}), vggsound.FILES),
    "kinetics-sounds": (kinetics_sounds.parse({"my_test.txt": f"{ID}_4,10,16\n"}), kinetics.FILES),
}


@pytest.mark.parametrize("name", SETS)
@pytest.mark.parametrize("stem", ["", "_4000_14000", "_4_14", "_000004", "_000004_000014"])
def test_the_pattern_of_the_files_is_found(name, stem):
    clips, official = SETS[name]
    files = [f"x/{ID}{stem}.mp4", "x/bbbbbbbbbbb_4_14.mp4"]
    table, _ = build_manifest(name_files(clips, paths=pa.array(files), holds="clips", official=official), files=files)
    assert table.select(["uri", "start_s", "end_s"]).to_pylist() == [{"uri": files[0], "start_s": None, "end_s": None}]


@pytest.mark.parametrize("name", SETS)
def test_whole_source_videos_get_the_times_of_the_clips(name):
    clips, official = SETS[name]
    files = pa.array([f"{ID}.mp4"])
    table = name_files(clips, paths=files, holds="sources", official=official).table
    assert table.select(["name", "start_s", "end_s"]).to_pylist() == [{"name": ID, "start_s": 4.0, "end_s": 14.0}]


def two_splits(files, **options):
    rows = [f"x,{letter * 11},4,14,{split}" for letter, split in zip("abc", ["train", "train", "val"], strict=True)]
    clips = kinetics.parse({"k.csv": "\n".join(["label,youtube_id,time_start,time_end,split", *rows])})
    named = name_files(clips, paths=pa.array(files), holds="clips", official=kinetics.FILES, **options)
    return build_manifest(named, files=files)


@pytest.mark.parametrize("audio", [[], [f"Y{letter * 11}.wav" for letter in "abc"]])
@pytest.mark.parametrize(("train", "val"), [("_000004_000014", ""), ("", "_000004_000014"), ("_4_14", "_4000")])
def test_each_split_may_have_its_own_pattern(train, val, audio):
    videos = [f"{'a' * 11}{train}.mp4", f"{'b' * 11}{train}.mp4", f"{'c' * 11}{val}.mkv"]
    table, report = two_splits(sorted([*videos, *audio]))
    assert table["uri"].to_pylist() == videos
    assert (report.warnings, report.ignored) == ([], ())


def test_only_a_split_without_any_file_gets_a_warning():
    (warning,) = two_splits([f"{'a' * 11}.mp4", f"{'c' * 11}_4.mp4"], template="{id}")[1].warnings
    assert warning.startswith("No clip of val")
    assert f"rename them like {'c' * 11};" in warning
