"""Curves of a run in TensorBoard, MLflow and Weights & Biases, besides ``history.jsonl`` and ``steps.jsonl``.

Worker 0 logs the records of a run in a fixed order. A resumed run logs all of them again, from the first. Each service
knows how many records it has, so that no point is missing and none appears twice. A service that does not respond does
not stop the training: the records that it lacks are sent with the next one. The last record is the run's result.

A run that is tried again after a divergence replaces records that the services have. MLflow and Weights & Biases cannot
delete points, so they get the new ones in addition (`RunLog.replace_later`).

The runs of a comparison or a search are children of one run at MLflow, and a group at Weights & Biases. TensorBoard
groups them by their directories.
"""

import importlib.util
import logging
import math
import os
import secrets
import sys
import time
from bisect import bisect_right
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from gblend.errors import InputError
from gblend.runs.tracking.curves import Record, curve_points
from gblend.runs.tracking.log_service import LogService, ServiceRunIds
from gblend.runs.tracking.mlflow_log import MLflow, create_parent
from gblend.runs.tracking.tensorboard_files import TensorBoard
from gblend.runs.tracking.wandb_log import WeightsAndBiases
from gblend.schemas.run import EpochRecord, RunResult
from gblend.schemas.steps import StepRecord

logger = logging.getLogger(__name__)

LOGS_FILE, TENSORBOARD_DIRECTORY = "logs.json", "tensorboard"
"""Files in the run directory: ids of the run at the services, and the event files of TensorBoard."""

PAUSE_FACTOR, QUICK_S = 9.0, 1.0
"""After a failure that took longer than ``QUICK_S``, a service is left alone for ``PAUSE_FACTOR`` times the excess.
Clients wait a minute or more before they give up, and the training waits with them."""


def require_packages(names: Sequence[str]) -> None:
    """Raise `InputError` unless the packages of these services are installed."""
    for name in names:
        if importlib.util.find_spec(name) is None:
            raise InputError(
                f"log {name} needs the package {name}, which is not installed here; "
                f"pip install 'gblend[{name}]' on all nodes, or leave it out of --log"
            )


@dataclass(kw_only=True)
class RunLog:
    """Sends the records of one run to some services.

    A service is opened when there is something to send, so that a failure at the start is handled like any other.
    """

    open_service: Mapping[str, Callable[[], LogService]]
    """Functions that open a service, by its name."""
    records: list[Record] = field(default_factory=list)
    steps: Sequence[StepRecord] = ()
    """The step records.
    Their owner appends to the sequence, and then calls `write`."""
    objectives: Mapping[int, float] | None = None
    """The curve ``objective`` of a trial, by epoch. It is measured after the epoch's record, which waits for it."""
    _services: dict[str, LogService] = field(default_factory=dict)
    _paused_until_s: dict[str, float] = field(default_factory=dict)
    _valid_records: int = sys.maxsize
    _valid_step: int = sys.maxsize
    """What a service has beyond this number of records, and beyond this step, is from a former attempt."""

    def write(self, *records: Record) -> None:
        """Log new records, and older ones that a service lacks."""
        self.records += records
        for name in self.open_service:
            if time.monotonic() >= self._paused_until_s.get(name, -math.inf):
                self._send(name)

    def replace_later(self, *, step: int | None = None) -> None:
        """Send the records that come from now on, and the steps after ``step``, even if a service has as many."""
        self._valid_records = min(self._valid_records, len(self.records))
        if step is not None:
            self._valid_step = step
        for service in self._services.values():
            service.records = min(service.records, len(self.records))
            if step is not None:
                service.step = min(service.step, step)

    def close(self) -> None:
        """Send the remaining records and close the services."""
        for name in self.open_service:
            if not self._send(name):
                continue
            try:
                self._services[name].close()
            except Exception as error:
                logger.info(f"log {name} could not be closed: {_one_line(error)}")

    def _open(self, name: str) -> LogService:
        service = self.open_service[name]()
        service.records, service.step = min(service.records, self._valid_records), min(service.step, self._valid_step)
        return service

    def _send(self, name: str) -> bool:
        """Send the missing records to a service, and return whether it has taken them."""
        started_s = time.monotonic()
        try:
            if name not in self._services:
                self._services[name] = self._open(name)
            service = self._services[name]
            while service.records < len(self.records):
                record = self.records[service.records]
                points = curve_points(record)
                if self.objectives is not None and isinstance(record, EpochRecord) and record.epoch > 0:
                    if record.epoch not in self.objectives:
                        break
                    points["objective"] = self.objectives[record.epoch]
                epoch = record.epochs if isinstance(record, RunResult) else record.epoch
                service.write(service.records, epoch, points)
                service.records += 1
            for record in self.steps[bisect_right(self.steps, service.step, key=lambda each: each.step) :]:
                service.write_step(record.step, curve_points(record))
                service.step = record.step
            if isinstance(service, TensorBoard):  # One upload for all records, of which a resumed run has many.
                service.flush()
        except Exception as error:  # Whatever fails at a service, the training continues.
            ended_s = time.monotonic()
            self._paused_until_s[name] = ended_s + PAUSE_FACTOR * max(0.0, ended_s - started_s - QUICK_S)
            if name in self._services:
                missing = len(self.records) - self._services[name].records
                missing += sum(record.step > self._services[name].step for record in self.steps)
                problem = f"lacks {missing or 'its last'} records, which are kept for later"
            else:
                problem = "cannot be opened, which is tried again later"
            logger.info(f"log {name} {problem}: {_one_line(error)}")
            return False
        return True


def open_group(names: Sequence[str], directory: str) -> None:
    """Create the group of a comparison or a search at the services; on the driver, or each worker would create one."""
    ids, title = ServiceRunIds(f"{directory}/{LOGS_FILE}"), directory.rstrip("/").rpartition("/")[2]
    if "wandb" in names and ids.get("wandb") is None and not os.environ.get("WANDB_RUN_GROUP"):
        ids.set("wandb", f"{title}-{secrets.token_hex(3)}")  # Other directories may have the same name.
    if "mlflow" in names and ids.get("mlflow") is None:
        try:
            run_id = create_parent(title)
        except Exception as error:  # Whatever fails at a service, the training continues.
            logger.warning(f"log mlflow cannot be opened, so the next runs get no parent run: {_one_line(error)}")
        else:
            ids.set("mlflow", run_id)


def open_log(names: Sequence[str], directory: str, *, run: str, settings: Mapping[str, Any], group: str = "") -> RunLog:
    """Return the log of a new or resumed run; on worker 0 only.

    The run continues at the services as long as its directory exists. They show the name ``run`` and the settings of
    ``config.json``. A service's failures are noted in the log of gblend. ``group`` is the directory of
    `open_group`.
    """
    ids = ServiceRunIds(f"{directory}/{LOGS_FILE}")

    def group_at(service: str) -> str | None:
        return ServiceRunIds(f"{group}/{LOGS_FILE}").get(service) if group else None

    services: dict[str, Callable[[], LogService]] = {
        "tensorboard": lambda: TensorBoard(f"{directory}/{TENSORBOARD_DIRECTORY}"),
        "mlflow": lambda: MLflow(ids, run=run, settings=settings, group=group_at("mlflow")),
        "wandb": lambda: WeightsAndBiases(ids, run=run, settings=settings, group=group_at("wandb")),
    }
    return RunLog(open_service={name: services[name] for name in names})


def _one_line(error: Exception) -> str:
    return " ".join(str(error).split()) or type(error).__name__
