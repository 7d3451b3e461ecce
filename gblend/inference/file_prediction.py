"""Classify media files with a finished run: decode each file like the run's dataset, and predict it by every head."""

import logging
from collections import Counter
from collections.abc import Generator, Iterable, Iterator, Sequence
from dataclasses import replace

import numpy as np

from gblend.data.choose_window import CENTRAL, Views
from gblend.embedding.extractor import MOTION, is_extractor
from gblend.errors import JobError, StoreError
from gblend.inference.clip_prediction import HeadProbabilities, predict_windows, required_modalities, without_speech
from gblend.inference.clip_windows import ClipWindows, embed_windows
from gblend.inference.computing import computing, has_spare_core
from gblend.inference.feature_prediction import FeatureClip, predict_features
from gblend.inference.file_decoding import FileDecoder
from gblend.inference.file_reading import DecodedSource, read_file, read_one_by_one
from gblend.inference.inputs.example_clip import example_source
from gblend.inference.inputs.sources import Source
from gblend.inference.loaded_model import LoadedModel
from gblend.inference.muted_audio import audio_notes
from gblend.inference.needed_modalities import UNRELIABLE, needed_modality_note
from gblend.inference.prediction import Prediction, prediction_of
from gblend.inference.unread_audio import unread_audio_note, unread_audio_text
from gblend.pipelines.decoding.clip_types import (
    SPARSE_LIMITS,
    ClipFailure,
    DecodeJob,
    DecodeLimits,
    EncodedClip,
    one_line,
)
from gblend.pipelines.decoding.errors import TooLongError
from gblend.pipelines.features.flow import resolve_flow_spec
from gblend.process.progress import progress
from gblend.runs.trained_network import TrainedNetwork
from gblend.schemas.clip_notes import CLIPPED_AUDIO

logger = logging.getLogger(__name__)

LIMITS = DecodeLimits()

NO_SPEECH = "nobody speaks, so the transcript that is classified is empty"
COUNTED_NOTES = {
    "damaged": "the media are damaged, so the prediction is for the part that could be read",
    "clipped-audio": CLIPPED_AUDIO,
    "repaired": "decoding has repaired or left out something, which their notes name",
    "no-speech": NO_SPEECH,
    "silent-audio": "the audio is silent",
    "without-audio": "there is no audio to read, so the other modalities predict",
    "needs-modality": UNRELIABLE.format("a modality that they lack")
    + "; train with --modality-dropout 0.3, or with a method that has a head per modality",
}
TOO_LONG = "the clip lasts longer than {:g} s; add --stride-s 1, or raise --limits.max-duration-s"


def decode_job(trained: TrainedNetwork, *, limits: DecodeLimits, raft_weights: str | None = None) -> DecodeJob:
    """Return the settings for decoding. RAFT's weights are resolved once, before the first file."""
    features = replace(trained.inputs.features, modalities=required_modalities(trained))
    if "flow" in features.modalities:
        flow = replace(features.flow, raft_weights=raft_weights) if raft_weights else features.flow
        features = replace(features, flow=resolve_flow_spec(flow))
    if features.is_sparse and limits == LIMITS:
        limits = SPARSE_LIMITS
    return DecodeJob(features=features, limits=limits, window_s=trained.inputs.clip_s or None)


def predict_files(
    sources: Iterable[Source],
    model: LoadedModel,
    job: DecodeJob,
    *,
    views: Views,
    looks_ahead: bool,
    catches: bool = False,
) -> Generator[Prediction, None, None]:
    """Yield the prediction for every source. Each is computed alone, so it does not depend on the others.

    With ``looks_ahead``, the next file is decoded meanwhile. Without it, as for standard input, no file waits for the
    next file. ``catches`` is that of `predict_alone`.
    """
    if not isinstance(sources, Sequence) or not all(source.is_tensors for source in sources):
        model.encoders(start_decoder=bool(job.features.modalities))
    # On a CPU, threads of the model that wait for a busy core take ten times as long.
    is_busy = model.device != "cuda" and not has_spare_core()
    reader = FileDecoder.of(model.trained, job, views)
    for file in read_one_by_one(sources, reader, model.decoders, looks_ahead=looks_ahead, only_remote=is_busy):
        yield predict_alone(file, model, job, views=views, catches=catches)


def predict_alone(
    file: DecodedSource, model: LoadedModel, job: DecodeJob, *, views: Views, catches: bool
) -> Prediction:
    """Predict one clip. With ``catches``, an exception costs only this clip, if the model still works afterwards."""
    try:
        prediction = _predict(file, model, views)
        if catches and prediction.error is None:
            model.last_good_clip = file
    except Exception as error:
        if not catches or isinstance(error, StoreError):
            raise
        _require_still_working(model, job, views, on_features=file.source.is_tensors)
        message = one_line(f"{type(error).__name__}: {error}")
        prediction = Prediction(file=file.source.name, error=message, reason="internal-error")
    if prediction.reason == TooLongError.reason:  # The decoder's remedy is for a manifest.
        prediction = replace(prediction, error=TOO_LONG.format(job.limits.max_duration_s))
    return _of_clip(prediction, file.source)


def _of_clip(prediction: Prediction, source: Source) -> Prediction:
    return replace(prediction, clip_id=source.clip_id, start_s=source.start_s, end_s=source.end_s)


