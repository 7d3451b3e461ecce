"""With the steps in its metadata, every head and predictor of an exported graph gives what `gblend predict` does."""

from contextlib import closing

import numpy as np
import pytest
import torch

import gblend as gb
from gblend.data.choose_window import Views
from gblend.inference.export.clip_classifier import ClipClassifier
from gblend.inference.export.onnx_export import describe, export_onnx
from gblend.inference.file_prediction import LIMITS, decode_job, predict_files
from gblend.inference.inputs.sources import sources_of
from gblend.inference.loaded_model import LoadedModel
from gblend.pipelines.media.root import MediaRoot
from gblend.schemas import FlowSpec, RgbSpec
from tests.support.cases import case_seed
from tests.support.direction_videos import SETTINGS
from tests.support.exported_runs import TRAINED_TOLERANCE, draw_run, write_recording
from tests.support.onnx_windows import classify_windows, open_model, window_inputs
from tests.support.true_steps import (
    ROUNDING,
    assert_same,
    assert_true_steps,
    decoded_windows,
    each_model,
    gblend_inputs,
    recordings,
)

pytestmark = [pytest.mark.slow, pytest.mark.release]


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
