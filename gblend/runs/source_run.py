"""Start a model from a source run (``init``), and describe for the user which parts were loaded."""

from dataclasses import dataclass, replace

from gblend.config import TrainConfig
from gblend.config.feature_differences import described_differences
from gblend.config.roles import Role, names_with
from gblend.config.settings import setting_differences, setting_of
from gblend.data.empty_inputs import empty_inputs
from gblend.data.run_data import RunData
from gblend.data.run_dataset_info import RunDatasetInfo
from gblend.errors import InputError
from gblend.networks.average import BothLogits
from gblend.networks.backbones.encoder import PretrainedEncoder
from gblend.networks.encoders import CustomEncoder
from gblend.networks.make_model import make_model
from gblend.networks.model import BlendModel
from gblend.networks.transfer import Transfer, class_rows, transfer
from gblend.runs.trained_network import TrainedNetwork, load_source
from gblend.schemas.features import STORED_MODALITIES
from gblend.schemas.heads import FUSED
from gblend.training.feature_pass import start_at_class_frequencies

APPLIES_TO, STANDARDIZED = "model.encoders.applies_to", "standardized_by_source"

OF_TRAINING = names_with(TrainConfig, Role.AUGMENTATION | Role.FINE_TUNING | Role.WEIGHTS | Role.NOT_INHERITED)

INHERITED = [name for name in names_with(TrainConfig, Role.NETWORK) if name not in OF_TRAINING]
"""The settings that are inherited from a source run: its architecture and its inputs."""

FORMERLY_INHERITED = ("input.jitter_px", "input.crop", "input.flip", "input.time_masks", "input.band_masks")
"""The augmentation settings that were inherited from a source run up to 0.6.0."""

