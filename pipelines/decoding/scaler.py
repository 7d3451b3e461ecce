"""Scale decoded frames, turn them upright, and convert their colors."""

from fractions import Fraction
from typing import Any

import numpy as np
from av.filter import Graph
from av.sidedata.sidedata import Type as SideDataType
from av.video.reformatter import Colorspace, Interpolation, VideoReformatter
from jaxtyping import UInt8

from gblend.pipelines.decoding.hdr import HDR_TRANSFERS, to_sdr
from gblend.schemas.features import FORMAT_VERSION
from gblend.schemas.upgrades import format_rules

Frame = UInt8[np.ndarray, "height width 3"]
"""Channels are blue, green, red: OpenCV expects this order, and FFmpeg scales to it in half the time."""

UNSPECIFIED = 2
"""FFmpeg's value for an unspecified color space."""

HD_WIDTH_PX, SD_HEIGHT_PX = 1280, 576
"""Frames at least this wide, or higher than this, are HD.
Players then assume BT.709; FFmpeg does not."""

SIDE_DATA_TYPES = 64
"""Upper bound on the number of FFmpeg's side data types.
FFmpeg 8 has about half as many."""


class Scaler:
    """Scales and rotates frames. All clips of a file share one scaler, because a new reformatter is expensive."""

    def __init__(self, *, format_version: int = FORMAT_VERSION) -> None:
        self._rules = format_rules(format_version)
        self.converts_hdr, self._rolls_off = self._rules.tone_mapping != "none", self._rules.tone_mapping == "bt2390"
        self._reformatters = {name: VideoReformatter() for name in ("bgr24", "rgb48le", "gray")}
        self._source: Any = None
        self._size = (0, 0)
        self._scaled = np.zeros((0, 0, 3), np.uint8)
        self._rotation: int | None = None
        self._mirrored = False

    def scaled(self, frame: Any, size: tuple[int, int]) -> Frame:
        """Return a frame upright at (height, width). Overlapping clips get the same array."""
        if frame is not self._source or size != self._size:
            if self.converts_hdr and frame.color_trc in HDR_TRANSFERS:
                hdr = self._upright(frame, size, "rgb48le")
                sdr = to_sdr(hdr, transfer=frame.color_trc, primaries=frame.color_primaries, rolls_off=self._rolls_off)
                self._scaled = sdr[..., ::-1].copy()
            else:
                self._scaled = self._upright(frame, size, "bgr24")
            self._source, self._size = frame, size
        return self._scaled

    def gray(self, frame: Any, size: tuple[int, int]) -> UInt8[np.ndarray, "height width"]:
        """Return only the luma, which is faster.

        HDR luma is not tone-mapped, because only flow reads it.
        """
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
            src_colorspace=Colorspace.ITU709 if self._rules.corrects_display and _lacks_hd_flag(frame) else None,
        )
        assert source_frame is not None
        upright = _to_array(source_frame.planes[0], pixel_format)
        if self._rules.corrects_display and self._is_mirrored(frame):
            upright = upright[::-1]
        if turns:
            upright = np.rot90(upright, turns)
        return np.ascontiguousarray(upright)

    def _is_mirrored(self, frame: Any) -> bool:
        """Tell whether a frame is stored mirrored. The matrix is read again only if the rotation has changed."""
        if frame.rotation != self._rotation:
            self._rotation = frame.rotation
            data = _side_data(frame).get(SideDataType.DISPLAYMATRIX)
            self._mirrored = data is not None and is_mirrored(np.frombuffer(data, np.int32))
        return self._mirrored


class PixelShape:
    """Tracks the pixel aspect ratio of a video stream, which television changes in the middle of a recording."""

    def __init__(self, stream: Any, *, may_change: bool = False) -> None:
        """Start with the pixel aspect ratio that the file states.

        Without a stream, pixels are square.
        """
        self.aspect, self._may_change = 1.0, may_change  # Width by height.
        if stream is not None:
            self.aspect = float(stream.sample_aspect_ratio or 1) or 1.0
            self._codec = stream.codec_context
            self._coded = self._codec.sample_aspect_ratio

    def update(self, frame: Any) -> None:
        """Update the aspect ratio for the next frame.

        The decoder has read ahead, but only key frames change the ratio.
        """
        if self._may_change and frame.key_frame and self._codec.sample_aspect_ratio != self._coded:
            self._coded = self._codec.sample_aspect_ratio
            self.aspect = float(self._coded or 1) or 1.0


def _side_data(frame: Any) -> Any:
    """Return the side data of a frame. PyAV 18 raises for a type that it has no name for, such as Exif or a view id."""
    try:
        return frame.side_data
    except ValueError:
        graph, unnamed = Graph(), set(range(SIDE_DATA_TYPES)) - {each.value for each in SideDataType}
        source = graph.add_buffer(width=frame.width, height=frame.height, format=frame.format, time_base=Fraction(1))
        filters = [graph.add("sidedata", f"mode=delete:type={number}") for number in sorted(unnamed)]
        graph.link_nodes(source, *filters, graph.add("buffersink")).configure()
        graph.push(frame)
        return graph.pull().side_data


def _to_array(plane: Any, pixel_format: str) -> np.ndarray:
    """Return a view of the frame, in a seventh of the time of PyAV's ``to_ndarray``."""
    channels = 1 if pixel_format == "gray" else 3
    lines = np.frombuffer(plane, "<u2" if pixel_format == "rgb48le" else np.uint8).reshape(plane.height, -1)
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
    """Return whether a frame is HD and has an unspecified color space."""
    is_hd = frame.width >= HD_WIDTH_PX or frame.height > SD_HEIGHT_PX
    return is_hd and frame.colorspace == UNSPECIFIED and not frame.format.is_rgb
