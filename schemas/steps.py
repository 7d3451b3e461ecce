"""The lines of ``steps.jsonl``. They have times, so unlike the other files of a run, it differs between repetitions."""

import math
from dataclasses import dataclass, field
from typing import Any, Literal

STEPS_FILE = "steps.jsonl"

StepStage = Literal["epochs", "probes", "refit"]
"""What the steps train: the model of the run, its probes, or a new fused head."""

ACTIVITIES = ("steps", "waiting", "probes", "measuring", "checkpoints")
"""What the time of a run is divided into. ``probes`` include their own waiting for data, and their measurements."""


@dataclass(frozen=True, kw_only=True, slots=True)
class StepRecord:
    """The steps since the previous line, on all workers together."""

    step: int
    """Finished steps of all stages."""
    stage: StepStage
    epoch: float
    """Finished epochs of what the stage trains."""
    loss: dict[str, float]
    """Mean training loss of every trained head, without its loss weight."""
    learning_rate: float
    gradient_norm: dict[str, float]
    """Of every trained encoder in the last step, before clipping. For probes, that of the unimodal one."""
    clips_per_s: float
    """Speed of the steps, with their waiting for data."""
    waiting_fraction: float
    """Part of that time in which the workers waited for the last part of a batch."""
    gpu_memory_bytes: int | None
    """Most memory that PyTorch has allocated on one GPU; None on CPUs."""
    seconds: dict[str, float] = field(default_factory=dict)
    """Time of the whole run so far, for each of `ACTIVITIES`."""


def step_record(values: dict[str, Any]) -> StepRecord:
    """Read a line. A number that is not finite is null there."""
    restored: dict[str, Any] = {
        key: {name: math.nan if value is None else value for name, value in values[key].items()}
        for key in ("loss", "gradient_norm")
    }
    return StepRecord(**{**values, **restored})
