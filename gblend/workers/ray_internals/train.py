"""Ray Train's public callbacks reach neither its controller nor the start of a group."""

from typing import Any

import ray.train.torch
from ray.train.v2._internal.callbacks.datasets import DatasetsCallback
from ray.train.v2._internal.exceptions import WorkerGroupStartupFailedError
from ray.train.v2._internal.execution.callback import ControllerCallback, WorkerGroupCallback

__all__ = ["ControllerCallback", "GroupTrainer", "WorkerGroupCallback", "WorkerGroupStartupFailedError"]


class GroupTrainer(ray.train.torch.TorchTrainer):
    """Ray's trainer without the process that would hand out datasets: the workers read the clips themselves."""

    def _create_default_callbacks(self) -> list[Any]:
        return [each for each in super()._create_default_callbacks() if not isinstance(each, DatasetsCallback)]
