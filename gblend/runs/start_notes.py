"""The note on work of earlier releases whose estimates counted an untrained loss (``untrained_start``).

Such runs have not stored the loss of guessing. With one label per clip, it follows from the number of classes. For a
multi-label task, only its upper limit ln 2 is known, and for a custom loss nothing.
"""

import math
from collections.abc import Iterable

import numpy as np

from gblend.config.automatic_rules import UNTRAINED_START
from gblend.config.settings import Settings, with_defaults
from gblend.estimation.untrained_start import starts_from_guessing
from gblend.runs.finished_runs import FinishedRun
from gblend.runs.trained_network import stored_inputs
from gblend.schemas.heads import task_key_of, tasks_by_key
from gblend.schemas.run import EstimateRecord

UNTRAINED_LOSS = (
    "Work that began with 0.14.0 or earlier has estimated wrong loss weights: an untrained head was far worse than "
    "guessing, and G counted the difference as generalization; train with another --out to count only what is learned."
)


def start_notes(runs: Iterable[FinishedRun]) -> list[str]:
    """Return `UNTRAINED_LOSS` if today's rule would have changed an estimate of any of some finished runs."""
    return [UNTRAINED_LOSS] if any(map(_counted_untrained_loss, runs)) else []


def may_have_start_notes(settings: Settings) -> bool:
    """Return whether complete, nested settings can cause that note."""
    return settings[UNTRAINED_START] == "measured" and not settings["loss"]["callable"]


def _counted_untrained_loss(run: FinishedRun) -> bool:
    estimates = [each for each in run.estimates if each.measure == "loss" and _starts_at_epoch_0(each, run)]
    if not (estimates and may_have_start_notes(with_defaults(run.config))):
        return False
    if (inputs := stored_inputs(run.directory)) is None:
        return False
    tasks = tasks_by_key(inputs.tasks)
    for estimate in estimates:
        for at, head in enumerate(estimate.heads):
            task = tasks[task_key_of(head)]
            guessing = math.log(len(task.classes) if task.kind == "single" else 2)
            measured = {"train": estimate.start_train[at], "heldout": estimate.start_valid[at]}
            has_clips = estimate.train_clips[at] > 0 and estimate.valid_clips[at] > 0
            if has_clips and starts_from_guessing(measured, dict.fromkeys(measured, guessing)):
                return True
    return False


def _starts_at_epoch_0(estimate: EstimateRecord, run: FinishedRun) -> bool:
    """A record does not say whether its probes were the run's own epochs, but then it starts with their losses."""
    first = [record.heldout[head].loss_nats for record in run.history[:1] for head in estimate.heads]
    return estimate.epoch == estimate.stale_epochs or np.array_equal(estimate.start_valid, first, equal_nan=True)
