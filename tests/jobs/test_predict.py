"""`gblend predict`: a file says what its shard says; what cannot be predicted is a line and not the end."""

import csv
import io
import json
import re
import shutil
from dataclasses import replace
from pathlib import Path

import numpy as np
import pyarrow as pa
import pytest

from gblend.data.choose_window import Views
from gblend.inference.clip_prediction import (
    clip_from_rows,
    predict_windows,
    require_media_modalities,
    required_modalities,
)
from gblend.inference.file_decoding import FileDecoder
from gblend.inference.file_prediction import decode_job
from gblend.inference.inputs.sources import Source
from gblend.jobs.cli import main
from gblend.pipelines.decoding.clip_types import DecodeLimits
from gblend.pipelines.decoding.subprocess_client import shared_decoder
from gblend.pipelines.media.root import MediaRoot
from gblend.pipelines.settings import PreprocessConfig
from gblend.pipelines.shards.write_shard import write_shard
from gblend.runs.evaluation import measure_views, open_evaluation
from gblend.runs.trained_network import load_trained
from gblend.schemas import (
    DatasetInfo,
    FeatureSpec,
    FlowSpec,
    RgbSpec,
    ShardEntry,
    TensorSpec,
    manifest_schema,
    shard_name,
)
from gblend.scoring.head_outputs import split_refit
from gblend.scoring.predictors import predictors
from tests.support.media import gray_level, steady, tone, write_media
from tests.support.noisy_dataset import ACTION, CONFIG, EVENT, train_on

FEATURES = FeatureSpec(rgb=RgbSpec(fps=10.0, short_side_px=16), flow=FlowSpec(bound_px=4.0))
TASKS = (ACTION, EVENT)
COUNTS = {"train": 12, "val": 3, "test": 4}
VIEWS = Views(windows_in_time=3, crops="three")


def ask(trained, clip, views):
    return predict_windows(trained, [[clip]], views=views, spec=trained.inputs.features)[0]


def frame(i: int, level: int) -> np.ndarray:
    image = gray_level(level, height=24, width=32)
    image[4:12, (2 * i) % 24 : (2 * i) % 24 + 8] = 255
    return image


@pytest.fixture(scope="module")
def made(tmp_path_factory) -> tuple[str, Path]:
    """A dataset made by the pipeline, and its videos; one of test has no audio, one of each split is short."""
    root = tmp_path_factory.mktemp("predict")
    videos, entries = root / "videos", []
    job = PreprocessConfig(manifest="", out=str(root / "data"), videos=str(videos), features=FEATURES)
    for split, count in COUNTS.items():
        rows = []
        for i in range(count):
            seconds = 0.3 if i == 1 else 0.9
            name = f"{split}-{i}.mkv"
            write_media(
                videos / name,
                pts_s=steady(seconds),
                image=lambda at, i=i: frame(at, 40 + 60 * (i % 3)),
                waveform=None if split == "test" and i == 2 else tone(300.0 * (1 + i % 3), seconds=seconds),
            )
            labels = {"label.action": i % 3, "label.event": [at for at in (0, 1) if (i + at) % 2]}
            rows.append({"clip_id": name, "uri": name, "split": split, "group": name, **labels})
        write_shard(shard_name(split, 0), pa.Table.from_pylist(rows, manifest_schema(TASKS)), job)
        entries.append(ShardEntry(split=split, name=shard_name(split, 0), clips=count))
    info = DatasetInfo(tasks=TASKS, features=FEATURES, shards=tuple(entries), counts={}, present={}, versions={})
    (root / "data" / "dataset.json").write_text(info.dumps())
    return str(root / "data"), videos


@pytest.fixture(scope="module")
def equal(made, tmp_path_factory) -> str:
    return train_on(made[0], tmp_path_factory.mktemp("equal"), "equal")


def predicted(run: str, file: Path, views: Views = VIEWS):
    trained = load_trained(run)
    job = decode_job(trained, limits=DecodeLimits())
    (found,) = FileDecoder.of(trained, job, views).decode(
        [Source(name="", entry=MediaRoot(url=str(file.parent)).entry(file.name))], shared_decoder()
    )
    return ask(trained, clip_from_rows(dict(found.batches), trained, frames=found.presence["frames"]), views)


