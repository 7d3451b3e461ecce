"""The curves of a run at MLflow.

Everything goes through ``MlflowClient``. ``mlflow.start_run`` and ``mlflow.end_run`` act on the active run of the
process, or on the one that ``MLFLOW_RUN_ID`` names, and those belong to the caller.
"""

import os
import re
import time
from collections.abc import Mapping
from typing import Any

from gblend.config.settings import flatten_settings
from gblend.runs.tracking.log_service import RECORD_CURVE, STEP_CURVE, ServiceRunIds


class MLflow:
    """A run at MLflow. Its environment variables name the tracking server and the experiment."""

    def __init__(self, ids: ServiceRunIds, *, run: str, settings: Mapping[str, Any], group: str | None) -> None:
        from mlflow import MlflowClient
        from mlflow.environment_variables import MLFLOW_ENABLE_SYSTEM_METRICS_LOGGING

        self._client, self._settings, run_id = MlflowClient(), settings, ids.get("mlflow")
        if run_id is None:
            self._run_id = _create_run(self._client, name=run, parent=group)
            ids.set("mlflow", self._run_id)
            self.records = self.step = 0
        else:
            self._run_id = run_id
            self._client.update_run(run_id, status="RUNNING")
            self.records, self.step = 1 + self._last_of(RECORD_CURVE), self._last_of(STEP_CURVE)
        self._monitor = None
        if MLFLOW_ENABLE_SYSTEM_METRICS_LOGGING.get():
            from mlflow.system_metrics.system_metrics_monitor import SystemMetricsMonitor  # It needs psutil.

            self._monitor = SystemMetricsMonitor(self._run_id, resume_logging=run_id is not None)
            self._monitor.start()

    def _last_of(self, curve: str) -> int:
        history = self._client.get_metric_history(self._run_id, curve)
        return max((round(metric.value) for metric in history), default=-1)

    def write(self, number: int, epoch: int, values: Mapping[str, float]) -> None:
        """Store the values of one record."""
        from mlflow.entities import Param

        if number == 0:  # Here, because a failed write is repeated.
            params = [Param(name, str(value)) for name, value in flatten_settings(self._settings).items()]
            self._client.log_batch(self._run_id, params=params)
        self._log({**values, RECORD_CURVE: float(number)}, epoch)

    def write_step(self, step: int, values: Mapping[str, float]) -> None:
        """Store the values of some steps."""
        self._log({**values, STEP_CURVE: float(step)}, step)

    def _log(self, values: Mapping[str, float], position: int) -> None:
        from mlflow.entities import Metric

        now_ms = int(1000 * time.time())
        metrics = [Metric(re.sub(r"[^\w\-. :/]", "_", name), value, now_ms, position) for name, value in values.items()]
        self._client.log_batch(self._run_id, metrics=metrics)

    def close(self) -> None:
        """Mark the run as finished."""
        if self._monitor is not None:
            self._monitor.finish()
        self._client.set_terminated(self._run_id)


def create_parent(name: str) -> str:
    """Create the parent of the runs of a comparison or a search, below the caller's run if any. Return its id."""
    import mlflow

    client, active = mlflow.MlflowClient(), mlflow.active_run()
    run_id = _create_run(client, name=name, parent=active.info.run_id if active else os.environ.get("MLFLOW_RUN_ID"))
    client.set_terminated(run_id)
    return run_id


def _create_run(client: Any, *, name: str, parent: str | None) -> str:
    from mlflow.tracking.context.registry import resolve_tags

    tags = resolve_tags({"mlflow.parentRunId": parent} if parent else {})  # It adds the user, script and commit.
    return client.create_run(_experiment_id(client), tags=tags, run_name=name).info.run_id


def _experiment_id(client: Any) -> str | None:
    """Return the experiment that ``mlflow.start_run`` would use. ``mlflow.set_experiment`` sets the first variable."""
    from mlflow.tracking.default_experiment.registry import get_experiment_id

    if experiment_id := os.environ.get("MLFLOW_EXPERIMENT_ID"):
        return experiment_id
    if name := os.environ.get("MLFLOW_EXPERIMENT_NAME"):
        experiment = client.get_experiment_by_name(name)
        return experiment.experiment_id if experiment else client.create_experiment(name)
    return get_experiment_id()
