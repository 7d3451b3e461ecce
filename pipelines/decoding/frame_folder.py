"""Decode a folder of frames as a video without audio.

gblend lists the files and Pillow decodes each image, so FFmpeg sees no name, and no pattern such as ``%d``. From there
on, frames are processed like the frames of a video file: the same sampler, scaler and limits give the same stored
frames.

Frame n appears at ``(n - first number) / rate``, as times in a file count from its first time stamp. Where a number is
missing or an image is damaged, the frame before it stays on screen. Only the frames that a clip needs are decoded.
"""

import math
import os
import time
from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from fractions import Fraction
from typing import Any

from gblend.pipelines.decoding.clip_builder import ClipBuilder, DecodedClip
from gblend.pipelines.decoding.clip_types import ClipFailure, ClipRequest, ClipResult, DecodeLimits, VideoLength
from gblend.pipelines.decoding.errors import DecodeError, NotAFileError, TooSlowError, UnavailableError, UnreadableError
from gblend.pipelines.decoding.image_file import measure_image, read_frame
from gblend.pipelines.decoding.pair_sampler import PairRequest
from gblend.pipelines.decoding.scaler import PixelShape, Scaler
from gblend.pipelines.decoding.timestamps import OnScreen
from gblend.pipelines.media.local_files import local_frames
from gblend.schemas.clip_notes import ClipNote, Notes
from gblend.schemas.features import FORMAT_VERSION, RgbSpec
from gblend.schemas.upgrades import format_rules

MAX_DENOMINATOR = 100_000
"""Rates are fractions as in FFmpeg, so that 29.97002997 is 30000/1001 and gives the same times."""


@dataclass(frozen=True, kw_only=True, slots=True)
class FrameStream:
    """The attributes of a PyAV stream that `FrameSampler` reads."""

    average_rate: Fraction
    time_base: Fraction
    duration: int
    """In units of ``time_base``."""


class FrameFolder:
    """The frames of a folder, with the members of a `MediaFile` that `ClipBuilder` reads."""

    def __init__(
        self, path: str, *, rate_hz: float | None, has_video: bool = True, format_version: int = FORMAT_VERSION
    ) -> None:
        """List a folder that `gblend.pipelines.media.local_files.resolve` has checked, or raise a `DecodeError`."""
        if rate_hz is None:
            raise NotAFileError("this is a folder of frames without a frame rate; list it with --frame-rate")
        numbers, names = zip(*local_frames(path), strict=True)
        rate = Fraction(rate_hz).limit_denominator(MAX_DENOMINATOR)
        self.numbers: Sequence[int] = numbers
        self.paths = [os.path.join(path, name) for name in names]
        self.times_s = [(number - numbers[0]) * rate.denominator / rate.numerator for number in numbers]
        self.stream = FrameStream(average_rate=rate, time_base=1 / rate, duration=numbers[-1] - numbers[0] + 1)
        self.video, self.audio, self.pixel_shape = self.stream if has_video else None, None, PixelShape(None)
        self.format_version, self.rules = format_version, format_rules(format_version)
        self.length = VideoLength(length_s=float(self.stream.duration / rate), frames_per_s=float(rate))

    def key_before_s(self, time_s: float) -> float:
        """Return -inf: no frame is cheaper to decode than another."""
        return -math.inf

    def jumps_before(self, time_s: float) -> int:
        """Return 0: a gap in the numbers stays a gap."""
        return 0

    def notes(self, end_s: float) -> Notes:
        """Return a note if the first frames may be lost, which would shift all times."""
        if self.numbers[0] <= 1:
            return ()
        return (ClipNote(what="times count from the first frame, whose number is", amount=self.numbers[0]),)

    def missing_numbers(self, start_s: float, end_s: float) -> int:
        """Count the missing frame numbers in a time span."""
        rate, first = float(self.stream.average_rate), self.numbers[0]
        low, high = (math.ceil(min(at_s * rate, self.stream.duration) - 1e-6) for at_s in (start_s, end_s))
        return high - low - (bisect_left(self.numbers, first + high) - bisect_left(self.numbers, first + low))


def measure_frames(path: str, rate_hz: float | None) -> VideoLength:
    """Return the size of the first frame, and the length if the rate is known."""
    size = measure_image(os.path.join(path, local_frames(path)[0][1]))
    if rate_hz is None:
        return size
    return replace(FrameFolder(path, rate_hz=rate_hz).length, height_px=size.height_px, width_px=size.width_px)


