"""The videos and the encoder of the keypad demo, and the sentences with which it ends."""

import pytest
import torch

from gblend.demo import keypad
from gblend.demo.audio_mlp import AudioMlp
from gblend.demo.keypad_jobs import SETTINGS, Accuracies, Summary
from gblend.errors import InputError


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


def test_the_summary_has_the_row_of_the_paper_and_names_a_winner_that_is_a_variant():
    scores = Accuracies(frames=0.85, naive=0.75, equal=0.8, online=0.92, winner=0.9)
    lines = str(Summary(accuracies=scores, winner_trial=1, winner_method="probe-free")).splitlines()
    assert [line.split()[-1] for line in lines[2:7]] == ["0.850", "0.750", "0.800", "0.920", "0.900"]
    assert "naive training scored 0.100 below the frames alone" in lines[-3]
    assert "0.170 above naive training, 0.120 above equal weights, and 0.070 above the frames alone" in lines[-3]
    assert lines[-2].endswith("not in the paper: probe-free. On test, it scored 0.020 below trial 0.")


def test_the_summary_follows_scores_that_do_not_show_the_effect():
    scores = Accuracies(frames=0.8, naive=0.9, equal=0.87, online=0.87, winner=0.87)
    summary = Summary(accuracies=scores, winner_trial=0, winner_method="online")
    differences, winner, caveat = str(summary).splitlines()[-3:]
    assert "naive training scored 0.100 above the frames alone" in differences
    assert "0.030 below naive training, the same as equal weights, and 0.070 above the frames" in differences
    assert winner.startswith("The search kept trial 0")
    assert "designed" in caveat
    assert "one seed" in caveat


def test_the_encoder_keeps_the_name_and_the_layers_that_stored_runs_have():
    assert SETTINGS["model"]["encoders"] == {"logmel": "gblend.demo.audio_mlp:AudioMlp"}
    encoder = AudioMlp(1)
    assert {name: tuple(value.shape) for name, value in encoder.state_dict().items()} == {
        "1.running_mean": (1920,),
        "1.running_var": (1920,),
        "1.num_batches_tracked": (),
        "2.weight": (128, 1920),
        "2.bias": (128,),
        "4.weight": (128, 128),
        "4.bias": (128,),
    }
    assert encoder(torch.randn(3, 1, SETTINGS["input"]["mel_frames"], 40)).shape == (3, encoder.output_dim)
    with pytest.raises(InputError, match=r"got 32 of 40; use --input\.mel-frames 48"):
        encoder(torch.randn(3, 1, 32, 40))
