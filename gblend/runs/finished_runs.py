"""Read the records and the stored predictions of finished runs, from a local path or any fsspec URL."""

import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
from jaxtyping import Bool, Float, Int

from gblend.config import TrainConfig
from gblend.config.automatic_rules import HARDLY_TRAINED
from gblend.config.versions import upgrade_settings
from gblend.errors import InputError
from gblend.methods.names import BUILT_IN
from gblend.runs.evaluation_files import clip_scores_path
from gblend.runs.identity.dataset_location import read_location
from gblend.runs.identity.run_files import MEASURE_BY, PREDICT_BY, read_result
from gblend.runs.run_scores import with_best_head_by
from gblend.runs.upgrades import has_metric, scored_by
from gblend.schemas.run import (
    CONFIG_FILE,
    HISTORY_FILE,
    OUTPUTS_FILE,
    RESULT_FILE,
    WEIGHTS_FILE,
    EpochRecord,
    EstimateRecord,
    HeadScore,
    RunResult,
    epoch_record,
    estimate_record,
)
from gblend.scoring.clip_scores import read_clip_scores
from gblend.scoring.combine_heads import MaskedLogProbs
from gblend.scoring.compared_by import as_compared, chosen_metric
from gblend.scoring.head_outputs import HeadOutputs, load_outputs
from gblend.scoring.predictors import choice_of, combine_outputs
from gblend.storage.documents import read_lines, read_object, to_json, write_json
from gblend.storage.files import exists, is_directory, list_directory


@dataclass(frozen=True, kw_only=True, slots=True)
class FinishedRun:
    """A finished run."""

    name: str
    config: dict[str, Any]
    """Contents of ``config.json``, with the current path of the dataset; empty if the file does not exist."""
    result: RunResult
    """Contents of ``result.json``, scored by the predictor that was asked for."""
    history: tuple[EpochRecord, ...]
    estimates: tuple[EstimateRecord, ...]
    """Records of ``weights.jsonl`` by epoch; empty if the method estimates no weights."""
    directory: str = ""
    """Run directory, for files that are only read when needed; empty for a run that was never written."""
    metric: str = ""
    """The metric that ``result`` is compared by, if its clips have one label. It also applies to its evaluations."""

    @property
    def kept_train_scores(self) -> dict[str, HeadScore]:
        """Scores on training clips by head, at the epoch whose model the run has kept; empty without a history."""
        kept = [record for record in self.history if record.epoch == self.result.kept_epoch] or self.history[-1:]
        return dict(kept[0].train) if kept else {}


def read_run(
    directory: str, predict_by: str | None = None, measure_by: str | None = None, *, hardly_trained_fused: str = "kept"
) -> FinishedRun:
    """Read one run directory, compared by a predictor and a metric. None keeps those that it was trained with.

    ``hardly_trained_fused`` is the setting that comes with ``predict_by``. By default, the user has given it.
    """
    base = directory.rstrip("/")
    if not exists(directory):
        raise InputError(f"{directory} does not exist; give a run directory or a comparison directory")
    if not exists(f"{base}/{RESULT_FILE}"):
        raise InputError(f"{directory} holds no result.json; {_hint(base)}")
    result = read_result(f"{base}/{RESULT_FILE}")
    config = {}
    if exists(f"{base}/{CONFIG_FILE}"):
        has_multi_label = any("mAP" in score.metrics for heads in result.scores.values() for score in heads.values())
        config = upgrade_settings(read_object(f"{base}/{CONFIG_FILE}"), has_multi_label=has_multi_label)
    if config.get("data"):
        config["data"] = read_location(base, config).path
    chosen = {PREDICT_BY: predict_by, HARDLY_TRAINED: hardly_trained_fused}
    chosen |= {} if measure_by is None else {MEASURE_BY: measure_by}
    if measure_by not in (None, "auto") and not has_metric(result, chosen_metric(chosen)):
        raise InputError(
            f"{directory} has no score by {measure_by}: its clips have several labels, or an earlier version scored "
            "them; leave --measure-by out"
        )
    metric, metric_before = chosen_metric({**config, **chosen}), scored_by(result, chosen_metric(config))
    if metric != metric_before and has_metric(result, metric):
        missing = "zero" if config.get("modality_dropout") else config.get("missing", "drop")
        result = with_best_head_by(metric, result, base, missing=missing)
    try:
        return FinishedRun(
            name=base.rsplit("/", 1)[-1],
            config=config,
            result=as_compared(result, {**config, **chosen}),
            history=tuple(sorted(map(epoch_record, read_lines(f"{base}/{HISTORY_FILE}")), key=lambda r: r.epoch)),
            estimates=tuple(sorted(map(estimate_record, read_lines(f"{base}/{WEIGHTS_FILE}")), key=lambda r: r.epoch)),
            directory=base,
            metric=scored_by(result, metric),
        )
    except (json.JSONDecodeError, KeyError, TypeError, AttributeError) as error:
        raise InputError(f"{directory} was not written by this version of gblend ({error}); rerun it") from error


