"""The estimates of Gradient-Blending during one run: it trains the probes, and keeps the records and their state.

A method (`gblend.methods.gradient_blending`) chooses where the probes come from. ``online`` waits for probes before
every super-epoch. With ``blend.staleness`` 1, it waits only once, and later probes train at the same time as the run.
Pi are the probes from the start of super-epoch i:

    staleness 0    P0 [ weights from P0 ] P1 [ weights from P1 ] P2 [ weights from P2 ]
    staleness 1    P0 [ weights from P0 ]    [ weights from P0 ]    [ weights from P1 ]
                                             P1 -------------->

The first super-epoch still waits for P0. With equal weights there, that part of the run would follow another method,
and only one wait would be saved. Stale probes are the same as those of staleness 0 from the same checkpoint, with the
same length, learning rates and random numbers. Which weights apply depends on the settings only, never on when a probe
finishes.
"""

import copy
import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property

from gblend.config import TrainConfig
from gblend.config.settings import config_at
from gblend.data.run_data import RunData
from gblend.errors import InputError
from gblend.estimation.estimate_weights import ProbeLosses, estimate, probe_losses
from gblend.estimation.probes import Probes, SubmitProbes
from gblend.estimation.untrained_start import from_guessing, with_reason
from gblend.networks.model import BlendModel
from gblend.schemas.heads import branch_of, heads_by_task
from gblend.schemas.run import LOSSES_FILE, EstimateRecord, estimate_record
from gblend.storage.documents import field_values
from gblend.training.guessing_losses import GuessingLosses, guessing_losses
from gblend.training.loop import EpochRange
from gblend.training.snapshots import LossSnapshot, load_snapshots
from gblend.training.train_state import State, with_prefix, without_prefix


