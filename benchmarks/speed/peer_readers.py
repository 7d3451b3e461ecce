"""Windows of ``paper-r3d50`` from MP4 files with TorchCodec, decord and SPDL, for `benchmarks.speed.guide_path`.

    pip install torchcodec decord spdl          (TorchCodec also needs the libraries of FFmpeg)

Each reader decodes on one thread, and crops before it resizes. None reads audio.
"""

import importlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from fractions import Fraction
from io import BytesIO
from pathlib import Path

import av
import cv2
import numpy as np

FRAMES, FPS, CROP_PX, SHORT_SIDES_PX = 16, 15, 224, (256, 320)


@dataclass(frozen=True, kw_only=True, slots=True)
class PeerWindow:
    """A training window of a clip."""

    clip: int
    start_frame: int
    short_side_px: int
    top: float
    left: float
    mirrored: bool

    def box(self, height: int, width: int) -> tuple[int, int, int]:
        """Return the top, left and side of the part of a frame that becomes the crop."""
        side = round(CROP_PX * min(height, width) / self.short_side_px)
        return round(self.top * (height - side)), round(self.left * (width - side)), side

    def frame_numbers(self, fps: float) -> list[int]:
        """Return the frames of the window in a video of this rate."""
        return [int((self.start_frame + at) / FPS * fps + 0.01) for at in range(FRAMES)]


def draw_windows(seed: int, frames: Sequence[int], count: int) -> list[PeerWindow]:
    """Draw windows from clips with these numbers of stored frames. The last ones may lack a source frame."""
    rng = np.random.default_rng(seed)
    return [
        PeerWindow(
            clip=at % len(frames),
            start_frame=int(rng.integers(max(1, frames[at % len(frames)] - FRAMES - 1))),
            short_side_px=SHORT_SIDES_PX[at % 2],
            top=rng.random(),
            left=rng.random(),
            mirrored=at % 4 < 2,
        )
        for at in range(count)
    ]


def _crop(frames: np.ndarray, window: PeerWindow, out: np.ndarray) -> None:
    top, left, side = window.box(*frames.shape[1:3])
    for frame, target in zip(frames, out, strict=True):
        part = frame[top : top + side, left : left + side]
        part = part if side == CROP_PX else cv2.resize(part, (CROP_PX, CROP_PX))
        if window.mirrored:
            cv2.flip(part, 1, target)
        else:
            target[:] = part


def _torchcodec(path: str, window: PeerWindow, out: np.ndarray) -> None:
    decoder = importlib.import_module("torchcodec.decoders").VideoDecoder(
        path, num_ffmpeg_threads=1, dimension_order="NHWC", seek_mode="approximate"
    )
    _crop(decoder.get_frames_at(window.frame_numbers(decoder.metadata.average_fps)).data.numpy(), window, out)


def _decord(path: str, window: PeerWindow, out: np.ndarray) -> None:
    reader = importlib.import_module("decord").VideoReader(path, num_threads=1)
    _crop(reader.get_batch(window.frame_numbers(reader.get_avg_fps())).asnumpy(), window, out)


def _spdl(path: str, window: PeerWindow, out: np.ndarray) -> None:
    io = importlib.import_module("spdl.io")
    start_s, end_s = window.start_frame / FPS, (window.start_frame + FRAMES) / FPS
    packets = io.demux_video(path, timestamp=(start_s, end_s))
    top, left, side = window.box(packets.height, packets.width)
    filters = [
        f"trim=start={start_s}:end={end_s},fps={FPS},crop={side}:{side}:{left}:{top}",
        f"scale={CROP_PX}:{CROP_PX}:flags=bilinear",
        *["hflip"] * window.mirrored,
        "format=rgb24",
    ]
    frames = io.to_numpy(io.convert_frames(io.decode_packets(packets, filter_desc=",".join(filters))))[:FRAMES]
    out[: len(frames)] = frames


Reader = Callable[[str, PeerWindow, np.ndarray], None]

PEERS: dict[str, tuple[str, Reader]] = {
    "TorchCodec": ("torchcodec", _torchcodec),
    "decord": ("decord", _decord),
    "SPDL": ("spdl", _spdl),
}
"""The package and the reader of each library."""


def write_mp4(packets: Sequence[bytes], path: Path) -> str:
    """Put the packets of a stored clip into an MP4 file without decoding them, and return its path."""
    with av.open(BytesIO(b"".join(packets)), "r", format="h264") as raw, av.open(path, "w") as file:
        stream = file.add_stream_from_template(raw.streams.video[0])
        for number, packet in enumerate(each for each in raw.demux() if each.size):
            packet.pts, packet.dts, packet.duration = number, number, 1
            packet.time_base, packet.stream = Fraction(1, FPS), stream
            file.mux(packet)
    return str(path)
