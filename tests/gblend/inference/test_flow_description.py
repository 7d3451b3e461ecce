"""A program without gblend can compute the flow input of an ONNX file from its metadata, or the export says why not."""

from dataclasses import replace

import numpy as np
import pytest

import gblend as gb
from gblend.embedding.extractor import MOTION
from gblend.inference.export.clip_classifier import ClipClassifier
from gblend.inference.export.onnx_export import describe
from gblend.schemas import FlowSpec, RgbSpec
from tests.support.direction_videos import SETTINGS, direction_dataset, write_moving_texture
from tests.support.exported_runs import TRAINED_TOLERANCE
from tests.support.media import tone
from tests.support.onnx_flow import flow_input
from tests.support.onnx_windows import classify_windows, open_model

pytestmark = [pytest.mark.slow, pytest.mark.in_process]

RGB = RgbSpec(short_side_px=32, codec="raw")
SMALLER = {"input.scale_px": 24, "input.crop_px": 20, "input.frames": 3}
SEGMENTS = {"input.frame_sampling": "segments", "input.mel_alignment": "clip"}


def write_curve(path, *, rate_hz, seconds=1.3):
    """Write a video whose direction and speed keep changing, so that every field and every window differ."""
    times_s = np.arange(round(seconds * rate_hz)) / rate_hz
    positions_px = 9 * np.column_stack([np.sin(5 * times_s), np.cos(7 * times_s)])
    audio = tone(440, seconds=seconds + 0.5)
    return write_moving_texture(path, positions_px, rate_hz=rate_hz, height=64, width=100, waveform=audio)


def small_run(folder, settings, **features):
    data = direction_dataset(folder, train=3, test=1, **{"rgb": RGB, **features})
    config = gb.recipes.small_cpu().with_settings(SETTINGS | {"modalities": ["flow"]} | settings)
    return gb.fit(data, config, out=folder / "run")


@pytest.mark.release
@pytest.mark.parametrize(
    "settings",
    [
        SMALLER | {"input.frame_step": 2},
        SMALLER | {"modalities": ["rgb", "flow"]},
        SEGMENTS | {"modalities": ["rgb", "flow"]},
    ],
    ids=["flow", "with-frames", "segments"],
)
def test_a_program_that_follows_the_metadata_has_the_prediction_at_any_frame_rate(settings, tmp_path):
    with small_run(tmp_path, settings | {"min_epoch_steps": 12}) as run:
        run.export_onnx(tmp_path / "model.onnx")
        videos = [write_curve(tmp_path / f"{rate_hz}.mkv", rate_hz=rate_hz) for rate_hz in (25, 7.5)]
        predictions = run.predict(videos)
    session, metadata = open_model(tmp_path / "model.onnx")
    unscaled = metadata | {"flow_steps": [step.replace("than 0.02", "than 9") for step in metadata["flow_steps"]]}
    for video, prediction in zip(videos, predictions, strict=True):
        found = classify_windows(session, metadata, video)
        for head, expected in prediction.outputs.items():
            np.testing.assert_allclose(found[head], expected, atol=TRAINED_TOLERANCE)
        without_factor = classify_windows(session, unscaled, video)["flow"]
        assert np.abs(without_factor - prediction.outputs["flow"]).max() > 3 * TRAINED_TOLERANCE


def test_predict_decodes_the_frames_of_the_fields_that_segments_read(tmp_path):
    flow = FlowSpec(stride=3)
    video = write_curve(tmp_path / "long.mkv", rate_hz=15, seconds=6)
    clips = gb.Manifest.from_table([{"path": video.name, "label": "up", "split": "test"}], videos=tmp_path)
    data = gb.preprocess(clips, out=tmp_path / "long", modalities=["flow"], rgb=RGB, flow=flow, max_cpus=1)
    with small_run(tmp_path, SEGMENTS, flow=flow) as run:
        (prediction,) = run.predict(video, views=1)
    fields = gb.ClipDataset(data.path, split="test")[0]["inputs"]["flow"]
    window = fields[None, [22, 67], ..., 9:41]  # The middles of both halves of 90 frames.
    expected = gb.load_network(run.path)({"flow": window})["flow"][0].detach()
    np.testing.assert_allclose(prediction.outputs["flow"], expected, atol=1e-5)


