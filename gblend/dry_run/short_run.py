"""The `Runner` with two epochs: the first warms up, and the second is timed. It scores the run from its checkpoint."""

import gc
from dataclasses import dataclass, field

from torch import nn

from gblend.config import TrainConfig
from gblend.data.batches import passes_per_epoch, steps_per_epoch
from gblend.dry_run.saves import Save, SaveKind
from gblend.errors import JobError
from gblend.networks.model import BlendModel
from gblend.process.phases import phase
from gblend.runs.checkpoints import CheckpointManager
from gblend.runs.epoch_check import require_finite
from gblend.runs.make_trainer import RunSetup, TrainerParts
from gblend.runs.run_state import RunState
from gblend.runs.runner import Runner
from gblend.runs.saver import RunSaver
from gblend.runs.step_monitor import StepMonitor
from gblend.runs.tracking.loggers import RunLog
from gblend.runs.trainer import Trainer
from gblend.schemas.steps import StepRecord, StepStage
from gblend.training.step_summary import summarize_steps
from gblend.training.step_trace import seconds_between
from gblend.training.train_state import TrainState

EPOCHS = 2

SETUP = "the setup"

MAX_REPEATED_STEPS = 50
"""Limit of ``min_epoch_steps``."""


def epoch_steps(clips: int, config: TrainConfig) -> int:
    """Return the steps of an epoch."""
    return steps_per_epoch(clips, config.batch_size) * passes_per_epoch(clips, config)


def shorten(config: TrainConfig, *, clips: int, sampled_clips: int) -> TrainConfig:
    """Return the settings with each phase twice. The warm-up keeps its steps, because a faster one could diverge."""
    short = config.with_settings(
        {
            "epochs": EPOCHS,
            "later": (),
            "epoch_passes": 1,
            "min_epoch_steps": min(config.min_epoch_steps, MAX_REPEATED_STEPS),
            "blend.first_epochs": 1,
            "blend.next_epochs": 1,
            "blend.refit_epochs": min(config.blend.refit_epochs, 1),
            "blend.probes": "shared" if config.blend.probes == "shared" else "sequential",
        }
    )
    warmup_steps = config.optim.warmup_epochs * epoch_steps(clips, config)
    return short.with_settings({"optim.warmup_epochs": warmup_steps / epoch_steps(sampled_clips, short)})


@dataclass(kw_only=True)
class StepTimer(StepMonitor):
    """Records the first steps of an epoch apart from the others, because they wait for the loaders."""

    loaders: int
    """Number of these steps. Their batches are read at the same time, so only the first may have to wait."""
    extra_wait_s: dict[StepStage, dict[tuple[str, ...], float]] = field(default_factory=dict)
    """How much longer they waited for data than as many later steps, in the last epoch of each stage."""
    steady: dict[StepStage, dict[tuple[str, ...], StepRecord]] = field(default_factory=dict)
    """The last record of each stage, by the branches that train together."""
    total_s: dict[StepStage, float] = field(default_factory=dict)
    clips: dict[StepStage, int] = field(default_factory=dict)
    """The time and the clips of all steps of each stage."""
    step_s: float = 0.0
    gradient_bytes: int = 0
    """The time and the gradients of a step of the run's own model, in its last epoch."""
    has_ended_probe: bool = False
    """Whether the latest step was the last of a probe."""
    first_losses_nats: dict[str, float] | None = None
    """The losses of the run's first step, by head."""
    convolutions: int = 0
    """The most that an encoder of that step has."""
    _first_wait_s: float = 0.0

    def count_step(self, state: TrainState, stage: StepStage) -> None:
        """Count a step, and raise `JobError` for a loss that is not finite."""
        super().count_step(state, stage)
        step = self._traces[-1]
        if self.first_losses_nats is None:
            first = summarize_steps([step], state.learners, step=1, stage=stage, micro_batches=self.micro_batches)
            self.first_losses_nats = dict(first.loss)
            self.convolutions = max(_count_convolutions(learner.model) for learner in state.learners)
        self.has_ended_probe = stage == "probes" and step.epoch.is_integer()
        if state.step != self.loaders and not step.epoch.is_integer():
            return
        self.total_s[stage] = self.total_s.get(stage, 0.0) + seconds_between(self._traces[0].marks[0], step.marks[-1])
        clips = sum(trace.clips for trace in self._traces)
        self.clips[stage] = self.clips.get(stage, 0) + clips
        record = self.record()
        assert record is not None
        require_finite(record.loss)
        branches = tuple(name for learner in state.learners for name in learner.model.branches)
        self.steady.setdefault(stage, {})[branches] = record
        if stage == "epochs":
            self.step_s = step.clips / record.clips_per_s
            self.gradient_bytes = sum(
                each.nbytes for each in state.learners[0].model.parameters() if each.requires_grad
            )
        wait_s = record.waiting_fraction * clips / record.clips_per_s
        if state.step <= self.loaders:
            self._first_wait_s = wait_s
        else:
            usual_s = wait_s * self.loaders / (state.step - self.loaders)
            self.extra_wait_s.setdefault(stage, {})[branches] = max(0.0, self._first_wait_s - usual_s)


def _count_convolutions(model: BlendModel) -> int:
    encoders = map(model.whole_encoder, model.modalities)
    return max(sum(isinstance(part, nn.Conv2d | nn.Conv3d) for part in encoder.modules()) for encoder in encoders)


@dataclass(kw_only=True)
class ShortSaver(RunSaver):
    """Also saves at the end of each probe, whose checkpoints are the largest, and records all saves."""

    timer: StepTimer
    tried: dict[SaveKind, list[Save]]

    def count_step(self) -> bool:
        """Count a step, and return whether to save."""
        return super().count_step() or self.timer.has_ended_probe

    def save(self, run: RunState) -> None:
        """Write and record a checkpoint."""
        super().save(run)
        assert self.checkpoints is not None
        save = Save(seconds=self.saves_s[run.step_stage][-1], size_bytes=sum(self.checkpoints.written_bytes[-1:]))
        self.tried.setdefault((run.step_stage, run.train_state.epoch > 0), []).append(save)


@dataclass(kw_only=True)
class ShortRunner(Runner):
    """Trains a run on a sample of ``clips`` training clips. Its files have the settings of the real run."""

    clips: int
    timer: StepTimer
    saves: dict[SaveKind, list[Save]] = field(default_factory=dict)
    """Gets the checkpoints. Only worker 0 knows their sizes."""

    def _make_trainer(self, run: RunSetup, parts: TrainerParts) -> Trainer:
        config = shorten(run.config, clips=self.clips, sampled_clips=len(run.data.train))
        assert "saver" in parts
        saver = ShortSaver(checkpoints=parts["saver"].checkpoints, timer=self.timer, tried=self.saves)
        with phase(SETUP):
            return super()._make_trainer(run, parts | TrainerParts(config=config, step_monitor=self.timer, saver=saver))

    def _train(self, run: RunSetup, saved: CheckpointManager, log: RunLog) -> Trainer:
        super()._train(run, saved, log)
        with phase("loading a checkpoint"):
            gc.collect()  # A GPU may have no room for two models.
            if saved.newest() is None:
                raise JobError(f"the workers cannot read what they saved in {saved.directory}; use shared storage")
            return super()._train(run, saved, log)