def of_shards(run: str, data: str) -> list[dict[str, np.ndarray]]:
    """Per clip of test, what evaluation averages and joins."""
    trained, test = open_evaluation(run, data, "test", VIEWS)
    clips = [{} for _ in test.clips.index.clip_ids]
    of_heads, refitted = split_refit(measure_views(trained, test.clips))
    for key, outputs in of_heads.items():
        logged = {head: (outputs.log_probs[at], outputs.counted[at]) for at, head in enumerate(outputs.heads)}
        if trained.choices:
            joined = predictors(outputs, trained.choices[key])
            logged |= {way: (one.log_probs, one.has_prediction) for way, one in joined}
        if refitted:
            logged["refit"] = refitted[key].log_probs[0], refitted[key].counted[0]
        for name, (log_probs, counted) in logged.items():
            for at in np.flatnonzero(counted):
                clips[at][f"{key}/{name}"] = np.exp(log_probs[at])
    return clips


def test_a_file_says_what_the_shard_made_of_it_says(made, equal):
    data, videos = made
    for number, expected in enumerate(of_shards(equal, data)):
        found = predicted(equal, videos / f"test-{number}.mkv").probabilities
        assert found.keys() == expected.keys()
        for name, values in expected.items():
            np.testing.assert_allclose(found[name], values, rtol=1e-4, err_msg=name)


def test_a_network_of_frames_alone_is_asked_at_the_same_moments_without_computing_flow(made, tmp_path):
    data, videos = made
    run = train_on(data, tmp_path, "uni:rgb", replace(CONFIG, epochs=1))
    assert required_modalities(load_trained(run)) == ("rgb",)
    for number, expected in enumerate(of_shards(run, data)):
        found = predicted(run, videos / f"test-{number}.mkv").probabilities
        assert found.keys() == expected.keys() == {"action/rgb", "event/rgb"}
        for name, values in expected.items():
            np.testing.assert_allclose(found[name], values, rtol=1e-4)


@pytest.mark.parametrize("policy", ["zero", "drop"])
def test_without_audio_heads_that_need_it_say_so_and_the_fused_one_follows_the_policy(made, equal, policy):
    trained = load_trained(equal)
    trained = replace(trained, config=replace(trained.config, missing=policy))
    job = decode_job(trained, limits=DecodeLimits())
    (row,) = FileDecoder.of(trained, job, VIEWS).decode(
        [Source(name="", entry=MediaRoot(url=str(made[1])).entry("test-2.mkv"))], shared_decoder()
    )
    found = ask(trained, clip_from_rows(dict(row.batches), trained, frames=row.presence["frames"]), VIEWS)
    needs_all = {f"{task}/{way}" for task in ("action", "event") for way in ("fused", "refit")}
    silent = {"action/logmel", "event/logmel"} | (needs_all if policy == "drop" else set())
    assert found.missing.keys() == silent
    assert found.missing["event/logmel"] == "no audio"
    if policy == "drop":
        assert found.missing["action/fused"].startswith("no audio (trained with --missing drop")
    assert {"action/rgb", "action/stack", "event/mean"} <= found.probabilities.keys()


def test_a_column_of_the_users_own_cannot_come_from_a_video(equal):
    trained = load_trained(equal)
    spec = TensorSpec(shape=(2,), mean=(0.0, 0.0), sd=(1.0, 1.0), sha256="")
    trained = replace(trained, inputs=replace(trained.inputs, columns={"logmel": spec}))
    with pytest.raises(ValueError, match="reads 'logmel', a column of your own, which a video file does not hold"):
        require_media_modalities(trained)


def lines_of(capsys) -> list[dict]:
    return [json.loads(line) for line in capsys.readouterr().out.splitlines()]


def test_classes_come_by_name_the_likeliest_first(made, equal, capsys):
    assert main(["predict", "--run", equal, "--top", "2", "--clips", "1", str(made[1] / "test-0.mkv")]) == 0
    (line,) = lines_of(capsys)
    best = line["predictions"]["action/stack"]
    full = predicted(equal, made[1] / "test-0.mkv", Views(windows_in_time=1)).probabilities["action/stack"]
    order = np.argsort(-full)[:2]
    assert [one["class"] for one in best] == [ACTION.classes[at] for at in order]
    assert [one["probability"] for one in best] == pytest.approx(full[order], rel=1e-5)
    assert {one["class"] for one in line["predictions"]["event/fused"]} == set(EVENT.classes)
    assert (line["predict_by"], line["duration_s"]) == ("stack", pytest.approx(0.88))  # 22 frames, 25 a second


