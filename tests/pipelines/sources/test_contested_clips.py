"""Rows of a public dataset that give one file different labels."""

import json

import pandas as pd
import pytest

from gblend.jobs.cli import main

ROWS = [
    ("piano", "aaaaaaaaaaa", 10),
    ("piano", "aaaaaaaaaaa", 10),
    ("keyboard", "bbbbbbbbbbb", 10),
    ("piano", "ccccccccccc", 22),
    ("piano", "ccccccccccc", 22),
    ("keyboard", "ccccccccccc", 45),
]


@pytest.fixture(autouse=True)
def here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    lines = [f"{label},{video},{start_s},{start_s + 10},val" for label, video, start_s in ROWS]
    (tmp_path / "val.csv").write_text("\n".join(["label,youtube_id,time_start,time_end,split", *lines]))


def make_manifest(tmp_path, name, *flags, tables=("val.csv",)):
    for label, video, start_s in ROWS:
        file = tmp_path / "videos" / label / name.format(video=video, start_s=start_s, end_s=start_s + 10)
        file.parent.mkdir(parents=True, exist_ok=True)
        file.touch()
    command = "manifest kinetics --videos videos --out clips.parquet --annotations"
    assert main([*command.split(), *tables, *flags]) == 0
    return pd.read_parquet("clips.parquet")["uri"].tolist(), json.loads((tmp_path / "clips.report.json").read_text())


@pytest.mark.parametrize("flags", [(), ("--bad-rows", "report")])
def test_all_rows_of_a_contested_file_are_left_out_and_listed(tmp_path, flags):
    files, report = make_manifest(tmp_path, "{video}.mp4", *flags)
    assert files == ["piano/aaaaaaaaaaa.mp4", "keyboard/bbbbbbbbbbb.mp4"]
    assert [row["line"] for row in report["bad"]] == [5, 6, 7]
    assert (report["annotated"], report["found"], report["duplicates"]) == (6, 2, ["piano/aaaaaaaaaaa.mp4"])


@pytest.mark.parametrize("flags", [(), ("--bad-rows", "report")])
@pytest.mark.parametrize("tables", [("test.csv", "unlabelled.csv"), ("unlabelled.csv", "test.csv")])
def test_a_row_without_a_label_contests_none_and_hides_no_contest(tmp_path, tables, flags):
    rows = pd.read_csv("val.csv").assign(split="test")
    rows.to_csv("test.csv", index=False)
    rows.drop(columns="label").to_csv("unlabelled.csv", index=False)
    files, _ = make_manifest(tmp_path, "{video}.mp4", *flags, tables=tables)
    assert files == ["piano/aaaaaaaaaaa.mp4", "keyboard/bbbbbbbbbbb.mp4"]
    assert pd.read_parquet("clips.parquet").filter(like="label").squeeze().tolist() == [1, 0]


def test_segments_with_files_of_their_own_stay(tmp_path):
    files, report = make_manifest(tmp_path, "{video}_{start_s:06}_{end_s:06}.mp4")
    assert (len(files), len(report["duplicates"]), report["bad"]) == (4, 2, [])


def test_the_users_own_table_is_still_refused(tmp_path, capsys):
    (tmp_path / "a.mp4").touch()
    (tmp_path / "own.csv").write_text("path,split,label\na.mp4,train,x\na.mp4,train,y\n")
    assert main(["manifest", "csv", "--videos", ".", "--annotations", "own.csv", "--out", "clips.parquet"]) == 1
    assert "separated by '|'" in capsys.readouterr().err
