"""Prediction with ``device="cuda"`` on a machine without a GPU: all is as with one, but the model stays on the CPU."""

import os
import sys
import threading
import time
from importlib import import_module
from pathlib import Path
from typing import ClassVar

import numpy as np
import pytest
import torch

import gblend as gb
from gblend.inference import loaded_model
from gblend.runs.trained_network import TrainedNetwork
from gblend.schemas import RgbSpec
from tests.support.labelled_videos import FPS, HEIGHT_PX, SECONDS, VIDEOS, WIDTH_PX, narrow_recipe, write_videos
from tests.support.media import steady, write_media

GATE = "ENCODER_GATE"
"""Environment variable with the folder in which `Picky` reports to a test in another process."""


def simulate_gpu(patch: pytest.MonkeyPatch) -> None:
    """Let this process take its CPU for a GPU, unless it has one."""
    if not torch.cuda.is_available():
        load_encoders = loaded_model.load_encoders
        patch.setattr(torch.cuda, "is_available", lambda: True)
        patch.setattr(torch.cuda, "is_bf16_supported", lambda including_emulation=True: including_emulation)
        patch.setattr(torch.cuda, "get_device_name", lambda device=None: "Tesla T4")
        patch.setattr(TrainedNetwork, "to", lambda self, device: None)
        patch.setattr(
            loaded_model, "load_encoders", lambda run, device, **more: load_encoders(run, device="cpu", **more)
        )


class Picky(torch.nn.Module):
    """An encoder of frames that raises for a white window, and that a test can hold up at a black one."""

    output_dim = 6
    calls: ClassVar[list[tuple[int, str]]] = []
    """The number of windows and the thread of every call."""

    def __init__(self, channels: int) -> None:
        super().__init__()
        self.layer = torch.nn.Linear(8 * channels, self.output_dim)

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        if not x.is_meta:
            Picky.calls.append((len(x), threading.current_thread().name))
            if (x.flatten(1).amin(dim=1) > 2).any():
                raise RuntimeError("it is too bright")
            if GATE in os.environ and _is_gpu_worker():
                _report(Path(os.environ[GATE]), is_black=bool((x.flatten(1).amax(dim=1) < -1.5).any()))
        return self.layer(torch.nn.functional.adaptive_avg_pool3d(x, 2).flatten(1))


def _report(folder: Path, *, is_black: bool) -> None:
    for name in import_module("gblend.workers.resources").this_node():
        (folder / name).touch()
    if is_black:
        (folder / "waiting").touch()
        while not (folder / "open").exists():
            time.sleep(0.1)


def write_plain_video(path: Path, level: int) -> Path:
    return write_media(path, pts_s=steady(SECONDS, FPS), image=lambda _: np.full((HEIGHT_PX, WIDTH_PX, 3), level, "u1"))


def picky_run(root: Path) -> gb.Run:
    """Train `Picky` and an audio encoder on H.264, with both kinds of task and a refitted head."""
    rows = [
        {"path": f"{video.id}.mkv", "split": video.split}
        | {f"label.{task}": video.labels[task] for task in ("action", "event")}
        for video in VIDEOS.values()
    ]
    rgb = RgbSpec(fps=float(FPS), short_side_px=HEIGHT_PX, codec="h264")
    clips = gb.Manifest.from_table(rows, videos=write_videos(root))
    data = gb.preprocess(clips, out=root / "h264", modalities=["rgb", "logmel"], rgb=rgb, max_cpus=1)
    settings = {"model.encoders.rgb": f"{__name__}:Picky", "blend.refit_epochs": 1, "missing": "drop"}
    config = narrow_recipe("demo", root, epochs=1).with_settings(settings)
    return gb.fit(data, config, method="equal", out=root / "picky", compute=gb.ComputeConfig(in_process=True))


def _is_gpu_worker() -> bool:
    ray = sys.modules.get("ray")
    return ray is not None and ray.is_initialized() and bool(ray.get_gpu_ids())


if _is_gpu_worker():  # It imports this module with the model. On any other worker, moving the model fails.
    simulate_gpu(pytest.MonkeyPatch())
