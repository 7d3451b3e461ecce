"""Classify media files with a finished run: decode each file like the run's dataset, and predict it by every head."""

import logging
from collections import Counter, deque
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import replace
from itertools import groupby

import numpy as np

from gblend.data.choose_window import CENTRAL, Views
from gblend.embedding.extractor import MOTION, is_extractor
from gblend.errors import JobError, StoreError
from gblend.inference.clip_prediction import predict_windows, required_modalities, without_speech
from gblend.inference.clip_windows import embed_windows
from gblend.inference.computing import computing, has_spare_core
from gblend.inference.example_clip import example_source
from gblend.inference.feature_prediction import FeatureClip, predict_features
from gblend.inference.file_decoding import DecodedFile, FileDecoder
from gblend.inference.loaded_model import LoadedModel
from gblend.inference.muted_audio import audio_notes
from gblend.inference.prediction import Prediction, prediction_of
from gblend.inference.sources import Source
from gblend.pipelines.annotations.text_beside import read_text_beside
from gblend.pipelines.decoding.clip_types import (
    SPARSE_LIMITS,
    ClipFailure,
    DecodeJob,
    DecodeLimits,
    EncodedClip,
    one_line,
)
from gblend.pipelines.decoding.decoder_pool import DecoderPool
from gblend.pipelines.decoding.errors import BadSpanError, DecodeError, TooLongError
from gblend.pipelines.features.flow import resolve_flow_spec
from gblend.pipelines.read_ahead import read_ahead
from gblend.pipelines.tensor_files import read_tensors_of_clip
from gblend.process.progress import progress
from gblend.runs.trained_network import TrainedNetwork

logger = logging.getLogger(__name__)

LIMITS = DecodeLimits()

NO_SPEECH = "nobody speaks, so the transcript that is classified is empty"
COUNTED_NOTES = {
    "no-speech": NO_SPEECH,
    "silent-audio": "the audio is silent",
    "without-audio": "there is no audio to read, so the other modalities predict",
}
TOO_LONG = "the clip lasts longer than {:g} s; add --stride-s 1, or raise --limits.max-duration-s"

Decoded = DecodedFile | FeatureClip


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
) -> Iterator[Prediction]:
    """Yield the prediction for every source. Each is computed alone, so it does not depend on the others.

    With ``looks_ahead``, the next files are decoded meanwhile. Without it, as for standard input, no file waits for the
    next file. With ``catches``, an exception of a model costs only its clip, if the model still works afterwards.
    """
    if not isinstance(sources, Sequence) or not all(source.is_tensors for source in sources):
        model.encoders(start_decoder=bool(job.features.modalities))
    # On a CPU, threads of the model that wait for a busy core take ten times as long.
    ahead = 0 if not looks_ahead else model.decoders.size if model.device == "cuda" else 1
    is_busy = model.device != "cuda" and not has_spare_core()
    reader = FileDecoder(trained=model.trained, job=job, views=views)
    for source, decoded in _decode_ahead(sources, reader, model.decoders, most=ahead, only_remote=is_busy):
        try:
            prediction = _predict_source(source, decoded, model, views)
            if catches and prediction.error is None:
                model.last_good_clip = source, decoded
        except Exception as error:
            if not catches or isinstance(error, StoreError):
                raise
            _require_still_working(model, job, views, on_features=source.is_tensors)
            message = one_line(f"{type(error).__name__}: {error}")
            prediction = Prediction(file=source.name, error=message, reason="internal-error")
        if prediction.reason == TooLongError.reason:  # The decoder's remedy is for a manifest.
            prediction = replace(prediction, error=TOO_LONG.format(job.limits.max_duration_s))
        yield replace(prediction, clip_id=source.clip_id, start_s=source.start_s, end_s=source.end_s)


def _require_still_working(model: LoadedModel, job: DecodeJob, views: Views, *, on_features: bool) -> None:
    """After an exception, raise `JobError` if it was a fault of the model or its device, and not of the clip.

    The type of the exception cannot tell: after some errors of CUDA, every later call fails, and after others none.
    """
    if model.last_good_clip is not None:
        source, decoded = model.last_good_clip
        try:
            _predict_source(source, decoded, model, views)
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
                reader = FileDecoder(trained=trained, job=replace(job, limits=LIMITS), views=CENTRAL)
                (decoded,) = reader.decode([example], decoder)
            prediction = _predict_source(example, decoded, model, CENTRAL)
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
    predictions: Iterable[Prediction], modalities: Sequence[str], total: int | None
) -> Iterator[Prediction]:
    """Yield the predictions while showing the progress.

    At the end, log how many clips lack one of the modalities.
    """
    good = bad = 0
    lacking, noted = Counter[str](), Counter[str]()
    with progress("predict", "files", total=total, is_shown=total != 1) as bar:
        for prediction in predictions:
            good, bad = good + (prediction.error is None), bad + (prediction.error is not None)
            lacking.update(f"{name}: {why}" for name, why in prediction.missing.items() if name in modalities)
            noted.update(prediction.note_kinds)
            yield prediction
            bar.step(good + bad, total, f"{bad} failed" if bad else "")
    for kind, text in COUNTED_NOTES.items():
        if noted[kind]:
            logger.warning(f"in {noted[kind]} of {good} files {text}")
    for lack, count in lacking.items():
        logger.warning(f"{count} of {good} files have no prediction by {lack}")


