"""The training of one run: its stages, loss weights and saved states.

`gblend.training.loop` trains epochs, batches and steps, and `gblend.runs.history` measures the model after them. A run
can stop at any moment, and another process can resume it: `Trainer.state_dict` holds everything that is done as plain
values, and `Trainer.stage` derives the next stage from it.
"""

import copy
import json
import logging
import math
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Literal

from torch import Tensor

from gblend.config import ComputeConfig, TrainConfig
from gblend.config.settings import config_at, next_change
from gblend.data.randomness import ALL_RANKS, preserve_random_state, seed_generators, seed_of
from gblend.data.run_data import RunData
from gblend.errors import InputError
from gblend.estimation.probes import SubmitProbes
from gblend.estimation.weight_estimator import WeightEstimator
from gblend.methods import Method, RunSpec, SuperEpoch, find_method
from gblend.networks import distributed
from gblend.networks.model import BlendModel
from gblend.process.logs import RUN_NOTES
from gblend.process.termination import RunStoppedError, is_stop_requested
from gblend.runs.checkpoints import CheckpointManager
from gblend.runs.divergence import check_divergence, is_finite
from gblend.runs.environment import UNRECORDED, distinct
from gblend.runs.history import RunHistory
from gblend.runs.learning_check import first_judged_epoch
from gblend.runs.progress import ProgressReporter, Refit, RunStatus
from gblend.runs.run_scores import best_epoch
from gblend.runs.step_monitor import StepMonitor
from gblend.schedule import super_epoch_at
from gblend.schemas.run import EpochRecord, EstimateRecord, HeadScore, epoch_record
from gblend.storage.documents import field_values
from gblend.training.loop import RUN_STREAM, EpochRange, begin_refit, continue_refit, train_networks
from gblend.training.snapshots import LossSnapshot
from gblend.training.train_state import APPENDED, State, TrainState, with_prefix, without_prefix

logger = logging.getLogger(__name__)

Stage = Literal["start", "weights", "epochs", "refit", "scores"]
"""What a run does next: measure the untrained model, decide the loss weights of a super-epoch, train its epochs,
refit the fused head, or compute the scores."""

STEPS_BETWEEN_VOTES = 4
"""Several workers agree only this often on whether to stop, because a GPU must finish its queued work for that."""


class _DivergedError(Exception):
    """Leaves the loop over the epochs."""


