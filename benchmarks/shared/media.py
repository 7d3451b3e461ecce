"""Makes videos for the benchmarks: mp4 files with H.264 and AAC, with texture and movement in every frame.

Flat or still frames would make decoding, optical flow and JPEG look cheap. Encoding a file takes longer than reading
it, so only a few files are distinct, and the others are hard links to them.
"""

import os
from collections.abc import Iterable
from fractions import Fraction
from pathlib import Path
from typing import Any

import av
import cv2
import numpy as np

AUDIO_HZ = 44_100


def write_clips(
    root: Path, *, clips: int, distinct: int, seconds: float, height: int = 256, width: int = 340, fps: int = 30
) -> list[str]:
    """Write ``clips`` videos into ``root``, of which ``distinct`` differ, and return their names in order."""
    root.mkdir(parents=True, exist_ok=True)
    names = [f"clip{i:05d}.mp4" for i in range(clips)]
    for i, name in enumerate(names):
        if i < distinct:
            write_clip(root / name, seed=i, seconds=seconds, height=height, width=width, fps=fps)
        else:
            os.link(root / names[i % distinct], root / name)
    return names


def write_two_classes(root: Path) -> None:
    """Write 48 tiny videos to ``SPLIT/CLASS/``. Both brightness and pitch tell the class."""
    rng, time_s = np.random.default_rng(0), np.arange(16_000) / 16_000
    for split, count in (("train", 16), ("val", 4), ("test", 4)):
        for label, darkest, pitch_hz in (("dark", 0, 300), ("bright", 128, 3000)):
            (root / split / label).mkdir(parents=True)
            for number in range(count):
                images = rng.integers(darkest, darkest + 128, (8, 32, 32, 3), np.uint8)
                samples = 0.3 * np.sin(2 * np.pi * pitch_hz * time_s) + rng.normal(0, 0.02, len(time_s))
                write_video(
                    root / split / label / f"{split}{label}{number}.mp4", images, samples, fps=8, rate_hz=16_000
                )


def write_clip(path: Path, *, seed: int, seconds: float, height: int, width: int, fps: int) -> None:
    """Write one video: a scrolling textured background, three moving textured patches, and two tones with noise."""
    rng = np.random.default_rng(seed)
    background = texture(rng, 2 * height, 2 * width)
    patches = [texture(rng, height // 4, width // 4) for _ in range(3)]
    times_s = (i / fps for i in range(round(seconds * fps)))
    images = (_frame_at(background, patches, time_s=time_s, height=height, width=width) for time_s in times_s)
    write_video(path, images, _audio(rng, seconds), fps=fps, rate_hz=AUDIO_HZ)


def write_video(path: Path, images: Iterable[np.ndarray], samples: np.ndarray, *, fps: int, rate_hz: int) -> None:
    """Encode RGB frames, and mono audio from -1 to 1 for both stereo channels."""
    with av.open(str(path), "w", format="mp4") as container:
        options = {"preset": "veryfast", "crf": "23", "g": str(4 * fps)}
        video: Any = container.add_stream("libx264", rate=fps, options=options)
        video.pix_fmt, video.thread_count = "yuv420p", 1
        audio: Any = container.add_stream("aac", rate=rate_hz, layout="stereo", bit_rate=128_000)
        for i, image in enumerate(images):
            if i == 0:
                video.height, video.width = image.shape[:2]
            frame = av.VideoFrame.from_ndarray(image, format="rgb24")
            frame.pts, frame.time_base = i, Fraction(1, fps)
            container.mux(video.encode(frame))
        container.mux(video.encode(None))
        interleaved = np.repeat((samples.clip(-1, 1) * 32_767).astype(np.int16), 2)[None]
        waveform = av.AudioFrame.from_ndarray(interleaved, format="s16", layout="stereo")
        waveform.sample_rate, waveform.pts, waveform.time_base = rate_hz, 0, Fraction(1, rate_hz)
        container.mux(audio.encode(waveform))
        container.mux(audio.encode(None))


def texture(rng: np.random.Generator, height: int, width: int) -> np.ndarray:
    """Return noise at two scales, smooth enough for a video encoder and rough enough for optical flow."""
    coarse = cv2.resize(rng.integers(0, 256, (height // 16 + 2, width // 16 + 2, 3), np.uint8), (width, height))
    fine = cv2.resize(rng.integers(0, 256, (height // 3 + 2, width // 3 + 2, 3), np.uint8), (width, height))
    return cv2.addWeighted(coarse, 0.7, fine, 0.3, 0.0)


def _frame_at(
    background: np.ndarray, patches: list[np.ndarray], *, time_s: float, height: int, width: int
) -> np.ndarray:
    """Return the frame at a time. Everything moves by tens of pixels per second."""
    x, y = round(0.08 * width * time_s) % width, round(0.05 * height * time_s) % height
    image = background[y : y + height, x : x + width].copy()
    for i, patch in enumerate(patches):
        patch_height, patch_width = patch.shape[:2]
        x = round((0.1 + 0.12 * i) * width * time_s + 40 * i) % (width - patch_width)
        y = round((0.15 - 0.04 * i) * height * time_s + 30 * i) % (height - patch_height)
        image[y : y + patch_height, x : x + patch_width] = patch
    return image


def _audio(rng: np.random.Generator, seconds: float) -> np.ndarray:
    time_s = np.arange(round(seconds * AUDIO_HZ)) / AUDIO_HZ
    tones = 0.2 * np.sin(2 * np.pi * 440 * time_s) + 0.1 * np.sin(2 * np.pi * 1_313 * time_s)
    return tones + rng.normal(0, 0.02, len(time_s))
