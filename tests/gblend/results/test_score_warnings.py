"""Warnings beside the score of `auto` need evidence."""

import numpy as np
import pyarrow as pa

from gblend.inspection.file_properties import file_properties
from gblend.results.score_warnings import duplicate_warnings, prediction_warnings
from gblend.results.shortcuts import find_shortcuts
from gblend.scoring.guessing import guess
from tests.support.media import steady, tone, write_media


def test_a_model_that_never_predicts_the_rare_class_is_no_better_than_guessing():
    labels = np.repeat([0, 1], [57, 3])

    def texts(predicted):
        value, guessed = float((predicted == labels).mean()), guess([labels], "accuracy")
        found = prediction_warnings(np.eye(2)[predicted] - 1, labels, ["noise", "call"], value=value, guess=guessed)
        return " ".join(each.text for each in found)

    assert "no better than guessing. The model does not find 'call' (0 of 3 clips)" in texts(0 * labels)
    assert texts(labels) == ""


def test_a_shortcut_of_one_class_is_found_and_chance_gives_none():
    rng, labels, folds = np.random.default_rng(0), np.arange(60) % 6, np.arange(60) % 5
    truth = np.eye(6, dtype=bool)[labels]
    (found,) = find_shortcuts(np.where(labels == 2, 25.0, rng.choice([24.0, 30.0], 60)), truth, folds)
    assert (found.label, found.low, found.high) == (2, 25, 25)
    assert sum(bool(find_shortcuts(rng.random(60), truth, folds)) for _ in range(50)) <= 2


def test_only_duplicates_across_the_users_split_are_named():
    sets, is_test = np.array([0, 0, 2, 2, 4]), np.array([False, False, False, True, True])
    (warning,) = duplicate_warnings(sets, [*"abcde"], sides=is_test, split="test", are_joined=True)
    assert "1 of the 2 test clips, such as d and c." in warning.text


def test_the_properties_are_those_of_the_source_file(tmp_path):
    write_media(tmp_path / "a.mkv", pts_s=steady(1.0), waveform=tone(440, seconds=1.0, rate=8000), rate=8000)
    contents = pa.Table.from_pylist([{"duration_s": 1.0, "has_rgb": True, "has_audio": True, "silent": False}])
    found = [each.format(each.values[0]) for each in file_properties(contents, ["a.mkv"], videos=str(tmp_path))]
    assert found == ["1 s", "audio", "64 x 48 px", "25 fps", "8000 Hz"]