@dataclass(kw_only=True)
class Trainer:
    """Trains one run. On several workers, all of them call its methods together."""

    data: RunData
    config: TrainConfig
    spec: RunSpec
    train_state: TrainState
    """The model and its optimizer, with the current epoch and step."""
    needed: Mapping[str, str]
    """Directories of the finished runs that the method builds on, by branch."""
    fresh_head: Mapping[str, Tensor] | None = None
    """Initial parameters of the fused head that is refitted after the run; None if no head is refitted."""
    checkpoints: CheckpointManager | None = None
    """None if the run is not saved."""
    checkpoint_every: int = 0
    """Largest number of steps between two saves; 0 saves only at the ends of epochs."""
    log_every: int = ComputeConfig().log_every
    """Steps in a record of ``monitor``."""
    submit_probes: SubmitProbes | None = None
    """Starts ``spread`` probes on other workers; on worker 0 only."""
    after_epoch: Callable[["Trainer"], object] | None = None
    """Called with this trainer on every worker, when the end of an epoch is saved and when a run resumes from there."""
    started_s: float = field(default_factory=time.monotonic)
    """Start on the clock of this process. For a resumed run, it is earlier by the time that the run took before."""
    method: Method = field(init=False)
    estimator: WeightEstimator = field(init=False)
    weights: dict[str, float] | None = None
    """Loss weights of the current super-epoch by head. None until they are decided."""
    refit_state: TrainState | None = None
    """The model with the refitted fused head, once its training has started."""
    measured: RunHistory = field(init=False)
    monitor: StepMonitor = field(init=False)
    workers: list[int] = field(default_factory=lambda: [distributed.world_size()])
    """Sizes of the worker groups that trained the run, in order."""
    environments: list[dict[str, str]] = field(default_factory=list)
    """Versions and devices that trained it, in order."""
    kept_epoch: int | None = None
    """Best epoch so far, if the run keeps the best one (``patience`` or ``early-stop``)."""
    kept_parameters: dict[str, Tensor] = field(default_factory=dict)
    """Parameters and buffers after ``kept_epoch``."""
    has_kept_parameters: bool = False
    """Whether training is over and the model is that of ``kept_epoch`` again."""
    unsaved_steps: int = 0
    reporter: ProgressReporter | None = None
    """Reports the progress; on worker 0 only."""
    after_record: Callable[[EpochRecord | EstimateRecord], object] | None = None
    after_overflow: Callable[[], object] = lambda: None
    """Called on every worker when the model first has a value that is not finite, before that is saved."""
    _is_finite: bool = False

    def __post_init__(self) -> None:
        self.method = find_method(self.spec.method)
        self.measured = RunHistory(self.model, self.data, self.config, self.method)
        self.monitor = StepMonitor(every=self.log_every, micro_batches=self.config.micro_batches)
        self.estimator = WeightEstimator(
            model=self.model,
            data=self.data,
            config=self.config,
            seed=self.spec.seed,
            run_name=self.spec.name,
            needed=self.needed,
            submit_probes=self.submit_probes,
            announce=self._announce_probes,
            after_step=self._count_step,
            after_epoch=self.save,
        )

    @property
    def model(self) -> BlendModel:
        """The model that the run trains."""
        return self.train_state.learners[0].model

    @cached_property
    def final_model(self) -> BlendModel:
        """The model to score and to store, once `train` has ended."""
        return self.model

    @property
    def seed(self) -> int:
        """Seed of the batches, windows and dropout."""
        return self.spec.seed

    @property
    def planned_refit(self) -> Refit | None:
        """What the stage ``refit`` trains, if the run has it."""
        refit = Refit(epochs=self.config.blend.refit_epochs, clips=len(self.data.train))
        return None if self.fresh_head is None else refit

    def train(self) -> None:
        """Train from the current state to the end of the run."""
        self._is_finite = is_finite(self.model)  # A custom model may have infinite masks from the start.
        is_at_end_of_epoch = self.train_state.epoch > 0 and self.train_state.step == 0 and self.refit_state is None
        if self.after_epoch is not None and is_at_end_of_epoch:
            self.after_epoch(self)  # The run may have stopped between the save and this call.
        while (stage := self.stage) != "scores":
            if stage == "start":
                self._record(0, {}, 0.0, {})
            elif stage == "weights":
                with self.monitor.timing("probes"):
                    self.weights = self.decide_weights(self.super_epoch)
                    self.monitor.end_probes()
                self.save()
            elif stage == "epochs":
                with self.monitor.timing("steps"), suppress(_DivergedError):
                    self._train_super_epoch(self.super_epoch)
            else:
                with self.monitor.timing("steps"):
                    self._refit()
        self.monitor.record()
        self._return_to_kept_epoch()

    def close(self) -> None:
        """Drop the callbacks that refer to this trainer. Their cycles would keep the model on its GPU."""
        self.after_record = self.after_epoch = self.monitor.after_record = None
        self.estimator.announce = self.estimator.after_step = self.estimator.after_epoch = lambda *_: None

    def score_main_predictor(self, split: str) -> HeadScore:
        """Score the current model on one split as runs are compared; with several tasks, on all of them together."""
        return self.measured.score_main_predictor(split, self.untrained_heads)

    @property
    def untrained_heads(self) -> tuple[str, ...]:
        """Heads of the current model that were never trained, so that they predict at random."""
        return self.measured.untrained_heads(self.kept_epoch if self.has_kept_parameters else None)

    @property
    def history(self) -> list[EpochRecord]:
        """Records of the model before training and after every epoch."""
        return self.measured.records

    @property
    def snapshots(self) -> list[LossSnapshot]:
        """Losses of the same moments."""
        return self.measured.snapshots

    @property
    def stage(self) -> Stage:
        """The next stage. It follows from the state alone, so a resumed run continues where the old process stopped."""
        if not self.history:
            return "start"
        if not self.is_trained:
            return "weights" if self.weights is None else "epochs"
        if self.has_no_model:
            return "scores"
        refitted_epochs = 0 if self.refit_state is None else self.refit_state.epoch
        if self.planned_refit is not None and refitted_epochs < self.planned_refit.epochs:
            return "refit"
        return "scores"

    @property
    def has_no_model(self) -> bool:
        """Whether the run has diverged, and keeps no earlier epoch."""
        return self.train_state.has_diverged and not self.kept_parameters

    @property
    def has_failed(self) -> bool:
        """Whether a divergence has ended the run, or has left no head with a finite loss."""
        losses = (score.loss_nats for score in self.history[-1].train.values())
        return self.train_state.has_diverged or not any(map(math.isfinite, losses))

    @property
    def is_trained(self) -> bool:
        """Whether all epochs are trained, or ``patience`` or a divergence has ended the training."""
        epoch, patience = self.train_state.epoch, self.config.patience
        is_stopped = patience > 0 and self.kept_epoch is not None and epoch - self.kept_epoch >= patience
        return is_stopped or self.train_state.has_diverged or epoch >= self.config.epochs

    @property
    def super_epoch(self) -> EpochRange:
        """The current super-epoch, or the next one if none is under way."""
        start, length = super_epoch_at(self.method.super_epochs(self.config), self.train_state.epoch)
        return EpochRange(start_epoch=start, epochs=length)

    @property
    def estimates(self) -> list[EstimateRecord]:
        """Estimates of the loss weights so far."""
        return self.estimator.estimates

    @property
    def branch_epochs(self) -> float:
        """Branch epochs trained so far, including those of finished probes."""
        per_epoch = self.method.count_models(len(self.data.modalities)) + self.method.solver_epochs(self.config)
        return per_epoch * self.train_state.epoch + self.estimator.probe_epochs

    @property
    def refitted(self) -> BlendModel | None:
        """The branch with the refitted fused head."""
        return None if self.refit_state is None else self.refit_state.learners[0].model

    @property
    def status(self) -> RunStatus:
        """How far the run is."""
        undecided_epoch = self.train_state.epoch
        if undecided_epoch < self.config.epochs and self.weights is not None:
            undecided_epoch = self.super_epoch.end_epoch
        return RunStatus(
            config=self.config,
            method=self.method,
            branches=len(self.model.branches),
            clips=len(self.data.train),
            probe_clips=len(self.data.train if self.data.probe_part is None else self.data.probe_part),
            planned_refit=self.planned_refit,
            train_state=self.train_state,
            undecided_epoch=undecided_epoch,
            probes=self.estimator.probes if self.weights is None else None,
            refit=self.refit_state,
        )

    def state_dict(self) -> State:
        """Everything that the rest of the run depends on, except its settings."""
        records = {
            "history": self.history,
            "weights": self.weights,
            "workers": self.workers,
            "environments": self.environments,
            "kept_epoch": self.kept_epoch,
            "seconds": time.monotonic() - self.started_s,
            "has_diverged": self.train_state.has_diverged,
            "steps": self.monitor.steps,
            "activity_seconds": self.monitor.seconds,
        }
        # The names must stay, so that states saved by earlier versions can be loaded.
        return {
            "records": json.dumps(records, default=field_values),
            "kept": self.kept_parameters,
            APPENDED: list(self.measured.snapshot_states),
            **with_prefix("lesson", self.train_state.state_dict()),
            **with_prefix("weights", self.estimator.state_dict()),
            **with_prefix("refit", {} if self.refit_state is None else self.refit_state.state_dict()),
        }

    def can_resume(self, state: State) -> bool:
        """Return whether a state that was saved with the same settings, perhaps by an earlier release, is of use."""
        return True

    def load_state_dict(self, state: State) -> None:
        """Restore a saved state in a new trainer with the same settings."""
        records = json.loads(state["records"])
        self.weights = records["weights"] or None  # Earlier releases saved none if they are learned.
        self.workers = [*records["workers"], *(size for size in self.workers if size != records["workers"][-1])]
        self.environments = distinct([*records.get("environments", [UNRECORDED]), *self.environments])
        self.kept_epoch, self.kept_parameters = records["kept_epoch"], state["kept"]
        self.started_s -= records["seconds"]
        snapshots = state.get(APPENDED) or [without_prefix(state, "moments")]  # The latter in earlier releases.
        self.measured.restore(map(epoch_record, records["history"]), snapshots)
        self.train_state.load_state_dict(without_prefix(state, "lesson"))
        self.train_state.has_diverged = records.get("has_diverged", False)  # Up to 0.4.0, these three were not saved.
        self.monitor.steps = records.get("steps", 0)
        self.monitor.seconds |= records.get("activity_seconds", {})
        self.estimator.load_state_dict(without_prefix(state, "weights"))
        if self.config.later and not self.method.estimates_weights and self.train_state.step == 0:
            # The state may come from a run whose settings do not change the weights at this epoch.
            self.weights = None
        refit_state = without_prefix(state, "refit")
        if refit_state:
            self.refit_state = self._begin_refit()
            self.refit_state.load_state_dict(refit_state)

    def save(self) -> None:
        """Save the current state, if the run is saved at all. If the run is asked to stop, it does so here."""
        self.unsaved_steps = 0
        if self.checkpoints is not None:
            with self.monitor.timing("checkpoints"):
                self.checkpoints.write(self.state_dict(), at=str(self.status))
            if self._is_asked_to_stop():
                raise RunStoppedError(f"it was stopped and saved: {self.status}")

    def _is_asked_to_stop(self) -> bool:
        """Whether any worker is to stop (`gblend.process.termination`). Several workers agree on that."""
        if distributed.world_size() == 1:
            return is_stop_requested()
        return not distributed.all_true(not is_stop_requested(), device=next(self.model.parameters()).device)

    def decide_weights(self, super_epoch: EpochRange) -> dict[str, float]:
        """Return the loss weights of a super-epoch by head; this may train probes."""
        known = len(self.estimates)
        self.estimator.super_epoch, self.estimator.snapshots = super_epoch, self.snapshots
        heads = self.model.head_names
        decided = self.method.loss_weights(
            SuperEpoch(
                start_epoch=super_epoch.start_epoch,
                epochs=super_epoch.epochs,
                heads=heads,
                config=config_at(self.config, super_epoch.start_epoch),
                history=tuple(self.history[: super_epoch.start_epoch + 1]),
                estimator=self.estimator,
            )
        )
        weights = {head: float(decided.get(head, math.nan)) for head in heads}
        is_valid = all(0 <= weight < math.inf for weight in weights.values()) and any(weights.values())
        if not is_valid or len(decided) != len(heads):
            raise InputError(
                f"method {self.spec.method}: loss_weights must return a finite weight of at least 0 for each of "
                f"{', '.join(heads)}, not all 0; got {dict(decided)} after epoch {super_epoch.start_epoch}"
            )
        if self.after_record is not None:
            for record in self.estimates[known:]:
                self.after_record(record)
        return weights

    def _train_super_epoch(self, super_epoch: EpochRange) -> None:
        (learner,) = self.train_state.learners
        learner = replace(learner, weights=self.weights)
        self.train_state.learners = [learner]

        def after_epoch(epoch: int, learning_rate: float) -> None:
            has_diverged = self._has_diverged(self.train_state)
            self._record(epoch, learner.mean_weights(), learning_rate, learner.values.values())
            if not has_diverged:  # The last finite checkpoint stays.
                if self.config.patience > 0 or self.method.keeps_best_epoch:
                    self._keep_best_epoch()
                if epoch == super_epoch.end_epoch or self.is_trained:
                    self.weights = None
                self.save()
            if self.after_epoch is not None:
                with self.monitor.timing("measuring"):
                    self.after_epoch(self)
            if has_diverged:
                raise _DivergedError

        # A change of settings divides the super-epoch, and so does every epoch that may be the last one; `train` calls
        # this method again for the rest.
        epoch = self.train_state.epoch
        if self.method.has_solver:
            with preserve_random_state():
                seed_generators(seed_of((self.spec.seed, RUN_STREAM, epoch, ALL_RANKS)))
                self.method.solve(self.model, self.data, self.config)
            self.train_state.epoch += 1
            after_epoch(self.train_state.epoch, 0.0)
            return
        end = epoch + 1 if self.config.patience > 0 else next_change(self.config, epoch, super_epoch.end_epoch)
        train_networks(
            self.train_state,
            self.data,
            config_at(self.config, epoch),
            epoch_range=replace(super_epoch, epochs=end - super_epoch.start_epoch),
            seed=self.seed,
            after_step=self._count_step,
            after_epoch=after_epoch,
        )

    def _keep_best_epoch(self) -> None:
        """Keep the parameters if no epoch before was as good."""
        epoch, device = self.history[-1].epoch, next(self.model.parameters()).device
        # Worker 0 decides for all, because rounding may differ between machines.
        if distributed.broadcast_int(best_epoch(self.history), device=device) == epoch:
            self.kept_epoch, self.kept_parameters = epoch, copy.deepcopy(self.model.state_dict())

    def _return_to_kept_epoch(self) -> None:
        if self.kept_parameters:
            self.model.load_state_dict(self.kept_parameters)
            self.has_kept_parameters = True

    def _refit(self) -> None:
        self.refit_state = self.refit_state or self._begin_refit()
        continue_refit(
            self.refit_state,
            self.data,
            self.config,
            seed=self.seed,
            after_step=self._count_step,
            after_epoch=lambda _epoch, _learning_rate: self.save(),
        )

    def _begin_refit(self) -> TrainState:
        assert self.fresh_head is not None
        self._return_to_kept_epoch()
        return begin_refit(self.model, self.config, fresh_head=self.fresh_head)

    def _record(self, epoch: int, weights: Mapping[str, float], learning_rate: float, values: dict[str, float]) -> None:
        with self.monitor.timing("measuring"):
            record = self.measured.measure(epoch, dict(weights), learning_rate, values)
        if self.after_record is not None:
            self.after_record(record)
        is_judged = epoch == first_judged_epoch(self.config) and distributed.rank() == 0
        if is_judged and (warning := self.learning_warning(epoch)):
            logging.getLogger(RUN_NOTES).warning(f"warning: {warning}")

    def learning_warning(self, epoch: int) -> str:
        """Describe that the model was no better than guessing after an epoch; empty if it was."""
        warning = self.measured.learning_warning(epoch)
        return warning and f"{self.spec.method} seed {self.spec.seed}: {warning}"

    def _count_step(self) -> None:
        state, stage = self.train_state, "epochs"
        if self.refit_state is not None:
            state, stage = self.refit_state, "refit"
        elif (probes := self.estimator.probes) is not None and probes.train_state is not None:
            state, stage = probes.train_state, "probes"
        record = self.monitor.count_step(state, stage)
        if record is not None and not all(map(math.isfinite, record.loss.values())):
            self._has_diverged(state)
        if self.reporter is not None:
            self.reporter.count_step(self.status)
        self.unsaved_steps += 1
        may_stop = distributed.world_size() == 1 or self.unsaved_steps % STEPS_BETWEEN_VOTES == 0
        is_due = 0 < self.checkpoint_every <= self.unsaved_steps or (may_stop and self._is_asked_to_stop())
        if is_due and not self._has_diverged(state):
            self.save()

    def _has_diverged(self, state: TrainState) -> bool:
        """Check what is being trained. This comes before every save, so that the last finite one can be kept."""
        if state is self.train_state and self._is_finite:
            self._is_finite = is_finite(self.model)
            if self._is_finite:
                return False
            self.after_overflow()
        return check_divergence(state)

    def _announce_probes(self, epoch_range: EpochRange) -> None:
        if self.reporter is not None:
            self.reporter.announce_probes(epoch_range, self.status)
