"""Pick the frames of a clip that are stored, and scale them. They are upright, not mirrored and in the right colors.

Each stored frame shows what was on screen at its instant (`gblend.pipelines.decoding.stored_shape`). Scaling costs as
much as decoding, so only stored frames are scaled. The first frame sets the size of all, even if the stream changes its
size later.
"""

from dataclasses import dataclass
from typing import Any

import numpy as np
from av.sidedata.sidedata import Type as SideDataType
from av.video.reformatter import Colorspace, Interpolation, VideoReformatter
from jaxtyping import Float64, UInt8

from gblend.pipelines.decoding.clip_types import DecodeLimits
from gblend.pipelines.decoding.errors import TooLargeError, TooLongError
from gblend.pipelines.decoding.pair_sampler import FramePair, PairRequest, PairSampler
from gblend.pipelines.decoding.stored_shape import TOLERANCE_S, scaled_size, stored_before, stored_count
from gblend.pipelines.decoding.timestamps import OnScreen
from gblend.schemas.features import FORMAT_VERSION, RgbSpec

Frame = UInt8[np.ndarray, "height width 3"]
"""Channels are blue, green, red: OpenCV expects this order, and FFmpeg scales to it in half the time."""

UNSPECIFIED = 2
"""FFmpeg's value for a frame that does not say how its colors are coded."""

HD_WIDTH_PX, SD_HEIGHT_PX = 1280, 576
"""Frames at least this wide, or higher than this, are HD. Players then assume the colors of HD television (BT.709), as
FFmpeg does not."""


class Scaler:
    """Scales and rotates frames. All clips of a file share one scaler, because a new reformatter is expensive."""

    def __init__(self, *, format_version: int = FORMAT_VERSION) -> None:
        """Create a scaler. In datasets of format 3, mirrored videos stay so, and HD has the colors of SD."""
        self._format_version = format_version
        self._reformatters = {"bgr24": VideoReformatter(), "gray": VideoReformatter()}
        self._source: Any = None
        self._size = (0, 0)
        self._scaled = np.zeros((0, 0, 3), np.uint8)
        self._rotation: int | None = None
        self._mirrored = False

    def scaled(self, frame: Any, size: tuple[int, int]) -> Frame:
        """Return a frame upright at (height, width). Overlapping clips get the same array."""
        if frame is not self._source or size != self._size:
            self._source, self._size, self._scaled = frame, size, self._upright(frame, size, "bgr24")
        return self._scaled

    def gray(self, frame: Any, size: tuple[int, int]) -> UInt8[np.ndarray, "height width"]:
        """Return only the luma, which is faster."""
        return self._upright(frame, size, "gray")[..., 0]

    def _upright(self, frame: Any, size: tuple[int, int], pixel_format: str) -> np.ndarray:
        turns = quarter_turns(frame.rotation)
        height, width = size if turns % 2 == 0 else size[::-1]
        source_frame = self._reformatters[pixel_format].reformat(
            frame,
            width=width,
            height=height,
            format=pixel_format,
            interpolation=Interpolation.AREA,
            threads=1,
            src_colorspace=Colorspace.ITU709 if self._format_version > 3 and _lacks_hd_flag(frame) else None,
        )
        assert source_frame is not None
        upright = _to_array(source_frame.planes[0], channels=1 if pixel_format == "gray" else 3)
        if self._format_version > 3 and self._is_mirrored(frame):
            upright = upright[::-1]
        if turns:
            upright = np.rot90(upright, turns)
        return np.ascontiguousarray(upright)

    def _is_mirrored(self, frame: Any) -> bool:
        """Tell whether a frame is stored mirrored. The matrix is read again only if the rotation has changed."""
        if frame.rotation != self._rotation:
            self._rotation = frame.rotation
            data = frame.side_data.get(SideDataType.DISPLAYMATRIX)
            self._mirrored = data is not None and is_mirrored(np.frombuffer(data, np.int32))
        return self._mirrored


