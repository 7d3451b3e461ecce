"""The actor between Ray Tune and the workers that train the trials. Its process starts without PyTorch.

For each trial, Tune starts a process that trains nothing: it passes on the results of epochs
(`gblend.search.run_search.make_trainable`). The worker waits here after every epoch until Tune has decided whether the
trial goes on. So a trial that is stopped costs no worker, and the next trial need not start one.
"""

import threading
from dataclasses import dataclass, field
from typing import Any

EPOCH, OBJECTIVE = "epoch", "value"
"""Names under which Ray Tune gets the epochs of a trial and its objective."""

EpochResult = dict[str, Any]
"""What Tune gets after an epoch."""


@dataclass(kw_only=True)
class _Trial:
    """What is known of a trial."""

    results: list[EpochResult] = field(default_factory=list)
    """Results that Tune has not got yet."""
    epoch: int = 0
    """Last epoch with a result."""
    wanted: bool = False
    """Whether Tune waits for a result, because it has decided that the trial goes on."""
    ended: bool = False
    """Whether there will be no more results."""
    failure: str = ""
    """Why the trial has failed; empty if it has not."""


class TrialRelay:
    """The actor. Each call runs in its own thread."""

    def __init__(self) -> None:
        self._trials: dict[int, _Trial] = {}
        self._changed = threading.Condition()

    def begin(self, number: int, results: list[EpochResult], *, epoch: int = 0) -> None:
        """Expect the results of a trial after an epoch. First, Tune gets those from before a restart of the search."""
        with self._changed:
            self._trials[number] = _Trial(results=results, epoch=results[-1][EPOCH] if results else epoch)

    def next_result(self, number: int) -> EpochResult | None:
        """Return the next result to Tune's process, as soon as there is one. None: the trial has ended.

        Raises:
            RuntimeError: The trial has failed.
        """
        with self._changed:
            trial = self._trials[number]
            trial.wanted = True
            self._changed.notify_all()
            self._changed.wait_for(lambda: trial.results or trial.ended)
            trial.wanted = False
            if trial.results:
                return trial.results.pop(0)
            if trial.failure:
                raise RuntimeError(trial.failure)
            return None

    def report(self, number: int, result: EpochResult) -> bool:
        """Pass on a result of a worker. When Tune has decided, return whether the trial goes on.

        A worker that resumes a trial repeats some epochs. Tune gets each epoch once.
        """
        with self._changed:
            trial = self._trials[number]
            self._add(trial, result)
            self._changed.wait_for(lambda: trial.ended or (trial.wanted and not trial.results))
            return not trial.ended

    def end(self, number: int, result: EpochResult | None = None, failure: str = "") -> None:
        """End a trial, because its worker has, or because Tune has stopped it. ``result`` is that of the last epoch."""
        with self._changed:
            trial = self._trials[number]
            if result is not None:
                self._add(trial, result)
            trial.ended, trial.failure = True, failure
            self._changed.notify_all()

    def _add(self, trial: _Trial, result: EpochResult) -> None:
        if result[EPOCH] > trial.epoch:
            trial.epoch = result[EPOCH]
            trial.results.append(result)
            self._changed.notify_all()
