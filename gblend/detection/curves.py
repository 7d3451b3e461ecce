"""From a video to curves: the probability of every class in every step of time.

The window has the length that the model was trained on. At both ends of the video it stays within the video.
"""

import math
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace

import numpy as np
from jaxtyping import Float32, Float64

from gblend.data.choose_window import CENTRAL, audio_length_s
from gblend.data.stored_clip import decode_clip_rows
from gblend.embedding.clip_encoder import ClipEncoder
from gblend.errors import InputError
from gblend.inference.clip_prediction import (
    DIVERGED,
    predict_clips,
    require_media_modalities,
    required_modalities,
    why_missing,
)
from gblend.inference.computing import computing
from gblend.inference.inputs.audio_beside import AudioLookup
from gblend.inference.muted_audio import audio_notes, without_muted_audio
from gblend.inference.video_parts import SlidingWindow, VideoPart, cut_windows, decode_video, frames_read
from gblend.pipelines.decoding.clip_types import AudioFile, ClipFailure, DecodeJob, EncodedClip
from gblend.pipelines.decoding.errors import DecodeError
from gblend.pipelines.media.root import MediaEntry
from gblend.runs.trained_network import TrainedNetwork
from gblend.schemas import FeatureSpec, Task
from gblend.schemas.checks import require
from gblend.schemas.flow import PAIR_RATE_HZ
from gblend.schemas.heads import head_name

