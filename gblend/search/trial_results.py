"""Results of the trials of a search: their objective and cost, the best trial, and the file ``trials.parquet``.

The objective is the main metric of the recipe's predictor on val or the holdout set, measured after every epoch. No
trial is scored on the split of the final comparison. The cost is counted in branch epochs, as in a comparison. It
includes estimates of weights and finished runs that the trial builds on.
"""

import io
import json
import math
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass
from typing import Any, Literal

import pyarrow as pa
import pyarrow.parquet as pq

from gblend.errors import InputError, JobError
from gblend.results.score_label import ScoreLabel
from gblend.search.sampling import Point
from gblend.search.trial_config import TrialConfig
from gblend.storage.documents import finite_or_null
from gblend.storage.files import write_bytes

TrialState = Literal["running", "finished", "stopped", "failed"]
"""``stopped`` means that the scheduler stopped the trial before its last epoch."""


@dataclass(frozen=True, kw_only=True, slots=True)
class TrialEpoch:
    """Objective and cost of a trial after an epoch."""

    epoch: int
    """Number of finished epochs."""
    super_epoch: int
    """Number of super-epochs that have begun, or 1 if the method has none."""
    value: float
    """Objective. Higher is better."""
    branch_epochs: float
    """Cost so far in branch epochs, with estimates of weights and runs that the trial builds on."""
    seconds: float
    """Wall time so far, with estimates and evaluation, but without runs that the trial builds on."""
    passes: int = 1
    """The setting ``epoch_passes``. An epoch costs a branch epoch for each pass."""

    @property
    def estimation_epochs(self) -> float:
        """The part of `branch_epochs` that was spent on estimating weights."""
        return self.branch_epochs - self.passes * self.epoch


@dataclass(frozen=True, kw_only=True, slots=True)
class Trial:
    """A training run of a search, with its results so far."""

    number: int
    """From 0."""
    point: Point
    """Values drawn from the search space."""
    trial_config: TrialConfig
    """Method and settings at this point."""
    seed: int
    state: TrialState
    reason: str = ""
    """Why it failed, in one line."""
    failure: str = ""
    """The kind of its failure (`gblend.workers.restarts.FailureKind`); empty if there is none, or it is unknown."""
    split: str = "val"
    """What the objective is measured on: ``val`` or ``holdout``."""
    metric: str = ""
    """Name of the objective, empty before the first epoch ends."""
    reached: tuple[TrialEpoch, ...] = ()
    directory: str = ""
    """Its run directory is ``run`` in it."""
    checkpoint: str = ""
    """Path of the final weights if the trial is finished, otherwise of the last saved state."""

    @property
    def last(self) -> TrialEpoch | None:
        """Results after the last epoch so far; None before the first epoch ends."""
        return self.reached[-1] if self.reached else None

    @property
    def objective(self) -> float:
        """Objective after the last epoch so far, NaN before the first epoch ends."""
        return math.nan if self.last is None else self.last.value

    @property
    def branch_epochs(self) -> float:
        """Cost so far in branch epochs."""
        return 0.0 if self.last is None else self.last.branch_epochs


TRIALS_SCHEMA = pa.schema(
    [
        pa.field("trial", pa.int32(), nullable=False),
        pa.field("state", pa.string(), nullable=False),
        pa.field("reason", pa.string(), nullable=False),
        pa.field("method", pa.string(), nullable=False),
        pa.field("seed", pa.int64(), nullable=False),
        pa.field("metric", pa.string(), nullable=False),
        pa.field("objective", pa.float64()),
        pa.field("epochs", pa.int32(), nullable=False),
        pa.field("branch_epochs", pa.float64(), nullable=False),
        pa.field("estimation_epochs", pa.float64(), nullable=False),
        pa.field("seconds", pa.float64(), nullable=False),
        pa.field("settings", pa.string(), nullable=False),
        pa.field("point", pa.string(), nullable=False),
        pa.field(
            "reached",
            pa.list_(
                pa.struct(
                    [
                        pa.field("epoch", pa.int32(), nullable=False),
                        pa.field("super_epoch", pa.int32(), nullable=False),
                        pa.field("value", pa.float64()),
                        pa.field("branch_epochs", pa.float64(), nullable=False),
                        pa.field("seconds", pa.float64(), nullable=False),
                        pa.field("passes", pa.int32(), nullable=False),
                    ]
                )
            ),
            nullable=False,
        ),
        pa.field("directory", pa.string(), nullable=False),
        pa.field("checkpoint", pa.string(), nullable=False),
        pa.field("split", pa.string(), nullable=False),
        pa.field("failure", pa.string(), nullable=False),
    ],
    metadata={"settings": "JSON: settings by dotted name", "point": "JSON: what was drawn, by name"},
)
"""Columns of ``trials.parquet``, with one row per trial. Numbers that are not finite are stored as null."""


def to_table(trials: Sequence[Trial]) -> pa.Table:
    """Make a table of `TRIALS_SCHEMA`, sorted by trial number."""
    return pa.Table.from_pylist([_to_row(trial) for trial in sorted(trials, key=lambda t: t.number)], TRIALS_SCHEMA)


def write_trials(path: str, trials: Sequence[Trial]) -> None:
    """Write ``trials.parquet`` atomically."""
    buffer = io.BytesIO()
    pq.write_table(to_table(trials), buffer)
    write_bytes(path, buffer.getvalue())


