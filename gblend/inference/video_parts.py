"""Decode a video in consecutive parts, and cut windows from them that look like the model's training clips.

A long video then takes no more memory than a short one.

The window of a step is centred on it. A part has all frames that the windows of its steps need, so parts overlap. The
decoder reads the video once and gives every frame to all parts that need it.

    steps     |  0  |  1  |  2  |  3  |  4  |  5  |
    windows  |--0--|     |--2--|
                   |--1--|     |--3--|
    parts    |===== 0 to 2 =====|
                          |====== 3 to 5 =======|
"""

import math
from bisect import bisect_left
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from functools import cache
from typing import Any

import numpy as np
import pyarrow as pa

from gblend.config import InputConfig
from gblend.data.choose_window import CENTRAL
from gblend.data.clip_memory import decode_once
from gblend.data.decoded_clip import decode_clip
from gblend.data.image_reader import ImageReader
from gblend.data.stored_clip import Encoded, StoredClip, decode_clip_rows
from gblend.data.windows import start_count
from gblend.embedding.clip_encoder import ClipEncoder, chosen_frames
from gblend.inference.inputs.audio_beside import AudioLookup, has_own_audio
from gblend.pipelines.decoding.clip_types import (
    AudioFile,
    ClipFailure,
    ClipRequest,
    ClipResult,
    DecodeJob,
    EncodedClip,
    SourceRequest,
)
from gblend.pipelines.decoding.errors import DecoderCrashError, OutOfMemoryError, TooSlowError
from gblend.pipelines.decoding.stored_shape import TOLERANCE_S
from gblend.pipelines.decoding.subprocess_client import DecoderClient, shared_decoder
from gblend.pipelines.features.flow_timing import frames_ahead
from gblend.pipelines.media.root import MediaEntry
from gblend.pipelines.read_ahead import read_ahead
from gblend.runs.trained_network import TrainedNetwork
from gblend.schemas import FeatureSpec
from gblend.schemas.bursts import plan_bursts, spread
from gblend.schemas.embedding_source import EmbeddingSource
from gblend.schemas.flow import PAIR_RATE_HZ
from gblend.storage.flac import to_flac, to_waveform

PART_S = 10.0
"""Length of a part. The model waits for the first part, and the decoder has nothing to do during the last one. Longer
parts overlap less."""

WINDOWS_PER_PART = 4
"""A part is at least as long as this number of windows."""

MAX_PARTS = 3000
"""Parts that are requested together. The length that a video states may be wrong."""

DECODER_THREADS = 4
"""Threads that decode the frames of a video, because one process decodes it all. The number is the same on all
machines, because the decoded frames of a damaged video may depend on it."""

COSTLY = frozenset({DecoderCrashError.reason, OutOfMemoryError.reason, TooSlowError.reason})
"""Failures after which the decoder restarts.
The rest of a video is skipped after `MAX_COSTLY` such failures."""

MAX_COSTLY = 3


@dataclass(frozen=True, kw_only=True, slots=True)
class SlidingWindow:
    """The window that slides over a video, centred on every step."""

    every_s: float
    """Length of a step."""
    length_s: float
    reads: Sequence[int] | None = None
    """Frames that the model reads, counted from the window's first frame.
    None: any frame in or around the window."""

    def starts_s(self, steps: Iterable[int], *, part_s: float, end_s: float = math.inf) -> list[float]:
        """Return where the windows of some steps begin, from the start of a part at ``part_s``.

        The windows stay within the video, which may end in this part, at ``end_s`` from its start.

        >>> SlidingWindow(every_s=1.0, length_s=2.0).starts_s(range(4), part_s=0.0, end_s=4.0)
        [0.0, 0.5, 1.5, 2.0]
        """
        last_s = max(0.0, end_s - self.length_s)
        centres_s = ((step + 0.5) * self.every_s - part_s for step in steps)
        return [min(max(0.0, centre_s - self.length_s / 2), last_s) for centre_s in centres_s]


def first_frame(start_s: float, fps: float) -> int:
    """Return the number of the frame on screen at a time, which may be rounded."""
    return int(start_s * fps + 1e-6)


@dataclass(frozen=True, kw_only=True, slots=True)
class VideoPart:
    """A part of a video."""

    steps: range
    """Steps whose windows lie in the part. The video may end before the last ones."""
    start_s: float
    """Where the part starts in the video."""
    outcome: EncodedClip | ClipFailure
    """The encoded part, or the reason for its failure.
    A part after the end of the video is a failure."""
    video_s: float | None
    """Length that the video states, if it does. It may be wrong."""


