"""Open and read media files. Every container is opened here, because files may be malicious.

A playlist or a concat script can make FFmpeg open other files and URLs. `SAFE_OPTIONS` therefore allows only formats
that contain their own media, and only the ``file`` protocol. Neither list is enough alone.

Times count from the earliest time stamp of the file (``start_time``), as in players. Decoding uses one thread by
default, because the other cores decode other clips.
"""

import os
from collections import deque
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from functools import cached_property
from itertools import islice
from typing import Any

import av
import av.container
import numpy as np
from av.container import InputContainer
from av.error import FFmpegError

from gblend.pipelines.decoding.clip_types import DecodeLimits, Medium, VideoLength
from gblend.pipelines.decoding.file_contents import open_error
from gblend.pipelines.decoding.hdr import HDR_TRANSFERS
from gblend.pipelines.decoding.mono_audio import MonoMixer, unmixable_channels
from gblend.pipelines.decoding.scaler import PixelShape
from gblend.pipelines.decoding.timestamps import (
    GENERATED_PTS,
    FrameTimes,
    RecordingClock,
    may_lack_pts,
    reorder_delay,
    run_backwards,
)
from gblend.pipelines.decoding.tracks import (
    SECOND_VIDEO,
    TRIAL_PACKETS,
    Mp4Videos,
    choose_track,
    ends_early,
    has_second_video,
    pixels,
    read_mp4_videos,
    stated_length_s,
)
from gblend.schemas.clip_notes import ClipNote, Notes
from gblend.schemas.features import FORMAT_VERSION
from gblend.schemas.upgrades import format_rules
from gblend.supported import minor_version

ANY_TAG_ENCODING: dict[str, Any] = {"metadata_errors": "replace"} if minor_version(av.__version__) < (19,) else {}
"""Arguments of `av.open`. PyAV 18 raises for a tag that is not UTF-8; PyAV 19 reads it, and lacks the argument."""

SAFE_OPTIONS = {
    "format_whitelist": "mov,mp4,matroska,webm,avi,mpegts,mpeg,flv,asf,ogg,gif,mpegvideo,m4v,mxf,dv,rm,"
    "wav,mp3,flac,aac,aiff,caf,amr,au,nistsphere,wv,w64,ape,tta,voc,ac3,eac3",
    "protocol_whitelist": "file",
}

NO_TIMESTAMPS = 0x80
"""FFmpeg's flag for containers without time stamps, such as a bare MPEG-4 stream."""

CLOCK_MAY_JUMP = 0x200
"""FFmpeg's flag for containers whose time stamps may jump, such as broadcasts."""

UNINDEXED_FORMATS = frozenset({"mpegts", "mpeg"})
"""Formats without an index. FFmpeg guesses where to seek and may land too late, so decoding begins at the start."""

KEYED_FORMATS, KEYED_CODECS = ("mov", "matroska"), frozenset({"h264", "hevc", "vp9", "libdav1d", "prores", "mjpeg"})
"""These formats mark key frames and store presentation times, and with these decoders every packet is one frame."""

NO_DECODING = {"codec_whitelist": "none", "probesize": "32"}
"""Options that keep FFmpeg from decoding the first frames when it opens a file."""

WRONG_TIMES_PACKETS = 64
"""Number of packets that show whether frames have wrong time stamps."""


