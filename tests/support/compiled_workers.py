"""Two workers train `online` on trunks that fill several buckets of DDP, and half the clips lack audio."""

import gc
import os
import signal
import weakref
from dataclasses import replace
from pathlib import Path

import torch
import torch.distributed as dist
from torch.optim.optimizer import register_optimizer_step_post_hook

from gblend.config import BlendConfig, ComputeConfig, OptimConfig
from gblend.methods import RunSpec
from gblend.networks.model import BlendModel
from gblend.runs.runner import Runner
from tests.support.tiny import tiny_config, tiny_data

MODEL = replace(tiny_config().model, visual_width=64, visual_layers=(1, 1), audio_width=64, audio_layers=(1, 1))
CONFIG = tiny_config(
    epochs=3,
    batch_size=12,
    missing="zero",
    precise_bn_iters=4,
    model=MODEL,
    optim=OptimConfig(learning_rate=0.003),
    blend=BlendConfig(first_epochs=1, next_epochs=1, refit_epochs=1, shrinkage=0.9),
)


def run_worker(rank: int, directory: Path, compiler: str, killed_at: int | None) -> None:
    """Train, and store the graphs so far at each update, and the probes' trunks that are alive after each epoch."""
    from torch._dynamo.utils import counters

    torch.set_num_threads(1)
    directory.mkdir(exist_ok=True)
    dist.init_process_group(
        "gloo", init_method=f"file://{directory}.{os.getppid()}.{killed_at}", rank=rank, world_size=2
    )
    graphs, alive, copies, branch = [], [], weakref.WeakSet(), BlendModel.branch

    def watched_branch(self, name):
        copied = branch(self, name)
        copies.update(copied.encoders.values())
        return copied

    def after_update(*_):
        graphs.append(counters["stats"]["unique_graphs"])
        if len(graphs) == killed_at:
            os.kill(os.getpid(), signal.SIGKILL)

    BlendModel.branch = watched_branch
    register_optimizer_step_post_hook(after_update)
    gc.disable()
    data = replace(tiny_data(train=50, absent={"logmel": [0, 1, 4, 5, 8]}), modalities=("rgb", "logmel"))
    data.train._present["logmel"][10::2] = False
    for clips in (data.train, data.heldout):  # The audio trunk must learn in a dozen steps.
        clips._arrays["logmel"][..., :20] *= 0.2 + clips.labels[:, None, None]
    runner = Runner(
        data=data,
        config=CONFIG,
        data_path="memory",
        compute=ComputeConfig(compile=compiler, checkpoint_every=1),
        after_epoch=lambda _: alive.append(len(copies)),
    )
    runner.run(RunSpec(method="online", seed=0), str(directory / "run"))
    facts = {"graphs": graphs, "alive": alive, "cached": counters["aot_autograd"]["autograd_cache_hit"]}
    torch.save(facts, directory / f"{rank}.pt")
    dist.destroy_process_group()
