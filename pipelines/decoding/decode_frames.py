"""Decode the frames and the audio of clips: a media file goes in, arrays come out.

Clips that lie close together are decoded in one pass, and each frame is decoded once for all of them. A longer gap is
skipped by seeking to a keyframe.

    clips           |--- a ---|   |-- b --|                                  |-- c --|
                        |----- d -----|
    decoded     |===|=========|===|=======|                             |====|=======|
              seek (margin)                                           seek (margin)

If few frames are stored, the others are skipped within clips, too (`gblend.pipelines.decoding.lazy_decoder`).

The frames of a clip do not depend on the clips decoded with it, unless the video is damaged: decoders hide errors with
frames that another clip may not need (`gblend.pipelines.decoding.timestamps`). Its audio depends on them by rounding,
because AAC and AC-3 decoders add noise that depends on where they start.

A clip with video ends with its last frame, and its audio is cut or padded to that length. A clip without video ends
with its audio. Damaged packets are skipped and counted in `DecodedClip.notes`.
"""

import errno
import itertools
import time
from collections import deque
from collections.abc import Collection, Iterator, Sequence
from operator import attrgetter
from typing import Any

import av
import numpy as np
from av.error import FFmpegError
from av.video.frame import PictureType

from gblend.pipelines.decoding.clip_builder import SEEK_MARGIN_S, AudioRequest, ClipBuilder, DecodedClip
from gblend.pipelines.decoding.clip_types import ClipFailure, ClipRequest, ClipResult, DecodeLimits, Medium
from gblend.pipelines.decoding.errors import DecodeError, TooSlowError, note_stage
from gblend.pipelines.decoding.frame_sampler import check_size
from gblend.pipelines.decoding.lazy_decoder import CannotSkipError, LazyDecoder
from gblend.pipelines.decoding.media_file import MediaFile
from gblend.pipelines.decoding.pair_sampler import PairRequest
from gblend.pipelines.decoding.scaler import Scaler
from gblend.pipelines.decoding.timestamps import SKIPPING_CODECS, OnScreen, StreamClock, look_ahead
from gblend.schemas.features import FORMAT_VERSION, RgbSpec

MAX_GAP_S = 3.0
"""Longest gap between clips that is decoded. A seek costs as much, because it lands at a keyframe before the clip."""

BACK_OFF = 8
"""After a seek has landed too late, the next one aims so many times as far before the clip."""


def decode_clips(
    path: str,
    clips: Sequence[ClipRequest],
    *,
    rgb: RgbSpec,
    sample_rate_hz: int,
    waveform_rate_hz: int | None = None,
    limits: DecodeLimits | None = None,
    media: Collection[Medium] = ("video", "audio"),
    format_version: int = FORMAT_VERSION,
    threads: int = 1,
    pairs: PairRequest | None = None,
    max_audio_s: int | None = None,
    max_waveform_s: int | None = None,
    counts_only: bool = False,
) -> Iterator[ClipResult[DecodedClip]]:
    """Decode clips of one file, in any order, and yield each as soon as it is complete.

    The path has been checked by `gblend.pipelines.media.local_files.resolve`. With ``waveform_rate_hz`` the audio is
    returned at that rate too. Beyond ``max_audio_s`` and ``max_waveform_s``, these two consist of excerpts. A
    `DecodeError` concerns all clips that have not been yielded yet. ``counts_only`` is that of `FrameSampler`.
    """
    limits = limits or DecodeLimits()
    audio = [AudioRequest(rate_hz=sample_rate_hz, max_duration_s=max_audio_s)]
    if waveform_rate_hz is not None:
        audio.append(AudioRequest(rate_hz=waveform_rate_hz, max_duration_s=max_waveform_s))
    builders: list[ClipBuilder] = []
    for index, clip in enumerate(clips):
        try:
            builders.append(
                ClipBuilder(index, clip, rgb=rgb, audio=audio, limits=limits, pairs=pairs, counts_only=counts_only)
            )
        except DecodeError as error:
            yield ClipResult(index=index, outcome=ClipFailure.from_error(error))
    if not builders:
        return
    with MediaFile(
        path, media=media, format_version=format_version, max_pixels=limits.max_pixels, threads=threads
    ) as file:
        if file.video is not None:
            check_size(file.video.codec_context.width, file.video.codec_context.height, limits)
        groups = deque(_groups(builders))
        while groups:
            yield from _decode_next_group(file, groups, limits)