Parts = Generator[VideoPart, None, None]


def decode_video(
    entry: MediaEntry,
    job: DecodeJob,
    window: SlidingWindow,
    *,
    audio: AudioFile | None = None,
    lookup: AudioLookup | None = None,
) -> Iterator[VideoPart]:
    """Yield the parts of a video, each while the next one is decoded. A remote video is downloaded once.

    Frames that no window reads are empty, except one for every second, which the page of a video shows. With
    ``lookup`` in place of ``audio``, the audio file is searched at the first part that needs one.

    Raises:
        DecodeError: There is no such file, or it cannot be fetched.
    """
    job = replace(job, features=job.features.as_dense())  # Windows begin anywhere.
    decoder = shared_decoder()  # That of the caller's thread, and not of the one that reads ahead.
    with ExitStack() as files:
        path = files.enter_context(entry.on_disk(max_bytes=job.limits.max_file_bytes))
        local = entry if entry.root.is_local else entry.copied_to(path)
        source = SourceRequest(entry=local, clips=(), modalities=job.features.modalities, threads=DECODER_THREADS)

        def decode(audio: AudioFile | None) -> Parts:
            if audio is not None:
                audio_file = audio.entry_beside(entry).on_disk(max_bytes=job.limits.max_file_bytes)
                audio = audio.copied_to(files.enter_context(audio_file))
            return _decode_local(decoder, replace(source, audio=audio), job, window)

        yield from read_ahead(decode(audio) if lookup is None else _pair_when_needed(decode, lookup))


def _pair_when_needed(decode: Callable[[AudioFile | None], Parts], lookup: AudioLookup) -> Parts:
    """Yield the parts of a video with its own audio, and from the first one that lacks it, with its audio file."""
    find_audio = cache(lookup.find)  # A folder that keeps changing would be listed for every silent part.
    done = set[range]()
    with closing(decode(None)) as parts:
        for part in parts:
            if isinstance(part.outcome, EncodedClip) and not has_own_audio(part.outcome) and find_audio():
                break
            done.add(part.steps)
            yield part
        else:
            return
    # From the start again, because the noise that some audio decoders add depends on where they begin.
    yield from (part for part in decode(find_audio()) if part.steps not in done)


def _decode_local(decoder: DecoderClient, source: SourceRequest, job: DecodeJob, window: SlidingWindow) -> Parts:
    stated = decoder.measure(source.entry)
    video_s = stated.length_s
    seen_s = 0.0
    longest_s = job.limits.max_duration_s
    if window.every_s > longest_s and (video_s is None or video_s < window.every_s / 2):
        # The video may end before the first window, and no part is long enough to tell. Shorter steps show about where.
        for part in _decode_local(decoder, source, job, replace(window, every_s=longest_s / 2)):
            if isinstance(part.outcome, EncodedClip):
                video_s = seen_s = part.start_s + part.outcome.presence["duration_s"]
    steps = max(1, round(max(PART_S, WINDOWS_PER_PART * window.length_s) / window.every_s))
    part_count = min(MAX_PARTS, max(1, math.ceil((video_s or 0.0) / (steps * window.every_s))))
    first_part = 0
    next_part_count = 1
    decoder_restarts = 0
    goes_on = True
    while goes_on:
        parts = [range(at * steps, (at + 1) * steps) for at in range(first_part, first_part + part_count)]
        clips = tuple(_request(part, job, window, video_s=video_s, seen_s=seen_s) for part in parts)
        goes_on = False
        for result in decoder.clips(replace(source, clips=clips), job):
            clip = clips[result.index]
            outcome = result.outcome
            yield VideoPart(steps=parts[result.index], start_s=clip.start_s or 0.0, outcome=outcome, video_s=video_s)
            decoder_restarts += isinstance(outcome, ClipFailure) and outcome.reason in COSTLY
            if decoder_restarts == MAX_COSTLY:
                return
            if result.index == part_count - 1:  # The video may be longer than it states, by a little or a lot.
                goes_on = _is_whole(result, clip, fps=job.features.rgb.fps)
        first_part += part_count
        part_count = next_part_count
        next_part_count = min(2 * next_part_count, MAX_PARTS)


