"""Experiment trackers for tests, and the curves that they have received.

TensorBoard and MLflow are the real ones. Weights & Biases has no local server, so it has a stand-in.
"""

import sys
from collections import defaultdict
from importlib.machinery import ModuleSpec
from pathlib import Path
from typing import Any

import pytest

from gblend.runs.tracking.log_service import RECORD_CURVE, STEP_CURVE, ServiceRunIds

COUNTERS = (RECORD_CURVE, STEP_CURVE, "epoch")

Curves = dict[str, list[tuple[int, float]]]
"""Position and value of the points of every curve, in the order of their arrival."""


class FakeWandb:
    """The functions of wandb 0.31 that gblend uses, with their signatures."""

    def __init__(self) -> None:
        self.__spec__ = ModuleSpec("wandb", None)
        self.rows: dict[str, list[dict]] = {}
        self.axes: dict[str, str] = {}
        self.configs: dict[str, Any] = {}
        self.groups: list[str | None] = []
        self.active: list[FakeWandbRun] = []
        self.is_down = False

    @property
    def run(self) -> "FakeWandbRun | None":
        return self.active[0] if self.active else None

    def init(self, *, id=None, name=None, config=None, group=None, resume=None, reinit=None) -> "FakeWandbRun":
        self.require_connection()
        if reinit == "finish_previous":
            self.active.clear()
        elif self.active and reinit != "create_new":
            return self.active[-1]
        self.groups.append(group)
        self.configs[id] = config
        self.active.append(FakeWandbRun(self, self.rows.setdefault(id, [])))
        return self.active[-1]

    def require_connection(self) -> None:
        if self.is_down:
            raise ConnectionError("no response\nfrom the server")


class FakeWandbRun:
    """A run at the service: one row per step. Steps can only increase."""

    def __init__(self, service: FakeWandb, rows: list[dict]) -> None:
        self.service, self.rows = service, rows
        self.summary = {name: value for row in rows for name, value in row.items()}

    @property
    def step(self) -> int:
        return len(self.rows)

    def define_metric(self, name, step_metric=None, step_sync=None, hidden=None, summary=None, overwrite=None) -> None:
        self.service.axes[name] = step_metric

    def log(self, data: dict[str, Any], step: int | None = None, commit: bool | None = None) -> None:
        assert (step, commit) == (None, True)
        self.service.require_connection()
        self.rows.append(data)

    def finish(self, exit_code: int | None = None) -> None:
        self.service.active.remove(self)


def use_trackers(patch: pytest.MonkeyPatch, folder: Path) -> FakeWandb:
    """Let MLflow write to a folder, and return the stand-in for Weights & Biases."""
    patch.setenv("MLFLOW_TRACKING_URI", (folder / "mlruns").as_uri())
    patch.setenv("MLFLOW_ALLOW_FILE_STORE", "true")  # Creating a database takes seconds.
    patch.setenv("MLFLOW_DISABLE_TELEMETRY", "true")
    patch.setitem(sys.modules, "wandb", wandb := FakeWandb())
    return wandb


def curves_at(tracker: str, run: str | Path) -> Curves:
    """Return what a tracker has of the run in a directory."""
    run_id = ServiceRunIds(f"{run}/logs.json").get(tracker)
    curves: Curves = defaultdict(list)
    if tracker == "tensorboard":
        from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

        events = EventAccumulator(f"{run}/tensorboard").Reload()
        for name in events.Tags()["scalars"]:
            curves[name] = [(event.step, event.value) for event in events.Scalars(name)]
    elif tracker == "mlflow":
        client = pytest.importorskip("mlflow").MlflowClient()
        for name in client.get_run(run_id).data.metrics:
            history = sorted(client.get_metric_history(run_id, name), key=lambda metric: metric.timestamp)
            curves[name] = [(metric.step, metric.value) for metric in history]
    else:
        assert tracker == "wandb"
        wandb: Any = sys.modules["wandb"]
        for row in wandb.rows[run_id]:
            for name in row.keys() - COUNTERS:
                curves[name].append((row[wandb.axes[name]], row[name]))
    return {name: points for name, points in curves.items() if name not in COUNTERS}