def decode_folder(
    folder: FrameFolder,
    clips: Sequence[ClipRequest],
    *,
    rgb: RgbSpec,
    limits: DecodeLimits,
    pairs: PairRequest | None = None,
) -> Iterator[ClipResult[DecodedClip]]:
    """Yield the clips of a folder, as `gblend.pipelines.decoding.decode_frames.decode_clips` does for a file."""
    scaler = Scaler(format_version=folder.format_version)
    for index, clip in enumerate(clips):
        try:
            builder = ClipBuilder(index, clip, rgb=rgb, audio=(), limits=limits, pairs=pairs)
            builder.restart(folder, scaler)
            outcome = _FolderPass(folder, builder, rgb=rgb, limits=limits).run()
            if builder.replan(outcome):
                builder.restart(folder, scaler)
                outcome = _FolderPass(folder, builder, rgb=rgb, limits=limits).run()
        except DecodeError as error:
            outcome = ClipFailure.from_error(error)
        yield ClipResult(index=index, outcome=outcome)


class _FolderPass:
    """Decodes the frames that one clip needs.

    Seeking is free, so clips share no pass.
    """

    def __init__(self, folder: FrameFolder, builder: ClipBuilder, *, rgb: RgbSpec, limits: DecodeLimits) -> None:
        self._folder, self._builder, self._rgb, self._limits = folder, builder, rgb, limits
        self._deadline_s = time.monotonic() + limits.max_decode_s
        self._tried = -1  # Position of the last frame that was read, whatever came of it.
        self._frame: Any = None  # The one on screen.
        self._damaged: list[str] = []
        self._notes: dict[str, None] = {}

    def run(self) -> DecodedClip | ClipFailure:
        """Decode the clip, or raise a `DecodeError`."""
        builder, times_s = self._builder, self._folder.times_s
        if (sampler := builder.video) is None:
            return builder.result().outcome
        for at in range(bisect_right(times_s, builder.start_s) - 1, len(times_s)):
            if times_s[at] - builder.start_s >= builder.span_s:
                if self._frame is not None:
                    sampler.push(self._frame, times_s[at])  # Only its time counts, which ends the clip.
                break
            is_edge = self._frame is None or at + 1 == len(times_s)  # These tell the start and the length.
            if is_edge or builder.shows(OnScreen(times_s[at], times_s[at + 1], times_s[max(0, at - 1)])):
                self._show(at)
        if self._frame is None:
            raise UnreadableError(f"none of its frames can be decoded; {self._damaged[0]}")
        clip = builder.result().outcome
        return clip if isinstance(clip, ClipFailure) else replace(clip, notes=(*self._damage_notes(), *clip.notes))

    def _show(self, at: int) -> None:
        """Push a frame to the sampler or, if the frame is damaged, the last intact frame that was skipped before it."""
        assert self._builder.video is not None
        untried, self._tried = range(at, self._tried, -1), at
        for position in untried:
            if (frame := self._read(position)) is not None:
                self._frame = frame
                self._builder.video.push(frame, self._folder.times_s[position])
                return

    def _read(self, at: int) -> Any:
        """Return a frame; None if it is damaged."""
        folder = self._folder
        if time.monotonic() > self._deadline_s:
            raise TooSlowError(f"decoding took more than {self._limits.max_decode_s:g} s")
        try:
            open(folder.paths[at], "rb").close()  # Pillow's errors do not tell damage from a lack of rights.
        except OSError as error:
            raise UnavailableError(f"frame {folder.numbers[at]} cannot be opened now: {error.strerror}") from None
        try:
            frame, notes = read_frame(
                folder.paths[at], self._rgb, self._limits, format_version=folder.format_version, keeps_gray=True
            )
        except UnreadableError as error:
            self._damaged.append(f"frame {folder.numbers[at]}: {error}")
            return None
        frame.time_base, frame.duration = folder.stream.time_base, 1
        self._notes |= dict.fromkeys(notes)
        return frame

    def _damage_notes(self) -> Iterator[ClipNote]:
        if self._damaged:
            yield ClipNote(kind="damaged-packets", what="damaged frames skipped", amount=len(self._damaged))
        if missing := self._folder.missing_numbers(self._builder.start_s, self._builder.end_s):
            yield ClipNote(what="numbers without a frame, during which the one before is shown", amount=missing)
        yield from (ClipNote(what=note) for note in self._notes)
