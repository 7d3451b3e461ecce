"""Pick the frames of a clip that are stored.

Each stored frame shows what was on screen at its instant (`gblend.pipelines.decoding.stored_shape`). Scaling costs as
much as decoding, so only stored frames are scaled. The first frame sets the size of all, even if the stream changes its
size later.
"""

import math
from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
from jaxtyping import Float64

from gblend.pipelines.decoding.clip_types import DecodeLimits
from gblend.pipelines.decoding.errors import TooLargeError, TooLongError
from gblend.pipelines.decoding.hdr import HDR_TRANSFERS
from gblend.pipelines.decoding.lazy_decoder import LazyFrame
from gblend.pipelines.decoding.pair_sampler import FramePair, PairRequest, PairSampler
from gblend.pipelines.decoding.scaler import Frame, PixelShape, Scaler, quarter_turns
from gblend.pipelines.decoding.stored_shape import TOLERANCE_S, scaled_size, stored_before, stored_count
from gblend.pipelines.decoding.timestamps import OnScreen
from gblend.schemas.features import RgbSpec

MAX_STILL_S = 1.0
"""If no new frame comes for longer than this, the frames that repeat the old one are counted."""

SAME_ASPECT = 0.02
"""Aspect ratios that differ by less are taken as the same: sizes are rounded to whole blocks of pixels."""

