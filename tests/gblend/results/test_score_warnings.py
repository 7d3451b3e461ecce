"""Warnings beside the score of `auto` need evidence."""

import numpy as np
import pyarrow as pa
import pytest
from PIL import ExifTags, Image

import gblend as gb
from gblend.automl.clip_checks import length_to_loop_s
from gblend.data.clip_contents import read_contents
from gblend.data.clip_index import read_index
from gblend.inspection.file_properties import are_portrait, file_properties
from gblend.pipelines.media.root import MediaRoot
from gblend.results.score_warnings import duplicate_warnings, prediction_warnings
from gblend.results.shortcuts import find_shortcuts
from gblend.scoring.guessing import guess
from gblend.storage.dataset_files import read_dataset_info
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


@pytest.mark.parametrize(("clips", "right", "text"), [(4, 2, "too few"), (10_000, 5030, "no better than guessing")])
def test_only_enough_clips_show_that_a_model_guesses(clips, right, text):
    labels = np.arange(clips) % 2
    log_probs = np.eye(2)[labels ^ (np.arange(clips) >= right)] - 1
    (found,) = prediction_warnings(log_probs, labels, [*"ab"], value=right / clips, guess=guess([labels], "accuracy"))
    assert text in found.text


def test_the_properties_are_those_of_the_upright_source_file_and_an_image_has_no_length(tmp_path):
    write_media(tmp_path / "a.mkv", pts_s=steady(1.0), waveform=tone(440, seconds=1.0, rate=8000), rate=8000)
    turned = Image.Exif()
    turned[ExifTags.Base.Orientation] = 6
    Image.new("RGB", (64, 48)).save(tmp_path / "b.jpg", exif=turned)
    data = dataset_of(tmp_path, {"a.mkv": "a", "b.jpg": "b"}, "rgb")
    info = read_dataset_info(data)
    index = read_index(data, info, "train", ())
    contents, is_portrait = read_contents(data, index), are_portrait(data, info, index)
    found = file_properties(contents, index.uris, media=MediaRoot(url=str(tmp_path)), is_portrait=is_portrait)
    assert {uri: [each.format(each.values[at]) for each in found] for at, uri in enumerate(index.uris)} == {
        "a.mkv": ["1 s", "video or audio", "audio", "64 x 48 px", "25 fps", "SDR", "8000 Hz"],
        "b.jpg": ["nan s", "only an image", "none", "48 x 64 px", "nan fps", "SDR", "nan Hz"],
    }


def test_audio_is_repeated_up_to_the_length_of_a_rare_class(tmp_path):
    labels = {f"{at}.wav": "long" if at < 3 else "short" for at in range(70)}
    for at, (name, label) in enumerate(labels.items()):
        write_media(tmp_path / name, waveform=tone(300 + at, seconds=3.0 if label == "long" else 0.3))
    assert length_to_loop_s(dataset_of(tmp_path, labels, "waveform")) == 3


def dataset_of(folder, labels, modality):
    rows = [{"path": path, "label": label, "split": "train"} for path, label in labels.items()]
    clips = gb.Manifest.from_table(pa.Table.from_pylist(rows), videos=folder)
    return gb.preprocess(clips, out=folder / "data", modalities=[modality]).path