def read_run_as(directory: str, config: TrainConfig) -> FinishedRun:
    """Read one run directory, compared as some settings choose."""
    return read_run(directory, config.predict_by, config.measure_by, hardly_trained_fused=config.hardly_trained_fused)


def keep_choices(run: FinishedRun, measure_by: str) -> None:
    """Let the model of a finished run predict as it is now compared, wherever it is used: by this predictor and head.

    ``measure_by`` is the setting that the run was loaded with.
    """
    path, result = f"{run.directory}/{RESULT_FILE}", to_json(run.result)
    if to_json(read_result(path)) != result:
        write_json(path, result)
    if run.config.get(MEASURE_BY, "auto") != measure_by:
        write_json(f"{run.directory}/{CONFIG_FILE}", {**run.config, MEASURE_BY: measure_by})


def read_runs(directory: str, predict_by: str | None = None, measure_by: str | None = None) -> list[FinishedRun]:
    """Read every finished run of a comparison directory (``runs/<name>/``) by name, or a single run directory."""
    if not is_directory(f"{directory.rstrip('/')}/runs"):
        return [read_run(directory, predict_by, measure_by)]
    unfinished = unfinished_runs(directory)
    finished = [name for name in run_names(directory) if name not in unfinished]
    if not finished:
        raise InputError(f"{directory}/runs holds no finished run (none has a result.json); let the comparison finish")
    return [read_run(f"{directory.rstrip('/')}/runs/{name}", predict_by, measure_by) for name in finished]


def unfinished_runs(directory: str) -> tuple[str, ...]:
    """Return the names of the runs of a comparison that have no ``result.json``. `read_runs` leaves them out."""
    base = directory.rstrip("/")
    return tuple(name for name in run_names(directory) if not exists(f"{base}/runs/{name}/{RESULT_FILE}"))


def begun_runs(directory: str) -> list[str]:
    """Return the directories of the unfinished runs of a comparison, or of a run and those that it builds on."""
    base = directory.rstrip("/")
    inner = [f"{base}/{folder}/{name}" for folder in ("runs", "probes") for name in list_directory(f"{base}/{folder}")]
    return [run for run in (base, *inner) if exists(f"{run}/{CONFIG_FILE}") and not exists(f"{run}/{RESULT_FILE}")]


def has_scores(directory: str) -> bool:
    """Return whether a run has finished, or any run of a comparison."""
    return exists(f"{directory}/{RESULT_FILE}") or len(run_names(directory)) > len(unfinished_runs(directory))


