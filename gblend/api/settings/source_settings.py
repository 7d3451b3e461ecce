"""The settings that a run inherits from its source run (``init``)."""

import logging
from typing import Any

from gblend.config import InputConfig, TrainConfig
from gblend.config.model_config import EPS, POOLING
from gblend.config.origins import Origin, TracedConfig
from gblend.config.settings import flatten_settings, nest_settings, setting_of, with_defaults
from gblend.config.versions import BASE_RECIPE, VERSION_KEY, former_model
from gblend.data.clip_index import added_modalities, resolve_modalities
from gblend.data.embedding_source import read_embedding_sources
from gblend.errors import InputError
from gblend.methods import find_method
from gblend.methods.own_settings import TRAIN_ON
from gblend.recipes import RECIPES
from gblend.recipes.built_in import entry_of
from gblend.results.run_notes import require_useful
from gblend.runs.finished_runs import FinishedRun, read_run
from gblend.runs.identity.dataset_location import is_copy_of_dataset
from gblend.runs.last_checkpoint import is_unfinished, last_checkpoint
from gblend.runs.source_copy import find_source_copy
from gblend.runs.source_run import APPLIES_TO, FORMERLY_INHERITED, HOLDOUT_SETTINGS, INHERITED, STANDARDIZED
from gblend.runs.trained_network import network_config, stored_inputs
from gblend.schemas import DatasetInfo
from gblend.schemas.features import STORED_MODALITIES
from gblend.schemas.heads import FUSED, branches_of
from gblend.search.trial_config import is_search
from gblend.search.winner import winner_directory
from gblend.storage.paths import absolute

logger = logging.getLogger(__name__)

OTHER_ENCODERS = "model.encoders.other"

WEIGHT_READERS = {"model.visual_weights": {"rgb", "flow"}, "model.audio_weights": {"logmel"}}
"""The modalities whose built-in encoders start from each file of weights."""

TRUNK_LAYOUTS = {
    "model.visual_weights": [
        *(f"model.visual_{name}" for name in ("block", "depth", "layers", "residual", "width")),
        "model.r2plus1d_middle",
    ],
    "model.audio_weights": [f"model.audio_{name}" for name in ("stem", "depth", "layers", "residual", "width")],
}
"""The settings that decide the shapes of the parameters in each file."""


def without_replaced_weights(
    traced: TracedConfig, begun: dict[str, Any], info: DatasetInfo, data: str, *, own_init: str
) -> TracedConfig:
    """Drop the weight files of a stored recipe for the modalities of a source run that the command itself names.

    Begun work keeps its files. So does a recipe or schedule that is repeated with its ``own_init``.
    """
    config = traced.config
    files = [name for name in config.model.weight_files() if traced.origin(name) in (Origin.DEFAULT, Origin.RECIPE)]
    if begun:
        return traced.set({Origin.BEGUN: {name: None for name in files if begun.get(name, "") is None}})
    if not files or (own_init and absolute(own_init) == absolute(config.init)):
        return traced
    run = read_run(_source_directory(absolute(config.init), begun, data))
    replaced = [name for name in files if _replaces_file(run, name, traced, info)]
    # A source that is still training may have a newer checkpoint by the next look.
    return traced.set({traced.origin("init"): {"init": run.directory}, Origin.SOURCE: dict.fromkeys(replaced)})


def _replaces_file(run: FinishedRun, setting: str, traced: TracedConfig, info: DatasetInfo) -> bool:
    """Whether a source run has all encoders that would start from a file. If it has some, a note says why they stay."""
    config, stored = traced.config, with_defaults(run.config)
    of_source = {*branches_of(run.result.heads)}
    if FUSED in of_source:
        inputs = stored_inputs(run.directory)
        of_source |= {*(inputs.modalities if inputs else stored["modalities"] or info.modalities)}
    from_files = config.model.with_weight_file(config.modalities or resolve_modalities(info, ()))
    readers = WEIGHT_READERS[setting].intersection(from_files)
    if readers and readers.isdisjoint(of_source):
        return False
    source = find_method(run.result.method).configure(network_config(stored))
    chosen = [name for name in TRUNK_LAYOUTS[setting] if readers and not traced.is_open(name)]
    if others := [name for name in chosen if setting_of(config, name) != setting_of(source, name)]:
        logger.warning(f"note: the encoder of --init has another {others[0]}, so the recipe's {setting} stay")
        return False
    if lacking := readers - of_source:
        shared = min(readers & of_source)
        logger.warning(
            f"note: --init has no {min(lacking)}, so the recipe's {setting} stay, also for {shared}; to start {shared} "
            f"from --init, add --{setting.replace('_', '-')} None"
        )
    return not lacking