ROUNDING_S = 1e-6
"""More than the rounding of times."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Selection:
    """The only frames and pairs that are wanted of a clip, each in ascending order."""

    rate_hz: float
    frames: Sequence[int]
    """Numbers i of the instants ``i / rate_hz``."""
    pairs: Sequence[int]
    """First samples, as `PairSampler` counts them."""
    keeps_numbers: bool = False
    """Whether the other instants get a placeholder."""


@dataclass(frozen=True, kw_only=True, slots=True)
class DecodedVideo:
    """The frames of a clip at the stored rate and size."""

    frames: tuple[Frame, ...]
    """Frame i shows what was on screen i / fps seconds after the start of the clip. Repeated frames share one array.
    A `Selection` may leave instants out."""
    pts_s: Float64[np.ndarray, " time"]
    """When the source frame of each stored frame appeared, from the start of the clip. The first can be negative."""
    pairs: tuple[FramePair, ...] = ()
    """The frames for `FlowSpec.pairs`."""

    @property
    def is_still(self) -> bool:
        """Whether all frames are the same. Of a single frame, only the pairs can tell that."""
        frames = self.frames if len(self.frames) > 1 else [frame for pair in self.pairs for frame in pair.frames]
        return all(np.array_equal(frames[0], frame) for frame in frames[1:])


def check_size(width: int, height: int, limits: DecodeLimits) -> None:
    """Refuse source frames that are larger than allowed, before they take memory."""
    if width * height > limits.max_pixels:
        raise TooLargeError(f"frames of {width} x {height} exceed {limits.max_pixels} pixels")


def check_stored_size(frames: int, height: int, width: int, limits: DecodeLimits) -> None:
    """Refuse stored frames that are larger than allowed, before they take memory."""
    if max(height, width) > limits.max_stored_side_px:
        raise TooLargeError(f"stored frames of {width} x {height} exceed {limits.max_stored_side_px} pixels a side")
    if frames * height * width > limits.max_stored_pixels:
        raise TooLargeError(
            f"{frames} or more stored frames of {width} x {height} exceed {limits.max_stored_pixels} pixels"
        )


class FrameSampler:
    """Collects the stored frames of one clip from the decoded frames of a stream.

    With ``counts_only``, the caller stores no frames, and needs only their number, the notes, and whether the clip is
    still. So the first frame that differs stands for all later ones of its format, which are not decoded.
    """

    def __init__(
        self,
        stream: Any,
        pixels: PixelShape,
        *,
        start_s: float,
        span_s: float,
        rgb: RgbSpec,
        limits: DecodeLimits,
        scaler: Scaler,
        pairs: PairRequest | None = None,
        selection: Selection | None = None,
        counts_only: bool = False,
    ) -> None:
        self.done = False  # The clip needs no more frames.
        self.late_s = 0.0  # How long after the start of the clip the first frame came.
        self.is_reshaped = False  # Whether frames have another aspect ratio than the first.
        self.no_video = "no-frames"  # The reason if `finish` returns None.
        self.duration_s = 0.0  # Known after `finish`.
        self.keeps_hdr = False  # Whether HDR frames are stored without conversion.
        self.frames = 0  # Source frames on screen during the clip.
        self.repeated = 0  # Frames that repeat a frame because no new one came for `MAX_STILL_S`.
        self._pixels = pixels
        self._pixel_aspect = 1.0  # Of the frame on screen.
        self._first_aspect = 0.0  # Width of the first stored frame by its height.
        self._start_s, self._span_s = start_s, span_s
        self._rgb, self._limits, self._scaler = rgb, limits, scaler
        self._selection, self._rate_hz = selection, rgb.fps if selection is None else selection.rate_hz
        self._frames: list[Frame] = []
        self._pts_s: list[float] = []
        self._on_screen: Any = None
        self._on_screen_s = 0.0
        self._interval_s = 1.0 / float(stream.average_rate or stream.guessed_rate or 25)
        self._size: tuple[int, int] | None = None
        self._counts_only = counts_only
        self._counted_format: tuple[int, int, float, int] | None = None  # Of the frames that are only counted.
        self._pairs = None
        if pairs is not None:
            left_s = float(stream.duration * stream.time_base) - start_s if stream.duration else 0.0
            starts = None if selection is None else selection.pairs
            self._pairs = PairSampler(pairs, stated_s=min(left_s, span_s) - 2 * self._interval_s, starts=starts)

    @property
    def next_needed_s(self) -> float:
        """The earliest time in the file of which the clip may still need the frame; its end if there is none."""
        if self.frames < 2:  # They tell a late start, and a video from a cover.
            return self._start_s
        stored = len(self._frames)
        instant = min(self._selection.frames[stored : stored + 1], default=math.inf) if self._selection else stored
        pair_s = math.inf if self._pairs is None else self._pairs.next_needed_s
        return self._start_s + min(instant / self._rate_hz, pair_s, self._span_s)

    def _wanted_before(self, time_s: float) -> int:
        count = stored_before(time_s, self._rate_hz)
        return count if self._selection is None else bisect_left(self._selection.frames, count)

    def shows(self, on_screen: OnScreen) -> bool:
        """Tell whether the clip may need the frame that is on screen at a time, before that frame is decoded."""
        start_s, end_s = on_screen.start_s - self._start_s - ROUNDING_S, on_screen.end_s - self._start_s + ROUNDING_S
        if self._on_screen is None:
            return end_s > 0
        hides_time = not isinstance(self._on_screen, LazyFrame)  # Otherwise, even a skipped frame is pushed.
        if hides_time and (end_s > self._span_s or end_s - self._on_screen_s > MAX_STILL_S):
            return True  # It may end the clip, or a long gap.
        if self._counted_format and not hides_time:
            return False
        since_s = on_screen.since_s - self._start_s - ROUNDING_S
        if self._pairs is not None and self._pairs.may_need(start_s, end_s, since_s=since_s):
            return True
        return self._wanted_before(end_s) > self._wanted_before(start_s)

    def push(self, frame: Any, time_s: float) -> None:
        """Add the next frame. ``time_s`` is its presentation time from the start of the file."""
        if not isinstance(frame, LazyFrame):
            check_size(frame.width, frame.height, self._limits)
        shown_s = time_s - self._start_s
        if self._on_screen is None:
            self.late_s = max(0.0, shown_s)
            if shown_s >= self._span_s:
                self.done = True
                return
        else:
            self._interval_s = shown_s - self._on_screen_s
            stored = len(self._frames)
            self._store_until(self._wanted_before(min(shown_s, self._span_s)))
            self._pair_until(min(shown_s, self._span_s, self._limits.max_duration_s))
            if self._interval_s > MAX_STILL_S + TOLERANCE_S:
                self.repeated += max(0, len(self._frames) - stored - 1)
        if shown_s >= self._span_s:
            self.done = True
            self.duration_s = self._span_s
            return
        if shown_s > self._limits.max_duration_s:
            raise TooLongError(f"the clip lasts longer than {self._limits.max_duration_s:g} s; give it spans")
        self._on_screen, self._on_screen_s = frame, shown_s
        self._pixel_aspect = self._pixels.aspect if 0.1 < self._pixels.aspect < 10 else 1.0
        self.frames += 1
        may_differ = self._counted_format and (not isinstance(frame, LazyFrame) or frame.may_change_format)
        if may_differ and self._format() != self._counted_format:
            self._counted_format = None

    def finish(self) -> DecodedVideo | None:
        """Return the frames after the last `push`. None: there are none, and ``no_video`` says why."""
        if self._on_screen is None:
            return None
        if not self.done:
            frame = self._on_screen
            lasts_s = float(frame.duration * frame.time_base) if frame.duration else self._interval_s
            self.duration_s = min(self._on_screen_s + lasts_s, self._span_s)
        if self.duration_s <= 0:
            self.no_video = "bad-span"
            return None
        if self.duration_s > self._limits.max_duration_s:
            raise TooLongError(
                f"the clip lasts {self.duration_s:.1f} s, the limit is {self._limits.max_duration_s:g} s"
            )
        self._store_until(max(1, self._wanted_before(self.duration_s)))
        self._pair_until(self.duration_s)
        self._on_screen = None
        pairs = () if self._pairs is None else self._pairs.finish()
        frames, pts_s = self._frames, self._pts_s
        if self._selection is not None and self._selection.keeps_numbers:
            instants = range(stored_count(self.duration_s, self._rate_hz))
            nearest = np.searchsorted(self._selection.frames, instants).clip(max=len(frames) - 1).tolist()
            frames, pts_s = [frames[at] for at in nearest], [pts_s[at] for at in nearest]
        return DecodedVideo(frames=tuple(frames), pts_s=np.array(pts_s), pairs=pairs)

    def _decoded(self) -> Any:
        """Return the frame on screen with its pixels."""
        if not isinstance(self._on_screen, LazyFrame):
            return self._on_screen
        frame = self._on_screen.decoded()
        check_size(frame.width, frame.height, self._limits)
        return frame

    def _format(self) -> tuple[int, int, float, int]:
        """Return the properties of the frame on screen that notes and limits depend on."""
        frame = self._decoded()
        return frame.width, frame.height, self._pixel_aspect, frame.color_trc

    def _pair_until(self, until_s: float) -> None:
        """Offer the frame on screen to the pairs."""
        if (pairs := self._pairs) is not None:
            pairs.add(
                lambda: self._scaler.gray(self._decoded(), pairs.flow.stored_size(*self._stored_size())),
                shown_s=self._on_screen_s,
                until_s=until_s,
            )

    def _store_until(self, count: int) -> None:
        """Repeat the frame on screen until ``count`` frames are stored."""
        missing = count - len(self._frames)
        if missing <= 0:
            return
        check_stored_size(count, *self._stored_size(), self._limits)
        frame = self._frames[-1] if self._counted_format else self._scaled()
        self._frames.extend([frame] * missing)
        self._pts_s.extend([self._on_screen_s] * missing)
        if self._counts_only and not self._counted_format and not np.array_equal(frame, self._frames[0]):
            self._counted_format = self._format()

    def _scaled(self) -> Frame:
        """Return the frame on screen in the stored size."""
        source = self._decoded()
        self.keeps_hdr = source.color_trc in HDR_TRANSFERS and not self._scaler.converts_hdr
        aspect = source.width / source.height * self._pixel_aspect
        self._first_aspect = self._first_aspect or aspect
        self.is_reshaped |= abs(aspect / self._first_aspect - 1) > SAME_ASPECT and self._rgb.fixed_size_px is None
        return self._scaler.scaled(source, self._stored_size())

    def _stored_size(self) -> tuple[int, int]:
        """Return the (height, width) of all stored frames."""
        if self._size is None:
            source, aspect = self._decoded(), self._pixel_aspect
            height, width = source.height, source.width
            if quarter_turns(source.rotation) % 2:
                height, width, aspect = width, height, 1 / aspect
            self._size = scaled_size(
                height=height,
                width=width,
                pixel_aspect=aspect,
                short_side_px=self._rgb.short_side_px,
                fixed_size_px=self._rgb.fixed_size_px,
            )
        return self._size
