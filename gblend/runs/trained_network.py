"""Load the model of a finished run, from a local path or any fsspec URL.

``checkpoint.pt`` holds only parameters and buffers, and no code from it runs. ``config.json`` describes the model,
``inputs.json`` its inputs and classes, and ``result.json`` what was chosen on V: the best head and the stack's weights.
"""

import copy
import logging
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any

import torch

from gblend.config import InputConfig, TrainConfig
from gblend.config.automatic_rules import SEGMENT_FLOW, idle_rules
from gblend.config.settings import with_settings
from gblend.config.versions import former_rules, version_of
from gblend.data.clip_index import resolve_modalities
from gblend.data.inputs import window_spec
from gblend.data.run_dataset_info import RunDatasetInfo
from gblend.errors import InputError
from gblend.methods import RunSpec, find_method, needed_runs
from gblend.networks.backbones.encoder import adapt_checkpoint
from gblend.networks.checkpoint import read_checkpoint
from gblend.networks.make_model import make_model
from gblend.networks.model import BlendModel
from gblend.runs.finished_runs import FinishedRun, read_run
from gblend.runs.identity.dataset_location import find_dataset, read_location
from gblend.runs.identity.run_files import ANNOTATIONS_FILE
from gblend.runs.identity.same_work import code_changes, model_code_checksums, stored_code
from gblend.schemas import DatasetInfo, FeatureSpec
from gblend.schemas.heads import FUSED
from gblend.schemas.run import CHECKPOINT_FILE, CONFIG_FILE, INPUTS_FILE, REFIT_FILE, RunResult
from gblend.scoring.predictors import Choice, choice_of
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.documents import read_json, read_object
from gblend.storage.files import exists
from gblend.training.mixed_precision import Precision

logger = logging.getLogger(__name__)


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
    """Name of the dataset's annotation table that the run was trained on; empty if there was none."""
    model: BlendModel
    """The model in eval mode, on the CPU until `to` moves it."""
    refitted_head: torch.nn.Module | None
    """The fused head that was trained again on the model's frozen encoders; None if there is none."""
    precision: Precision = "fp32"
    """Precision in which the model predicts."""
    predicts_alone: bool = False
    """Whether features without a head of their own also predict alone, through the fused head, for a report."""

    @property
    def choices(self) -> dict[str, Choice]:
        """The best head and the stack's weights that were chosen on V, per task key; empty for a single branch."""
        if self.result.predictions is None:
            return {}
        return {key: choice_of(self.result.predictions, self.model.branches, key) for key in self.inputs.by_key}

    @property
    def spec(self) -> FeatureSpec:
        """How the arrays of a window are stored (`gblend.data.inputs.window_spec`)."""
        return window_spec(self.inputs.features, self.config.input)

    @property
    def measuring_options(self) -> dict[str, Any]:
        """The options of `gblend.training.forward_pass.measure_batch` with which the model predicts."""
        return {
            "spec": self.spec,
            "missing": self.config.missing_in_training,
            "unlabelled": "predict",
            "refitted_head": self.refitted_head,
            "precision": self.precision,
        }

    @property
    def precision_notes(self) -> list[str]:
        """A note for scores that were not computed in fp32."""
        if self.precision == "fp32":
            return []
        return [f"The model has computed in {self.precision}, so its scores may differ from those in fp32 by rounding."]

    def to(self, device: torch.device) -> None:
        """Move the model and its refitted head to a device."""
        self.model.to(device)
        if self.refitted_head is not None:
            self.refitted_head.to(device)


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
    if edits := code_changes(stored_code(settings), model_code_checksums(config, result.method)):
        logger.warning(f"warning: {'; '.join(edits)} since {directory} was trained, so its predictions may differ")
    inputs = stored_inputs(directory)
    if inputs is None and info is not None:
        inputs = RunDatasetInfo.of(info, resolve_modalities(info, config.modalities))
    if inputs is None:
        raise InputError(
            f"{directory} was written by an earlier version without {INPUTS_FILE}; name the dataset that the run was "
            "trained on with --data"
        )
    if SEGMENT_FLOW in idle_rules(config.to_json() | {"modalities": inputs.modalities}):
        # A former value without an effect would make the window differ from the same one in a program.
        config = config.with_settings({SEGMENT_FLOW: InputConfig().segment_flow})
    checkpoint = _read(f"{directory}/{CHECKPOINT_FILE}")
    model = _network(config, inputs, result, checkpoint)
    _load(model, checkpoint, f"{directory}/{CHECKPOINT_FILE}")
    model.let_heads_stand_in(result.stand_in_without, untrained=result.untrained_heads)
    refitted_head = None
    if result.refit_epochs > 0:
        refitted_head = copy.deepcopy(model.heads[FUSED]).eval()
        _load(refitted_head, _read(f"{directory}/{REFIT_FILE}"), f"{directory}/{REFIT_FILE}")
    return TrainedNetwork(
        directory=directory,
        config=config,
        inputs=inputs,
        result=result,
        data=read_location(directory, settings).path,
        annotations_file=str(settings.get(ANNOTATIONS_FILE, "")),
        model=model.eval(),
        refitted_head=refitted_head,
    )


