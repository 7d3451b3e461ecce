"""A program that follows the steps in the metadata of an ONNX file has the inputs and the predictions of gblend.

The program (tests/support/onnx_windows.py) is written by hand from the steps, takes their numbers, and does not import
gblend. No graph is exported here; tests/gblend/inference/test_onnx_export.py does that before a release.
"""

import numpy as np
import pytest

from gblend.config import InputConfig
from gblend.inference.export.clip_classifier import ClipClassifier
from gblend.inference.export.onnx_export import describe
from gblend.schemas import FeatureSpec, FlowSpec, RgbSpec
from gblend.schemas.features import LogmelSpec, WaveformSpec
from gblend.schemas.logmel import RECIPES
from tests.support.cases import choices, seeds
from tests.support.exported_runs import draw_run, untrained_run, write_recording
from tests.support.media import steady, write_media
from tests.support.onnx_windows import file_probabilities
from tests.support.tiny import EVENT, TASK
from tests.support.true_steps import (
    ROUNDING,
    assert_true_steps,
    decoded_windows,
    each_model,
    gblend_inputs,
    recordings,
    window_probabilities,
)

pytestmark = pytest.mark.slow


@each_model
@pytest.mark.parametrize("seed", seeds(1))
def test_the_steps_give_the_inputs_and_the_prediction(modalities, method, seed, tmp_path):
    trained = draw_run(modalities, method, seed)
    for path in recordings(tmp_path, f"{modalities} {method} {seed}"):
        assert_true_steps(trained, path)


@pytest.fixture(scope="module")
def video(tmp_path_factory):
    return write_recording(tmp_path_factory.mktemp("video") / "a.mkv", 0, video_s=1.6, audio_s=1.0)


@pytest.mark.parametrize("alignment", choices(InputConfig, "mel_alignment"))
@pytest.mark.parametrize("recipe", RECIPES)
def test_every_recipe_and_alignment_has_true_steps(recipe, alignment, video):
    window = InputConfig(frames=6, mel_frames=30, mel_alignment=alignment)
    features = FeatureSpec(logmel=LogmelSpec(recipe=recipe))
    assert_true_steps(untrained_run(("logmel", "waveform"), window=window, features=features), video)


@pytest.mark.parametrize(
    ("format_version", "wording"), [(10, "the mean of 5"), (9, "interpolated linearly to 9 frames")]
)
def test_a_long_window_is_averaged_as_its_format_does(format_version, wording, video):
    features = FeatureSpec(rgb=RgbSpec(short_side_px=40), format_version=format_version)
    trained = untrained_run(("rgb", "logmel"), window=InputConfig(frames=6, mel_frames=9), features=features)
    assert_true_steps(trained, video)
    assert wording in " ".join(describe(ClipClassifier(trained))["frame_steps"])


@pytest.mark.parametrize("method", ["uni:rgb", "uni:logmel"])
def test_windows_lie_where_all_modalities_of_the_run_have_data(method, video):
    features = FeatureSpec(rgb=RgbSpec(short_side_px=40), flow=FlowSpec(stride=3))
    assert_true_steps(untrained_run(("rgb", "flow", "logmel"), method=method, features=features), video)


@pytest.mark.parametrize(
    ("name", "codec"), [("a.mp4", "aac"), ("a.mp3", "mp3"), ("a.ogg", "libopus"), ("a.wav", "pcm_s16le")]
)
def test_the_steps_hold_for_common_formats(name, codec, tmp_path):
    noise = np.random.default_rng(0).normal(0, 0.1, 60_000)
    pts_s = steady(1.2) if name.endswith(".mp4") else None
    path = write_media(
        tmp_path / name, pts_s=pts_s, video_codec="libx264", waveform=noise, rate=48_000, audio_codec=codec
    )
    features = FeatureSpec(rgb=RgbSpec(short_side_px=40))
    assert_true_steps(untrained_run(("rgb", "waveform"), features=features), path)


def test_several_excerpts_are_joined(tmp_path):
    features = FeatureSpec(waveform=WaveformSpec(sample_rate_hz=1000, max_duration_s=31))
    path = write_recording(tmp_path / "long.mkv", 1, video_s=0, audio_s=33)
    assert_true_steps(untrained_run(("waveform",), features=features), path)


def test_the_mean_of_the_windows_is_not_the_stack(video):
    trained = untrained_run(("logmel", "waveform"), window=InputConfig(frames=1), tasks=(TASK, EVENT), seed=3)
    for parameter in trained.model.parameters():
        parameter.data *= 3  # The difference is of second order in the spread of the logits.
    assert_true_steps(trained, video)
    of_windows = window_probabilities(trained, *gblend_inputs(trained, decoded_windows(trained, video)))
    by_steps = file_probabilities(describe(ClipClassifier(trained))["audio_steps"], of_windows)
    for name in ("action/stack", "event/stack"):
        assert np.abs(of_windows[name].mean(axis=0) - by_steps[name]).max() > 10 * ROUNDING
