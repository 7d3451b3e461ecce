"""Probes (Algorithm 1): copies of every branch of a checkpoint, each trained alone and measured before and after.

The probes of a checkpoint train together on the same batches, so that each clip is decoded once (``shared``); or one
after another, to save memory (``sequential``); or each on its own workers (``spread``). They are independent of each
other and of the run: each has a new optimizer and its own random numbers, and is discarded after its last measurement.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace

import torch
from torch import Tensor

from gblend.config import ComputeConfig, TrainConfig
from gblend.data.run_data import RunData
from gblend.errors import InputError
from gblend.estimation.estimate_weights import ProbeLosses, probe_losses
from gblend.networks import distributed
from gblend.networks.make_model import make_model
from gblend.networks.model import BlendModel
from gblend.networks.prepare import prepare_for_training, restoring_backends
from gblend.process.phases import phase
from gblend.schemas.features import fingerprint_of
from gblend.schemas.heads import branch_of
from gblend.storage.documents import to_json
from gblend.training.compile_ahead import compile_ahead
from gblend.training.loop import EpochRange, train_networks
from gblend.training.optimizer import make_optimizer
from gblend.training.snapshots import LossSnapshot, snapshots_from_state, snapshots_to_state, take_snapshot
from gblend.training.train_state import Learner, State, TrainState, with_prefix, without_prefix


@dataclass(frozen=True, kw_only=True, slots=True)
class ProbeTask:
    """Probes to train from one checkpoint, as plain values for other workers.

    With the dataset, this is all that they depend on. So they can be trained on any machine, at any time after the
    checkpoint, and again if a machine is lost.
    """

    run: str
    """Name of the run, unique among the runs of a job."""
    branches: tuple[str, ...]
    """Branches to train, each in its own probe."""
    config: TrainConfig
    seed: int
    epoch_range: EpochRange
    """Epochs that the probes train: the super-epoch, or only its first ``blend.probe_epochs``."""
    checkpoint: Mapping[str, Tensor]
    """Parameters and buffers of the joint model, on the CPU."""
    workers: int
    """Number of workers of the run, and of every group that trains a probe."""
    pretrained: tuple[str, ...] = ()
    """Modalities whose encoders are fine-tuned."""
    frozen: frozenset[str] = frozenset()
    """Names of the parameters that the run does not train."""
    keeps_measured_features: bool = False
    """`BlendModel.keeps_measured_features` of the run."""

    @property
    def name(self) -> str:
        """Name of these probes for log lines."""
        return f"{self.run} from epoch {self.epoch_range.start_epoch}"

    @property
    def key(self) -> str:
        """Unique key of these probes.

        The name is not enough: a run of the same name may have other settings in another job, or continue with another
        number of workers.
        """
        return f"{self.name} on {self.workers} workers, {fingerprint_of([to_json(self.config), self.seed])[:16]}"


PollProbes = Callable[[], Mapping[str, State]]
"""Waits briefly and returns the probes that finished since the last call: by branch, their loss snapshots
(`gblend.training.snapshots.snapshots_to_state`)."""

SubmitProbes = Callable[[ProbeTask], PollProbes]
"""Starts probes on other workers and returns a function that collects them. A second call with the same task continues
the same probes."""


@dataclass(kw_only=True)
class Probes:
    """The probes for one estimate: one per branch.

    With several tasks, a probe trains the heads of all tasks of its branch together, because the model that it stands
    for also serves all tasks.
    """

    model: BlendModel
    """Model of the run at the checkpoint. It is copied and not changed."""
    data: RunData
    config: TrainConfig
    """That of the run, whose optimizer and learning rate schedule probes use."""
    epoch_range: EpochRange
    seed: int
    run_name: str = ""
    submit_probes: SubmitProbes | None = None
    """Starts ``spread`` probes on other workers. Only worker 0 has it."""
    snapshots: dict[str, list[LossSnapshot]] = field(default_factory=dict)
    """Losses after the epochs of each probe, by branch."""
    group: tuple[str, ...] = ()
    """Branches whose probes are being trained on the workers of the run."""
    train_state: TrainState | None = None
    poll_probes: PollProbes | None = None
    """Collects ``spread`` probes. Only worker 0 has it, after `begin`."""

    @property
    def unfinished(self) -> tuple[str, ...]:
        """Branches whose probe is not finished."""
        return tuple(name for name in self.model.branches if name in self.group or name not in self.snapshots)

    def begin(self) -> None:
        """Start ``spread`` probes on other workers without waiting for them. Other probes start in `run`."""
        if (
            self.config.blend.probes == "spread"
            and not self.group
            and distributed.rank() == 0
            and self.poll_probes is None
        ):
            if self.submit_probes is None:
                raise InputError("blend.probes spread needs workers that no one has given this run; use shared")
            self.poll_probes = self.submit_probes(self.task())

    def run(
        self, *, after_step: Callable[[], object] | None = None, after_epoch: Callable[[], object] | None = None
    ) -> None:
        """Train all probes to their end, or continue them.

        Every worker calls ``after_step`` after each step that the workers of the run do, and ``after_epoch`` after each
        epoch and when ``spread`` probes have finished, but not after the last one.
        """
        while self.unfinished:
            if self.config.blend.probes == "spread" and not self.group:
                self._collect_spread_probes(after_epoch)
                continue
            self.group = self.group or (
                self.unfinished if self.config.blend.probes == "shared" else self.unfinished[:1]
            )
            self._train_group(after_step, after_epoch)
            self.train_state, self.group = None, ()
            if after_epoch is not None and self.unfinished:
                after_epoch()

    def losses(self, start: LossSnapshot) -> dict[str, ProbeLosses]:
        """Return the losses of every head at the start and at the end of its finished probe.

        ``start`` are the losses of the run's model at the checkpoint. In eval mode, a head has the same losses in its
        branch as in the joint model, so the start of the k + 1 probes needs no measurement of its own.
        """
        return {
            head: probe_losses([start, *self.snapshots[branch_of(head)]], head, self.config.blend)
            for head in self.model.head_names
        }

    def state_dict(self) -> State:
        """Return all values that are needed to continue the probes, besides the state of the run.

        The keys keep the names of earlier versions, so that their stopped runs can continue: ``moments`` has the
        finished `snapshots` by branch, and ``lesson`` the `train_state`.
        """
        state: State = {"group": [self.model.branches.index(name) for name in self.group]}
        for index, branch in enumerate(self.model.branches):
            state |= with_prefix(f"moments.{index}", snapshots_to_state(self.snapshots.get(branch, [])))
        return state | with_prefix("lesson", {} if self.train_state is None else self.train_state.state_dict())

    def load_state_dict(self, state: State) -> None:
        """Restore the probes from `state_dict`."""
        self.group = tuple(self.model.branches[index] for index in state["group"])
        for index, branch in enumerate(self.model.branches):
            snapshots = snapshots_from_state(without_prefix(state, f"moments.{index}"))
            if snapshots:
                self.snapshots[branch] = snapshots
        training = without_prefix(state, "lesson")
        if training:
            self.train_state = self._new_train_state()
            self.train_state.load_state_dict(training)

    def share_done(self, steps: int) -> float:
        """Return the finished share of the work, from 0 to 1, if an epoch of a probe has this number of steps."""
        done = float(len(self.model.branches) - len(self.unfinished))
        if self.train_state is not None:
            epochs = self.train_state.epoch - self.epoch_range.start_epoch + self.train_state.step / steps
            done += len(self.group) * epochs / self.epoch_range.epochs
        return done / len(self.model.branches)

    @property
    def progress_text(self) -> str:
        """Progress of the probes, for log lines."""
        if self.train_state is not None:
            start, epochs = self.epoch_range.start_epoch, self.epoch_range.epochs
            return f"probes {self.train_state.progress_text(start, epochs)}"
        total = len(self.model.branches)
        return f"{total - len(self.unfinished)} of {total} probes"

    def task(self) -> ProbeTask:
        """Describe the unfinished probes for other workers."""
        return ProbeTask(
            run=self.run_name,
            branches=self.unfinished,
            config=self.config,
            seed=self.seed,
            epoch_range=self.epoch_range,
            checkpoint={name: values.detach().cpu() for name, values in self.model.state_dict().items()},
            workers=distributed.world_size(),
            pretrained=self.model.pretrained_modalities,
            frozen=frozenset(name for name, each in self.model.named_parameters() if not each.requires_grad),
            keeps_measured_features=self.model.keeps_measured_features,
        )

    def _collect_spread_probes(self, after_epoch: Callable[[], object] | None) -> None:
        """Wait until all ``spread`` probes have finished. Worker 0 polls them and sends the results to the others."""
        device = next(self.model.parameters()).device
        self.begin()
        while self.unfinished:
            arrived = {} if self.poll_probes is None else dict(self.poll_probes())
            finished = distributed.broadcast_object(arrived, device=device)
            for branch, state in finished.items():
                self.snapshots[branch] = snapshots_from_state(state)
            if after_epoch is not None and finished and self.unfinished:
                after_epoch()

    def _train_group(self, after_step: Callable[[], object] | None, after_epoch: Callable[[], object] | None) -> None:
        """Train the branches in ``group`` on the same batches and measure each of them."""
        train_state = self.train_state = self.train_state or self._new_train_state()
        branches = dict(zip(self.group, (learner.model for learner in train_state.learners), strict=True))

        def measure_branches(epoch: int, _rate: float) -> None:
            last = epoch == self.epoch_range.end_epoch
            if self.config.blend.probe_end == "best-v" or last:
                with phase("measurement"):
                    for name, branch in branches.items():
                        self.snapshots.setdefault(name, []).append(take_snapshot(branch, self.data, self.config.loss))
            if after_epoch is not None and not last:
                after_epoch()

        train_networks(
            train_state,
            self.data,
            self.config,
            epoch_range=self.epoch_range,
            seed=self.seed,
            stream=1 + self.epoch_range.start_epoch,
            part=self.data.probe_part,
            after_step=after_step,
            after_epoch=measure_branches,
        )

    def _new_train_state(self) -> TrainState:
        """Copy the branches in ``group`` and give each a new optimizer."""
        branches = [self.model.branch(name) for name in self.group]
        return TrainState(
            learners=[
                Learner(
                    model=branch,
                    weights=dict.fromkeys(branch.head_names, 1.0),
                    optimizer=make_optimizer(branch, self.config),
                )
                for branch in branches
            ],
            epoch=self.epoch_range.start_epoch,
        )


def run_probe(task: ProbeTask, branch: str, data: RunData, *, device: torch.device, compute: ComputeConfig) -> State:
    """Train one probe of a task, together with the other workers of its group, and return its loss snapshots.

    ``data`` was opened with ``task.config``.
    """
    config = replace(task.config, blend=replace(task.config.blend, probes="shared"))
    model = make_model(
        data.modalities, data.classes, config.model, seed=task.seed, shapes=data.shapes, stored=task.checkpoint
    )
    model.load_state_dict(task.checkpoint)
    model.fine_tune(task.pretrained, config.model.encoders)
    for name, parameter in model.named_parameters():
        parameter.requires_grad_(name not in task.frozen)
    if task.keeps_measured_features:
        model.keep_measured_features()
    alone = model.branch(branch).to(device)
    with restoring_backends(compute):
        prepare_for_training(alone, config, compute)
        compile_ahead(alone, data, config)
        probes = Probes(model=alone, data=data, config=config, epoch_range=task.epoch_range, seed=task.seed)
        probes.run()
    return snapshots_to_state(probes.snapshots[branch])