def ranked_trials(trials: Iterable[Trial]) -> list[Trial]:
    """Return the finished trials by falling objective. Among equal ones, the cheaper comes first, then the earlier."""
    finished = [trial for trial in trials if trial.state == "finished" and math.isfinite(trial.objective)]
    return sorted(finished, key=lambda t: (-t.objective, t.branch_epochs, t.number))


def best_trial(trials: Iterable[Trial]) -> Trial | None:
    """Return the first of `ranked_trials`, or None if no trial is finished."""
    return next(iter(ranked_trials(trials)), None)


def best_so_far(trials: Sequence[Trial]) -> Trial | None:
    """Return `best_trial`, or else the best running trial, or else the best stopped one.

    The trial for which all others were stopped may diverge later.
    """
    others = [trial for trial in trials if trial.state in ("running", "stopped") and trial.reached]
    return best_trial(trials) or max(others, key=lambda t: (t.state == "running", t.objective, -t.number), default=None)


def objective_label(trials: Sequence[Trial], tasks: Sequence[str]) -> ScoreLabel:
    """Return what the objective of a search is a score of, given the names of its tasks if it has several."""
    metric = next((trial.metric for trial in trials if trial.metric), "objective")
    return ScoreLabel(split=scored_split(trials), tasks=tasks, metric=metric)


def scored_split(trials: Iterable[Trial]) -> str:
    """Return what the trials of a search are scored on."""
    return next((trial.split for trial in trials if trial.reached), "val")


def count_unfinished(trials: Iterable[Trial], samples: int) -> int:
    """Count the trials of a search of this size that are training, or have not begun."""
    return samples - sum(trial.state != "running" for trial in trials if trial.number < samples)


def require_storage(trials: Iterable[Trial]) -> None:
    """Raise `JobError` if a disk or a store has cost a trial. That says nothing about it, so no winner is chosen."""
    for trial in trials:
        if trial.failure == "storage":
            raise JobError(f"trial {trial.number} is interrupted: {trial.reason}; the same command continues it")


def search_notes(trials: Sequence[Trial], samples: int) -> list[str]:
    """Return what limits the winner of a search of this size, in sentences."""
    notes, total = [], max(samples, len(trials))
    if unfinished := count_unfinished(trials, samples):
        notes.append(f"Unfinished: {unfinished} of {total} trials, of which one may still win.")
    if failed := [trial for trial in trials if trial.state == "failed"]:
        notes.append(
            f"Failed: {len(failed)} of {total} trials, which could not win (trial {failed[0].number}: "
            f"{failed[0].reason}). The same command tries them again."
        )
    if (best := best_so_far(trials)) is not None and best.state == "stopped":
        notes.append("No trial has finished, so the winner is the best one that was stopped early.")
    if scored_split(trials) != "val":
        notes.append(
            "Trials were scored on the holdout set, which is taken from train, because val or test is missing."
        )
    return notes


def pareto_trials(trials: Sequence[Trial]) -> list[Trial]:
    """Return the Pareto front of the finished trials, cheapest first: no other trial is as good at a lower cost."""
    finished = [trial for trial in sorted(trials, key=lambda t: t.number) if trial.state == "finished"]
    front = pareto_front([trial.objective for trial in finished], [trial.branch_epochs for trial in finished])
    return [finished[position] for position in front]


def _to_row(trial: Trial) -> dict[str, Any]:
    config, last = trial.trial_config.to_json(), trial.last
    return {
        "trial": trial.number,
        "state": trial.state,
        "reason": trial.reason,
        "method": config["method"],
        "seed": trial.seed,
        "metric": trial.metric,
        "objective": finite_or_null(trial.objective),
        "epochs": 0 if last is None else last.epoch,
        "branch_epochs": trial.branch_epochs,
        "estimation_epochs": 0.0 if last is None else last.estimation_epochs,
        "seconds": 0.0 if last is None else last.seconds,
        "settings": json.dumps(config["settings"]),
        "point": json.dumps(trial.point),
        "reached": [{**asdict(epoch), "value": finite_or_null(epoch.value)} for epoch in trial.reached],
        "directory": trial.directory,
        "checkpoint": trial.checkpoint,
        "split": trial.split,
        "failure": trial.failure,
    }


def trial_epoch(values: dict[str, Any]) -> TrialEpoch:
    """Make a `TrialEpoch` from JSON values. An objective of null becomes NaN."""
    return TrialEpoch(**{**values, "value": math.nan if values["value"] is None else values["value"]})


def pareto_front(values: Sequence[float], costs: Sequence[float]) -> list[int]:
    """Return the positions of the points that no other point dominates, sorted by cost and then by position.

    One point dominates another if it is at least as good in value and cost, and better in one of them. So equal points
    can all be on the front. Points that are not finite never are.

    Higher values and lower costs are better.

    >>> pareto_front([0.80, 0.90, 0.85, 0.70], [10.0, 40.0, 40.0, 20.0])
    [0, 1]
    """
    if len(values) != len(costs):
        raise InputError(f"every value needs a cost, got {len(values)} and {len(costs)}")
    finite = [i for i in range(len(values)) if math.isfinite(values[i]) and math.isfinite(costs[i])]
    front: list[int] = []
    for i in sorted(finite, key=lambda i: (costs[i], -values[i], i)):
        # The last point of the front has the highest value of all that cost no more.
        last = front[-1] if front else None
        if last is None or values[i] > values[last] or (values[i], costs[i]) == (values[last], costs[last]):
            front.append(i)
    return front
