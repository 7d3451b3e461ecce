"""Custom code for tests of searches, which workers import."""

import os
import signal
from pathlib import Path

import gblend as gb


class Preempt(gb.StepHook):
    """Kills its worker once before each of the epochs 2 to 4. Files in a folder remember that."""

    def __init__(self, marks: str) -> None:
        self.marks = marks

    def before_epoch(self, epoch):
        mark = Path(self.marks, f"lost-{epoch.number}")
        if epoch.config.optim.learning_rate > 1e-3 and epoch.number in (1, 2, 3) and not mark.exists():
            mark.touch()
            os.kill(os.getpid(), signal.SIGKILL)


class OnSpot(gb.Method):
    """Equal weights on a machine that is preempted. The name of the recipe is the folder for `Preempt`."""

    def step_hooks(self, model, config, runs):
        return [Preempt(config.name)]


def two_points(draw, config, heads):
    """One trial that learns nothing, and a better one with more epochs than the recipe, which is preempted."""
    dropout = draw.choice("model.tensor_dropout", [(0.0, 0.1), (0.2, 0.5)])
    rate, epochs = (1e-2, 4) if dropout == (0.0, 0.1) else (1e-7, 3)
    settings = {"model.tensor_dropout": dropout, "optim.learning_rate": rate, "epochs": epochs}
    return gb.TrialConfig(method=OnSpot(), settings={**settings, "model.tensor_width": 32})
