"""Compares the program that follows the steps of an ONNX file with gblend, for the runs of exported_runs.py."""

import json
import random
from itertools import combinations

import numpy as np
import pytest
import torch

from gblend.data.choose_window import Views
from gblend.inference.clip_prediction import as_dataset, predict_windows
from gblend.inference.clip_windows import embed_windows
from gblend.inference.export.clip_classifier import ClipClassifier
from gblend.inference.export.onnx_export import describe
from gblend.inference.file_decoding import FileDecoder
from gblend.inference.file_prediction import LIMITS, decode_job
from gblend.inference.inputs.sources import sources_of
from gblend.pipelines.decoding.subprocess_client import shared_decoder
from gblend.pipelines.media.root import MediaRoot
from gblend.schemas.features import STORED_MODALITIES
from tests.support.exported_runs import write_recording
from tests.support.onnx_windows import file_probabilities, window_inputs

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
