"""Reading finished runs from their directories, on a local path or any fsspec URL: records, and models.

``checkpoint.pt`` holds only parameters and buffers, and no code from it runs. ``config.json`` describes the model,
``inputs.json`` its inputs and classes, and ``result.json`` what was chosen on V: the best head and the stack's weights.
"""

import itertools
import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np
import torch
from jaxtyping import Bool, Float, Int

from gblend.config import TrainConfig
from gblend.config.settings import with_settings
from gblend.config.versions import upgrade_settings
from gblend.data.annotations import fold_of_run, read_annotations
from gblend.data.clip_index import resolve_modalities
from gblend.data.inputs import window_spec
from gblend.data.run_dataset_info import RunDatasetInfo
from gblend.errors import InputError
from gblend.methods import find_method
from gblend.methods.names import BUILT_IN
from gblend.networks.backbones.encoder import adapt_checkpoint
from gblend.networks.checkpoint import read_checkpoint
from gblend.networks.model import BlendModel, make_model
from gblend.runs.dataset_location import read_location
from gblend.runs.run_files import ANNOTATIONS_FILE, MEASURE_BY, PREDICT_BY, read_result
from gblend.runs.run_scores import with_best_head_by
from gblend.schemas import DatasetInfo, FeatureSpec
from gblend.schemas.heads import FUSED
from gblend.schemas.run import (
    CHECKPOINT_FILE,
    CONFIG_FILE,
    HISTORY_FILE,
    HOLDOUT_FILE,
    INPUTS_FILE,
    OUTPUTS_FILE,
    REFIT_FILE,
    RESULT_FILE,
    WEIGHTS_FILE,
    EpochRecord,
    EstimateRecord,
    RunResult,
    epoch_record,
    estimate_record,
)
from gblend.schemas.task import decode_tasks
from gblend.scoring.combine_heads import MaskedLogProbs
from gblend.scoring.compared_by import as_compared, chosen_metric
from gblend.scoring.head_metrics import ACCURACY
from gblend.scoring.head_outputs import HeadOutputs, load_outputs
from gblend.scoring.predictors import Choice, choice_of, combine_outputs
from gblend.storage.dataset_files import read_annotations_table
from gblend.storage.documents import read_json, read_lines, read_object, to_json, write_json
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


def read_run(directory: str, predict_by: str | None = None, measure_by: str | None = None) -> FinishedRun:
    """Read one run directory, compared by a predictor and a metric. None keeps those that it was trained with."""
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
    chosen = {PREDICT_BY: predict_by, **({} if measure_by is None else {MEASURE_BY: measure_by})}
    if measure_by not in (None, "auto") and not _has_metric(result, chosen_metric(chosen)):
        raise InputError(
            f"{directory} has no score by {measure_by}: its clips have several labels, or an earlier version scored "
            "them; leave --measure-by out"
        )
    metric, metric_before = chosen_metric({**config, **chosen}), chosen_metric(config)
    if not _has_metric(result, metric_before):  # Earlier versions scored by accuracy only, if clips have one label.
        metric_before = ACCURACY
    if metric != metric_before and _has_metric(result, metric):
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
        )
    except (json.JSONDecodeError, KeyError, TypeError, AttributeError) as error:
        raise InputError(f"{directory} was not written by this version of gblend ({error}); rerun it") from error


def keep_choices(run: FinishedRun, measure_by: str) -> None:
    """Let the model of a finished run predict as it is now compared, wherever it is used: by this predictor and head.

    ``measure_by`` is the setting that the run was loaded with.
    """
    path, result = f"{run.directory}/{RESULT_FILE}", to_json(run.result)
    if to_json(read_result(path)) != result:
        write_json(path, result)
    if run.config.get(MEASURE_BY, "auto") != measure_by:
        write_json(f"{run.directory}/{CONFIG_FILE}", {**run.config, MEASURE_BY: measure_by})


def _has_metric(result: RunResult, metric: str) -> bool:
    """Whether a run has scores by a metric, or no scores at all."""
    scores = [score for heads in result.scores.values() for score in heads.values()]
    return not scores or any(metric in score.metrics for score in scores)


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


def _hint(base: str) -> str:
    """Describe what to give in place of a directory that is not a finished run.

    For a comparison, suggest one of its finished runs, if possible one with a model.
    """
    if not is_directory(f"{base}/runs"):
        return "is it a run directory, and has its run finished?"
    unfinished = unfinished_runs(base)
    finished = sorted(
        set(run_names(base)) - set(unfinished),
        key=lambda name: (_is_ensemble(name), name),
    )
    if not finished:
        return "it is a comparison of which no run has finished; let one finish, and name that"
    return f"it is a comparison: name one of its runs, such as {base}/runs/{finished[0]}"


