"""From the times of a short run to that of the real one, and from these to the time of a job."""

import math
from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from statistics import median

from gblend.config import TrainConfig
from gblend.data.batches import passes_per_epoch, steps_per_epoch
from gblend.data.run_data import RunData
from gblend.dry_run.short_run import EPOCHS, SETUP, StepTimer, shorten
from gblend.methods import Method
from gblend.methods.average import Average
from gblend.methods.linear import CHOICE_CLIPS
from gblend.process.phases import PhasePath
from gblend.runs.model_selection import ModelSelection
from gblend.schemas.steps import StepStage

PHASES: dict[StepStage, str] = {"epochs": "training", "probes": "probes", "refit": "refit"}


@dataclass(frozen=True, kw_only=True, slots=True)
class Projection:
    """The times of a short run on ``sample``, and the settings and ``data`` of the real one."""

    seconds: Mapping[PhasePath, list[float]]
    total_s: float
    timer: StepTimer
    method: Method
    config: TrainConfig
    data: RunData
    sample: RunData
    checkpoint_every: int

    def run_s(self) -> float:
        """Return the time of the real run, without `warm_up_s`."""
        fixed_s = self.total_s - self._inner_s(()) + self._sum("writing the run") + self._setup_s()
        if self.method.is_ensemble:
            return fixed_s
        fitting_s = self._sum("fitting the heads") + self._sum("refit", "fitting the heads")
        fitting_s *= _fitted_clips(self.data) / _fitted_clips(self.sample)
        scoring_s = self._sum("scoring") * _scored_clips(self.data) / _scored_clips(self.sample)
        return fixed_s + fitting_s + self._training_s() + self._probes_s() + self._refit_s() + scoring_s

    def warm_up_s(self) -> float:
        """Return how much longer the setup and the steps took than in the end, as for imports and compilation."""
        steady_s = sum(
            clips * self._clip_s(stage) / len(self.timer.steady[stage]) for stage, clips in self.timer.clips.items()
        )
        return max(0.0, sum(self.timer.total_s.values()) - steady_s) + max(0.0, self._sum(SETUP) - self._setup_s())

    def _setup_s(self) -> float:
        """Return the time of the second setup, which had nothing left to import or download."""
        return self._sum("loading a checkpoint", SETUP)

    def _training_s(self) -> float:
        epoch_s = self._epoch_s("epochs", clips=len(self.data.train), tried_epochs=EPOCHS)
        if self.method.has_solver:
            solving_s = (self._sum("training") - self._inner_s(("training",))) / EPOCHS
            epoch_s += solving_s * (len(self.data.train) / len(self.sample.train) - 1)
        config = self.config
        selection = ModelSelection(config=config, method=self.method, has_val="val" in self.data.splits)
        short = shorten(config, clips=len(self.data.train), sampled_clips=len(self.sample.train))
        clip_s = min(
            seconds / _measured_clips(self.sample, with_val=replace(selection, config=short).scores_val(epoch))
            for epoch, seconds in enumerate(self.seconds["training", "measurement"], 1)
        )
        clips = sum(_measured_clips(self.data, with_val=selection.scores_val(at)) for at in range(config.epochs + 1))
        return config.epochs * epoch_s + clips * clip_s

    def _probes_s(self) -> float:
        blend = self.config.blend
        lengths = self.method.super_epochs(self.config)
        saves_s = len(lengths) * median(self.seconds["saving a checkpoint",])
        if "probes" not in self.timer.steady:
            return saves_s + len(lengths) * self.seconds["probes",][-1]
        groups = len(self.timer.steady["probes"])
        measurements = self.seconds["probes", "measurement"]
        measurement_s = sum(measurements[-groups:]) * _measured_clips(self.data) / _measured_clips(self.sample)
        clips = len(self.data.probe_part or self.data.train)
        epoch_s = self._epoch_s("probes", clips=clips, tried_epochs=len(measurements) // groups)
        epochs = self.method.probe_epochs(self.config)
        probes_s = epochs * epoch_s + (epochs if blend.probe_end == "best-v" else len(lengths)) * measurement_s
        if blend.probes == "spread":  # The run waits for the slowest probe, and with staleness only once.
            probes_s *= max(1 / each.clips_per_s for each in self.timer.steady["probes"].values()) / self._clip_s(
                "probes"
            )
            probes_s *= blend.probe_length(lengths[0]) / max(1, epochs) if blend.staleness else 1.0
        return saves_s + probes_s

    def _refit_s(self) -> float:
        if "refit" not in self.timer.steady:
            return 0.0
        clips = len(self.data.train)
        if isinstance(self.method, Average):
            clips += sum(len(self.data.splits.get(name, ())) for name in self.config.blend.refit_splits)
            return self.config.epochs * self._epoch_s("refit", clips=clips, tried_epochs=EPOCHS)
        return self.config.blend.refit_epochs * self._epoch_s("refit", clips=clips, tried_epochs=1)

    def _epoch_s(self, stage: StepStage, *, clips: int, tried_epochs: int) -> float:
        """Return the time of a real epoch without its measurement: steps, checkpoints, and all between them."""
        name = PHASES[stage]
        passes = passes_per_epoch(len(self.data.train), self.config)
        steps = passes * steps_per_epoch(clips, self.config.batch_size)
        saves = 1 + (steps // self.checkpoint_every if self.checkpoint_every else 0)
        save_s = median(self.seconds.get((name, "saving a checkpoint")) or self.seconds["saving a checkpoint",])
        between_s = self._sum(name) - self._inner_s((name,)) - self.timer.total_s.get(stage, 0.0)
        steps_s = passes * clips * self._clip_s(stage) + sum(self.timer.extra_wait_s.get(stage, {}).values())
        return steps_s + saves * save_s + max(0.0, between_s) / tried_epochs

    def _clip_s(self, stage: StepStage) -> float:
        return sum(1 / record.clips_per_s for record in self.timer.steady.get(stage, {}).values())

    def _sum(self, *path: str) -> float:
        return math.fsum(self.seconds.get(path, ()))

    def _inner_s(self, outer: PhasePath) -> float:
        return math.fsum(self._sum(*path) for path in self.seconds if path[:-1] == outer)


def _measured_clips(data: RunData, *, with_val: bool = False) -> int:
    return len(data.train_slice) + len(data.heldout) + (len(data.splits["val"]) if with_val else 0)


def _fitted_clips(data: RunData) -> int:
    return min(len(data.train), CHOICE_CLIPS) + min(len(data.heldout), CHOICE_CLIPS)


def _scored_clips(data: RunData) -> int:
    return len(data.heldout) + sum(map(len, data.splits.values()))


def job_s(seconds: Mapping[str, float], needs: Mapping[str, Collection[str]], *, workers: int) -> float:
    """Return when the last run ends, in the order of a `RunQueue`. A run is listed after those that it needs.

    >>> job_s({"rgb": 2.0, "audio": 1.0, "naive": 3.0, "offline": 4.0}, {"offline": ["rgb", "naive"]}, workers=2)
    7.0
    """
    chain_s: dict[str, float] = {}
    for run in reversed(list(seconds)):
        chain_s[run] = seconds[run] + max(
            (chain_s[other] for other in chain_s if run in needs.get(other, ())), default=0.0
        )
    free_s = [0.0] * workers
    ends_s: dict[str, float] = {}
    while waiting := [run for run in seconds if run not in ends_s]:
        free_s.sort()
        starts_s = {}
        for run in waiting:
            needed_s = [ends_s.get(other, math.inf) for other in needs.get(run, ()) if other in seconds]
            starts_s[run] = max([free_s[0], *needed_s])
        start_s, _, run = min((starts_s[run], -chain_s[run], run) for run in waiting)
        ends_s[run] = free_s[0] = start_s + seconds[run]
    return max(free_s)