def _decode_ahead(
    sources: Iterable[Source], reader: FileDecoder, decoders: DecoderPool, *, most: int, only_remote: bool
) -> Iterator[tuple[Source, Decoded]]:
    """Yield every source with its clip or its failure.

    At most ``most`` files are decoded ahead. The consecutive segments of a file are requested together, so that the
    file is read once. With ``only_remote``, local files are not decoded ahead: without a spare core, that takes a
    quarter more CPU time and ends no sooner.
    """
    by_file = groupby(sources, key=lambda each: (each.entry, each.audio) if each.is_segment else object())
    files = ([*clips] for _, clips in by_file) if most else ([source] for source in sources)
    waiting = deque[tuple[Source, Future[Decoded]]]()

    def finished(*, leaving: int) -> Iterator[tuple[Source, Decoded]]:
        while len(waiting) > leaving:
            source, decoded = waiting.popleft()
            yield source, decoded.result()

    def read_segments(segments: Sequence[Source]) -> Iterator[DecodedFile]:
        with decoders.borrow(wait=False) as decoder:
            yield from reader.decode(segments, decoder)

    with ThreadPoolExecutor(max_workers=max(1, most)) as pool:
        for clips in files:
            if len(clips) > 1:
                yield from finished(leaving=0)
                yield from zip(clips, read_ahead(read_segments(clips)), strict=True)
            else:
                waiting.append((clips[0], pool.submit(_read, clips[0], reader, decoders)))
                yield from finished(leaving=0 if only_remote and "://" not in clips[0].entry.root.url else most)
        yield from finished(leaving=0)


def _read(source: Source, reader: FileDecoder, decoders: DecoderPool) -> Decoded:
    if not source.is_tensors:
        with decoders.borrow() as decoder:
            (decoded,) = reader.decode([source], decoder)
        return decoded
    if source.start_s is not None or source.end_s is not None:
        return ClipFailure.from_error(BadSpanError("a file of tensors has no times; leave start and end empty"))
    try:
        with source.on_disk() as file:
            tensors, _ = read_tensors_of_clip(file.entry, reader.job.limits)
    except DecodeError as error:
        return ClipFailure.from_error(error)
    return FeatureClip(name=source.name, tensors=tensors)


def _predict_source(source: Source, decoded: Decoded, model: LoadedModel, views: Views) -> Prediction:
    if isinstance(decoded, FeatureClip):
        return next(predict_features([decoded], model))
    if isinstance(decoded, ClipFailure):
        return Prediction(file=source.name, error=source.error_text(decoded), reason=decoded.reason)
    encoders, trained, text, notes = model.encoders(), model.trained, source.text, [decoded.note]
    if text is None and source.contents is None and any(encoder.reads == "text" for encoder in encoders.values()):
        try:
            text = read_text_beside(source.named_entry)
        except (ValueError, DecodeError) as error:
            notes.append(f"the text beside it cannot be read: {error}")
    with computing():
        windows = embed_windows(decoded, trained, encoders, views=views, text=text)
        (heads,) = predict_windows(trained, [windows.clips], views=windows.views, spec=windows.spec)
    is_speechless = without_speech(windows.clips[0], encoders)
    of_audio = audio_notes([decoded] if isinstance(decoded, EncodedClip) else decoded.clips, trained)
    notes += [*of_audio.values(), windows.note, NO_SPEECH if is_speechless else ""]
    note = "; ".join(filter(None, notes))
    return prediction_of(
        heads,
        trained,
        file=source.name,
        note=note,
        note_kinds={"long-clip": bool(windows.note), "no-speech": is_speechless, **dict.fromkeys(of_audio, True)},
        duration_s=decoded.presence["duration_s"] if isinstance(decoded, EncodedClip) else decoded.cut.duration_s,
    )