HOLDOUT_SETTINGS = names_with(TrainConfig, Role.HOLDOUT)
"""The settings that are also inherited on the source run's own dataset, so that the holdout set stays."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Start:
    """The joint model before the first step."""

    model: BlendModel
    source: TrainedNetwork | None = None
    loaded: Transfer = Transfer(encoders=(), partial_encoders=(), heads=())  # noqa: RUF009 - It is frozen.


def start_model(data: RunData, config: TrainConfig, *, seed: int) -> Start:
    """Make the joint model, with all parameters of ``config.init`` that fit.

    The seed initializes the other parameters.
    """
    start = _load_start(data, config, seed=seed)
    model = start.model
    if config.model.fine_tunes_loaded:
        custom = [name for name in start.loaded.encoders if isinstance(model.encoders[name], CustomEncoder)]
        traces = config.model.block_order == "forward"
        examples = {name: empty_inputs(data, config)[name] for name in custom} if traces else None
        model.fine_tune(start.loaded.encoders, config.model.encoders, examples)
    model.unfreeze_blind_layer(config.model)
    if config.model.has_fitted_start:
        model.keep_measured_features()
    return start


def _load_start(data: RunData, config: TrainConfig, *, seed: int) -> Start:
    source = load_source(config.init) if config.init else None
    shared = [] if source is None else _shared_modalities(source, data, config)
    architectures = {
        name: encoder.get_extra_state()
        for name in shared
        if source and isinstance(encoder := source.model.encoders[name], PretrainedEncoder)
        if source.config.model.encoders.size_px == config.model.encoders.size_px
    }
    model = make_model(
        data.modalities,
        data.classes,
        replace(config.model, flow_first_layer="frozen"),  # The source run may still replace that layer.
        seed=seed,
        shapes=data.shapes,
        architectures=architectures,
    )
    start_at_class_frequencies(model, data, config.loss)
    if source is None:
        return Start(model=model)
    loaded = transfer(model, source.model, modalities=shared, rows=class_rows(data.tasks.values(), source.inputs.tasks))
    if not (loaded.encoders or loaded.partial_encoders):
        files = config.model.weight_files()
        other_cause = f"set {' and '.join(files)} to None" if files else "leave out flags that change the model"
        raise InputError(
            f"--init {config.init}: none of its encoders ({', '.join(source.model.modalities)}) fits one of this run "
            f"({', '.join(data.modalities)}); use its modalities, and {other_cause}"
        )
    return Start(model=model, source=source, loaded=loaded)


def _shared_modalities(source: TrainedNetwork, data: RunData, config: TrainConfig) -> list[str]:
    """Return the modalities of both runs for which the user has named neither another pre-trained model nor weights."""
    new, old = config.model.encoders, source.config.model.encoders
    replaced = [name for name in new.pretrained() if new.paths()[name] != old.paths().get(name)]
    replaced += config.model.with_weight_file(data.modalities)
    return [name for name in data.modalities if name in source.model.modalities and name not in replaced]


def describe_start(start: Start, config: TrainConfig, inputs: RunDatasetInfo) -> str:
    """Return one log line: the loaded and the new parts of the model, which parts train, and which features differ."""
    assert start.source is not None
    model, loaded, encoders = start.model, start.loaded, config.model.encoders
    known, classes = len(class_rows(inputs.tasks, start.source.inputs.tasks)), sum(model.classes.values())
    taken = [*loaded.encoders, *loaded.partial_encoders]
    branches = model.branches if len(model.modalities) > 1 else model.modalities
    heads = [name for name in loaded.heads if known or (name == FUSED and config.model.fused_layers)]
    old = {
        "encoders": [*loaded.encoders, *(f"{name} (some layers)" for name in loaded.partial_encoders)],
        "heads": heads,
    }
    pretrained = {*encoders.pretrained(), *config.model.with_weight_file(model.modalities)}
    elsewhere = [name for name in model.modalities if name in pretrained and name not in taken]
    new = {
        "encoders": [name for name in model.modalities if name not in (*taken, *elsewhere)],
        "heads": [name for name in branches if name not in heads],
        "classes": [f"{classes - known} of {classes}"] * (known < classes),
    }

    def listed(parts: dict[str, list[str]]) -> str:
        return " and ".join(f"{kind} ({', '.join(names)})" for kind, names in parts.items() if names) or "nothing"

    parts = [f"loaded {listed(old)}", f"new: {listed(new)}"]
    parts += [f"from other weights: {listed({'encoders': elsewhere})}"] * bool(elsewhere)
    then, now = (
        {name: setting_of(each, name) for name in FORMERLY_INHERITED} for each in (start.source.config, config)
    )
    if augmentation := setting_differences(then, now):
        parts.append(f"augmentation differs ({'; '.join(augmentation)})")
    if heads and config.model.head_init == "regression":
        parts.append("the last layers of the heads are fitted again (--model.head-init)")
    if isinstance(start.source.model.fusion, BothLogits):
        parts.append("its regression and its temperature are left out")
    if start.source.model.experts:
        parts.append("only its own method keeps its unimodal models")
    if model.pretrained_modalities:
        rate = f", at {encoders.learning_rate_factor:g} of the learning rate" * (encoders.trained != "none")
        parts.append(f"--model.encoders.trained {encoders.trained}{rate}")
    trunks = {"rgb", "flow"}.intersection(taken).difference(encoders.paths())
    if trunks and (before := start.source.config.model.stem_pooling) != config.model.stem_pooling:
        parts.append(f"the network differs (--model.visual-pooling: {before} there, {config.model.stem_pooling} now)")
    if trunks and (eps := start.source.config.model.visual_eps) != config.model.visual_eps:
        change = f"{eps:g} there, {config.model.visual_eps:g} now"
        parts.append(f"the network differs (--model.visual-batch-norm-eps: {change})")
    differences = [each for name in taken for each in feature_differences(name, start.source.inputs, inputs)]
    differences += start.source.inputs.other_tone_mapping(taken, inputs.features)
    parts += [f"features differ ({'; '.join(dict.fromkeys(differences))})"] * bool(differences)
    return f"init from {config.init}: {'; '.join(parts)}"


def feature_differences(modality: str, source: RunDatasetInfo, inputs: RunDatasetInfo) -> list[str]:
    """Describe the differences in how a modality was computed for the source run."""
    if modality in STORED_MODALITIES:
        before = replace(source.features, format_version=inputs.features.format_version)
        return described_differences(before.describe(modality), inputs.features.describe(modality))
    old, new = source.encoders.get(modality), inputs.encoders.get(modality)
    return [f"{modality}: {old.text} there, {new.text} now"] if old and new and not old.is_same(new) else []
