"""Write a small dataset of noisy clips, and train runs on it in seconds."""

from pathlib import Path

import numpy as np

from gblend.config import BlendConfig, InputConfig
from gblend.data.run_data import load_run_data
from gblend.methods import RunSpec
from gblend.runs.runner import Runner
from gblend.schemas import FeatureSpec, RgbSpec, Task
from tests.support.shards import Clip, write_dataset
from tests.support.tiny import CLASSES, tiny_config

ACTION = Task(name="action", kind="single", classes=CLASSES)
EVENT = Task(name="event", kind="multi", classes=("x", "y"))
SPEC = FeatureSpec(rgb=RgbSpec(fps=10.0, short_side_px=16))
CONFIG = tiny_config(
    epochs=2,
    missing="zero",
    stand_in="always",
    input=InputConfig(frames=2, frame_step=2, crop_px=8, scale_px=10, mel_frames=8),
    blend=BlendConfig(first_epochs=1, next_epochs=1, refit_epochs=1, holdout_share=0.25),
    predict_by="stack",
)


def noisy_clip(name: str, seed: int, *, audio: bool = True, frames: int = 9, **given) -> Clip:
    """Make a clip of noise that depends a little on its label ``seed % 3``. All frames differ."""
    rng = np.random.default_rng(seed)
    level = 60 * (seed % 3)
    mel = rng.normal(10 + seed % 3, 3.0, (10 * frames, 40)).astype(np.float16)
    return Clip(
        name=name,
        frames=rng.integers(level, level + 100, (frames, 16, 24, 3)).astype(np.uint8) if frames else None,
        flow=rng.integers(level, level + 100, (frames - 1, 32, 24)).astype(np.uint8) if frames > 1 else None,
        logmel=mel if audio else None,
        **given,
    )


def write_noisy(root: Path, *, tasks: tuple[Task, ...] = (ACTION,), spec: FeatureSpec = SPEC) -> str:
    """Write 24 clips for train, 4 for val and 7 for test.

    In every split, clip 1 has no audio, clip 2 is shorter than a window, and clip 3 has a single frame.
    """
    splits = {}
    for split, count in (("train", 24), ("val", 4), ("test", 7)):
        splits[split] = [
            noisy_clip(
                f"{split}{i}",
                100 * len(split) + i,
                audio=i != 1,
                frames={2: 2, 3: 1}.get(i, 9),
                labels={
                    "action": None if i == 4 and len(tasks) > 1 else (100 * len(split) + i) % 3,
                    "event": [label for label in (0, 1) if (i + label) % 3 == 0],
                },
            )
            for i in range(count)
        ]
    return write_dataset(root, splits, spec=spec, tasks=tasks, per_shard=5)


def train_on(data: str, directory: Path, method: str, config=CONFIG, needed: dict[str, str] | None = None) -> str:
    """Train a run in this process, and return its directory."""
    runner = Runner(data=load_run_data(data, config), config=config, data_path=data)
    runner.run(RunSpec(method=method, seed=0), str(directory), needed)
    return str(directory)
