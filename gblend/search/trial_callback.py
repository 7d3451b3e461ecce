"""The driver's callback for trials: it queues each trial, records and logs its end, and writes ``trials.parquet``.

Ray Tune calls it when a trial starts, has a result, and ends. The threads of the workers call it when a task ends.
Failures do not pass through Tune: to Tune, a failed trial just has no further results.
"""

import logging
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

import ray
from ray import tune

from gblend.runs.identity.same_work import code_checksums
from gblend.scoring.head_metrics import metric_text
from gblend.search.budget import Budget
from gblend.search.near_recipe import with_optimizer_of
from gblend.search.point_text import method_text, point_text
from gblend.search.race import entrants, race_seconds, with_margin
from gblend.search.sampling import Sample
from gblend.search.search_config import Search, SearchOptions
from gblend.search.search_progress import SearchProgress
from gblend.search.trial_files import (
    TRIALS_FILE,
    begin_trial,
    delete_checkpoints,
    end_trial,
    load_trial,
    trial_directory,
)
from gblend.search.trial_relay import DECIDED, EPOCH, OBJECTIVE, EpochResult, epoch_result
from gblend.search.trial_results import Trial, best_trial, ranked_trials, write_trials
from gblend.search.trial_task import NoObjectiveError, TrialTask, add_trial
from gblend.workers.restarts import TaskError, failure_kind
from gblend.workers.run_queue import RunQueue, TimeLimitError

logger = logging.getLogger(__name__)


