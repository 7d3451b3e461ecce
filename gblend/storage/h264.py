"""Frames as H.264: one packet per frame, in the order of the frames (`gblend.schemas.features.H264`).

Joined, the packets of a clip are an Annex B stream that FFmpeg plays. Colors are converted by OpenCV, whose integer
arithmetic is the same on every processor; that of FFmpeg's scaler is not. Chroma has half the resolution, so a frame
with an odd side is padded by one pixel, and cropped when it is read.
"""

from collections.abc import Mapping, Sequence
from fractions import Fraction
from typing import Any

import av
import cv2
import numpy as np
from av.error import FFmpegError
from jaxtyping import UInt8

from gblend.errors import InputError
from gblend.schemas.features import H264, key_frame_before
from gblend.storage.planes import Planes

ENCODER = "libx264"

NOMINAL_FPS = 30
"""x264 gives fewer bits to frames that are shown briefly. With one rate, a CRF means the same for every ``rgb.fps``."""

LAYOUT = {"scenecut": 0, "bframes": 0, "repeat-headers": 1, "cpu-independent": 1, "colormatrix": "smpte170m"}
"""Parameters of x264 in every format."""


def require_encoder() -> None:
    """Raise `InputError` if PyAV cannot write H.264. Every build can read it."""
    if ENCODER not in av.codecs_available:
        raise InputError(
            f"rgb.codec h264 needs the encoder {ENCODER}, which the FFmpeg of this PyAV lacks; install PyAV's wheel "
            "with `pip install --force-reinstall --only-binary av av`, or use --rgb.codec jpeg"
        )


def x264_parameters(settings: Mapping[str, Any]) -> str:
    """Return FFmpeg's option ``x264-params`` for the settings `FeatureSpec.h264`."""
    parameters = {"keyint": settings["key_frame_interval"], **LAYOUT, **settings.get("x264", {})}
    return ":".join(f"{name}={value}" for name, value in parameters.items())


def encode_h264(
    frames: Sequence[UInt8[np.ndarray, "height width 3"]], *, crf: int, settings: Mapping[str, Any] = H264
) -> list[bytes]:
    """Return a packet for each frame, whose channels are blue, green, red.

    ``settings`` are `FeatureSpec.h264`.
    """
    require_encoder()
    height, width = frames[0].shape[:2]
    encoder: Any = av.CodecContext.create(ENCODER, "w")
    encoder.height, encoder.width, encoder.pix_fmt = height + height % 2, width + width % 2, settings["pixel_format"]
    encoder.framerate, encoder.time_base = Fraction(NOMINAL_FPS), Fraction(1, NOMINAL_FPS)
    # The bytes would otherwise depend on the number of cores and, without cpu-independent, on the instruction set.
    encoder.thread_count = 1
    encoder.options = {"crf": str(crf), "preset": settings["preset"], "x264-params": x264_parameters(settings)}
    # x264 copies each frame, so one serves for all. It is not made by `from_numpy_buffer`, which in PyAV 18 misplaces
    # the chroma planes unless the height is a multiple of 4.
    frame = av.VideoFrame(encoder.width, encoder.height, settings["pixel_format"])
    planes = Planes(frame)
    packets = []
    for number, image in enumerate(frames):
        if height % 2 or width % 2:
            image = cv2.copyMakeBorder(image, 0, height % 2, 0, width % 2, cv2.BORDER_REPLICATE)
        planes.fill_from_bgr(image)
        frame.pts = number
        packets += encoder.encode(frame)
    packets += encoder.encode(None)
    layout = [(number, key_frame_before(number) == number) for number in range(len(frames))]
    assert [(packet.pts, packet.is_keyframe) for packet in packets] == layout, "readers rely on this layout"
    return [bytes(packet) for packet in packets]


class H264Decoder:
    """Decodes the frames of a clip in any order. In ascending order, no packet is decoded twice."""

    def __init__(self, packets: Sequence[Any]) -> None:
        self._packets = packets
        self._decoder: Any = av.CodecContext.create("h264", "r")
        self._decoder.thread_count = 1  # Threads would delay every frame by some packets.
        self._decoder.options = {"err_detect": "explode"}  # By default, FFmpeg conceals damage.
        self._position, self._frame = -1, None

    def planes(self, number: int) -> Planes | None:
        """Return a frame; None if a packet that it needs is damaged."""
        key_frame = key_frame_before(number)
        first = self._position + 1 if key_frame <= self._position <= number else key_frame
        for position in range(first, number + 1):
            self._frame = self._decode(self._packets[position])
            if self._frame is None:
                self._position = -1
                return None
            self._position = position
        assert self._frame is not None
        return Planes(self._frame)

    def _decode(self, data: Any) -> av.VideoFrame | None:
        if not len(data):  # FFmpeg would take it for the end of the stream.
            return None
        packet = av.Packet(len(data))  # A copy, because FFmpeg reads past the end, into the padding of its own buffers.
        packet.update(data)
        try:
            frames = self._decoder.decode(packet)
        except FFmpegError:
            return None
        return frames[0] if len(frames) == 1 and not frames[0].is_corrupt else None