def _is_ensemble(run_name: str) -> bool:
    return any(method.is_ensemble and run_name.startswith(name) for name, method in BUILT_IN.items())


def run_names(directory: str) -> list[str]:
    """Return the names of all runs of a comparison, finished or not."""
    return [name for name, kind in list_directory(f"{directory.rstrip('/')}/runs").items() if kind == "directory"]


@dataclass(frozen=True, kw_only=True, slots=True)
class TrainedNetwork:
    """A finished run with its model."""

    directory: str
    config: TrainConfig
    """Settings of the model and its windows. The settings of training have their defaults."""
    inputs: RunDatasetInfo
    result: RunResult
    """Result of the run, with the predictor it was trained with."""
    data: str
    """Dataset that the run was trained on."""
    annotations_file: str
    """Name of the table there with the annotations that it was trained on; empty if there was none."""
    model: BlendModel
    """The model in eval mode, on the CPU until `to` moves it."""
    refitted: BlendModel | None
    """The branch with the refitted fused head; None if there is none."""

    @property
    def choices(self) -> dict[str, Choice]:
        """What was chosen on V, per task key; empty for a model with a single branch."""
        if self.result.predictions is None:
            return {}
        return {key: choice_of(self.result.predictions, self.model.branches, key) for key in self.inputs.by_key}

    @property
    def heldout_ids(self) -> list[str] | None:
        """Ids of the clips in V; None if the directory was copied without them."""
        path = f"{self.directory}/{HOLDOUT_FILE}"
        return read_json(path) if exists(path) else None

    def fold_on(self, data: str, info: DatasetInfo) -> str:
        """Return the fold that decides the splits of a dataset for this run; empty if none does."""
        return fold_of_run(data, info, self.result.fold, self.heldout_ids) if self.result.fold else ""

    def knows_clips_of(self, data: str, info: DatasetInfo) -> bool:
        """Return whether a dataset has clips of the one that the run was trained on."""
        return not {*(self.heldout_ids or ())}.isdisjoint(read_annotations(data, info)["clip_id"].to_pylist())

    def leak_note(self, data: str, info: DatasetInfo, clip_ids: Sequence[str]) -> str:
        """Describe how many clips of a split were in train when the run was trained; empty if none was."""
        file, folder = self.annotations_file, data.rstrip("/")
        if not (file and info.annotations) or file == info.annotations:
            return ""
        if not exists(f"{folder}/{file}"):
            if not self.knows_clips_of(data, info):
                return ""  # The run was trained on other clips.
            return (
                "The annotations that the run was trained on are gone, so some of these clips may have been in train "
                "then; train again, with another --out, to be sure."
            )
        tasks = decode_tasks(read_annotations_table(data, file).schema.metadata, what=file)
        then = read_annotations(data, replace(info, annotations=file, tasks=tasks), self.result.fold)
        was_train = (split == "train" for split in then["split"].to_pylist())
        known = len({*itertools.compress(then["clip_id"].to_pylist(), was_train)}.intersection(clip_ids))
        if not known:
            return ""
        return (
            f"{known} of these {len(clip_ids)} clips were in train when the run was trained, so its scores are too "
            "high; train again, with another --out."
        )

    @property
    def spec(self) -> FeatureSpec:
        """How the arrays of a window are stored (`gblend.data.inputs.window_spec`)."""
        return window_spec(self.inputs.features, self.config.input)

    def to(self, device: torch.device) -> None:
        """Move the models to a device."""
        for model in (self.model, self.refitted):
            if model is not None:
                model.to(device)


