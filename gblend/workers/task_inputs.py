"""The inputs of a task. They are apart from their check, which needs Ray."""

from dataclasses import dataclass

from gblend.config import TrainConfig


@dataclass(frozen=True, kw_only=True, slots=True)
class TaskInputs:
    """What a task reads outside of the job's output (`gblend.workers.task_expectations`)."""

    data: str
    config: TrainConfig | None = None
    """Settings of the model that it makes."""
    method: str = ""
    run: str = ""
    """A finished run that it loads."""
    code: tuple[str, ...] = ()
    """Custom code of that run, each as ``module:name``."""
    modalities: tuple[str, ...] = ()
    """Modalities of that run."""