class PixelShape:
    """Follows the shape of the pixels of a video stream, which television changes in the middle of a recording."""

    def __init__(self, stream: Any, *, format_version: int = FORMAT_VERSION) -> None:
        """Start with what the file says. In datasets of formats 3 and 4, the shape stays so."""
        self.aspect = float(stream.sample_aspect_ratio or 1) or 1.0  # Width by height.
        self._codec, self._may_change = stream.codec_context, format_version > 4
        self._coded = self._codec.sample_aspect_ratio

    def update(self, frame: Any) -> None:
        """Take the next frame into account. The decoder has read ahead of it, but only keyframes change the shape."""
        if self._may_change and frame.key_frame and self._codec.sample_aspect_ratio != self._coded:
            self._coded = self._codec.sample_aspect_ratio
            self.aspect = float(self._coded or 1) or 1.0


def _to_array(plane: Any, *, channels: int) -> np.ndarray:
    """Return a view of the frame, in a seventh of the time of PyAV's ``to_ndarray``."""
    lines = np.frombuffer(plane, np.uint8).reshape(plane.height, plane.line_size)
    return lines[:, : channels * plane.width].reshape(plane.height, plane.width, channels)


def quarter_turns(rotation_deg: int) -> int:
    """Return how many quarter turns to the left make a frame upright.

    >>> quarter_turns(90), quarter_turns(-90), quarter_turns(180)
    (1, 3, 2)
    """
    return round(rotation_deg / 90) % 4


def is_mirrored(matrix: np.ndarray) -> bool:
    """Tell whether a display matrix flips the frame, besides rotating it.

    The frame must then be flipped upside down before it is rotated. The matrix has 3 x 3 values in rows.

    >>> is_mirrored(np.array([0, 1, 0, -1, 0, 0, 0, 0, 1])), is_mirrored(np.array([-1, 0, 0, 0, 1, 0, 0, 0, 1]))
    (False, True)
    """
    a, b, _, c, d = (float(value) for value in matrix[:5])
    return a * d < b * c


def _lacks_hd_flag(frame: Any) -> bool:
    """Tell whether a frame is HD and does not say how its colors are coded."""
    is_hd = frame.width >= HD_WIDTH_PX or frame.height > SD_HEIGHT_PX
    return is_hd and frame.colorspace == UNSPECIFIED and not frame.format.is_rgb


MAX_STILL_S = 1.0
"""If no new frame comes for longer than this, the frames that repeat the old one are counted."""

SAME_ASPECT = 0.02
"""Aspect ratios that differ by less are taken as the same: sizes are rounded to whole blocks of pixels."""

ROUNDING_S = 1e-6
"""More than the rounding of times."""

HDR_TRANSFERS = frozenset({16, 18})
"""FFmpeg's values for the brightness curves of HDR videos (PQ and HLG). Players map them to the range of the screen."""


