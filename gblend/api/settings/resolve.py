"""The settings that runs train with. `fit`, `compare` and `tune` get them from `resolve_settings`.

A setting has the value of the last of these origins that gives it one:

    1  the built-in recipe      with a schedule, the model that it had in the search
    2  the dataset              batch size and modalities of ``features``, the encoders that ``pretrained`` leaves out,
                                whether all clips train, and whether the recipe's fixed weights apply; the windows that
                                suit the pre-trained encoders
    3  the hardware             precision, micro-batches and BatchNorm, with ``gpus``
    4  work that has begun      what 1 to 3 gave when it began, and how it reads the dataset
    5  the source run           architecture and windows, with ``init``; pooling, eps or audio width, with weights
    6  a custom recipe          if it is a run, without what 3 chooses; if it is stored, without the weight files that
                                the user's ``init`` replaces
    7  the schedule
    8  the user                 flags, or changes of a configuration in Python

So 2 to 5 fill in only what nobody has chosen. They are computed last, because they depend on the choices. A choice that
contradicts begun work stays, and the run directory refuses it. The settings in the name of a method apply on top, to
its runs alone (`gblend.methods.own_settings`). Those that ``probe-free`` implies yield only to 8.
"""

import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any

from gblend.api.settings.begun_work import started_basis, started_settings
from gblend.api.settings.encoder_windows import with_windows_of_encoders
from gblend.api.settings.gpus import gpu_settings
from gblend.api.settings.recipe_dataset import check_features
from gblend.api.settings.source_settings import (
    WEIGHT_READERS,
    warn_of_replaced_sizes,
    with_source_run,
    with_stored_network,
    without_replaced_weights,
)
from gblend.api.settings.training_clips import choose_training_clips, has_choice_of_clips
from gblend.api.settings.weight_settings import (
    warn_of_other_windows,
    with_network_of_weights,
    with_weight_files,
    with_width_of_audio_weights,
)
from gblend.config import ComputeConfig, TrainConfig
from gblend.config.automatic_rules import HARDLY_TRAINED, RULES_WITHOUT_FLAG
from gblend.config.compute_config import GPU_SETTINGS
from gblend.config.data_basis import DataBasis
from gblend.config.model_config import AFTER_REGRESSION
from gblend.config.origins import Origin, TracedConfig
from gblend.config.settings import Settings, setting_of, settings_to_repeat, to_flags
from gblend.config.stored_recipe import StoredRecipe
from gblend.config.train_config import Auto
from gblend.config.versions import (
    BASE_RECIPE,
    PRECISE_BN,
    VERSION_KEY,
    changed_defaults,
    former_model,
    former_rules,
    unchosen_settings,
)
from gblend.data.annotations import read_folds, with_annotations
from gblend.data.clip_index import added_modalities, resolve_modalities
from gblend.data.fold_notes import missing_value_notes
from gblend.data.run_source import modalities_of
from gblend.errors import InputError
from gblend.methods.own_settings import TRAIN_ON, override_implied, with_own_settings
from gblend.networks.pretrained import trained_with
from gblend.process.machine_limits import is_on_cluster
from gblend.recipes import (
    RECIPES,
    ChangedRecipe,
    Recipe,
    built_in_defaults,
    for_dataset,
    has_fixed_weights_for,
    has_own_name,
    load_recipe,
    recipe_to_tune,
    small_cpu,
    stored_recipe,
)
from gblend.recipes.built_in import entry_of
from gblend.runs.source_run import APPLIES_TO
from gblend.schedule import last_estimate, late_changes
from gblend.schemas import DatasetInfo
from gblend.schemas.features import MODALITIES
from gblend.search.trial_config import TrialConfig, read_schedule, schedule_notes
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.files import is_local
from gblend.storage.paths import PathLike, absolute, path_text
from gblend.storage.rows_in_use import count_used

logger = logging.getLogger(__name__)

Schedule = PathLike | TrialConfig
"""``best.json`` of a search, or its contents."""


ChooseMethods = Callable[[TrainConfig, TrialConfig | None, DataBasis | None], Sequence[str]]
"""Returns the names of the methods to train, given the settings so far, the schedule and `Resolved.basis`."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Resolved(TracedConfig):
    """The settings of a job."""

    preset: TrainConfig
    """The recipe with the schedule. Unlike the user's settings, its settings need not be read by any method."""
    schedule: TrialConfig | None
    methods: tuple[str, ...]
    folds: tuple[str, ...]
    """The values of ``fold`` in a cross-validation."""
    basis: DataBasis | None
    """How the work that has begun reads its dataset."""


