"""Ray Train's public callbacks reach neither its controller nor the start of a group.

This module is imported for runs on a single worker too, which must work even if these names are gone.
"""

from typing import Any

import ray.train.torch

from gblend.ray_internals.names import find, require

FOR_GROUPS = (
    "ray.train.v2._internal.exceptions:WorkerGroupStartupFailedError",
    "ray.train.v2._internal.execution.callback:ControllerCallback.after_controller_start",
    "ray.train.v2._internal.execution.callback:WorkerGroupCallback.before_init_train_context",
    "ray.train.v2._internal.execution.callback:WorkerGroupCallback.on_worker_group_start",
    "ray.train.v2._internal.execution.controller.controller:TrainController.abort",
    "ray.train.v2._internal.execution.worker_group.worker:Worker.execute_async",
)
"""What `gblend.workers.ray_group` catches, overrides and calls. An override of a former hook would never be called."""

ControllerCallback: Any = find("ray.train.v2._internal.execution.callback:ControllerCallback") or object
WorkerGroupCallback: Any = find("ray.train.v2._internal.execution.callback:WorkerGroupCallback") or object
WorkerGroupStartupFailedError: Any = find("ray.train.v2._internal.exceptions:WorkerGroupStartupFailedError")


def require_groups() -> None:
    """Raise `ClusterError` unless the installed Ray has all names of `FOR_GROUPS`."""
    for name in FOR_GROUPS:
        require(name, needed_for="several --workers")


class GroupTrainer(ray.train.torch.TorchTrainer):
    """Ray's trainer without the process that would hand out datasets: the workers read the clips themselves.

    If either private name is gone, that process only costs time.
    """

    def _create_default_callbacks(self) -> list[Any]:
        unused = find("ray.train.v2._internal.callbacks.datasets:DatasetsCallback")
        return [each for each in super()._create_default_callbacks() if type(each) is not unused]
