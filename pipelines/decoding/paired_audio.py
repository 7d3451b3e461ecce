"""Give decoded clips the audio of another file. Both files begin at the same time, so a span means the same in each.

As in a single file, a clip ends with its last frame, and its audio is cut or padded to that length.
"""

from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from typing import Any

import numpy as np

from gblend.pipelines.decoding.clip_builder import DecodedClip
from gblend.pipelines.decoding.clip_types import (
    SILENT_PEAK,
    ClipFailure,
    ClipRequest,
    ClipResult,
    DecodeJob,
    SourceRequest,
)
from gblend.pipelines.decoding.decode_frames import decode_clips
from gblend.pipelines.decoding.errors import DecodeError
from gblend.pipelines.decoding.frame_folder import measure_frames
from gblend.pipelines.decoding.media_file import MediaFile
from gblend.pipelines.media.root import MediaEntry
from gblend.schemas.clip_notes import ClipNote, Notes
from gblend.schemas.features import FeatureSpec

MAX_DIFFERENCE_S = 1.0
"""If the lengths of the two files differ by more, one may be a part of the other, and the ledger gets a note."""


def is_silent(clip: DecodedClip) -> bool:
    """Whether a clip has audio, and all samples are nearly zero."""
    return clip.audio is not None and float(np.abs(clip.audio.samples).max()) <= SILENT_PEAK


def audio_arguments(request: SourceRequest, features: FeatureSpec) -> dict[str, Any]:
    """Return the arguments of `decode_clips` that concern audio.

    Log-mel needs the whole audio track.
    """
    return {
        "sample_rate_hz": features.logmel.sample_rate_hz,
        "waveform_rate_hz": features.waveform.sample_rate_hz if "waveform" in request.modalities else None,
        "max_audio_s": None if "logmel" in request.modalities else features.waveform.max_duration_s,
        "max_waveform_s": features.waveform.max_duration_s,
    }


def with_paired_audio(
    results: Iterator[ClipResult[DecodedClip]], request: SourceRequest, job: DecodeJob, *, video_path: str
) -> Iterator[ClipResult[DecodedClip]]:
    """Add the audio of ``request.audio`` to the clips that need it. If that file cannot be read, they fail."""
    assert request.audio is not None
    audio, path, notes = request.audio, "", ()
    with ExitStack() as files:
        for result in results:
            clip = result.outcome
            if isinstance(clip, ClipFailure) or (clip.audio is not None and not is_silent(clip)):
                yield result
                continue
            try:
                if not path:
                    path = files.enter_context(audio.entry_beside(request.entry).on_disk())
                    notes = _length_notes(request.entry, video_path, path)
                outcome = _add_audio(clip, request.clips[result.index], path, request, job)
            except DecodeError as error:
                outcome = ClipFailure.from_error(error)
            if isinstance(outcome, ClipFailure):
                yield replace(result, outcome=outcome.of_audio_file())
            else:
                yield replace(result, outcome=replace(outcome, notes=(*outcome.notes, *notes)))


def _add_audio(
    clip: DecodedClip, wanted: ClipRequest, path: str, request: SourceRequest, job: DecodeJob
) -> DecodedClip | ClipFailure:
    features = job.features
    (result,) = decode_clips(
        path,
        [wanted if clip.video is None else replace(wanted, duration_s=clip.duration_s)],
        rgb=features.rgb,
        **audio_arguments(request, features),
        limits=job.limits,
        media=("audio",),
        format_version=features.format_version,
    )
    heard = result.outcome
    if isinstance(heard, ClipFailure):
        return heard
    if heard.audio is None:
        return clip
    return replace(
        clip,
        duration_s=heard.duration_s,
        audio=heard.audio,
        waveform=heard.waveform,
        no_audio=None,
        notes=tuple(dict.fromkeys((*clip.notes, *heard.notes))),
    )


def _length_notes(entry: MediaEntry, video_path: str, audio_path: str) -> Notes:
    if entry.kind == "frames":
        video_s = measure_frames(video_path, entry.frame_rate_hz).length_s
    else:
        with MediaFile(video_path, media=("video",)) as video:
            video_s = video.length.length_s
    with MediaFile(audio_path, media=("audio",)) as audio:
        audio_s = audio.length.length_s
    if video_s is None or audio_s is None or abs(video_s - audio_s) <= MAX_DIFFERENCE_S:
        return ()
    what = "video and audio file differ in length, and may not begin together"
    return (ClipNote(what=what, amount=abs(video_s - audio_s), unit="s"),)
