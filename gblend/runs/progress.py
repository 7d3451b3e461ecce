"""The work of a run: what it costs, how far it is, and how long the rest will take.

The cost is counted in branch epochs: one branch or model, trained for one epoch. If probes train on a part of the
clips, their epochs count as that part. Time is counted in steps of the whole model, because steps of probes and of
the refitted head take other times. Probes that train on other workers cost the run no steps. The time that the run
waits for them raises the measured time per step.
"""

import logging
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace

from gblend.config import TrainConfig
from gblend.data.batches import passes_per_epoch, steps_per_epoch
from gblend.estimation.probes import Probes
from gblend.methods import Method, find_method
from gblend.methods.base import FORWARD_PASS
from gblend.process.durations import LINE_EVERY_S, PROGRESS_INTERVAL_S, Rate, Report, Timer, duration_text
from gblend.process.logs import EPOCHS
from gblend.schemas.run import EpochRecord
from gblend.schemas.steps import StepRecord
from gblend.scoring.head_metrics import metric_text
from gblend.training.loop import EpochRange
from gblend.training.train_state import TrainState

logger = logging.getLogger(__name__)


PROBES_STEP = 2.0
"""Time of one step of all probes, in steps of the whole model. Every encoder is trained twice: alone and in the fused
branch."""

REFIT_STEP = FORWARD_PASS
"""Time of one step of the refitted head, in steps of the whole model. The encoders only do a forward pass."""

GROUP_SCORES_EVERY_S = 5.0
"""Least time between two lines of scores of a run that is one of many. Shorter epochs would bury all other lines."""

NOTED_SHRINKAGE = 0.5
"""From here on, the loss weights tell less of the estimate than of equal weights."""

BRANCH_EPOCH = "each is one model, or one branch of it in a probe, trained for one epoch"
"""Explanation of the unit, for log lines."""


def with_label(label: str, name: str) -> str:
    """Prefix a run's name with its label, if any, which tells it from other runs of the same method and seed.

    >>> with_label("found", "online seed 1"), with_label("", "online seed 1")
    ('found: online seed 1', 'online seed 1')
    """
    return f"{label}: {name}" if label else name


def branch_epochs(method: str, config: TrainConfig, *, modalities: int, probe_share: float = 1.0) -> float:
    """Return the cost of a run in branch epochs, without the runs that it builds on.

    The joint model has this number of modalities. Probes train on a share of the training clips.

    >>> config = TrainConfig(name="doc", epochs=12)
    >>> [branch_epochs(method, config, modalities=2) for method in ("naive", "online", "ensemble")]
    [12.0, 48.0, 0.0]
    """
    found = find_method(method)
    config = found.configure(config)
    own = (found.count_models(modalities) + found.solver_epochs(config)) * config.epochs
    own += found.final_epochs(config)
    return own + (modalities + 1) * probe_share * found.probe_epochs(config)


def network_epochs(method: str, config: TrainConfig, *, modalities: int, probe_share: float = 1.0) -> float:
    """Return the expected time of a run, in epochs of the joint model. The arguments are those of `branch_epochs`.

    All modalities are assumed to take the same time. ``spread`` probes train at the same time, so they count as one.

    >>> config = TrainConfig(name="doc", epochs=12)
    >>> methods = ("uni:rgb", "naive", "equal", "online", "ensemble")
    >>> [round(network_epochs(method, config, modalities=3), 2) for method in methods]
    [4.0, 12.0, 12.67, 36.67, 0.0]
    """
    found = find_method(method)
    config = found.configure(config)
    probes_step = 1.0 if config.blend.probes == "spread" else PROBES_STEP
    return (
        config.epochs * (found.step_time(modalities) + found.solver_epochs(config))
        + found.final_epochs(config)
        + probes_step * probe_share * found.probe_epochs(config)
        + REFIT_STEP * (config.blend.refit_epochs if found.heads == "all" else 0)
    )


