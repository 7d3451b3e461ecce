"""The curves of a run at Weights & Biases."""

import importlib
import secrets
from collections.abc import Mapping
from typing import Any

from gblend.runs.tracking.log_service import RECORD_CURVE, STEP_CURVE, ServiceRunIds
from gblend.runs.upgrades import count_wandb_records


class WeightsAndBiases:
    """A run at Weights & Biases, whose environment variables name the project."""

    def __init__(self, ids: ServiceRunIds, *, run: str, settings: Mapping[str, Any], group: str | None) -> None:
        wandb: Any = importlib.import_module("wandb")
        run_id = ids.get("wandb") or secrets.token_hex(8)
        ids.set("wandb", run_id)
        # Only ``create_new`` leaves an active run of the caller alone. Without one, this run becomes the active one,
        # to which a custom hook can send values with `wandb.log`.
        reinit = "default" if wandb.run is None else "create_new"
        self._run = wandb.init(id=run_id, name=run, config=dict(settings), group=group, resume="allow", reinit=reinit)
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
