"""The tasks of a search's workers: they train the runs of trials, and runs that several trials build on.

The directory of a trial records its progress. So after the loss of a worker, or with the same command later, the trial
continues from its last checkpoint. The objective is measured after every epoch: the score of the main predictor on the
one split that trials have. This does not change the training.
"""

import itertools
import math
import time
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any

import ray

from gblend.config import BlendConfig, TrainConfig
from gblend.config.data_basis import DataBasis
from gblend.config.roles import Role, names_with
from gblend.config.versions import settings_to_hash
from gblend.methods import Online, RunSpec, needed_runs
from gblend.networks import distributed
from gblend.runs.identity.run_files import HOLDOUT_LIMIT
from gblend.runs.plan import Plan, make_plan
from gblend.runs.trainer import Trainer
from gblend.schemas.features import fingerprint_of
from gblend.scoring.head_metrics import metric_text
from gblend.search.point_text import method_names
from gblend.search.search_config import Search
from gblend.search.trial_config import TrialConfig
from gblend.search.trial_files import RUN_DIRECTORY, read_reached, trial_directory, write_reached
from gblend.search.trial_relay import epoch_result
from gblend.search.trial_results import TrialEpoch
from gblend.storage.files import Store
from gblend.workers.run_queue import RunQueue
from gblend.workers.task_inputs import TaskInputs
from gblend.workers.worker import TrainRun, WorkerProcess

SHARED_DIRECTORY = "shared"
"""Subdirectory of a search for the runs that several trials build on."""


@dataclass(frozen=True, kw_only=True, slots=True)
class TrialTask:
    """The task to train the run of a trial, until it pauses or Ray Tune stops it."""

    number: int
    data: str
    config: TrainConfig
    basis: DataBasis | None = None
    run: RunSpec
    trial_directory: str
    first_cut: int
    rung_epochs: float | None = None
    needed: Mapping[str, str]
    pause_epoch: int | None
    """Epoch after which the trial pauses. None: it trains to the end."""
    relay: Any
    """Handle of the `gblend.search.trial_relay.TrialRelay`."""
    group: str = ""
    """Directory of the search."""
    method_names: Mapping[str, str] = field(default_factory=dict)
    """See `Plan.method_names`."""

    @property
    def title(self) -> str:
        """Name in messages."""
        return f"trial {self.number}"

    @property
    def directory(self) -> str:
        """Run directory."""
        return f"{self.trial_directory}/{RUN_DIRECTORY}"

    @property
    def epochs(self) -> float:
        """Expected time, without probes."""
        return float(self.config.epochs)

    @property
    def inputs(self) -> TaskInputs:
        """The data, configuration and method that the task reads."""
        return TaskInputs(data=self.data, config=self.config, method=self.run.method)

    def work(self, process: WorkerProcess) -> "bool | NoObjectiveError":
        """Train the run, and return whether it is finished, or why it has no objective."""
        evaluator = TrialEvaluator(task=self)
        plan = Plan(
            data=self.data,
            config=self.config,
            basis=self.basis,
            runs=(),
            test="hidden",
            label=self.title,
            method_names=self.method_names,
            group=self.group,
        )
        runner = process.runner(plan, after_epoch=evaluator, objectives=evaluator.objectives, reports_progress=False)
        try:
            runner.run(self.run, self.directory, self.needed)
        except PauseError:
            return False
        except NoObjectiveError as error:  # After an exception, a new group would train it again.
            return NoObjectiveError(str(error))  # Its traceback would keep the model.
        return True


class NoObjectiveError(RuntimeError):
    """Ends a trial on all its workers at once."""


class PauseError(Exception):
    """Ends the training of a trial after an epoch. Its state has been saved."""


