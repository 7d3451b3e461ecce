"""The way of the manual's page on events, with videos in which events are seen and heard at known times."""

import json
import re
import shutil

import numpy as np
import pytest

from gblend.jobs.cli import main
from tests.support.commands import commands_in
from tests.support.event_videos import random_events, write_event_video
from tests.support.paths import ROOT

pytestmark = pytest.mark.in_process

VIDEOS = ("sea", "wood", "lake", "town", "farm", "hill", "road")
SECONDS = 30.0
SMALLER = {
    "preprocess": "--rgb.short-side-px 32",
    "train": "--input.scale-px 16 --input.crop-px 16 --model.visual-layers 1 --model.audio-layers 1",
}
"""Flags that are added to the commands, because these events need no more."""


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    """Videos, a table of their events, and what the commands of the page make of them."""
    folder = tmp_path_factory.mktemp("events")
    rng, rows = np.random.default_rng(0), ["file,start,end,label\n"]
    for number, name in enumerate(VIDEOS):
        events = random_events(rng, seconds=SECONDS)
        write_event_video(folder / "videos" / f"{name}.mp4", events, seconds=SECONDS, seed=number)
        rows += [f"{name}.mp4,{start},{end},{label}\n" for start, end, label in events]
    (folder / "events.csv").write_text("".join(rows))
    events = random_events(rng, seconds=SECONDS)
    write_event_video(folder / "new.mp4", events, seconds=SECONDS, seed=99)
    (folder / "new").mkdir()
    shutil.copy(folder / "new.mp4", folder / "new")
    rows = [f"new.mp4,{start},{end},{label}\n" for start, end, label in events]
    (folder / "truth.csv").write_text("".join(["file,start,end,label\n", *rows]))
    page = "".join(re.findall(r"```sh\n(.*?)```", (ROOT / "docs" / "events.md").read_text(), flags=re.DOTALL))
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(folder)
        for command in commands_in(page):
            assert main([*command, *SMALLER.get(command[0], "").split()]) == 0, command
    return folder


def evaluate(folder, *options):
    out = folder / "scores.json"
    command = ["evaluate", "--run", str(folder / "run"), "--events", "--stride-s", "0.5", "--out", str(out)]
    return main([*command, *options]), out


@pytest.mark.slow
def test_the_events_of_an_unseen_video_are_found(folder):
    status, out = evaluate(folder, "--annotations", str(folder / "truth.csv"), "--videos", str(folder / "new"))
    assert status == 0
    scores = json.loads(out.read_text())
    assert scores["right_seconds"] > 0.9
    assert scores["average_precision"]["mean"]["0.5"] > 0.9
    truth = [line.split(",") for line in (folder / "truth.csv").read_text().splitlines()[1:]]
    found = [(event["start_s"], event["label"]) for event in scores["events"]]
    assert [label for _, label in found] == [label for *_, label in truth]
    for (start_s, _), (_, known, *_) in zip(found, truth, strict=True):
        assert abs(start_s - float(known)) <= 0.5


@pytest.mark.slow
def test_videos_of_the_test_split_are_scored(folder):
    scores = json.loads((folder / "run" / "evaluation" / "test-over-time.json").read_text())
    rows = [line.split(",") for line in (folder / "clips.events.csv").read_text().splitlines()[1:]]
    videos = {video for video, split, *_ in rows if split == "test"}
    assert {event["file"] for event in scores["events"]} <= videos
    assert scores["films"] == len(videos)
    assert scores["annotated"] == sum(video in videos for video, *_ in rows)


@pytest.mark.slow
def test_what_counts_as_an_event_is_chosen_on_val_alone(folder, tmp_path, capsys):
    chosen = folder / "run" / "evaluation" / "event-rules.json"
    before = chosen.read_text()
    assert json.loads(before)["films"] >= 1
    lines = (folder / "clips.events.csv").read_text().splitlines()
    other = tmp_path / "other.csv"  # In the test videos, everything is called something else.
    other.write_text("\n".join(re.sub("[a-z]+$", "car", line) if ",test," in line else line for line in lines))
    chosen.unlink()
    assert evaluate(folder, "--annotations", str(other), "--videos", str(folder / "videos"))[0] == 0
    assert chosen.read_text() == before
    capsys.readouterr()
    assert main(["predict", "--run", str(folder / "run"), str(folder / "new.mp4"), "--stride-s", "0.5"]) == 0
    assert "of val)" in capsys.readouterr().err


@pytest.mark.slow
def test_what_is_missing_is_said_in_one_line(folder, capsys):
    table = str(folder / "clips.events.csv")
    for options, reason in (
        (["--clips", "3"], "--clips changes nothing with --events; leave it out"),
        ([], "--events needs --annotations"),
        (["--annotations", table, "--videos", str(folder / "new")], "videos to score exists below"),
    ):
        assert evaluate(folder, *options)[0] == 1
        assert reason in capsys.readouterr().err
    (folder / "bad").mkdir()
    (folder / "bad" / "new.mp4").write_bytes(b"no video")
    assert evaluate(folder, "--annotations", str(folder / "truth.csv"), "--videos", str(folder / "bad"))[0] == 1
    assert "none of the 1 videos could be predicted" in capsys.readouterr().err
    assert main(["evaluate", "--run", str(folder / "run"), "--annotations", table]) == 1
    assert "add --events" in capsys.readouterr().err