def _require_still_working(model: LoadedModel, job: DecodeJob, views: Views, *, on_features: bool) -> None:
    """After an exception, raise `JobError` if it was a fault of the model or its device, and not of the clip.

    The type of the exception cannot tell: after some errors of CUDA, every later call fails, and after others none.
    """
    if model.last_good_clip is not None:
        try:
            _predict(model.last_good_clip, model, views)
        except Exception as error:  # Custom code and devices raise anything.
            raise _broken(model, "whatever the clip", one_line(f"{type(error).__name__}: {error}")) from error
    # A custom extractor may refuse the example, too. If it refuses every clip, the error rate ends the job.
    elif not any(
        each.encoder != MOTION and is_extractor(each.encoder) for each in model.trained.inputs.encoders.values()
    ):
        require_working(model, job, on_features=on_features)


def require_working(model: LoadedModel, job: DecodeJob, *, on_features: bool = False) -> None:
    """Load a model's encoders and decoder, and raise `JobError` unless the model predicts an example clip of noise."""
    trained = model.trained
    columns = {name: spec for name, spec in trained.inputs.columns.items() if name in trained.model.modalities}
    on_features = on_features or not columns.keys().isdisjoint(trained.inputs.not_in_videos)
    if not on_features:
        model.encoders(start_decoder=True)
    try:
        if on_features:
            means = {name: np.full(spec.shape, spec.mean, np.float32) for name, spec in columns.items()}
            (prediction,) = predict_features([FeatureClip(name="example", tensors=means)], model)
        else:  # The user's limits may not allow it, and the paused caller may hold the last decoder.
            example = example_source(trained.inputs.clip_s)
            with model.decoders.borrow(wait=False) as decoder:
                reader = FileDecoder.of(trained, replace(job, limits=LIMITS), CENTRAL)
                (file,) = read_file([example], reader, decoder)
            prediction = _predict(file, model, CENTRAL)
    except Exception as error:  # Custom code and devices raise anything.
        raise _broken(model, "for an example clip", one_line(f"{type(error).__name__}: {error}")) from error
    if prediction.error is not None and prediction.reason != "missing-modality":  # An extractor may find nothing in it.
        raise _broken(model, "for an example clip", prediction.error)


def _broken(model: LoadedModel, when: str, why: str) -> JobError:
    return JobError(
        f"the model in {model.trained.directory} does not work on {model.device}, {when} ({why}); "
        "remove the cause, and start a new process"
    )


def with_progress(
    predictions: Iterable[Prediction], trained: TrainedNetwork, total: int | None
) -> Iterator[Prediction]:
    """Yield the predictions while showing the progress.

    At the end, log how many clips lack one of the model's modalities.
    """
    modalities = trained.model.modalities
    good = 0
    bad = 0
    lacking = Counter[str]()
    noted = Counter[str]()
    with progress("predict", "files", total=total, is_shown=total != 1) as bar:
        for prediction in predictions:
            if prediction.error is None:
                good += 1
                lacking.update(f"{name}: {why}" for name, why in prediction.missing.items() if name in modalities)
                noted.update(prediction.note_kinds)
            else:
                bad += 1
            yield prediction
            bar.step(good + bad, total, f"{bad} failed" if bad else "")
    log_note_counts(noted, trained, files=good)
    for lack, count in lacking.items():
        logger.warning(f"{count} of {good} files have no prediction by {lack}")


def log_note_counts(noted: Counter[str], trained: TrainedNetwork, *, files: int) -> None:
    """Log how many of the predicted files have each kind of note."""
    for kind, text in (COUNTED_NOTES | {"unread-audio": unread_audio_text(trained)}).items():
        if noted[kind]:
            logger.warning(f"in {noted[kind]} of {files} files {text}")


def _predict(file: DecodedSource, model: LoadedModel, views: Views) -> Prediction:
    source, decoded = file.source, file.decoded
    if isinstance(decoded, FeatureClip):
        return next(predict_features([decoded], model))
    if isinstance(decoded, ClipFailure):
        return Prediction(file=source.name, error=source.error_text(decoded), reason=decoded.reason)
    encoders = model.encoders()
    with computing():
        windows = embed_windows(decoded, model.trained, encoders, views=views, text=source.text)
        (heads,) = predict_windows(model.trained, [windows.clips], views=windows.views, spec=windows.spec)
    return describe_prediction(file, windows, heads, model)


def describe_prediction(
    file: DecodedSource, windows: ClipWindows, heads: HeadProbabilities, model: LoadedModel
) -> Prediction:
    """Return the prediction for a media file with its notes, given the probabilities of its windows."""
    decoded = file.media
    assert decoded is not None, "it has windows"
    is_speechless = without_speech(windows.clips[0], model.encoders())
    clips = [decoded] if isinstance(decoded, EncodedClip) else decoded.clips
    of_decoding = {note.kind for clip in clips for note in clip.notes}
    of_audio = audio_notes(clips, model.trained)
    needed = needed_modality_note(windows.clips, model.trained)
    unread = unread_audio_note(decoded, windows.cut, model.trained)
    decoding = map(str, decoded.notes_for_model) if isinstance(decoded, EncodedClip) else [decoded.note]
    notes = [*decoding, file.text_note, *of_audio.values(), needed, windows.note, unread]
    notes.append(NO_SPEECH if is_speechless else "")
    prediction = prediction_of(
        heads,
        model.trained,
        file=file.source.name,
        note="; ".join(filter(None, notes)),
        note_kinds={
            "long-clip": bool(windows.note),
            "unread-audio": bool(unread),
            "no-speech": is_speechless,
            **dict.fromkeys(of_audio, True),
            "needs-modality": bool(needed),
            "damaged": not of_decoding.isdisjoint({"breaks-off", "damaged-packets", "lost-stream"}),
            "clipped-audio": "clipped-audio" in of_decoding,
            "repaired": "other" in of_decoding,
        },
        duration_s=decoded.presence["duration_s"] if isinstance(decoded, EncodedClip) else decoded.cut.duration_s,
    )
    return _of_clip(prediction, file.source)
