"""Collect the frames and the audio of one clip while its file is decoded."""

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Protocol, runtime_checkable

import numpy as np
from av.error import FFmpegError

from gblend.pipelines.decoding.clip_types import ClipFailure, ClipRequest, ClipResult, DecodeLimits, Medium, VideoLength
from gblend.pipelines.decoding.errors import BadSpanError, DecodeError, TooLongError, at_stage
from gblend.pipelines.decoding.frame_sampler import MAX_STILL_S, DecodedVideo, FrameSampler, Selection
from gblend.pipelines.decoding.hdr import NOT_CONVERTED
from gblend.pipelines.decoding.mono_audio import AudioJoiner, DecodedAudio
from gblend.pipelines.decoding.pair_sampler import SAMPLE_RATE_HZ, PairRequest
from gblend.pipelines.decoding.scaler import Scaler
from gblend.pipelines.decoding.stored_shape import stored_before
from gblend.pipelines.decoding.timestamps import OnScreen
from gblend.schemas.bursts import plan_bursts, plan_excerpts_s
from gblend.schemas.clip_notes import CLIPPED_AUDIO, ClipNote, Notes
from gblend.schemas.features import RgbSpec


@dataclass(frozen=True, kw_only=True, slots=True)
class DecodedClip:
    """A decoded clip. It may lack video, audio or both."""

    duration_s: float
    """Length of the clip, as found in the file."""
    video: DecodedVideo | None
    """None if the clip has no frame."""
    audio: DecodedAudio | None
    """None if the clip has no audio sample."""
    waveform: DecodedAudio | None = None
    """The same audio at the rate of the stored waveform. None if it is not stored."""
    no_video: str | None = None
    """Why ``video`` is None: no-video-stream, no-frames or bad-span (the video ends before the clip starts)."""
    no_audio: str | None = None
    """Why ``audio`` is None: no-audio-stream or no-samples."""
    notes: Notes = ()
    """What is damaged, repaired or left out, for the ledger."""


MAX_LOST_AUDIO_S = 0.5
"""Audio after the last frame, or a gap in the audio, is noted if it is longer than this.
Encoders add up to 0.1 s."""

MAX_SKIPPING_FPS = 5.0
"""At higher stored frame rates, nearly every source frame is needed to decode the stored frames."""

SEEK_MARGIN_S = 1.0
"""How long before a clip decoding starts. In the file, audio may lie this far before its video."""


@dataclass(frozen=True, kw_only=True, slots=True)
class AudioRequest:
    """One form in which the audio of a clip is wanted."""

    rate_hz: int
    max_duration_s: int | None = None
    """As in `WaveformSpec`."""


@runtime_checkable
class OpenSource(Protocol):
    """The members of a `MediaFile` or `FrameFolder` that `ClipBuilder` reads."""

    video: Any
    audio: Any
    pixel_shape: Any
    rules: Any

    @property
    def length(self) -> VideoLength:
        """The length that the source states."""
        ...

    def key_before_s(self, time_s: float) -> float:
        """Return the time of the key frame at which a seek to ``time_s`` lands."""
        ...

    def jumps_before(self, time_s: float) -> int:
        """Return the number of jumps in the time stamps before a time."""
        ...

    def notes(self, end_s: float) -> Notes:
        """Return the notes on the source, for a clip that ends at a time."""
        ...


