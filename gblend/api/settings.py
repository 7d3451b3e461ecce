"""The settings that runs really train with: a recipe, the size of the dataset, a schedule, and the user's changes.

Each of these replaces the ones before it. Work that has started keeps the settings that it started with.
"""

import logging
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from gblend.config import ComputeConfig, TrainConfig
from gblend.config.custom_code import parse_keywords
from gblend.config.settings import flatten_settings, settings_to_repeat
from gblend.config.train_config import Auto
from gblend.config.versions import (
    BASE_RECIPE,
    HOLDOUT_LIMIT,
    RIVALS,
    VERSION,
    VERSION_KEY,
    former_defaults,
    upgrade_settings,
)
from gblend.data.clip_index import resolve_modalities
from gblend.errors import InputError
from gblend.methods import method_name, method_of_row
from gblend.methods.own_settings import TRAIN_ON, join_settings
from gblend.methods.planning import needing_holdout
from gblend.recipes import (
    Recipe,
    WithFlags,
    built_in_defaults,
    features,
    for_dataset,
    load_recipe,
    recipe_of,
    recipe_to_tune,
)
from gblend.schedule import last_estimate, late_changes
from gblend.schemas.run import CONFIG_FILE
from gblend.search.trial_config import SEARCH_FILE, TrialConfig, read_schedule
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.documents import read_object
from gblend.storage.files import exists, is_local, list_directory
from gblend.storage.paths import PathLike, absolute, path_text

logger = logging.getLogger(__name__)

Schedule = PathLike | TrialConfig
"""``best.json`` of a search, or its contents."""


def load_schedule(schedule: Schedule | None) -> TrialConfig | None:
    """Read a schedule, if it is a file."""
    if isinstance(schedule, TrialConfig):
        return schedule
    return read_schedule(path_text(schedule)) if schedule else None


def load_tuned_recipe(recipe: Recipe, schedule: TrialConfig | None) -> TrainConfig:
    """Load a recipe. By name or as a function, it has no changes of the user, so a schedule replaces any setting."""
    config = load_recipe(recipe)
    return config if schedule is None or isinstance(recipe, TrainConfig | WithFlags) else schedule.config(config)


def resolve_config(config: TrainConfig, *, data: str, out: str, schedule: TrialConfig | None = None) -> TrainConfig:
    """Return the settings for the work in ``out`` on a dataset."""
    if schedule is not None:
        recipe = recipe_to_tune(config)
        config = schedule.config(recipe).with_settings(settings_to_repeat(recipe, config))
    info = read_dataset_info(data)
    has_multi_label = any(task.kind == "multi" for task in info.tasks)
    started = started_settings(out, has_multi_label=has_multi_label)
    clips = sum(shard.clips for shard in info.shards)
    if isinstance(config.batch_size, Auto) and "batch_size" in started:
        config = replace(config, batch_size=started["batch_size"])
    if started:
        config = replace(config, base_recipe=started[BASE_RECIPE])
        config = _with_former_defaults(config, started, has_multi_label=has_multi_label)
    config = for_dataset(config, clips=clips)
    if config.base_recipe == features().base_recipe and not config.modalities:
        if not info.columns:
            raise InputError(
                f"the recipe features needs feature vectors, which {data} lacks; add some with `gblend embed`"
            )
        config = replace(config, modalities=tuple(sorted(info.columns)))
    model = config.model
    if (
        model.fusion == "concat"
        and not model.fused_layers
        and model.fused_hidden != recipe_of(config).model.fused_hidden
    ):
        logger.warning("note: --model.fused-hidden changes nothing in a linear head; add --model.fused-layers 2")
    return config


def resolve_training_clips(config: TrainConfig, methods: Sequence[str], *, data: str, out: str) -> TrainConfig:
    """Let runs without val and without a holdout share train on all clips, if none of their methods needs V.

    All methods of a comparison get the same clips, and work that has started keeps its clips.
    """
    info = read_dataset_info(data)
    if config.blend.holdout_share or config.blend.train_on == "rest" or config.fold or "val" in info.splits:
        return config
    if started := started_settings(out, has_multi_label=False):
        return config.with_settings({TRAIN_ON: started.get(TRAIN_ON, "auto")})
    if needing := needing_holdout(methods, resolve_modalities(info, config.modalities), config):
        logger.info(f"holdout clips are needed by {', '.join(needing)}")
    return config.with_settings({TRAIN_ON: "rest" if needing else "all"})