@dataclass(frozen=True, kw_only=True, slots=True)
class Refit:
    """The extra training of a run after its epochs, by default of a new fused head."""

    epochs: int
    clips: int
    title: str = "new fused head"
    step_cost: float = REFIT_STEP
    """Time of a step, in steps of the whole model."""


@dataclass(frozen=True, kw_only=True, slots=True)
class RunStatus:
    """The planned training of a run, and its progress at one moment."""

    config: TrainConfig
    method: Method
    branches: int
    """Number of branches of its model."""
    clips: int
    probe_clips: int
    """Clips that its probes train on."""
    planned_refit: Refit | None
    train_state: TrainState
    """Epochs and steps of the run itself."""
    undecided_epoch: int
    """First epoch whose loss weights are not decided yet."""
    probes: Probes | None
    """Probes that the run waits for, if any."""
    refit: TrainState | None
    """Epochs and steps of ``planned_refit``; None before its training starts."""

    @property
    def steps_per_epoch(self) -> int:
        """Steps in an epoch of the run."""
        return steps_per_epoch(self.clips, self.config.batch_size) * passes_per_epoch(self.clips, self.config)

    @property
    def steps_of_probe_epoch(self) -> int:
        """Steps in an epoch of a probe."""
        return steps_per_epoch(self.probe_clips, self.config.batch_size) * passes_per_epoch(self.clips, self.config)

    @property
    def step_cost(self) -> float:
        """Work of the current step, in steps of the whole model."""
        if self.probes is not None:
            return PROBES_STEP * len(self.probes.group) / self.branches
        return self.planned_refit.step_cost if self.refit and self.planned_refit else 1.0

    @property
    def steps_left(self) -> float:
        """Work until the end of the training, in steps of the whole model."""
        left = 0.0
        if self.refit is None:
            step = min(self.train_state.step, self.steps_per_epoch)  # A hook may lengthen an epoch.
            left += (self.config.epochs - self.train_state.epoch) * self.steps_per_epoch - step
        if left > 0 and self.config.blend.probes != "spread":
            epochs = float(self.method.probe_epochs(self.config, self.undecided_epoch))
            if self.probes is not None:
                epochs -= self.probes.epoch_range.epochs * self.probes.share_done(self.steps_of_probe_epoch)
            left += PROBES_STEP * self.steps_of_probe_epoch * epochs
        if (planned := self.planned_refit) is not None:
            refit = self.refit or TrainState(learners=())
            passes = passes_per_epoch(planned.clips, self.config)
            steps = steps_per_epoch(planned.clips, self.config.batch_size) * passes
            left += planned.step_cost * ((planned.epochs - refit.epoch) * steps - refit.step)
        return left

    def __str__(self) -> str:
        """For example ``2 of 3 epochs, probes 1 of 2 epochs``."""
        parts = [self.train_state.progress_text(0, self.config.epochs)]
        if self.probes is not None:
            parts.append(self.probes.progress_text)
        if self.refit and self.planned_refit:
            parts.append(f"{self.planned_refit.title} {self.refit.progress_text(0, self.planned_refit.epochs)}")
        return ", ".join(parts)


