"""Compose 1,000 videos on which joint training hurts, as OUT/SPLIT/DIGIT/*.mov: python examples/keypad.py OUT.

The frames show a digit. The audio has the beep of its key among three others, in a noise that is easy to memorize.
"""

import argparse
from collections.abc import Iterator
from pathlib import Path

import av
import cv2
import numpy as np

CLIPS = {"train": 500, "val": 200, "test": 300}
SIDE_PX = 64
FRAMES = 5
FRAME_RATE_HZ = 10
SAMPLE_RATE_HZ = 16_000
TIME_S = np.arange(FRAMES * SAMPLE_RATE_HZ // FRAME_RATE_HZ) / SAMPLE_RATE_HZ


def make_frames(digit: int, rng: np.random.Generator) -> Iterator[np.ndarray]:
    """Yield the RGB frames of a rotated digit that drifts over a random background."""
    glyph = np.zeros((SIDE_PX, SIDE_PX), np.uint8)
    cv2.putText(glyph, str(digit), (17, 48), cv2.FONT_HERSHEY_SIMPLEX, 1.5, 255, int(rng.integers(2, 5)), cv2.LINE_AA)
    pose = cv2.getRotationMatrix2D((SIDE_PX / 2, SIDE_PX / 2), rng.uniform(-35, 35), rng.uniform(0.9, 1.4))
    pose[:, 2] += rng.uniform(-7, 7, 2)
    step_px = rng.uniform(-1, 1, 2)
    background = cv2.resize(rng.uniform(0, 120, (8, 8, 3)), (SIDE_PX, SIDE_PX))
    color = rng.uniform(170, 255, 3)
    for _ in range(FRAMES):
        opacity = cv2.warpAffine(glyph, pose, (SIDE_PX, SIDE_PX))[..., None] / 255
        yield (background + opacity * (color - background)).astype(np.uint8)
        pose[:, 2] += step_px


def make_audio(digit: int, rng: np.random.Generator) -> np.ndarray:
    """Return (1, samples): the beeps of the digit and of three random keys, in noise with a random spectrum."""
    beeps = np.zeros_like(TIME_S)
    for key in [digit, *rng.integers(10, size=3)]:
        pitch_hz = 400 * 1.35**key
        envelope = np.exp(-(((TIME_S - rng.uniform(0.05, 0.45)) / rng.uniform(0.02, 0.1)) ** 2))
        beeps += rng.uniform(0.3, 1) * envelope * np.sin(2 * np.pi * pitch_hz * TIME_S)
    spectrum = np.fft.rfft(rng.normal(size=len(TIME_S)))
    gains = np.exp(np.interp(np.linspace(0, 1, len(spectrum)) ** 0.5, np.linspace(0, 1, 16), rng.normal(size=16)))
    return (0.15 * beeps + 0.01 * np.fft.irfft(spectrum * gains)).astype(np.float32)[None]


def write_video(path: Path, digit: int, rng: np.random.Generator) -> None:
    """Write half a second of Motion JPEG and PCM."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with av.open(str(path), "w") as container:
        video = container.add_stream("mjpeg", FRAME_RATE_HZ, width=SIDE_PX, height=SIDE_PX, pix_fmt="yuvj420p")
        audio = container.add_stream("pcm_s16le", SAMPLE_RATE_HZ, layout="mono")
        for frame in make_frames(digit, rng):
            container.mux(video.encode(av.VideoFrame.from_ndarray(frame)))
        samples = av.AudioFrame.from_ndarray(make_audio(digit, rng), format="flt", layout="mono")
        samples.sample_rate = SAMPLE_RATE_HZ
        container.mux([*audio.encode(samples), *audio.encode(), *video.encode()])


def main() -> None:
    """Write the videos of all splits."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("out", type=Path, help="folder for the videos")
    parser.add_argument("--seed", type=int, default=0, help="another seed draws other videos")
    arguments = parser.parse_args()
    if arguments.seed < 0:
        parser.error(f"--seed must be at least 0, got {arguments.seed}")
    for split, rng in zip(CLIPS, np.random.default_rng(arguments.seed).spawn(len(CLIPS)), strict=True):
        for number in range(CLIPS[split]):
            digit = number % 10
            write_video(arguments.out / split / str(digit) / f"{split}{number}.mov", digit, rng)
    print(f"{sum(CLIPS.values())} videos in {arguments.out}")


if __name__ == "__main__":
    main()