def with_source_run(
    traced: TracedConfig, begun: dict[str, Any], info: DatasetInfo, data: str, *, out: str, has_folds: bool
) -> TracedConfig:
    """Fill in the architecture and inputs of the source run and, on the same dataset, its holdout settings."""
    path = absolute(traced.config.init)
    try:
        run = read_run(_source_directory(path, begun, data))
    except (InputError, OSError):
        if not f"{begun.get('init')}/".startswith(f"{path}/"):
            raise
        # Finished work outlives its source, and a stopped run or comparison has a copy.
        run, path = None, find_source_copy(out) or begun["init"]
        stored, keeps_holdout = with_defaults(nest_settings(begun)), True
        source = network_config(stored)
    else:
        require_useful(run)
        if run.result.unfinished:
            logger.warning(f"note: {run.result.unfinished}")
        path = run.directory
        stored, keeps_holdout = with_defaults(run.config), is_copy_of_dataset(path, run.config, data)
        source = find_method(run.result.method).configure(network_config(stored))
    settings = {name: setting_of(source, name) for name in INHERITED}
    if begun:  # It may have chosen a size that is the recipe's today, and so looks like no choice.
        sizes = former_model(begun[VERSION_KEY], recipe=begun[BASE_RECIPE])
        settings |= {name: begun[name] for name in sizes if begun.get(name) == setting_of(traced.config, name)}
    if begun and begun[VERSION_KEY] < 5:
        settings |= {name: setting_of(source, name) for name in FORMERLY_INHERITED}
    else:
        settings |= _scaled_augmentation(traced, source.input)
    if traced.config.model.encoders.applies_to == "auto":
        traced = traced.set({Origin.SOURCE: {APPLIES_TO: "loaded"}})
    if keeps_holdout:
        settings |= {
            name: flatten_settings(stored)[name] for name in HOLDOUT_SETTINGS if name != "fold" or not has_folds
        }
        settings |= {TRAIN_ON: "rest"} if stored["blend"]["train_on"] == "rest" else {}
    elif "waveform" in source.modalities:  # No run reads it by default.
        settings["modalities"] = [name for name in source.modalities if name in info.stored_modalities]
    usual = added_modalities(info) if entry_of(traced.config.base_recipe).reads_added_modalities else ()
    modalities = resolve_modalities(info, traced.config.modalities or tuple(settings.get("modalities") or usual))
    settings |= {f"model.encoders.{name}": None for name in STORED_MODALITIES if name not in modalities}
    settings[OTHER_ENCODERS] = {name: code for name, code in settings[OTHER_ENCODERS].items() if name in modalities}
    if not {"rgb", "flow"} & {*modalities} & {*source.model.encoders.pretrained()}:
        del settings["model.encoders.size_px"]
    traced = traced.set({traced.origin("init"): {"init": path}}).fill(settings, Origin.SOURCE)
    kept = (
        begun.get(STANDARDIZED, ()) if begun or run is None else _loaded_columns(run, source, traced.config, info, data)
    )
    return traced.set({Origin.SOURCE: {STANDARDIZED: [name for name in kept if name in modalities]}})


def warn_of_replaced_sizes(given: TrainConfig, inherited: TrainConfig) -> None:
    """Warn if the source run replaces sizes that a program may have chosen before they became the recipe's."""
    sizes = {name: setting_of(given, name) for name in former_model(6, recipe=given.base_recipe)}
    replaced = [f"{name}={size}" for name, size in sizes.items() if setting_of(inherited, name) != size]
    if replaced and given.base_recipe in RECIPES:
        logger.warning(
            f"note: the model of init replaces {', '.join(replaced)}, which equal the recipe's; to keep such a value, "
            f'name it in the method, as in method="equal({replaced[0]})"'
        )


def _source_directory(path: str, begun: dict[str, Any], data: str) -> str:
    """Return the run directory that ``init`` names.

    If the source is unfinished, resumed work keeps the checkpoint that it started from.
    """
    if is_search(path):
        return winner_directory(path)
    if not is_unfinished(path):
        return path
    if begun.get("init", "").startswith(f"{path}/"):
        return begun["init"]
    return last_checkpoint(path, data=data, lasting=True)


def _scaled_augmentation(traced: TracedConfig, source: InputConfig) -> dict[str, Any]:
    """Return the recipe's augmentation settings in pixels or frames, scaled to the windows of the source run."""
    recipe, scaled = traced.config.input, dict[str, Any]()
    if recipe.jitter_px and traced.is_open("input.crop_px"):
        scaled["input.jitter_px"] = [round(side * source.crop_px / recipe.crop_px) for side in recipe.jitter_px]
    count, width = recipe.time_masks
    if count and traced.is_open("input.mel_frames"):
        scaled["input.time_masks"] = count, max(1, round(width * source.mel_frames / recipe.mel_frames))
    return scaled


def _loaded_columns(
    run: FinishedRun, source: TrainConfig, config: TrainConfig, info: DatasetInfo, data: str
) -> list[str]:
    """Return the added modalities whose encoder in the source is of the same kind, and for the same features."""
    inputs, branches = stored_inputs(run.directory), branches_of(run.result.heads)
    if inputs is None:
        return []
    embedded = read_embedding_sources(data, info) if inputs.encoders else {}

    def is_loaded(name: str) -> bool:
        then, now = inputs.columns[name], info.columns[name]
        old, new = (
            each.encoders.other.get(name) or (each.tensor_encoder, each.tensor_width)
            for each in (source.model, config.model)
        )
        is_other = name in embedded and name in inputs.encoders and not embedded[name].is_same(inputs.encoders[name])
        return old == new and not is_other and (then.channels, len(then.shape)) == (now.channels, len(now.shape))

    return [name for name in inputs.columns if name in info.columns and {name, FUSED} & {*branches} and is_loaded(name)]


def with_stored_network(traced: TracedConfig) -> TracedConfig:
    """Keep a ``config.json``'s model settings over its source run's, even where they equal the built-in recipe's."""
    names = [*INHERITED, *HOLDOUT_SETTINGS] if traced.config.init else []
    names += [POOLING, EPS] if traced.origin("model.visual_weights") is Origin.RECIPE else []
    return traced.fill({name: setting_of(traced.config, name) for name in names}, Origin.RECIPE)
