"""Turn the clips of one media file into rows of a shard, or into failures. It runs in the child process.

A damaged file costs only its own clips: every error becomes a `ClipFailure`, and the ledger shows it.

A clip with video or audio is stored whatever modalities are requested. The clips of a dataset therefore do not depend
on its modalities, and a modality can be added later. If a clip lacks a modality, its values are null.
"""

from collections.abc import Iterator, Sequence
from typing import Any, Literal

import cv2
import numpy as np
import pyarrow as pa
from jaxtyping import UInt8

from gblend.pipelines.decoding.clip_builder import DecodedClip
from gblend.pipelines.decoding.clip_types import (
    ClipFailure,
    ClipRequest,
    ClipResult,
    DecodeJob,
    EncodedClip,
    SourceRequest,
    one_line,
)
from gblend.pipelines.decoding.decode_frames import decode_clips
from gblend.pipelines.decoding.errors import DecodeError, OutOfMemoryError, at_stage
from gblend.pipelines.decoding.frame_folder import FrameFolder, decode_folder
from gblend.pipelines.decoding.frame_sampler import DecodedVideo
from gblend.pipelines.decoding.image_file import decode_image, is_image
from gblend.pipelines.decoding.mono_audio import DecodedAudio
from gblend.pipelines.decoding.pair_sampler import PairRequest
from gblend.pipelines.decoding.paired_audio import audio_arguments, is_silent, with_paired_audio
from gblend.pipelines.features.flow import flow_of_fields, flow_of_pairs
from gblend.pipelines.features.flow_timing import field_pair, frames_ahead
from gblend.pipelines.features.logmel import logmel
from gblend.pipelines.read_ahead import read_ahead
from gblend.schemas.clip_notes import ClipNote
from gblend.schemas.features import FeatureSpec, LogmelSpec, StoredModality, WaveformSpec
from gblend.schemas.flow import PAIR_RATE_HZ
from gblend.schemas.tables import Stage, feature_schema
from gblend.storage.flac import to_flac
from gblend.storage.h264 import encode_h264


def make_clips(request: SourceRequest, job: DecodeJob) -> Iterator[ClipResult[EncodedClip]]:
    """Decode and encode the clips of one file, and yield each as soon as it is complete."""
    entry, features, limits = request.entry, job.features, job.limits
    waiting = set(range(len(request.clips)))
    audio = request.audio if "audio" in request.media else None
    media = set(request.media)
    if audio is not None and audio.replaces_track:
        media.remove("audio")
    has_pairs = "flow" in request.modalities and features.flow.pairs is not None
    pairs = PairRequest(flow=features.flow, window_s=job.window_s) if has_pairs else None
    try:
        with entry.on_disk(max_bytes=limits.max_file_bytes) as path, at_stage("video"):
            is_folder = entry.kind == "frames"
            is_still = is_image(path, entry, format_version=features.format_version)
            if is_folder:
                folder = FrameFolder(
                    path,
                    rate_hz=entry.frame_rate_hz,
                    has_video="video" in media,
                    format_version=features.format_version,
                )
                decoded = decode_folder(folder, request.clips, rgb=features.rgb, limits=limits, pairs=pairs)
            elif is_still:
                decoded = decode_image(
                    path, request.clips, rgb=features.rgb, limits=limits, format_version=features.format_version
                )
            else:
                decoded = decode_clips(
                    path,
                    request.clips,
                    rgb=features.rgb,
                    **audio_arguments(request, features),
                    limits=limits,
                    media=media,
                    format_version=features.format_version,
                    threads=request.threads,
                    pairs=pairs,
                    counts_only={"rgb", "flow"}.isdisjoint(request.modalities),
                )
            if audio is not None and not is_still:
                decoded = with_paired_audio(decoded, request, job, video_path=path)
            # With a single thread, other clips need the cores.
            for result in read_ahead(decoded) if request.threads > 1 else decoded:
                waiting.discard(result.index)
                yield ClipResult(index=result.index, outcome=_encode(request, result, features))
    except Exception as error:  # It concerns the file, and so every clip that has no result yet.
        failure = _failure(error)
        for index in sorted(waiting):
            yield ClipResult(index=index, outcome=failure)