def _request(
    steps: range, job: DecodeJob, window: SlidingWindow, *, video_s: float | None, seen_s: float
) -> ClipRequest:
    """Return the request for a part.

    It begins before its first window, which moves back if the video ends early. The part begins at a whole second, so
    that the stored frames of all parts show the same moments. The video does not end before ``seen_s``.
    """
    fps = job.features.rgb.fps
    first_s, last_s = (steps[0] + 0.5) * window.every_s, (steps[-1] + 0.5) * window.every_s
    start_s = max(0.0, float(math.floor(first_s - window.length_s)))
    if steps[0] == 0 and (video_s is None or video_s < first_s):
        # The video may be much shorter than a step, and still has one.
        start_s = max(0.0, float(math.floor(seen_s - window.length_s)))
    has_fields = "flow" in job.features.modalities and not job.features.flow.pairs
    ahead = frames_ahead(job.features) if has_fields else job.features.flow.stride
    end_s = last_s + window.length_s / 2 + (1 + ahead) / fps  # The last frames have no flow.
    if seen_s:
        end_s = min(end_s, start_s + job.limits.max_duration_s)
    frames = None
    if window.reads is not None:
        firsts = (first_frame(window_s, fps) for window_s in window.starts_s(steps, part_s=start_s))
        frames = {first + at for first in firsts for at in window.reads}
    return ClipRequest(
        clip_id=f"{start_s:.3f}",
        start_s=start_s,
        end_s=end_s,
        frames=None if frames is None else sorted(frames),
        stills=[round(second * fps) for second in range(math.ceil(end_s - start_s) + 1)],
    )


def _is_whole(result: ClipResult[EncodedClip], clip: ClipRequest, *, fps: float) -> bool:
    """Return whether a part fills its requested span, which means that the video goes on."""
    if isinstance(result.outcome, ClipFailure) or clip.end_s is None:
        return False
    return result.outcome.presence["duration_s"] > clip.end_s - (clip.start_s or 0.0) - 1 / fps


class Slice(Sequence[Encoded]):
    """A subset of the images of a clip.

    Each image is decoded lazily, and once for all windows.
    """

    def __init__(self, images: Sequence[Encoded], span: Sequence[int]) -> None:
        self._images, self._span = images, span

    def __len__(self) -> int:
        return len(self._span)

    def __getitem__(self, at: int) -> Encoded:  # pyright: ignore[reportIncompatibleMethodOverride]
        return self._images[self._span[at]]


def count_frames(length_s: float, fps: float) -> int:
    """Return the number of frames in a window."""
    return max(1, round(length_s * fps))


def frames_read(length_s: float, config: InputConfig, fps: float) -> range:
    """Return which frames the model reads of a window of this length, counted from the window's first frame."""
    if config.frame_sampling == "segments":
        return range(count_frames(length_s, fps))
    starts = start_count(count_frames(length_s, fps), frames=config.frames, step=config.frame_step)
    (central,) = CENTRAL.windows(starts=starts, height=0, width=0)
    return range(central.start_frame, central.start_frame + config.frames * config.frame_step, config.frame_step)


def cut_windows(
    rows: Mapping[str, pa.RecordBatch],
    starts_s: Sequence[float],
    length_s: float,
    trained: TrainedNetwork,
    encoders: Mapping[str, ClipEncoder],
) -> list[StoredClip]:
    """Return a clip for every window of a decoded file, with raw frames and the features that the model reads.

    Features of frames are computed once for all windows. Audio features depend on their context, so
    every window is encoded alone, as a clip of the dataset was.
    """
    clip, features = decode_clip_rows(rows, {}), trained.inputs.features
    modalities = (*trained.model.modalities, *(encoder.reads for encoder in encoders.values()))
    decoded = decode_once(clip, modalities, trained.config.input, features)
    windows = [cut_window(decoded, start_s, length_s, features) for start_s in starts_s]
    for name, encoder in encoders.items():
        features = trained.inputs.encoders[name].features_read(trained.inputs.features)
        if encoder.reads in ("waveform", "logmel"):
            vectors = list(encoder.encode(windows))
        elif encoder.reads == "flow" and features.flow.pairs:
            times_s, fps = rows["flow"]["pts_s"][0].as_py() or [], features.rgb.fps
            pairs = [pairs_within(times_s, first_frame(start_s, fps) / fps, length_s) for start_s in starts_s]
            fields = [Slice(clip.flow or (), _as_in_bursts(span, "flow", length_s, features)) for span in pairs]
            vectors = list(encoder.encode(replace(clip, flow=each or None) for each in fields))
        elif encoder.extract is not None:
            modality = "rgb" if encoder.reads == "rgb" else "flow"
            images, vectors = ImageReader(clip, modality, features), []
            for span in (_frames_within(len(images), start_s, length_s, features) for start_s in starts_s):
                raw: Any = {modality: [images[at].tobytes() for at in span]}
                part = StoredClip(height=clip.height, width=clip.width, **raw)
                vectors.append(encoder.extract(decode_clip(part, features.as_raw())) if span else None)
        else:
            vectors = _embed_frames(clip, starts_s, length_s, encoder, trained.inputs.encoders[name], features)
        for window, values in zip(windows, vectors, strict=True):
            if values is not None and len(values):
                window.columns[name] = values
    return windows


