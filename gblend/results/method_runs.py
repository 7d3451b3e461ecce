"""What the runs of each method have recorded, over their seeds: loss curves, and the estimates of the loss weights.

Figures, captions and tables of the report all read these means, so they show the same numbers.
"""

import math
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np
from jaxtyping import Float

from gblend.estimation.untrained_start import starts_from_guessing
from gblend.methods import label_of_row, method_order
from gblend.ogr import overfitting_to_generalization_ratio
from gblend.results.noise import Spread, spread
from gblend.results.text_format import capitalize, head_order
from gblend.runs.finished_runs import FinishedRun
from gblend.schemas.heads import branch_of, head_name, heads_by_task, select_task, task_key_of
from gblend.schemas.run import EpochRecord, EstimateRecord

ACCURACY_UNITS = {"nats": "error rate", "nats per class": "1 − LRAP"}
"""Unit of O and G with ``blend.measure accuracy``, by the unit of the loss."""


@dataclass(frozen=True, kw_only=True, slots=True)
class RunGroup:
    """All runs of one method, looked at for one task."""

    method: str
    task: str
    """Key of the task (`gblend.schemas.heads`)."""
    runs: list[FinishedRun]
    """One run per seed, ascending."""

    @property
    def title(self) -> str:
        """Title of a panel about this group."""
        return f"{self.method}, {self.task}" if self.task else self.method

    @property
    def subject(self) -> str:
        """Start of a sentence about this group."""
        return capitalize(label_of_row(self.method)) + (f" for {self.task}" if self.task else "")

    @property
    def unit(self) -> str:
        """Unit of the losses."""
        return loss_unit(self.runs, self.task)


def group_runs(runs: Sequence[FinishedRun]) -> list[RunGroup]:
    """Group runs by method, and every method once per task."""
    tasks = task_keys(runs)
    return [
        RunGroup(method=method, task=task, runs=of_method)
        for method, of_method in runs_by_method(runs).items()
        for task in tasks
    ]


def runs_by_method(runs: Iterable[FinishedRun]) -> dict[str, list[FinishedRun]]:
    """Return the runs of each method by seed. Methods have the order of tables and figures."""
    by_method: dict[str, list[FinishedRun]] = defaultdict(list)
    for run in sorted(runs, key=lambda run: (run.result.seed, run.name)):
        by_method[run.result.method].append(run)
    return {method: by_method[method] for method in method_order(by_method)}


def task_keys(runs: Iterable[FinishedRun]) -> tuple[str, ...]:
    """Return the keys of the tasks that the runs have heads for (`gblend.schemas.heads`)."""
    return tuple(heads_by_task(head for run in runs for head in run.result.heads))


def loss_unit(runs: Iterable[FinishedRun], task: str = "") -> str:
    """Return the unit of a task's losses. For a multi-label task, a loss is a mean over classes."""
    scores = (
        score for run in runs for heads in run.result.scores.values() for score in select_task(heads, task).values()
    )
    return "nats per class" if any("mAP" in score.metrics for score in scores) else "nats"


@dataclass(frozen=True, kw_only=True, slots=True)
class LossCurve:
    """Losses of one head. They are in nats, or in nats per class for a multi-label task."""

    epochs: tuple[int, ...]
    """Epochs that were measured for every seed."""
    train: Float[np.ndarray, "seeds epochs"]
    """Mean loss on T', the training clips on which loss is measured."""
    heldout: Float[np.ndarray, "seeds epochs"]
    """Mean loss on V, the clips held out of the training split."""

    @property
    def gap(self) -> float:
        """Holdout minus training loss after the last epoch, mean over seeds."""
        return float((self.heldout[:, -1] - self.train[:, -1]).mean())

    @property
    def best_epoch(self) -> int:
        """Epoch with the lowest mean holdout loss. The last epoch if no loss is finite."""
        mean = self.heldout.mean(axis=0)
        return self.epochs[-1] if np.isnan(mean).all() else self.epochs[int(np.nanargmin(mean))]

    @property
    def rise(self) -> float:
        """How far the mean holdout loss ends above its minimum."""
        mean = self.heldout.mean(axis=0)
        return math.nan if np.isnan(mean).all() else float(mean[-1] - np.nanmin(mean))


def with_start_of_estimates(runs: Sequence[FinishedRun]) -> list[FinishedRun]:
    """Return the runs with the losses of epoch 0 from which O and G are computed (``untrained_start``)."""
    return [replace(run, history=tuple(map(_from_guessing, run.history))) for run in runs]


def _from_guessing(record: EpochRecord) -> EpochRecord:
    scores = {"train": dict(record.train), "heldout": dict(record.heldout)}
    for head, guessing in record.guessing.items():
        if starts_from_guessing({part: of_part[head].loss_nats for part, of_part in scores.items()}, guessing):
            for part, of_part in scores.items():
                of_part[head] = replace(of_part[head], loss_nats=guessing[part])
    return replace(record, **scores)


def loss_curves(runs: Sequence[FinishedRun], task: str = "") -> dict[str, LossCurve]:
    """Return the curve of every branch of a task, on the epochs that all runs of a method have measured."""
    runs = [run for run in runs if run.history]
    if not runs:
        return {}
    histories = [{record.epoch: record for record in run.history} for run in runs]
    epochs = tuple(sorted(set.intersection(*(set(history) for history in histories))))
    heads = set.intersection(*(set(r.train) & set(r.heldout) for history in histories for r in history.values()))
    heads &= set(runs[0].result.heads)  # The model of linear+equal keeps only the fused head of its network.
    if not epochs:
        return {}

    def losses(clips: str, head: str) -> np.ndarray:
        return np.array(
            [[getattr(history[epoch], clips)[head].loss_nats for epoch in epochs] for history in histories], float
        )

    return {
        branch: LossCurve(
            epochs=epochs,
            train=losses("train", head_name(task, branch)),
            heldout=losses("heldout", head_name(task, branch)),
        )
        for branch in head_order(branch_of(head) for head in heads if task_key_of(head) == task)
    }


