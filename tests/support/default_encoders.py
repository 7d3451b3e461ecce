"""Narrow copies of the encoders of the recipe ``pretrained``, with random weights, and videos for them."""

from pathlib import Path

from tests.support.audio_models import write_ast
from tests.support.image_models import write_siglip
from tests.support.media import steady, tone, write_media
from tests.support.small_classifiers import BLUE, RED, image

CLASSES = {"blue": (BLUE, 2400.0), "green": ((40, 220, 40), 900.0), "red": (RED, 300.0)}
"""The color and the pitch of each class."""


def write_encoders(root: Path) -> dict[str, str]:
    """Return the settings that name them. They read windows of the recipe's size, and have a block that is frozen."""
    rgb, waveform = write_siglip(root / "siglip", depth=3), write_ast(root / "ast", steps=1024, depth=3, stride=64)
    return {"model.encoders.rgb": f"transformers:{rgb}", "model.encoders.waveform": f"transformers:{waveform}"}


def write_class_folders(root: Path, numbers: range, *, seconds: float = 0.4) -> Path:
    """Write a video of each class for every number. The videos with number 0 have no audio.

    The frames of a video are equal. The flow of noise would give `auto` more random features than there are videos.
    """
    for at, (label, (color, hz)) in enumerate(CLASSES.items()):
        for number in numbers:
            write_media(
                root / label / f"{label}{chr(ord('a') + number)}.mkv",
                pts_s=steady(seconds),
                image=lambda _, color=color, seed=100 * at + number: image(color, seed=seed),
                waveform=tone(hz + 3 * number, seconds=seconds) if number else None,
            )
    return root
