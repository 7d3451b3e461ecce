"""Predicts a file with an ONNX model of frames, flow or audio, by the steps in its metadata, and without gblend."""

import json
import re

import numpy as np
import onnxruntime
from scipy.special import expit, softmax

from tests.support.onnx_audio import audio_inputs
from tests.support.onnx_flow import flow_input
from tests.support.onnx_frames import rgb_input

COMBINATION = re.compile(
    r"their weights are (?P<weights>\{.*\})\. (?P<best>.+) is the first p, and (?P<mean>.+) the mean of all\. .* 0\. "
    r"(?P<stack>.+) is the (?P<function>\w+) of (?P<factor>\S+) times the sum of w (?P<term>.*)\. "
    r"There, keep p between (?P<low>\S+) and (?P<high>\S+):"
)


def open_model(path):
    """Return a session and the metadata of an ONNX file."""
    session = onnxruntime.InferenceSession(path)
    return session, {key: json.loads(text) for key, text in session.get_modelmeta().custom_metadata_map.items()}


def window_inputs(metadata, path):
    """Return the windows of a file by modality, without those that it lacks."""
    inputs = audio_inputs(metadata, path) if "audio_steps" in metadata else {}
    for name, key, make in [("rgb", "frame_steps", rgb_input), ("flow", "flow_steps", flow_input)]:
        if key in metadata and (windows := make(metadata, path)) is not None:
            inputs[name] = windows
    return inputs


def file_probabilities(steps, of_windows):
    """Return the probabilities of a file by head and predictor, given those of its windows."""
    averages = {name: each.mean(axis=0, dtype=float) for name, each in of_windows.items() if not np.isnan(each).all()}
    for step in filter(None, map(COMBINATION.search, steps)):
        weights = {head: weight for head, weight in json.loads(step["weights"]).items() if head in averages}
        if not weights:
            continue
        p = np.array([averages[head] for head in weights])
        kept = p.clip(float(step["low"]), float(step["high"]))
        terms = np.log(kept / (1 - kept) if step["term"] == "ln(p / (1 - p))" else kept)
        summed = np.average(terms, axis=0, weights=[*weights.values()] if any(weights.values()) else None)
        averages[step["best"]] = p[0]
        averages[step["mean"]] = p.mean(axis=0)
        averages[step["stack"]] = {"softmax": softmax, "sigmoid": expit}[step["function"]](
            float(step["factor"]) * summed
        )
    return averages


def classify_windows(session, metadata, path):
    """Return the probabilities of a file by head and predictor."""
    inputs = window_inputs(metadata, path)
    count = len(next(iter(inputs.values())))
    feed = {}
    for each in session.get_inputs():
        if each.name.startswith("has_"):
            feed[each.name] = np.full(count, each.name.removeprefix("has_") in inputs)
        else:
            zeros = np.zeros((count, *each.shape[1:]), np.uint8 if each.type == "tensor(uint8)" else np.float32)
            feed[each.name] = inputs.get(each.name, zeros)
    names = [each.name.removeprefix("probabilities/") for each in session.get_outputs()]
    steps = next(steps for key, steps in metadata.items() if key.endswith("_steps"))
    return file_probabilities(steps, dict(zip(names, session.run(None, feed), strict=True)))