def in_precision(trained: TrainedNetwork, precision: Precision) -> TrainedNetwork:
    """Return a model that predicts media files in a precision. Warn if its encoders have their own."""
    if precision != "fp32" and (
        embedded := [name for name in trained.model.modalities if name in trained.inputs.encoders]
    ):
        logger.warning(
            f"warning: --precision {precision} applies to the layers that the run has trained; the encoders of "
            f"{', '.join(embedded)} keep the precision of `gblend embed`"
        )
    return replace(trained, precision=precision)


def stored_inputs(directory: str) -> RunDatasetInfo | None:
    """Read ``inputs.json`` of a run directory; None if the file does not exist."""
    path = f"{directory}/{INPUTS_FILE}"
    return RunDatasetInfo.from_json(read_json(path), what=path) if exists(path) else None


def ensemble_members(ensemble: FinishedRun) -> dict[str, str]:
    """Return the directories of the runs that an ensemble joins, by the names that its heads begin with."""
    inputs = stored_inputs(ensemble.directory)
    if inputs is None:
        raise InputError(f"{ensemble.directory} was written by an earlier version; evaluate the other runs one by one")
    spec = RunSpec(method=ensemble.result.method, seed=ensemble.result.seed)
    folder = ensemble.directory.rpartition("/")[0]
    needed = needed_runs(spec, inputs.modalities, TrainConfig(name=""))
    return {name: f"{folder}/{member.name}" for name, member in needed.items()}


def network_config(settings: Mapping[str, Any]) -> TrainConfig:
    """Return the settings in ``config.json`` that decide the model and its inputs.

    Pre-trained weights are left out, because the checkpoint replaces them.

    >>> network_config(TrainConfig(name="doc", epochs=3, missing="zero").to_json()).missing
    'zero'
    """
    kept = {name: settings[name] for name in ("name", "modalities", "missing", "input", "model")}
    kept["input"] = {**kept["input"], "transforms": {}}  # Using a model must not need their code.
    kept["modality_dropout"] = settings.get("modality_dropout", 0.0)  # Earlier versions had none.
    kept["blend.refit_on"] = settings.get("blend", {}).get("refit_on", "none")  # It tells which clips the model knows.
    if former := former_rules(version_of(settings)).get(SEGMENT_FLOW):
        kept["input"]["segment_flow"] = former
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


def load_source(run: str) -> TrainedNetwork:
    """Load a source run.

    A run without ``inputs.json`` needs its dataset for the names of its classes.
    """
    if stored_inputs(run) is not None:
        return load_trained(run)
    return load_trained(run, info=read_dataset_info(find_dataset(run, read_run(run).config)))
