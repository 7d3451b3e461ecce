"""Videos of a texture that moves in one of four directions, which only the two components of flow together tell."""

from pathlib import Path

import cv2
import numpy as np
import torch

import gblend as gb
from gblend.schemas import RgbSpec
from tests.support.encoder_kinds import write_timm
from tests.support.media import write_media

DIRECTIONS = {"down": (0, 1), "left": (-1, 0), "right": (1, 0), "up": (0, -1)}
"""Horizontal and vertical component of each class."""

SETTINGS = {
    "epochs": 1,
    "batch_size": 8,
    "precise_bn_iters": 2,
    "input.frames": 2,
    "input.frame_step": 1,
    "input.crop_px": 32,
    "input.scale_px": 32,
    "model.visual_layers": (1, 1),
    "model.visual_grid": 1,
    "optim.learning_rate": 0.03,
    "blend.refit_epochs": 0,
}
"""Changes of ``small-cpu`` for these videos."""


def write_image_model(folder: Path) -> str:
    """Write a narrow ResNet of timm, and return its name as an encoder."""
    torch.manual_seed(0)
    return write_timm("test_resnet", folder, channels=(8, 8, 16, 16), stem_width=8)


def write_moving_texture(path, positions_px, *, rate_hz=15.0, seed=0, height=32, width=48, **options) -> Path:
    """Write a video whose frames show a random texture at these (x, y) positions."""
    noise = np.random.default_rng(seed).integers(256, size=(16, 16, 3), dtype=np.uint8)
    texture = cv2.resize(np.tile(noise, (3, 3, 1)), (288, 288), interpolation=cv2.INTER_CUBIC)[96:192, 96:192]

    def frame(at):
        shift = np.column_stack([np.eye(2), positions_px[at]])
        return cv2.warpAffine(texture, shift, (width, height), borderMode=cv2.BORDER_WRAP)

    return write_media(path, pts_s=[at / rate_hz for at in range(len(positions_px))], image=frame, **options)


def write_directions(root: Path, *, frames: int = 4, train: int = 5, test: int = 2) -> Path:
    """Write videos of each direction for train and test, and one for val. The speed changes with every frame."""
    splits = ["train"] * train + ["val"] + ["test"] * test
    for number, (name, direction) in enumerate(DIRECTIONS.items()):
        for take, split in enumerate(splits):
            distances_px = np.cumsum(1 + (take + np.arange(frames)) % 3)
            path = root / split / name / f"{name}{chr(ord('a') + take)}.mkv"
            write_moving_texture(path, np.outer(distances_px, direction), seed=100 * number + take)
    return root


def direction_dataset(root: Path, *, frames: int = 4, train: int = 5, test: int = 2, **features) -> str:
    """Write such videos and their dataset of frames and flow, and return its directory."""
    clips = gb.Manifest.from_folder(write_directions(root / "videos", frames=frames, train=train, test=test))
    features = {"modalities": ["rgb", "flow"], "rgb": RgbSpec(short_side_px=32), **features}
    return gb.preprocess(clips, out=root / "data", max_cpus=1, **features).path
