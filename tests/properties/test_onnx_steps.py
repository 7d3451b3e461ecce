"""A program that follows the steps in the metadata of an ONNX file has the inputs and the predictions of gblend.

The program (tests/support/onnx_windows.py) is written by hand from the steps, takes their numbers, and does not import
gblend. Only the release tier exports a graph.
"""

import json
import random
from contextlib import closing
from itertools import combinations

import numpy as np
import pytest
import torch

import gblend as gb
from gblend.config import InputConfig
from gblend.data.choose_window import Views
from gblend.inference.clip_prediction import as_dataset, predict_windows
from gblend.inference.clip_windows import embed_windows
from gblend.inference.export.clip_classifier import ClipClassifier
from gblend.inference.export.onnx_export import describe, export_onnx
from gblend.inference.file_decoding import FileDecoder
from gblend.inference.file_prediction import LIMITS, decode_job, predict_files
from gblend.inference.inputs.sources import sources_of
from gblend.inference.loaded_model import LoadedModel
from gblend.pipelines.decoding.subprocess_client import shared_decoder
from gblend.pipelines.media.root import MediaRoot
from gblend.schemas import FeatureSpec, FlowSpec, RgbSpec
from gblend.schemas.features import STORED_MODALITIES, LogmelSpec, WaveformSpec
from gblend.schemas.logmel import RECIPES
from tests.support.cases import case_seed, choices, seeds
from tests.support.direction_videos import SETTINGS
from tests.support.exported_runs import TRAINED_TOLERANCE, draw_run, untrained_run, write_recording
from tests.support.media import steady, write_media
from tests.support.onnx_windows import classify_windows, file_probabilities, open_model, window_inputs
from tests.support.tiny import EVENT, TASK

pytestmark = pytest.mark.slow

MODELS = [
    *((names, "equal") for count in range(1, 5) for names in combinations(STORED_MODALITIES, count)),
    (("rgb", "flow"), "uni:rgb"),
    (("rgb", "flow"), "uni:flow"),
    (("rgb", "logmel"), "uni:rgb"),
    (("rgb", "logmel"), "uni:logmel"),
    (("flow", "logmel"), "uni:logmel"),
    (("logmel", "waveform"), "uni:logmel"),
    (("rgb", "flow", "waveform"), "uni:waveform"),
]
"""The modalities of a run, and its method."""

each_model = pytest.mark.parametrize(
    ("modalities", "method"), MODELS, ids=[f"{method}-of-{'+'.join(names)}" for names, method in MODELS]
)

ROUNDING = 1e-5
"""Of probabilities from the same inputs: some dozen operations in float32."""


def input_tolerances(trained):
    """Return one step of what a dataset stores, because the program computes in float64 and may round the other way."""
    return {
        "rgb": 0,  # Both run the same integer arithmetic.
        "flow": 2 * trained.spec.flow.bound_px / 255 + 1e-5,
        # A step of float16 below 32, and another for float32, whose error is 2^-23 of a frame's loudest band. In
        # noise, no band is 2^16 times weaker.
        "logmel": 2 * 2**-6,
        "waveform": 1 / 32767 + 2**-23,
    }


def recordings(folder, seed):
    """Write a video with audio, one that is shorter than most windows, and a file that lacks video or audio."""
    rng = random.Random(seed)
    lengths_s = [(1.6, rng.choice([1.1, 2.2])), (0.2, 0.3), rng.choice([(0, 0.7), (0, 1.9), (0.8, 0)])]
    return [
        write_recording(folder / f"{number}.mkv", rng.getrandbits(16), video_s=video_s, audio_s=audio_s)
        for number, (video_s, audio_s) in enumerate(lengths_s)
    ]


def decoded_windows(trained, path):
    """Return the windows of a file as `gblend predict` decodes them."""
    reader = FileDecoder.of(trained, decode_job(trained, limits=LIMITS), Views())
    (decoded,) = reader.decode([*sources_of([path], MediaRoot())], shared_decoder())
    return embed_windows(decoded, trained, {}, views=Views(), text=None)


def gblend_inputs(trained, windows):
    """Return the inputs of the graph by modality, and their masks."""
    dataset = as_dataset(windows.clips, trained, windows.views, windows.spec)
    batch = dataset.stacked((range(len(dataset)), None))
    as_in_graph = {
        "rgb": lambda frames: np.moveaxis(frames, -1, 2),
        "flow": lambda levels: np.float32((levels / 127.5 - 1) * trained.spec.flow.bound_px),
        "logmel": lambda values: values,
        "waveform": lambda samples: samples[:, 0],
    }
    return {name: as_in_graph[name](values) for name, values in batch["arrays"].items()}, batch["present"]


