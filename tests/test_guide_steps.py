"""The training commands of the guides give the model and the optimizer what their pages say.

The frames and the crops have a sixteenth of the guides' size, the models are narrow, and all clips are one batch.
Methods, epochs, schedules, windows and augmentation are the guides'.
"""

from collections import Counter

import numpy as np
import pytest
from scipy import stats

from gblend.jobs.cli import main
from gblend.schemas import Task
from tests.support.recorded_steps import (
    FPS,
    FRAMES,
    HOP_S,
    recording_steps,
    single_labels,
    windows_by_clip,
    write_timed_clips,
)
from tests.test_guides import ONE_AUDIO_BLOCK, ONE_CPU, guide_commands, with_flags, write_checkpoints

pytestmark = [pytest.mark.slow, pytest.mark.release, pytest.mark.in_process]

TRAINED_CLIPS = 5
"""One more is held out."""

SMALL = f"{ONE_CPU} --input.crop-px 14 --input.scale-px 16 --input.jitter-px 16 20 --blend.holdout-share 0.17"

NARROW = (
    f"{ONE_AUDIO_BLOCK} --model.visual-depth None --model.visual-layers 1 --model.visual-width 2 --model.fused-hidden 8"
)

FALSE_ALARM = 1e-6

RUN_STREAM = 0


def record_runs(guide, directory, flags):
    """Return the steps of each run of a guide's comparison, with those of its probes and its refit."""
    (command,) = [each for each in guide_commands(guide, directory) if each[0] == "compare"]
    with recording_steps() as steps:
        assert main(with_flags(command, f"{SMALL} {flags}")) == 0
    runs = []
    for step in steps:
        has_trained = bool(runs) and any(each.stream == RUN_STREAM for each in runs[-1])
        is_first = (step.epoch, step.number) == (0, 0) and step.stream in (RUN_STREAM, RUN_STREAM + 1)
        if not runs or (is_first and has_trained):
            runs.append([])
        runs[-1].append(step)
    return runs


def assert_every_clip_in_each_pass(run, *, epochs, passes):
    own = [step for step in run if step.stream == RUN_STREAM]
    assert [(step.epoch, step.number) for step in own] == [*np.ndindex(epochs, passes)]
    assert all(sorted(step.clips) == [*range(TRAINED_CLIPS)] for step in run)


def assert_random_windows(run, *, frames):
    """Starts are uniform, half of the windows are mirrored, and half have the scale of 320 px."""
    windows = [window for of_clip in windows_by_clip(run).values() for window in of_clip]
    assert all(window.frames == tuple(range(window.frames[0], window.frames[0] + frames)) for window in windows)
    starts = np.bincount([window.frames[0] for window in windows])
    assert len(starts) == FRAMES - frames + 1
    assert stats.chisquare(starts).pvalue > FALSE_ALARM
    sides = Counter(window.side_px for window in windows)
    assert sides.keys() == {14, round(14 * 256 / 320)}
    for count in (sides[14], sum(window.is_mirrored for window in windows)):
        assert stats.binomtest(count, len(windows)).pvalue > FALSE_ALARM
    assert {window.top_px for window in windows if window.side_px == 14} == {0, 1, 2}
    assert len({window.left_px for window in windows if window.side_px == 14}) > 8  # Of 11 places.


def assert_audio_of_the_frames(run):
    for step in run:
        for window, (first_s, last_s) in zip(step.windows, step.audio_s, strict=False):
            assert first_s == pytest.approx(window.frames[0] / FPS, abs=2 * HOP_S)
            assert last_s == pytest.approx((window.frames[-1] + 1) / FPS, abs=3 * HOP_S)


