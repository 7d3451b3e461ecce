"""Curves of a run in TensorBoard, MLflow and Weights & Biases, besides ``history.jsonl`` and ``steps.jsonl``.

Worker 0 logs the records of a run in a fixed order. A resumed run logs all of them again, from the first. Each service
knows how many records it has, so that no point is missing and none appears twice. A service that does not respond does
not stop the training: the records that it lacks are sent with the next one. The last record is the run's result.

The runs of a comparison or a search are children of one run at MLflow, and a group at Weights & Biases. TensorBoard
groups them by their directories.
"""

import importlib
import importlib.util
import logging
import math
import os
import re
import secrets
import time
from bisect import bisect_right
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Protocol, runtime_checkable

from gblend.config.settings import flatten_settings
from gblend.errors import InputError
from gblend.runs.event_files import TensorBoard
from gblend.runs.upgrades import count_wandb_records
from gblend.schemas.run import EpochRecord, EstimateRecord, HeadScore, RunResult
from gblend.schemas.steps import StepRecord
from gblend.storage.documents import read_optional, write_json

logger = logging.getLogger(__name__)


RECORD_CURVE = "record"
STEP_CURVE = "step"
"""Extra curves with the numbers of the records and of the steps.
They show how much a service has received."""


@runtime_checkable
class LogService(Protocol):
    """Stores the curves of one run."""

    records: int
    """Number of records that the service has, which are the first ones of the run. The caller counts the writes."""
    step: int
    """Last step that the service has.
    The caller sets it."""

    def write_step(self, step: int, values: Mapping[str, float]) -> None:
        """Store the values of a `StepRecord`, by name of their curve."""
        ...

    def write(self, number: int, epoch: int, values: Mapping[str, float]) -> None:
        """Store the values of record ``number``, from 0, by name of their curve.

        ``epoch`` is their x value.
        """
        ...

    def close(self) -> None:
        """Mark the run as finished."""
        ...


@dataclass(frozen=True)
class ServiceRunIds:
    """A JSON file with the id of the run at each service, so that a resumed run continues there."""

    path: str

    def get(self, service: str) -> str | None:
        """Return the id of the run at a service; None if it has none yet."""
        return read_optional(self.path).get(service)

    def set(self, service: str, run_id: str) -> None:
        """Store the id of the run at a service."""
        write_json(self.path, {**read_optional(self.path), service: run_id})


class MLflow:
    """A run at MLflow. Its environment variables name the tracking server and the experiment."""

    def __init__(self, ids: ServiceRunIds, *, run: str, settings: Mapping[str, Any], group: str | None) -> None:
        mlflow: Any = importlib.import_module("mlflow")
        self._mlflow, self._settings, run_id = mlflow, settings, ids.get("mlflow")
        mlflow.end_run("KILLED")  # An earlier job in this process may have ended without closing its run.
        if run_id is None:
            tags = {"mlflow.parentRunId": group} if group else None
            self._run_id: str = mlflow.start_run(run_name=run, tags=tags).info.run_id
            ids.set("mlflow", self._run_id)
            self.records = self.step = 0
        else:
            self._run_id = mlflow.start_run(run_id=run_id).info.run_id
            self.records, self.step = 1 + self._last_of(RECORD_CURVE), self._last_of(STEP_CURVE)

    def _last_of(self, curve: str) -> int:
        history = self._mlflow.MlflowClient().get_metric_history(self._run_id, curve)
        return max((round(metric.value) for metric in history), default=-1)

    def write(self, number: int, epoch: int, values: Mapping[str, float]) -> None:
        """Store the values of one record."""
        if number == 0:
            self._mlflow.log_params(flatten_settings(self._settings))  # Here, because a failed write is repeated.
        self._log({**values, RECORD_CURVE: float(number)}, epoch)

    def write_step(self, step: int, values: Mapping[str, float]) -> None:
        """Store the values of some steps."""
        self._log({**values, STEP_CURVE: float(step)}, step)

    def _log(self, values: Mapping[str, float], position: int) -> None:
        allowed = {re.sub(r"[^\w\-. :/]", "_", name): value for name, value in values.items()}
        self._mlflow.log_metrics(allowed, step=position)

    def close(self) -> None:
        """Mark the run as finished."""
        self._mlflow.end_run()


class WeightsAndBiases:
    """A run at Weights & Biases, whose environment variables name the project."""

    def __init__(self, ids: ServiceRunIds, *, run: str, settings: Mapping[str, Any], group: str | None) -> None:
        wandb: Any = importlib.import_module("wandb")
        run_id = ids.get("wandb") or secrets.token_hex(8)
        ids.set("wandb", run_id)
        self._run = wandb.init(
            id=run_id, name=run, config=dict(settings), group=group, resume="allow", reinit="finish_previous"
        )
        self._defined: set[str] = set()
        self.records = count_wandb_records(self._run, RECORD_CURVE)
        self.step = self._run.summary.get(STEP_CURVE, 0)

    def write(self, number: int, epoch: int, values: Mapping[str, float]) -> None:
        """Store the values of one record."""
        self._log({**values, RECORD_CURVE: number}, "epoch", epoch)

    def write_step(self, step: int, values: Mapping[str, float]) -> None:
        """Store the values of some steps."""
        self._log({**values, RECORD_CURVE: self.records - 1}, STEP_CURVE, step)

    def _log(self, values: Mapping[str, float], axis: str, position: int) -> None:
        for name in values.keys() - self._defined:
            self._run.define_metric(name, step_metric=axis)
            self._defined.add(name)
        self._run.log({**values, axis: position}, commit=True)

    def close(self) -> None:
        """Mark the run as finished."""
        self._run.finish()


