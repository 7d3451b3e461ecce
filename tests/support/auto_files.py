"""Tiny encoders for `gblend auto`, and files whose brightness and tone tell their class."""

from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
from PIL import Image

from gblend.api.training import train_comparison
from gblend.embedding.presets import FAST, PRESETS
from tests.support.audio_models import write_whisper
from tests.support.image_models import write_dinov2
from tests.support.media import gray_level, steady, tone, write_media

CLIPS = [
    (split, label, at)
    for split, count in (("train", 8), ("val", 2), ("test", 6))
    for label in (0, 1)
    for at in range(count)
]


@pytest.fixture(scope="module")
def tiny(tmp_path_factory):
    folders = {
        "visual": write_dinov2(tmp_path_factory.mktemp("dinov2")),
        "acoustic": write_whisper(tmp_path_factory.mktemp("whisper"), seconds=30, depth=3),
    }
    smaller = {"visual": {"layers": (1, 3), "size_px": 16}, "acoustic": {}}
    return {
        name: replace(by, encoder=f"transformers:{folders[name]}", options=replace(by.options, **smaller[name]))
        if name in folders
        else by
        for name, by in FAST.items()
    }


@pytest.fixture(autouse=True)
def in_empty_folder(tiny, tmp_path, monkeypatch):
    monkeypatch.setitem(PRESETS, "fast", tiny)
    monkeypatch.setattr("gblend.api.auto.train_comparison", partial(train_comparison, methods=["linear"]))
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def short_epochs(monkeypatch):
    """For tests of files, splits and messages. Tests of the model and its score train the whole recipe."""
    monkeypatch.setattr("gblend.api.auto.MIN_EPOCH_STEPS", 5)


def write_clip(path: Path, label: int, at: int, *, is_silent: bool = False) -> Path:
    image = gray_level(40 + 150 * label + at, height=16, width=24)
    if path.suffix == ".png":
        path.parent.mkdir(parents=True, exist_ok=True)
        Image.fromarray(image).save(path)
        return path
    waveform = None if is_silent else tone(300 + 2000 * label + at, seconds=0.6)
    return write_media(
        path, pts_s=None if path.suffix == ".wav" else steady(0.6), image=lambda _: image, waveform=waveform
    )


def write_tree(suffix: str) -> None:
    for number, (split, label, _) in enumerate(CLIPS):
        write_clip(Path("my clips", split, f"class{label}", f"{number}{suffix}"), label, number)
