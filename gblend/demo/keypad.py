"""Generates videos on which joint training hurts, and Gradient-Blending helps.

The frames show a digit, which is rotated so far that it is sometimes mistaken. The audio has the tone of its key and
that of a random key, so it leaves two candidates. Its noise differs in every video, and is easy to memorize.
"""

import io
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import islice
from pathlib import Path

import av
import cv2
import numpy as np

from gblend.errors import InputError
from gblend.storage.files import Store

CLIPS = {"train": 500, "val": 200, "test": 300}
SIDE_PX = 64
FRAMES = 5
FRAME_RATE_HZ = 10
SAMPLE_RATE_HZ = 16_000
TIME_S = np.arange(FRAMES * SAMPLE_RATE_HZ // FRAME_RATE_HZ) / SAMPLE_RATE_HZ

REQUESTS_IN_FLIGHT = 16
"""Videos that are read or written at a time. One by one, they would take minutes in a bucket."""


def make_frames(digit: int, rng: np.random.Generator) -> Iterator[np.ndarray]:
    """Yield the RGB frames of a rotated digit that drifts over a random background."""
    glyph = np.zeros((SIDE_PX, SIDE_PX), np.uint8)
    cv2.putText(glyph, str(digit), (17, 48), cv2.FONT_HERSHEY_SIMPLEX, 1.5, 255, int(rng.integers(2, 5)), cv2.LINE_AA)
    pose = cv2.getRotationMatrix2D((SIDE_PX / 2, SIDE_PX / 2), rng.uniform(-70, 70), rng.uniform(0.9, 1.4))
    pose[:, 2] += rng.uniform(-7, 7, 2)
    step_px = rng.uniform(-1, 1, 2)
    background = cv2.resize(rng.uniform(0, 120, (8, 8, 3)), (SIDE_PX, SIDE_PX))
    color = rng.uniform(170, 255, 3)
    for _ in range(FRAMES):
        opacity = cv2.warpAffine(glyph, pose, (SIDE_PX, SIDE_PX))[..., None] / 255
        yield (background + opacity * (color - background)).astype(np.uint8)
        pose[:, 2] += step_px


def make_audio(digit: int, rng: np.random.Generator) -> np.ndarray:
    """Return (1, samples): the tones of the digit and of one random key, in noise with a random spectrum."""
    tones = np.zeros_like(TIME_S)
    for key in (digit, rng.integers(10)):
        pitch_hz = 400 * 1.35**key
        tones += rng.uniform(0.3, 1) * np.sin(2 * np.pi * pitch_hz * TIME_S)
    spectrum = np.fft.rfft(rng.normal(size=len(TIME_S)))
    log_gains = rng.normal(scale=0.3, size=16)
    gains = np.exp(np.interp(np.linspace(0, 1, len(spectrum)) ** 0.5, np.linspace(0, 1, 16), log_gains))
    return (0.05 * tones + 0.01 * np.fft.irfft(spectrum * gains)).astype(np.float32)[None]


def make_video(digit: int, rng: np.random.Generator) -> bytes:
    """Return a QuickTime file with half a second of Motion JPEG and PCM."""
    file = io.BytesIO()
    with av.open(file, "w", format="mov") as container:
        video = container.add_stream("mjpeg", FRAME_RATE_HZ, width=SIDE_PX, height=SIDE_PX, pix_fmt="yuvj420p")
        audio = container.add_stream("pcm_s16le", SAMPLE_RATE_HZ, layout="mono")
        for frame in make_frames(digit, rng):
            container.mux(video.encode(av.VideoFrame.from_ndarray(frame)))
        samples = av.AudioFrame.from_ndarray(make_audio(digit, rng), format="flt", layout="mono")
        samples.sample_rate = SAMPLE_RATE_HZ
        container.mux([*audio.encode(samples), *audio.encode(), *video.encode()])
    return file.getvalue()


def make_videos(seed: int) -> Iterator[tuple[str, bytes]]:
    """Yield the path ``SPLIT/DIGIT/NAME.mov`` and the content of each video of a draw."""
    if seed < 0:
        raise InputError(f"--seed must be at least 0, got {seed}")
    for split, rng in zip(CLIPS, np.random.default_rng(seed).spawn(len(CLIPS)), strict=True):
        for number in range(CLIPS[split]):
            digit = number % 10
            yield f"{split}/{digit}/{split}{number}.mov", make_video(digit, rng)


def write_videos(folder: Path | str, *, seed: int, replaces: bool) -> None:
    """Write the videos of a draw to a path or URL.

    Files with the right content stay untouched, so that their dataset stays valid. A file with other content is
    replaced if ``replaces`` is true, and is otherwise an error.
    """
    store = Store(str(folder))
    videos = make_videos(seed)
    with ThreadPoolExecutor(REQUESTS_IN_FLIGHT) as pool:
        while batch := dict(islice(videos, REQUESTS_IN_FLIGHT)):
            stored = dict(zip(batch, pool.map(store.read, batch), strict=True))
            changed = {name: content for name, content in batch.items() if stored[name] != content}
            if not replaces and (other := next((name for name in changed if stored[name] is not None), None)):
                raise InputError(
                    f"{folder}/{other} is not a video of --seed {seed}; use the seed that generated it, or another "
                    "--out"
                )
            list(pool.map(store.put, changed, changed.values()))
