"""The result and the files of a run: a finished one, a checkpoint, or an ensemble, which has no trainer."""

import time
from dataclasses import replace

from gblend.data.batches import passes_per_epoch
from gblend.data.run_data import HOLDOUT_SPLIT
from gblend.data.split import untrained_classes
from gblend.networks import distributed
from gblend.networks.checkpoint import save_checkpoint
from gblend.networks.model import BlendModel
from gblend.runs.divergence import divergence_note
from gblend.runs.exposure import count_trained
from gblend.runs.identity.leaks import SplitLeaks, training_leaks
from gblend.runs.identity.run_files import read_result
from gblend.runs.identity.seen_clips import write_seen
from gblend.runs.learning_check import beats_guessing
from gblend.runs.make_trainer import RunSetup
from gblend.runs.mirrored_classes import mirrored_class_notes
from gblend.runs.run_scores import RunScores
from gblend.runs.trainer import Trainer
from gblend.runs.unread_audio import long_audio_notes
from gblend.schemas import run as files
from gblend.schemas.heads import FUSED, head_names
from gblend.schemas.run import MEAN, RunResult
from gblend.scoring.compared_by import as_compared
from gblend.scoring.head_outputs import HELDOUT, save_outputs
from gblend.scoring.predictors import choice_of
from gblend.storage.documents import to_json, write_json
from gblend.training.snapshots import save_snapshots


def describe_run(run: RunSetup, trainer: Trainer | None, model: BlendModel | None) -> RunResult:
    """Return the part of a result that describes a model of the trainer, and its clips."""
    data = run.data
    untrained = untrained_classes(data.tasks, data.class_counts or {})
    return RunResult(
        method=run.spec.method,
        seed=run.spec.seed,
        fold=run.requested.fold,
        heads=head_names(data.tasks, (MEAN,)) if model is None else model.head_names,
        epochs=trainer.train_state.epoch if trainer else max(other.epochs for other in _needed_results(run)),
        kept_epoch=trainer.kept_epoch if trainer else None,
        branch_epochs=trainer.branch_epochs if trainer else 0.0,
        needed_modalities=trainer.needed_modalities if trainer else (),
        stand_in_without=() if model is None else model.stand_in_without,
        train_clips=len(data.train) + sum(len(data.splits[name]) for name in run.refitted_splits),
        heldout_clips=0 if data.trains_on_heldout else len(data.heldout),
        excluded_clips=dict(data.excluded or {}),
        untrained_classes={key: len(names) for key, names in untrained.items()},
        untrained_class_names=untrained,
        workers=distributed.world_size(),
        notes=(*data.notes, *mirrored_class_notes(run.spec.method, run.requested, data)),
        parameters=_count_parameters(run, model),
        scores={},
        borrowed_epochs=0.0,
        train_samples=0,
        seconds=0.0,
    )


def finished_result(run: RunSetup, trainer: Trainer | None, scores: RunScores) -> RunResult:
    """Return `describe_run` with the scores, the cost and the notes of a run that has ended."""
    result = describe_run(run, trainer, trainer.final_model if trainer else None)
    leaks = training_leaks(run.sources, run.scored_data, own=run.seen)
    notes = [*leaks.notes]
    planned = run.data.audio_notes.get(run.spec.method)
    notes += long_audio_notes(run.spec.method, run.requested.input, run.data) if planned is None else planned
    notes += run.dominance_notes
    if trainer is not None:
        if trainer.train_state.has_diverged:
            notes.insert(0, divergence_note(run.spec.name, epoch=result.epochs, kept_epoch=result.kept_epoch))
        elif warning := trainer.learning_warning(trainer.final_epoch):
            # V is often much smaller than val, and may hide what a model has learned.
            on_val = scores.outputs.get("val", {}).values()
            notes = notes if any(map(beats_guessing, on_val)) else [warning, *notes]
        if (now := run.requested.micro_batches) > (first := run.stored.get("micro_batches", 1)):
            notes.append(f"{run.spec.name} began with micro_batches {first}, and continued with {now}.")
        clips = len(run.data.train)
        result = replace(
            result,
            train_samples=round(result.branch_epochs * passes_per_epoch(clips, trainer.config) * clips),
            earlier_workers=tuple(trainer.workers[:-1]),
            refit_epochs=0 if trainer.refitted is None else run.requested.blend.refit_epochs,
            environments=tuple(trainer.environments),
            hardly_trained_fused=trainer.hardly_trained_fused,
        )
    borrowed_epochs = float(sum(other.branch_epochs for other in _needed_results(run)))
    result = replace(
        result,
        scores=scores.scores,
        predictions=scores.predictions,
        without=scores.without,
        exposure=_exposure(result, scores, leaks),
        unlabelled_clips={split: count for split, count in (run.data.unlabelled or {}).items() if count},
        branch_epochs=result.branch_epochs + borrowed_epochs,
        borrowed_epochs=borrowed_epochs,
        seconds=time.monotonic() - (trainer or run).started_s,
        notes=(*result.notes, *notes),
    )
    return as_compared(result, run.stored)


def _exposure(result: RunResult, scores: RunScores, leaks: SplitLeaks) -> dict[str, dict[str, int]]:
    predictions = scores.predictions
    heldout = scores.outputs[HELDOUT]
    choices = {key: choice_of(predictions, task.heads, key) for key, task in heldout.items()} if predictions else {}
    exposure = {}
    for split, is_trained in leaks.is_trained.items():
        names = [*scores.scores.get(split, result.heads), *(predictions.scores.get(split, ()) if predictions else ())]
        outputs = heldout if split == HOLDOUT_SPLIT else scores.outputs[split]
        if counts := count_trained(names, outputs, is_trained, choices):
            exposure[split] = counts
    return exposure


def write_run(run: RunSetup, trainer: Trainer | None, scores: RunScores, result: RunResult) -> None:
    """Write all files of a finished run but settings and records."""
    out = run.directory
    by_task = {key: {split: tasks[key] for split, tasks in scores.outputs.items()} for key in run.data.tasks}
    save_outputs(f"{out}/{files.OUTPUTS_FILE}", by_task)
    if trainer is not None and trainer.method.is_probe:
        save_snapshots(f"{out}/{files.LOSSES_FILE}", trainer.snapshots)
    if trainer is not None and trainer.refitted is not None:
        save_checkpoint(trainer.refitted.heads[FUSED], f"{out}/{files.REFIT_FILE}")
    write_model(out, run, trainer.final_model if trainer else None, result)


def write_model(out: str, run: RunSetup, model: BlendModel | None, result: RunResult) -> None:
    """Write a model and what describes its clips. ``result.json`` comes last, and marks the directory as complete."""
    data = run.data
    write_json(f"{out}/{files.HOLDOUT_FILE}", [] if data.trains_on_heldout else list(data.heldout_ids))
    if data.inputs is not None:
        write_json(f"{out}/{files.INPUTS_FILE}", data.inputs.to_json())
    if model is not None:
        write_seen(f"{out}/{files.SEEN_FILE}", [run.seen, *run.sources])
        save_checkpoint(model, f"{out}/{files.CHECKPOINT_FILE}")
    write_json(f"{out}/{files.RESULT_FILE}", to_json(result))


def _count_parameters(run: RunSetup, model: BlendModel | None) -> int | None:
    if model is not None:
        return sum(each.numel() for each in model.parameters())
    counts = [member.parameters for member in _needed_results(run)]
    return None if None in counts else sum(filter(None, counts))


def _needed_results(run: RunSetup) -> list[RunResult]:
    return [read_result(f"{path}/{files.RESULT_FILE}") for path in run.needed.values()]