def test_a_line_begins_with_the_prediction_of_the_main_predictor_for_every_task(made, equal, capsys):
    assert main(["predict", "--run", equal, "--clips", "1", str(made[1] / "test-0.mkv")]) == 0
    (line,) = lines_of(capsys)
    assert list(line)[:3] == ["class", "probability", "file"]
    for task in ("action", "event"):
        best = line["predictions"][f"{task}/stack"][0]
        is_named = task == "action" or best["probability"] >= 0.5
        assert (line["class"][task], line["probability"][task]) == (tuple(best.values()) if is_named else (None, None))


def test_events_of_every_task_go_to_a_table_and_a_broken_video_costs_only_itself(made, equal, tmp_path, capsys):
    (tmp_path / "broken.mp4").write_bytes(b"\0" * 5000)
    video, out = str(made[1] / "test-0.mkv"), tmp_path / "events.csv"
    always = ["--stride-s", "0.3", "--threshold", "0", "--smooth", "1"]
    assert main(["predict", "--run", equal, *always, "--out", str(out), str(tmp_path / "broken.mp4"), video]) == 0
    assert "broken.mp4\n  error: " in capsys.readouterr().err
    with out.open(newline="") as table:
        rows = list(csv.DictReader(table))
    assert {row["file"] for row in rows} == {video}
    # Each moment has one action, and every label of the multi-label task, whose threshold is 0.
    spans = {row["class"]: (float(row["start"]), float(row["end"])) for row in rows}
    assert spans["event/x"] == spans["event/y"] == (0.0, pytest.approx(0.88))
    lengths = [end - start for name, (start, end) in spans.items() if name.startswith("action/")]
    assert sum(lengths) == pytest.approx(0.88)


def test_label_studio_gets_frames_at_the_rate_of_its_project(made, equal, capsys):
    always = ["predict", "--run", equal, str(made[1] / "test-0.mkv"), "--stride-s", "0.3", "--threshold", "0"]
    for flags, last in (([], 21), (["--frame-rate", "50"], 44)):  # The video lasts 0.88 s.
        assert main([*always, "--format", "label-studio", *flags]) == 0
        (task,) = json.loads(capsys.readouterr().out)
        results = task["predictions"][0]["result"]
        assert max(each["end"] for result in results for each in result["value"]["ranges"]) == last
    assert main([*always, "--format", "csv", "--frame-rate", "50"]) == 1
    assert "--frame-rate changes nothing without --format label-studio" in capsys.readouterr().err


@pytest.mark.slow
def test_subtitles_of_several_videos_go_to_a_folder_and_text_to_the_terminal(made, equal, tmp_path, capsys):
    videos = [str(made[1] / f"test-{i}.mkv") for i in (0, 3)]
    always = ["predict", "--run", equal, "--stride-s", "0.5", "--threshold", "0"]
    assert main([*always, "--format", "srt", "--out", str(tmp_path / "subtitles"), *videos]) == 0
    assert sorted(path.name for path in (tmp_path / "subtitles").iterdir()) == ["test-0.srt", "test-3.srt"]
    capsys.readouterr()
    assert main([*always, "--format", "table", videos[0]]) == 0
    assert capsys.readouterr().out.startswith(f"{videos[0]}: 3 events in 00:00:00\n  class")
    assert main([*always, "--json", *videos]) == 0
    document = json.loads(capsys.readouterr().out)
    assert [(line["file"], len(line["events"])) for line in document["files"]] == [(videos[0], 3), (videos[1], 3)]


def test_videos_of_the_same_name_have_a_file_each(made, equal, tmp_path):
    videos = []
    for number in range(4):
        folder = tmp_path / f"d{number}"
        folder.mkdir()
        videos.append(str(shutil.copy(made[1] / "test-0.mkv", folder / "cam.mkv")))
    out = tmp_path / "events"
    assert main(["predict", "--run", equal, *videos, "--stride-s", "1", "--format", "srt", "--out", str(out)]) == 0
    assert len(list(out.iterdir())) == 4


def test_one_video_has_its_file_in_the_folder_too(made, equal, tmp_path):
    video, out = str(made[1] / "test-0.mkv"), tmp_path / "events"
    assert main(["predict", "--run", equal, video, "--stride-s", "1", "--format", "srt", "--out", str(out)]) == 0
    assert [path.name for path in out.rglob("*.srt")] == ["test-0.srt"]


