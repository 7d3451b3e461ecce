"""Generated models and media files, on which the steps in the metadata of an ONNX file are tried.

The steps do not depend on what a model has learned, so the models are not trained.
"""

import random
from dataclasses import replace
from fractions import Fraction

import av
import cv2
import numpy as np
import torch

from gblend.config import EncodersConfig, InputConfig, ModelConfig, TrainConfig
from gblend.data.run_dataset_info import RunDatasetInfo
from gblend.methods import find_method
from gblend.networks.make_model import make_model
from gblend.runs.trained_network import TrainedNetwork
from gblend.schemas import FeatureSpec, FlowSpec, RgbSpec
from gblend.schemas.features import READABLE_FORMATS, LogmelSpec, WaveformSpec
from gblend.schemas.heads import tasks_by_key
from gblend.schemas.logmel import RECIPES, LogmelParams
from gblend.schemas.run import PredictionScores, RunResult
from tests.support.cases import choices
from tests.support.media import MILLISECOND
from tests.support.tiny import EVENT, TASK

TRAINED_TOLERANCE = 1e-3
"""Of a trained model's probabilities. A program rounds in other places than gblend, which may move a few values of
its inputs by one step."""


class Moments(torch.nn.Module):
    """An encoder of any modality: the mean and the mean magnitude of each third of a window, which differ by window."""

    output_dim = 6

    def __init__(self, channels):
        super().__init__()

    def forward(self, values):
        thirds = values.flatten(1).chunk(3, dim=1)
        return torch.stack([each.mean(dim=1) for third in thirds for each in (third, third.abs())], dim=1)


def untrained_run(modalities, *, method="equal", window=None, features=None, tasks=(TASK,), seed=0):
    """Return a run with random heads and a random stack."""
    rng = random.Random(seed)
    encoders = EncodersConfig(**dict.fromkeys(modalities, f"{__name__}:Moments"))
    config = TrainConfig(
        name="untrained",
        modalities=modalities,
        missing="zero",
        input=window or InputConfig(),
        model=ModelConfig(encoders=encoders, fused_hidden=8),
    )
    classes = {key: len(task.classes) for key, task in tasks_by_key(tasks).items()}
    model = find_method(method).build_model(make_model(modalities, classes, config.model, seed=seed))
    generator = torch.Generator().manual_seed(seed)
    for parameter in model.parameters():
        torch.nn.init.uniform_(parameter, -0.5, 0.5, generator)
    ranking = rng.sample(model.head_names, len(model.head_names))
    choice = PredictionScores(
        scores={},
        ranking=tuple(ranking[:-1]),  # The last head was never trained.
        stack_weights={head: rng.choice([0.0, 0.2, 0.7]) for head in ranking},
        stack_factors={key: rng.choice([0.35, 1.0]) for key in classes},
        stack_clips=1,
    )
    counts = dict.fromkeys(["epochs", "train_clips", "heldout_clips", "train_samples", "workers"], 1)
    result = RunResult(
        method=method,
        seed=seed,
        heads=model.head_names,
        scores={},
        excluded_clips={},
        predictions=choice if len(model.branches) > 1 else None,
        **counts,
        **dict.fromkeys(["branch_epochs", "borrowed_epochs", "seconds"], 1.0),
    )
    return TrainedNetwork(
        directory="untrained",
        config=config,
        inputs=RunDatasetInfo(tasks=tasks, modalities=modalities, features=features or FeatureSpec(), columns={}),
        result=result,
        data="",
        annotations_file="",
        model=model.eval(),
        refitted_head=None,
    )


def draw_run(modalities, method, seed):
    """Return a run with any tasks, features and windows that this or an earlier release accepts."""
    rng = random.Random(f"{modalities} {method} {seed}")
    window = draw_window(rng)
    features = FeatureSpec(
        modalities=modalities,
        rgb=draw_rgb(rng, may_have_bursts="flow" not in modalities),
        # JPEG spreads the error of one level over a block. tests/gblend/inference/test_flow_description.py has it.
        flow=FlowSpec(stride=rng.choice([1, 3]), downscale=rng.choice([1, 2]), codec="raw"),
        logmel=draw_logmel(rng),
        waveform=WaveformSpec(
            sample_rate_hz=rng.choice([8000, 16_000, 32_000]),
            max_duration_s=rng.choice([None, 1]),
        ),
    )
    if "flow" not in modalities and rng.random() < 0.3:
        features = replace(features, format_version=rng.choice(READABLE_FORMATS))
    tasks = rng.choice([(TASK,), (EVENT,), (TASK, EVENT)])
    return untrained_run(modalities, method=method, window=window, features=features, tasks=tasks, seed=seed)


