"""When packets and frames are shown. Some files leave time stamps out, let them run backwards or start them again.

**Missing.** AVI, ASF and old Matroska files store no presentation times, only one time stamp per packet. With B-frames,
packets are not in the order of the frames. FFmpeg can guess presentation times (`GENERATED_PTS`), but guesses wrong
for most such files. Its decoders return the frames in the right order, though, each with the time stamp of the packet
read last:

    packets read       I0  P3  B1  B2  P6  B4  B5
    time stamps        0   1   2   3   4   5   6
    frames out       -   I0  B1  B2  P3  B4  B5

**Wrong.** If such a video is copied into an MP4 or Matroska file, this file has what FFmpeg guessed. Frames then come
out of the decoder with time stamps that run backwards, from the start of the video on (`run_backwards`), and the time
stamps of the packets tell the truth here, too.

ASF files store when packets are decoded, so these time stamps are right. AVI numbers the packets from 0, when the first
frame is shown. There the time stamps are late by what the decoder holds back, here by 1.

**Starting again.** Cameras that start a new file every few minutes, DVDs and ``cat a.ts b.ts`` give files whose time
stamps start again or jump. Every part then has a clock of its own. The first packet of a part shows by how much the
clock differs, and the packets of all streams are moved by the same time, so video and audio stay together.

    time stamps    0 ------ 2  0 ------ 2          5000 ------ 5002
    in the clip    0 ------ 2 -------- 4 ----------------------- 6

Streams change to a new part one after the other, because their packets are interleaved.

**On screen.** A video often has more frames a second than a dataset. A decoder can leave out those that nobody needs
if no other frame refers to them, which saves up to a third of its time. A packet says when its frame appears, but
not when the next frame replaces it, because packets are not in the order of the frames. So packets are held back
until that is certain (`look_ahead`): no frame appears before its packet is decoded.

    packets    I0  P3  B1  B2  P6  B4  B5
    decoded    -1  0   1   2   3   4   5
    certain    0-1 -   1-2 2-3 -   ...
"""

import math
from bisect import bisect_right, insort
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import pairwise
from typing import Any, NamedTuple

from av.error import FFmpegError

GENERATED_PTS = 0x1
"""Flag of a container: FFmpeg guesses presentation times that the file lacks. PyAV sets it."""


MIN_LATE = 3
"""Fewer frames can be late because two recordings overlap where they were joined."""


def may_lack_pts(format_name: str, stream: Any) -> bool:
    """Tell whether a video stream may have no presentation times."""
    if format_name in {"avi", "asf"}:
        return True
    if not format_name.startswith("matroska"):
        return False
    # Matroska has a codec tag only if the stream was copied from AVI in compatibility mode.
    try:
        return stream.codec_context.codec_tag.strip("\0") != ""
    except UnicodeDecodeError:
        return True


def reorder_delay(packets: Iterable[Any], *, format_name: str, ignore_pts: bool, may_be_cut: bool) -> int | None:
    """Return by how much the time stamps of frames are late, in units of the stream.

    The packets are those of a video stream, from its start, without `GENERATED_PTS`. None: it has presentation times,
    which are not to be ignored. ``may_be_cut`` allows for a gap after the first frame.
    """
    start: int | None = None
    found_key = False
    stamps: list[int] = []
    for packet in packets:
        if start is None and (packet.dts is None or (packet.pts is not None and not ignore_pts)):
            return 0 if ignore_pts else None  # FFmpeg has put the wrong times in order, which makes them right.
        if format_name == "asf":
            return 0
        if start is None or (packet.is_keyframe and not found_key):
            start = packet.dts  # Packets before the first keyframe give no frame.
        found_key |= packet.is_keyframe
        stamps.append(packet.dts)
        try:
            frames = packet.decode()
        except FFmpegError:
            continue
        if frames:
            delay = 0 if frames[0].dts is None else frames[0].dts - start
            return _without_gap(delay, stamps, packet.stream) if may_be_cut else delay
    return 0


def run_backwards(packets: Iterable[Any]) -> bool:
    """Tell whether the time stamps of frames run backwards again and again, in the first packets of a stream."""
    latest, late = None, 0
    for packet in packets:
        try:
            stamps = [frame.pts for frame in packet.decode() if frame.pts is not None]
        except FFmpegError:
            continue
        for stamp in stamps:
            late += latest is not None and stamp <= latest
            latest = stamp if latest is None else max(latest, stamp)
        if late >= MIN_LATE:
            return True
    return False


