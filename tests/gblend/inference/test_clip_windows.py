"""A model on embeddings reads long files in windows of its training length, and wide frames in three crops."""

import json
import shutil
from dataclasses import replace

import numpy as np
import pytest
from PIL import Image

import gblend as gb
from gblend.data.inputs import custom_input
from gblend.schemas import TensorSpec
from gblend.storage.dataset_files import read_dataset_info
from tests.support.audio_models import write_whisper
from tests.support.image_models import write_dinov2
from tests.support.media import steady, write_media
from tests.support.small_classifiers import BLUE, GREY, RED, alarm_model, image, photo_model, write_audio


@pytest.fixture(scope="module")
def alarms(tmp_path_factory):
    root = tmp_path_factory.mktemp("alarms")
    encoder = f"transformers:{write_whisper(root / 'whisper', seconds=30)}"
    with alarm_model(root, encoder, deviation=True, padding=False) as run:
        yield run


def test_a_long_recording_has_the_mean_prediction_of_its_seconds(alarms, tmp_path):
    parts = [(True, 1.0), (False, 3.0), (True, 1.0)]
    (whole,) = alarms.predict(write_audio(tmp_path / "long.wav", *parts))
    seconds = [{"path": "long.wav", "start": second, "end": second + 1} for second in range(5)]
    alone = alarms.predict(seconds, videos=tmp_path)
    assert [each.label for each in alone] == ["alarm", "quiet", "quiet", "quiet", "alarm"]
    assert whole.label == "quiet"
    np.testing.assert_allclose(whole.outputs["fused"], np.mean([each.outputs["fused"] for each in alone], 0), atol=1e-3)
    assert whole.note.endswith("longer than the training clips: mean of 5 windows of 1 s")
    assert whole.note_kinds == ("long-clip",)


@pytest.mark.parametrize("is_from_earlier_release", [False, True])
def test_the_ends_of_a_recording_do_not_decide_and_a_sample_of_windows_is_noted(
    alarms, tmp_path, is_from_earlier_release
):
    run = shutil.copytree(alarms.path, tmp_path / "run")
    if is_from_earlier_release:
        inputs = json.loads((run / "inputs.json").read_text())
        (run / "inputs.json").write_text(json.dumps({key: inputs[key] for key in inputs if "clip_s" not in key}))
    files = [
        write_audio(tmp_path / f"{is_alarm}.wav", (not is_alarm, 0.5), (is_alarm, 19.0), (not is_alarm, 0.5))
        for is_alarm in (True, False)
    ]
    predictions = gb.load_run(run).predict(files)
    assert [each.label for each in predictions] == ["alarm", "quiet"]
    assert "10 windows of 1 s, spread over its 20 s (--clips 20 covers all)" in predictions[0].note


def test_a_model_of_photos_reads_all_of_a_video(photos, tmp_path):
    colours = [RED] + [BLUE] * 3
    pts_s = steady(4.0)
    video = write_media(tmp_path / "a.mkv", pts_s=pts_s, image=lambda at: image(colours[int(pts_s[at])]))
    (prediction,) = gb.load_run(photos / "run").predict(video)
    assert prediction.label == "blue"
    assert prediction.probability == pytest.approx(0.75, abs=0.05)


def test_the_last_window_reaches_the_end_of_a_file(photos, tmp_path):
    pts_s = steady(1.2)
    video = write_media(tmp_path / "a.mkv", pts_s=pts_s, image=lambda at: image(RED if pts_s[at] > 0.9 else BLUE))
    assert gb.load_run(photos / "run").predict(video)[0].probability == pytest.approx(2 / 3, abs=0.05)


def test_training_averages_the_steps_of_long_sequences_and_earlier_runs_keep_interpolating(tmp_path):
    values = np.random.default_rng(0).normal(size=(12, 1024, 3)).astype(np.float32)
    data = gb.Dataset.from_arrays({"pose": values}, np.arange(12) % 2, out=tmp_path / "data")
    spec = replace(read_dataset_info(data.path).columns["pose"], mean=(0.0,) * 3, sd=(1.0,) * 3)
    np.testing.assert_allclose(custom_input(values[0], spec).T, values[0].reshape(256, 4, 3).mean(1), atol=1e-6)
    former = TensorSpec.from_json({key: value for key, value in spec.to_json().items() if key != "averaged"})
    np.testing.assert_allclose(custom_input(values[0], former).T[[0, -1]], values[0, [0, -1]], atol=1e-6)


def test_three_crops_are_the_mean_of_both_ends_and_the_middle(tmp_path):
    encoder = f"transformers:{write_dinov2(tmp_path / 'dinov2')}"
    run = photo_model(tmp_path, encoder, {"red": RED, "empty": GREY}, frames=4)
    Image.fromarray(image(RED, width=96)).save(tmp_path / "wide.png")
    Image.fromarray(image(RED, width=96).swapaxes(0, 1)).save(tmp_path / "tall.png")
    for name in ("wide.png", "tall.png"):
        red = [dict(run.predict(tmp_path / name, crops=crops)[0].top(None))["red"] for crops in ("centre", "three")]
        assert red == pytest.approx([0.0, 1 / 3], abs=0.05)
    assert "--crops three does not change it" in " ".join(run.evaluate(crops="three").to_json()["notes"])


def test_three_crops_warn_of_an_encoder_that_reads_whole_frames(photos, lines):
    gb.load_run(photos / "run").predict(photos / "media/red/1.png", crops="three")
    assert "--crops three does not change visual, whose encoder reads whole frames" in lines
