"""Ray Train's public callbacks reach neither its controller nor the start of a group.

This module is imported for runs on a single worker too, which must work even if these names are gone.
"""

import logging
from typing import Any

import ray.train.torch

from gblend.ray_internals.names import find, missing_text, require

logger = logging.getLogger(__name__)

FOR_GROUPS = (
    "ray.train.v2._internal.execution.callback:ControllerCallback.after_controller_start",
    "ray.train.v2._internal.execution.controller.controller:TrainController.abort",
)
"""What `gblend.workers.ray_group` needs to stop a group. An override of a former hook would never be called."""

FOR_START = (
    "ray.train.v2._internal.exceptions:WorkerGroupStartupFailedError",
    "ray.train.v2._internal.execution.callback:WorkerGroupCallback.before_init_train_context",
    "ray.train.v2._internal.execution.callback:WorkerGroupCallback.on_worker_group_start",
    "ray.train.v2._internal.execution.worker_group.worker:Worker.execute_async",
)
"""What it needs to explain why a group does not start, and to free its resources then."""

ControllerCallback: Any = find("ray.train.v2._internal.execution.callback:ControllerCallback") or object
WorkerGroupCallback: Any = find("ray.train.v2._internal.execution.callback:WorkerGroupCallback") or object
WorkerGroupStartupFailedError: Any = find("ray.train.v2._internal.exceptions:WorkerGroupStartupFailedError")


def require_groups() -> None:
    """Raise `ClusterError` unless the installed Ray has all names of `FOR_GROUPS`."""
    for name in FOR_GROUPS:
        require(name, needed_for="several --workers")


def can_check_start() -> bool:
    """Return whether the installed Ray has all names of `FOR_START`, and warn if not."""
    missing = [name for name in FOR_START if find(name) is None]
    if missing:
        purpose = "ending and explaining a failed start of several --workers, but not for training"
        logger.warning(f"warning: {missing_text(missing[0], needed_for=purpose)}")
    return not missing


class GroupTrainer(ray.train.torch.TorchTrainer):
    """Ray's trainer without the process that would hand out datasets: the workers read the clips themselves.

    If either private name is gone, that process only costs time.
    """

    def _create_default_callbacks(self) -> list[Any]:
        unused = find("ray.train.v2._internal.callbacks.datasets:DatasetsCallback")
        return [each for each in super()._create_default_callbacks() if type(each) is not unused]
