"""Checkpoints, records and scores of the runs of former releases, in today's form."""

import json
import logging
import re
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from gblend.config import TransformsConfig
from gblend.config.settings import Settings
from gblend.methods import Method
from gblend.methods.average import Average
from gblend.runs.checkpoints import CheckpointManager
from gblend.schemas.run import EpochRecord, RunResult
from gblend.schemas.steps import ACTIVITIES
from gblend.scoring.compared_by import measured_by, with_metric
from gblend.scoring.head_metrics import ACCURACY, MEAN_OF_TASKS
from gblend.training.train_state import APPENDED, State, without_prefix

logger = logging.getLogger(__name__)

UNRECORDED = {"gblend": "0.3.0 or earlier"}
"""The environment of runs from releases that recorded none."""

FORMER_CODE = ("method_code", "transform_code")
"""Keys of ``config.json`` up to 0.6.0, which had no checksums of other custom code."""


def state_to_resume(checkpoints: CheckpointManager, method: Method, *, title: str) -> State | None:
    """Return the newest checkpoint, upgraded to the current keys of `RunState.state_dict`; None if none is usable."""
    if (state := checkpoints.newest()) is None:
        return None
    if _has_no_epochs(state, method):
        logger.info(f"{title} starts anew, because the release that began it saved none of its epochs")
        checkpoints.start_anew()
        return None
    records = {"environments": [UNRECORDED], "has_diverged": False, "steps": 0, **json.loads(state["records"])}
    records.setdefault("activity_seconds", dict.fromkeys(ACTIVITIES, 0.0))
    records["weights"] = records["weights"] or None  # They were empty if they are learned.
    hook_buffers = {f"{name}.buffers": {} for name in state if re.search(r"\.learned\d*$", name)}
    return {APPENDED: [without_prefix(state, "moments")], **hook_buffers, **state, "records": json.dumps(records)}


def _has_no_epochs(state: State, method: Method) -> bool:
    """Return whether a checkpoint comes from `linear+equal` in 0.3.0, which saved none of its training."""
    return isinstance(method, Average) and "fusion.regression.weight" in state["lesson.0.parameters"]


def with_one_metric(records: Sequence[EpochRecord]) -> Sequence[EpochRecord]:
    """Measure all epochs by accuracy if a former release has measured some epochs by accuracy alone.

    Only the scores that choose the best epoch count: the one on val, or else those on V.
    """
    choosing = [score for each in records for score in ([each.val] if each.val else each.heldout.values())]
    if len({score.metric for score in choosing}) <= 1:
        return records
    heldout = [{head: measured_by(score, ACCURACY) for head, score in each.heldout.items()} for each in records]
    pairs = zip(records, heldout, strict=True)
    return [replace(each, heldout=scores, val=each.val and measured_by(each.val, ACCURACY)) for each, scores in pairs]


def former_code_checksums(settings: Settings) -> dict[str, str]:
    """Return the checksums under `FORMER_CODE` in the contents of ``config.json``, by the name of their code."""
    method, transforms = (settings.get(key) for key in FORMER_CODE)
    checksums = {} if method is None else {settings["method"].partition("(")[0]: method.replace("+", "")}
    if transforms is not None:
        names = TransformsConfig(**settings["input"]["transforms"]).custom_code().values()
        checksums |= zip(names, transforms.split("+"), strict=True)
    return checksums


def with_same_metric(results: Sequence[RunResult]) -> list[RunResult]:
    """Compare all runs by accuracy if some lack the chosen metric, because an earlier version scored them.

    Folds without a clip that has labels for all tasks are left out, if other folds have some.
    """
    metrics = {score.metric for result in results for heads in result.scores.values() for score in heads.values()}
    if len(metrics) <= 1:
        return list(results)
    common = {
        split
        for result in results
        for split, heads in result.scores.items()
        if any(score.count and score.metric != MEAN_OF_TASKS for score in heads.values())
    }

    return [
        replace(
            result,
            scores={
                split: {
                    name: score for name, score in heads.items() if score.metric != MEAN_OF_TASKS or split not in common
                }
                for split, heads in result.scores.items()
            },
        )
        for result in (with_metric(result, ACCURACY) for result in results)
    ]


def has_metric(result: RunResult, metric: str) -> bool:
    """Whether a run has scores by a metric, or no scores at all."""
    scores = [score for heads in result.scores.values() for score in heads.values()]
    return not scores or any(metric in score.metrics for score in scores)


def scored_by(result: RunResult, metric: str) -> str:
    """Return ``metric`` if a run has scores by it, and otherwise accuracy, the only metric of former releases."""
    return metric if has_metric(result, metric) else ACCURACY


def metric_of(results: Sequence[RunResult], split: str) -> str:
    """Return the metric of a split's scores, ignoring scores over no clips.

    Where no clip has labels for all tasks, former releases stored an accuracy over no clips.
    """
    return next((s.metric for result in results for s in result.scores.get(split, {}).values() if s.count), ACCURACY)


def count_wandb_records(run: Any, curve: str) -> int:
    """Count the records at Weights & Biases by the curve of their numbers. Up to 0.4.0, every row was a record."""
    return 1 + run.summary.get(curve, run.step - 1)
