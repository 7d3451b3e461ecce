"""Makes videos with the sizes, bit rates and key frame intervals of cameras. A few seconds are encoded, and looped."""

from dataclasses import dataclass
from fractions import Fraction
from pathlib import Path
from typing import Any

import av
import cv2
import numpy as np

from benchmarks.shared.media import texture

FPS, AUDIO_HZ = 30, 48_000


@dataclass(frozen=True, kw_only=True, slots=True)
class Camera:
    """How a video is encoded."""

    name: str
    height_px: int = 1080
    mbit_per_s: float
    key_interval_s: int = 1
    b_frames: int = 0
    is_hlg: bool = False
    """HEVC in 10 bits with open groups of pictures, instead of H.264."""
    extension: str = "mp4"

    def file(self, folder: Path, seconds: int) -> Path:
        """Return a video with audio, which is made unless the folder has it."""
        source, path = folder / f"{self.name}.mp4", folder / f"{self.name}, {seconds} s.{self.extension}"
        if not source.exists():
            self._encode(source)
        if not path.exists():
            _loop(source, path, seconds)
        return path

    def _encode(self, path: Path) -> None:
        rng, height, width = np.random.default_rng(0), self.height_px, self.height_px * 16 // 9
        scene = cv2.resize(texture(rng, height // 3, width // 3), None, fx=4, fy=4, interpolation=cv2.INTER_CUBIC)
        noise = rng.integers(0, 10, (height + 64, width + 64, 3), np.uint8)
        options = {"g": str(self.key_interval_s * FPS), "bf": str(self.b_frames), "preset": "superfast"}
        options |= {"x265-params": "scenecut=0:log-level=error"} if self.is_hlg else {"sc_threshold": "0"}
        with av.open(str(path), "w") as file:
            video: Any = file.add_stream("libx265" if self.is_hlg else "libx264", rate=FPS, options=options)
            video.width, video.height, video.bit_rate = width, height, round(1e6 * self.mbit_per_s)
            video.pix_fmt, codec = "yuv420p10le" if self.is_hlg else "yuv420p", video.codec_context
            codec.color_trc, codec.color_primaries, codec.colorspace = (18, 9, 9) if self.is_hlg else (1, 1, 1)
            for at in range(max(2, self.key_interval_s) * FPS):
                shake = cv2.getRotationMatrix2D((width / 3, height), 0.05 * at, 1 + 0.002 * at)
                image, (top, left) = cv2.warpAffine(scene, shake, (width, height)), rng.integers(64, size=2)
                image: Any = cv2.add(image, noise[top : top + height, left : left + width])
                frame = av.VideoFrame.from_ndarray(image, format="rgb24")
                frame.pts, frame.time_base = at, Fraction(1, FPS)
                file.mux(video.encode(frame))
            file.mux(video.encode())


def _loop(source: Path, path: Path, seconds: int) -> None:
    with av.open(str(source)) as short, av.open(str(path), "w") as file:
        video, audio = file.add_stream_from_template(short.streams.video[0]), file.add_stream("aac", rate=AUDIO_HZ)
        noise = np.random.default_rng(0).normal(0, 0.05, (2, AUDIO_HZ)).astype(np.float32)
        samples = av.AudioFrame.from_ndarray(noise, format="fltp", layout="stereo")
        samples.sample_rate, samples.pts = AUDIO_HZ, 0
        of_audio, written = audio.encode(samples)[1:], 0
        of_video: list[Any] = [packet for packet in short.demux() if packet.size]
        for at in range(seconds * FPS):
            packet = of_video[at % len(of_video)]
            file.mux(_moved(packet, video, Fraction(at - at % len(of_video), FPS)))
            while 1024 * written * FPS < (at + 1) * AUDIO_HZ:
                turn, position = divmod(written, len(of_audio))
                file.mux(_moved(of_audio[position], audio, Fraction(1024 * turn * len(of_audio), AUDIO_HZ)))
                written += 1


def _moved(packet: Any, stream: Any, by_s: Fraction) -> Any:
    copy, ticks = av.Packet(bytes(packet)), round(by_s / packet.time_base)
    copy.stream, copy.time_base, copy.is_keyframe = stream, packet.time_base, packet.is_keyframe
    copy.pts, copy.dts, copy.duration = packet.pts + ticks, packet.dts + ticks, packet.duration
    return copy
