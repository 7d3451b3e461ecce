"""Composes clips for `benchmarks.studies.when_blending` from two public datasets.

    python -m benchmarks.digit_clips RECORDINGS --mnist DIR --out DIGITS

RECORDINGS is the folder ``recordings`` of the Free Spoken Digit Dataset (Jackson et al., CC BY-SA 4.0,
https://github.com/Jakobovski/free-spoken-digit-dataset). torchvision downloads MNIST (LeCun et al.) into DIR, unless it
is there. In a clip, a handwritten digit moves over a texture, while the same digit is spoken in white noise. No
recording and no image is used twice. The two folders in DIGITS differ only in the level of the noise.
"""

import argparse
import csv
import wave
from collections.abc import Iterator
from pathlib import Path

import cv2
import numpy as np
from scipy.signal import resample_poly
from torchvision.datasets import MNIST

from benchmarks.shared.media import texture, write_video
from benchmarks.studies.digit_models import RATE_HZ, SAMPLES

SNR_DB = {"weak-audio": (-14.0, -8.0), "both": (-4.0, 2.0)}
SPEAKERS, TAKES = ("jackson", "lucas", "theo"), 50
SPLITS = ["train"] * 60 + ["val"] * 20 + ["test"] * 70
"""Of the recordings of one digit."""

SIDE_PX, FPS, FRAMES, RMS = 64, 15, 18, 0.1


def moving_digit(image: np.ndarray, rng: np.random.Generator) -> Iterator[np.ndarray]:
    """Yield RGB frames in which an image of MNIST bounces between the edges, over a dark texture that drifts."""
    size_px = int(rng.integers(48, 57))
    opacity, room_px = cv2.resize(image, (size_px, size_px))[..., None] / 255, SIDE_PX - size_px
    background = 0.1 * texture(rng, SIDE_PX, SIDE_PX + FRAMES) + rng.uniform(0, 60, 3)
    color, start_px, step_px = rng.uniform(200, 255, 3), rng.uniform(0, 2 * room_px, 2), rng.uniform(-1, 1, 2)
    for at in range(FRAMES):
        y, x = np.abs((start_px + at * step_px) % (2 * room_px) - room_px).round().astype(int)
        frame = background[:, at : at + SIDE_PX].copy()
        covered = frame[y : y + size_px, x : x + size_px]
        covered += opacity * (color - covered)
        yield frame.astype(np.uint8)


def in_noise(speech: np.ndarray, snr_db: float, rng: np.random.Generator) -> np.ndarray:
    """Return white noise with speech at a random time. The signal-to-noise ratio holds while the speech lasts.

    >>> audio = in_noise(np.ones(SAMPLES), -6.0, np.random.default_rng(0))
    >>> round(float(audio.mean() / audio.std()), 1)
    0.5
    """
    speech, audio = speech[:SAMPLES], rng.normal(size=SAMPLES)
    start = rng.integers(SAMPLES - len(speech) + 1)
    audio[start : start + len(speech)] += speech * 10 ** (snr_db / 20) / np.sqrt(np.mean(speech**2))
    return audio * RMS / np.sqrt(np.mean(audio**2))


def read_speech(path: Path) -> np.ndarray:
    """Read a mono WAV file of 16 bits, at the sample rate of the clips."""
    with wave.open(str(path)) as file:
        samples = np.frombuffer(file.readframes(file.getnframes()), "<i2")
        return resample_poly(samples.astype(np.float64), RATE_HZ, file.getframerate())


def write_digits(recordings: Path, mnist: MNIST, *, snr_db: tuple[float, float], out: Path) -> None:
    """Write a clip for every recording, and ``manifest.csv``."""
    rng, rows = np.random.default_rng(0), [("path", "label", "split")]
    (out / "clips").mkdir(parents=True, exist_ok=True)
    for digit in range(10):
        names = rng.permutation([f"{digit}_{speaker}_{take}" for speaker in SPEAKERS for take in range(TAKES)])
        images = rng.choice(mnist.data[mnist.targets == digit].numpy(), len(names), replace=False)
        for name, image, split in zip(names, images, SPLITS, strict=True):
            audio = in_noise(read_speech(recordings / f"{name}.wav"), rng.uniform(*snr_db), rng)
            path = f"clips/{name}.mp4"
            write_video(out / path, moving_digit(image, rng), audio, fps=FPS, rate_hz=RATE_HZ)
            rows.append((path, str(digit), split))
    with (out / "manifest.csv").open("w", newline="") as file:
        csv.writer(file).writerows(rows)


def compose(recordings: Path, *, mnist: Path, out: Path) -> None:
    """Write the folder of every level of noise, unless it is complete."""
    if not (first := recordings / f"0_{SPEAKERS[0]}_0.wav").exists():
        raise SystemExit(f"there is no {first}; give the folder recordings of the Free Spoken Digit Dataset")
    for folder, snr_db in SNR_DB.items():
        if not (out / folder / "manifest.csv").exists():
            write_digits(recordings, MNIST(mnist, train=False, download=True), snr_db=snr_db, out=out / folder)


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("recordings", type=Path, help="folder with the WAV files of the Free Spoken Digit Dataset")
    parser.add_argument("--mnist", type=Path, required=True, help="root of torchvision's MNIST")
    parser.add_argument("--out", type=Path, required=True)
    args = parser.parse_args()
    compose(args.recordings, mnist=args.mnist, out=args.out)
    print(args.out)


if __name__ == "__main__":
    main()
