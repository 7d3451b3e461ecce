"""The state of a run, and its form in a checkpoint.

`gblend.runs.trainer.Trainer` advances the state.
"""

import copy
import json
import math
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

from torch import Tensor

from gblend.config import TrainConfig
from gblend.config.automatic_rules import HARDLY_TRAINED
from gblend.config.versions import VERSION, former_rules
from gblend.data.run_data import RunData
from gblend.estimation.weight_estimator import WeightEstimator
from gblend.methods import Method, RunSpec
from gblend.networks import distributed
from gblend.networks.model import BlendModel
from gblend.runs.environment import distinct
from gblend.runs.history import RunHistory
from gblend.runs.model_selection import ModelSelection
from gblend.runs.progress import Refit, RunStatus
from gblend.runs.step_monitor import StepMonitor
from gblend.schedule import super_epoch_at
from gblend.schemas.run import EpochRecord, EstimateRecord, HeadScore, epoch_record
from gblend.schemas.steps import StepStage
from gblend.storage.documents import field_values
from gblend.training.loop import EpochRange, begin_refit
from gblend.training.snapshots import LossSnapshot
from gblend.training.train_state import APPENDED, State, TrainState, with_prefix, without_prefix


@dataclass(frozen=True, kw_only=True, slots=True)
class SavedRecords:
    """The part of a checkpoint that is stored as JSON."""

    history: list[EpochRecord]
    weights: dict[str, float] | None
    workers: list[int]
    environments: list[dict[str, str]]
    kept_epoch: int | None
    seconds: float
    has_diverged: bool
    steps: int
    activity_seconds: dict[str, float]


def read_records(state: State) -> SavedRecords:
    """Return the records in a `RunState.state_dict`."""
    values: dict[str, Any] = json.loads(state["records"])
    return SavedRecords(history=[*map(epoch_record, values.pop("history"))], **values)


