"""How the runs of each method have trained: their cost, their epochs, and their score on training clips.

Cost counts *encoder passes*: one encoder, trained for one pass over the clips. That depends on no machine and is known
for the runs of every release, but a small encoder counts as much as a large one.
"""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from statistics import fmean
from typing import Any

from gblend.config.settings import with_defaults
from gblend.data.batches import steps_per_epoch
from gblend.methods.baselines import EnsembleWithNaive
from gblend.results.differences import plain_predictor
from gblend.results.run_notes import has_diverged
from gblend.runs.exposure import chosen_on_val, method_of_run
from gblend.runs.finished_runs import FinishedRun
from gblend.runs.trained_network import stored_inputs
from gblend.schemas.heads import FUSED, branch_of, branches_of, task_key_of
from gblend.schemas.run import HeadScore
from gblend.scoring.compared_by import measured_by
from gblend.scoring.head_metrics import ACCURACY, MEAN_OF_TASKS


@dataclass(frozen=True, kw_only=True, slots=True)
class TrainingSummary:
    """Means over the runs of a method."""

    cost: float
    """Encoder passes, with probes and the runs that it builds on, relative to naive training."""
    epochs: float
    """Epochs that its model may train, with those of the runs that it starts or learns from. NaN for a solver.
    An epoch that its settings make longer than one of naive training counts for as many more."""
    score: float
    """Of the fused or only head on T', at the kept epoch; for all tasks together, the mean over tasks. May be NaN."""
    runs_at_epoch_0: int
    """Number of runs that have returned to their fitted heads."""
    clips: float = 0.0
    """Clips behind ``score``. A unimodal model has fewer if some lack its modality."""
    modalities: tuple[str, ...] = ()
    """Modalities of the joint model; empty if they are unknown."""
    metric: str = ACCURACY
    """That of ``score``. It differs from the table's if the history lacks that."""
    chosen_on_val: tuple[str, ...] = ()
    """What the clips of val have chosen in some of its runs, such as "the epoch"."""


def summarize_training(
    runs: Sequence[FinishedRun], *, naive: str | None, task: str, metric: str
) -> dict[str, TrainingSummary]:
    """Summarize each method. Without the row ``naive``, the unit of cost is the shortest joint training."""
    by_method: dict[str, list[FinishedRun]] = {}
    for run in runs:
        by_method.setdefault(run.result.method, []).append(run)
    heads = {head for run in runs if not method_of_run(run).is_ensemble for head in branches_of(run.result.heads)}
    modalities = {name: _modalities(own[0]) for name, own in by_method.items()}
    encoders = {name: len(modalities[name]) or len(heads - {FUSED}) or 1 for name in by_method}
    costs = {
        name: fmean(_encoder_epochs(run, encoders[name]) * _passes(run) for run in own)
        for name, own in by_method.items()
    }
    by_steps = [own for own in by_method.values() if not method_of_run(own[0]).has_solver]
    usual = by_method[naive] if naive else min(by_steps, key=_all_passes, default=[])
    shortest = _all_passes(usual) if usual else fmean(map(_passes, runs))
    unit = costs[naive] if naive else max(encoders.values()) * shortest
    return {
        name: TrainingSummary(
            cost=costs[name] / (unit or 1),
            epochs=fmean(map(_allowed_epochs, own)) * _epoch_length(own, usual),
            score=fmean(_train_score(run, task, metric) for run in own),
            runs_at_epoch_0=sum(run.result.kept_epoch == 0 for run in own),
            clips=fmean(sum(score.count for score in _train_scores(run, task, metric)) for run in own),
            modalities=modalities[name],
            metric=_train_metric(own[0], task, metric),
            chosen_on_val=tuple(dict.fromkeys(part for run in own for part in chosen_on_val(run))),
        )
        for name, own in by_method.items()
    }


def _modalities(run: FinishedRun) -> tuple[str, ...]:
    inputs = stored_inputs(run.directory) if run.directory else None
    return tuple(inputs.modalities if inputs else run.config.get("modalities") or ())


