"""From the times of a short run to that of the real one, and from these to the time of a job."""

import math
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace

from gblend.config import TrainConfig
from gblend.data.batches import passes_per_epoch, steps_per_epoch
from gblend.data.clip_counts import ClipCounts
from gblend.dry_run.saves import Save, SaveCounter, SaveKind
from gblend.dry_run.short_run import EPOCHS, SETUP, StepTimer, shorten
from gblend.methods import Method
from gblend.methods.average import Average
from gblend.methods.linear import CHOICE_CLIPS
from gblend.process.phases import PhasePath
from gblend.runs.model_selection import ModelSelection
from gblend.schemas.steps import StepStage
from gblend.training.compile_ahead import COMPILING

PHASES: dict[StepStage, str] = {"epochs": "training", "probes": "probes", "refit": "refit"}


@dataclass(frozen=True, kw_only=True, slots=True)
class Projection:
    """The times of a short run on ``sample``, and the settings and ``data`` of the real one."""

    seconds: Mapping[PhasePath, list[float]]
    total_s: float
    timer: StepTimer
    tried_saves: Mapping[SaveKind, Sequence[Save]]
    method: Method
    config: TrainConfig
    data: ClipCounts
    sample: ClipCounts
    checkpoint_every: int | None

    def run_s(self) -> float:
        """Return the time of the real run, without `warm_up_s` and `saves`."""
        fixed_s = self.total_s - self._inner_s(()) + self._sum("writing the run") + self._setup_s()
        if self.method.is_ensemble:
            return fixed_s
        fitting_s = self._sum("fitting the heads") + self._sum("refit", "fitting the heads")
        fitting_s *= _fitted_clips(self.data) / _fitted_clips(self.sample)
        scoring_s = self._sum("scoring") * _scored_clips(self.data) / _scored_clips(self.sample)
        return fixed_s + fitting_s + self._training_s() + self._probes_s() + self._refit_s() + scoring_s

    def steps_s(self) -> float:
        """Return the part of `run_s` that the steps of the run and of its probes take, which compiling may shorten."""
        if self.method.is_ensemble:
            return 0.0
        probes_s = self.method.probe_epochs(self.config) * self._steps_s("probes") * self._waited_share()
        return self.config.epochs * self._steps_s("epochs") + probes_s

    def compile_s(self) -> float:
        """Return the time to compile, which is in neither `run_s` nor `warm_up_s`."""
        return self._sum(COMPILING)

    def saves(self) -> list[Save]:
        """Return the checkpoints of the real run, in order."""
        if self.method.is_ensemble:
            return []
        counter = SaveCounter(tried=self.tried_saves, checkpoint_every=self.checkpoint_every)
        blend = self.config.blend
        groups = 0 if blend.probes == "spread" else len(self.timer.steady.get("probes", ()))
        probe_epochs_left = self.method.probe_epochs(self.config)  # Stale probes serve two super-epochs.
        for length in self.method.super_epochs(self.config):
            probe_epochs = min(blend.probe_length(length), probe_epochs_left)
            probe_epochs_left -= probe_epochs
            for epoch in range(groups * probe_epochs):
                if epoch:  # Between two groups of probes, the state has no probe.
                    counter.save_if_worthwhile("probes" if epoch % probe_epochs else "epochs")
                counter.train_epoch("probes", steps=self._steps("probes"), seconds=self._steps_s("probes") / groups)
                if blend.probe_end == "best-v":
                    counter.work_s += self._probe_measurement_s() / groups
            counter.save("epochs")
            self._count_saves(counter, "epochs", epochs=length)
        self._count_saves(counter, "refit", epochs=self._refit_epochs())
        return counter.saves

    def _count_saves(self, counter: SaveCounter, stage: StepStage, *, epochs: int) -> None:
        for _ in range(epochs):
            if stage in self.timer.steady:  # A solver takes no steps.
                counter.train_epoch(stage, steps=self._steps(stage), seconds=self._steps_s(stage))
            counter.save(stage)

    def warm_up_s(self) -> float:
        """Return how much longer the setup and the steps took than in the end, as for imports and caches."""
        steady_s = sum(
            clips * self._clip_s(stage) / len(self.timer.steady[stage]) for stage, clips in self.timer.clips.items()
        )
        return max(0.0, sum(self.timer.total_s.values()) - steady_s) + max(0.0, self._sum(SETUP) - self._setup_s())

    def _setup_s(self) -> float:
        """Return the time of the second setup, which had nothing left to import or download."""
        return self._sum("loading a checkpoint", SETUP)

    def _training_s(self) -> float:
        epoch_s = self._epoch_s("epochs", tried_epochs=EPOCHS)
        if self.method.has_solver:
            solving_s = (self._sum("training") - self._inner_s(("training",))) / EPOCHS
            epoch_s += solving_s * (self.data.train / self.sample.train - 1)
        config = self.config
        selection = ModelSelection(config=config, method=self.method, has_val="val" in self.data.splits)
        short = shorten(config, clips=self.data.train, sampled_clips=self.sample.train)
        clip_s = min(
            seconds / _measured_clips(self.sample, with_val=replace(selection, config=short).scores_val(epoch))
            for epoch, seconds in enumerate(self.seconds["training", "measurement"], 1)
        )
        clips = sum(_measured_clips(self.data, with_val=selection.scores_val(at)) for at in range(config.epochs + 1))
        return config.epochs * epoch_s + clips * clip_s

    def _probes_s(self) -> float:
        blend = self.config.blend
        lengths = self.method.super_epochs(self.config)
        if "probes" not in self.timer.steady:
            return len(lengths) * self.seconds["probes",][-1]
        groups = len(self.timer.steady["probes"])
        measurements = self.seconds["probes", "measurement"]
        measurement_s = self._probe_measurement_s()
        epoch_s = self._epoch_s("probes", tried_epochs=len(measurements) // groups)
        epochs = self.method.probe_epochs(self.config)
        probes_s = epochs * epoch_s + (epochs if blend.probe_end == "best-v" else len(lengths)) * measurement_s
        return probes_s * self._waited_share()

    def _waited_share(self) -> float:
        """Return the share of the probes' time that the run waits for: if they are spread, that of the slowest one."""
        blend = self.config.blend
        if blend.probes != "spread" or "probes" not in self.timer.steady:
            return 1.0
        share = max(1 / each.clips_per_s for each in self.timer.steady["probes"].values()) / self._clip_s("probes")
        if blend.staleness:  # Then it waits only once.
            first = self.method.super_epochs(self.config)[0]
            share *= blend.probe_length(first) / max(1, self.method.probe_epochs(self.config))
        return share

    def _probe_measurement_s(self) -> float:
        """Return the time to measure all probes once."""
        last_s = self.seconds["probes", "measurement"][-len(self.timer.steady["probes"]) :]
        return sum(last_s) * _measured_clips(self.data) / _measured_clips(self.sample)

    def _refit_epochs(self) -> int:
        if "refit" not in self.timer.steady:
            return 0
        return self.config.epochs if isinstance(self.method, Average) else self.config.blend.refit_epochs

    def _refit_s(self) -> float:
        tried_epochs = EPOCHS if isinstance(self.method, Average) else 1
        return self._refit_epochs() * self._epoch_s("refit", tried_epochs=tried_epochs)

    def _epoch_s(self, stage: StepStage, *, tried_epochs: int) -> float:
        """Return the time of a real epoch without its measurement and its saves."""
        name = PHASES[stage]
        between_s = self._sum(name) - self._inner_s((name,)) - self.timer.total_s.get(stage, 0.0)
        return self._steps_s(stage) + max(0.0, between_s) / tried_epochs

    def _steps(self, stage: StepStage) -> int:
        passes = passes_per_epoch(self.data.train, self.config)
        return passes * steps_per_epoch(self._clips(stage), self.config.batch_size)

    def _steps_s(self, stage: StepStage) -> float:
        windows = passes_per_epoch(self.data.train, self.config) * self._clips(stage)
        return windows * self._clip_s(stage) + sum(self.timer.extra_wait_s.get(stage, {}).values())

    def _clips(self, stage: StepStage) -> int:
        if stage == "refit" and isinstance(self.method, Average):
            return self.data.train + sum(self.data.splits.get(name, 0) for name in self.config.blend.refit_splits)
        return self.data.probe_part if stage == "probes" else self.data.train

    def _clip_s(self, stage: StepStage) -> float:
        return sum(1 / record.clips_per_s for record in self.timer.steady.get(stage, {}).values())

    def _sum(self, *path: str) -> float:
        return math.fsum(self.seconds.get(path, ()))

    def _inner_s(self, outer: PhasePath) -> float:
        return math.fsum(self._sum(*path) for path in self.seconds if path[:-1] == outer)


def _measured_clips(data: ClipCounts, *, with_val: bool = False) -> int:
    return data.train_slice + data.heldout + (data.splits["val"] if with_val else 0)


def _fitted_clips(data: ClipCounts) -> int:
    return min(data.train, CHOICE_CLIPS) + min(data.heldout, CHOICE_CLIPS)


def _scored_clips(data: ClipCounts) -> int:
    return data.heldout + sum(data.splits.values())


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