def draw_window(rng):
    window = InputConfig(
        frames=rng.choice([1, 3, 6]),
        scale_px=rng.choice([None, 19]),
        crop_px=rng.choice([12, 17]),
        mel_frames=rng.choice([7, 40, 150]),
        mel_alignment=rng.choice([*choices(InputConfig, "mel_alignment"), "stretch"]),
    )
    if window.mel_alignment == "clip" and rng.random() < 0.5:
        return replace(window, frame_sampling="segments", segment_flow=rng.choice(["at-frames", "own-segments"]))
    return replace(window, frame_step=rng.choice([1, 2, 4]))


def draw_rgb(rng, *, may_have_bursts):
    codec = rng.choice(choices(RgbSpec, "codec"))
    limits = rng.choice([{}, {"max_frames": 3}, {"max_frames": 8, "min_frames": 6}]) if may_have_bursts else {}
    return RgbSpec(
        fps=rng.choice([8.0, 12.5, 15.0]),
        codec=codec,
        **rng.choice([{"short_side_px": 32}, {"short_side_px": 33}, {"fixed_size_px": (32, 42)}]),
        **{"jpeg": {"jpeg_quality": 70}, "h264": {"h264_crf": 30}}.get(codec, {}),
        **limits,
    )


def draw_logmel(rng):
    if rng.random() < 0.5:
        return LogmelSpec(recipe=rng.choice([*RECIPES]))
    formula = rng.choice(choices(LogmelParams, "formula"))
    params = LogmelParams(
        formula=formula,
        sample_rate_hz=rng.choice([11_025, 22_050]),
        window_s=rng.choice([0.025, 0.032]),
        hop_s=rng.choice([0.01, 0.0232]),
        fft_samples=rng.choice([None, 1000]),
        mels=rng.choice([8, 21]),
        min_hz=rng.choice([0.0, 60.0]),
        max_hz=5000.0,
        log_offset=1e-5 if formula == "vggish" else 0.01,
    )
    return LogmelSpec(recipe="custom", custom=params)


def write_recording(path, seed, *, video_s, audio_s):
    """Write a moving texture and noise of changing loudness, in which all windows differ. A length may be 0.

    The audio may begin late and have a gap. Its rate is at least 16 kHz, so that every mel band has noise.
    """
    rng = random.Random(seed)
    with av.open(str(path), "w") as file:
        frames = []
        if video_s:
            height, width = rng.choice([(48, 70), (66, 48)])
            rate_hz = Fraction(rng.choice(["25", "30", "7.5"]))
            video = file.add_stream("ffv1", rate=rate_hz, width=width, height=height, pix_fmt="bgr0")
            frames += [(video, frame) for frame in [*_moving_frames(video, video_s, rate_hz, seed), None]]
        if audio_s:
            layout = rng.choice(["mono", "stereo"])
            audio = file.add_stream("pcm_s16le", rate=rng.choice([16_000, 44_100, 48_000]), layout=layout)
            pauses_s = {0: rng.choice([0, 0.05]), 9: rng.choice([0, 0.2])}
            frames += [(audio, frame) for frame in [*_noise_frames(audio, audio_s, pauses_s, seed), None]]
        for stream, frame in frames:
            file.mux(stream.encode(frame))
    return path


def _moving_frames(stream, length_s, rate_hz, seed):
    noise = np.random.default_rng(seed).integers(256, size=(12, 12, 3), dtype=np.uint8)
    texture = cv2.resize(noise, (96, 96), interpolation=cv2.INTER_CUBIC)
    for number in range(max(2, round(length_s * rate_hz))):
        time_s = float(number / rate_hz)
        shift = np.array([[1, 0, 9 * np.sin(5 * time_s)], [0, 1, 9 * np.cos(7 * time_s)]])
        image = cv2.warpAffine(texture, shift, (stream.width, stream.height), borderMode=cv2.BORDER_REFLECT)
        frame = av.VideoFrame.from_ndarray(image, format="rgb24")
        frame.pts = round(time_s / MILLISECOND)
        frame.time_base = MILLISECOND
        yield frame


def _noise_frames(stream, length_s, pauses_s, seed):
    """Yield frames of 1000 samples. ``pauses_s`` has the silence before some of them, by number."""
    rng = np.random.default_rng(seed)
    position = 0
    for number in range(round(length_s * stream.rate / 1000)):
        position += round(pauses_s.get(number, 0) * stream.rate)
        samples = rng.normal(100, 10 ** rng.uniform(2.5, 3.7), (1, 1000 * stream.layout.nb_channels))
        frame = av.AudioFrame.from_ndarray(samples.astype(np.int16), format="s16", layout=stream.layout.name)
        frame.sample_rate = stream.rate
        frame.time_base = Fraction(1, stream.rate)
        frame.pts = position
        position += 1000
        yield frame