def load_trained(directory: str, *, info: DatasetInfo | None = None) -> TrainedNetwork:
    """Load a finished run and its model. Runs of earlier versions, without ``inputs.json``, need ``info``."""
    directory = directory.rstrip("/")
    result = read_run(directory).result
    method = find_method(result.method)
    if method.is_ensemble:
        raise InputError(
            f"{directory} is an {result.method}, which has no model; give the run of one of the models it joins"
        )
    settings = read_object(f"{directory}/{CONFIG_FILE}")
    try:
        config = method.configure(network_config(settings))
    except (KeyError, TypeError, ValueError) as error:
        raise InputError(f"{directory}/{CONFIG_FILE} was written by another version of gblend ({error})") from error
    inputs = stored_inputs(directory)
    if inputs is None and info is not None:
        inputs = RunDatasetInfo.of(info, resolve_modalities(info, config.modalities))
    if inputs is None:
        raise InputError(
            f"{directory} was written by an earlier version without {INPUTS_FILE}; name the dataset that the run was "
            "trained on with --data"
        )
    checkpoint = _read(f"{directory}/{CHECKPOINT_FILE}")
    model = _network(config, inputs, result, checkpoint)
    _load(model, checkpoint, f"{directory}/{CHECKPOINT_FILE}")
    refitted = None
    if result.refit_epochs > 0:
        refitted = model.branch(FUSED)
        _load(refitted.heads[FUSED], _read(f"{directory}/{REFIT_FILE}"), f"{directory}/{REFIT_FILE}")
        refitted.eval()
    return TrainedNetwork(
        directory=directory,
        config=config,
        inputs=inputs,
        result=result,
        data=read_location(directory, settings).path,
        annotations_file=str(settings.get(ANNOTATIONS_FILE, "")),
        model=model.eval(),
        refitted=refitted,
    )


def stored_inputs(directory: str) -> RunDatasetInfo | None:
    """Read ``inputs.json`` of a run directory; None if the file does not exist."""
    path = f"{directory}/{INPUTS_FILE}"
    return RunDatasetInfo.from_json(read_json(path), what=path) if exists(path) else None


def network_config(settings: Mapping[str, Any]) -> TrainConfig:
    """Return the settings in ``config.json`` that decide the model and its inputs.

    Pre-trained weights are left out, because the checkpoint replaces them.

    >>> network_config(TrainConfig(name="doc", epochs=3, missing="zero").to_json()).missing
    'zero'
    """
    kept = {name: settings[name] for name in ("name", "modalities", "missing", "input", "model")}
    kept["modality_dropout"] = settings.get("modality_dropout", 0.0)  # Earlier versions had none.
    kept["blend.refit_on"] = settings.get("blend", {}).get("refit_on", "none")  # It tells which clips the model knows.
    no_weights = {"model.visual_weights": None, "model.audio_weights": None}
    return with_settings(TrainConfig(name=""), {**kept, **no_weights})


def _network(
    config: TrainConfig, inputs: RunDatasetInfo, result: RunResult, checkpoint: Mapping[str, torch.Tensor]
) -> BlendModel:
    """Make the model that the run's method trains (`gblend.runs.runner`). Its parameters are replaced afterwards."""
    classes = {key: len(task.classes) for key, task in inputs.by_key.items()}
    # A model of one modality is a part of a joint one. The checkpoint has no architecture for the other parts.
    stored = {name.split(".")[1] for name in checkpoint if name.startswith("encoders.")}
    dropped = set(config.model.encoders.pretrained()) - stored
    model_config = replace(config.model, encoders=replace(config.model.encoders, **dict.fromkeys(dropped)))
    shapes = inputs.shapes | dict.fromkeys(dropped, (1,))  # The smallest models take their places.
    joint = make_model(inputs.modalities, classes, model_config, seed=0, shapes=shapes, stored=checkpoint)
    return find_method(result.method).build_model(joint)


def _read(path: str) -> Mapping[str, torch.Tensor]:
    try:
        return read_checkpoint(path)
    except FileNotFoundError:
        raise InputError(f"{path} is missing; copy the whole run directory, or train the run again") from None


def _load(module: torch.nn.Module, checkpoint: Mapping[str, torch.Tensor], path: str) -> None:
    try:
        module.load_state_dict(adapt_checkpoint(module, checkpoint))
    except RuntimeError as error:
        start = " ".join(str(error).split())[:200]
        raise InputError(f"{path} does not fit the model that the run's settings describe: {start}") from error


@dataclass(frozen=True, kw_only=True, slots=True)
class RunPredictions:
    """Predictions of one run for one task."""

    log_probs: Float[np.ndarray, "clips classes"]
    """Log-probabilities, as in `gblend.scoring.head_outputs`."""
    has_prediction: Bool[np.ndarray, " clips"]
    """False where the model has no prediction, for example because the clip lacks a modality."""
    labels: Int[np.ndarray, " clips"] | Bool[np.ndarray, "clips classes"]
    """Class of each clip or, for a multi-label task, which classes it has."""


def load_predictions(run: FinishedRun, *, split: str, task: str = "") -> RunPredictions | None:
    """Read the predictions of a run. None if it has stored none for this split."""
    try:
        outputs = load_outputs(f"{run.directory}/{OUTPUTS_FILE}", task, split=split).get(split)
    except ValueError:  # The run directory was copied without this file.
        return None
    return None if outputs is None else predictions_of(run, outputs, task=task)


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
