"""The windows of the frames, flow and audio that a model reads itself, in enough detail for a program without gblend.

The steps follow `gblend.data.choose_window`. Windows lie where all modalities of the run have data, so a model of one
modality counts the frames or flow fields of its run, even if it does not read them.
"""

import logging
import math

from gblend.config import InputConfig
from gblend.data.choose_window import CENTRAL, Views, audio_length_s, count_samples, window_mel_samples
from gblend.data.crops import STILL_LEVEL
from gblend.inference.export.audio_description import excerpt_step, stored_audio_steps
from gblend.inference.export.flow_description import field_steps, warn_of_missing_flow, why_undescribed
from gblend.inference.export.frame_description import burst_steps, sampling_steps, stored_frame_steps
from gblend.inference.export.predictor_description import predictor_steps
from gblend.inference.muted_audio import AUDIO
from gblend.pipelines.decoding.stored_shape import TOLERANCE_S
from gblend.runs.trained_network import TrainedNetwork

logger = logging.getLogger(__name__)

VIEWS = Views().windows_in_time
"""Windows of a file in `gblend predict`."""


def describe_windows(trained: TrainedNetwork) -> dict[str, list[str]]:
    """Return the steps from a file to the prediction, by key of the metadata. Warn of those that are missing."""
    modalities = trained.model.modalities
    described = {}
    if "rgb" in modalities:
        described["frame_steps"] = _frame_steps(trained)
    if "flow" in modalities:
        if reason := why_undescribed(trained.inputs.features):
            warn_of_missing_flow("the input flow", reason)
        else:
            described["flow_steps"] = _flow_steps(trained)
    if any(name in AUDIO for name in modalities):
        described["audio_steps"] = _audio_steps(trained)
    if not described:
        return {}
    last_steps = [*_steps_beside_embeddings(trained), *_averaging_steps(trained)]
    return {key: steps + last_steps for key, steps in described.items()}


def _frame_steps(trained: TrainedNetwork) -> list[str]:
    window = trained.config.input
    resize = f"Resize them to a short side of {window.scale_px} px with OpenCV's INTER_AREA; round the longer side."
    return [
        *stored_frame_steps(trained.inputs.features),
        *([resize] if window.scale_px else []),
        _crop_step(window),
        f"Cut {VIEWS} windows of {window.frames} frames. {_frame_numbers(trained)}",
        *_audio_summary(trained),
    ]


def _flow_steps(trained: TrainedNetwork) -> list[str]:
    window = trained.config.input
    resize = (
        f"Resize each component to a short side of {window.scale_px} px with OpenCV's INTER_AREA, in uint8; round the "
        "longer side."
    )
    return [
        *sampling_steps(trained.inputs.features),
        *field_steps(trained.inputs.features),
        *([resize] if window.scale_px else []),
        _crop_step(window),
        f"Cut {VIEWS} windows of {window.frames} fields. {_field_numbers(trained)}",
        f"Map level u to (2 u / 255 - 1) B pixels of the window, with B = {trained.spec.flow.bound_px:.10g}.",
        *_audio_summary(trained),
    ]


def _audio_steps(trained: TrainedNetwork) -> list[str]:
    modalities = trained.model.modalities
    return [
        *stored_audio_steps(trained.inputs.features, modalities),
        *_audio_start_steps(trained),
        *([_logmel_window_step(trained)] if "logmel" in modalities else []),
        *([_waveform_window_step(trained)] if "waveform" in modalities else []),
    ]


def _crop_step(window: InputConfig) -> str:
    return f"Crop the central {window.crop_px} x {window.crop_px} px, at a rounded offset."


def _frame_numbers(trained: TrainedNetwork) -> str:
    window = trained.config.input
    if window.frame_sampling == "segments":
        return f"Of n frames, frame i of window j is number {_in_segments(window, 'n')}."
    stride = f"Their stride is {window.frame_step}, and after the end, the last frame repeats."
    return f"{stride} {_start_among_images(trained)}"


def _field_numbers(trained: TrainedNetwork) -> str:
    window = trained.config.input
    if window.frame_sampling == "consecutive":
        return (
            f"Their stride is {window.frame_step}. {_start_among_fields(trained)} From number n - 1 on, a field has "
            f"the level {STILL_LEVEL} everywhere; other numbers beyond the last field repeat that field."
        )
    if window.segment_flow == "own-segments":
        return f"Field i of window j is number {_in_segments(window, 'f')}."
    return f"Field i of window j is number min(f - 1, {_in_segments(window, 'n')})."


def _in_segments(window: InputConfig, count: str) -> str:
    return f"floor((i + (j + 0.5) / {VIEWS}) {count} / {window.frames})"


def _start_among_images(trained: TrainedNetwork) -> str:
    """Describe the first frame of each window of a video, for a run with frames or flow."""
    if "flow" not in trained.inputs.modalities:
        return f"Of n frames, with {_spread_starts(trained.config.input, 'n')}"
    among_frames = " In a file without fields, count n in place of f." if "rgb" in trained.inputs.modalities else ""
    return f"{_start_among_fields(trained)}{among_frames}"


def _start_among_fields(trained: TrainedNetwork) -> str:
    stride = trained.inputs.features.flow.stride
    return f"Of n frames, there are f = n - {stride} flow fields, and with {_spread_starts(trained.config.input, 'f')}"


