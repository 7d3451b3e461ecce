"""A worker's task in a dry run: train a short run, and project the real one."""

import logging
import os
import socket
import sys
from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import cast

import torch

from gblend.data.clip_counts import ClipCounts
from gblend.data.stored_clip_dataset import StoredClipDataset
from gblend.dry_run.estimate import MethodEstimate
from gblend.dry_run.hardware import all_reduce_s, device_time_s, least_free_bytes
from gblend.dry_run.projection import Projection
from gblend.dry_run.sample import MAX_LOADERS, Reading, count_clips, count_steps, reading_of, sample_data, start_reading
from gblend.dry_run.saves import peak_bytes
from gblend.dry_run.short_run import SETUP, ShortRunner, StepTimer
from gblend.errors import JobError
from gblend.methods import find_method
from gblend.methods.linear import Linear
from gblend.methods.own_settings import with_own_settings
from gblend.networks import distributed
from gblend.process.logs import RUN_NOTES, muted
from gblend.process.phases import PhaseLog, PhasePath, phase
from gblend.runs.epoch_check import check_epoch
from gblend.schemas.run import CHECKPOINT_FILE
from gblend.storage.files import Store, delete
from gblend.training.compile_ahead import CompileError
from gblend.workers.worker import TrainRun, WorkerProcess, error_text

DATA_LIMIT = 0.2
"""From this fraction of waiting on, data is the limit."""

SOLVER_CLIPS = 4096
"""On fewer clips, the time of a regression hardly depends on their number, and could not be scaled."""


@dataclass(frozen=True, kw_only=True, slots=True)
class RunCost:
    """The projection of one whole run."""

    seconds: float
    steps_s: float
    saving_s: float
    """Parts of ``seconds``."""
    peak_bytes: int


@dataclass(frozen=True, kw_only=True, slots=True)
class ProjectedRun:
    """The result of the task."""

    estimate: MethodEstimate
    """Its speed and memory, without any runs."""
    costs: Mapping[str, RunCost]
    """By the directories of the real runs."""
    warm_up_s: float
    compile_s: float
    process: tuple[str, int]
    """The host and the id of the process. It keeps its graphs for its later runs."""
    short_run_s: float
    loaders: int
    first_losses_nats: Mapping[str, float]
    convolutions: int
    model_bytes: int
    reading: Reading
    remote_bytes: int


