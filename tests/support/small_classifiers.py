"""Media files of two classes that a logistic regression on small encoders tells apart, and such models."""

import logging
from pathlib import Path

import numpy as np
import torch
from PIL import Image

import gblend as gb
from gblend.schemas import RgbSpec
from tests.support.media import tone, write_media

RED, BLUE, GREY = (220, 40, 40), (40, 60, 220), (110, 110, 110)
HERE = gb.ComputeConfig(in_process=True)


class Colours(torch.nn.Module):
    """The mean color of an image. It counts how often it is loaded."""

    loads = 0

    def __init__(self):
        super().__init__()
        self.register_buffer("scale", torch.tensor(1 / 255))
        Colours.loads += 1

    def forward(self, images):
        return (images * self.scale).mean(dim=(2, 3))


def image(colour, *, seed=0, width=32) -> np.ndarray:
    """Return an image of 32 px that has a color, with noise, in its left square, and is gray elsewhere."""
    pixels = np.full((32, width, 3), GREY)
    pixels[:, :32] = colour
    return np.clip(pixels + np.random.default_rng(seed).integers(-20, 20, pixels.shape), 0, 255).astype(np.uint8)


def write_photos(folder: Path, classes=None, *, count=10) -> Path:
    for name, colour in (classes or {"red": RED, "blue": BLUE}).items():
        (folder / name).mkdir(parents=True)
        for number in range(count):
            Image.fromarray(image(colour, seed=number)).save(folder / name / f"{number}.png")
    return folder


def write_audio(path: Path, *parts: tuple[bool, float], seed=0) -> Path:
    """Write faint noise. Each part has a length in seconds, and a tone or none."""
    audio = np.concatenate([tone(1200.0, seconds=seconds) * is_alarm for is_alarm, seconds in parts])
    noise = np.random.default_rng(seed).normal(0, 0.02, audio.shape)
    return write_media(path, waveform=(audio + noise).astype(np.float32))


def photo_dataset(root: Path, classes=None) -> gb.Dataset:
    clips = gb.Manifest.from_folder(write_photos(root / "media", classes))
    return gb.preprocess(clips, out=root / "data", modalities=["rgb"], rgb=RgbSpec(fps=2, short_side_px=32))


def photo_model(root: Path, encoder=f"{__name__}:Colours", classes=None, **options) -> gb.Run:
    """Train on the photos in ``media`` below a folder."""
    data = photo_dataset(root, classes).embed(encoder, name="visual", **options)
    return gb.fit(data, "features", method="linear", out=root / "run", compute=HERE)


def alarm_model(root: Path, encoder: str, **options) -> gb.Run:
    """Train on audio files of 1 s in ``media`` below a folder."""
    for number in range(20):
        write_audio(root / f"media/{'alarm' if number % 2 else 'quiet'}/{number}.wav", (number % 2, 1.0), seed=number)
    data = gb.preprocess(gb.Manifest.from_folder(root / "media"), out=root / "data", modalities=["waveform"])
    data = data.embed(encoder, name="acoustic", **options)
    return gb.fit(data, "features", method="linear", out=root / "run", compute=HERE)


class WarningColours(Colours):
    """It logs a warning for every batch."""

    def forward(self, images):
        logging.getLogger("gblend.custom").warning("the encoder warns")
        return super().forward(images)