def resolve_settings(
    recipe: Recipe,
    *,
    data: str,
    out: str,
    compute: ComputeConfig | None = None,
    schedule: Schedule | None = None,
    init: PathLike | None = None,
    choose_methods: ChooseMethods = lambda *_: (),
    fold_column: str = "",
    checks_inputs: bool = True,
    reads_weights: bool = True,
) -> Resolved:
    """Return the settings for the work in ``out`` on a dataset. ``compute`` comes from `resolve_compute`.

    Without ``checks_inputs``, the settings only serve for a comparison with others, so the dataset need not suit them.
    Without ``reads_weights``, new work takes no settings from its weight files, so these need not be in reach.
    """
    compute = compute or ComputeConfig()
    file = "" if isinstance(schedule, TrialConfig) or not schedule else path_text(schedule)
    if not isinstance(schedule, TrialConfig):
        schedule = read_schedule(file, for_gpus=bool(compute.gpus)) if file else None
    traced, preset = _chosen_settings(recipe, schedule, keep=[name for name in compute.keep if name in GPU_SETTINGS])
    traced.config.model.encoders.refuse_unused(n for n in AFTER_REGRESSION if not traced.is_open(f"model.encoders.{n}"))
    for note in schedule_notes(file, traced.config) if file else ():
        logger.warning(f"warning: {note}")
    _warn_of_fewer_passes(traced)
    info = read_dataset_info(data)
    has_multi_label = any(task.kind == "multi" for task in info.tasks)
    begun = started_settings(out, has_multi_label=has_multi_label)
    traced = traced.set({Origin.USER: {"init": path_text(init)}}) if init else traced
    stored = stored_recipe(recipe)
    warn_of_slips(stored)
    of_run = hardware_of_run(stored, compute)
    traced = traced.reopen(name for name in of_run if traced.origin(name) is Origin.RECIPE)
    if stored and traced.origin("init") is not Origin.USER:
        traced = with_stored_network(traced)
    traced = _without_unused_weights(traced, is_of_run=bool(stored and stored.is_of_run))
    if stored and traced.config.init:
        traced = without_replaced_weights(traced, begun, info, data, own_init=preset.init)
    weights = traced.config.model.visual_weights
    trained = None
    if begun or reads_weights:
        trained = trained_with(weights) if weights and not begun else None  # Finished work does not need the file.
        traced = with_network_of_weights(traced, begun, trained)
        traced = with_width_of_audio_weights(traced, begun)
    if traced.config.init:
        given = traced.config
        traced = with_source_run(traced, begun, info, data, out=out, has_folds=bool(fold_column))
        if not begun and not isinstance(recipe, str | ChangedRecipe):
            warn_of_replaced_sizes(given, traced.config)
    elif not begun or APPLIES_TO in begun:  # Work without this setting trains such encoders whole.
        traced = with_weight_files(traced)
    if begun:
        traced = _with_begun_work(traced, begun, compute, has_multi_label=has_multi_label)
    if schedule is not None and not (stored and stored.is_of_run):
        traced = _with_searched_model(traced, schedule)
    basis = started_basis(out, data, traced.config) if begun else None
    if basis is not None and not traced.config.modalities:
        _log_kept_modalities(basis.modalities, info, traced.config)
    traced = _with_dataset(traced, info, data, basis)
    if checks_inputs:
        if not stored:  # A run as a recipe is repeated with its windows.
            traced = with_windows_of_encoders(traced, begun, info.features)
        _require_inputs(traced.config, info, data, basis)
        if trained is not None:
            warn_of_other_windows(traced.config, trained, stored_fps=info.features.rgb.fps)
    with traced.explain_errors():
        names = choose_methods(traced.config, schedule, basis)
        of_user = traced.names_from(Origin.USER)
        methods = tuple(dict.fromkeys(override_implied(name, traced.config, of_user) for name in names))
        folds = _folds(data, info, traced.config, fold_column) if fold_column else ()
        if (
            methods
            and not folds
            and traced.config.blend.train_on != "rest"
            and has_choice_of_clips(traced.config, data)
        ):
            clips = begun.get(TRAIN_ON, "auto") if begun else choose_training_clips(traced.config, methods, data)
            traced = traced.set({Origin.BEGUN if begun else Origin.DATASET: {TRAIN_ON: clips}})
        if compute.gpus and compute.gpus_per_worker and not begun:
            first = replace(traced.config, fold=folds[0]) if folds else traced.config
            chosen = gpu_settings([*filter(traced.is_open, GPU_SETTINGS)], first, compute, methods, data=data)
            traced = traced.fill(chosen, Origin.HARDWARE)
            _warn_of_other_choices(chosen, of_run)
    return Resolved(
        config=traced.config,
        origins=traced.origins,
        preset=preset,
        schedule=schedule,
        methods=methods,
        folds=folds,
        basis=basis,
    )