class ClipBuilder:
    """Collects the frames and the audio of one clip."""

    def __init__(
        self,
        index: int,
        clip: ClipRequest,
        *,
        rgb: RgbSpec,
        audio: Sequence[AudioRequest],
        limits: DecodeLimits,
        pairs: PairRequest | None = None,
        counts_only: bool = False,
    ) -> None:
        """Start a clip.

        A span that is empty or longer than the limit raises `DecodeError`.
        """
        start_s, end_s = clip.start_s or 0.0, np.inf if clip.end_s is None else clip.end_s
        if not (np.isfinite(start_s) and start_s >= 0 and end_s > start_s):
            raise BadSpanError(f"span [{clip.start_s}, {clip.end_s}) is empty or not a span")
        if np.isfinite(end_s) and end_s - start_s > limits.max_duration_s:
            raise TooLongError(f"the span lasts {end_s - start_s:.1f} s, the limit is {limits.max_duration_s:g} s")
        self.index, self.start_s, self.end_s = index, start_s, float(end_s)
        self._stored_duration_s, self._rgb, self._audio, self._limits = clip.duration_s, rgb, audio, limits
        self._pairs = pairs
        self.counts_only = counts_only
        self._only_frames = None if rgb.codec == "h264" else clip.only_frames  # There, each depends on the others.
        self.is_sparse = bool(rgb.max_frames or self._only_frames is not None or rgb.fps <= MAX_SKIPPING_FPS)
        self.is_sparse |= counts_only
        self._planned_s, self._is_measured = 0.0, False  # The length over which bursts and excerpts are spread.
        self._found_s = 0.0  # The length after the last pass.
        self.video: FrameSampler | None = None
        self.audio: AudioJoiner | None = None
        self.damaged_packets: dict[Medium, int] = {"video": 0, "audio": 0}
        self.late_frames = 0  # Frames whose time had passed before they came.
        self.breaks_off = False  # The file could not be read to the end of the clip.
        self._lost_media: list[ClipNote] = []
        self._file: OpenSource | None = None

    @property
    def span_s(self) -> float:
        """Requested length; infinite if the clip has no end."""
        return self.end_s - self.start_s

    def collector(self, medium: Medium) -> "FrameSampler | AudioJoiner | None":
        """Return the sampler or joiner that collects a stream's frames.

        None: the stream is missing or not needed.
        """
        return self.video if medium == "video" else self.audio

    def needs(self, medium: Medium) -> bool:
        """Tell whether the clip needs more frames of a stream."""
        collector = self.collector(medium)
        return collector is not None and not collector.done

    def shows(self, on_screen: OnScreen) -> bool:
        """Tell whether the clip may need the frame that is on screen at a time."""
        return self.needs("video") and self.video is not None and self.video.shows(on_screen)

    @property
    def next_needed_s(self) -> float:
        """The earliest file time from which the clip may still need packets.

        Its last packets tell its length.
        """
        times_s = [self.start_s + self._planned_s - SEEK_MARGIN_S]
        if self.video is not None and not self.video.done:
            times_s.append(self.video.next_needed_s)
        if self.audio is not None and not self.audio.done:
            times_s.append(self.audio.next_needed_s - SEEK_MARGIN_S)
        return min(times_s)

    @property
    def complete(self) -> bool:
        """Whether the clip needs no more frames of any stream."""
        return not self.needs("video") and not self.needs("audio")

    def restart(self, file: OpenSource, scaler: Scaler) -> None:
        """Drop the collected frames and audio, and prepare for a new pass over the file."""
        self.damaged_packets = {"video": 0, "audio": 0}
        self.late_frames, self.breaks_off, self._lost_media = 0, False, []
        self.video = self.audio = None
        self._file = file
        if not self._is_measured:
            stated_s = min(self.span_s, (file.length.length_s or np.inf) - self.start_s)
            stated_s = stated_s if 0 < stated_s < np.inf else 0.0
            self._planned_s = stated_s if file.video is not None else self._stored_duration_s or stated_s
        if file.video is not None and file.pixel_shape is not None:
            self.video = FrameSampler(
                file.video,
                file.pixel_shape,
                start_s=self.start_s,
                span_s=self.span_s,
                rgb=self._rgb,
                limits=self._limits,
                scaler=scaler,
                pairs=self._pairs,
                selection=self._selection(file),
                counts_only=self.counts_only,
            )
        if file.audio is not None:
            # A clip without an end still stops here: audio beyond the longest clip allowed is never used.
            span_s = min(self.span_s, self._limits.max_duration_s + 1.0)
            for wanted in reversed(self._audio):
                excerpts_s = plan_excerpts_s(self._planned_s, total_s=float(wanted.max_duration_s or np.inf))
                self.audio = AudioJoiner(
                    start_s=self.start_s,
                    span_s=span_s,
                    rate_hz=wanted.rate_hz,
                    other=self.audio,
                    excerpts_s=excerpts_s,
                    is_float_pcm=file.audio.codec_context.name.startswith("pcm_f"),
                )

    def _selection(self, file: OpenSource) -> Selection | None:
        rgb, pairs = self._rgb, self._pairs
        if rgb.max_frames:
            bursts = plan_bursts(
                self._planned_s,
                fps=rgb.fps,
                max_frames=rgb.max_frames,
                min_frames=rgb.min_frames,
                key_before_s=lambda time_s: file.key_before_s(self.start_s + time_s) - self.start_s,
            )
            frames, starts = (
                [stored_before(start_s, SAMPLE_RATE_HZ) for start_s in bursts.spread_s(count)]
                for count in (bursts.frames, min(bursts.pairs, (pairs and pairs.flow.pairs) or 0))
            )
            return Selection(rate_hz=SAMPLE_RATE_HZ, frames=frames, pairs=starts)
        if self._only_frames is None:
            return None
        starts = [] if pairs is None else pairs.starts_during(self._only_frames, fps=rgb.fps)
        return Selection(rate_hz=rgb.fps, frames=self._only_frames, pairs=starts, keeps_numbers=True)

    def replan(self, clip: DecodedClip | ClipFailure) -> bool:
        """Adopt the decoded length if the file stated another, and return whether the clip must be decoded again."""
        if isinstance(clip, ClipFailure) or self._is_measured:
            return False
        longer_s = max(self._found_s, self._planned_s)
        has_excerpts = any(longer_s > (each.max_duration_s or np.inf) for each in self._audio)
        has_bursts = clip.video is not None and self._rgb.max_frames is not None
        if (has_bursts or has_excerpts) and not math.isclose(self._found_s, self._planned_s, rel_tol=0.02, abs_tol=0.1):
            self._planned_s, self._is_measured = self._found_s, True
        return self._is_measured

    def leave_out(self, medium: Medium, error: FFmpegError) -> None:
        """Go on without a stream whose frames FFmpeg decodes but cannot convert."""
        if medium == "video":
            self.video = None
        else:
            self.audio = None
        what = f"{medium} left out because FFmpeg cannot convert it ({error.strerror})"
        self._lost_media.append(ClipNote(kind="lost-stream", what=what))

    def result(self) -> ClipResult[DecodedClip]:
        """Return the clip after its last frame."""
        try:
            return ClipResult(index=self.index, outcome=self._build())
        except DecodeError as error:
            return self.failure(error)
        finally:
            self.video = self.audio = None  # Hundreds of clips of a long video would fill the memory.

    def failure(self, error: DecodeError) -> ClipResult[DecodedClip]:
        """Return the failure of this clip."""
        return ClipResult(index=self.index, outcome=ClipFailure.from_error(error))

    def _build(self) -> DecodedClip:
        video = None
        if self.video is not None:
            try:
                video = self.video.finish()
            except FFmpegError as error:
                self.leave_out("video", error)
        if self.audio is not None:
            with at_stage("audio"):
                self.audio.flush()
        if video is not None and self._shows_only_a_cover():
            self._lost_media.append(ClipNote(what="video left out because it is the cover of longer audio"))
            self.video = video = None
        if self.video is not None and video is not None:
            duration_s = min(self.span_s, self.video.duration_s)
        elif self._stored_duration_s is not None:
            duration_s = self._stored_duration_s
        else:
            duration_s = min(self.span_s, max(self.audio.end_s, 0.0)) if self.audio is not None else 0.0
        self._found_s = float(duration_s)
        if duration_s > self._limits.max_duration_s:
            raise TooLongError(
                f"the clip lasts {duration_s:.1f} s, the limit is {self._limits.max_duration_s:g} s; give it spans"
            )
        with at_stage("audio"):
            audio = self.audio.join(duration_s) if self.audio is not None else None
            other = self.audio.other if self.audio is not None else None
            waveform = other.join(duration_s) if other is not None else None
        return DecodedClip(
            duration_s=float(duration_s) if video is not None or audio is not None else 0.0,
            video=video,
            audio=audio,
            waveform=waveform,
            no_video="no-video-stream" if self.video is None else self.video.no_video if video is None else None,
            no_audio="no-audio-stream" if self.audio is None else "no-samples" if audio is None else None,
            notes=tuple(self._notes(duration_s, has_video=video is not None)),
        )

    def _shows_only_a_cover(self) -> bool:
        """Tell whether the video has a single frame and much longer audio."""
        if self._file is None or not self._file.rules.chooses_tracks or self.video is None or self.video.frames != 1:
            return False
        end_s = self._stored_duration_s or (self.audio.end_s if self.audio is not None else 0.0)
        return end_s > self.video.duration_s + MAX_LOST_AUDIO_S

    def _notes(self, duration_s: float, *, has_video: bool) -> Iterator[ClipNote]:
        """Yield the notes on damaged, repaired or omitted parts of the clip."""
        for medium, count in self.damaged_packets.items():
            if count:
                yield ClipNote(kind="damaged-packets", what=f"damaged {medium} packets skipped", amount=count)
        if self.breaks_off:
            yield ClipNote(kind="breaks-off", what="the file cannot be read to its end")
        yield from self._lost_media
        if self.late_frames:
            yield ClipNote(what="frames dropped because time stamps run backwards", amount=self.late_frames)
        if self.video is not None and (repeated := self.video.repeated):
            yield ClipNote(what=f"frames repeated because no new frame came for {MAX_STILL_S:g} s", amount=repeated)
        if self.video is not None and (late_s := self.video.late_s) > MAX_LOST_AUDIO_S:
            yield ClipNote(
                what="first frame shown from the start on, because none comes before", amount=late_s, unit="s"
            )
        if self.video is not None and self.video.is_reshaped:
            yield ClipNote(what="frames squeezed, because their shape changes within the clip")
        if self.video is not None and self.video.keeps_hdr:
            yield ClipNote(what=NOT_CONVERTED)
        if MAX_LOST_AUDIO_S < (cut_s := self.span_s - duration_s) < np.inf and self._stored_duration_s is None:
            yield ClipNote(kind="cut-at-end", what="clip cut, because the file ends before it", amount=cut_s, unit="s")
        if self._file is not None:
            if jumps := self._file.jumps_before(self.start_s + duration_s):
                yield ClipNote(what="jumps of the time stamps bridged", amount=jumps)
            yield from self._file.notes(self.end_s)
        if self.audio is not None:
            if has_video and (rest_s := self.audio.end_s - duration_s) > MAX_LOST_AUDIO_S:
                yield ClipNote(what="audio left out after the last frame", amount=rest_s, unit="s")
            if (gaps_s := self.audio.gaps_s) > MAX_LOST_AUDIO_S:
                yield ClipNote(what="gaps of the audio filled with silence", amount=gaps_s, unit="s")
            if cancelled_s := self.audio.cancelled_s:
                what = "audio channels cancel in the mix to mono, because one has inverted polarity"
                yield ClipNote(what=what, amount=max(cancelled_s, 0.1), unit="s")
            if self.audio.is_clipped:
                yield ClipNote(kind="clipped-audio", what=CLIPPED_AUDIO)
