"""Folders of frames whose brightness tells their number."""

import wave
from collections.abc import Iterable
from pathlib import Path

import numpy as np
from PIL import Image


def write_frames(folder: Path, numbers: Iterable[int], name: str = "img_{:05}.png") -> None:
    """Write a gray frame of the level ``5 * number`` for each number."""
    folder.mkdir(parents=True, exist_ok=True)
    for number in numbers:
        Image.new("RGB", (32, 24), (5 * number % 256,) * 3).save(folder / name.format(number))


def write_wav(path: Path, *channels: np.ndarray) -> None:
    """Write channels with values in [-1, 1] at 16 kHz."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with wave.open(str(path), "wb") as file:
        file.setparams((len(channels), 2, 16_000, 0, "NONE", ""))
        file.writeframes((np.transpose(channels) * 32_767).astype("<i2").tobytes())


def noise(length_s: float, seed: int = 0) -> np.ndarray:
    """Return white noise at 16 kHz."""
    return np.random.default_rng(seed).normal(0, 0.1, round(16_000 * length_s))