def resolve_config(config: Recipe, *, data: str, out: str) -> TrainConfig:
    """Return the settings without a schedule, GPUs or methods."""
    return resolve_settings(config, data=data, out=out).config


def _chosen_settings(
    given: Recipe, schedule: TrialConfig | None, *, keep: Sequence[str]
) -> tuple[TracedConfig, TrainConfig]:
    """Return the configuration that recipe, schedule and user have set, and `Resolved.preset`."""
    if isinstance(given, TrainConfig):  # `dataclasses.replace` leaves no trace of a change but the value.
        start, recipe = given, recipe_to_tune(given)
        changes = settings_to_repeat(recipe, given)
    elif isinstance(given, ChangedRecipe):
        start, recipe, changes = given.recipe, given.recipe, dict(given.changes)
    else:
        start = recipe = load_recipe(given)
        changes = {}
    changes = {name: setting_of(start, name) for name in keep} | changes
    of_recipe = settings_to_repeat(built_in_defaults(recipe), recipe)
    origins = dict.fromkeys(of_recipe, Origin.RECIPE) | dict.fromkeys(changes, Origin.USER)
    scheduled = {} if schedule is None else schedule.settings_for(start)
    # No method may ignore a setting of a configuration, even if a name of its own opens them all to the schedule.
    is_all_read = isinstance(given, TrainConfig) and has_own_name(given)
    layers = {
        Origin.SCHEDULE: {name: value for name, value in scheduled.items() if name not in changes},
        Origin.USER: {} if isinstance(given, TrainConfig) else changes,  # A configuration has them already.
    }
    traced = TracedConfig(config=start, origins=origins).set(layers)
    if traced.config.predict_by == "fused" and not traced.is_open("predict_by"):
        traced = traced.set({traced.origin("predict_by"): {HARDLY_TRAINED: "kept"}})
    return traced, built_in_defaults(recipe) if is_all_read else recipe.with_settings(scheduled)


def _without_unused_weights(traced: TracedConfig, *, is_of_run: bool) -> TracedConfig:
    """Drop the initial weights of a built-in recipe that no encoder of the run would start from.

    If the recipe is a run, its files are its own, also where they equal those of the built-in recipe.
    """
    config, of_recipe = traced.config, built_in_defaults(traced.config)
    if not (config.modalities and of_recipe.model.weight_files()):
        return traced
    trunks = [name for name in MODALITIES if name in config.modalities and not getattr(config.model.encoders, name)]
    is_replaced = bool(config.init) and not is_of_run
    unused = [name for name, readers in WEIGHT_READERS.items() if is_replaced or readers.isdisjoint(trunks)]
    return traced.fill(dict.fromkeys(unused), Origin.RECIPE)


def _warn_of_fewer_passes(traced: TracedConfig) -> None:
    """A search may have shortened its epochs to save time, and its schedule keeps that."""
    passes, of_recipe = traced.config.epoch_passes, built_in_defaults(traced.config).epoch_passes
    if traced.origin("epoch_passes") is Origin.SCHEDULE and passes < of_recipe:
        logger.warning(
            f"note: the schedule has --epoch-passes {passes}, fewer passes than the {of_recipe} of the recipe; to "
            f"train as long as the recipe, add --epoch-passes {of_recipe}"
        )


