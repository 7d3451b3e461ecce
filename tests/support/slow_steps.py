"""The command `gblend` with steps that take as long as on large videos, and that note the nodes on which they run.

The steps sleep, so that a few cores can simulate many machines. Each clip of a prediction is a task of its own.
"""

import os
import sys
import time
from collections import Counter
from pathlib import Path

import ray
import torch

import gblend as gb
from benchmarks.shared.media import write_clips
from gblend.inference.parquet import decoding_tasks, ray_gpus
from gblend.jobs.cli import main
from gblend.pipelines import job_estimate, ray_rows, ray_writer
from gblend.schemas import RgbSpec
from gblend.workers.resources import this_node
from tests.support import simulated_gpu

COMMAND = (sys.executable, "-c", f"from {__name__} import run; run()")
"""Workers import the steps below by the name of this module, so it is not run as the main one."""

FOLDER = "SLOW_STEPS_FOLDER"
"""Environment variable of the cluster: the folder in which `pause` sets the times, and the steps note their nodes."""


def pause(folder: Path, *, decoding_s: float, model_s: float) -> None:
    """Set the time of a task on a CPU, and that of a batch on a GPU."""
    (folder / "decoding_s").write_text(str(decoding_s))
    (folder / "model_s").write_text(str(model_s))


def used_nodes(folder: Path, step: str) -> dict[str, int]:
    """Return how many nodes with and without a GPU have run the step ``decoding`` or ``model``."""
    return dict(Counter(file.name.split("-")[1] for file in folder.glob(f"{step}-*")))


def _work(step: str) -> None:
    folder = Path(os.environ[FOLDER])
    kind = "gpu" if "GPU" in this_node() else "cpu"
    (folder / f"{step}-{kind}-{ray.get_runtime_context().get_node_id()}").touch()
    time.sleep(float((folder / f"{step}_s").read_text()))


class SlowEncoder(simulated_gpu.Picky):
    """An encoder of frames that is slow on a GPU of the cluster."""

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        if ray.is_initialized() and ray.get_gpu_ids() and not x.is_meta:
            for _ in x:
                _work("model")
        return self.layer(torch.nn.functional.adaptive_avg_pool3d(x, 2).flatten(1))


def decode_clips(row, turns, **options):
    ray.get(turns.wait.remote(row["at"]))
    _work("decoding")
    yield from ray_gpus.decode_clips(row, turns=turns, **options)


def write_shard(row, **options):
    _work("decoding")
    yield from ray_writer.write_shard(row, **options)


def write_videos(folder: Path, *, clips: int) -> list[str]:
    """Write tiny videos, and return their names."""
    return write_clips(folder, clips=clips, distinct=min(clips, 8), seconds=0.3, height=48, width=64, fps=10)


def train_slow_model(root: Path) -> gb.Run:
    """Train `SlowEncoder` for one epoch."""
    names = write_videos(root / "labelled", clips=8)
    rows = [
        {"path": name, "label": "ab"[at % 2], "split": "train" if at < 6 else "val"} for at, name in enumerate(names)
    ]
    clips = gb.Manifest.from_table(rows, videos=root / "labelled")
    data = gb.preprocess(clips, out=root / "data", modalities=["rgb"], rgb=RgbSpec(short_side_px=48), max_cpus=1)
    settings = {"model.encoders.rgb": f"{__name__}:SlowEncoder", "input.frames": 2, "epochs": 1, "predict_by": "fused"}
    config = gb.recipes.small_cpu().with_settings(settings)
    return gb.fit(data, config, method="uni:rgb", out=root / "run", compute=gb.ComputeConfig(in_process=True))


def run() -> None:
    """Run the command, which takes these few clips for work that is worth many machines."""
    job_estimate.WORTH_TRYING = 1
    ray_rows.WORTH_A_CPU_S = 1e-3
    decoding_tasks.CLIPS_PER_TASK = 1
    ray_gpus.decode_clips = decode_clips
    ray_writer.write_shard = write_shard
    sys.exit(main())
