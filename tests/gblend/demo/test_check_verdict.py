"""The rule by which the check of a cluster passes, and the commands of its jobs."""

import math
from dataclasses import replace

import pyarrow as pa
import pytest

from gblend.demo.check_jobs import CheckSize
from gblend.demo.check_verdict import Hardware, count_correct, evidence_text, find_faults
from gblend.demo.keypad_jobs import JOBS, Accuracies
from gblend.demo.ray_jobs import arguments
from tests.support.commands import assert_taken
from tests.support.paths import ROOT

GOOD = Accuracies(frames=0.85, naive=0.79, equal=0.82, online=0.9, winner=0.9)


def faults_of(accuracies, *, correct_clips=None, **losses_nats):
    correct_clips = round(300 * accuracies.winner) if correct_clips is None else correct_clips
    losses_nats = dict.fromkeys(Accuracies.__slots__, 0.1) | losses_nats
    return find_faults(accuracies, losses_nats, correct_clips=correct_clips, test_clips=300)


def test_the_draws_of_the_guide_pass_with_a_wide_margin():
    lines = (ROOT / "docs/guides/keypad.md").read_text().splitlines()
    draws = [[float(cell) for cell in line.split("|")[2:7]] for line in lines if line.startswith("| 30")]
    assert len(draws) == 5
    for draw in draws:
        lowered = {name: score - 0.2 for name, score in zip(Accuracies.__slots__, draw, strict=True)}
        assert faults_of(Accuracies(**lowered)) == []


def test_the_order_of_the_methods_is_no_condition():
    assert faults_of(Accuracies(frames=0.8, naive=0.95, equal=0.9, online=0.75, winner=0.7)) == []


@pytest.mark.parametrize("score", [0.1, 0.4, math.nan])
@pytest.mark.parametrize(
    ("model", "name"), [("frames", "frames alone"), ("naive", "naive"), ("equal", "equal"), ("online", "online")]
)
def test_one_model_that_has_not_learned_fails_the_check(model, name, score):
    (fault,) = faults_of(replace(GOOD, **{model: score}))
    assert name in fault
    assert "has not learned" in fault


@pytest.mark.parametrize("loss_nats", [0.8, math.nan])
@pytest.mark.parametrize("model", Accuracies.__slots__)
def test_a_model_that_does_not_fit_its_training_clips_fails_the_check(model, loss_nats):
    """So does training in which one of two workers gets wrong labels."""
    (fault,) = faults_of(GOOD, **{model: loss_nats})
    assert f"has not learned its training clips (loss {loss_nats:.2f}, allowed 0.4)" in fault


def test_a_winner_that_guesses_fails_the_check_although_its_predictions_match():
    assert faults_of(replace(GOOD, winner=0.1)) == [
        "the search's winner has not learned (test accuracy 0.100, needs 0.65)"
    ]


@pytest.mark.parametrize(
    ("correct_clips", "passes"), [(264, False), (265, True), (275, True), (276, False), (0, False)]
)
def test_the_predictions_may_differ_from_the_score_by_five_clips(correct_clips, passes):
    faults = faults_of(GOOD, correct_clips=correct_clips)
    assert [f"correct for {correct_clips} of 300 clips" in fault and "270" in fault for fault in faults] == (
        [] if passes else [True]
    )


def test_a_prediction_is_correct_if_it_names_the_folder_of_its_video():
    files = ["s3://bucket/7/test/3/a.mov", "/7/test/3/b.mov", "/7/test/3/c.mov", "/7/test/4/d.mov"]
    assert count_correct(pa.table({"file": files, "label": ["3", "7", None, "4"]})) == 2


def test_runs_on_different_hardware_are_all_named():
    mixed = Hardware(workers=8, devices=("NVIDIA A10G", "NVIDIA L4"), precision="bf16", batch_norm="sync")
    single = Hardware(workers=1, devices=("Tesla T4",), precision="fp32", batch_norm="local")
    assert evidence_text([mixed, single], correct_clips=270, test_clips=300).splitlines() == [
        "The runs were trained by 8 workers on NVIDIA A10G and NVIDIA L4, in bf16, with sync BatchNorm; and by 1 "
        "worker on Tesla T4, in fp32, with local BatchNorm.",
        "The written predictions are correct for 270 of 300 test clips (0.900).",
    ]


@pytest.mark.parametrize(
    ("flag", "count", "training", "prediction"),
    [
        ("workers", 1, "--workers 1", ""),
        ("workers", 4, "--workers 4", ""),
        ("workers", 5, "--workers 5 --batch-norm sync", ""),
        ("gpus", 8, "--gpus 8", " --device cuda --max-cpus 8"),
    ],
)
def test_the_jobs_are_those_of_the_demo_on_other_workers(flag, count, training, prediction, monkeypatch, capsys):
    preprocess, compare, tune, predict = JOBS.values()
    commands = CheckSize(flag=flag, count=count).commands()
    training = training.replace(f"--{flag} {count}", f"--{flag} {count} --check-workers")
    assert commands == [
        preprocess,
        compare.replace("--workers 2", training),
        f"{tune} {training} --max-concurrent 1",
        predict + prediction,
    ]
    stored = [command.replace("$OUT/settings", f"{ROOT}/gblend/demo/keypad_settings") for command in commands]
    assert_taken([arguments(command, "/out")[1:] for command in stored], monkeypatch, capsys)