def test_events_in_a_named_format_are_printed_beside_a_page(made, equal, tmp_path, capsys):
    video, page = str(made[1] / "test-0.mkv"), tmp_path / "page.html"
    always = ["predict", "--run", equal, video, "--stride-s", "0.2", "--threshold", "0.3", "--page", str(page)]
    assert main([*always, "--format", "csv"]) == 0
    printed = capsys.readouterr().out.splitlines()
    assert "start" in printed[0]
    assert str(page) not in printed
    assert main(always) == 0
    assert capsys.readouterr().out.splitlines() == [str(page)]


def test_a_page_links_the_video_and_changes_no_event(made, equal, tmp_path, capsys):
    video, page, out = str(made[1] / "test-0.mkv"), tmp_path / "page.html", tmp_path / "events.csv"
    always = ["predict", "--run", equal, video, "--stride-s", "0.2", "--threshold", "0.3", "--out", str(out)]
    assert main(always) == 0
    events = out.read_text()
    assert main([*always, "--page", str(page)]) == 0
    assert out.read_text() == events
    assert capsys.readouterr().out.splitlines()[-2:] == [str(page), str(out)]
    text = page.read_text()
    link = re.search('<video src="([^"]*)"', text)
    assert link is not None
    assert (tmp_path / link[1]).samefile(video)
    assert "data:image/webp" in text
    assert "level of the audio" in text


def test_a_file_that_fails_is_a_line_and_the_job_goes_on(made, equal, tmp_path, capsys):
    (tmp_path / "broken.mp4").write_bytes(b"\0" * 5000)
    (tmp_path / "empty").mkdir()
    files = [str(tmp_path / "broken.mp4"), "/nowhere/x.mp4", str(tmp_path / "empty"), str(made[1] / "test-1.mkv")]
    assert main(["predict", equal, *files]) == 0  # the run as the first of the files
    lines = lines_of(capsys)
    assert [line["file"] for line in lines] == files
    assert [line.get("reason") for line in lines] == ["unreadable", "missing-file", "missing-file", None]
    assert lines[1]["error"] == "there is no file /nowhere/x.mp4"
    assert lines[2]["error"] == "the folder holds no media file"
    assert main(["predict", "--run", equal, files[0]]) == 1
    captured = capsys.readouterr()
    assert json.loads(captured.out)["reason"] == "unreadable"
    assert captured.err == "error: none of the 1 files could be predicted; the lines above say why\n"


def test_a_folder_a_list_and_a_link_are_what_they_name(made, equal, tmp_path, capsys, monkeypatch):
    videos = made[1]
    folder = tmp_path / "folder"
    (folder / "inner").mkdir(parents=True)
    (folder / "notes.txt").write_text("no video")
    (folder / "inner" / "a.mkv").write_bytes((videos / "test-0.mkv").read_bytes())
    (folder / "inner" / "a.wav").write_bytes(b"the audio of the video, which is no clip")
    (folder / "out.mkv").symlink_to(videos / "test-0.mkv")
    (tmp_path / "link.mkv").symlink_to(videos / "test-0.mkv")
    monkeypatch.setattr("sys.stdin", io.StringIO(f"{tmp_path / 'link.mkv'}\n\n"))
    assert main(["predict", "--run", equal, "--clips", "1", str(folder), "-"]) == 0
    lines = lines_of(capsys)
    assert [line["file"] for line in lines] == [
        f"{folder}/inner/a.mkv",
        f"{folder}/out.mkv",
        f"{tmp_path}/link.mkv",
    ]
    # What is found in a folder must not lead out of it; what somebody names may.
    assert [line.get("reason") for line in lines] == [None, "outside-root", None]
    assert lines[0]["predictions"] == lines[2]["predictions"]


def test_a_file_named_on_standard_input_is_answered_before_the_next_one_is_named(made, equal, capsys, monkeypatch):
    predictions = []

    def names():
        for number in (0, 3):
            yield f"{made[1]}/test-{number}.mkv\n"
            predictions.append(capsys.readouterr().out)

    monkeypatch.setattr("sys.stdin", names())
    assert main(["predict", "--run", equal, "--clips", "1", "-"]) == 0
    assert [json.loads(prediction)["file"][-5:] for prediction in predictions] == ["0.mkv", "3.mkv"]


