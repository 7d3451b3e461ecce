"""Run one method with one seed: make the model, train it, score it and write the run directory.

Starting a stopped run again in the same directory resumes it from its newest saved state.
"""

import copy
import json
import logging
import math
from collections.abc import Callable, Mapping
from contextlib import closing, nullcontext
from dataclasses import asdict, dataclass, field, replace
from functools import partial

import torch

from gblend.config import ComputeConfig, TrainConfig
from gblend.config.automatic_rules import SEGMENT_FLOW
from gblend.config.versions import PRECISE_BN, VERSION_KEY, former_rules, unchosen_settings, version_of
from gblend.data.run_data import RunData, with_segment_flow
from gblend.errors import InputError
from gblend.estimation.probes import SubmitProbes
from gblend.methods import RunSpec, find_method, needed_runs
from gblend.methods.own_settings import with_own_settings
from gblend.networks import distributed
from gblend.networks.prepare import restoring_backends
from gblend.process.durations import Report
from gblend.process.logs import redirect_log
from gblend.process.phases import phase
from gblend.runs.checkpoints import CheckpointManager, delete_checkpoints
from gblend.runs.divergence import (
    FINITE_DIRECTORY,
    DivergenceCheck,
    can_try_again,
    keep_last_finite,
    return_to_last_finite,
)
from gblend.runs.environment import describe_environments
from gblend.runs.epoch_models import can_keep_epochs, keep_epoch, set_aside, stored_positions
from gblend.runs.gpu_memory import using_gpu_memory
from gblend.runs.identity.dataset_location import DatasetLocation, write_location
from gblend.runs.identity.leaks import seen_by_sources
from gblend.runs.identity.run_files import (
    finished_run,
    identifying_settings,
    run_settings,
    settings_to_keep,
    version_of_new_run,
)
from gblend.runs.make_trainer import RunSetup, TrainerParts, make_trainer
from gblend.runs.progress import GROUP_SCORES_EVERY_S, ProgressReporter, with_label
from gblend.runs.recorder import RunRecorder
from gblend.runs.run_output import finished_result, write_run
from gblend.runs.run_scores import join_runs, score_run
from gblend.runs.run_state import read_records
from gblend.runs.saver import RunSaver
from gblend.runs.step_log import StepLog
from gblend.runs.tracking.loggers import RunLog, open_log
from gblend.runs.trainer import Trainer
from gblend.runs.upgrades import state_to_resume
from gblend.schemas.run import CONFIG_FILE, EPOCHS_DIRECTORY, STATE_DIRECTORY, RunResult, run_result
from gblend.storage.documents import write_json
from gblend.storage.files import Store
from gblend.training.mixed_precision import slow_bf16_warning

logger = logging.getLogger(__name__)