@dataclass(frozen=True, kw_only=True, slots=True)
class HeadEstimate:
    """Estimates of O, G and the loss weight for one head at the start of one super-epoch."""

    head: str
    """Branch of the head: a modality or ``fused``."""
    overfitting: Spread
    generalization: Spread
    weight: Spread
    overfitting_error: float
    """Standard error of the mean O, by the choice of clips. All seeds share V, so more seeds do not make it smaller."""
    generalization_error: float
    """Standard error of the mean G, computed in the same way."""

    @property
    def ogr(self) -> float:
        """OGR of the mean O and the mean G. A mean of OGRs would depend mostly on the seed whose G is nearest to 0."""
        means = np.array([self.overfitting.mean]), np.array([self.generalization.mean])
        return overfitting_to_generalization_ratio(*means).item()

    @property
    def seed_ogr(self) -> tuple[float, ...]:
        """OGR of each seed."""
        values = np.array(self.overfitting.values), np.array(self.generalization.values)
        return tuple(overfitting_to_generalization_ratio(*values).tolist())


@dataclass(frozen=True, kw_only=True, slots=True)
class SuperEpochEstimate:
    """The epochs for which one estimate of the loss weights holds, with that estimate."""

    epoch: int
    """Epochs that were finished when the weights were estimated."""
    end_epoch: int
    """Last epoch with these weights; the first is ``epoch + 1``."""
    heads: tuple[HeadEstimate, ...]
    """All heads, the fused one last."""
    reasons: tuple[str, ...]
    """Rules that changed the weights of the plain formula, with the seeds that they applied to."""
    unit: str
    """Unit of O and G: that of the loss, or what ``blend.measure accuracy`` measures instead."""
    warnings: tuple[str, ...]
    """Warnings that the weights may mean little. If there are several seeds, each begins with its seed."""


def estimated_groups(runs: Sequence[FinishedRun]) -> list[tuple[RunGroup, tuple[SuperEpochEstimate, ...]]]:
    """Return the groups of `group_runs` whose loss weights were estimated, each with its estimates."""
    groups = ((group, estimated_super_epochs(group.runs, group.task)) for group in group_runs(runs))
    return [(group, periods) for group, periods in groups if periods]


def estimated_super_epochs(runs: Sequence[FinishedRun], task: str = "") -> tuple[SuperEpochEstimate, ...]:
    """Return the estimates of one method for one task by epoch, each over the seeds that have one at this epoch."""
    starts = sorted({e.epoch for run in runs for e in run.estimates if task_key_of(e.heads[0]) == task})
    if not starts:
        return ()
    last_epoch = max(run.result.epochs for run in runs)
    return tuple(
        _super_epoch(runs, task, start, end) for start, end in zip(starts, [*starts[1:], last_epoch], strict=True)
    )


def _super_epoch(runs: Sequence[FinishedRun], task: str, start: int, end: int) -> SuperEpochEstimate:
    estimates, warnings, seeds_by_reason = [], [], defaultdict(list)
    for run in runs:
        for estimate in run.estimates:
            if estimate.epoch == start and task_key_of(estimate.heads[0]) == task:
                estimates.append(estimate)
                if estimate.reason:
                    seeds_by_reason[estimate.reason].append(run.result.seed)
                of_seed = f"seed {run.result.seed}: " if len(runs) > 1 else ""
                warnings += [f"{of_seed}{warning}" for warning in estimate.warnings]
    unit = loss_unit(runs, task)
    branches = head_order(branch_of(head) for estimate in estimates for head in estimate.heads)
    return SuperEpochEstimate(
        epoch=start,
        end_epoch=max(end, start),
        heads=tuple(_head_estimate(estimates, head_name(task, branch)) for branch in branches),
        reasons=_reason_texts(seeds_by_reason, seeds=len(estimates)),
        unit=ACCURACY_UNITS[unit] if any(estimate.measure == "accuracy" for estimate in estimates) else unit,
        warnings=tuple(warnings),
    )


def _head_estimate(estimates: Sequence[EstimateRecord], head: str) -> HeadEstimate:
    with_index = [(estimate, estimate.heads.index(head)) for estimate in estimates if head in estimate.heads]
    return HeadEstimate(
        head=branch_of(head),
        overfitting=spread(estimate.overfitting[i] for estimate, i in with_index),
        generalization=spread(estimate.generalization[i] for estimate, i in with_index),
        weight=spread(estimate.weights[i] for estimate, i in with_index),
        overfitting_error=_root_mean_square([estimate.overfitting_se[i] for estimate, i in with_index]),
        generalization_error=_root_mean_square([estimate.generalization_se[i] for estimate, i in with_index]),
    )


def _reason_texts(seeds_by_reason: Mapping[str, Sequence[int]], *, seeds: int) -> tuple[str, ...]:
    """Name the seeds that a reason applies to, unless it applies to all.

    >>> _reason_texts({"G is 0: rgb": [0, 1], "shrunk by 0.3": [1]}, seeds=2)
    ('G is 0: rgb', 'seed 1: shrunk by 0.3')
    """
    return tuple(
        reason
        if len(applied_to) == seeds
        else f"{'seed' if len(applied_to) == 1 else 'seeds'} {', '.join(map(str, sorted(applied_to)))}: {reason}"
        for reason, applied_to in seeds_by_reason.items()
    )


def _root_mean_square(values: Sequence[float]) -> float:
    return math.sqrt(math.fsum(value * value for value in values) / len(values))