@dataclass(kw_only=True)
class TrialCallback(tune.Callback):
    """Connects Ray Tune, the workers and the files of a search."""

    search: Search
    relay: Any
    """Handle of the `gblend.search.trial_relay.TrialRelay`."""
    samples: int
    points: dict[int, Sample]
    """Points of the trials by number. Optuna adds each before its trial starts."""
    budget: Budget
    options: SearchOptions
    progress: SearchProgress
    pause_epoch: int | None = None
    """Epoch after which trials pause. None: they train to the end."""
    expected: set[int] = field(default_factory=set)
    """Trials that Tune has not started yet, by number."""
    trials: dict[int, Trial] = field(default_factory=dict)
    """Trials that have ended, and trials that had begun before this start of the search, by number."""
    queue: RunQueue = field(default_factory=RunQueue)
    """Trials for the workers, and the runs that they build on."""
    lengths: dict[int, int] = field(default_factory=dict)
    """Number of epochs of each trial that Tune has started, if nothing stops it."""

    def __getstate__(self) -> dict[str, Any]:
        """Return nothing: Tune pickles its callbacks to restore a search, and ours continues from its own files."""
        return {}

    def on_step_begin(self, **_: Any) -> None:
        """End the search if its time is over, or if no worker can start."""
        try:
            self.queue.check()
            racing = entrants(list(self.trials.values()))
            seeds = len(self.search.race_seeds)
            race_s = race_seconds(racing, seeds=seeds, parallel_runs=self.options.race_runs_at_once)
            self.budget.reserved_s = with_margin(race_s)
            if self.budget.is_over_for_trials:
                raise TimeLimitError
        except Exception:
            ray.get(self.relay.end_all.remote())  # Tune waits for its processes, and they wait for results.
            raise

    def on_trial_start(self, *, trial: Any, **_: Any) -> None:
        """Give a trial to the workers. Its results from before a restart of the search are reported again.

        Tune's schedulers and search algorithms need them.
        """
        if (number := trial_number(trial)) in self.expected:  # Otherwise Tune has only lost its own process.
            self.expected.remove(number)
            self._begin(number)
        if not self.expected and self.pause_epoch is None:
            self.queue.complete()

    def _begin(self, number: int) -> None:
        search, directory = self.search, trial_directory(self.search.out, number)
        if load_trial(directory) is None:
            best = best_trial(self.trials.values())
            if best is not None and self.options.adopts_optimizer(search, number):
                known = [each.point for each in (*self.points.values(), *self.trials.values())]
                self.points[number] = with_optimizer_of(
                    best.point, self.points[number], search.draw_trial, search.recipe, known=known
                )
            point, config = self.points[number].point, self.points[number].output
            code = code_checksums(config.config(search.recipe), config.method)
            begin_trial(directory, number=number, point=point, trial_config=config, seed=search.seed, code=code)
        trial = self._load(number)
        self.lengths[number] = search.epochs_of(trial.trial_config)
        is_running = trial.state == "running"
        # The last result of an unfinished trial may be undecided. After its last epoch, the run must still be written.
        is_open = is_running and len(trial.reached) < self.lengths[number]
        ray.get(self.relay.begin.remote(number, self._results(trial, is_open=is_open)))
        if not is_running:
            ray.get(self.relay.end.remote(number))
            return
        try:
            add_trial(
                self.queue, search, trial.trial_config, number=number, pause_epoch=self.pause_epoch, relay=self.relay
            )
        except (OSError, ValueError) as error:  # It does not end the search.
            end_trial(directory, "failed", str(error), failure_kind(error))
            self._end_training(number)

    def _results(self, trial: Trial, *, is_open: bool = False) -> list[EpochResult]:
        """Return the results of a trial for Tune.

        With ``is_open``, a scheduler may still stop the trial on its last result.
        """
        cut, undecided = self.search.first_cut_of(trial.trial_config), trial.last if is_open else None
        rung = self.search.rung_epochs_of(trial.trial_config)
        return [
            epoch_result(each.epoch, each.value, first_cut=cut, rung_epochs=rung, is_decided=each is not undecided)
            for each in trial.reached
        ]

    def _load(self, number: int) -> Trial:
        trial = load_trial(trial_directory(self.search.out, number))
        assert trial is not None
        return trial

    def finish(self, index: int, finished: Any) -> None:
        """Record that a worker has trained a trial to the end, or until it paused, was stopped or diverged."""
        task = self.queue.tasks[index]
        if isinstance(finished, NoObjectiveError):
            self.fail(index, TaskError(str(finished)))
        elif isinstance(task, TrialTask):
            if finished:
                end_trial(task.trial_directory, "finished")
            self._end_training(task.number)

    def fail(self, index: int, error: TaskError) -> None:
        """Record that a trial has failed. This does not end the search."""
        task = self.queue.tasks[index]
        if isinstance(task, TrialTask):
            end_trial(task.trial_directory, "failed", str(error), error.kind)
            self._end_training(task.number)

    def _end_training(self, number: int) -> None:
        """Tell Tune that no worker trains a trial any more."""
        trial = self._load(number)
        if trial.state == "stopped":
            delete_checkpoints(trial.directory)
        ray.get(self.relay.end.remote(number, *self._results(trial)[-1:]))

    def on_trial_result(self, *, trial: Any, result: dict[str, Any], **_: Any) -> None:
        """Count a finished epoch."""
        number = trial_number(trial)
        epoch = result[EPOCH]
        if not result[DECIDED]:  # Otherwise it was trained before this start.
            self.progress.epochs[number] = epoch
            note = f"trial {number}: epoch {epoch} of {self.lengths[number]}, objective {result[OBJECTIVE]:.3f}"
            self.progress.show(self.trials, note)

    def on_trial_complete(self, *, trial: Any, **_: Any) -> None:
        """Record a trial that has ended, or that the scheduler stops. Its worker goes on with another one."""
        if self.pause_epoch is None:  # This changes nothing if its worker has ended it.
            end_trial(trial_directory(self.search.out, trial_number(trial)), "stopped")
        self._record(trial_number(trial))

    def on_trial_error(self, *, trial: Any, **_: Any) -> None:
        """Record a trial whose process of Tune was lost too often."""
        directory = trial_directory(self.search.out, trial_number(trial))
        end_trial(directory, "failed", "its process on the driver's node was lost", "lost")
        self._record(trial_number(trial))

    def _record(self, number: int) -> None:
        ray.get(self.relay.end.remote(number))
        trial = self._load(number)
        if trial.state != "running" and self.trials.get(number) != trial:
            self.trials[number] = trial
            write_trials(f"{self.search.out}/{TRIALS_FILE}", list(self.trials.values()))
            ended = sum(other.state != "running" for other in self.trials.values())
            logger.info(f"[{ended}/{self.samples}] {trial_text(trial)}{best_text(self.trials.values())}")
            self.progress.show(self.trials)


def trial_number(tune_trial: Any) -> int:
    """Return the number of a trial, given Tune's trial object."""
    return tune_trial.config["number"]


def trial_text(trial: Trial) -> str:
    """Describe a trial that has ended in one line."""
    reason = f": {trial.reason}" if trial.reason else ""
    drawn = f" ({values})" if (values := point_text(trial.point)) else ""
    if trial.last is None:
        return f"trial {trial.number} {trial.state}{reason}{drawn}"
    return (
        f"trial {trial.number} {trial.state} after {trial.last.epoch} epochs: {method_text(trial.trial_config)}, "
        f"{trial.split} {metric_text(trial.metric)} {trial.objective:.3f}, "
        f"{round(trial.branch_epochs, 1):g} branch epochs, "
        f"{trial.last.seconds:.0f} s{reason}{drawn}"
    )


def best_text(trials: Iterable[Trial]) -> str:
    """Return the end of a line that names the best finished trial; of equal ones, the first."""
    best = min(ranked_trials(trials), key=lambda trial: (-trial.objective, trial.number), default=None)
    return "" if best is None else f"; best so far: trial {best.number}, {best.objective:.3f}"