def _embed_frames(
    clip: StoredClip,
    starts_s: Sequence[float],
    length_s: float,
    encoder: ClipEncoder,
    source: EmbeddingSource,
    features: FeatureSpec,
) -> list[np.ndarray | None]:
    assert encoder.encode_spans is not None, "it reads frames"
    stored, fps = len(clip.rgb or ()), min(source.fps, features.rgb.fps)
    if source.options.frames or features.rgb.max_frames:
        return encoder.encode_spans(clip, [_frames_within(stored, at_s, length_s, features) for at_s in starts_s])
    encoded = chosen_frames(stored, stored_fps=features.rgb.fps, fps=fps)  # Counted from the start of the file.
    windows = [encoded[first_frame(start_s, fps) :][: count_frames(length_s, fps)] for start_s in starts_s]
    vectors: Any = iter(encoder.encode_spans(clip, [[at] for frames in windows for at in frames]))
    return [np.concatenate([next(vectors) for _ in frames]) if frames else None for frames in windows]


def _frames_within(stored: int, start_s: float, length_s: float, features: FeatureSpec) -> Sequence[int]:
    fps = features.rgb.fps
    span = range(stored)[first_frame(start_s, fps) :][: count_frames(length_s, fps)]
    return _as_in_bursts(span, "rgb", length_s, features)


def _as_in_bursts(span: range, modality: str, length_s: float, features: FeatureSpec) -> Sequence[int]:
    """Keep as many frames or pairs of a window as the dataset has of a clip of that length."""
    if features.rgb.max_frames is None:
        return span
    bursts = plan_bursts(
        length_s, fps=features.rgb.fps, max_frames=features.rgb.max_frames, min_frames=features.rgb.min_frames
    )
    return [span[at] for at in spread(bursts.frames if modality == "rgb" else bursts.pairs, among=len(span))]


def pairs_within(times_s: Sequence[float], start_s: float, length_s: float) -> range:
    """Return the flow fields of `FlowSpec.pairs` that lie in a window, or else the last field before the window.

    >>> pairs_within([0.0, 0.1, 0.2, 0.3, 0.4], 0.1, 0.3), pairs_within([0.0, 0.1], 5.0, 1.0)
    (range(1, 3), range(1, 2))
    """
    first, end = (bisect_left(times_s, at_s - TOLERANCE_S) for at_s in (start_s, start_s + length_s - 1 / PAIR_RATE_HZ))
    return range(max(0, min(first, end - 1)), end)


def cut_window(clip: StoredClip, start_s: float, length_s: float, features: FeatureSpec) -> StoredClip:
    """Return a part of a clip that `decode_once` has decoded."""
    fps = features.rgb.fps
    start_s = first_frame(start_s, fps) / fps  # Audio begins with the first frame.
    parts: dict = {"columns": {}}
    for name in ("rgb", "flow"):
        images = None if name == "flow" and features.flow.pairs else getattr(clip, name)
        span = _frames_within(len(images or ()), start_s, length_s, features)
        parts[name] = Slice(images, span) if images is not None and span else None
    if parts["rgb"] is None and parts["flow"] is None:
        parts |= {"height": 0, "width": 0}
    has_audio = clip.audio_start_s < start_s + length_s and clip.audio_end_s > start_s
    parts |= {"logmel": None, "waveform": None, "levels": None, "audio_start_s": 0.0, "audio_end_s": 0.0}
    if has_audio:
        parts |= {
            "audio_start_s": clip.audio_start_s - start_s,
            "audio_end_s": min(clip.audio_end_s - start_s, length_s),
        }
        if clip.logmel is not None:
            hops = (round(start_s / features.logmel.hop_s), round((start_s + length_s) / features.logmel.hop_s) + 2)
            parts["logmel"] = clip.logmel[slice(*hops)]
        if clip.levels is not None:
            rate_hz = features.waveform.sample_rate_hz
            samples = clip.levels[round(start_s * rate_hz) : round((start_s + length_s) * rate_hz)]
            parts["waveform"] = to_flac(to_waveform(np.asarray(samples)), rate_hz)
    return replace(clip, **parts)
