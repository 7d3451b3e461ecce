"""A folder of tiny videos whose brightness and pitch both follow the class, and settings that train in a second."""

from pathlib import Path

from gblend.schemas import RgbSpec
from tests.support.media import gray_level, steady, tone, write_media

PITCH_HZ = {"low": 400.0, "high": 1600.0}
RGB = RgbSpec(short_side_px=16)
SETTINGS = {
    "epochs": 3,
    "batch_size": 4,
    "input.frames": 2,
    "input.crop_px": 16,
    "input.scale_px": 16,
    "input.mel_frames": 8,
    "model.visual_layers": (1,),
    "model.audio_layers": (1,),
    "optim.learning_rate": 0.03,
    "blend.refit_epochs": 0,
}


def write_videos(root: Path) -> Path:
    """Write 6 clips of each class for train, and 2 each for val and test. One training clip has no audio."""
    for at, (label, hz) in enumerate(PITCH_HZ.items()):
        for number, split in enumerate(["train"] * 6 + ["val", "test"] * 2):
            write_media(
                root / split / label / f"{label}{'abcdefghij'[number]}.mkv",
                pts_s=steady(0.6),
                image=lambda i, level=50 + 120 * at + 3 * number: gray_level(level + i, height=32, width=32),
                waveform=None if (at, number) == (0, 0) else tone(hz, seconds=0.6),
            )
    return root