def _encoder_epochs(run: FinishedRun, encoders: int) -> float:
    result = run.result
    method = method_of_run(run)
    # The k unimodal branches and the fused one have 2 k encoders together.
    per_branch = 2 * encoders / (encoders + 1)
    steps = result.epochs * method.step_time(encoders) * encoders
    further = result.branch_epochs - result.borrowed_epochs - result.epochs * method.count_models(encoders)
    further *= per_branch if method.estimates_weights else encoders
    borrows_naive = isinstance(method, EnsembleWithNaive) or (method.estimates_weights and not _is_pretrained(run))
    return steps + further + result.borrowed_epochs * (per_branch if borrows_naive else 1)


def _passes(run: FinishedRun) -> int:
    """Return the passes of an epoch. A fit of a solver costs an epoch by the run's settings, as do an ensemble's runs.

    Otherwise the stored number of samples tells, because a method may have changed the settings.
    """
    result, settings = run.result, with_defaults(run.config)
    samples_of_one = (result.branch_epochs - result.borrowed_epochs) * result.train_clips
    is_refitted = settings["blend"]["refit_on"] != "none"  # Its ``train_clips`` include those of the second fit.
    if samples_of_one > 0 and not method_of_run(run).has_solver and not is_refitted:
        return max(1, round(result.train_samples / samples_of_one))
    return _passes_by(settings, run)


def _passes_by(settings: Mapping[str, Any], run: FinishedRun) -> int:
    """Return the passes of an epoch by some settings, with the clips and the batch size of a run."""
    steps = steps_per_epoch(run.result.train_clips, with_defaults(run.config)["batch_size"])
    return max(settings["epoch_passes"], math.ceil(settings["min_epoch_steps"] / steps))


def _all_passes(runs: Sequence[FinishedRun]) -> float:
    return fmean(run.result.epochs * _passes(run) for run in runs)


def _epoch_length(runs: Sequence[FinishedRun], usual: Sequence[FinishedRun]) -> float:
    """Return the passes of an epoch over those that the settings of the usual runs would give.

    Larger batches or fewer clips take more passes for the same ``min_epoch_steps``. Such an epoch is not longer.
    """
    if not usual:
        return 1.0
    settings = with_defaults(usual[0].config)
    return fmean(_passes(run) / _passes_by(settings, run) for run in runs)


def _is_pretrained(run: FinishedRun) -> bool:
    """Whether the model has learned from the runs that it builds on. Probes only decide loss weights."""
    method = method_of_run(run)
    if not run.result.borrowed_epochs or method.is_ensemble:
        return False
    return not method.estimates_weights or run.config.get("blend", {}).get("start") == "uni"


def _allowed_epochs(run: FinishedRun) -> float:
    """A run that stops early has had the same chance as one that does not."""
    if method_of_run(run).has_solver:
        return math.nan
    epochs = max(run.result.epochs, run.config.get("epochs", 0))
    return float(2 * epochs if _is_pretrained(run) else epochs)


def _train_score(run: FinishedRun, task: str, metric: str) -> float:
    values = [score.value for score in _train_scores(run, task, metric)]
    return fmean(values) if values and not has_diverged(run) else math.nan


def _train_metric(run: FinishedRun, task: str, metric: str) -> str:
    metrics = {score.metric for score in _train_scores(run, task, metric)} or {metric}
    return MEAN_OF_TASKS if len(metrics) > 1 or metric == MEAN_OF_TASKS else metrics.pop()


def _train_scores(run: FinishedRun, task: str, metric: str) -> list[HeadScore]:
    predictor = plain_predictor(run.result)
    scores = run.kept_train_scores.items()
    own = [score for head, score in scores if branch_of(head) == predictor and task in ("", task_key_of(head))]
    return [measured_by(score, run.metric if metric == MEAN_OF_TASKS else metric) for score in own]