@dataclass(frozen=True, kw_only=True, slots=True)
class DryRunTask(TrainRun):
    """The directories of its ``run`` are temporary."""

    real_runs: Mapping[str, ClipCounts]
    """The clips of the runs to project, by their directories. Folds differ in them."""
    repeated: ProjectedRun | None = None
    """The eager result, if this is the compiled rehearsal. Its number of loaders decides the sample of clips."""

    @property
    def title(self) -> str:
        """Name in messages."""
        return self.run.spec.method

    def work(self, process: WorkerProcess) -> ProjectedRun:  # pyright: ignore[reportIncompatibleMethodOverride]
        """Train and project. An error names its phase."""
        phases = PhaseLog(clock=partial(device_time_s, process.device), announce=partial(self._announce, process))
        try:
            # The lines of a run are about scores and loss weights, which mean nothing here.
            with (
                phases.recording(),
                muted(RUN_NOTES),
                muted("gblend.runs.progress"),
                muted("gblend.runs.saver"),
                muted("gblend.runs.runner", below=logging.WARNING),
            ):
                return self._project(process, phases)
        except CompileError as error:
            if self.repeated is None:
                raise
            raise CompileError(error.problem) from error  # The user has not given the flag that it advises against.
        except Exception as error:
            failure = JobError(f"in {_phase_text(phases.path)}: {error_text(error)}")
            raise failure.with_traceback(error.__traceback__) from error

    def _announce(self, process: WorkerProcess, path: PhasePath) -> None:
        if path:
            process.report(0.0, f"{self.title}: {_phase_text(path)}")

    def _project(self, process: WorkerProcess, phases: PhaseLog) -> ProjectedRun:
        real = process.runner(self.plan, after_epoch=check_epoch, reports_progress=False)
        method = find_method(self.run.spec.method)
        config = method.configure(with_own_settings(self.run.spec.method, real.config))
        reading = reading_of(real.data)
        loaders = distributed.broadcast_int(min(process.count_loaders(), MAX_LOADERS), device=real.device)
        if self.repeated is not None:
            loaders = self.repeated.loaders
        steps = count_steps(loaders)
        clips = count_clips(steps, of_clips=len(real.data.train), batch_size=config.batch_size)
        if isinstance(method, Linear):
            clips = SOLVER_CLIPS
        sample = sample_data(real.data, steps=steps, train_clips=clips, reading=reading)
        short = replace(real, data=sample, logs_scores=False, compute=replace(real.compute, log=(), keep_every=None))
        timer = StepTimer(every=sys.maxsize, micro_batches=config.micro_batches, loaders=loaders)
        runner = ShortRunner(**vars(short), clips=len(real.data.train), timer=timer)
        start_reading(runner.data, reading)
        if distributed.rank() == 0:
            delete(self.directory)  # After the loss of a worker, all phases must be timed again.
        if real.device.type == "cuda":
            torch.cuda.empty_cache()  # The cache of the method before would count as used.
            torch.cuda.reset_peak_memory_stats(real.device)
        distributed.barrier()
        started_s = phases.clock()
        runner.run(self.run.spec, self.directory, self.needed)
        projection = Projection(
            seconds=dict(phases.seconds),
            total_s=phases.clock() - started_s,
            timer=timer,
            tried_saves=runner.saves,
            method=method,
            config=config,
            data=ClipCounts.of(real.data),
            sample=ClipCounts.of(sample),
            checkpoint_every=real.compute.checkpoint_every,
        )
        model_bytes = Store(self.directory).size(CHECKPOINT_FILE) or 0
        return ProjectedRun(
            estimate=self._estimate(timer, real.device),
            costs={run: _cost(replace(projection, data=clips), model_bytes) for run, clips in self.real_runs.items()},
            warm_up_s=projection.warm_up_s(),
            compile_s=projection.compile_s(),
            process=(socket.gethostname(), os.getpid()),
            short_run_s=projection.total_s,
            loaders=loaders,
            first_losses_nats=timer.first_losses_nats or {},
            convolutions=timer.convolutions,
            model_bytes=model_bytes,
            reading=reading,
            remote_bytes=cast(StoredClipDataset, real.data.train).reader.files.total_bytes,
        )

    def _estimate(self, timer: StepTimer, device: torch.device) -> MethodEstimate:
        steady = timer.steady
        steps = next(iter(steady.get("epochs", {}).values()), None)
        peaks = [record.gpu_memory_bytes or 0 for of_stage in steady.values() for record in of_stage.values()]
        has_gpu = device.type == "cuda" and steps is not None
        estimate = MethodEstimate(
            method=self.run.spec.method,
            runs=0,
            seconds=0.0,
            windows_per_s=None if steps is None else steps.clips_per_s,
            waiting_fraction=None if steps is None else steps.waiting_fraction,
            gpu_memory_bytes=max(*peaks, torch.cuda.max_memory_allocated(device)) if has_gpu else None,
            gpu_capacity_bytes=torch.cuda.get_device_properties(device).total_memory if has_gpu else None,
            gpu_free_bytes=least_free_bytes(device) if has_gpu else None,
        )
        if steps is None or distributed.world_size() == 1:
            return estimate
        with phase("an all-reduce"):
            return replace(estimate, all_reduce_fraction=all_reduce_s(timer.gradient_bytes, device) / timer.step_s)


def _cost(projection: Projection, model_bytes: int) -> RunCost:
    saves = projection.saves()
    saving_s = sum((save.seconds for save in saves), 0.0)
    sizes_bytes = [*(save.size_bytes for save in saves), model_bytes]
    return RunCost(
        seconds=projection.run_s() + saving_s,
        steps_s=projection.steps_s(),
        saving_s=saving_s,
        peak_bytes=peak_bytes(sizes_bytes),
    )


def _phase_text(path: PhasePath) -> str:
    return " during ".join(reversed(path)) or SETUP
