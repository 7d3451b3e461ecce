"""The training of one run, as in Algorithm 3 of the paper: estimate the loss weights, train a super-epoch, measure.

A run can stop at any moment, and another process can resume it: `RunState` holds everything that is done, and
`Trainer.train` skips it.
"""

import logging
import math
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import InitVar, dataclass, field, replace
from functools import partial
from typing import Literal

from gblend.config import ComputeConfig
from gblend.config.settings import config_at, next_change
from gblend.config.versions import former_rules
from gblend.data.randomness import ALL_RANKS, preserve_random_state, seed_generators, seed_of
from gblend.errors import InputError
from gblend.estimation.probes import SubmitProbes
from gblend.estimation.weight_estimator import WeightEstimator
from gblend.methods import SuperEpoch, find_method
from gblend.networks.model import BlendModel
from gblend.process.logs import RUN_NOTES
from gblend.process.phases import phase
from gblend.runs.divergence import DivergenceCheck
from gblend.runs.epoch_check import check_epoch
from gblend.runs.head_regression import STATISTICS_BATCHES, fit_heads
from gblend.runs.history import RunHistory
from gblend.runs.learning_check import first_judged_epoch
from gblend.runs.noisy_weights import is_noisy, noise_warning
from gblend.runs.recorder import RunRecorder
from gblend.runs.run_state import RunState
from gblend.runs.saver import RunSaver
from gblend.runs.step_monitor import StepMonitor
from gblend.runs.trained_layers import describe_trained_layers
from gblend.training.compile_ahead import compile_ahead
from gblend.training.loop import RUN_STREAM, EpochRange, continue_refit, train_networks
from gblend.training.precise_bn import estimate_statistics
from gblend.training.train_state import State, with_prefix, without_prefix

logger = logging.getLogger(__name__)

Stage = Literal["start", "weights", "epochs", "refit", "scores"]
"""What a run does next: initialize and measure the untrained model, decide the loss weights of a super-epoch, train
its epochs, refit the fused head, or compute the scores."""


class _DivergedError(Exception):
    """Leaves the loop over the epochs."""