def test_the_lines_can_go_to_a_file_which_is_then_the_result(made, equal, tmp_path, capsys):
    file, out = str(made[1] / "test-3.mkv"), tmp_path / "new" / "found.jsonl"
    assert main(["predict", "--run", equal, file]) == 0
    printed = capsys.readouterr().out
    assert main(["predict", "--run", equal, "--out", str(out), file]) == 0
    assert (capsys.readouterr().out, out.read_text()) == (f"{out}\n", printed)


def test_a_csv_file_is_a_table_with_every_probability(made, equal, tmp_path, capsys):
    out, files = (
        tmp_path / "predictions.csv",
        [str(made[1] / "test-3.mkv"), str(made[1] / "test-0.mkv"), "/nowhere/x.mp4"],
    )
    assert main(["predict", "--run", equal, "--out", str(out), *files, "--top", "1"]) == 0
    capsys.readouterr()
    with out.open(newline="") as table:
        rows = list(csv.DictReader(table))
    assert main(["predict", "--run", equal, files[0]]) == 0
    expected = json.loads(capsys.readouterr().out)["predictions"]["action/stack"]
    assert rows[0]["action/class"] == expected[0]["class"]
    for each in expected:
        assert float(rows[0][f"action/{each['class']}"]) == pytest.approx(each["probability"])
    assert [row["file"] for row in rows] == files
    assert (rows[2]["action/class"], rows[2]["error"]) == ("", "there is no file /nowhere/x.mp4")
    assert main(["predict", "--run", equal, "--out", "predictions.xlsx", files[0]]) == 1
    assert "predictions.xlsx would hold JSON lines" in capsys.readouterr().err


def test_a_document_has_all_files_those_that_fail_as_well(made, equal, tmp_path, capsys):
    file = str(made[1] / "test-3.mkv")
    assert main(["predict", equal, file, "/nowhere/x.mp4", "--clips", "1", "--json"]) == 0
    out, err = capsys.readouterr()
    document = json.loads(out)
    assert (document["result"], document["predicted"], document["failed"]) == (None, 1, 1)
    assert [line["file"] for line in document["files"]] == [file, "/nowhere/x.mp4"]
    assert "there is no file /nowhere/x.mp4" in err
    assert main(["predict", equal, "/nowhere/x.mp4", "--json"]) == 1
    assert capsys.readouterr().out == ""


def test_text_begins_with_the_prediction_and_has_a_row_for_every_head_of_a_single_file(made, equal, capsys):
    assert main(["predict", "--run", equal, "--format", "table", str(made[1] / "test-2.mkv")]) == 0
    out = capsys.readouterr().out
    rows = {line.split()[0] for line in out.splitlines() if line.startswith("  ") and line.strip()}
    assert {"action/rgb", "event/stack", "action/refit"} <= rows
    assert "action/logmel: no prediction, no audio" in out
    files = [str(made[1] / f"test-{number}.mkv") for number in (1, 2)]
    assert main(["predict", "--run", equal, "--format", "table", "--top", "1", *files]) == 0
    assert [line.partition(": ")[0] for line in capsys.readouterr().out.splitlines()] == files


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ([], "name a run and at least one file: gblend predict --run RUN FILE..."),
        (["--top", "0", "x.mp4"], "top must be at least 1, got 0"),
        (["--stride-s", "0", "x.mp4"], "stride_s must be a positive number of seconds, got 0"),
        (["--stride-s", "1", "--smooth", "2", "x.mp4"], "smooth must be an odd number of steps, got 2"),
        (["--page", "a.html", "x.mp4"], "--page shows when the classes happen; add --stride-s 1"),
        (["--format", "srt", "x.mp4"], "format srt is for events; add --stride-s 1"),
        (["--format", "jsonl", "--out", "a.csv", "x.mp4"], "format jsonl does not fit a.csv"),
        (["--stride-s", "1", "--out", "a.srt", "x.mp4", "y.mp4"], "a file of the format srt describes one video"),
        (["--stride-s", "1", "--out", "a.xlsx", "x.mp4"], "a.xlsx must end with .csv, .jsonl"),
        (["s3://user:secret@bucket/x.mp4"], "a URL must not hold credentials"),
    ],
)
def test_wrong_usage_is_one_line(equal, capsys, arguments, message):
    assert main(["predict", "--run", equal, *arguments]) == 1
    error = capsys.readouterr().err
    assert message in error
    assert "secret" not in error
