"""What every service that stores curves has in common: its interface, and the id of a run there."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Protocol, runtime_checkable

from gblend.storage.documents import read_optional, write_json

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