@dataclass(kw_only=True)
class Trainer(RunState):
    """Trains one run. On several workers, all of them call its methods together."""

    needed: Mapping[str, str]
    """Directories of the finished runs that the method builds on, by branch."""
    compute: ComputeConfig = field(default_factory=ComputeConfig)
    saver: RunSaver = field(default_factory=RunSaver)
    divergence: DivergenceCheck = field(default_factory=DivergenceCheck)
    recorder: RunRecorder | None = None
    """Writes the logs; on worker 0 only."""
    submit_probes: SubmitProbes | None = None
    """Starts ``spread`` probes on other workers; on worker 0 only."""
    after_epoch: Callable[["Trainer"], object] | None = None
    """Called with this trainer on every worker, when the end of an epoch is saved and when a run resumes from there."""
    keep_epoch: Callable[["Trainer"], object] | None = None
    """Called before ``after_epoch``, while the model is still that of the epoch; on worker 0 only."""
    step_monitor: InitVar[StepMonitor | None] = None
    """Replaces the usual `monitor`."""

    def train(self) -> None:
        """Train from the current state to the end of the run."""
        self.divergence.watch(self.train_state)
        if self.stage in ("start", "weights", "epochs") and not self.method.has_solver:
            compile_ahead(self.model, self.data, self.config)
        if not self.history:
            self._start()
        elif self.train_state.epoch > 0 and self.train_state.step == 0 and self.refit_state is None:
            self._call_after_epoch()  # The run may have stopped between the save and this call.

        while not self.is_trained:
            if self.weights is None:
                with self.monitor.timing("probes"), phase("probes"):
                    self.weights = self.decide_weights(self.super_epoch)
                    self.monitor.end_probes()
                self.save()
            with self.monitor.timing("steps"), phase("training"), suppress(_DivergedError):
                self._train_super_epoch(self.super_epoch)

        self._return_to_kept_epoch()
        if self.stage == "refit":
            with self.monitor.timing("steps"), phase("refit"):
                self._refit()
        self.monitor.record()
        self.choose_stand_in()

    def end_at(self, state: State) -> None:
        """Load a checkpoint and end the run there, in place of `train`. Neither probes nor a refit are resumed."""
        own = {name: value for name, value in state.items() if not name.startswith(("refit.", "weights."))}
        self.load_state_dict(own | with_prefix("weights", self.estimator.state_dict()))
        if without_prefix(state, "refit"):
            self._return_to_kept_epoch()
        else:
            self.kept_epoch = None
        if self.train_state.step:  # The checkpoint at the end of an epoch has these statistics already.
            estimate_statistics(
                self.measured.model,
                self.data,
                self.config,
                max_batches=self.config.precise_bn_iters,
                seed=self.seed,
                weights=self.data.sampling_weights,
            )
        self.choose_stand_in()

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
        if self.recorder is not None and (estimates := self.estimates[known:]):
            self.recorder.write(*estimates)
            shrinkage = min(estimate.shrinkage for estimate in estimates)  # Each task has an estimate.
            self.recorder.progress.show_weights(super_epoch, weights, shrinkage=shrinkage)
            if (noisy := [*filter(is_noisy, estimates)]) and not any(map(is_noisy, self.estimates[:known])):
                warning = noise_warning(noisy, [self.config.to_json()])
                logging.getLogger(RUN_NOTES).warning(f"warning: {self.recorder.progress.title}: {warning}")
        return weights

    def _start(self) -> None:
        """Fit the heads if the settings ask for it, and measure the model of epoch 0."""
        if self.recorder is not None:
            for line in describe_trained_layers(self.model, self.config.model.encoders):
                logger.info(f"{self.recorder.progress.title}: {line}")
        if self.selection.has_fitted_start:
            with self.monitor.timing("measuring"):
                estimate_statistics(self.model, self.data, self.config, max_batches=STATISTICS_BATCHES, seed=self.seed)
        self._fit_heads(self.model)
        self._measure(0, {}, 0.0, {})
        self._select_model()

    def _fit_heads(self, model: BlendModel) -> None:
        if self.config.model.head_init != "regression":
            return
        if self.recorder is not None:
            logger.info(f"{self.recorder.progress.title}: fitting the heads on the frozen encoders")
        with self.monitor.timing("measuring"), phase("fitting the heads"):
            # A refitted head is stored without its fusion, so it must read the means of the run's own.
            fit_heads(model, self.data, self.config.loss, fits_means=model is self.model)

    def _train_super_epoch(self, super_epoch: EpochRange) -> None:
        """Train until the super-epoch ends or a setting changes; with ``patience``, train one epoch."""
        self.train_state.learners = [replace(self.train_state.learners[0], weights=self.weights)]
        epoch, after_epoch = self.train_state.epoch, partial(self._end_epoch, super_epoch)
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

    def _end_epoch(self, super_epoch: EpochRange, epoch: int, learning_rate: float) -> None:
        (learner,) = self.train_state.learners
        self.divergence.update(self.train_state)
        self._measure(epoch, learner.mean_weights(), learning_rate, learner.values.values())
        if self.compute.check_workers:  # Before the save, so that a run does not resume with such parameters.
            check_epoch(self)
        if not self.train_state.has_diverged:  # The last finite checkpoint stays.
            self._select_model()
            if epoch == super_epoch.end_epoch or self.is_trained:
                self.weights = None
            self.save()
        self._call_after_epoch()
        if self.train_state.has_diverged:
            raise _DivergedError

    def _measure(self, epoch: int, weights: dict[str, float], learning_rate: float, values: dict[str, float]) -> None:
        scores_val = self.selection.scores_val(epoch)
        with self.monitor.timing("measuring"), phase("measurement"):
            record = self.measured.measure(epoch, dict(weights), learning_rate, values, scores_val=scores_val)
        if self.recorder is not None:
            self.recorder.write(record)
            if epoch > 0 or self.selection.has_fitted_start:
                has_holdout = len(self.data.heldout) > 0 and not self.data.trains_on_heldout
                self.recorder.progress.show_scores(record, epochs=self.config.epochs, has_holdout=has_holdout)
            if epoch == first_judged_epoch(self.config) and (warning := self.measured.learning_warning(epoch)):
                logging.getLogger(RUN_NOTES).warning(f"warning: {self.recorder.progress.title}: {warning}")

    def _refit(self) -> None:
        if self.refit_state is None:
            self.refit_state = self._begin_refit()
            self._fit_heads(self.refit_state.learners[0].model)
        continue_refit(
            self.refit_state,
            self.data,
            self.config,
            seed=self.seed,
            after_step=self._count_step,
            after_epoch=lambda _epoch, _learning_rate: self.save(),
        )

    def _count_step(self) -> None:
        state = self.stepping_state
        record = self.monitor.count_step(state, self.step_stage)
        is_due = self.saver.count_step()
        if is_due or (record is not None and not all(map(math.isfinite, record.loss.values()))):
            self.divergence.update(state)
        if self.recorder is not None:
            self.recorder.progress.count_step(self.status)
        if is_due and not state.has_diverged:
            self.saver.save_if_worthwhile(self)

    def _call_after_epoch(self) -> None:
        if self.keep_epoch is not None:
            with self.monitor.timing("checkpoints"):
                self.keep_epoch(self)
        if self.is_trained and self.selection.rule != "best":
            self._return_to_kept_epoch()  # The objective of a trial is the score of the model that it stores.
        if self.after_epoch is not None:
            with self.monitor.timing("measuring"):
                self.after_epoch(self)
                if self.recorder is not None:
                    self.recorder.write()  # The record of a trial's epoch waits for its objective.

    def save(self) -> None:
        """Save the current state. If the run is asked to stop, it does so here."""
        self.saver.save(self)

    def close(self) -> None:
        """Drop the callbacks that refer to this trainer. Their cycles would keep the model on its GPU."""
        self.estimator.announce = self.estimator.after_step = self.estimator.after_epoch = lambda *_: None

    def __post_init__(self, step_monitor: StepMonitor | None) -> None:
        recorder = self.recorder
        self.method = find_method(self.spec.method)
        self.config = self.config.with_settings(former_rules(self.settings_version))
        self.measured = RunHistory(self.model, self.data, self.config, self.method)
        self.monitor = step_monitor or StepMonitor(
            every=self.compute.log_every,
            micro_batches=self.config.micro_batches,
            after_record=recorder and recorder.add_steps,
        )
        self.estimator = WeightEstimator(
            model=self.model,
            data=self.data,
            config=self.config,
            seed=self.spec.seed,
            run_name=self.spec.name,
            needed=self.needed,
            submit_probes=self.submit_probes,
            announce=lambda epochs: recorder and recorder.progress.announce_probes(epochs, self.status),
            after_step=self._count_step,
            after_epoch=lambda: self.saver.save_if_worthwhile(self),
        )