def _groups(builders: list[ClipBuilder]) -> Iterator[list[ClipBuilder]]:
    """Yield groups of clips that are decoded in one pass, in order of their starts."""
    group: list[ClipBuilder] = []
    group_end_s = -np.inf
    for builder in sorted(builders, key=BY_TIME):
        if group and builder.start_s > group_end_s + MAX_GAP_S:
            yield group
            group = []
        group.append(builder)
        group_end_s = max(group_end_s, builder.end_s)
    yield group


def _decode_next_group(
    file: MediaFile, groups: deque[list[ClipBuilder]], limits: DecodeLimits
) -> Iterator[ClipResult[DecodedClip]]:
    """Take and decode the first group, or all if the file allows no seeking. One pass is nearly always enough."""
    scaler, group, margin_s = Scaler(format_version=file.format_version), groups.popleft(), SEEK_MARGIN_S
    while group:
        while groups and not file.seekable:
            group += groups.popleft()
        from_start = not file.seekable or group[0].start_s <= margin_s
        if from_start:
            file.rewind()
        else:
            file.seek(group[0].start_s - margin_s)
        for builder in group:
            builder.restart(file, scaler)
        decode_pass = DecodePass(file, group, limits=limits)
        unfinished = {builder.index: builder for builder in group}
        try:
            for result in decode_pass.run(after_seek=not from_start):
                if not unfinished[result.index].replan(result.outcome):
                    del unfinished[result.index]
                    yield result
        except CannotSkipError:
            file.may_skip = False
            file.rewind()  # For a new decoder, which has seen nothing of the file.
        group = [*unfinished.values()]
        margin_s *= BACK_OFF if decode_pass.has_bad_start else 1
        if decode_pass.is_out_of_order:
            file.find_wrong_times()


BY_TIME = attrgetter("start_s", "end_s")
"""Key by which clips are sorted."""

END_MARGIN_S = 10.0
"""How long decoding goes on after a clip if no frame has shown its end. This is longer than a group of pictures."""


