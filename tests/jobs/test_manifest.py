import json

import fsspec
import pyarrow.parquet as pq
import pytest

from gblend.jobs.cli import main
from gblend.pipelines.manifest import read_manifest
from tests.support.media import gray_level, steady, write_media


def test_a_csv_becomes_a_manifest_and_a_report(tmp_path, capsys):
    write_media(tmp_path / "v" / "a.mkv", pts_s=steady(0.2))
    (tmp_path / "clips.csv").write_text("path,split,label\na.mkv,train,dog\nb.mkv,train,cat\n")
    out = str(tmp_path / "clips.parquet")
    command = ["manifest", "csv", "--annotations", str(tmp_path / "clips.csv"), "--videos", str(tmp_path / "v")]
    assert main([*command, "--out", out, "--task", "animal"]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert lines[-1] == out
    assert "missing: b.mkv" in lines
    assert pq.read_schema(out).names[-1] == "label.animal"


def test_a_folder_becomes_a_manifest(tmp_path, capsys):
    for split in ("train", "test"):
        write_media(tmp_path / "v" / split / "dog" / "a.mkv", pts_s=steady(0.2))
    out = str(tmp_path / "clips.parquet")
    assert main(["manifest", "folder", "--videos", str(tmp_path / "v"), "--out", out]) == 0
    assert pq.read_table(out)["split"].to_pylist() == ["test", "train"]


def test_a_missing_annotation_file_is_one_line(tmp_path, capsys):
    arguments = ["--annotations", str(tmp_path / "none.csv"), "--videos", str(tmp_path), "--out", "x"]
    assert main(["manifest", "csv", *arguments]) == 1
    assert "none.csv" in capsys.readouterr().err


OFFICIAL = {
    "kinetics": ("k.csv", "label,youtube_id,time_start,time_end,split\nx,-aaaaaaaaaa,0,10,train\n", {}),
    "audioset": (
        "eval_segments.csv",
        '# YTID, start_seconds, end_seconds, positive_labels\n-aaaaaaaaaa, 0.000, 10.000, "/m/a"\n',
        {"classes": 'index,mid,display_name\n0,/m/a,"Speech"\n'},
    ),
    "vggsound": ("vggsound.csv", "-aaaaaaaaaa,1,x,train\n", {}),
    "sports1m": ("train.txt", "https://www.youtube.com/watch?v=-aaaaaaaaaa 0\n", {"classes": "boomerang\n"}),
    "epic-kitchens": (
        "train.csv",
        "uid,participant_id,video_id,start_timestamp,stop_timestamp,verb,verb_class,noun,noun_class\n"
        "7,P01,P01_01,00:00:01.00,00:00:02.00,take,0,cup,0\n",
        {"verbs": "verb_id,class_key\n0,take\n", "nouns": "noun_id,class_key\n0,cup\n"},
    ),
}


@pytest.mark.parametrize("name", OFFICIAL)
def test_official_annotations_at_any_url_become_a_manifest_and_a_report(name, capsys):
    memory = fsspec.filesystem("memory")
    files = ["-aaaaaaaaaa_000000_000010.mp4", "-aaaaaaaaaa_000001.mp4", "-aaaaaaaaaa.mp4", "P01_01.MP4"]
    for path in files:
        memory.pipe_file(f"/official/{name}/v/{path}", b"")
    file, text, others = OFFICIAL[name]
    options = []
    for option, content in {"annotations": text, **others}.items():
        path = f"/official/{name}/{file if option == 'annotations' else option}"
        memory.pipe_file(path, content.encode())
        options += [f"--{option}", f"memory:/{path}"]
    out = f"memory://official/{name}/clips.parquet"
    assert main(["manifest", name, *options, "--videos", f"memory://official/{name}/v", "--out", out]) == 0
    assert capsys.readouterr().out.splitlines()[-1] == out
    assert read_manifest(out).table.num_rows == 1
    assert json.loads(memory.cat_file(f"/official/{name}/clips.report.json"))["found"] == 1


def test_bad_rows_are_refused_unless_they_are_to_be_reported(tmp_path, capsys):
    write_media(tmp_path / "v" / "a.mkv", pts_s=steady(0.2))
    (tmp_path / "clips.csv").write_text("path,split,label\na.mkv,train,dog\na.mkv,dev,dog\n")
    command = ["manifest", "csv", "--annotations", str(tmp_path / "clips.csv"), "--videos", str(tmp_path / "v")]
    command += ["--out", str(tmp_path / "clips.parquet")]
    assert main(command) == 1
    assert "line 3: split 'dev' is unknown" in capsys.readouterr().err
    assert main([*command, "--bad-rows", "report"]) == 0
    assert "annotated 2: found 1, missing 0, duplicates 0, bad rows 1\n" in capsys.readouterr().out


def test_a_folder_without_classes_says_what_lies_there_and_what_to_do(tmp_path, capsys):
    (tmp_path / "videos").mkdir()
    for name in ("a.mp4", "b.mp4", "notes.txt"):
        (tmp_path / "videos" / name).write_bytes(b"")
    line = ["folder", "--videos", str(tmp_path / "videos"), "--out", str(tmp_path / "clips.parquet")]
    assert main(["manifest", *line]) == 1
    error = capsys.readouterr().err
    assert "(2 media files lie in it without a class); put the files of each class into a folder named for it" in error


def test_events_become_clips_and_a_table_of_events(tmp_path, capsys):
    for name in ("sea", "wood", "lake"):
        write_media(tmp_path / "v" / f"{name}.mkv", pts_s=steady(8.0, fps=10.0))
        (tmp_path / "labels").mkdir(exist_ok=True)
        (tmp_path / "labels" / f"{name}.txt").write_text("2.0\t4.0\tdog\n")
    out = str(tmp_path / "clips.parquet")
    command = ["manifest", "events", "--annotations", str(tmp_path / "labels"), "--videos", str(tmp_path / "v")]
    assert main([*command, "--out", out, "--clips-per-event", "1"]) == 0
    assert capsys.readouterr().out.splitlines()[-1] == out
    manifest = read_manifest(out)
    assert manifest.tasks[0].classes == ("dog", "none")
    table = manifest.table.select(["start_s", "end_s", "label.event"]).to_pylist()
    assert table.count({"start_s": 2.0, "end_s": 4.0, "label.event": 0}) == 3
    assert len(table) == 6  # As much again of what lies between.
    assert max(row["end_s"] for row in table) <= 8.0
    events = (tmp_path / "clips.events.csv").read_text().splitlines()
    assert events[0] == "file,split,start,end,label"
    assert sorted(line.split(",")[1] for line in events[1:]) == ["test", "train", "val"]
    # The table is itself a form of events, and says the same.
    again = ["manifest", "events", "--annotations", str(tmp_path / "clips.events.csv"), "--videos", str(tmp_path / "v")]
    assert main([*again, "--out", str(tmp_path / "again.parquet"), "--clips-per-event", "1"]) == 0
    assert read_manifest(str(tmp_path / "again.parquet")).table.equals(read_manifest(out).table)


def test_added_and_moved_videos_change_no_split_of_the_others(tmp_path):
    videos, clips = tmp_path / "sources", str(tmp_path / "clips.parquet")
    for label in "abc":
        (videos / label).mkdir(parents=True)
        for i in range(12):
            (videos / label / f"{label}{'xyzuvwklmnop'[i]}.mp4").write_bytes(f"{label}{i}".encode())

    def draw(*flags: str) -> dict[str, str]:
        assert main(["manifest", "folder", "--videos", str(videos), "--out", clips, "--quiet", *flags]) == 0
        table = pq.read_table(clips)
        return dict(zip(table["uri"].to_pylist(), table["split"].to_pylist(), strict=True))

    before = draw()
    for i in range(8):
        (videos / "a" / f"new{'xyzuvwkl'[i]}.mp4").write_bytes(f"n{i}".encode())
    (videos / "b" / "bx.mp4").rename(videos / "c" / "bx.mp4")
    after = draw()
    assert {uri: split for uri, split in after.items() if uri in before} == {
        uri: split for uri, split in before.items() if uri != "b/bx.mp4"
    }
    assert [*after.values()].count("test") > [*before.values()].count("test") - 1
    assert [*draw("--test", "0.3").values()].count("test") > 9


def test_added_videos_with_events_change_no_split_of_the_others(tmp_path, capsys):
    videos, clips = tmp_path / "v", str(tmp_path / "clips.parquet")
    names = ("sea", "wood", "lake", "town", "farm", "hill", "road", "yard", "moor", "dune", "cave", "isle")

    def draw(count: int, *flags: str) -> dict[str, str]:
        for at, name in enumerate(names[:count]):  # No two are copies.
            write_media(videos / f"{name}.mkv", pts_s=steady(4.0, fps=5.0), image=lambda _, at=at: gray_level(20 * at))
        rows = [f"{name}.mkv,1,3,{label}\n" for name in names[:count] for label in ("dog", "cat")[: 1 + count % 2]]
        (tmp_path / "events.csv").write_text("".join(["file,start,end,label\n", *rows]))
        command = ["manifest", "events", "--annotations", str(tmp_path / "events.csv"), "--videos", str(videos)]
        assert main([*command, "--out", clips, *flags]) == 0
        lines = (tmp_path / "clips.events.csv").read_text().splitlines()[1:]
        return dict(line.split(",")[:2] for line in lines)

    for _ in range(2):
        before = draw(5)
    capsys.readouterr()
    after = draw(12)
    assert {video: after[video] for video in before} == before
    assert "5 videos keep their split of the earlier manifest" in capsys.readouterr().out
    assert [*after.values()].count("test") >= 1
    assert [*draw(12, "--test", "0.5").values()].count("test") == 6