@dataclass(frozen=True, kw_only=True, slots=True)
class DecodedVideo:
    """The frames of a clip at the stored rate and size."""

    frames: tuple[Frame, ...]
    """Frame i shows what was on screen i / fps seconds after the start of the clip. Repeated frames share one array."""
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
    """Collects the stored frames of one clip from the decoded frames of a stream."""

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
    ) -> None:
        self.done = False  # The clip needs no more frames.
        self.starts_late = False  # The first frame came after the start of the clip.
        self.late_s = 0.0  # By how much.
        self.is_reshaped = False  # Whether frames have another aspect ratio than the first.
        self.no_video = "no-frames"  # The reason if `finish` returns None.
        self.duration_s = 0.0  # Known after `finish`.
        self.is_hdr = False  # Whether the colors are too bright for a usual screen.
        self.frames = 0  # Source frames on screen during the clip.
        self.repeated = 0  # Frames that repeat a frame because no new one came for `MAX_STILL_S`.
        self._pixels = pixels
        self._pixel_aspect = 1.0  # Of the frame on screen.
        self._first_aspect = 0.0  # Width of the first stored frame by its height.
        self._start_s, self._span_s = start_s, span_s
        self._rgb, self._limits, self._scaler = rgb, limits, scaler
        self._frames: list[Frame] = []
        self._pts_s: list[float] = []
        self._on_screen: Any = None
        self._on_screen_s = 0.0
        self._interval_s = 1.0 / float(stream.average_rate or stream.guessed_rate or 25)
        self._size: tuple[int, int] | None = None
        self._pairs = None
        if pairs is not None:
            left_s = float(stream.duration * stream.time_base) - start_s if stream.duration else 0.0
            self._pairs = PairSampler(pairs, stated_s=min(left_s, span_s) - 2 * self._interval_s)

    def shows(self, on_screen: OnScreen) -> bool:
        """Tell whether the clip may need the frame that is on screen at a time, before that frame is decoded."""
        start_s, end_s = on_screen.start_s - self._start_s - ROUNDING_S, on_screen.end_s - self._start_s + ROUNDING_S
        if self._on_screen is None:
            return end_s > 0
        if end_s > self._span_s or end_s - self._on_screen_s > MAX_STILL_S:
            return True  # It may end the clip, or a long gap.
        if self._pairs is not None and self._pairs.may_need(start_s, end_s):
            return True
        return stored_before(end_s, self._rgb.fps) > stored_before(start_s, self._rgb.fps)

    def push(self, frame: Any, time_s: float) -> None:
        """Add the next frame. ``time_s`` is its presentation time from the start of the file."""
        check_size(frame.width, frame.height, self._limits)
        shown_s = time_s - self._start_s
        if self._on_screen is None:
            self.starts_late, self.late_s = shown_s > 0, max(0.0, shown_s)
            if shown_s >= self._span_s:
                self.done = True
                return
        else:
            self._interval_s = shown_s - self._on_screen_s
            stored = len(self._frames)
            self._store_until(stored_before(min(shown_s, self._span_s), self._rgb.fps))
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
        self.is_hdr = frame.color_trc in HDR_TRANSFERS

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
        self._store_until(stored_count(self.duration_s, self._rgb.fps))
        self._pair_until(self.duration_s)
        self._on_screen = None
        pairs = () if self._pairs is None else self._pairs.finish()
        return DecodedVideo(frames=tuple(self._frames), pts_s=np.array(self._pts_s), pairs=pairs)

    def _pair_until(self, until_s: float) -> None:
        """Offer the frame on screen to the pairs."""
        if (pairs := self._pairs) is not None:
            pairs.add(
                lambda: self._scaler.gray(self._on_screen, pairs.flow.stored_size(*self._stored_size())),
                shown_s=self._on_screen_s,
                until_s=until_s,
            )

    def _store_until(self, count: int) -> None:
        """Repeat the frame on screen until ``count`` frames are stored."""
        missing = count - len(self._frames)
        if missing <= 0:
            return
        size = self._stored_size()
        check_stored_size(count, *size, self._limits)
        aspect = self._on_screen.width / self._on_screen.height * self._pixel_aspect
        self._first_aspect = self._first_aspect or aspect
        self.is_reshaped |= abs(aspect / self._first_aspect - 1) > SAME_ASPECT and self._rgb.fixed_size_px is None
        frame = self._scaler.scaled(self._on_screen, size)
        self._frames.extend([frame] * missing)
        self._pts_s.extend([self._on_screen_s] * missing)

    def _stored_size(self) -> tuple[int, int]:
        """Return the (height, width) of all stored frames."""
        if self._size is None:
            aspect = self._pixel_aspect
            height, width = self._on_screen.height, self._on_screen.width
            if quarter_turns(self._on_screen.rotation) % 2:
                height, width, aspect = width, height, 1 / aspect
            self._size = scaled_size(
                height=height,
                width=width,
                pixel_aspect=aspect,
                short_side_px=self._rgb.short_side_px,
                fixed_size_px=self._rgb.fixed_size_px,
            )
        return self._size