def assert_sgd(run, *, rate, warmup_epochs, milestones, weight_decay, epochs, passes):
    """Probes follow the run's schedule, and the refit goes through all of it in its two epochs."""
    for step in run:
        epoch = (step.epoch + step.number / passes) * (epochs / 2 if step.stream == 1 + epochs else 1)
        expected = rate * min(1, epoch / warmup_epochs) / 10 ** sum(epoch + 1e-6 > each for each in milestones)
        options = {"name": "SGD", "momentum": 0.9, "nesterov": False, "weight_decay": weight_decay}
        assert {name: step.optimizer[name] for name in options} == options
        assert [*step.optimizer["rates"]] == [pytest.approx(expected)]


PAPER_SGD = {"rate": 0.08, "warmup_epochs": 10, "milestones": (20, 30, 40), "weight_decay": 1e-4, "epochs": 45}


def test_kinetics_shows_five_windows_of_each_clip_in_an_epoch(tmp_path):
    write_timed_clips(tmp_path / "data", single_labels(TRAINED_CLIPS + 1))
    runs = record_runs("kinetics", tmp_path, NARROW)
    assert len(runs) == 6
    for run in runs:
        assert_every_clip_in_each_pass(run, epochs=45, passes=5)
        assert_sgd(run, **PAPER_SGD, passes=5)
        assert_audio_of_the_frames(run)
        if run[0].branches == ("logmel",):
            starts_s = {}
            for step in run:
                for clip, (first_s, _) in zip(step.clips, step.audio_s, strict=True):
                    starts_s.setdefault((step.epoch, clip), set()).add(first_s)
            assert np.mean([len(each) for each in starts_s.values()]) > 4.5  # Five draws of 30 starts give 4.68.
        else:
            assert_random_windows(run, frames=16)
            assert np.mean([len(set(windows)) for windows in windows_by_clip(run).values()]) > 4.95

    (online,) = [run for run in runs if run[0].stream != RUN_STREAM]
    probe_starts = {step.stream - 1 for step in online} - {RUN_STREAM - 1, 45}
    assert probe_starts == {0, *range(10, 45, 5)}


def test_audioset_samples_no_class_and_clips_the_gradient_of_the_authors_weights(tmp_path):
    task = Task(name="event", kind="multi", classes=tuple(f"c{at}" for at in range(527)))
    labels = [{"event": [0, *range(1 + 80 * at, 1 + 80 * at + at**2)]} for at in range(TRAINED_CLIPS + 1)]
    write_timed_clips(tmp_path / "data", labels, (task,))
    runs = record_runs("audioset", tmp_path, NARROW)
    assert [run[0].loss_weights for run in runs] == [
        {"fused": 1.0},
        pytest.approx({"rgb": 0.384, "logmel": 0.239, "fused": 0.377}),
    ]
    for run in runs:
        assert_every_clip_in_each_pass(run, epochs=45, passes=1)
        assert_random_windows(run, frames=16)
        assert_audio_of_the_frames(run)
        assert_sgd(run, **PAPER_SGD, passes=1)
        assert max(step.gradient_norm for step in run) == pytest.approx(5, rel=1e-4)


def test_epic_kitchens_trains_everything_on_32_frames_with_the_schedule_of_slowfast(tmp_path):
    tasks = tuple(Task(name=name, kind="single", classes=("a", "b")) for name in ("verb", "noun"))
    labels = [{"verb": at % 2, "noun": at // 3} for at in range(TRAINED_CLIPS + 1)]
    write_timed_clips(tmp_path / "data", labels, tasks)
    runs = record_runs("epic-kitchens", tmp_path, f"{write_checkpoints(tmp_path)} --model.visual-width 4")
    assert len(runs) == 5
    for run in runs:
        assert_every_clip_in_each_pass(run, epochs=30, passes=1)
        assert_sgd(run, rate=0.005, warmup_epochs=1, milestones=(20, 25), weight_decay=2e-4, epochs=30, passes=1)
        assert_audio_of_the_frames(run)
        assert not any(step.has_frozen_parameters for step in run if step.stream == RUN_STREAM)
        if run[0].branches != ("logmel",):
            assert_random_windows(run, frames=32)
