"""A program without gblend can compute the inputs of an ONNX file from its metadata."""

import cv2
import numpy as np
import pytest

import gblend as gb
from gblend.embedding.extractor import MOTION
from gblend.embedding.presets import FAST, stored_features
from gblend.inference.export.onnx_export import describe
from gblend.schemas import RgbSpec
from tests.support.audio_models import write_whisper
from tests.support.image_models import write_dinov2
from tests.support.media import steady, write_media
from tests.support.onnx_motion import classify_motion
from tests.support.onnx_program import classify
from tests.support.onnx_windows import open_model
from tests.support.small_classifiers import BLUE, GREY, HERE, RED, alarm_model

pytestmark = [pytest.mark.slow, pytest.mark.in_process]


def exported(run, path):
    run.export_onnx(path)
    return open_model(path)


def write_colours(path, *, seconds, seed, colours):
    """Write a wide video whose color changes at random with every frame, under fine noise."""
    rng = np.random.default_rng(seed)

    def frame(_):
        return np.clip(rng.choice(colours) + rng.normal(0, 40, (54, 130, 3)), 0, 255).astype(np.uint8)

    return write_media(path, pts_s=[at / 5 for at in range(round(5 * seconds))], image=frame)


def test_a_program_that_follows_the_metadata_has_the_prediction_for_a_long_wide_video(tmp_path, lines):
    for seed, (name, colour) in enumerate([("red", RED), ("blue", BLUE)] * 8):
        write_colours(tmp_path / f"media/{name}/{seed}.mkv", seconds=1.6, seed=seed, colours=[colour, colour, GREY])
    clips, rgb = gb.Manifest.from_folder(tmp_path / "media"), RgbSpec(fps=2, short_side_px=24)
    data = gb.preprocess(clips, out=tmp_path / "data", modalities=["rgb"], rgb=rgb)
    data = data.embed(f"transformers:{write_dinov2(tmp_path / 'dinov2')}", name="visual", layers=[1, 3], frames=2)
    run = gb.fit(data, "features", method="linear", out=tmp_path / "run", compute=HERE)
    session, metadata = exported(run, tmp_path / "model.onnx")
    assert any(line.startswith("the ONNX file lacks transformers:") for line in lines)
    assert "embeddings by transformers:" in metadata["inputs"]["visual"]
    for seconds in (5.4, 23.4):
        video = write_colours(tmp_path / f"{seconds}.mkv", seconds=seconds, seed=99, colours=[RED, BLUE, GREY])
        expected = run.predict(video)[0].outputs["fused"]
        assert 0.05 < expected[0] < 0.95  # Otherwise, any frames would do.
        np.testing.assert_allclose(classify(session, metadata, video), expected, atol=0.01)


def test_the_metadata_of_an_audio_encoder_name_rate_bins_and_windows(tmp_path):
    run = alarm_model(tmp_path, f"transformers:{write_whisper(tmp_path / 'whisper')}", deviation=True, padding=False)
    steps = " ".join(describe(run.load_model())["encoders"]["acoustic"]["steps"])
    for fact in (
        "Mix it to mono",
        "16000 Hz",
        "whole seconds",
        "ceil(seconds * 2)",
        "standard deviation",
        "2 steps",
        "windows of 1 s",
    ):
        assert fact in steps


@pytest.mark.release
def test_a_program_that_follows_the_metadata_has_the_prediction_by_motion(tmp_path):
    def write_ball(path, angle, seed):
        ground = cv2.resize(np.random.default_rng(seed).integers(99, size=(12, 12, 3), dtype=np.uint8), (96, 96))
        centers = np.rint(48 + np.outer(np.arange(-37, 38), [np.cos(angle), np.sin(angle)])).astype(int).tolist()
        return write_media(
            path, pts_s=steady(3.0), image=lambda at: cv2.circle(ground.copy(), centers[at], 14, RED, -1)
        )

    for seed in range(16):
        write_ball(tmp_path / f"media/{'down' if seed % 2 else 'right'}/{seed}.mkv", seed % 2 * np.pi / 2, seed)
    clips, stored = gb.Manifest.from_folder(tmp_path / "media"), stored_features(FAST)
    data = gb.preprocess(clips, out=tmp_path / "data", modalities=["rgb", "flow"], rgb=stored.rgb, flow=stored.flow)
    run = gb.fit(data.extract(MOTION, name="motion"), "features", method="linear", out=tmp_path / "run", compute=HERE)
    session, metadata = exported(run, tmp_path / "model.onnx")
    videos = [write_ball(tmp_path / f"{at}.mkv", at * np.pi / 8, 99) for at in range(5)]
    expected = np.array([each.outputs["fused"] for each in run.predict(videos)])
    assert expected[0, 0] + 0.2 < expected[-1, 0]
    # Logarithms, because the model is sure. Rounding moves a few pixels into the next bin.
    found = [classify_motion(session, metadata, each) for each in videos]
    np.testing.assert_allclose(np.log(found), np.log(expected), atol=0.05 * -np.log(expected.min()))