@pytest.fixture(scope="module")
def trained(tmp_path_factory):
    folder = tmp_path_factory.mktemp("flow")
    return gb.load_network(small_run(folder, {}).path).trained


def described(trained, settings, **features):
    """Return the metadata of a model with other windows and features."""
    inputs = replace(trained.inputs, features=replace(trained.inputs.features, **features))
    return describe(ClipClassifier(replace(trained, config=trained.config.with_settings(settings), inputs=inputs)))


@pytest.mark.parametrize(
    ("flow", "side_px", "settings", "mean_error_px"),
    [
        (FlowSpec(stride=2, downscale=2, bound_px=10.0), 32, SMALLER | {"input.frames": 22}, 0.005),
        (FlowSpec(stride=3, codec="raw"), 32, SEGMENTS | {"input.frames": 5}, 0.005),
        (FlowSpec(), 144, {"input.scale_px": None}, 0.005),
        (FlowSpec(preset="ultrafast"), 70, {"input.scale_px": None}, 0.005),
        (FlowSpec(preset="fast"), 24, {"input.scale_px": None, "input.crop_px": 24}, 0.005),
        (FlowSpec(preset="fast"), 70, {"input.scale_px": None}, 0.05),
        (FlowSpec(preset="medium"), 70, {"input.scale_px": None}, 0.005),
    ],
    ids=["padded", "segments", "large", "ultrafast", "small-fast", "refined-together", "medium"],
)
def test_the_steps_give_the_window_of_a_dataset(flow, side_px, settings, mean_error_px, trained, tmp_path):
    video = write_curve(tmp_path / "a.mkv", rate_hz=10)
    rows = [{"path": video.name, "label": "a", "split": "train"}]
    rgb = replace(RGB, short_side_px=side_px)
    clips = gb.Manifest.from_table(rows, videos=tmp_path)
    data = gb.preprocess(clips, out=tmp_path / "data", modalities=["flow"], rgb=rgb, flow=flow, max_cpus=1)
    metadata = described(trained, settings, rgb=rgb, flow=flow)
    # With nine windows, the middle one is the central window.
    steps = [step.replace("Cut 10", "Cut 9").replace("/ 10)", "/ 9)") for step in metadata["flow_steps"]]
    steps = [step.replace("j m / 9", "j m / 8") for step in steps]
    expected = gb.ClipDataset(data.path, window=trained.config.with_settings(settings).input)[0]["inputs"]["flow"]
    assert expected.abs().mean() > 0.3
    assert np.abs(flow_input({"flow_steps": steps}, video)[4] - expected.numpy()).mean() < mean_error_px


@pytest.mark.parametrize(
    ("features", "reason"),
    [({"flow": FlowSpec(algorithm="farneback")}, "its algorithm is farneback"), ({"format_version": 9}, "format 9")],
)
def test_for_other_flow_the_export_says_that_the_steps_are_missing(features, reason, trained, lines):
    assert "flow_steps" in described(trained, {})
    assert lines == []
    metadata = described(trained, {}, **features)
    assert "flow_steps" not in metadata
    assert metadata["inputs"]["flow"].endswith("the steps from a video to it are missing")
    (line,) = lines
    assert "the metadata lack the steps from a video to the input flow" in line
    assert reason in line


@pytest.mark.release
def test_an_extractor_of_flow_has_the_same_steps(trained, tmp_path):
    data = gb.Dataset(direction_dataset(tmp_path, train=3, test=1, rgb=RGB)).extract(MOTION, name="motion")
    run = gb.fit(data, "features", method="linear", out=tmp_path / "run")
    steps = describe(gb.load_network(run.path))["encoders"]["motion"]["steps"]
    assert steps[:10] == described(trained, {})["flow_steps"][:10]
