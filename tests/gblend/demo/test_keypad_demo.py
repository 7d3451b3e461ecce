"""The videos of the keypad demo, and the sentences with which it ends."""

import pytest

from gblend.demo import keypad
from gblend.demo.keypad_jobs import Accuracies, Summary


@pytest.fixture(autouse=True)
def few_clips(monkeypatch):
    monkeypatch.setattr(keypad, "CLIPS", {"train": 2, "test": 1})


def test_a_second_start_replaces_a_missing_video_and_touches_no_other(tmp_path):
    keypad.write_videos(tmp_path, seed=3, replaces=False)
    lost, *kept = sorted(tmp_path.rglob("*.mov"))
    content = lost.read_bytes()
    changed_ns = [path.stat().st_mtime_ns for path in kept]
    lost.unlink()
    keypad.write_videos(tmp_path, seed=3, replaces=False)
    assert lost.read_bytes() == content
    assert [path.stat().st_mtime_ns for path in kept] == changed_ns


def test_another_seed_draws_other_videos_under_the_same_names():
    first, second = (dict(keypad.make_videos(seed)) for seed in (0, 1))
    assert [*first] == [*second] == ["train/0/train0.mov", "train/1/train1.mov", "test/0/test0.mov"]
    assert len({*first.values(), *second.values()}) == 6


def test_the_summary_names_a_winner_that_is_not_the_method_of_the_paper():
    scores = Accuracies(frames=0.9, naive=0.8, equal=0.85, online=0.82, winner=0.95)
    lines = str(Summary(accuracies=scores, winner_trial=1, winner_method="probe-free")).splitlines()
    assert [line.split()[-1] for line in lines[2:7]] == ["0.900", "0.800", "0.850", "0.820", "0.950"]
    assert "naive training scored 0.100 below the frames alone, and the winner 0.150 above naive" in lines[-3]
    assert lines[-2] == "The winner is not the paper's method, but gblend's variant of it: probe-free."


def test_the_summary_follows_scores_that_do_not_show_the_effect():
    scores = Accuracies(frames=0.8, naive=0.9, equal=0.85, online=0.87, winner=0.87)
    summary = Summary(accuracies=scores, winner_trial=0, winner_method="online")
    differences, winner, caveat = str(summary).splitlines()[-3:]
    assert "naive training scored 0.100 above the frames alone, and the winner 0.030 below naive" in differences
    assert winner.startswith("The winner is the paper's method")
    assert "generated" in caveat
    assert "one seed" in caveat