@dataclass(kw_only=True)
class TrialEvaluator:
    """Called after every epoch on all training processes of a trial.

    Rank 0 writes the results.
    """

    task: TrialTask
    epochs: list[TrialEpoch] = field(default_factory=list)
    """On rank 0, results of all epochs, including the epochs before a restart."""
    objectives: dict[int, float] = field(default_factory=dict)
    """Their objectives by epoch, for log services."""

    def __post_init__(self) -> None:
        if distributed.rank() == 0:
            Store(self.task.trial_directory).clear_unfinished("")
            self.epochs = list(read_reached(self.task.trial_directory))
            self.objectives = {each.epoch: each.value for each in self.epochs}

    def __call__(self, trainer: Trainer) -> None:
        """Evaluate the models after an epoch.

        Raises:
            NoObjectiveError: The trial has diverged, or its objective is not finite.
            PauseError: The trial pauses after this epoch, or Tune has stopped it.
        """
        task, epoch = self.task, trainer.train_state.epoch
        if trainer.train_state.has_diverged:
            rate = trainer.config.optim.learning_rate
            raise NoObjectiveError(f"it has diverged in epoch {epoch}, with optim.learning_rate {rate:g}")
        (split,) = trainer.data.splits
        score = trainer.score_main_predictor(split)
        if not math.isfinite(score.value):
            if score.count and math.isfinite(score.loss_nats):
                reason = f"no clip of {split} has a class; label some"
            elif score.count:
                reason = "no head has finite losses"
            else:
                reason = f"no clip of {split} has a label and all that the main predictor reads; add some"
            raise NoObjectiveError(f"after epoch {epoch}, the {metric_text(score.metric)} is not a number: {reason}")
        ends = itertools.accumulate(trainer.method.super_epochs(trainer.config))
        current = TrialEpoch(
            epoch=epoch,
            super_epoch=1 + sum(end < epoch for end in ends),
            value=score.value,
            branch_epochs=task.config.epoch_passes * (trainer.branch_epochs + len(task.needed) * task.config.epochs),
            seconds=time.monotonic() - trainer.started_s,
            passes=task.config.epoch_passes,
        )
        goes_on = True
        if distributed.rank() == 0:
            # A run that resumed from an earlier checkpoint repeats some epochs. It may have later probes already.
            cost = next((each.branch_epochs for each in self.epochs if each.epoch == epoch), current.branch_epochs)
            current = replace(current, branch_epochs=cost)
            self.epochs = [*(earlier for earlier in self.epochs if earlier.epoch < epoch), current]
            self.objectives[epoch] = score.value
            write_reached(task.trial_directory, score.metric, self.epochs, split=split)
            if epoch not in (task.pause_epoch, trainer.config.epochs):  # The driver reports the last one.
                result = epoch_result(epoch, score.value, first_cut=task.first_cut, rung_epochs=task.rung_epochs)
                goes_on = bool(ray.get(task.relay.report.remote(task.number, result)))
        device = next(trainer.model.parameters()).device
        if epoch == task.pause_epoch or not distributed.all_true(goes_on, device=device):
            raise PauseError


def add_trial(
    queue: RunQueue, search: Search, trial_config: TrialConfig, *, number: int, pause_epoch: int | None, relay: Any
) -> None:
    """Add a trial to the queue, and before it the runs that it builds on, unless another trial has added them."""
    config = search.config_of(trial_config)
    run = RunSpec(method=trial_config.method, seed=search.seed)
    shared = shared_config(config)
    directory = f"{search.out}/{SHARED_DIRECTORY}/{shared_runs_id(shared, search)}"
    needed = needed_runs(run, search.modalities_of(config), config)
    missing = [spec for spec in needed.values() if not queue.writes(f"{directory}/{spec.name}")]
    if missing:
        plan = make_plan(
            search.data,
            shared,
            [spec.method for spec in missing],
            [search.seed],
            compute=search.compute,
            directory_of=lambda spec: f"{directory}/{spec.name}",
            later_methods=[Online().name],
            test="hidden",
            basis=search.basis,
            group=search.out,
        )
        for planned in plan.unfinished:
            queue.add(TrainRun(plan=plan, run=planned))
    queue.add(
        TrialTask(
            number=number,
            data=search.data,
            config=config,
            basis=search.basis,
            run=run,
            trial_directory=trial_directory(search.out, number),
            first_cut=search.first_cut_of(trial_config),
            rung_epochs=search.rung_epochs_of(trial_config),
            needed={head: f"{directory}/{spec.name}" for head, spec in needed.items()},
            pause_epoch=pause_epoch,
            relay=relay,
            method_names=method_names(trial_config),
            group=search.out,
        )
    )


def shared_config(config: TrainConfig) -> TrainConfig:
    """Return the configuration of shared runs: the trial's, without the settings that these runs do not read.

    `probe_fraction` stays, because T' is part of the clips that probes train on, and shared runs measure on T' too.
    """
    kept = names_with(BlendConfig, Role.CLIPS | Role.SAMPLING)
    shared_blend = BlendConfig(**{name: getattr(config.blend, name) for name in kept})
    return replace(config, blend=shared_blend, later=(), predict_by="fused")


def shared_runs_id(config: TrainConfig, search: Search) -> str:
    """Return a hash of everything that the result of shared runs depends on."""
    # The fingerprint stands for the annotations and for the limit of V. Stored searches have hashes without the latter.
    settings = settings_to_hash(replace(config, annotations_file=""))
    if config.micro_batches == search.recipe.micro_batches:
        settings["micro_batches"] = search.first_micro_batches or config.micro_batches
    del settings["blend"][HOLDOUT_LIMIT]
    values = [settings, search.first_data or search.data, search.fingerprint, search.seed, search.compute.world_size]
    return fingerprint_of(values)[:16]