def _without_gap(delay: int, stamps: Sequence[int], stream: Any) -> int:
    """Return the delay without a gap after the first frame, or frames that a cut has made useless.

    A video that was cut without decoding it begins with a keyframe, which can lie long before the next packet. What the
    decoder still holds tells the delay in frames.
    """
    steps = [later - earlier for earlier, later in pairwise(stamps) if later > earlier]
    try:
        held = len(stream.codec_context.decode(None))
    except FFmpegError:
        return delay
    return min(delay, held * min(steps)) if steps and delay > 1.5 * held * min(steps) else delay


class StreamClock:
    """Tells when each frame of a stream is shown, in seconds from the start of the file."""

    def __init__(
        self,
        *,
        zero_s: float,
        interval_s: float,
        increasing: bool,
        untimed: bool = False,
        delay_s: float | None = None,
        is_audio: bool = False,
    ) -> None:
        """Start a clock at the time stamp ``zero_s`` of the start of the file.

        Frames without a time stamp are ``interval_s`` apart until two stamps are known. With ``increasing``, a frame
        whose time stamp is not later than the one before is skipped. ``untimed`` files have no time stamps at all.
        ``delay_s`` is the result of `reorder_delay` in seconds. With ``is_audio``, the samples of a frame tell when the
        next one starts, because some packets of broadcasts hold several frames and one time stamp.
        """
        self._zero_s, self._interval_s, self._increasing = zero_s, interval_s, increasing
        self._untimed, self._delay_s, self._is_audio = untimed, delay_s, is_audio
        self._last_s: float | None = None

    @property
    def has_started(self) -> bool:
        """Whether a frame has had a time. Frames that are skipped from then on are late."""
        return self._last_s is not None

    def time_s(self, frame: Any) -> float | None:
        """Return the time of the next frame, or None if the frame must be skipped."""
        last_s, stamp_s = self._last_s, self._stamp_s(frame)
        if stamp_s is not None:
            now_s = stamp_s - self._zero_s
        elif last_s is not None:
            now_s = last_s + self._interval_s
        elif self._untimed:
            now_s = 0.0
        else:
            return None  # Frames before the first time stamp were cut away by an edit list or a negative start.
        if self._is_audio:
            self._interval_s = frame.samples / frame.sample_rate
        elif last_s is not None and now_s > last_s:
            self._interval_s = now_s - last_s
        elif last_s is not None and self._increasing:
            return None  # The time stamps run backwards, and the time of this frame has passed.
        self._last_s = now_s
        return now_s

    def _stamp_s(self, frame: Any) -> float | None:
        """Return the time stamp of a frame, as stored in the file."""
        if self._delay_s is None:
            return frame.time
        return None if frame.dts is None else float(frame.dts * frame.time_base) - self._delay_s


MAX_OVERLAP_S = 0.5
"""A packet this much before the end of its stream begins a new part. Smaller steps back are rounding and overlaps."""

MAX_GAP_S = 10.0
"""A step forward by more than this begins a new part, in formats whose clock may jump. FFmpeg has the same limit."""

MAX_LEAD_S = 2.0
"""If other streams lead by more than this when a stream begins, it belongs to a new part, in these formats."""


