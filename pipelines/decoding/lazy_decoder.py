"""Decode a frame only when its pixels are read.

Packets tell when their frames appear, which is all that a clip needs to know of most of them. So a `LazyFrame` stands
in for every frame, and the packets wait until pixels are read. Those that still wait at the next key frame are dropped.

    packets    K P P P P P K P P P P P K P P P P P ... K P P P P P
    read           *                   *                 *
    decoded    K P P                   K        (seek) K P

This gives the frames of full decoding if the file's key frames and time stamps are true. Whatever casts doubt on them,
and any damage that the decoder meets, is a `CannotSkipError`, after which the file is decoded in full.
"""

import math
from bisect import bisect_right, insort
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from operator import attrgetter
from typing import Any

from av.error import FFmpegError
from av.video.frame import PictureType

from gblend.pipelines.decoding.media_file import MediaFile
from gblend.pipelines.decoding.timestamps import SKIPPING_CODECS, OnScreen

MAX_REORDER = 16
"""Codecs store at most so many frames before one that is shown earlier."""

CHECKED_FRAMES = 8
"""So many frames are decoded without any shortcut, to see that they come in the order of their time stamps."""

MAX_LOOK_AHEAD = 64
"""Packets that are searched for the end of a group of pictures."""

MAX_WAITING_BYTES = 1 << 28
"""A file with so much between two key frames gains little by skipping."""

MIN_SEEK_S = 2.0
"""Shorter gaps are read."""

BY_TIME = attrgetter("time")


class CannotSkipError(Exception):
    """Skipping might give other frames than full decoding."""


class LazyFrame:
    """The times of a frame, under PyAV's names, and a way to its pixels."""

    __slots__ = ("_decoder", "duration", "frame", "key_number", "number", "packet", "pts", "time", "time_base")

    def __init__(self, decoder: "LazyDecoder", packet: Any, *, number: int, key_number: int) -> None:
        self._decoder, self.packet = decoder, packet
        self.pts, self.duration, self.time_base = packet.pts, packet.duration, decoder.time_base
        self.time = float(self.pts) * self.time_base.numerator / self.time_base.denominator
        self.number = number  # In the order of the packets.
        self.key_number = key_number  # Where decoding must begin.
        self.frame: Any = None

    @property
    def may_change_format(self) -> bool:
        """Whether its size or color space may differ from that of the frame before."""
        packet = self.packet
        if not packet.is_keyframe:
            return False
        codec = packet.stream.codec_context.name
        return packet.has_sidedata("new_extradata") or may_have_sps(memoryview(packet), codec)

    def decoded(self) -> Any:
        """Return PyAV's frame. That is possible for the two latest frames of `LazyDecoder.frames`."""
        if self.frame is None:
            self._decoder.decode(self)
        return self.frame


def may_have_sps(packet: memoryview, codec: str) -> bool:
    r"""Return False only for NAL units of H.264 or HEVC, as MP4 stores them, without a sequence parameter set.

    >>> [may_have_sps(memoryview(b"\0\0\0\2" + unit), "h264") for unit in (b"\x65.", b"\x67.", b"\x65")]
    [False, True, True]
    """
    at = 0
    while codec in ("h264", "hevc") and at + 4 < len(packet):
        header = packet[at + 4]
        if (header & 0x1F == 7) if codec == "h264" else (header >> 1 == 33):
            return True
        at += 4 + int.from_bytes(packet[at : at + 4])
    return at != len(packet)