@dataclass(kw_only=True)
class RunState:
    """The model, loss weights and measurements of one run."""

    data: RunData
    config: TrainConfig
    spec: RunSpec
    train_state: TrainState
    """The model and its optimizer, with the current epoch and step."""
    settings_version: int = VERSION
    """Settings version of the release that began the run. An earlier one brings its rules into ``config``."""
    fresh_head: Mapping[str, Tensor] | None = None
    """Initial parameters of the fused head that is refitted after the run; None if no head is refitted."""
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
    """Versions and devices that trained the run, in order."""
    kept_epoch: int | None = None
    """The epoch that the run would end with now, if it chooses among epochs."""
    kept_parameters: dict[str, Tensor] = field(default_factory=dict)
    """Parameters and buffers after ``kept_epoch``, on the CPU."""
    has_kept_parameters: bool = False
    """Whether training is over and the parameters of ``kept_epoch`` are restored."""

    @property
    def model(self) -> BlendModel:
        """The model that the run trains."""
        return self.train_state.learners[0].model

    @cached_property
    def final_model(self) -> BlendModel:
        """The model to score and to store, once the training has ended."""
        return self.measured.model

    def choose_stand_in(self) -> None:
        """Decide which heads of the trained model predict for clips that lack a modality."""
        self.measured.model.let_heads_stand_in(self.measured.stand_in.choose(self.untrained_heads))

    @property
    def needed_modalities(self) -> tuple[str, ...]:
        """The modalities that the fused head of `final_model` has not learned to do without."""
        rule = self.measured.stand_in
        return self.measured.model.stand_in_without if rule.is_measured(self.untrained_heads) else rule.candidates

    @property
    def final_epoch(self) -> int:
        """The epoch of `final_model`, once the training has ended."""
        return self.train_state.epoch if self.kept_epoch is None else self.kept_epoch

    @property
    def selection(self) -> ModelSelection:
        """The rule that chooses the epoch whose model the run keeps."""
        return ModelSelection(config=self.config, method=self.method, has_val="val" in self.data.splits)

    @property
    def seed(self) -> int:
        """Seed of the batches, windows and dropout."""
        return self.spec.seed

    @property
    def planned_refit(self) -> Refit | None:
        """The plan of the stage ``refit``; None if the run has no such stage."""
        refit = Refit(epochs=self.config.blend.refit_epochs, clips=len(self.data.train))
        return None if self.fresh_head is None else refit

    def score_main_predictor(self, split: str) -> HeadScore:
        """Score the current model on one split as runs are compared; with several tasks, on all of them together."""
        is_final = self.is_trained and (self.kept_epoch is None or self.has_kept_parameters)
        replaces_fused = is_final and self.hardly_trained_fused == "replaced"
        return self.measured.score_main_predictor(split, self.untrained_heads, replaces_fused=replaces_fused)

    @property
    def hardly_trained_fused(self) -> str:
        """`gblend.schemas.run.RunResult.hardly_trained_fused` of `final_model`, once the training has ended."""
        applies = HARDLY_TRAINED not in former_rules(self.settings_version)
        is_hardly_trained = applies and self.measured.has_hardly_trained_fused(self.final_epoch)
        return self.config.hardly_trained_fused if is_hardly_trained else ""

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
        """Loss snapshots from before training and after every epoch, as in `history`."""
        return self.measured.snapshots

    @property
    def has_failed(self) -> bool:
        """Whether a divergence has ended the run, or has left no head with a finite loss."""
        losses = (score.loss_nats for score in self.history[-1].train.values())
        return self.train_state.has_diverged or not any(map(math.isfinite, losses))

    @property
    def has_no_model(self) -> bool:
        """Whether the run has diverged, and keeps no earlier epoch."""
        return self.train_state.has_diverged and not self.kept_parameters

    @property
    def is_trained(self) -> bool:
        """Whether all epochs are trained, or ``patience`` or a divergence has ended the training."""
        epoch, patience = self.train_state.epoch, self.config.patience
        is_stopped = patience > 0 and self.kept_epoch is not None and epoch - self.kept_epoch >= patience
        return is_stopped or self.train_state.has_diverged or epoch >= self.config.epochs

    @property
    def super_epoch(self) -> EpochRange:
        """The current super-epoch, or the next one if none is under way. After the last epoch, it is the last one."""
        lengths = self.method.super_epochs(self.config)
        start, length = super_epoch_at(lengths, min(self.train_state.epoch, sum(lengths) - 1))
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
    def stepping_state(self) -> TrainState:
        """What the present steps train: the refitted head, the probes, or the model of the run."""
        probes = self.estimator.probes
        return self.refit_state or (probes and probes.train_state) or self.train_state

    @property
    def step_stage(self) -> StepStage:
        """The stage of these steps."""
        if self.refit_state is not None:
            return "refit"
        return "epochs" if self.stepping_state is self.train_state else "probes"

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
        """Everything that the rest of the run depends on, except its settings. The keys are a stored format."""
        records = SavedRecords(
            history=self.history,
            weights=self.weights,
            workers=self.workers,
            environments=self.environments,
            kept_epoch=self.kept_epoch,
            seconds=time.monotonic() - self.started_s,
            has_diverged=self.train_state.has_diverged,
            steps=self.monitor.steps,
            activity_seconds=self.monitor.seconds,
        )
        return {
            "records": json.dumps(records, default=field_values),
            "kept": self.kept_parameters,
            APPENDED: list(self.measured.snapshot_states),
            **with_prefix("lesson", self.train_state.state_dict()),
            **with_prefix("weights", self.estimator.state_dict()),
            **with_prefix("refit", {} if self.refit_state is None else self.refit_state.state_dict()),
        }

    def load_state_dict(self, state: State) -> None:
        """Restore `state_dict` in a new run with the same settings."""
        records = read_records(state)
        self.weights, self.kept_epoch, self.kept_parameters = records.weights, records.kept_epoch, state["kept"]
        self.workers = [*records.workers, *(size for size in self.workers if size != records.workers[-1])]
        self.environments = distinct([*records.environments, *self.environments])
        self.started_s -= records.seconds
        self.measured.restore(records.history, state[APPENDED])
        self.train_state.load_state_dict(without_prefix(state, "lesson"))
        self.train_state.has_diverged = records.has_diverged
        self.monitor.steps, self.monitor.seconds = records.steps, records.activity_seconds
        self.estimator.load_state_dict(without_prefix(state, "weights"))
        if self.config.later and not self.method.estimates_weights and self.train_state.step == 0:
            # The state may come from a run whose settings do not change the weights at this epoch.
            self.weights = None
        if refit_state := without_prefix(state, "refit"):
            self.refit_state = self._begin_refit()
            self.refit_state.load_state_dict(refit_state)

    def learning_warning(self, epoch: int) -> str:
        """Return a warning if the model was no better than guessing after an epoch; otherwise an empty string."""
        warning = self.measured.learning_warning(epoch)
        return warning and f"{self.spec.method} seed {self.spec.seed}: {warning}"

    def _select_model(self) -> None:
        """Copy the model that was just measured if the run may end with it, or drop a copy that has lost."""
        if not self.selection.is_candidate(self.history[-1].epoch):
            return
        model = self.measured.model
        # Worker 0 decides for all, because rounding may differ between machines.
        chosen = self.selection.epoch_to_keep(self.history)
        chosen = distributed.broadcast_object(chosen, device=next(model.parameters()).device)
        if chosen is None:
            self.kept_epoch = None
            self.kept_parameters = {}
        elif chosen == self.history[-1].epoch:
            state = model.state_dict()  # Unlike a plain dictionary, it has the versions of PyTorch's modules.
            for name, value in state.items():
                state[name] = value.to("cpu", copy=True) if isinstance(value, Tensor) else copy.deepcopy(value)
            self.kept_epoch = chosen
            self.kept_parameters = state

    def _return_to_kept_epoch(self) -> None:
        if self.kept_parameters:
            self.measured.model.load_state_dict(self.kept_parameters)
            self.has_kept_parameters = True

    def _begin_refit(self) -> TrainState:
        assert self.fresh_head is not None
        return begin_refit(self.measured.model, self.config, fresh_head=self.fresh_head)
