"""Tiny videos with labels for every kind of task, their datasets, and every recipe at a size that fits them."""

from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any

import numpy as np

import gblend as gb
from examples.custom_extractor import Pitch
from gblend.recipes import RECIPES
from gblend.schemas import RgbSpec
from tests.support.media import steady, tone, write_media

FPS, SECONDS, HEIGHT_PX, WIDTH_PX = 10, 0.8, 16, 24

ACTIONS = ("walk", "jump", "swim", "clap", "run", "dig")
PLACES = ("yard", "hall", "park")
EVENTS = ("wind", "bell", "talk")

TASKS = {
    "single": ("action",),
    "multi": ("event",),
    "single+single": ("action", "place"),
    "single+multi": ("action", "event"),
}
"""The tasks of a dataset, by their kinds."""

MODALITIES = {
    "small-cpu": ("rgb", "flow", "logmel"),
    "demo": ("rgb", "logmel"),
    "paper-r3d50": ("flow", "logmel"),
    "ogm-resnet18": ("rgb", "logmel"),
    "pretrained": ("rgb", "waveform"),
    "features": ("colors", "pitch"),
}
"""What each recipe reads here. The first is computed from the video, and the last from the audio."""


@dataclass(frozen=True, kw_only=True)
class Video:
    """A row of the manifest. A label is a class, a list of classes, or None if it is unknown."""

    id: str
    split: str
    labels: dict[str, Any]
    has_video: bool
    has_audio: bool

    def has(self, modality: str) -> bool:
        return self.has_video if modality in ("rgb", "flow", "colors") else self.has_audio


def _video(split: str, number: int) -> Video:
    """In every split, one clip has no audio, one no video, and one only an action. One test clip has no label."""
    labels = {
        "action": ACTIONS[number % 8 % 6],  # Two classes are twice as frequent, so that the metrics differ.
        "place": None if number == 3 else PLACES[number // 2 % 3],
        "event": None if number == 3 else [name for at, name in enumerate(EVENTS) if number >> at & 1],
    }
    if (split, number) == ("test", 6):
        labels = dict.fromkeys(labels)
    name = f"{split}-{7 * number % 25:02d}"  # The order of the names is not that of the rows.
    return Video(id=name, split=split, labels=labels, has_video=number != 0, has_audio=number != 1)


VIDEOS = {
    video.id: video
    for split, count in (("train", 16), ("val", 6), ("test", 9))
    for video in (_video(split, number) for number in range(count))
}


class Colors(gb.Extractor):
    """One vector for a clip: the mean color of its first and its last frame."""

    reads = "rgb"

    def __call__(self, clip: gb.Clip) -> np.ndarray:
        return clip.rgb[[0, -1]].mean(axis=(1, 2)).ravel()


def _write(video: Video, path: Path, rng: np.random.Generator) -> None:
    """Color and pitch depend on the action. Both change with time and place, so that every window is different."""
    action = ACTIONS.index(video.labels["action"] or "walk")
    color = 40 + 90 * (action >> np.arange(3) & 1) + rng.integers(0, 30, 3)
    texture = rng.integers(0, 50, (HEIGHT_PX // 4, WIDTH_PX // 4, 3)).repeat(4, axis=0).repeat(4, axis=1)
    audio = tone(300 + 400 * action + rng.integers(200), seconds=SECONDS)
    audio = audio * np.linspace(0.1, rng.uniform(0.5, 2), len(audio)) + rng.normal(0, 0.02, len(audio))
    write_media(
        path,
        pts_s=steady(SECONDS, FPS) if video.has_video else None,
        image=lambda at: (color + 5 * at + np.roll(texture, at * (action - 2), axis=1)).astype(np.uint8),
        waveform=audio.astype(np.float32) if video.has_audio else None,
    )


@cache
def write_videos(root: Path) -> Path:
    rng = np.random.default_rng(0)
    for video in VIDEOS.values():
        _write(video, root / f"videos/{video.id}.mkv", rng)
    return root / "videos"


@cache
def write_dataset(root: Path, kinds: str) -> str:
    """Return a dataset with all modalities, and with tasks of these kinds."""
    rows = [
        {"id": video.id, "path": f"{video.id}.mkv", "split": video.split}
        | {f"label.{task}": video.labels[task] for task in TASKS[kinds]}
        for video in VIDEOS.values()
    ]
    data = gb.preprocess(
        gb.Manifest.from_table(rows, videos=write_videos(root)),
        out=root / kinds,
        modalities=["rgb", "flow", "logmel", "waveform"],
        rgb=RgbSpec(fps=float(FPS), short_side_px=HEIGHT_PX),
        max_cpus=1,
    )
    return data.extract(Colors, name="colors").extract(Pitch, name="pitch").path


@cache
def _write_encoders(root: Path) -> dict[str, str]:
    from tests.support.audio_models import write_ast
    from tests.support.image_models import write_dinov2

    rgb, waveform = write_dinov2(root / "dinov2"), write_ast(root / "ast", steps=64, stride=16)
    return {"model.encoders.rgb": f"transformers:{rgb}", "model.encoders.waveform": f"transformers:{waveform}"}


def narrow_recipe(name: str, root: Path, *, epochs: int) -> gb.TrainConfig:
    """Return a recipe with narrow models and short epochs. Its windows need no resizing or interpolation."""
    recipe = RECIPES[name]()
    frames = min(2, recipe.input.frames)
    settings: dict[str, Any] = {
        "modalities": MODALITIES[name],
        "epochs": epochs,
        "batch_size": 8,
        "min_epoch_steps": 0,
        "optim.warmup_epochs": min(0.5, recipe.optim.warmup_epochs),
        "blend.holdout_share": 0.3 if recipe.blend.holdout_share else 0.0,
        "blend.first_epochs": 1,
        "blend.next_epochs": 1,
        "blend.refit_epochs": min(1, recipe.blend.refit_epochs),
        "model.fused_hidden": 8,
    }
    if name == "features":
        return recipe.with_settings(settings | {"model.tensor_width": 8})
    is_stretched = recipe.input.mel_alignment == "stretch"
    settings |= {
        "input.frames": frames,
        "input.scale_px": HEIGHT_PX,
        "input.crop_px": HEIGHT_PX,
        "input.jitter_px": (16, 20) if recipe.input.jitter_px else (),
        "input.mel_frames": 100 * frames * recipe.input.frame_step // FPS if is_stretched else 50,
    }
    if name == "pretrained":
        return recipe.with_settings(settings | _write_encoders(root) | {"model.encoders.last_blocks": 1})
    for kind in ("visual", "audio"):
        settings |= {f"model.{kind}_depth": None, f"model.{kind}_layers": (1, 1), f"model.{kind}_width": 4}
    return recipe.with_settings(settings | {"model.mid_stages": 1})
