"""The setup of a run, and its trainer before the first step or before it loads a checkpoint."""

import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import TypedDict

import torch

from gblend.config import ComputeConfig, TrainConfig
from gblend.config.overrides import check_overrides
from gblend.config.settings import Settings
from gblend.config.versions import former_rules, unchosen_settings, version_of
from gblend.data.annotations import release_annotations
from gblend.data.run_data import RunData
from gblend.data.stored_clip_dataset import StoredClipDataset
from gblend.estimation.probes import SubmitProbes
from gblend.methods import RunSpec, find_method
from gblend.methods.average import Average
from gblend.process.system import release_free_memory
from gblend.runs.average_trainer import AverageTrainer, begin_fit
from gblend.runs.divergence import DivergenceCheck
from gblend.runs.dominant_clips import dominated_modality_notes
from gblend.runs.identity.seen_clips import SeenClips, seen_in_training
from gblend.runs.make_learner import make_learner
from gblend.runs.recorder import RunRecorder
from gblend.runs.saver import RunSaver
from gblend.runs.step_monitor import StepMonitor
from gblend.runs.trainer import Trainer
from gblend.scoring.compared_by import chosen_metric
from gblend.training.step_hooks import StepHook
from gblend.training.train_state import TrainState


@dataclass(frozen=True, kw_only=True)
class RunSetup:
    """What is fixed before a run has a model."""

    spec: RunSpec
    directory: str
    data: RunData
    requested: TrainConfig
    """The settings of the job, with those in the name of the method."""
    stored: Settings
    """The contents of ``config.json``, whose version supplies the settings that it lacks."""
    needed: Mapping[str, str]
    sources: Sequence[SeenClips]
    """The clips that its source runs have seen, which may be gone when it ends; on worker 0 only."""
    started_s: float = field(default_factory=time.monotonic)

    @property
    def metric(self) -> str:
        """The metric of its epochs and its result. It is the job's, because methods are compared by one metric."""
        return chosen_metric(self.stored)

    @cached_property
    def config(self) -> TrainConfig:
        """The settings that the run trains with."""
        former = unchosen_settings(self.stored) | former_rules(version_of(self.stored))
        config = find_method(self.spec.method).configure(self.requested.with_settings(former))
        has_metric = chosen_metric(config.to_json()) == self.metric
        return config if has_metric else replace(config, measure_by=self.metric.replace("_", "-"))

    @property
    def refitted_splits(self) -> list[str]:
        """The splits that the run also trains on."""
        splits = self.requested.blend.refit_splits if find_method(self.spec.method).reads("refit_on") else ()
        return [name for name in splits if name in self.data.splits]

    @property
    def scored_data(self) -> RunData:
        """The data without these splits."""
        return replace(self.data, splits={k: v for k, v in self.data.splits.items() if k not in self.refitted_splits})

    @cached_property
    def seen(self) -> SeenClips:
        """The clips that the run trains on."""
        return seen_in_training(self.data, self.refitted_splits)

    @cached_property
    def dominance_notes(self) -> list[str]:
        """The notes on modalities that a few training clips dominate."""
        return dominated_modality_notes(self.spec.method, self.data, fold=self.requested.fold)

    def examine_training_clips(self) -> None:
        """Compute `seen` and `dominance_notes`, so that their memory is free before the outputs of scoring need it."""
        _ = self.seen, self.dominance_notes
        release_annotations()
        release_free_memory()  # A worker keeps that of its steps, and large arrays get memory of their own.


class TrainerParts(TypedDict, total=False):
    """The arguments of `Trainer` that its caller may choose."""

    config: TrainConfig
    saver: RunSaver
    divergence: DivergenceCheck
    recorder: RunRecorder | None
    step_monitor: StepMonitor
    submit_probes: SubmitProbes | None
    after_epoch: Callable[[Trainer], object] | None
    keep_epoch: Callable[[Trainer], object] | None
    environments: list[dict[str, str]]


def make_trainer(run: RunSetup, parts: TrainerParts, *, compute: ComputeConfig, device: torch.device) -> Trainer:
    """Make the model, its optimizer and the trainer."""
    method = find_method(run.spec.method)
    version = version_of(run.stored)
    data = run.data
    for clips in data.splits.values():
        if isinstance(clips, StoredClipDataset):
            clips.open_tensor_files()  # Otherwise a fault in the test split would show only after the training.
    seed = run.spec.seed
    fresh_head = None
    if isinstance(method, Average):
        state = begin_fit(data, data, run.config, run_seed=seed, compute=compute, device=device)
    else:
        learner, fresh_head = make_learner(
            method, data, run.config, run.needed, seed=seed, compute=compute, device=device, settings_version=version
        )
        state = TrainState(learners=[learner])
        if "saver" in parts:  # Any other trainer only opens the checkpoint of a stopped run, and calls no hook.
            for hook in learner.hooks:
                check_overrides(hook, StepHook)
    return (AverageTrainer if isinstance(method, Average) else Trainer)(
        data=data,
        spec=run.spec,
        train_state=state,
        fresh_head=fresh_head if method.heads == "all" and run.config.blend.refit_epochs > 0 else None,
        needed=run.needed,
        compute=compute,
        settings_version=version,
        started_s=run.started_s,
        **TrainerParts(config=run.config) | parts,
    )