@dataclass(kw_only=True)
class WeightEstimator:
    """Estimates the loss weights of the super-epochs of one run.

    Each task has its own weights, and the weights of every task have the same sum. So the step size grows with the
    number of tasks, for all methods alike.
    """

    model: BlendModel
    data: RunData
    config: TrainConfig
    seed: int
    run_name: str
    needed: Mapping[str, str]
    """Directories of the finished runs that this run builds on, by branch."""
    submit_probes: SubmitProbes | None
    """Starts ``spread`` probes on other workers. Only worker 0 has it."""
    announce: Callable[[EpochRange], object]
    """Called before probes start, with the epochs that they train."""
    after_step: Callable[[], object]
    after_epoch: Callable[[], object]
    """Called after every step and epoch of the probes (`Probes.run`)."""
    super_epoch: EpochRange = field(init=False)
    """The super-epoch whose weights are decided now. The trainer sets it."""
    snapshots: Sequence[LossSnapshot] = field(init=False)
    """Losses of the run's model before training and after every epoch so far. The trainer sets them."""
    probes: Probes | None = None
    """Probes for the next estimate, unfinished or finished."""
    estimates: list[EstimateRecord] = field(default_factory=list)
    probe_epochs: float = 0.0
    """Branch epochs of all past probes. An epoch on a part of the clips counts as that part of an epoch."""

    def from_probes(self) -> dict[str, float]:
        """Train a probe of every branch from the current checkpoint, or wait for stale ones, and return the weights.

        Call `prepare_next_probes` afterwards.
        """
        self._require_holdout()  # Before the probes train.
        if self.probes is None:
            self.probes = self._create_and_announce_probes(self.model)
        self.probes.run(after_step=self.after_step, after_epoch=self.after_epoch)
        start = self.probes.epoch_range.start_epoch  # With staleness, of an earlier super-epoch.
        return self._estimate(
            self.probes.losses(self.snapshots[start]),
            start_epoch=start,
            epochs=self.probes.epoch_range.epochs,
            stale_epochs=self.super_epoch.start_epoch - start,
        )

    def from_finished_runs(self) -> dict[str, float]:
        """Return the weights with the prerequisite run of every branch as its probe."""
        snapshots = {name: load_snapshots(f"{self.needed[name]}/{LOSSES_FILE}") for name in self.model.branches}
        losses = {}
        for head in self.model.head_names:
            of_branch = snapshots[branch_of(head)]
            probe = probe_losses(of_branch, head, self.config.blend)
            # With patience, these runs may have ended after different epochs.
            losses[head] = replace(probe, end_epoch=probe.end_epoch or len(of_branch) - 1)
        return self._estimate(losses, start_epoch=0, epochs=max(map(len, snapshots.values())) - 1)

    def from_last_epochs(self, epochs: int) -> dict[str, float]:
        """Return the weights with the last epochs of the run itself as the probe of every head."""
        end = self.super_epoch.start_epoch
        last = self.snapshots[end - epochs : end + 1]
        losses = {head: probe_losses(last, head, self.config.blend) for head in self.model.head_names}
        return self._estimate(losses, start_epoch=end - epochs, epochs=epochs)

    def prepare_next_probes(self) -> None:
        """Discard the probes that were used, and with staleness 1 start those for the next super-epoch.

        With staleness 1, the probes of the first super-epoch are kept, because the second one uses them too.
        """
        super_epoch = self.super_epoch
        stale = self.config.blend.staleness == 1 and super_epoch.end_epoch < self.config.epochs
        if stale and self.probes is not None and self.probes.epoch_range.start_epoch == super_epoch.start_epoch:
            return
        if self.probes is not None:
            part = 1.0 if self.data.probe_part is None else len(self.data.probe_part) / len(self.data.train)
            self.probe_epochs += len(self.model.branches) * self.probes.epoch_range.epochs * part
            self.probes = None
        if stale:
            self.probes = self._create_and_announce_probes(copy.deepcopy(self.model))
            self.probes.begin()

    def state_dict(self) -> State:
        """Return all values that later weights depend on, besides the state of the run."""
        probes = None if self.probes is None else self.probes.epoch_range
        records = {"estimates": self.estimates, "probe_epochs": self.probe_epochs, "probes": probes}
        state: State = {"records": json.dumps(records, default=field_values)}
        if self.probes is None:
            return state
        if self.probes.model is not self.model and self.probes.unfinished:
            state["checkpoint"] = self.probes.model.state_dict()
        return state | with_prefix("probes", self.probes.state_dict())

    def load_state_dict(self, state: State) -> None:
        """Restore the estimator from `state_dict`, and start unfinished ``spread`` probes again."""
        records = json.loads(state["records"])
        self.estimates = [estimate_record(values) for values in records["estimates"]]
        self.probe_epochs = records["probe_epochs"]
        if records["probes"] is not None:
            model = self.model
            if "checkpoint" in state:
                model = copy.deepcopy(self.model)
                model.load_state_dict(state["checkpoint"])
            self.probes = self._create_probes(EpochRange(**records["probes"]), model)
            self.probes.load_state_dict(without_prefix(state, "probes"))
            if model is not self.model:
                self.probes.begin()

    def _require_holdout(self) -> None:
        if self.data.trains_on_heldout:
            raise InputError(
                "loss weights are estimated on holdout clips, and this run trains on all clips; let "
                "Method.needs_holdout return True, which is the default, and choose another --out"
            )

    def _create_and_announce_probes(self, model: BlendModel) -> Probes:
        """Create probes for a super-epoch and announce them. They may be shorter than the super-epoch."""
        epoch_range = replace(self.super_epoch, epochs=self.config.blend.probe_length(self.super_epoch.epochs))
        self.announce(epoch_range)
        return self._create_probes(epoch_range, model)

    def _create_probes(self, epoch_range: EpochRange, model: BlendModel) -> Probes:
        """Create probes that train these epochs from a checkpoint."""
        return Probes(
            model=model,
            data=self.data,
            config=config_at(self.config, epoch_range.start_epoch),
            epoch_range=epoch_range,
            seed=self.seed,
            run_name=self.run_name,
            submit_probes=self.submit_probes,
        )

    @cached_property
    def _guessing(self) -> GuessingLosses:
        return guessing_losses(self.data, self.config.loss, next(self.model.parameters()).device)

    def _estimate(
        self, losses: Mapping[str, ProbeLosses], *, start_epoch: int, epochs: int, stale_epochs: int = 0
    ) -> dict[str, float]:
        """Estimate the weights of every task from probes with this start and length, and record the estimates.

        ``stale_epochs`` are the epochs of the run between the start of the probes and the super-epoch.
        """
        self._require_holdout()
        blend = config_at(self.config, self.super_epoch.start_epoch).blend
        weights: dict[str, float] = {}
        for heads in heads_by_task(self.model.head_names).values():
            previous = [record.weights for record in self.estimates if record.heads == heads]
            probes = {head: losses[head] for head in heads}
            reason = ""
            if start_epoch == 0 and blend.measure == "loss" and self.config.untrained_start == "guessing":
                probes, reason = from_guessing(probes, self._guessing.of)
            record = estimate(
                probes,
                blend,
                epoch=self.super_epoch.start_epoch,
                probe_epochs=epochs,
                stale_epochs=stale_epochs,
                previous=previous[-1] if previous else (),
                groups=self.data.groups,
            )
            self.estimates.append(with_reason(record, reason))
            weights |= record.loss_weights
        return weights