class MediaFile:
    """An open media file with its best video stream and its best audio stream. A context manager."""

    def __init__(
        self,
        path: str,
        *,
        media: Collection[Medium],
        format_version: int = FORMAT_VERSION,
        max_pixels: int = DecodeLimits().max_pixels,
        threads: int = 1,
    ) -> None:
        """Open a file whose path `gblend.pipelines.media.local_files.resolve` has checked, or raise a `DecodeError`.

        Streams with frames above ``max_pixels`` are not decoded to learn about the file. ``threads`` decode frames.
        """
        self.format_version, self.rules, self._threads = format_version, format_rules(format_version), threads
        self._path, self._media, self._max_pixels = path, media, max_pixels
        self._tracks: dict[Medium, int | None] = {"video": None, "audio": None}
        self._first_dts_s = np.inf  # Known if the frames have wrong time stamps, and so perhaps a wrong start.
        self._is_joined = False  # An earlier pass has found a jump in the time stamps.
        self.has_false_keys = False  # A seek has found a key frame that depends on others, as with intra refresh.
        self._for_keys: Any = None  # A second container, which finds key frames while the first one is read.
        self._open()
        notes: list[ClipNote] = []
        for medium in self._tracks:
            self.rewind()
            choice = choose_track(self._container, medium, tries=self.rules.chooses_tracks, max_pixels=max_pixels)
            self._tracks[medium], self._at_start = choice.index, not choice.has_read
            notes += choice.notes
        self._notes = tuple(notes)  # Tracks that are left out, for the ledger.
        self._second_video_s = np.inf  # Where the first video ends, if another one follows.
        self._take_streams()
        self.reorder_delay_s = self._measure_delay() if self.rules.repairs_times else None
        # See `find_wrong_times`.
        self.order_is_known = not self.rules.checks_frame_order or self.reorder_delay_s is not None
        self._has_keys = (
            self.video is not None
            and self.video.codec_context.name in KEYED_CODECS
            and self._container.format.name.startswith(KEYED_FORMATS)
            and self.reorder_delay_s is None
            and self.seekable
        )
        self.may_skip = self._has_keys and threads == 1  # Threads decode ahead, and so cannot stop after a frame.

    def _open(self) -> None:
        try:
            self._container = _open_container(self._path, SAFE_OPTIONS)
        except FFmpegError as error:
            raise open_error(self._path, error) from error
        self._at_start = True
        self.has_sought = False
        container = self._container
        self.zero_s = min((container.start_time or 0) / av.time_base, self._first_dts_s)
        self.untimed = bool(container.format.flags & NO_TIMESTAMPS)
        self._clock = self._new_clock()
        self._unmixable: dict[int, list[str]] = {}
        streams: tuple[Any, ...] = (*container.streams.video, *container.streams.audio)
        for stream in streams:
            if stream.codec_context is None:
                continue  # FFmpeg has no decoder.
            threads = self._threads if stream.type == "video" else 1
            stream.codec_context.thread_type = "FRAME" if threads > 1 else "NONE"
            stream.codec_context.thread_count = threads
            if stream.type == "audio":
                self._unmixable[stream.index] = unmixable_channels(stream.codec_context)
        self._take_streams()

    def _take_streams(self) -> None:
        """Look up the chosen tracks in the container, which is another one after `rewind`."""
        streams: Any = self._container.streams
        video, audio = (None if index is None else streams[index] for index in self._tracks.values())
        self.video = video if "video" in self._media else None
        self.audio = audio if "audio" in self._media else None
        self.pixel_shape = PixelShape(video, may_change=self.rules.follows_pixel_aspect) if video is not None else None
        self._streams = [stream for stream in (video, audio) if stream is not None]
        bases = {stream.index: stream.time_base for stream in self._streams}
        self._time_bases = {index: (base.numerator, base.denominator) for index, base in bases.items() if base}
        channels = self._unmixable.get(self.audio.index) if self.audio is not None else None
        self.mono_mixer = MonoMixer(channels) if channels else None

    def _new_clock(self) -> RecordingClock:
        return RecordingClock(may_jump_forward=bool(self._container.format.flags & CLOCK_MAY_JUMP))

    def _measure_delay(self, *, ignore_pts: bool = False) -> float | None:
        format_name, index = self._container.format.name, self._tracks["video"]
        if index is None:
            return None
        stream: Any = self._container.streams[index]
        if not (ignore_pts or may_lack_pts(format_name, stream)) or pixels(stream) > self._max_pixels:
            return None
        packets = self._first_packets(index, TRIAL_PACKETS)
        self._container.flags &= ~GENERATED_PTS
        delay = None
        with suppress(FFmpegError):  # The file breaks off before the first frame.
            delay = reorder_delay(
                packets, format_name=format_name, ignore_pts=ignore_pts, may_be_cut=self.rules.checks_frame_order
            )
        self._container.flags |= GENERATED_PTS
        stream = self._container.streams[index]  # That of the container which is open now.
        return None if delay is None else float(delay * stream.time_base)

    def _first_packets(self, index: int, count: int) -> Iterator[Any]:
        """Go back to the start, and return the first packets of a stream."""
        self.rewind()  # The container is another one from here on.
        self._at_start = False
        packets = self._container.demux(self._container.streams[index])
        return islice((packet for packet in packets if packet.size), count)

    def find_wrong_times(self) -> None:
        """Find out whether the frames have wrong time stamps. If so, the next pass takes those of the packets."""
        self.order_is_known = True
        index = self._tracks["video"]
        if index is not None and run_backwards(self._first_packets(index, WRONG_TIMES_PACKETS)):
            self.reorder_delay_s = self._measure_delay(ignore_pts=True)
            for packet in self._first_packets(index, 1):
                if packet.dts is not None:
                    self._first_dts_s = max(0.0, float(packet.dts * packet.time_base))  # An edit cuts what is before 0.
            self.rewind()

    def __enter__(self) -> "MediaFile":
        return self

    def __exit__(self, *_: object) -> None:
        self._container.close()
        if self._for_keys is not None:
            self._for_keys.close()

    @property
    def seekable(self) -> bool:
        """Whether decoding can begin in the middle of the file."""
        is_indexed = not self.untimed and self._container.format.name not in UNINDEXED_FORMATS
        if not is_indexed or self._is_joined or self.has_false_keys or self._clock.jumps_s:
            return False
        return not self.rules.repairs_times or self._videos is None or self._videos.count == 1

    @cached_property
    def _videos(self) -> Mp4Videos | None:
        """The videos in an MP4 file; None for other formats."""
        return read_mp4_videos(self._path) if self._container.format.name.startswith("mov") else None

    @property
    def length(self) -> VideoLength:
        """The length that the file states, which may be wrong if the file is damaged."""
        streams = [self.video] if self.video is not None else self._streams  # Clips of a video end with its frames.
        rate = self.video.average_rate if self.video is not None else None
        return VideoLength(
            length_s=stated_length_s(self._container, streams) or None,
            frames_per_s=float(rate) if rate else None,
            height_px=None if self.video is None else self.video.codec_context.height,
            width_px=None if self.video is None else self.video.codec_context.width,
            sample_rate_hz=None if self.audio is None else self.audio.codec_context.sample_rate,
            is_hdr=None if self.video is None else self.video.codec_context.color_trc in HDR_TRANSFERS,
        )

    def jumps_before(self, time_s: float) -> int:
        """Return the number of jumps in the time stamps before a time."""
        return sum(jump_s - self.zero_s < time_s for jump_s in self._clock.jumps_s)

    def rewind(self) -> None:
        """Go back to the start. This opens the file again, because seeking to the start fails in some containers."""
        if not self._at_start:
            self._is_joined |= bool(self._clock.jumps_s)
            self._container.close()
            self._open()

    def seek(self, time_s: float) -> None:
        """Go to the last keyframe before a time, or to the start of the file if seeking fails."""
        if not self.try_seek(time_s):
            self.rewind()

    def try_seek(self, time_s: float) -> bool:
        """Go to the last keyframe before a time, and return whether that was possible."""
        self._at_start, self.has_sought = False, True
        self._clock = self._new_clock()
        try:
            self._container.seek(max(0, int((self.zero_s + time_s) * av.time_base)), backward=True)
        except FFmpegError:
            return False
        return True

    def key_before_s(self, time_s: float) -> float:
        """Return when the key frame appears at which a seek lands; -inf if the file does not tell."""
        if not self._has_keys:
            return -np.inf
        with suppress(FFmpegError, OverflowError):  # A damaged index only costs time.
            if self._for_keys is None:
                self._for_keys = _open_container(self._path, SAFE_OPTIONS | NO_DECODING)
                self._for_keys.flags &= ~GENERATED_PTS
            stream = self._for_keys.streams[self._tracks["video"]]
            self._for_keys.seek(round((self.zero_s + time_s) / stream.time_base), stream=stream, backward=True)
            packet = next(self._for_keys.demux(stream))
            if packet.is_keyframe and packet.pts is not None:
                return round(float(packet.pts * stream.time_base) - self.zero_s, 5)
        return -np.inf

    def packets(self) -> Iterator[Any]:
        """Yield the packets of the streams, with the time stamps of one clock.

        If the file breaks off, the last item is None.
        """
        self._at_start = False
        if self.video is None and self.audio is None:
            return
        # The clock needs the packets of both streams, or audio that is added later would get other times.
        packets = self._container.demux(self._streams)
        latest = deque[Any](maxlen=8)
        stop_at = None if not self.rules.repairs_times or self._videos is None else self._videos.other_settings_at
        while True:
            try:
                packet = next(packets)
            except StopIteration:
                self._look_behind(latest)
                if self._ends_early():
                    yield None
                return
            except FFmpegError:
                yield None
                return
            if stop_at is not None and (packet.pos or 0) >= stop_at:
                self._end_first_video(latest)
                continue
            latest.append(packet)
            if self.rules.repairs_times:
                if packet.is_discard:
                    packet = self._restore(packet)
                if not packet.is_discard:  # Packets that are cut away have time stamps of their own.
                    self._move(packet)
            if packet.stream.type in self._media:
                yield packet

    def _look_behind(self, latest: Iterable[Any]) -> None:
        """Note whether the file goes on after the last packets."""
        end = max((packet.pos + packet.size for packet in latest if packet.pos is not None), default=0)
        is_cut = self._videos is not None and self._videos.is_cut
        if is_cut or (end and has_second_video(self._path, format_name=self._container.format.name, start=end)):
            self._end_first_video(latest)

    def _end_first_video(self, latest: Iterable[Any]) -> None:
        """Remember the time of the last packets before another video."""
        self._second_video_s = min(self._second_video_s, max(map(self.time_s, latest), default=0.0))

    def notes(self, end_s: float) -> Notes:
        """Return what was left out of the file, for a clip that ends at a time."""
        return (*self._notes, SECOND_VIDEO) if end_s > self._second_video_s else self._notes

    def _ends_early(self) -> bool:
        if self._clock.end_s is None:
            return False
        end_s = self._clock.end_s - min(0.0, self.zero_s)  # Some formats count a late start as a part of the length.
        return ends_early(self._path, self._container, self._streams, end_s=end_s)

    def _restore(self, packet: Any) -> Any:
        """Return a packet that FFmpeg does not show, or a copy that it shows if the packet begins another recording.

        FFmpeg leaves out what an edit has cut away, and the first fragment after time stamps that start again.
        """
        is_before_start = packet.pts is not None and packet.pts * packet.time_base < self.zero_s
        if is_before_start or self._videos is None or not self._videos.has_fragments:
            return packet
        return _copy_packet(packet)

    def _move(self, packet: Any) -> None:
        """Change the time stamps of a packet if the clock of the recording has jumped."""
        stream = packet.stream
        lacks_pts = self.reorder_delay_s is not None and stream.type == "video"
        stamp = packet.dts if lacks_pts else packet.pts
        if stamp is None:
            return
        ticks, per_s = self._time_bases[stream.index]
        start_s, lasts_s = stamp * ticks / per_s, (packet.duration or 0) * ticks / per_s
        offset_s = self._clock.offset_s(stream.index, start_s, lasts_s=lasts_s, is_key=packet.is_keyframe)
        if offset_s:
            offset = round(offset_s * per_s / ticks)
            packet.pts = None if packet.pts is None else packet.pts + offset
            packet.dts = None if packet.dts is None else packet.dts + offset

    def frame_times(self, packet: Any) -> FrameTimes | None:
        """Return the time stamps of a packet; None if it has no video, or if they may be wrong."""
        if packet.stream is not self.video or None in (packet.pts, packet.dts) or self.reorder_delay_s is not None:
            return None
        ticks, per_s = self._time_bases[packet.stream.index]
        if packet.pts < packet.dts or not packet.duration:
            return None
        return FrameTimes(packet.pts * ticks / per_s - self.zero_s, packet.dts * ticks / per_s - self.zero_s)

    def time_s(self, packet: Any) -> float:
        """Return when a packet is decoded, which is never after it is shown; -inf if the packet has no time stamp."""
        stamp = packet.pts if packet.dts is None else packet.dts
        base = self._time_bases.get(packet.stream.index)
        if stamp is None or base is None:
            return -np.inf
        delay_s = (self.reorder_delay_s or 0.0) if packet.stream.type == "video" else 0.0
        # `packet.time_base` would create a Fraction for every packet, whose arithmetic is slow.
        return stamp * base[0] / base[1] - self.zero_s - delay_s


def _copy_packet(packet: Any) -> Any:
    """Return a copy without the flag that its frames are not shown."""
    copy = av.Packet(bytes(packet))
    copy.stream, copy.time_base, copy.is_keyframe = packet.stream, packet.time_base, packet.is_keyframe
    copy.pts, copy.dts, copy.duration = packet.pts, packet.dts, packet.duration
    return copy


def _open_container(path: str, options: dict[str, str]) -> InputContainer:
    return av.open("file:" + os.path.abspath(path), options=options, **ANY_TAG_ENCODING)