class DecodePass:
    """One pass over the packets of a file, from its current position. Every frame goes to all clips that need it.

    Clips without a result need another pass, for one of four reasons:

    - Seeking landed after the start of the first clip, or at a frame that depends on others (``has_bad_start``).
    - A frame came too late, so the time stamps may be wrong (``is_out_of_order``).
    - A decoder was flushed to end an earlier clip, and a flushed decoder gives no more frames.
    - An earlier clip took too long.
    """

    def __init__(self, file: MediaFile, builders: list[ClipBuilder], *, limits: DecodeLimits) -> None:
        self.has_bad_start = self.is_out_of_order = False
        self._start_s = builders[0].start_s
        self._is_landing = False  # A seek has given no frame yet.
        self._has_hidden_frames = False  # An edit has cut away some, perhaps with the key frame.
        self._file, self._limits = file, limits
        self._waiting, self._active = deque(builders), list[ClipBuilder]()
        self._results: list[ClipResult[DecodedClip]] = []  # Complete, but not yielded yet.
        self._first_end_s = np.inf  # End of the active clip that ends first.
        self._last_frame: Any = None  # Of the video. A clip that starts now begins with it.
        self._last_frame_s = 0.0
        self._skips: bool | None = None  # Whether the decoder leaves out frames. An earlier pass may have set it.
        self._lazy: LazyDecoder | None = None
        rate = (file.video.average_rate or file.video.guessed_rate or 25) if file.video is not None else 25
        self._clocks: dict[Medium, StreamClock] = {
            "video": StreamClock(
                zero_s=file.zero_s,
                interval_s=1 / float(rate),
                increasing=True,
                untimed=file.untimed,
                delay_s=file.reorder_delay_s,
            ),
            "audio": StreamClock(
                zero_s=file.zero_s,
                interval_s=0.0,
                increasing=False,
                untimed=file.untimed,
                is_audio=file.rules.repairs_times,
            ),
        }

    def run(self, *, after_seek: bool) -> Iterator[ClipResult[DecodedClip]]:
        """Decode until no clip needs more frames. ``after_seek`` says whether the pass may begin too late."""
        if self._file.may_skip and all(builder.is_sparse for builder in self._waiting):
            self._lazy = LazyDecoder(self._file, may_need=self._may_need, next_needed_s=self._next_needed_s)
        self._is_landing = after_seek and self._file.video is not None
        try:
            yield from self._run()
        finally:
            if self._lazy is not None:
                self._lazy.close()
            self._lazy = self._last_frame = None

    def _run(self) -> Iterator[ClipResult[DecodedClip]]:
        flushed: set[Medium] = set()
        deadline_s = time.monotonic() + self._limits.max_decode_s
        for packet, on_screen in self._packets():
            if time.monotonic() > deadline_s:
                self._time_out()
                yield from self._results
                return
            if packet is None:  # The file breaks off here.
                for builder in [*self._active, *self._waiting]:
                    builder.breaks_off = True
                break
            medium: Medium = packet.stream.type
            if medium in flushed:
                continue
            if medium == "video" and self._lazy is None:
                self._skip(on_screen)
            self._decode(packet, medium)
            if self.is_out_of_order or self.has_bad_start:
                yield from self._results
                return
            if self._first_end_s < np.inf:
                cutoff_s = self._file.time_s(packet) - END_MARGIN_S  # Clips that end before it get no more frames.
                # Those that still wait for some must be damaged or lack time stamps.
                if cutoff_s > self._first_end_s and any(cutoff_s > b.end_s and b.needs(medium) for b in self._active):
                    flushed.add(medium)
                    self._flush(packet.stream, medium, cutoff_s)
                    if medium == "video" and self._is_landing:
                        self.has_bad_start = True
                        return
            if self._results:
                yield from self._results
                self._results = []
                deadline_s = time.monotonic() + self._limits.max_decode_s
            if not self._active and not self._waiting:
                return
        if self._is_landing:
            self.has_bad_start = True
            return
        self._activate(np.inf)
        yield from self._results
        for builder in self._active:
            yield builder.result()

    def _packets(self) -> Iterator[tuple[Any, OnScreen | None]]:
        """Yield the packets of the file, with the time on screen if the decoder can leave frames out."""
        video = self._file.video
        if self._lazy is not None:
            return ((packet, None) for packet in self._lazy.packets())
        if video is None or video.codec_context.name not in SKIPPING_CODECS:
            return ((packet, None) for packet in self._file.packets())
        return look_ahead(self._file.packets(), self._file.frame_times)

    def _next_builders(self) -> Iterator[ClipBuilder]:
        return itertools.chain(self._active, itertools.islice(self._waiting, 1))  # The others start later.

    def _may_need(self, on_screen: OnScreen) -> bool:
        return any(builder.shows(on_screen) for builder in self._next_builders())

    def _next_needed_s(self) -> float:
        return min((builder.next_needed_s for builder in self._next_builders()), default=np.inf)

    def _skip(self, on_screen: OnScreen | None) -> None:
        """Let the decoder leave out the next frame if no clip and no other frame needs it."""
        skips = on_screen is not None and not self._may_need(on_screen)
        if skips != self._skips:
            self._skips = skips
            assert self._file.video is not None
            self._file.video.codec_context.skip_frame = "NONREF" if skips else "DEFAULT"

    def _decode(self, packet: Any, medium: Medium) -> None:
        """Decode a packet and add its frames to the clips that need them. Damaged packets are counted for each clip."""
        if not self._waiting and not any(builder.needs(medium) for builder in self._active):
            return
        try:
            frames = packet.decode() if medium == "audio" or self._lazy is None else self._lazy.frames(packet)
        except FFmpegError as error:
            _raise_if_out_of_memory(error)
            if self._lazy is not None and any(builder.counts_only for builder in self._next_builders()):
                raise CannotSkipError("the audio is damaged, and so perhaps the video") from error
            time_s = self._file.time_s(packet)
            self._activate(time_s)
            for builder in [*self._active, *self._waiting]:
                near = time_s >= builder.start_s - SEEK_MARGIN_S or time_s == -np.inf
                if builder.needs(medium) and near:
                    builder.damaged_packets[medium] += 1
            return
        if self._is_landing and medium == "video":
            self._has_hidden_frames |= packet.is_discard
        frame: Any
        for frame in frames:
            if medium == "audio" and self._file.mono_mixer is not None:
                frame = self._file.mono_mixer.mix(frame)
            if medium == "video" and self._lazy is None and self._file.pixel_shape is not None:
                self._file.pixel_shape.update(frame)  # Also if the frame is skipped.
            shown_s = self._clocks[medium].time_s(frame)
            if shown_s is None:
                if self._clocks[medium].has_started:
                    self.is_out_of_order |= medium == "video" and not self._file.order_is_known
                    for builder in self._active:
                        builder.late_frames += builder.needs(medium)
                continue
            if self._is_landing and medium == "video":
                self._land(frame, shown_s)
                if self.has_bad_start:
                    return
            if self._waiting:
                self._activate(shown_s + (0.0 if medium == "video" else frame.samples / frame.sample_rate))
            for builder in tuple(self._active):
                if builder.needs(medium):
                    self._push(builder, medium, frame, shown_s)
            if medium == "video":
                self._last_frame, self._last_frame_s = frame, shown_s

    def _land(self, frame: Any, shown_s: float) -> None:
        """Check the first frame after a seek, before any clip gets it. `LazyDecoder` checks its own key frames."""
        is_whole = self._lazy is not None or (frame.key_frame and frame.pict_type != PictureType.P)
        # Errors outlive a period of intra refresh if motion carries them along, so no earlier seek would be safe.
        self._file.has_false_keys |= not (is_whole or self._has_hidden_frames)
        self._is_landing = self.has_bad_start = shown_s > self._start_s or not is_whole

    def _push(self, builder: ClipBuilder, medium: Medium, frame: Any, time_s: float) -> None:
        collector = builder.collector(medium)
        assert collector is not None
        try:
            collector.push(frame, time_s)
        except DecodeError as error:
            self._deactivate(builder)
            self._results.append(builder.failure(error))
            return
        except FFmpegError as error:
            _raise_if_out_of_memory(error)
            builder.leave_out(medium, error)
            collector.done = True
        except Exception as error:
            note_stage(error, medium)
            raise
        if collector.done and builder.complete:
            self._finish(builder)

    def _activate(self, until_s: float) -> None:
        """Start the clips that begin at or before a time, each with the frame that is on screen then."""
        while self._waiting and self._waiting[0].start_s <= until_s:
            builder = self._waiting.popleft()
            self._active.append(builder)
            self._first_end_s = min(self._first_end_s, builder.end_s)
            if builder.video is not None and self._last_frame is not None:
                self._push(builder, "video", self._last_frame, self._last_frame_s)

    def _deactivate(self, builder: ClipBuilder) -> None:
        self._active.remove(builder)
        self._first_end_s = min((other.end_s for other in self._active), default=np.inf)

    def _finish(self, builder: ClipBuilder) -> None:
        self._deactivate(builder)
        self._results.append(builder.result())

    def _flush(self, stream: Any, medium: Medium, cutoff_s: float) -> None:
        """Take the last frames from a decoder, and end the overdue clips. The others need another pass."""
        packet = av.Packet()  # An empty one makes the decoder return the frames that it still holds.
        packet.stream, packet.time_base = stream, stream.time_base
        self._decode(packet, medium)
        for builder in tuple(self._active):
            collector = builder.collector(medium)
            if collector is None or collector.done:
                continue
            if cutoff_s > builder.end_s:
                collector.done = True
                if builder.complete:
                    self._finish(builder)
            else:
                self._deactivate(builder)
        self._waiting.clear()

    def _time_out(self) -> None:
        """Fail the active clips. Those that have not started get another pass."""
        if not self._active:
            self._active.append(self._waiting.popleft())
        for builder in self._active:
            error = TooSlowError(f"decoding took more than {self._limits.max_decode_s:g} s")
            self._results.append(builder.failure(error))


def _raise_if_out_of_memory(error: FFmpegError) -> None:
    """Let the clip fail. If the packet were skipped, the clip would depend on what ran before it."""
    if error.errno == errno.ENOMEM:
        raise MemoryError from error