def _with_begun_work(
    traced: TracedConfig, begun: dict[str, Any], compute: ComputeConfig, *, has_multi_label: bool
) -> TracedConfig:
    """Fill in the values that the dataset, the hardware and the former defaults gave when the work began."""
    traced = traced.fill(changed_defaults(begun, has_multi_label=has_multi_label), Origin.BEGUN)
    fixed = former_rules(begun[VERSION_KEY])
    if PRECISE_BN in unchosen_settings(begun):
        fixed[PRECISE_BN] = 0
        if traced.config.precise_bn_iters == small_cpu().precise_bn_iters:  # A renamed recipe makes it look chosen.
            logger.warning("note: the work in --out is of an earlier release, and keeps --precise-bn-iters 0")
            traced = traced.set({Origin.BEGUN: {PRECISE_BN: 0}})
    for name, value in fixed.items():
        if (chosen := setting_of(traced.config, name)) != value:
            raise InputError(
                f"{name} is {chosen}, and an earlier release began the work in --out with {value}; leave it out, or "
                "choose another --out"
            )
    names = [BASE_RECIPE, *filter(traced.is_open, RULES_WITHOUT_FLAG + (GPU_SETTINGS if compute.gpus else ()))]
    names += ["batch_size"] if isinstance(traced.config.batch_size, Auto) else []
    return traced.set({Origin.BEGUN: {name: begun[name] for name in names if name in begun}})


def _with_searched_model(traced: TracedConfig, schedule: TrialConfig) -> TracedConfig:
    """Fill in the model that the recipe had in the search. In Python, a choice of today's value looks like none."""
    filled = traced.fill(former_model(schedule.settings_version, recipe=traced.config.base_recipe), Origin.SCHEDULE)
    if changes := settings_to_repeat(traced.config, filled.config):
        logger.warning(
            f"note: the schedule is of an earlier release, and keeps its model: {' '.join(to_flags(changes))}; for "
            "another one, give these flags other values, or search again"
        )
    return filled


def _log_kept_modalities(kept: Sequence[str], info: DatasetInfo, config: TrainConfig) -> None:
    reads_added = entry_of(config.base_recipe).reads_added_modalities
    default = added_modalities(info) if reads_added else resolve_modalities(info, ())
    if {*kept} != {*default}:
        logger.warning(f"note: the work in --out keeps the modalities that it began with: {', '.join(kept)}")


def _with_dataset(traced: TracedConfig, info: DatasetInfo, data: str, basis: DataBasis | None) -> TracedConfig:
    """Fill in what a recipe leaves to the dataset."""
    config, entry = traced.config, entry_of(traced.config.base_recipe)
    of_recipe = entry()
    clips = count_used(with_annotations(data, info, config.annotations_file or info.annotations))
    settings = settings_to_repeat(config, for_dataset(config, clips=clips))
    if entry.reads_added_modalities and not config.modalities:
        settings["modalities"] = basis.modalities if basis else added_modalities(info)
    if not config.init:
        read = config.modalities or info.modalities
        unread = [name for name in of_recipe.model.encoders.pretrained() if name not in read]
        traced = traced.fill({f"model.encoders.{name}": None for name in unread}, Origin.DATASET)
    if of_recipe.blend.fixed_weights and not has_fixed_weights_for(config, info.tasks):
        traced = traced.fill({"blend.fixed_weights": ()}, Origin.DATASET)
    return traced.set({Origin.DATASET: settings})


def _require_inputs(config: TrainConfig, info: DatasetInfo, data: str, basis: DataBasis | None) -> None:
    """Raise `InputError` if a dataset lacks what the recipe of a configuration is made for."""
    name, entry = config.base_recipe, entry_of(config.base_recipe)
    if entry.reads_added_modalities and not config.modalities:
        raise InputError(f"the recipe {name} needs feature vectors, which {data} lacks; add some with `gblend embed`")
    check_features(config, config.modalities or modalities_of(info, config, basis), info, data)
    fine_tuned = entry().model.encoders.pretrained()
    if fine_tuned and not (config.init or config.model.encoders.pretrained()):
        raise InputError(
            f"the recipe {name} has no pre-trained encoder left to fine-tune; add {' or '.join(fine_tuned)} to "
            "--modalities, or choose another recipe"
        )


def _folds(data: str, info: DatasetInfo, config: TrainConfig, column: str) -> tuple[str, ...]:
    """Return the folds in a column, and log how many clips they have."""
    if config.fold:
        raise InputError("--folds trains on every fold; leave --fold out").about("fold")
    folds = read_folds(data, with_annotations(data, info, config.annotations_file or info.annotations), column)
    logger.info(f"clips by {column}: {', '.join(f'{name} {count}' for name, count in folds.clips.items())}")
    if folds.left_out:
        logger.info(f"clips without {column}, which are left out: {folds.left_out}")
    for note in missing_value_notes(folds, column):
        logger.warning(f"warning: {note}")
    return tuple(f"{column}={name}" for name in folds.clips)


