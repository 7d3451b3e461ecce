"""Clips whose values tell their own place and time, so that a window shows where it was cut."""

from dataclasses import dataclass
from pathlib import Path

import numpy as np

import gblend as gb
from gblend.data.batches import read_batch
from gblend.data.inputs import to_inputs
from gblend.data.run_data import load_run_data
from gblend.schemas import FeatureSpec, FlowSpec, RgbSpec
from tests.support.shards import Clip, write_dataset

FPS, FRAMES, SHORT_PX, LONG_PX, BOUND_PX = 10, 24, 48, 64, 20.0
MEL_FRAMES, MELS, HOP_S, RATE_HZ = 300, 40, 0.01, 16_000
SAMPLES = round(MEL_FRAMES * HOP_S * RATE_HZ)

RGB_MEAN, RGB_SD = np.array([110.201, 100.64, 95.997]), np.array([58.149, 56.470, 55.332])
MEL_MEAN, MEL_SD, MEL_SILENCE = 16.0, 8.0, 0.0


def flow_levels(x: np.ndarray, y: np.ndarray, time: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the stored horizontal and vertical flow of a pixel."""
    return 40 + 2 * x + y, 20 + 8 * time


def logmel_at(time: np.ndarray) -> np.ndarray:
    """Return the stored log-mel (time, mel), which is exact in float16, and never the mean."""
    return 32 + time[:, None] + 320 * (np.arange(MELS) % 5)


def waveform_at(sample: np.ndarray) -> np.ndarray:
    return sample - SAMPLES // 2


def write_rulers(root: Path, *, height: int, width: int) -> str:
    """Write equal clips whose red is 4 x, whose green is 4 y, and whose blue is 10 times the number of the frame."""
    time, y, x = np.mgrid[:FRAMES, :height, :width]
    arrays = {
        "frames": np.stack([4 * x, 4 * y, 10 * time], axis=-1).astype(np.uint8),
        "flow": np.concatenate(flow_levels(x, y, time), axis=1)[:-1].astype(np.uint8),
        "logmel": logmel_at(np.arange(MEL_FRAMES)).astype(np.float16),
        "waveform": waveform_at(np.arange(SAMPLES)).astype(np.int16),
    }
    spec = FeatureSpec(
        modalities=("rgb", "flow", "logmel", "waveform"),
        rgb=RgbSpec(fps=FPS, short_side_px=SHORT_PX, codec="raw"),
        flow=FlowSpec(codec="raw", bound_px=BOUND_PX),
    )
    clips = [Clip(name=str(at), label=at % 3, **arrays) for at in range(6)]
    return write_dataset(root, {"train": clips[:3], "val": clips[3:]}, spec=spec)


@dataclass(frozen=True, kw_only=True)
class Seen:
    """One window as a model gets it, in the units of the stored clip."""

    x: np.ndarray
    y: np.ndarray
    """(frames, height, width): the stored pixel that each pixel shows."""
    times: np.ndarray
    """The stored frame that each frame shows."""
    flow_px: np.ndarray | None
    """(2, frames, height, width)."""
    logmel: np.ndarray
    """(time, mel), without the standardization."""
    waveform: np.ndarray
    """In 16-bit levels."""

    def box(self, frame: int = 0) -> tuple[float, float, float, float]:
        """Return top, left, height and width of the stored part that a frame shows. A mirrored width is negative."""
        side = self.x.shape[1]
        inner = np.arange(2, side - 2)  # Resizing repeats the border.
        step_y = np.polyfit(inner, self.y[frame].mean(axis=1)[inner], 1)[0]
        step_x = np.polyfit(inner, self.x[frame].mean(axis=0)[inner], 1)[0]
        height, width = step_y * side, step_x * side
        return self.y[frame].mean() + 0.5 - height / 2, self.x[frame].mean() + 0.5 - abs(width) / 2, height, width


def windows_of(data: str, window: gb.InputConfig, *, batches: int | None, seed: int = 0) -> list[Seen]:
    """Return the training windows of some batches of three clips; with None, the central window of one."""
    modalities = ("rgb", "logmel", "waveform", *(() if window.crop == "resized" else ("flow",)))
    config = gb.TrainConfig(name="", modalities=modalities, input=window, blend=gb.BlendConfig(holdout_share=0.0))
    loaded, seen = load_run_data(data, config), []
    for entropy in [None] if batches is None else [(seed, at) for at in range(batches)]:
        batch = read_batch(loaded.train, (range(1 if entropy is None else 3), entropy))
        inputs = to_inputs(batch.arrays, loaded.spec, enlarged=batch.enlarged)
        for row in range(len(batch.position)):
            red, green, blue = np.moveaxis(np.moveaxis(inputs["rgb"][row].numpy(), 0, -1) * RGB_SD + RGB_MEAN, -1, 0)
            seen.append(
                Seen(
                    x=red / 4,
                    y=green / 4,
                    times=(blue.mean(axis=(1, 2)) / 10).round(3),
                    flow_px=inputs["flow"][row].numpy() if "flow" in inputs else None,
                    logmel=inputs["logmel"][row, 0].numpy() * MEL_SD + MEL_MEAN,
                    waveform=inputs["waveform"][row, 0].numpy() * (2**15 - 1),
                )
            )
    return seen
