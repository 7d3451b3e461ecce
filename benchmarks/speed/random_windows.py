"""Datasets of noise in memory, to measure training without reading clips."""

from collections.abc import Mapping
from dataclasses import dataclass, replace

import numpy as np
import torch

from gblend.config import TrainConfig
from gblend.data.stored_clip_dataset import Sample, WindowIndex
from gblend.schemas import FeatureSpec, Task
from gblend.schemas.heads import tasks_by_key

TASK = Task(name="action", kind="single", classes=tuple(f"class {i}" for i in range(10)))


@dataclass(frozen=True, kw_only=True)
class WindowsInMemory:
    """Dataset of windows in memory."""

    arrays: dict[str, np.ndarray]
    """Windows by modality, (clips, ...), in the format of `gblend.data.inputs.cut_window`."""
    labels: np.ndarray
    """Class numbers, int64 (clips)."""

    @property
    def tasks(self) -> Mapping[str, Task]:
        """The only task, by its key."""
        return tasks_by_key((TASK,))

    def __len__(self) -> int:
        return len(self.labels)

    def __getitem__(self, window_index: WindowIndex) -> Sample:
        at = window_index[0]
        return {
            "position": at,
            "labels": {"": int(self.labels[at])},
            "arrays": {name: values[at] for name, values in self.arrays.items()},
            "present": dict.fromkeys(self.arrays, True),
        }

    def select_modalities(self, modalities: tuple[str, ...]) -> "WindowsInMemory":
        """Return the windows with only these modalities."""
        return replace(self, arrays={name: self.arrays[name] for name in modalities})


class PlainClips(torch.utils.data.Dataset):
    """The same windows for a DataLoader, as pairs of arrays and label."""

    def __init__(self, windows: WindowsInMemory) -> None:
        self.windows = windows

    def __len__(self) -> int:
        return len(self.windows)

    def __getitem__(self, at: int) -> tuple[dict[str, np.ndarray], int]:
        return {name: values[at] for name, values in self.windows.arrays.items()}, int(self.windows.labels[at])


def make_windows(config: TrainConfig, modalities: tuple[str, ...], clips: int) -> WindowsInMemory:
    """Make windows of noise. The time of a step does not depend on their content."""
    rng, settings, mels = np.random.default_rng(0), config.input, FeatureSpec().logmel.mels
    size, frames = settings.crop_px, settings.frames
    shapes = {"rgb": (frames, size, size, 3), "flow": (frames, 2, size, size)}
    arrays: dict[str, np.ndarray] = {
        name: rng.integers(0, 256, (clips, *shape), dtype=np.uint8)
        for name, shape in shapes.items()
        if name in modalities
    }
    if "logmel" in modalities:
        arrays["logmel"] = rng.normal(size=(clips, settings.mel_frames, mels)).astype(np.float32)
    return WindowsInMemory(arrays=arrays, labels=rng.integers(0, len(TASK.classes), clips))