def _spread_starts(window: InputConfig, count: str) -> str:
    span = 1 + (window.frames - 1) * window.frame_step
    return f"m = max(0, {count} - {span}), window j starts at floor(j m / {VIEWS - 1})."


def _audio_start_steps(trained: TrainedNetwork) -> list[str]:
    window = trained.config.input
    features = trained.inputs.features
    length = f"L = {audio_length_s(window, features):.10g} s"
    if window.mel_alignment == "clip":
        return [f"Cut {VIEWS} windows of {length}. All have the same audio, from the start of the file on."]
    fps = f"{features.rgb.fps:.10g}"
    # Of two audio modalities, `gblend.data.stored_clip.decode_clip_rows` keeps the end of the waveform.
    audio = "waveform" if "waveform" in trained.model.modalities else "log-mel"
    by_audio = (
        f"the audio ends at E seconds in the samples for the {audio}, before any added zeros. With "
        f"m = max(0, floor({fps} (E - L) + 1e-6)), window j starts at floor(j m / {VIEWS - 1})."
    )
    cut = (
        f"Cut {VIEWS} windows of {length}, for j from 0 to {VIEWS - 1}. One that starts at s begins at t = s / {fps} s."
    )
    if {"rgb", "flow"}.isdisjoint(trained.inputs.modalities):
        return [cut, f"Whether or not the file has video, {by_audio}"]
    count = "f" if features.rgb.max_frames else f"max(1, ceil({fps} (d - {TOLERANCE_S:g})))"
    lacking = "video" if "rgb" in trained.inputs.modalities else "fields"
    return [
        cut,
        *burst_steps(features),  # Earlier releases accepted bursts with these alignments.
        f"A video has n = {count} frames. {_start_among_images(trained)}",
        f"In a file without {lacking}, {by_audio}",
    ]


def _logmel_window_step(trained: TrainedNetwork) -> str:
    window = trained.config.input
    frames = f"The log-mel of a window has M = {window.mel_frames} frames."
    if window.mel_alignment == "clip":
        return f"{frames} Frame i is number i of the file, modulo the number of its frames."
    silence = f"After the file's last frame, all values are {trained.inputs.features.logmel.silence:.10g}."
    if window.mel_alignment == "exact":
        return f"{frames} Frame i is number round(t / h) + i of the file. {silence}"
    value = "the file's log-mel at the position (t + i L / M) / h"
    if (count := _averaged_positions(trained)) > 1:
        value = (
            f"the mean of the file's log-mel at the Q = {count} positions (t + (i + q / Q) L / M) / h, for q from 0 to "
            "Q - 1"
        )
    return f"{frames} Frame i is {value}. Interpolate linearly between the two frames around a position. {silence}"


def _averaged_positions(trained: TrainedNetwork) -> int:
    """Return the number of positions in the stored log-mel whose mean is one frame of a window."""
    (central,) = CENTRAL.windows(starts=1, height=0, width=0)
    return window_mel_samples(central, trained.config.input, trained.inputs.features, stored=1).shape[1]


def _waveform_window_step(trained: TrainedNetwork) -> str:
    samples = f"The waveform of a window has {count_samples(trained.config.input, trained.inputs.features)} samples"
    if trained.config.input.mel_alignment == "clip":
        return f"{samples}, from the first one on. A shorter waveform repeats."
    return f"{samples}, from number round(t r) on. After the end, they are zeros."


def _audio_summary(trained: TrainedNetwork) -> list[str]:
    """Describe which audio belongs to a window of frames or flow."""
    modalities = trained.model.modalities
    if not any(name in AUDIO for name in modalities):
        return []
    window = trained.config.input
    stretched = f"interpolated linearly to {window.mel_frames} frames"
    if (count := _averaged_positions(trained)) > 1:
        stretched = f"averaged to {window.mel_frames} frames, each the mean of {count} interpolated positions"
    audio = {
        "stretch": f"the window's time, {stretched}",
        "exact": f"{window.mel_frames} hops from the start of the window",
        "clip": f"{window.mel_frames} hops from the start of the file, which repeats if it is shorter",
    }[window.mel_alignment]
    steps = [f"Log-mel is that of {audio}. 'audio_steps' has the details."]
    if "waveform" in modalities:
        if most_s := trained.inputs.features.waveform.max_duration_s:
            steps.append(excerpt_step(most_s))
        steps.append("The waveform of a window covers the same time as its log-mel would, in the audio that remains.")
    return steps


def _steps_beside_embeddings(trained: TrainedNetwork) -> list[str]:
    """Describe what changes if the model also reads embeddings, for which `gblend predict` cuts long files first."""
    embedded = ", ".join(name for name in trained.model.modalities if name in trained.inputs.encoders)
    if not embedded:
        return []
    steps = [f"All windows get the same {embedded}, as 'encoders' describes it."]
    longest_s = trained.inputs.longest_uncut_s(trained.model.modalities)
    if math.isfinite(longest_s):
        logger.warning(
            f"warning: the metadata lack the steps for files of more than {longest_s:.3g} s, because the model reads "
            f"both windows and embeddings ({embedded}); cut such files into clips, or predict them with gblend"
        )
        steps.append(f"These steps hold for files of up to {longest_s:.10g} s. Those for longer files are missing.")
    return steps


def _averaging_steps(trained: TrainedNetwork) -> list[str]:
    return [
        "For a modality that the file lacks, give zeros and a false mask. Average the probabilities of the windows.",
        *predictor_steps(trained),
    ]
