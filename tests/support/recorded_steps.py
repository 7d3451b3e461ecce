"""Record what the model and the optimizer get in each step, on clips whose values tell their place and time."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from unittest import mock

import numpy as np
import torch
from torch.optim.optimizer import register_optimizer_step_pre_hook

from gblend.schemas import FeatureSpec, RgbSpec, Task
from gblend.training import loop
from tests.support.ruler_clips import MEL_MEAN, MEL_SD, RGB_MEAN, RGB_SD
from tests.support.shards import TASK, Clip, write_dataset, write_done

FPS = 15
FRAMES = 45
HEIGHT_PX = 16
WIDTH_PX = 24
MEL_FRAMES = 310
"""The audio outlasts the frames, so that no window ends in padding."""
HOP_S = 0.01

LEVELS_PER_PX = 10
LEVELS_PER_FRAME = 5


def write_timed_clips(root: Path, labels: Sequence[dict[str, Any]], tasks: tuple[Task, ...] = (TASK,)) -> str:
    """Write a training clip for each of the labels, and two clips each of val and test.

    In all of them, red rises with the column, green with the row, and blue and the log-mel with the time.
    """
    time, y, x = np.mgrid[:FRAMES, :HEIGHT_PX, :WIDTH_PX]
    frames = np.stack([LEVELS_PER_PX * x, LEVELS_PER_PX * y, LEVELS_PER_FRAME * time], axis=-1).astype(np.uint8)
    logmel = np.arange(MEL_FRAMES, dtype=np.float16)[:, None].repeat(40, axis=1)
    clips = {
        split: [Clip(name=f"{split}{at}", labels=each, frames=frames, logmel=logmel) for at, each in enumerate(own)]
        for split, own in (("train", labels), ("val", labels[:2]), ("test", labels[:2]))
    }
    spec = FeatureSpec(modalities=("rgb", "logmel"), rgb=RgbSpec(fps=FPS, short_side_px=HEIGHT_PX, codec="raw"))
    write_dataset(root, clips, spec=spec, tasks=tasks)
    write_done(root)
    return str(root)


def single_labels(clips: int) -> list[dict[str, int]]:
    return [{TASK.name: at % len(TASK.classes)} for at in range(clips)]


@dataclass(frozen=True, kw_only=True)
class ShownWindow:
    """A window as a model gets it, in stored frames and pixels."""

    frames: tuple[int, ...]
    top_px: int
    left_px: int
    side_px: int
    is_mirrored: bool


@dataclass(kw_only=True)
class RecordedStep:
    """One update of one model on one worker."""

    branches: tuple[str, ...]
    stream: int
    """0 for the run itself; probes and the refit have others."""
    epoch: int
    number: int
    clips: list[int]
    windows: list[ShownWindow]
    """Of each clip; empty if the batch has no frames."""
    audio_s: list[tuple[float, float]]
    """Times of the first and the last log-mel frame of each clip; empty if the batch has no audio."""
    loss_weights: dict[str, float]
    has_frozen_parameters: bool
    optimizer: dict[str, Any] | None = None
    """The name of its class and its options, with the learning rate of this step."""
    gradient_norm: float = 0.0


def _shown_windows(rgb: torch.Tensor) -> list[ShownWindow]:
    windows = []
    for levels in rgb.movedim(1, -1).numpy() * RGB_SD + RGB_MEAN:
        columns = levels[0, 0, :, 0] / LEVELS_PER_PX
        window = ShownWindow(
            frames=tuple(round(blue / LEVELS_PER_FRAME) for blue in levels[:, 0, 0, 2]),
            top_px=round(levels[0, 0, 0, 1] / LEVELS_PER_PX),
            left_px=round(columns.min()),
            side_px=round(np.ptp(columns)) + 1,
            is_mirrored=bool(columns[0] > columns[-1]),
        )
        windows.append(window)
    return windows


def _audio_spans_s(logmel: torch.Tensor) -> list[tuple[float, float]]:
    times_s = (logmel[:, 0, :, 0].numpy() * MEL_SD + MEL_MEAN) * HOP_S
    return [(float(row[0]), float(row[-1])) for row in times_s]


@contextmanager
def recording_steps() -> Iterator[list[RecordedStep]]:
    """Yield a list that gets every step that this process trains on the clips of `write_timed_clips`."""
    steps: list[RecordedStep] = []
    train_step = loop.train_step

    def record_step(active, batch, *arguments, position, **options):
        _, stream, epoch = position.entropy
        step = RecordedStep(
            branches=active.learner.model.branches,
            stream=stream,
            epoch=epoch,
            number=position.number,
            clips=batch.position.tolist(),
            windows=_shown_windows(batch.arrays["rgb"]) if "rgb" in batch.arrays else [],
            audio_s=_audio_spans_s(batch.arrays["logmel"]) if "logmel" in batch.arrays else [],
            loss_weights=dict(active.learner.weights),
            has_frozen_parameters=not all(each.requires_grad for each in active.learner.model.parameters()),
        )
        steps.append(step)
        return train_step(active, batch, *arguments, position=position, **options)

    def record_update(optimizer, *_):
        if not steps or steps[-1].optimizer is not None:  # The stack of the heads has an optimizer too.
            return
        groups = optimizer.param_groups
        options = {name: groups[0].get(name) for name in ("momentum", "nesterov", "weight_decay")}
        steps[-1].optimizer = {"name": type(optimizer).__name__, "rates": {each["lr"] for each in groups}, **options}
        gradients = [each.grad.flatten() for group in groups for each in group["params"] if each.grad is not None]
        steps[-1].gradient_norm = float(torch.cat(gradients).norm())

    with mock.patch.object(loop, "train_step", record_step), register_optimizer_step_pre_hook(record_update):
        yield steps


def windows_by_clip(steps: Sequence[RecordedStep]) -> dict[tuple[int, int, int], list[ShownWindow]]:
    """Return the windows of each stream, epoch and clip of one run: one for each step that has the clip."""
    by_step = {
        (step.stream, step.epoch, clip, step.number): window  # Probes share their batches.
        for step in steps
        for clip, window in zip(step.clips, step.windows, strict=False)
    }
    by_clip: dict[tuple[int, int, int], list[ShownWindow]] = {}
    for (stream, epoch, clip, _), window in sorted(by_step.items(), key=lambda item: item[0]):
        by_clip.setdefault((stream, epoch, clip), []).append(window)
    return by_clip


def repeats_its_windows(steps: Sequence[RecordedStep]) -> bool:
    """Whether each clip comes several times in every epoch, and always with the same window."""
    by_clip = windows_by_clip(steps)
    assert min(map(len, by_clip.values())) > 1
    return all(len(set(windows)) == 1 for windows in by_clip.values())


TINY = {
    "modalities": ("rgb", "logmel"),
    "epochs": 2,
    "batch_size": 4,
    "precise_bn_iters": 0,
    "input.frames": 2,
    "input.frame_step": 1,
    "input.crop_px": 8,
    "input.scale_px": HEIGHT_PX,
    "input.mel_frames": 8,
    "input.flip": "horizontal",
    "model.visual_layers": (1,),
    "model.audio_layers": (1,),
    "model.visual_width": 2,
    "model.audio_width": 2,
    "model.visual_grid": 1,
    "model.fused_projection": 2,
    "model.fused_hidden": 4,
}
"""Changes of ``small-cpu`` for these clips."""