def group_by_training_clips(
    config: TrainConfig, methods: Sequence[str], *, data: str, out: str
) -> list[tuple[TrainConfig, list[str]]]:
    """Return the settings and the methods of each plan.

    Methods that need holdout clips may join a comparison that has begun on all clips. Their names then show that.
    """
    info = read_dataset_info(data)
    if config.blend.train_on != "all" or config.blend.holdout_share or config.fold or "val" in info.splits:
        return [(config, list(methods))]
    modalities = resolve_modalities(info, config.modalities)
    begun = {stored.get("method") for stored in _stored_settings(out)}
    needing = [name for name in methods if needing_holdout([name], modalities, config, has_begun=name in begun)]
    renamed = [method_name(join_settings(name, {TRAIN_ON: "rest"})) for name in needing]
    groups = [
        (config, [name for name in methods if name not in needing]),
        (config.with_settings({TRAIN_ON: "rest"}), renamed),
    ]
    return [group for group in groups if group[1]]


def _with_former_defaults(config: TrainConfig, started: dict[str, Any], *, has_multi_label: bool) -> TrainConfig:
    """Return the settings with the values that work has started with, in place of defaults that have changed since.

    Settings that the user has chosen stay, so that the run directories reject them.
    """
    former = former_defaults(started[VERSION_KEY], recipe=config.base_recipe, has_multi_label=has_multi_label)
    # Releases that wrote no version may have continued the work of an earlier one, without a limit on V.
    names = {*former, *([HOLDOUT_LIMIT] if started.get(HOLDOUT_LIMIT) == 0 else [])}
    unchosen = names - settings_to_repeat(built_in_defaults(config), config).keys()
    return config.with_settings({name: started[name] for name in unchosen & started.keys()})


def started_version(out: str) -> int:
    """Return the version of the settings that the work in a directory began with; today's if there is none."""
    return started_settings(out, has_multi_label=False).get(VERSION_KEY, VERSION)


def _stored_settings(out: str) -> list[dict[str, Any]]:
    """Return the stored settings of every run, or of the search, in a directory."""
    base = out.rstrip("/")
    folders = (f"{base}/runs", f"{base}/probes")  # A run begins with those that it builds on.
    runs = (f"{folder}/{name}/{CONFIG_FILE}" for folder in folders for name in list_directory(folder))
    return [read_object(file) for file in (f"{base}/{CONFIG_FILE}", f"{base}/{SEARCH_FILE}", *runs) if exists(file)]


def started_settings(out: str, *, has_multi_label: bool) -> dict[str, Any]:
    """Return the settings, by dotted name, of the run, comparison or search that has started in a directory, if any."""
    stored = _stored_settings(out)
    started = [flatten_settings(upgrade_settings(each, has_multi_label=has_multi_label)) for each in stored]
    # A later version may have added runs, and a method with arguments may have settings of its own.
    first = min(started, key=lambda settings: (settings[VERSION_KEY], "(" in settings.get("method", "")), default={})
    _, has_arguments, arguments = first.get("method", "").partition("(")
    own = parse_keywords(arguments) if has_arguments else {}
    # Rivals stay the former ones only beside their own former runs, or in a search.
    former = [each.get("method") for each in started if each.get(RIVALS) == "former"]
    has_rival = any(name is None or method_of_row(name).has_former_variant for name in former)
    return {name: value for name, value in first.items() if name not in own and (name != RIVALS or has_rival)}


def resolve_compute(compute: ComputeConfig | None, data: str) -> ComputeConfig:
    """Give each of ``gpus`` a worker, make the cache directory absolute, and log cache flags that have no effect."""
    compute = compute or ComputeConfig()
    if compute.gpus:
        each = 1.0 if compute.leaves_open("gpus_per_worker") else compute.gpus_per_worker
        if compute.world_size * each > compute.gpus:
            raise InputError(
                f"--workers {compute.world_size} would take {compute.world_size} GPUs, one each, and --gpus is "
                f"{compute.gpus}; leave --workers out, or use --loader-processes for processes that decode clips"
            )
        compute = replace(compute, workers=compute.world_size, gpus_per_worker=each)
    flags = [] if compute.cache_dir is None else [f"--cache-dir {compute.cache_dir}"]
    if compute.cache_gib != ComputeConfig().cache_gib:
        flags.append(f"--cache-gib {compute.cache_gib:g}")
    if flags and is_local(data):
        unused = f"{' and '.join(flags)} {'is' if len(flags) == 1 else 'are'} not used"
        logger.info(f"{unused}: {data} is a path, which is read in place")
    return compute if compute.cache_dir is None else replace(compute, cache_dir=absolute(compute.cache_dir))


def warn_of_late_changes(config: TrainConfig, schedule: TrialConfig | None) -> None:
    """Warn if the user changes a rule of the loss weights after they are estimated for the last time.

    What a search has written into a schedule needs no warning.
    """
    scheduled = () if schedule is None else schedule.settings.get("later", ())
    last = last_estimate(config)
    for change in late_changes(config):
        if str(change) not in scheduled:
            why = f"last estimated after epoch {last}" if last else "estimated once, at the start"
            logger.warning(f"note: --later {str(change)!r} changes nothing, because loss weights are {why}")