def warn_of_slips(stored: StoredRecipe | None) -> None:
    """Log a warning if a hand-written file of settings repeats a key, and a note if it builds on no recipe."""
    if stored is None:
        return
    for key in stored.repeated_keys:
        logger.warning(
            f"warning: the file of settings has the key {key!r} more than once, and only the last one counts; write it "
            "once, with all its settings"
        )
    if stored.is_of_run or stored.config.base_recipe in RECIPES:
        return
    base = stored.config.base_recipe
    problem = f"has base_recipe {base!r}, which is no recipe" if base else "has no base_recipe"
    logger.warning(
        f"note: the file of settings {problem}, so the settings that it lacks have the bare defaults of TrainConfig; "
        f"the recipes are {', '.join(RECIPES)}"
    )


def hardware_of_run(stored: StoredRecipe | None, compute: ComputeConfig) -> dict[str, Any]:
    """Return the values that ``gpus`` chooses again if the recipe is a run, which may have had other GPUs.

    Its ``config.json`` does not tell whether the user chose them.
    """
    if not (stored and stored.is_of_run and compute.gpus and compute.gpus_per_worker):
        return {}
    return {name: setting_of(stored.config, name) for name in GPU_SETTINGS if name not in compute.keep}


def _warn_of_other_choices(chosen: Settings, of_run: Settings) -> None:
    if former := {name: value for name, value in of_run.items() if chosen.get(name, value) != value}:
        logger.warning(
            f"note: the run that is the recipe had {' '.join(to_flags(former))}, and --gpus has chosen again for "
            "these GPUs; add the flags to keep the run's values"
        )


def resolve_compute(compute: ComputeConfig | None, data: str, *, has_callback: bool = False) -> ComputeConfig:
    """Give each of ``gpus`` a worker, make the cache directory absolute, and log cache flags that have no effect.

    A run in a trial of Ray Tune, or one that ``has_callback``, trains in this process.
    """
    compute = compute or ComputeConfig()
    if compute.gpus:
        each = 1.0 if compute.leaves_open("gpus_per_worker") else compute.gpus_per_worker
        if compute.world_size * each > compute.gpus:
            raise InputError(
                f"--workers {compute.world_size} would take {compute.world_size} GPUs, one each, and --gpus is "
                f"{compute.gpus}; leave --workers out, or use --loader-processes for processes that decode clips"
            )
        compute = replace(compute, workers=compute.world_size, gpus_per_worker=each)
    if is_on_cluster():
        from gblend.workers.in_trial import with_trial_resources  # Only here, because Ray takes a second to load.

        compute = with_trial_resources(compute, in_process=has_callback)
    if has_callback:
        try:
            compute = replace(compute, in_process=True)
        except InputError as error:
            raise InputError(f"after_epoch implies in_process, and {error}, or leave after_epoch out") from None
    flags = [] if compute.cache_dir is None else [f"--cache-dir {compute.cache_dir}"]
    if compute.cache_gib != ComputeConfig().cache_gib:
        flags.append(f"--cache-gib {compute.cache_gib:g}")
    if flags and is_local(data):
        unused = f"{' and '.join(flags)} {'is' if len(flags) == 1 else 'are'} not used"
        logger.info(f"{unused}: {data} is a path, which is read in place")
    return compute if compute.cache_dir is None else replace(compute, cache_dir=absolute(compute.cache_dir))


def warn_of_late_changes(config: TrainConfig, schedule: TrialConfig | None, methods: Sequence[str] = ()) -> None:
    """Warn if the user changes a rule of the loss weights after they are estimated for the last time.

    What a search has written into a schedule needs no warning.
    """
    scheduled = () if schedule is None else schedule.settings.get("later", ())
    config = max((with_own_settings(name, config) for name in methods), key=last_estimate, default=config)
    last = last_estimate(config)
    for change in late_changes(config):
        if str(change) not in scheduled:
            why = f"last estimated after epoch {last}" if last else "estimated once, at the start"
            logger.warning(f"note: --later {str(change)!r} changes nothing, because loss weights are {why}")