@dataclass(kw_only=True)
class Runner:
    """Trains runs one after another. On several workers, all of them call `run` together, and worker 0 writes."""

    data: RunData
    """Clips to train and score on."""
    config: TrainConfig
    """Settings of all runs."""
    data_path: str
    """Directory that the clips come from, for ``config.json``."""
    device: torch.device = field(default_factory=lambda: torch.device("cpu"))
    """Device of this worker."""
    compute: ComputeConfig = field(default_factory=ComputeConfig)
    """How often to save, how to compute and where to log."""
    elsewhere: SubmitProbes | None = None
    """Starts ``spread`` probes on other workers; on worker 0 only."""
    say: Callable[[str], object] | None = None
    """Gets the lines on the progress of a run, instead of the logger ``gblend``."""
    step: Report | None = None
    """Called about once a second with the finished share of a run and a description, in place of lines on progress; on
    worker 0 only."""
    after_epoch: Callable[[Trainer], object] | None = None
    """Called on every worker with the run's `gblend.runs.trainer.Trainer`, when the end of an epoch is saved and when a
    run resumes from there."""
    label: str = ""
    """Comes before the name of a run in messages and log services, such as ``trial 3``."""
    method_names: Mapping[str, str] = field(default_factory=dict)
    """Names of methods in messages, where they differ from the stored ones."""
    logs_scores: bool = False
    """Whether the log gets the scores of the heads after each epoch."""
    group: str = ""
    """Directory of the comparison or the search that the runs belong to, by which log services group them."""
    objectives: Mapping[int, float] | None = None
    """A further curve for log services, by epoch, to which ``after_epoch`` adds the value of each epoch."""
    settings_version: int | None = None
    """Settings version for new runs (`gblend.config.versions`). An earlier one brings its rules.
    None is today's, unless ``group`` or the needed runs are of an earlier release."""

    def __post_init__(self) -> None:
        if self.data.inputs is not None:
            self.data = replace(self.data, inputs=self.data.inputs.with_encoders(self.data_path).with_averaging())

    def run(
        self, spec: RunSpec, directory: str, needed: Mapping[str, str] | None = None, *, is_probe: bool = False
    ) -> RunResult:
        """Train one run and write its directory. A finished run is read back, and a stopped one is resumed.

        Args:
            spec: Method and seed.
            directory: Run directory.
            needed: Directories of the finished runs that the method builds on, by branch
                (`gblend.methods.needed_runs`).
            is_probe: Whether the run is only trained for others to build on, so that it keeps no epochs.

        Raises:
            InputError: The directory holds a run with other settings. Or it holds a stopped run that another number of
                workers started, and ``compute.min_workers`` does not allow a change.
        """
        own = copy.copy(self)
        own.config = with_own_settings(spec.method, self.config)
        if is_probe or not can_keep_epochs(find_method(spec.method)):
            own.compute = replace(self.compute, keep_every=None)
        clips = len(self.data.train)
        with (
            redirect_log(self.say),
            restoring_backends(self.compute),
            using_gpu_memory(self.device, own.config, clips=clips),
        ):
            return own._run(spec, directory, needed or {})

    def _run(self, spec: RunSpec, directory: str, needed: Mapping[str, str]) -> RunResult:
        settings = run_settings(spec, self.config, self.data, self.data_path)
        settings[VERSION_KEY] = self.settings_version or version_of_new_run(
            self.config, group=self.group, needed=needed.values()
        )
        if PRECISE_BN in unchosen_settings(settings):  # The recipe of that version had none.
            settings[PRECISE_BN] = 0
        location = DatasetLocation.of(self.data_path, self.data)
        finished = finished_run(directory, settings, location)
        # Another node may not have downloaded the weights yet, and so lack their checksum.
        settings = json.loads(
            distributed.broadcast_object(json.dumps(settings_to_keep(directory, settings)), device=self.device)
        )
        checkpoints = CheckpointManager(
            directory=f"{directory}/{STATE_DIRECTORY}",
            settings=identifying_settings(settings),
            device=self.device,
            other_sizes="refuse" if self.compute.min_workers is None else "allow",
        )
        # Storage may show a result to one worker before another.
        is_final = finished is not None and not can_try_again(directory)
        if distributed.all_true(is_final, device=self.device) and finished is not None:
            checkpoints.delete()  # The run may have been stopped just before it deleted them itself.
            return finished
        if finished is not None and not is_final and distributed.rank() == 0:
            logger.info(f"{self._title(spec)} had diverged, and is tried again")
            return_to_last_finite(directory, checkpoints.settings)
        missing = [head for head in needed_runs(spec, self.data.modalities, self.config) if head not in needed]
        if missing:
            raise InputError(
                f"method {spec.method} builds on finished runs; give the directories of those for {', '.join(missing)} "
                "as needed (gblend.methods.needed_runs names them)"
            )
        sources = []
        if distributed.rank() == 0:
            Store(directory).clear_unfinished("")
            write_location(directory, location)
            write_json(f"{directory}/{CONFIG_FILE}", settings)
            sources = seen_by_sources(self.data, init=self.config.init, data=self.data_path)
        # A program that is older than this rule has opened the clips with today's.
        former = former_rules(version_of(settings)).get(SEGMENT_FLOW)
        run = RunSetup(
            spec=spec,
            directory=directory,
            data=with_segment_flow(self.data, former) if former else self.data,
            requested=self.config,
            stored=settings,
            needed=needed,
            sources=sources,
        )
        services, name = self.compute.log if distributed.rank() == 0 else (), with_label(self.label, spec.name)
        with closing(open_log(services, directory, run=name, settings=settings, group=self.group)) as log:
            result = self._finish(run, checkpoints, log)
        checkpoints.delete()
        text = "" if result is None else json.dumps(asdict(result))
        text = distributed.broadcast_object(text, device=self.device)  # The others wait here until the run is written.
        return result or run_result(json.loads(text))

    def _finish(self, run: RunSetup, checkpoints: CheckpointManager, log: RunLog) -> RunResult | None:
        """Train and score a run. Worker 0 writes it, and returns its result."""
        if find_method(run.spec.method).is_ensemble:
            trainer = None
            is_first = distributed.rank() == 0
            scores = join_runs(run.needed, run.data.tasks, run.metric, run.config.stack_sum) if is_first else None
        else:
            trainer = self._train(run, checkpoints, log)
            if distributed.rank() == 0:
                run.examine_training_clips()
            with phase("scoring"):
                scores = score_run(
                    trainer.final_model,
                    run.scored_data,
                    refitted=trainer.refitted,
                    untrained=trainer.untrained_heads,
                    missing=self.config.missing_in_training,
                    metric=run.metric,
                    stack_sum=run.config.stack_sum,
                )
        if scores is None:
            return None
        result = finished_result(run, trainer, scores)
        if trainer is not None and not trainer.has_failed:
            delete_checkpoints(f"{run.directory}/{FINITE_DIRECTORY}")
        is_unchanged = trainer is not None and trainer.kept_epoch == 0 and not trainer.train_state.has_diverged
        if is_unchanged and self.config.keep_epoch_0 != "always":
            logger.info(
                f"{self._title(run.spec)} keeps the model of epoch 0, the fitted heads, because training has not "
                "made it better; try another --optim.learning-rate, or --keep-epoch-0 never"
            )
        log.replace_later()  # The services may have the result of an attempt that diverged, or was built on one.
        log.write(result)  # Before the run counts as finished, because nothing opens its log after that.
        with phase("writing the run"):
            write_run(run, trainer, scores, result)
        if used := stored_positions(run.directory):
            epochs = f"{run.directory}/{EPOCHS_DIRECTORY}"
            logger.info(f"{epochs} keeps the models of {len(used)} checkpoints; delete those that you do not need")
        return result

    def _train(self, run: RunSetup, saved: CheckpointManager, log: RunLog) -> Trainer:
        """Train from the newest checkpoint, or from the start."""
        title = self._title(run.spec)
        resumed = state_to_resume(saved, find_method(run.spec.method), title=title)
        recorder = keep = None
        if distributed.rank() == 0:
            reached = tuple(resumed["lesson.position"]) if resumed else ()
            set_aside(run.directory, [position for position in stored_positions(run.directory) if position > reached])
            if every := self.compute.keep_every:
                keep = partial(keep_epoch, run, DatasetLocation.of(self.data_path, self.data), every=every)
            log.objectives = self.objectives if self.after_epoch else None
            done = read_records(resumed).steps if resumed else 0
            steps = StepLog(run.directory, steps=done, trackers=log, compute=self.compute, title=title)
            every_s = (GROUP_SCORES_EVERY_S if self.group else 0.0) if self.logs_scores else math.inf
            progress = ProgressReporter(title=title, report=self.step, scores_every_s=every_s)
            recorder = RunRecorder(directory=run.directory, trackers=log, steps=steps, progress=progress)
            if self.config.precision == "bf16" and (warning := slow_bf16_warning(self.device)):
                logger.warning(warning)
        parts = TrainerParts(
            saver=RunSaver(checkpoints=saved, checkpoint_every=self.compute.checkpoint_every, title=title),
            divergence=DivergenceCheck(after_overflow=partial(keep_last_finite, saved, run.directory, title=title)),
            recorder=recorder,
            submit_probes=self.elsewhere,
            after_epoch=self.after_epoch,
            keep_epoch=keep,
            environments=describe_environments(self.device),
        )
        with closing(self._make_trainer(run, parts)) as trainer:
            if resumed is not None:
                trainer.load_state_dict(resumed)
                del resumed  # With probes, it has several times the size of the model.
                if recorder is not None:
                    logger.info(f"{title} was stopped and goes on: {trainer.status}")
            with recorder.recording(trainer) if recorder else nullcontext():
                if recorder is not None and can_try_again(run.directory):
                    log.replace_later(step=trainer.monitor.steps)
                trainer.train()
        return trainer

    def _make_trainer(self, run: RunSetup, parts: TrainerParts) -> Trainer:
        return make_trainer(run, parts, compute=self.compute, device=self.device)

    def _title(self, spec: RunSpec) -> str:
        method = self.method_names.get(spec.method, spec.method)
        return with_label(self.label, f"{method} seed {spec.seed}")
