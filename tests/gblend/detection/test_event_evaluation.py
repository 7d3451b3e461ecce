"""Scores of a run that predicts perfectly, without a model: what counts is how predictions and annotations meet."""

import json
from inspect import signature
from types import SimpleNamespace

import numpy as np
import pytest

from gblend.detection import event_evaluation
from gblend.detection.curves import Curves
from gblend.jobs.evaluate import evaluate as evaluate_job
from gblend.pipelines.annotations.events.videos import SourceVideos
from gblend.pipelines.decoding.clip_types import VideoLength
from gblend.pipelines.media.root import MediaRoot
from gblend.schemas.task import Task

TASKS = {
    "tone": Task(name="tone", kind="multi", classes=("low", "high", "other")),
    "size": Task(name="size", kind="single", classes=("big", "other")),
}
LOW = np.array([0, 1, 1, 0], np.float32)
"""Whether the tone is low in each second of every video."""


@pytest.fixture
def notes():
    return ()


@pytest.fixture
def evaluate(tmp_path, monkeypatch, notes):
    def prediction(sources, *_, **__):
        size = np.array([[1, 0]] * 4, np.float32)
        probabilities = {"tone": np.stack([LOW, LOW * 0, LOW * 0], axis=1), "size": size}
        for source in sources:
            curves = Curves(
                file=source.name, length_s=4.0, every_s=1.0, tasks=TASKS, probabilities=probabilities, notes=notes
            )
            yield source, SimpleNamespace(curves=curves)

    videos = SourceVideos(["a.mp4", "b.mp4"], measure=lambda _: VideoLength(length_s=4.0, frames_per_s=25.0))
    for name, value in {
        "load_trained": lambda _: SimpleNamespace(
            inputs=SimpleNamespace(by_key=TASKS), result=SimpleNamespace(unfinished=""), precision_notes=[]
        ),
        "read_run": lambda _: None,
        "notes_on_model": lambda _: [],
        "in_precision": lambda trained, _: trained,
        "window_s": lambda _: 1.0,
        "decode_job": lambda *_, **__: None,
        "LoadedModel": lambda *_, **__: None,
        "VideoPredictor": lambda **_: None,
        "predict_videos": prediction,
        "measured_videos": lambda *_, **__: videos,
    }.items():
        monkeypatch.setattr(event_evaluation, name, value)

    def evaluate(text, name="events.csv", bad_rows="refuse", every=1.0):
        (tmp_path / name).write_text(text)
        flags = {"threshold": None, "smooth": None, "min_duration_s": None, "device": "cpu", "out": ""}
        places = {
            "run": str(tmp_path / "run"),
            "annotations": str(tmp_path / name),
            "media": MediaRoot(url=str(tmp_path)),
        }
        scored = event_evaluation.evaluate_events(**places, bad_rows=bad_rows, split="test", stride_s=every, **flags)
        return {**scored.scores, "summary": scored.summary}

    return evaluate


def test_a_run_of_several_tasks_is_scored_on_those_that_are_annotated(evaluate, tmp_path, lines):
    scores = evaluate("file,split,start,end,label\na.mp4,val,1,3,low\nb.mp4,test,1,3,low\nb.mp4,test,0,1,car\n")
    assert scores["average_precision"]["classes"]["tone/low"]["0.7"] == 1.0
    assert scores["right_seconds"] == 0.75
    assert json.loads((tmp_path / "run/evaluation/event-rules.json").read_text())["films"] == 1
    logged = "\n".join(lines)
    assert "the run has no class car" in logged
    assert "no event is annotated for size" in logged


@pytest.mark.parametrize(
    ("label", "reason"),
    [("car", "none of the annotated classes, car; it knows tone/low"), ("other", "call it size/other or tone/other")],
)
def test_labels_that_name_no_class_are_refused(label, reason, evaluate, tmp_path):
    with pytest.raises(ValueError, match=reason):
        evaluate(f"file,split,start,end,label\na.mp4,val,1,3,{label}\nb.mp4,test,1,3,{label}\n")
    assert not (tmp_path / "run").exists()


def test_what_is_doubtful_about_the_annotations_is_said(evaluate, lines):
    regions = [{"ranges": [{"start": at, "end": at + 48}], "timelinelabels": ["low"]} for at in (25, 2401)]
    result = [{"value": region} for region in regions]
    evaluate(json.dumps([{"data": {"video": "a.mp4"}, "annotations": [{"result": result}]}]), name="export.json")
    logged = "\n".join(lines)
    assert "note: frames are counted at 24 a second" in logged
    assert "note: 1 events begin after the end of their video" in logged


def test_rules_are_not_chosen_on_events_that_the_run_cannot_find(evaluate, tmp_path):
    evaluate("file,split,start,end,label\na.mp4,val,1,3,car\nb.mp4,test,1,3,low\n")
    assert not (tmp_path / "run/evaluation/event-rules.json").exists()


def test_the_time_of_events_that_are_left_out_is_not_scored(evaluate, lines):
    rows = "file,split,start,end,label\nb.mp4,test,1,2,low\nb.mp4,test,2,3,\na.mp4,val,1,3,low\n"
    with pytest.raises(ValueError, match="--bad-rows report"):
        evaluate(rows)
    assert "bad_rows" in signature(evaluate_job).parameters
    scores = evaluate(rows, bad_rows="report")
    assert (scores["right_seconds"], scores["left_out_s"]) == (1.0, 1.0)
    logged = "\n".join(lines)
    assert (
        scores["summary"]
        == "1 video of test, 4 s without 1 s in which events are left out: 100.0% of the seconds are right"
    )
    assert "1 events cannot be used, and are left out" in logged
    scores = evaluate(rows.replace("2,3,", "3,2,low"), bad_rows="report")  # It may be anywhere.
    assert (scores["right_seconds"], scores["left_out_s"]) == (None, 4.0)


def test_steps_need_a_length_also_if_rules_were_chosen_before(evaluate):
    rows = "file,split,start,end,label\na.mp4,val,1,3,low\nb.mp4,test,1,3,low\n"
    evaluate(rows)
    with pytest.raises(ValueError, match="stride_s must be a positive number of seconds, got 0"):
        evaluate(rows, every=0.0)


@pytest.mark.parametrize("notes", [("the file cannot be read to its end",)])
def test_the_scores_name_damaged_videos(evaluate, notes):
    scores = evaluate("file,split,start,end,label\na.mp4,test,1,3,low\nb.mp4,test,1,3,low\n")
    assert f"a.mp4, b.mp4: {notes[0]}" in scores["notes"]
