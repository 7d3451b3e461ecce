"""Predicts with the code of any checkout on a stand-in for a GPU, for `benchmarks.speed.gpu_predict`.

The run is one of ``paper-r3d50`` whose encoder of frames sleeps for each window. It stays on the CPU although the job
asks for ``cuda``, and only a few pixels of each frame are converted to floats, which is work of the GPU.

`serve` predicts for every line of its standard input, and prints what that has cost. This module imports only names
that release 0.7.0 has, too.
"""

import json
import sys
import tempfile
import threading
import time
from collections.abc import Mapping
from typing import Any, ClassVar

import psutil
import torch
from torch import Tensor, nn

import gblend as gb
from gblend.runs.trained_network import TrainedNetwork
from gblend.schemas import RgbSpec
from gblend.training import measure

EVERY_PX = 56


class Encoder(nn.Module):
    """Sleeps for each window of frames, and records when."""

    output_dim = 4
    window_s: ClassVar[float] = 0.0
    calls: ClassVar[list[tuple[float, int]]] = []
    """The start of each call, and its number of windows."""
    thread: ClassVar[int] = 0

    def __init__(self, channels: int) -> None:
        super().__init__()
        self.layer = nn.Linear(channels, self.output_dim)

    def forward(self, x: Tensor) -> Tensor:
        """Map (batch, channels, ...) to (batch, output_dim)."""
        if x.dim() == 5 and not x.is_meta:
            Encoder.calls.append((time.perf_counter(), len(x)))
            Encoder.thread = threading.get_ident()
            time.sleep(len(x) * Encoder.window_s)
        return self.layer(x.flatten(2).mean(2))


def _convert_few_pixels() -> None:
    module: Any = sys.modules.get("gblend.training.forward_pass", measure)  # 0.7.0 has only the latter.
    to_inputs = module.to_inputs

    def of_few_pixels(arrays: Mapping[str, Tensor], *arguments: Any) -> dict[str, Tensor]:
        return to_inputs({**arrays, "rgb": arrays["rgb"][:, :, ::EVERY_PX, ::EVERY_PX]}, *arguments)

    module.to_inputs = of_few_pixels


def train(videos: str, name: str, out: str) -> None:
    """Train a run with the flags of the guides, on some segments of a video with arbitrary labels."""
    rows = [
        {
            "path": name,
            "start": at / 10,
            "end": at / 10 + 1.2,
            "label": "ab"[at % 2],
            "split": "train",
            "group": f"{at}",
        }
        for at in range(8)
    ]
    rgb = RgbSpec(fps=15, short_side_px=256, codec="h264")
    clips = gb.Manifest.from_table(rows, videos=videos)
    data = gb.preprocess(clips, out=f"{out}-data", modalities=["rgb", "logmel"], rgb=rgb)
    settings = {f"model.encoders.{modality}": f"{__name__}:Encoder" for modality in ("rgb", "logmel")}
    settings |= {"epochs": 1, "missing": "zero", "blend.holdout_share": 0.25, "model.fused_hidden": 8}
    config = gb.recipes.paper_r3d50().with_settings(settings)
    gb.fit(data, config, method="equal", out=out, compute=gb.ComputeConfig(in_process=True))


def _cpu_s() -> dict[str, float]:
    """Return the CPU time so far of the model's thread, and of all processes by their work."""
    times_s = {"decoders": 0.0, "loaders": 0.0, "own": time.process_time()}
    for child in psutil.Process().children(recursive=True):
        times_s["decoders" if "subprocess_main" in " ".join(child.cmdline()) else "loaders"] += sum(
            child.cpu_times()[:2]
        )
    return {**times_s, "thread": time.clock_gettime(time.pthread_getcpuclockid(Encoder.thread))}


def serve(run: str, *files: str) -> None:
    """Predict the files for every line of standard input, which has the seconds that a window takes."""
    torch.cuda.is_available = lambda: True
    TrainedNetwork.to = lambda self, device: None
    _convert_few_pixels()
    with gb.load_run(run) as model:

        def predict(some: tuple[str, ...]) -> None:
            with tempfile.TemporaryDirectory() as out:
                model.write_predictions(some, out=f"{out}/rows", device="cuda", max_error_rate=0.0)

        predict(files[: 2 * len(psutil.Process().cpu_affinity() or ()) + 2])  # It starts the processes.
        for line in sys.stdin:
            Encoder.window_s, Encoder.calls, before_s = float(line), [], _cpu_s()
            predict(files)
            used_s = {name: (now_s - before_s[name]) / len(files) for name, now_s in _cpu_s().items()}
            print(json.dumps({"cpu_s": used_s, "calls": Encoder.calls}), flush=True)