AFTER_END = frozenset({"bad-span", "no-frames", "no-samples"})
"""Reasons why a part after the end of a video has no data."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Curves:
    """Probabilities over time by the main predictor of a run."""

    file: str
    """Name of the video, as the user gave it."""
    length_s: float
    every_s: float
    """Length of a step."""
    tasks: Mapping[str, Task]
    """Tasks by key (`gblend.schemas.heads`)."""
    probabilities: Mapping[str, Float32[np.ndarray, "step class"]]
    """Per task key. NaN where the predictor has no prediction, for example because there is no audio."""
    notes: tuple[str, ...]
    """Notes on damaged parts of the video, and on parts without a prediction."""

    @property
    def edges_s(self) -> Float64[np.ndarray, " edge"]:
        """Where the steps begin, and the end of the video. The last step may be shorter or longer."""
        steps = len(next(iter(self.probabilities.values())))
        return np.append(np.arange(steps) * self.every_s, self.length_s)


@dataclass(kw_only=True, slots=True)
class StepPrediction:
    """Prediction for one step."""

    probabilities: dict[str, Float32[np.ndarray, " class"]] = field(default_factory=dict)
    """Per task key."""
    missing: str = ""
    """Why the main predictor has no prediction."""


def predict_curves(
    entry: MediaEntry,
    trained: TrainedNetwork,
    job: DecodeJob,
    encoders: Mapping[str, ClipEncoder],
    *,
    every_s: float = 1.0,
    name: str = "",
    audio: AudioFile | None = None,
    lookup: AudioLookup | None = None,
    report: Callable[[float, float | None], object] = lambda *_: None,
    watch: Callable[[VideoPart], object] | None = None,
) -> Curves | ClipFailure:
    """Return the main predictor's probabilities for every step of a video, or the failure.

    The video is called ``name`` in the result, by default its path below the root. ``report`` receives the seconds
    that are done, and the length that the video states, if it does. ``watch`` receives every part of the video,
    with a frame for every second. For ``lookup``, see `decode_video`.
    """
    require(every_s > 0, "stride_s", "positive", every_s)
    length_s, window = 0.0, SlidingWindow(every_s=every_s, length_s=window_s(trained))
    job = replace(job, features=with_window_rate(job.features, trained))
    features = with_window_rate(trained.inputs.features, trained)
    trained = replace(trained, inputs=replace(trained.inputs, features=features))
    if not job.features.is_sparse and all(encoder.reads not in ("rgb", "flow") for encoder in encoders.values()):
        reads = frames_read(window.length_s, trained.config.input, job.features.rgb.fps)
        window = replace(window, reads=reads)
    predictions: dict[int, StepPrediction] = {}
    notes, failures = dict[str, None](), dict[float, ClipFailure]()
    try:
        for part in decode_video(entry, job, window, audio=audio, lookup=lookup):
            if isinstance(part.outcome, ClipFailure):
                failures[part.start_s] = part.outcome
                continue
            length_s = max(length_s, part.start_s + part.outcome.presence["duration_s"])
            notes |= dict.fromkeys(str(note) for note in part.outcome.notes_for_model if note.kind != "cut-at-end")
            if trained.inputs.masks_silence:
                notes |= dict.fromkeys(audio_notes([part.outcome], trained).values())
            if watch is not None:
                watch(part)
            with computing():
                predictions |= _predict_part(
                    part, without_muted_audio(part.outcome, trained), trained, encoders, window
                )
            report(min(length_s, part.steps.stop * every_s), part.video_s)
    except DecodeError as error:
        return ClipFailure.from_error(error)
    if not predictions:
        return failures[min(failures)]
    for start_s, failure in sorted(failures.items()):
        if start_s < length_s or failure.reason not in AFTER_END:
            notes[f"nothing decoded from {start_s:.0f} s on: {failure.message}"] = None
    silent = Counter(prediction.missing for prediction in predictions.values() if prediction.missing)
    if silent.total() == len(predictions):
        text = f"{trained.result.primary} cannot respond ({'; '.join(silent)})"
        return ClipFailure(stage="encode", reason="missing-modality", message=text)
    notes |= {f"no prediction for {count * every_s:g} s: {why}": None for why, count in silent.items()}
    probabilities = {
        key: np.full((max(predictions) + 1, len(task.classes)), np.nan, np.float32)
        for key, task in trained.inputs.by_key.items()
    }
    for step, prediction in predictions.items():
        for key, values in prediction.probabilities.items():
            probabilities[key][step] = values
    return Curves(
        file=name or entry.uri,
        length_s=length_s,
        every_s=every_s,
        tasks=trained.inputs.by_key,
        probabilities=probabilities,
        notes=tuple(notes),
    )


def with_window_rate(features: FeatureSpec, trained: TrainedNetwork) -> FeatureSpec:
    """Raise the frame rate until a window has ``rgb.min_frames``, like the stored clips for a video encoder."""
    if not (count := features.rgb.min_frames):
        return features
    fps = max(features.rgb.fps, float(min(PAIR_RATE_HZ, math.ceil(count / window_s(trained)))))
    return replace(features, rgb=replace(features.rgb, fps=fps))


def window_s(trained: TrainedNetwork) -> float:
    """Return the length of the window that slides over a video.

    The window has the length of the model's own windows, or of the clips whose features it reads. Raises `InputError`
    if the model reads the transcript, which has no such length.
    """
    require_media_modalities(trained)
    config, features, inputs = trained.config.input, trained.inputs.features, trained.inputs
    spoken = [name for name in trained.model.modalities if name in inputs.encoders and inputs.encoders[name].column]
    if spoken:
        raise InputError(
            f"{trained.directory} reads {spoken[0]!r}, the text of a whole clip, so it cannot detect when something "
            "happens; use a run without it (--modalities)"
        )
    lengths_s = [config.frames * config.frame_step / features.rgb.fps]
    if config.mel_alignment == "clip":
        lengths_s.append(audio_length_s(config, features))
    elif {"logmel", "waveform"} & set(trained.model.modalities):
        # The model's frames are in the middle of the window, and its audio may last longer than they do.
        lengths_s.append(2 * audio_length_s(config, features) - lengths_s[0])
    has_options = any(source.options.to_json() for source in inputs.encoders.values())
    if has_options and set(trained.model.modalities) <= set(inputs.encoders):
        # At a low frame rate, frames that this model never reads would outlast its clips. Runs without options,
        # which earlier releases wrote too, keep the window that their thresholds were chosen for.
        lengths_s.clear()
    for name in trained.model.modalities:
        if name in inputs.encoders and (inputs.encoders[name].extracts_from or inputs.encoders[name].options.frames):
            lengths_s.append(inputs.clip_s)
        elif name in inputs.encoders:
            lengths_s.append(inputs.columns[name].shape[0] / min(inputs.encoders[name].fps, features.rgb.fps))
    return max(lengths_s)


def _predict_part(
    part: VideoPart,
    encoded: EncodedClip,
    trained: TrainedNetwork,
    encoders: Mapping[str, ClipEncoder],
    window: SlidingWindow,
) -> dict[int, StepPrediction]:
    duration_s, features = encoded.presence["duration_s"], trained.inputs.features
    # The page of a video needs more than the model.
    rows = {str(name): encoded.batches[name] for name in required_modalities(trained)}
    clip = decode_clip_rows(rows, {})
    counts = [len(images) for images in (clip.rgb, None if features.flow.pairs else clip.flow) if images is not None]
    end_s = min([duration_s, *(count / features.rgb.fps for count in counts)])
    steps = [step for step in part.steps if (step + 0.5) * window.every_s - part.start_s < duration_s or step == 0]
    if not steps:
        return {}
    starts_s = window.starts_s(steps, part_s=part.start_s, end_s=end_s)
    windows = cut_windows(rows, starts_s, window.length_s, trained, encoders)
    predictions = predict_clips(trained, windows, views=CENTRAL, spec=features.as_raw())
    predicted = {step: StepPrediction() for step in steps}
    for key in trained.inputs.by_key:
        by = predictions[head_name(key, trained.result.primary)]
        for prediction, clip_of_window, log_probs, has_prediction in zip(
            predicted.values(), windows, by.log_probs, by.has_prediction, strict=True
        ):
            if not has_prediction:
                prediction.missing = why_missing(trained.result.primary, clip_of_window, trained)
            elif not np.isfinite(probabilities := np.exp(log_probs)).all():
                prediction.missing = DIVERGED
            else:
                prediction.probabilities[key] = probabilities
    return predicted