class LazyDecoder:
    """Reads the packets of a file from its current position, and decodes its video on demand."""

    def __init__(
        self, file: MediaFile, *, may_need: Callable[[OnScreen], bool], next_needed_s: Callable[[], float]
    ) -> None:
        """``may_need`` is asked about future frames. No packet of any stream is needed before ``next_needed_s``."""
        assert file.video is not None
        self._file, self._may_need, self._next_needed_s = file, may_need, next_needed_s
        self._codec, self.time_base = file.video.codec_context, file.video.time_base
        self._aspect = self._codec.sample_aspect_ratio
        self._shown: LazyFrame | None = None
        self._count = self._checked = 0
        self._sought_s = math.inf
        self._start_reading()

    def _start_reading(self) -> None:
        self._source = self._file.packets()
        self._unread = deque[Any]()  # Packets of all streams that were read ahead.
        self._upcoming: list[LazyFrame] = []  # Not shown yet, by time.
        self._waiting, self._waiting_bytes = deque[LazyFrame](), 0  # Not sent to the codec yet.
        self._keys = deque[tuple[int, int]](maxlen=2)  # Time stamps and numbers of the latest key frames.
        self._sent: dict[int, LazyFrame] = {}  # By time stamp, until the codec returns them.
        self._first_sent: int | None = None  # The codec has got all packets from this number on. None: it must restart.
        self._returned_pts: int | None = None

    def close(self) -> None:
        """Free packets and frames at once. They refer to this object, and would wait for the garbage collector."""
        self._start_reading()
        self._shown, self._codec.skip_frame = None, "DEFAULT"

    def packets(self) -> Iterator[Any]:
        """Yield the packets of all streams, without those of long gaps."""
        while self._unread or self._read():
            packet = self._unread.popleft()
            yield packet
            if packet.is_keyframe and packet.stream is self._file.video:
                self._seek_over_gap()

    def frames(self, packet: Any) -> Iterator[LazyFrame]:
        """Yield the next frame, in place of decoding a video packet."""
        while len(self._upcoming) <= MAX_REORDER and self._read():
            pass
        if not self._upcoming or packet.is_discard:
            return
        previous, self._shown = self._shown, self._upcoming.pop(0)
        if previous is not None:
            if self._shown.pts <= previous.pts:
                raise CannotSkipError("time stamps run backwards")
            self._drop_before(previous.key_number)
        yield self._shown

    def _read(self) -> bool:
        """Read one more packet, unless the file has ended."""
        packet: Any = next(self._source, False)
        if packet is False:
            return False
        if packet is None or packet.is_corrupt or self._file.jumps_before(math.inf):
            raise CannotSkipError("the file breaks off, or joins recordings")
        self._unread.append(packet)
        if packet.stream is self._file.video and packet.size:
            self._add(packet)
        return True

    def _add(self, packet: Any) -> None:
        if packet.pts is None or (packet.dts is not None and packet.pts < packet.dts):
            raise CannotSkipError("time stamps are missing or wrong")
        if not self._keys and not (packet.is_keyframe and self._file.time_s(packet) <= self._sought_s):
            raise CannotSkipError("no key frame is where it should be")
        self._count += 1
        if packet.is_keyframe:
            self._keys.append((packet.pts, self._count))
        # In an open group of pictures, frames that are shown before the key frame also need the group before.
        key_pts, key_number = self._keys[-1] if packet.pts >= self._keys[-1][0] else self._keys[0]
        frame = LazyFrame(self, packet, number=self._count, key_number=key_number)
        if not packet.is_discard and packet.pts >= key_pts:
            insort(self._upcoming, frame, key=BY_TIME)
        elif not packet.is_discard and self._sought_s == math.inf and not self._file.has_sought:
            raise CannotSkipError("only the decoder knows whether frames before the first key frame are whole")
        self._waiting.append(frame)
        self._waiting_bytes += packet.size
        if self._waiting_bytes > MAX_WAITING_BYTES:
            raise CannotSkipError("key frames are too far apart")

    def _seek_over_gap(self) -> None:
        if not self._upcoming:
            return
        needed_s, beyond_s = self._next_needed_s(), self._upcoming[-1].time - self._file.zero_s + MIN_SEEK_S
        if beyond_s < needed_s < math.inf and beyond_s < self._file.key_before_s(needed_s) <= needed_s:
            self._drop_before(self._count + 1)
            if not self._file.try_seek(needed_s):
                raise CannotSkipError("seeking fails")
            self._sought_s = needed_s
            self._start_reading()

    def _take(self) -> LazyFrame:
        frame = self._waiting.popleft()
        self._waiting_bytes -= frame.packet.size
        return frame

    def _drop_before(self, number: int) -> None:
        while self._waiting and self._waiting[0].number < number:
            self._first_sent, packet = None, self._take().packet
            if packet.is_keyframe and self._codec.name in SKIPPING_CODECS:
                self._codec.skip_frame = "ALL"  # It still reads parameter sets, which later key frames may lack.
                with suppress(FFmpegError):  # Damage in a skipped part concerns no frame.
                    self._codec.decode(packet)

    def decode(self, wanted: LazyFrame) -> None:
        """Decode packets until a frame has its pixels."""
        self._drop_before(wanted.key_number)
        if self._first_sent is None and self._waiting:
            self._codec.flush_buffers()
            self._first_sent, self._sent, self._returned_pts = self._waiting[0].number, {}, None
        while wanted.frame is None:
            is_passed = self._returned_pts is not None and self._returned_pts >= wanted.pts
            if self._first_sent is None or self._first_sent > wanted.key_number or is_passed:
                raise CannotSkipError("a packet has given no frame")
            while not self._waiting and self._read():
                pass
            if not self._waiting or (wanted.pts in self._sent and self._is_rest_unneeded(wanted)):
                self._send(None, wanted)  # It returns the frames that it holds back for their order.
                self._codec.flush_buffers()
                self._first_sent = None
            else:
                frame = self._take()
                self._sent[frame.pts] = frame
                if self._codec.name in SKIPPING_CODECS:
                    self._codec.skip_frame = "DEFAULT" if self._is_needed(frame, wanted) else "NONREF"
                self._send(frame.packet, wanted)

    def _is_needed(self, frame: LazyFrame, wanted: LazyFrame) -> bool:
        if frame is wanted or self._checked < CHECKED_FRAMES:
            return True
        if frame.pts < wanted.pts:
            return False
        following, zero_s = bisect_right(self._upcoming, frame.time, key=BY_TIME), self._file.zero_s
        if following == len(self._upcoming):
            return True
        before = self._upcoming[following - 2] if following > 1 else wanted
        return self._may_need(OnScreen(*(each.time - zero_s for each in (frame, self._upcoming[following], before))))

    def _is_rest_unneeded(self, wanted: LazyFrame) -> bool:
        """Tell whether no more packets are needed of the group of pictures that the codec is in."""
        next_key = None
        for at in range(MAX_LOOK_AHEAD):
            while len(self._waiting) <= at + MAX_REORDER and self._read():
                pass
            if at == len(self._waiting):
                return True
            frame = self._waiting[at]
            if next_key is None and frame.key_number == frame.number:
                next_key = frame.number
            elif next_key is not None and frame.key_number >= next_key:
                return True
            elif self._is_needed(frame, wanted):
                return False
        return False

    def _send(self, packet: Any, wanted: LazyFrame) -> None:
        try:
            frames = self._codec.decode(packet)
        except FFmpegError as error:
            raise CannotSkipError("a packet is damaged") from error
        for frame in frames:
            lazy = self._sent.pop(frame.pts, None)
            if lazy is not None and self._first_sent is not None and lazy.key_number < self._first_sent:
                continue  # It refers to a group that was dropped.
            if lazy is None or frame.is_corrupt or self._codec.sample_aspect_ratio != self._aspect:
                raise CannotSkipError("a frame is unexpected or damaged")
            if self._returned_pts is None:
                is_cut = any(each.packet.is_discard for each in self._sent.values())  # An edit hides the key frame.
                if not is_cut and not (frame.key_frame and frame.pict_type == PictureType.I):
                    raise CannotSkipError("a key frame depends on other frames")
            elif frame.pts <= self._returned_pts:
                raise CannotSkipError("frames are out of order")
            self._returned_pts, self._checked = frame.pts, self._checked + 1
            lazy.frame = frame if lazy.pts >= wanted.pts else None
            self._sent = {pts: each for pts, each in self._sent.items() if pts > frame.pts}