class RecordingClock:
    """Tells by how much the packets of a file must be moved.

    >>> clock = RecordingClock(may_jump_forward=True)
    >>> for start_s in (0.0, 1.0, 5000.0, 5001.0):
    ...     print(clock.offset_s(0, start_s, lasts_s=1.0, is_key=True), end=" ")
    0.0 0.0 -4998.0 -4998.0
    >>> clock.jumps_s
    [2.0]
    """

    def __init__(self, *, may_jump_forward: bool) -> None:
        """Start a clock. With ``may_jump_forward``, a long gap means that the clock of the file has changed.

        In most formats it is a real gap, such as a pause in a recording of the screen.
        """
        self.jumps_s: list[float] = []  # Where new parts begin, after the offset.
        self._may_jump_forward = may_jump_forward
        self._newest_s = 0.0  # Offset of the newest part.
        self._offsets_s: dict[int, float] = {}  # Offset of the part that each stream has reached.
        self._latest_s: dict[int, float] = {}  # Latest start of a packet of each stream, after the offset.
        self._ends_s: dict[int, float] = {}  # End of that packet.

    @property
    def end_s(self) -> float | None:
        """End of the last packet so far; None if there was none."""
        return max(self._ends_s.values(), default=None)

    def offset_s(self, stream: int, start_s: float, *, lasts_s: float, is_key: bool) -> float:
        """Return the offset for the next packet of a stream, which starts at ``start_s``.

        Its length is 0 if it is not known. A new part begins with a packet at which decoding can begin (``is_key``).
        """
        offset_s = self._offsets_s.get(stream, self._newest_s)
        latest_s = self._latest_s.get(stream)
        if latest_s is None:
            others_end_s = self.end_s
            if self._may_jump_forward and others_end_s is not None and start_s + offset_s < others_end_s - MAX_LEAD_S:
                offset_s = self._begin_part(start_s, at_s=others_end_s)
            self._latest_s[stream], self._ends_s[stream] = start_s + offset_s, start_s + offset_s + lasts_s
            self._offsets_s[stream] = offset_s
            return offset_s
        if is_key:
            offset_s = self._offsets_s[stream] = self._offset_of_part(stream, start_s, offset_s)
        if start_s + offset_s > latest_s:
            self._latest_s[stream] = start_s + offset_s
            self._ends_s[stream] = start_s + offset_s + lasts_s
        return offset_s

    def _offset_of_part(self, stream: int, start_s: float, offset_s: float) -> float:
        """Return the offset of the part to which a packet belongs."""
        end_s = self._ends_s[stream]
        if offset_s != self._newest_s and abs(start_s + self._newest_s - end_s) < abs(start_s + offset_s - end_s):
            return self._newest_s  # Another stream has reached this part first.
        goes_back = start_s + offset_s < self._latest_s[stream] - MAX_OVERLAP_S
        # A stream may pause while others go on, so a gap must be one of all streams.
        jumps_ahead = self._may_jump_forward and start_s + offset_s > max(self._ends_s.values()) + MAX_GAP_S
        if not goes_back and not jumps_ahead:
            return offset_s
        return self._begin_part(start_s, at_s=end_s)

    def _begin_part(self, start_s: float, *, at_s: float) -> float:
        """Let a new part begin with a packet, and return its offset."""
        self.jumps_s.append(at_s)
        self._newest_s = at_s - start_s
        return self._newest_s


MAX_HELD = 64
"""Number of packets that are held back at most. Codecs reorder up to 16 frames."""

SKIPPING_CODECS = frozenset({"h264", "hevc", "mpeg4", "mpeg2video", "mpeg1video"})
"""Decoders that can leave out frames to which no other refers."""


class FrameTimes(NamedTuple):
    """Time stamps of a packet, in seconds from the start of the file."""

    shown_s: float
    decoded_s: float


class OnScreen(NamedTuple):
    """The time that a frame is on screen, in seconds from the start of the file."""

    start_s: float
    end_s: float
    since_s: float
    """When the frame before it appeared, or earlier."""


def look_ahead(
    packets: Iterable[Any], times: Callable[[Any], FrameTimes | None]
) -> Iterator[tuple[Any, OnScreen | None]]:
    """Yield every packet, in the same order, with the time that its frame is on screen; None if it is unknown.

    A packet can also be None, where a file breaks off. ``times`` returns the time stamps of a packet; None if it has no
    frame or lacks them.

    >>> stamps = {"I0": (0, -1), "P3": (3, 0), "B1": (1, 1), "B2": (2, 2)}
    >>> for packet, on_screen in look_ahead(["I0", "P3", "audio", "B1", "B2"], lambda p: stamps.get(p) and
    ...                                     FrameTimes(*stamps[p])):
    ...     print(packet, on_screen and on_screen[:2])
    I0 (0, 1)
    P3 None
    audio None
    B1 (1, 2)
    B2 (2, 3)
    """
    held = deque[_Held]()
    shown: list[float] = []  # When recent frames appear, in order.
    decoded_s = -math.inf
    for packet in packets:
        stamps = None if packet is None else times(packet)
        if stamps is not None:
            if stamps.decoded_s < decoded_s:  # The time stamps start again.
                yield from _release(held, shown, math.inf)
                shown.clear()
            decoded_s = stamps.decoded_s
            insort(shown, stamps.shown_s)
        held.append((packet, None if stamps is None else stamps.shown_s))
        yield from _release(held, shown, decoded_s)
        del shown[: -2 * MAX_HELD]
    yield from _release(held, shown, math.inf)


_Held = tuple[Any, float | None]
"""A packet and when its frame appears."""


def _release(held: deque[_Held], shown: list[float], decoded_s: float) -> Iterator[tuple[Any, OnScreen | None]]:
    """Yield the packets whose time on screen is certain now that all up to ``decoded_s`` are read."""
    while held:
        packet, start_s = held[0]
        on_screen = None
        if start_s is not None:
            following = bisect_right(shown, start_s)
            if following < len(shown) and shown[following] <= decoded_s:
                on_screen = OnScreen(start_s, shown[following], shown[max(0, following - 2)])
            elif decoded_s < math.inf and len(held) <= MAX_HELD:
                return
        held.popleft()
        yield packet, on_screen