def window_probabilities(trained, inputs, present):
    tensors = [{name: torch.from_numpy(values) for name, values in each.items()} for each in (inputs, present)]
    with torch.no_grad():
        return {name: values.numpy() for name, values in ClipClassifier(trained)(*tensors).items()}


def assert_same(found, expected, tolerances):
    assert found.keys() == expected.keys()
    for name, values in expected.items():
        np.testing.assert_allclose(found[name], values, rtol=0, atol=tolerances[name], err_msg=name)


def assert_true_steps(trained, path):
    metadata = json.loads(json.dumps(describe(ClipClassifier(trained))))
    windows = decoded_windows(trained, path)
    inputs, present = gblend_inputs(trained, windows)
    expected = {name: values for name, values in inputs.items() if present[name].all()}
    assert_same(window_inputs(metadata, path), expected, input_tolerances(trained))

    (heads,) = predict_windows(trained, [windows.clips], views=windows.views, spec=windows.spec)
    of_windows = window_probabilities(trained, inputs, present)
    for key in (key for key in metadata if key.endswith("_steps")):
        found = file_probabilities(metadata[key], of_windows)
        assert_same(found, heads.probabilities, dict.fromkeys(found, ROUNDING))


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


def probability_tolerance(trained, inputs, expected):
    """Return how far the differences of the inputs, which are within their tolerances, can move a probability."""
    # A feature of `Moments` is a mean over a third of a window, and standardizing enlarges no difference.
    of_feature = max(
        3 * np.abs(window - other).mean()
        for name in inputs
        for window, other in zip(inputs[name].astype(float), expected[name], strict=True)
    )
    # A head has at most two layers, and a probability moves by less than its logits.
    layers = [each for each in trained.model.modules() if isinstance(each, torch.nn.Linear)]
    gain = max(1.0, *(each.weight.abs().sum(dim=1).max().item() for each in layers)) ** 2
    return ROUNDING + gain * of_feature


@pytest.mark.release
@each_model
def test_the_exported_graph_predicts_as_gblend(modalities, method, tmp_path):
    seed = case_seed()
    trained = draw_run(modalities, method, seed)
    network = ClipClassifier(trained)
    (tmp_path / "model.onnx").write_bytes(export_onnx(network, describe(network)))
    session, metadata = open_model(tmp_path / "model.onnx")
    paths = recordings(tmp_path, f"{modalities} {method} {seed}")
    with closing(LoadedModel(trained, device="cpu")) as model:
        job = decode_job(trained, limits=LIMITS)
        predictions = [*predict_files([*sources_of(paths, MediaRoot())], model, job, views=Views(), looks_ahead=False)]
    for path, prediction in zip(paths, predictions, strict=True):
        inputs = window_inputs(metadata, path)
        assert (prediction.error is None) == bool(inputs)
        if inputs:
            assert_true_steps(trained, path)
            expected, _ = gblend_inputs(trained, decoded_windows(trained, path))
            tolerance = probability_tolerance(trained, inputs, expected)
            found = classify_windows(session, metadata, path)
            assert_same(found, prediction.outputs, dict.fromkeys(found, tolerance))


@pytest.mark.release
@pytest.mark.in_process
@pytest.mark.parametrize("method", ["equal", "uni:logmel"])
def test_the_export_of_a_trained_run_predicts_as_gblend(method, tmp_path):
    rows = [{"path": f"{at}.mkv", "label": "ab"[at % 2], "split": "train" if at < 10 else "test"} for at in range(12)]
    for seed, row in enumerate(rows):
        write_recording(tmp_path / row["path"], seed, video_s=0.6, audio_s=0.6)
    clips = gb.Manifest.from_table(rows, videos=tmp_path)
    data = gb.preprocess(clips, out=tmp_path / "data", rgb=RgbSpec(short_side_px=32), flow=FlowSpec(codec="raw"))
    config = gb.recipes.small_cpu().with_settings(SETTINGS | {"input.mel_frames": 6, "missing": "zero"})
    with gb.fit(data, config, method=method, out=tmp_path / "run") as run:
        run.export_onnx(tmp_path / "model.onnx")
        paths = [write_recording(tmp_path / f"new{at}.mkv", at, video_s=1.6 * at, audio_s=2.2) for at in range(2)]
        predictions = run.predict(paths)
    session, metadata = open_model(tmp_path / "model.onnx")
    for path, prediction in zip(paths, predictions, strict=True):
        found = classify_windows(session, metadata, path)
        assert_same(found, prediction.outputs, dict.fromkeys(found, TRAINED_TOLERANCE))