def _hint(base: str) -> str:
    """Describe what to give in place of a directory that is not a finished run.

    For a comparison, suggest one of its finished runs, if possible one with a model.
    """
    if not is_directory(f"{base}/runs"):
        return "is it a run directory, and has its run finished?"
    ensembles = tuple(name for name, method in BUILT_IN.items() if method.is_ensemble)
    finished = sorted({*run_names(base)} - {*unfinished_runs(base)}, key=lambda run: (run.startswith(ensembles), run))
    if not finished:
        return "it is a comparison of which no run has finished; let one finish, and name that"
    return f"it is a comparison: name one of its runs, such as {base}/runs/{finished[0]}"


def run_names(directory: str) -> list[str]:
    """Return the names of all runs of a comparison, finished or not."""
    return [name for name, kind in list_directory(f"{directory.rstrip('/')}/runs").items() if kind == "directory"]


@dataclass(frozen=True, kw_only=True, slots=True)
class RunPredictions:
    """Predictions of one run for one task."""

    log_probs: Float[np.ndarray, "clips classes"]
    """Log-probabilities, as in `gblend.scoring.head_outputs`."""
    has_prediction: Bool[np.ndarray, " clips"]
    """False where the model has no prediction, for example because the clip lacks a modality."""
    labels: Int[np.ndarray, " clips"] | Bool[np.ndarray, "clips classes"]
    """Class of each clip or, for a multi-label task, which classes it has."""


def read_outputs(
    run: FinishedRun, keys: Sequence[str], *, split: str, evaluation: str = ""
) -> tuple[dict[str, HeadOutputs], Sequence[str]]:
    """Return the outputs behind a score by task key, and the ids of their clips, which only evaluations store.

    ``evaluation`` is the JSON file of one, in place of the run's own score. `InputError` is raised without outputs.
    """
    path = clip_scores_path(evaluation) or f"{run.directory}/{OUTPUTS_FILE}"
    if not run.directory or not exists(path):
        raise InputError(f"{run.name} has no {path.removeprefix(f'{run.directory}/')}")
    if evaluation:
        stored = read_clip_scores(path)
        return stored.labelled({key: stored.outputs[key] for key in keys}), stored.clip_ids
    by_task = {key: load_outputs(path, key, split=split) for key in keys}
    if not all(by_task.values()):
        raise InputError(f"{path} has no predictions for {split}")
    return {key: splits[split] for key, splits in by_task.items()}, ()


def load_predictions(run: FinishedRun, *, split: str, task: str = "", evaluation: str = "") -> RunPredictions | None:
    """Read the predictions of a run, or of an evaluation as for `read_outputs`. None if none are stored."""
    try:
        outputs, _ = read_outputs(run, [task], split=split, evaluation=evaluation)
    except ValueError:  # The run directory was copied without this file.
        return None
    return predictions_of(run, outputs[task], task=task)


def predictions_of(run: FinishedRun, outputs: HeadOutputs, *, task: str = "") -> RunPredictions:
    """Return the predictions of the predictor that a run is scored by, given the outputs of its heads."""
    prediction = main_prediction(run.result, outputs, task=task)
    return RunPredictions(
        log_probs=prediction.log_probs, has_prediction=prediction.has_prediction, labels=outputs.labels
    )


def main_prediction(result: RunResult, outputs: HeadOutputs, *, task: str = "") -> MaskedLogProbs:
    """Return the predictions of the head or predictor that a run is scored by."""
    predictor, scores = result.primary, result.predictions
    if predictor in outputs.heads or scores is None:
        head = outputs.heads.index(predictor)
        return MaskedLogProbs(log_probs=outputs.log_probs[head], has_prediction=np.asarray(outputs.usable()[head]))
    return combine_outputs(predictor, outputs, choice_of(scores, outputs.heads, task))


def require_unchanged(run: FinishedRun) -> None:
    """Raise `InputError` if the directory of a run now holds another training, as its exact duration tells."""
    if read_result(f"{run.directory}/{RESULT_FILE}").seconds != run.result.seconds:
        raise InputError(
            f"the model in {run.directory} was replaced after this run was opened; open the new one with "
            "gblend.load_run, or the former one, which `auto` keeps as former-model-N beside it"
        )