LOGS_FILE, TENSORBOARD_DIRECTORY = "logs.json", "tensorboard"
"""Files in the run directory: ids of the run at the services, and the event files of TensorBoard."""

ESTIMATE_CURVES = ("generalization", "overfitting", "ogr", "weights")
"""Fields of an `EstimateRecord` that are logged, with one curve per head."""

STEP_CURVES = ("learning_rate", "clips_per_s", "waiting_fraction", "gpu_memory_bytes")
STEP_PREFIXES = {"epochs": "steps", "probes": "probe_steps", "refit": "refit_steps"}
"""Fields of a `StepRecord` with one curve each, and the first part of the names of its curves, by stage."""

PAUSE_FACTOR, QUICK_S = 9.0, 1.0
"""After a failure that took longer than ``QUICK_S``, a service is left alone for ``PAUSE_FACTOR`` times the excess.
Clients wait a minute or more before they give up, and the training waits with them."""

Record = EpochRecord | EstimateRecord | RunResult


def require_packages(names: Sequence[str]) -> None:
    """Raise `InputError` unless the packages of these services are installed."""
    for name in names:
        if importlib.util.find_spec(name) is None:
            raise InputError(
                f"log {name} needs the package {name}, which is not installed here; "
                f"pip install 'gblend[{name}]' on all nodes, or leave it out of --log"
            )


def curve_points(record: Record | StepRecord) -> dict[str, float]:
    """Return the values of a record that are logged, by name of the curve."""
    if isinstance(record, EpochRecord):
        values = {
            f"{part}/{head}/{name}": value
            for part, scores in (("train", record.train), ("heldout", record.heldout))
            for head, score in scores.items()
            for name, value in {"loss_nats": score.loss_nats, **score.metrics}.items()
        }
        if record.val is not None:
            of_val = {"loss_nats": record.val.loss_nats, **record.val.metrics}
            values |= {f"val/{name}": value for name, value in of_val.items()}
        values |= {f"loss_weight/{head}": weight for head, weight in record.weights.items()}
        values |= {f"values/{name}": value for name, value in record.values.items()}
        values["learning_rate"] = record.learning_rate
    elif isinstance(record, StepRecord):
        values = {f"loss/{head}": loss for head, loss in record.loss.items()}
        values |= {f"gradient_norm/{name}": norm for name, norm in record.gradient_norm.items()}
        values |= {name: value for name in STEP_CURVES if (value := getattr(record, name)) is not None}
        values = {f"{STEP_PREFIXES[record.stage]}/{name}": value for name, value in values.items()}
    elif isinstance(record, RunResult):
        values = {
            f"final/{part}/{name}": value
            for part, score in _final_scores(record).items()
            for name, value in {"loss_nats": score.loss_nats, **score.metrics}.items()
        }
    else:
        values = {
            f"estimate/{name}/{head}": value
            for name in ESTIMATE_CURVES
            for head, value in zip(record.heads, getattr(record, name), strict=True)
        }
    return {name: value for name, value in values.items() if math.isfinite(value)}


def _final_scores(result: RunResult) -> dict[str, HeadScore]:
    """Return the scores by ``SPLIT/HEAD``, and the primary score by ``SPLIT``, a name that all methods share."""
    scores = {f"{split}/{head}": score for split, heads in result.scores.items() for head, score in heads.items()}
    return scores | {split: score for split in result.scores if (score := result.primary_score(split)) is not None}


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

    def write(self, *records: Record) -> None:
        """Log new records, and older ones that a service lacks."""
        self.records += records
        for name in self.open_service:
            if time.monotonic() >= self._paused_until_s.get(name, -math.inf):
                self._send(name)

    def close(self) -> None:
        """Send the remaining records and close the services."""
        for name in self.open_service:
            if not self._send(name):
                continue
            try:
                self._services[name].close()
            except Exception as error:
                logger.info(f"log {name} could not be closed: {_one_line(error)}")

    def _send(self, name: str) -> bool:
        """Send the missing records to a service, and return whether it has taken them."""
        started_s = time.monotonic()
        try:
            if name not in self._services:
                self._services[name] = self.open_service[name]()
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
            mlflow: Any = importlib.import_module("mlflow")
            run_id = mlflow.start_run(run_name=title, nested=True).info.run_id  # The caller may have an active run.
            mlflow.end_run()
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