def _encode(
    request: SourceRequest, result: ClipResult[DecodedClip], features: FeatureSpec
) -> EncodedClip | ClipFailure:
    if isinstance(result.outcome, ClipFailure):
        return result.outcome
    try:
        with at_stage("encode"):
            return encode_clip(request.clips[result.index], result.outcome, features, request.modalities)
    except Exception as error:  # An unexpected error in one clip must not cost the others of the file.
        return _failure(error)


def _failure(error: Exception) -> ClipFailure:
    if isinstance(error, MemoryError):
        error = OutOfMemoryError("decoding it needs more memory than --limits.max-memory-gib allows")
    if not isinstance(error, DecodeError):
        stage: Stage = getattr(error, "stage", "open")
        return ClipFailure(stage=stage, reason="internal-error", message=one_line(f"{type(error).__name__}: {error}"))
    return ClipFailure.from_error(error)


Codec = Literal["jpeg", "raw"]


def encode_frame(frame: UInt8[np.ndarray, "height width 3"], *, codec: Codec, jpeg_quality: int) -> bytes:
    """Encode a frame whose channels are blue, green, red. Raw frames are stored as red, green, blue.

    >>> len(encode_frame(np.zeros((4, 6, 3), np.uint8), codec="raw", jpeg_quality=90))
    72
    """
    if codec == "raw":
        return frame[..., ::-1].tobytes()
    return _jpeg(frame, jpeg_quality)


def encode_gray(image: UInt8[np.ndarray, "height width"], *, codec: Codec, jpeg_quality: int) -> bytes:
    """Encode a gray image, such as optical flow.

    >>> encode_gray(np.zeros((8, 8), np.uint8), codec="jpeg", jpeg_quality=95)[:2].hex()
    'ffd8'
    """
    return image.tobytes() if codec == "raw" else _jpeg(image, jpeg_quality)


def _jpeg(image: np.ndarray, quality: int) -> bytes:
    done, data = cv2.imencode(".jpg", image, [cv2.IMWRITE_JPEG_QUALITY, quality])
    assert done, "OpenCV could not write a JPEG"
    return data.tobytes()


STAGES: dict[StoredModality, Stage] = {"rgb": "encode", "flow": "flow", "logmel": "logmel", "waveform": "encode"}
"""The ledger's stage for errors in computing a modality."""

Row = dict[str, Any]
"""Column name to value."""


def encode_clip(
    clip: ClipRequest, decoded: DecodedClip, features: FeatureSpec, modalities: tuple[StoredModality, ...]
) -> EncodedClip | ClipFailure:
    """Encode a decoded clip. A new clip with neither video nor audio is a failure."""
    video, audio = decoded.video, decoded.audio
    if video is None and audio is None and clip.duration_s is None:
        return _empty_clip(decoded)
    stored = 0 if video is None else len(video.frames)
    frames, moving = (clip.wanted_frames(decoded.duration_s, stored=stored, stills=stills) for stills in (True, False))
    if clip.only_frames is not None:
        decoded_frames, ahead = {*frames}, frames_ahead(features)
        moving = [
            at for at in frames if decoded_frames.issuperset((at + features.flow.stride, min(at + ahead, stored - 1)))
        ]
    batches: dict[StoredModality, pa.RecordBatch] = {}
    for modality in modalities:
        with at_stage(STAGES[modality]):
            if modality == "rgb":
                row = None if video is None else _rgb_row(video, features, frames)
            elif modality == "flow":
                row = None if video is None else _flow_row(video, features, moving)
            elif modality == "waveform":
                row = None if decoded.waveform is None else _waveform_row(decoded.waveform, features.waveform)
            else:
                row = None if audio is None else _logmel_row(audio, decoded.duration_s, features.logmel)
        batches[modality] = _record_batch({"clip_id": clip.clip_id, **(row or {})}, feature_schema(modality, features))
    notes = list(decoded.notes)
    if decoded.no_video == "bad-span":
        notes.append(ClipNote(what="the span starts after the video's end"))
    elif decoded.no_video is not None:
        notes.append(ClipNote(kind="no-stream", what="no video"))
    if decoded.no_audio is not None:
        notes.append(ClipNote(kind="no-stream", what="no audio"))
    presence = {
        "duration_s": decoded.duration_s,
        "frames": 0 if video is None else len(video.frames),
        "has_rgb": video is not None,
        "has_audio": audio is not None,
        "silent": is_silent(decoded),
        "still": video is not None and video.is_still,
    }
    return EncodedClip(presence=presence, batches=batches, notes=tuple(notes))


