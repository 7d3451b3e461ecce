"""The driver's part in every trial: gives it to the workers, records its end, logs it and writes ``trials.parquet``.

Ray Tune calls it when a trial starts, has a result, and ends. The threads of the workers call it when a task ends.
"""

import logging
from dataclasses import dataclass, field
from typing import Any, Literal

import ray
from ray import tune

from gblend.process.durations import LINE_EVERY_S, Step, Timer
from gblend.scoring.head_metrics import metric_text
from gblend.search.sampling import Point
from gblend.search.search_config import Search
from gblend.search.trial_files import begin_trial, end_trial, load_trial, trial_directory
from gblend.search.trial_relay import EPOCH, OBJECTIVE
from gblend.search.trial_results import Trial, write_trials
from gblend.search.trial_task import TrialTask, add_trial, epoch_result
from gblend.storage.store_errors import FILE_ERROR
from gblend.workers.run_queue import RunQueue
from gblend.workers.worker_log import error_reason

logger = logging.getLogger(__name__)


TRIALS_FILE = "trials.parquet"


@dataclass(kw_only=True)
class TrialCallback(tune.Callback):
    """Connects Ray Tune, the workers and the files of a search."""

    search: Search
    relay: Any
    """Handle of the `gblend.search.trial_relay.TrialRelay`."""
    samples: int
    step: Step | None = None
    """Called with finished epochs, epochs in total and a description. None: the log has lines about finished epochs."""
    pause_epoch: int | None = None
    """Epoch after which trials pause. None: they train to the end."""
    expected: set[int] = field(default_factory=set)
    """Trials that Tune has not started yet, by number."""
    trials: dict[int, Trial] = field(default_factory=dict)
    """Trials that have ended, and those that had begun before this start of the search, by number."""
    queue: RunQueue = field(default_factory=RunQueue)
    """Trials for the workers, and the runs that they build on."""
    training: set[int] = field(default_factory=set)
    """Trials in the queue, by number."""
    interrupted: dict[int, str] = field(default_factory=dict)
    """Why a store or disk has ended trials, by number. The next start of the search continues them."""
    epochs: dict[int, int] = field(default_factory=dict)
    """Number of epochs of each trial whose results Tune has."""
    timer: Timer = field(default_factory=lambda: Timer(every_s=LINE_EVERY_S, since_s=-LINE_EVERY_S))
    """Tells when the next line about a finished epoch is due. The first one is at once."""

    def __getstate__(self) -> dict[str, Any]:
        """Return nothing: Tune pickles its callbacks to restore a search, and ours continues from its own files."""
        return {}

    def on_step_begin(self, **_: Any) -> None:
        """End the search if no worker can start."""
        self.queue.check()

    def on_trial_start(self, *, trial: Any, **_: Any) -> None:
        """Give a trial to the workers. One that ended before a restart of the search reports its results again.

        Tune's schedulers and search algorithms need them.
        """
        number, point = trial_number(trial), trial.config["trial"]["point"]
        self.expected.discard(number)
        if number not in self.training:  # Otherwise Tune has only lost its own process.
            self._begin(number, point)
        if not self.expected and self.pause_epoch is None:
            self.queue.complete()

    def _begin(self, number: int, point: Point) -> None:
        directory = trial_directory(self.search.out, number)
        begun = load_trial(directory)
        ended = begun is not None and (begun.state != "running" or number in self.interrupted)
        # The result of the last epoch follows when the run has been written.
        last_epoch = self.pause_epoch or self.search.recipe.epochs
        seen, reached = self.epochs.get(number, 0), () if begun is None else begun.reached
        results = [epoch_result(each) for each in reached if each.epoch > seen and (ended or each.epoch < last_epoch)]
        ray.get(self.relay.begin.remote(number, results, epoch=seen))
        if begun is not None and ended:
            ray.get(self.relay.end.remote(number, failure=self.interrupted.get(number, begun.reason)))
            return
        self.training.add(number)
        trial_config = self.search.at(point).output if begun is None else begun.trial_config
        if begun is None:
            begin_trial(directory, number=number, point=point, trial_config=trial_config, seed=self.search.seed)
        try:
            add_trial(
                self.queue, self.search, trial_config, number=number, pause_epoch=self.pause_epoch, relay=self.relay
            )
        except (OSError, ValueError) as error:  # It does not end the search.
            self._end_training(number, failure=str(error))

    def finish(self, index: int, finished: Any) -> None:
        """Record that a worker has trained a trial to the end, or until it paused or was stopped."""
        task = self.queue.tasks[index]
        if isinstance(task, TrialTask):
            if finished:
                end_trial(task.directory, "finished")
            self._end_training(task.number)

    def fail(self, index: int, reason: str) -> None:
        """Record that a trial has failed. This does not end the search."""
        task = self.queue.tasks[index]
        if isinstance(task, TrialTask):
            self._end_training(task.number, failure=reason)

    def _end_training(self, number: int, *, failure: str = "") -> None:
        """Tell Tune that no worker trains a trial any more."""
        directory = trial_directory(self.search.out, number)
        if FILE_ERROR.search(failure) and "[Errno 2]" not in failure:  # A missing file stays missing.
            self.interrupted[number] = failure
        elif failure:
            end_trial(directory, "failed", failure)
        trial = load_trial(directory)
        assert trial is not None
        result = None if failure or trial.last is None else epoch_result(trial.last)
        self.training.discard(number)
        ray.get(self.relay.end.remote(number, result, failure))

    def on_trial_result(self, *, trial: Any, result: dict[str, Any], **_: Any) -> None:
        """Log a finished epoch."""
        self.epochs[trial_number(trial)] = result[EPOCH]
        if self.step is not None:
            self._show_progress()
        elif self.timer.is_due():
            logger.info(
                f"trial {trial_number(trial)}: epoch {result[EPOCH]} of {self.search.recipe.epochs}, "
                f"objective {result[OBJECTIVE]:.3f}"
            )

    def on_trial_complete(self, *, trial: Any, **_: Any) -> None:
        """Record a trial that has finished, or is stopped early. Its worker goes on with another one."""
        if self.pause_epoch is None:
            self._record(trial, "stopped")

    def on_trial_error(self, *, trial: Any, **_: Any) -> None:
        """Record a trial that has failed and does not start again."""
        error = trial.get_pickled_error() or trial.get_error()
        if not isinstance(error, BaseException):
            error = RuntimeError(error or "unknown")
        self._record(trial, "failed", error_reason(error))

    def _record(self, tune_trial: Any, state: Literal["stopped", "failed"], reason: str = "") -> None:
        number = trial_number(tune_trial)
        directory = trial_directory(self.search.out, number)
        if number in self.interrupted:
            logger.info(f"trial {number} is interrupted: {self.interrupted[number]}")
            return
        end_trial(directory, state, reason)  # This changes nothing if its worker has ended it.
        ray.get(self.relay.end.remote(number))
        trial = load_trial(directory)
        assert trial is not None
        if self.trials.get(number) != trial:
            self.trials[number] = trial
            write_trials(f"{self.search.out}/{TRIALS_FILE}", list(self.trials.values()))
            ended = sum(other.state != "running" for other in self.trials.values())
            logger.info(f"[{ended}/{self.samples}] {trial_text(trial)}")
            self._show_progress()

    def _show_progress(self) -> None:
        if self.step is None:
            return
        epochs = self.search.recipe.epochs
        ended = {number for number, trial in self.trials.items() if trial.state != "running"}
        running_epochs = sum(count for number, count in self.epochs.items() if number not in ended)
        text = f"{len(ended)} of {self.samples} trials have ended"
        # A trial that was stopped early counts with all its epochs, because they need no more time.
        self.step(len(ended) * epochs + running_epochs, self.samples * epochs, text)


def trial_number(tune_trial: Any) -> int:
    """Return the number of a trial, given Tune's trial object."""
    return tune_trial.config["trial"]["number"]


def trial_text(trial: Trial) -> str:
    """Describe a trial that has ended in one line."""
    reason = f": {trial.reason}" if trial.reason else ""
    if trial.last is None:
        return f"trial {trial.number} {trial.state}{reason}"
    return (
        f"trial {trial.number} {trial.state} after {trial.last.epoch} epochs: {trial.trial_config.method}, "
        f"val {metric_text(trial.metric)} {trial.objective:.3f}, "
        f"{trial.branch_epochs:g} branch epochs, "
        f"{trial.last.seconds:.0f} s{reason}"
    )
