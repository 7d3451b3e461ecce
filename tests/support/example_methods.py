"""The methods of ``examples/methods``, each killed once within an epoch, and their training on two workers."""

import os
import signal
import sys
from dataclasses import dataclass
from pathlib import Path

import torch

import gblend as gb
from examples.methods.mla import Mla
from examples.methods.opm import Opm
from examples.methods.pmr import Pmr
from examples.methods.relearn import Relearn
from examples.methods.resample import Resample
from gblend.methods import method_name

CONFIG = (
    gb.recipes.features()
    .with_settings(
        {"modalities": ["a", "b"], "epochs": 4, "min_epoch_steps": 0, "batch_size": 17, "model.tensor_width": 32}
    )
    .with_settings({"optim.learning_rate": 0.01})
)

EXACT = CONFIG.with_settings(
    {
        "epochs": 3,
        "model.tensor_dropout": (0.0, 0.0),
        "model.fused_dropout": 0.0,
        "optim.name": "sgd",
        "optim.learning_rate": 0.05,
    }
)
"""Dropout depends on the division of a batch, and Adam magnifies the rounding of small gradients."""

OPTIONS = {Pmr: {}, Mla: {}, Opm: {"warmup_epochs": 1}, Relearn: {"every": 2}, Resample: {"warmup_epochs": 1}}

METHODS = {kind.__name__: method_name(kind(**options)) for kind, options in OPTIONS.items()}


@dataclass
class KillOnce(gb.StepHook):
    marker: Path

    def before_step(self, step):
        if (step.epoch, step.number) == (2, 5) and not self.marker.exists():
            self.marker.touch()
            os.kill(os.getpid(), signal.SIGKILL)


class Killed:
    def step_hooks(self, model, config, runs):
        return [*super().step_hooks(model, config, runs), KillOnce(Path(f"{type(self).__name__}.killed"))]


KILLED = []
for kind, options in OPTIONS.items():
    name = f"Killed{kind.__name__}"
    globals()[name] = type(name, (Killed, kind), {"__module__": __name__})
    KILLED.append(globals()[name](**options))


def train(name, data, out, config=EXACT):
    runner = gb.Runner(data=gb.load_run_data(data, config), config=config, data_path=data)
    return runner.run(gb.RunSpec(method=METHODS[name], seed=0), f"{out}/{name}")


if __name__ == "__main__":
    rank, data, out = sys.argv[1:]
    torch.set_num_threads(1)
    torch.distributed.init_process_group("gloo", init_method=f"file://{out}/group", rank=int(rank), world_size=2)
    for name in METHODS:
        train(name, data, out)
    torch.distributed.destroy_process_group()