def _record_batch(row: Row, schema: pa.Schema) -> pa.RecordBatch:
    """Return one row; columns without a value are null."""
    return pa.record_batch([pa.array([row.get(field.name)], type=field.type) for field in schema], schema=schema)


def _rgb_row(video: DecodedVideo, features: FeatureSpec, wanted: Sequence[int]) -> Row:
    spec = features.rgb
    if spec.codec == "h264":  # Every frame depends on others, so none is left out.
        frames = encode_h264(video.frames, crf=spec.h264_crf, settings=features.h264)
    else:
        frames = [b""] * len(video.frames)
        last = None
        for i in wanted:
            if last is not None and video.pts_s[i] == video.pts_s[last]:
                frames[i] = frames[last]  # The same source frame gives the same bytes.
            else:
                frames[i] = encode_frame(video.frames[i], codec=spec.codec, jpeg_quality=spec.jpeg_quality)
            last = i
    height, width = video.frames[0].shape[:2]
    return {"height": height, "width": width, "pts_s": video.pts_s, "frames": frames}


def _flow_row(video: DecodedVideo, features: FeatureSpec, wanted: Sequence[int]) -> Row | None:
    """Return None if the clip has too few frames for a pair."""
    spec = features.flow
    count = len(video.frames) - spec.stride
    if count <= 0 and (not spec.pairs or video.is_still):
        return None
    if spec.pairs:
        pts_s = [pair.instant / PAIR_RATE_HZ for pair in video.pairs]
        starts, images = range(len(pts_s)), flow_of_pairs(video.pairs, spec)
    else:
        pts_s, starts = video.pts_s[:count], [i for i in wanted if i < count]
        images = flow_of_fields(video.frames, spec, [field_pair(at, video.pts_s, features) for at in starts])
    fields = [b""] * len(pts_s)
    height, width = video.frames[0].shape[:2]
    with at_stage("encode"):
        for i, image in zip(starts, images, strict=True):
            fields[i] = encode_gray(image, codec=spec.codec, jpeg_quality=spec.jpeg_quality)
    return {"height": height, "width": width, "pts_s": pts_s, "fields": fields}


def _logmel_row(audio: DecodedAudio, duration_s: float, spec: LogmelSpec) -> Row:
    values = logmel(audio.samples, duration_s=duration_s, spec=spec)
    return {
        "n_frames": values.shape[0],
        "n_mels": values.shape[1],
        "audio_start_s": audio.start_s,
        "audio_end_s": audio.end_s,
        "values": values.reshape(-1),
    }


def _waveform_row(audio: DecodedAudio, spec: WaveformSpec) -> Row:
    return {
        "sample_rate_hz": spec.sample_rate_hz,
        "audio_start_s": audio.start_s,
        "audio_end_s": audio.end_s,
        "sound": to_flac(audio.samples, spec.sample_rate_hz),
    }


def _empty_clip(decoded: DecodedClip) -> ClipFailure:
    stage: Stage
    if decoded.no_video == "bad-span":
        stage, reason = "plan", "bad-span"
        message = "the span starts after the end of the video, and there is no audio in it"
    elif decoded.no_video == "no-frames":
        stage, reason = "video", "no-frames"
        message = "no frame of the video can be decoded in the span, and there is no audio in it"
    elif decoded.no_audio == "no-samples":
        stage, reason = "audio", "no-samples"
        message = "there is no video, and no audio in the span"
    else:
        stage, reason = "open", "no-streams"
        message = "there is neither a video nor an audio stream"
    return ClipFailure(stage=stage, reason=reason, message="; ".join([message, *map(str, decoded.notes)]))