@dataclass(kw_only=True)
class ProgressReporter:
    """Reports the progress of one run, on the one worker that does so."""

    title: str
    report: Report | None = None
    """Called every second with the finished share and a description. None: there is a log line now and then, with the
    time left."""
    clock: Callable[[], float] = time.monotonic
    scores_every_s: float = 0.0
    """Least time between two lines of `show_scores`."""
    steps: float = 0.0
    """Work since the start or restart of the run, in steps of the whole model."""
    rate: Rate = field(init=False)
    """Speed since the end of the first step, which may include compilation."""
    timer: Timer = field(init=False)
    scores_timer: Timer = field(init=False)
    recent: str = ""
    """Loss and speed of the last steps."""

    def __post_init__(self) -> None:
        every_s = LINE_EVERY_S if self.report is None else PROGRESS_INTERVAL_S
        self.rate, self.timer = Rate(clock=self.clock), Timer(every_s=every_s, clock=self.clock)
        self.scores_timer = Timer(every_s=self.scores_every_s, clock=self.clock)

    def show_scores(self, record: EpochRecord, *, epochs: int, has_holdout: bool) -> None:
        """Log the main metric of every head after an epoch: on the holdout set, or without one on training clips."""
        if not self.scores_timer.is_due():
            return
        clips, scores = ("holdout", record.heldout) if has_holdout else ("training", record.train)
        by_metric: dict[str, list[str]] = {}
        for head, score in scores.items():
            by_metric.setdefault(score.metric, []).append(f"{head} {score.value:.3f}")
        parts = [f"{clips} {metric_text(metric)}: {', '.join(heads)}" for metric, heads in by_metric.items()]
        if record.val is not None:
            parts.append(f"val {metric_text(record.val.metric)} {record.val.value:.3f}")
        logging.getLogger(EPOCHS).info(f"{self.title}: epoch {record.epoch} of {epochs}, {'; '.join(parts)}")

    def show(self, record: StepRecord) -> None:
        """Add the speed of these steps to the next reports, and the loss of their last head, usually the fused head."""
        losses = [f", {head} loss {loss:.3g}" for head, loss in record.loss.items()]
        self.recent = f"{''.join(losses[-1:])}, {record.clips_per_s:,.{int(record.clips_per_s < 100)}f} clips/s"

    def count_step(self, status: RunStatus) -> None:
        """Count a finished step, and report the progress if it is time to."""
        self.steps += status.step_cost
        if not self.rate.seen:
            self.rate.at(self.steps)
        if not self.timer.is_due():
            return
        left, text = status.steps_left, f"{self.title}: {status}"
        if self.report is not None:
            start = replace(status, train_state=TrainState(learners=()), undecided_epoch=0, probes=None, refit=None)
            self.report(1.0 - left / start.steps_left, text + self.recent)
        else:
            time_left = self._time_text(left)
            text += f" ({status.steps_per_epoch} an epoch){self.recent}"
            logger.info(f"{text}, {time_left} left" if time_left else text)

    def announce_probes(self, epoch_range: EpochRange, status: RunStatus) -> None:
        """Report the cost of the probes for these epochs before they start."""
        branch_epochs = status.branches * epoch_range.epochs * status.probe_clips / status.clips
        if status.config.blend.probes == "spread":
            duration = "on workers of their own"
        else:
            duration = self._time_text(PROBES_STEP * epoch_range.epochs * status.steps_of_probe_epoch)
        logger.info(
            f"{self.title}: probes {_epochs_text(epoch_range)} for weights: "
            f"{status.branches} branches, {branch_epochs:.3g} branch epochs{f', {duration}' if duration else ''}"
        )

    def show_weights(self, epoch_range: EpochRange, weights: Mapping[str, float], *, shrinkage: float = 0.0) -> None:
        """Report the loss weights that an estimate has given for these epochs, and a high ``shrinkage``."""
        by_head = ", ".join(f"{head} {weight:.2f}" for head, weight in weights.items())
        reason = f" (--blend.shrinkage has moved the estimate {100 * shrinkage:.0f} % of the way to equal weights)"
        shown = reason if shrinkage >= NOTED_SHRINKAGE else ""
        logger.info(f"{self.title}: loss weights of {_epochs_text(epoch_range)}: {by_head}{shown}")

    def _time_text(self, steps: float) -> str | None:
        """Return the expected duration of ``steps``, including measurements and checkpoints; None if not known yet."""
        per_s = self.rate.at(self.steps) if self.rate.seen else None
        return None if per_s is None else f"about {duration_text(steps / per_s)}"


def _epochs_text(span: EpochRange) -> str:
    return f"epoch {span.end_epoch}" if span.epochs == 1 else f"epochs {span.start_epoch + 1} to {span.end_epoch}"
