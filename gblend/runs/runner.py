"""Run one method with one seed: make the model, train it, score it and write the run directory.

Starting a stopped run again in the same directory resumes it from its newest saved state.
"""

import copy
import json
import logging
import math
import time
from collections.abc import Callable, Mapping
from contextlib import closing, nullcontext
from dataclasses import asdict, dataclass, field, replace
from functools import partial

import torch

from gblend.config import ComputeConfig, TrainConfig
from gblend.config.settings import Settings
from gblend.config.versions import PRECISE_BN, VERSION_KEY, unchosen_settings
from gblend.data.batches import passes_per_epoch
from gblend.data.run_data import RunData
from gblend.data.split import untrained_classes
from gblend.errors import InputError
from gblend.estimation.probes import SubmitProbes
from gblend.methods import RunSpec, find_method, needed_runs
from gblend.methods.own_settings import with_own_settings
from gblend.networks import distributed
from gblend.networks.checkpoint import save_checkpoint
from gblend.process.durations import Report
from gblend.process.logs import redirect_log
from gblend.process.phases import phase
from gblend.runs.checkpoints import CheckpointManager, delete_checkpoints
from gblend.runs.divergence import (
    FINITE_DIRECTORY,
    DivergenceCheck,
    can_try_again,
    divergence_note,
    keep_last_finite,
    return_to_last_finite,
)
from gblend.runs.environment import describe_environments
from gblend.runs.gpu_memory import using_gpu_memory
from gblend.runs.identity.dataset_location import DatasetLocation, write_location
from gblend.runs.identity.leaks import seen_by_sources, training_leaks
from gblend.runs.identity.run_files import (
    finished_run,
    identifying_settings,
    read_result,
    run_settings,
    settings_to_keep,
    version_of_new_run,
)
from gblend.runs.identity.seen_clips import seen_in_training, write_seen
from gblend.runs.make_trainer import prepare_trainer
from gblend.runs.progress import GROUP_SCORES_EVERY_S, ProgressReporter, with_label
from gblend.runs.recorder import RunRecorder
from gblend.runs.run_scores import RunScores, join_runs, score_run
from gblend.runs.run_state import read_records
from gblend.runs.saver import RunSaver
from gblend.runs.step_log import StepLog
from gblend.runs.tracking.loggers import RunLog, open_log
from gblend.runs.trainer import Trainer
from gblend.runs.upgrades import state_to_resume
from gblend.schemas.heads import FUSED, head_names
from gblend.schemas.run import (
    CHECKPOINT_FILE,
    CONFIG_FILE,
    EPOCHS_DIRECTORY,
    HOLDOUT_FILE,
    INPUTS_FILE,
    LOSSES_FILE,
    MEAN,
    OUTPUTS_FILE,
    REFIT_FILE,
    RESULT_FILE,
    SEEN_FILE,
    STATE_DIRECTORY,
    RunResult,
    run_result,
)
from gblend.scoring.compared_by import as_compared, chosen_metric
from gblend.scoring.head_outputs import save_outputs
from gblend.storage.documents import to_json, write_json
from gblend.storage.files import Store, list_directory
from gblend.training.mixed_precision import slow_bf16_warning
from gblend.training.snapshots import save_snapshots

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

    def run(self, spec: RunSpec, directory: str, needed: Mapping[str, str] | None = None) -> RunResult:
        """Train one run and write its directory. A finished run is read back, and a stopped one is resumed.

        Args:
            spec: Method and seed.
            directory: Run directory.
            needed: Directories of the finished runs that the method builds on, by branch
                (`gblend.methods.needed_runs`).

        Raises:
            InputError: The directory holds a run with other settings. Or it holds a stopped run that another number of
                workers started, and ``compute.min_workers`` does not allow a change.
        """
        own = copy.copy(self)
        own.config = with_own_settings(spec.method, self.config)
        with redirect_log(self.say), using_gpu_memory(self.device, own.config, clips=len(self.data.train)):
            return own._run(spec, directory, needed or {})

    def _run(self, spec: RunSpec, directory: str, needed: Mapping[str, str]) -> RunResult:
        settings = run_settings(spec, self.config, self.data, self.data_path)
        settings[VERSION_KEY] = self.settings_version or version_of_new_run(
            self.config, group=self.group, needed=needed.values()
        )
        if PRECISE_BN in unchosen_settings(settings):  # The recipe of that version had none.
            settings[PRECISE_BN] = 0
        finished = finished_run(directory, settings, self.data.checksums)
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
            logger.info(f"{spec.name} had diverged, and is tried again")
            return_to_last_finite(directory, checkpoints.settings)
        missing = [head for head in needed_runs(spec, self.data.modalities, self.config) if head not in needed]
        if missing:
            raise InputError(
                f"method {spec.method} builds on finished runs; give the directories of those for {', '.join(missing)} "
                "as needed (gblend.methods.needed_runs names them)"
            )
        started_s = time.monotonic()
        if distributed.rank() == 0:
            Store(directory).clear_unfinished("")
            write_location(directory, DatasetLocation(path=self.data_path, checksums=self.data.checksums))
            write_json(f"{directory}/{CONFIG_FILE}", settings)
        services, name = self.compute.log if distributed.rank() == 0 else (), with_label(self.label, spec.name)
        with closing(open_log(services, directory, run=name, settings=settings, group=self.group)) as log:
            result = self._finish(spec, directory, settings, needed, checkpoints, log, started_s=started_s)
        checkpoints.delete()
        text = "" if result is None else json.dumps(asdict(result))
        text = distributed.broadcast_object(text, device=self.device)  # The others wait here until the run is written.
        return result or run_result(json.loads(text))

    def _finish(
        self,
        spec: RunSpec,
        directory: str,
        settings: Settings,
        needed: Mapping[str, str],
        checkpoints: CheckpointManager,
        log: RunLog,
        *,
        started_s: float,
    ) -> RunResult | None:
        """Train and score a run. Worker 0 writes it, and returns its result."""
        # The source may be gone when the training ends.
        sources = []
        if distributed.rank() == 0:
            sources = seen_by_sources(self.data, init=self.config.init, data=self.data_path)
        refitted = self._refitted(spec)
        scored = replace(self.data, splits={k: v for k, v in self.data.splits.items() if k not in refitted})
        trainer, metric = None, chosen_metric(settings)
        method = find_method(spec.method)
        if method.is_ensemble:
            scores = join_runs(needed, self.data.tasks, metric) if distributed.rank() == 0 else None
        else:
            trainer = self._train(spec, directory, settings, needed, checkpoints, log)
            with phase("scoring"):
                scores = score_run(
                    trainer.final_model,
                    scored,
                    refitted=trainer.refitted,
                    untrained=trainer.untrained_heads,
                    missing=self.config.missing_in_training,
                    metric=metric,
                )
            started_s = trainer.started_s
        result = None
        if scores is not None:
            result = as_compared(self._result(spec, scores, trainer, needed, started_s), settings)
            seen = seen_in_training(self.data, refitted)
            result = replace(result, notes=(*result.notes, *training_leaks(sources, scored, own=seen)))
            if trainer is not None and self.config.micro_batches > (first := settings.get("micro_batches", 1)):
                note = f"{spec.name} began with micro_batches {first}, and continued with {self.config.micro_batches}."
                result = replace(result, notes=(*result.notes, note))
            if trainer is not None and not trainer.has_failed:
                delete_checkpoints(f"{directory}/{FINITE_DIRECTORY}")
            if trainer is not None:
                write_seen(f"{directory}/{SEEN_FILE}", [seen, *sources])
            log.replace_later()  # The services may have the result of an attempt that diverged, or was built on one.
            log.write(result)  # Before the run counts as finished, because nothing opens its log after that.
            with phase("writing the run"):
                _write_run(directory, self.data, scores, trainer, result)
            if used := list_directory(epochs := f"{directory}/{EPOCHS_DIRECTORY}"):
                logger.info(f"{epochs} keeps the models of {len(used)} checkpoints; delete those that you do not need")
        return result

    def _refitted(self, spec: RunSpec) -> list[str]:
        """Return the splits that a run also trains on, and so cannot be scored on."""
        splits = self.config.blend.refit_splits if find_method(spec.method).reads("refit_on") else ()
        return [name for name in splits if name in self.data.splits]

    def _train(
        self,
        spec: RunSpec,
        directory: str,
        settings: Settings,
        needed: Mapping[str, str],
        saved: CheckpointManager,
        log: RunLog,
    ) -> Trainer:
        """Train from the newest checkpoint, or from the start."""
        method, title = find_method(spec.method), with_label(self.label, f"{spec.method} seed {spec.seed}")
        started_s = time.monotonic()
        make_trainer = self._prepare_trainer(spec, settings, needed)
        resumed, recorder = state_to_resume(saved, method, title=title), None
        if distributed.rank() == 0:
            log.objectives = self.objectives if self.after_epoch else None
            done = read_records(resumed).steps if resumed else 0
            steps = StepLog(directory, steps=done, trackers=log, compute=self.compute, title=title)
            every_s = (GROUP_SCORES_EVERY_S if self.group else 0.0) if self.logs_scores else math.inf
            progress = ProgressReporter(title=title, report=self.step, scores_every_s=every_s)
            recorder = RunRecorder(directory=directory, trackers=log, steps=steps, progress=progress)
            if self.config.precision == "bf16" and (warning := slow_bf16_warning(self.device)):
                logger.warning(warning)
        trainer = make_trainer(
            saver=RunSaver(checkpoints=saved, every_steps=self.compute.checkpoint_every),
            divergence=DivergenceCheck(after_overflow=partial(keep_last_finite, saved, directory, title=title)),
            recorder=recorder,
            submit_probes=self.elsewhere,
            after_epoch=self.after_epoch,
            started_s=started_s,
            environments=describe_environments(self.device),
        )
        with closing(trainer):
            if resumed is not None:
                trainer.load_state_dict(resumed)
                if recorder is not None:
                    logger.info(f"{title} was stopped and goes on: {trainer.status}")
            with recorder.recording(trainer) if recorder else nullcontext():
                if recorder is not None and can_try_again(directory):
                    log.replace_later(step=trainer.monitor.steps)
                trainer.train()
        return trainer

    def _prepare_trainer(self, spec: RunSpec, settings: Settings, needed: Mapping[str, str]) -> Callable[..., Trainer]:
        return prepare_trainer(
            spec, self.data, self.config, settings=settings, needed=needed, compute=self.compute, device=self.device
        )

    def _result(
        self,
        spec: RunSpec,
        scores: RunScores,
        trainer: Trainer | None,
        needed: Mapping[str, str],
        started_s: float,
    ) -> RunResult:
        branch_epochs = 0.0 if trainer is None else trainer.branch_epochs
        others = [read_result(f"{path}/{RESULT_FILE}") for path in needed.values()]
        borrowed_epochs = sum(other.branch_epochs for other in others)
        passes = 1 if trainer is None else passes_per_epoch(len(self.data.train), trainer.config)
        refitted = trainer is not None and trainer.refitted is not None
        warning = "" if trainer is None else trainer.learning_warning(trainer.final_epoch)
        if trainer is not None and trainer.train_state.has_diverged:
            warning = divergence_note(spec.name, epoch=trainer.train_state.epoch, kept_epoch=trainer.kept_epoch)
        elif trainer is not None and trainer.kept_epoch == 0 and self.config.keep_epoch_0 != "always":
            logger.info(
                f"{with_label(self.label, f'{spec.method} seed {spec.seed}')} keeps the model of epoch 0, the fitted "
                "heads, because training has not made it better; try another --optim.learning-rate, or "
                "--keep-epoch-0 never"
            )
        untrained = untrained_classes(self.data.tasks, self.data.class_counts or {})
        return RunResult(
            method=spec.method,
            seed=spec.seed,
            heads=head_names(self.data.tasks, (MEAN,)) if trainer is None else trainer.final_model.head_names,
            epochs=max(other.epochs for other in others) if trainer is None else trainer.train_state.epoch,
            scores=scores.scores,
            predictions=scores.predictions,
            without=scores.without,
            train_clips=len(self.data.train) + sum(len(self.data.splits[name]) for name in self._refitted(spec)),
            heldout_clips=0 if self.data.trains_on_heldout else len(self.data.heldout),
            excluded_clips=dict(self.data.excluded or {}),
            unlabelled_clips={split: count for split, count in (self.data.unlabelled or {}).items() if count},
            untrained_classes={key: len(names) for key, names in untrained.items()},
            untrained_class_names=untrained,
            branch_epochs=branch_epochs + borrowed_epochs,
            borrowed_epochs=float(borrowed_epochs),
            train_samples=round(branch_epochs * passes * len(self.data.train)),
            seconds=time.monotonic() - started_s,
            workers=distributed.world_size(),
            earlier_workers=() if trainer is None else tuple(trainer.workers[:-1]),
            kept_epoch=None if trainer is None else trainer.kept_epoch,
            needed_modalities=() if trainer is None else trainer.needed_modalities,
            stand_in_without=() if trainer is None else trainer.final_model.stand_in_without,
            refit_epochs=self.config.blend.refit_epochs if refitted else 0,
            fold=self.config.fold,
            environments=() if trainer is None else tuple(trainer.environments),
            notes=(*self.data.notes, *filter(None, [warning])),
        )


def _write_run(directory: str, data: RunData, scores: RunScores, trainer: Trainer | None, result: RunResult) -> None:
    """Write all files but settings and records, which exist. ``result.json`` comes last and marks a finished run."""
    write_json(f"{directory}/{HOLDOUT_FILE}", [] if data.trains_on_heldout else list(data.heldout_ids))
    if data.inputs is not None:
        write_json(f"{directory}/{INPUTS_FILE}", data.inputs.to_json())
    by_task = {key: {split: tasks[key] for split, tasks in scores.outputs.items()} for key in data.tasks}
    save_outputs(f"{directory}/{OUTPUTS_FILE}", by_task)
    if trainer is not None:
        if trainer.method.is_probe:
            save_snapshots(f"{directory}/{LOSSES_FILE}", trainer.snapshots)
        save_checkpoint(trainer.final_model, f"{directory}/{CHECKPOINT_FILE}")
        if trainer.refitted is not None:
            save_checkpoint(trainer.refitted.heads[FUSED], f"{directory}/{REFIT_FILE}")
    write_json(f"{directory}/{RESULT_FILE}", to_json(result))
