"""The actor between Ray Tune and the workers that train the trials. Its process starts without PyTorch.

For each trial, Tune starts a process that trains nothing: it passes on the results of epochs
(`gblend.search.run_search.make_trainable`). The worker waits here after every epoch until Tune has decided whether the
trial goes on. So a trial that is stopped costs no worker, and the next trial need not start one.
"""

import threading
from dataclasses import dataclass, field
from typing import Any

EPOCH, OBJECTIVE, STAGE, MAY_STOP, DECIDED = "epoch", "value", "stage", "may_stop", "decided"
"""What Ray Tune gets of a trial: its epochs, its objective, its time for `gblend.search.schedulers`, whether it has
reached its first cut, and whether an earlier start of the search has decided that it goes on."""

EpochResult = dict[str, Any]
"""What Tune gets after an epoch."""


def epoch_result(
    epoch: int, objective: float, *, first_cut: int, rung_epochs: float | None = None, is_decided: bool = False
) -> EpochResult:
    """Return what Tune gets after an epoch. The trial is first compared at ``rung_epochs``; None: at its cut."""
    stage = round(epoch / (rung_epochs or first_cut), 9)
    return {EPOCH: epoch, OBJECTIVE: objective, STAGE: stage, MAY_STOP: epoch >= first_cut, DECIDED: is_decided}


@dataclass(kw_only=True)
class _Trial:
    """What is known of a trial."""

    results: list[EpochResult] = field(default_factory=list)
    """Results that Tune has not got yet."""
    epoch: int = 0
    """Last epoch with a result."""
    wanted: bool = False
    """Whether Tune waits for a result, because it has decided that the trial goes on."""
    requests: int = 0
    """How often Tune has asked for a result."""
    ended: bool = False
    """Whether there will be no more results."""


class TrialRelay:
    """The actor. Each call runs in its own thread."""

    def __init__(self) -> None:
        self._trials: dict[int, _Trial] = {}
        self._changed = threading.Condition()

    def begin(self, number: int, results: list[EpochResult]) -> None:
        """Expect the results of a trial. First, Tune gets those from before a restart of the search."""
        with self._changed:
            self._trials[number] = _Trial(results=results, epoch=results[-1][EPOCH] if results else 0)

    def next_result(self, number: int) -> EpochResult | None:
        """Return the next result to Tune's process, as soon as there is one. None: the trial has ended."""
        with self._changed:
            trial = self._trials[number]
            trial.wanted = True
            request = trial.requests = trial.requests + 1
            self._changed.notify_all()
            self._changed.wait_for(lambda: trial.results or trial.ended or trial.requests != request)
            if trial.requests != request:  # The process that asked was lost. The result is for its successor.
                return None
            trial.wanted = False
            return trial.results.pop(0) if trial.results else None

    def report(self, number: int, result: EpochResult) -> bool:
        """Pass on a result of a worker. When Tune has decided, return whether the trial goes on.

        A worker that resumes a trial repeats some epochs. Tune gets each epoch once.
        """
        with self._changed:
            trial = self._trials[number]
            self._add(trial, result)
            self._changed.wait_for(lambda: trial.ended or (trial.wanted and not trial.results))
            return not trial.ended

    def end(self, number: int, result: EpochResult | None = None) -> None:
        """End a trial, because its worker has, or because Tune has stopped it. ``result`` is that of the last epoch."""
        with self._changed:
            trial = self._trials[number]
            if result is not None:
                self._add(trial, result)
            trial.ended = True
            self._changed.notify_all()

    def end_all(self) -> None:
        """Let nobody wait any longer, because the search ends."""
        for number in list(self._trials):
            self.end(number)

    def _add(self, trial: _Trial, result: EpochResult) -> None:
        if result[EPOCH] > trial.epoch:
            trial.epoch = result[EPOCH]
            trial.results.append(result)
            self._changed.notify_all()
