"""The note on runs that end before their learning-rate schedule has taken effect.

Warm-up and milestones are absolute epochs, so they stay when a user lowers ``epochs``.
"""

import math
from collections.abc import Iterable, Sequence

from gblend.config.dotted_names import flag_text
from gblend.config.settings import with_defaults
from gblend.methods import method_of_row
from gblend.runs.finished_runs import FinishedRun


def schedule_notes(runs: Iterable[FinishedRun]) -> list[str]:
    """Return a note for each schedule whose warm-up or first milestone some runs have not passed."""
    ends: dict[tuple[float, tuple[float, ...]], list[int]] = {}
    for run in runs:
        optim = with_defaults(run.config)["optim"]
        schedule = optim["warmup_epochs"], tuple(optim["milestones"])
        if ends_early(run.result.epochs, *schedule) and _has_ended_as_planned(run):
            ends.setdefault(schedule, []).append(run.result.epochs)
    return [_note(epochs, *schedule) for schedule, epochs in ends.items()]


def ends_early(epochs: int, warmup_epochs: float, milestones: Sequence[float]) -> bool:
    """Whether a run of some epochs ends inside its warm-up, or has no step after its first milestone.

    >>> ends_early(9, 10.0, ()), ends_early(10, 10.0, ()), ends_early(20, 10.0, (20, 30)), ends_early(21, 10.0, (20,))
    (True, False, True, False)
    """
    return epochs < warmup_epochs or epochs <= min(milestones, default=-1)


def _note(epochs: Sequence[int], warmup_epochs: float, milestones: Sequence[float]) -> str:
    subject = "A run has" if len(epochs) == 1 else f"{len(epochs)} runs have"
    is_rising = max(epochs) < warmup_epochs
    finding = "inside the warm-up, with a rising" if is_rising else "before the first milestone, without lowering the"
    flags = [f"--optim.warmup-epochs ({warmup_epochs:g})"]
    flags += [f"--optim.milestones ({flag_text(milestones)})"] if milestones else []
    return (
        f"{subject} ended by epoch {max(epochs)}, {finding} learning rate. The schedule does not follow --epochs; "
        f"scale {' and '.join(flags)} with it, or train longer."
    )


def _has_ended_as_planned(run: FinishedRun) -> bool:
    """An ensemble has no losses, and a solver no learning rate. Checkpoints and divergences have their own notes."""
    is_finite = any(math.isfinite(score.loss_nats) for score in run.kept_train_scores.values())
    return is_finite and not run.result.unfinished and not method_of_row(run.result.method).has_solver
