"""The dataset that a recipe needs: the settings of `gblend preprocess` for it, and refusals of other datasets."""

import logging
import math
import os
import shlex
from collections.abc import Collection, Iterable, Sequence
from dataclasses import asdict, dataclass, field, replace
from typing import Any

from gblend.api.settings.upgrades import defaults_of_begun_dataset
from gblend.config import TrainConfig
from gblend.config.dotted_names import with_settings
from gblend.config.settings import changed_settings, flatten_settings, to_flags
from gblend.errors import InputError
from gblend.pipelines.decoding.clip_types import SPARSE_LIMITS, DecodeLimits
from gblend.recipes import Recipe, load_recipe, stored_recipe
from gblend.recipes.built_in import entry_of
from gblend.schemas import DatasetInfo, FeatureSpec
from gblend.schemas.bursts import MIN_FRAMES
from gblend.schemas.features import FORMAT_VERSION, FRAME_SIZE, STORED_MODALITIES, VISUAL
from gblend.schemas.run import CONFIG_FILE
from gblend.storage.dataset_files import find_dataset_info
from gblend.storage.paths import absolute

logger = logging.getLogger(__name__)

TIMING = ("rgb.fps", "rgb.min_frames", "rgb.max_frames")
"""Settings that every shard depends on, also one of audio alone, because it counts the frames of its clips."""


@dataclass(frozen=True, kw_only=True, slots=True)
class DatasetSettings:
    """The settings of `gblend preprocess` that a recipe decides."""

    features: FeatureSpec = field(default_factory=FeatureSpec)
    limits: DecodeLimits = field(default_factory=DecodeLimits)
    left_out: tuple[str, ...] = ()
    """Settings of the recipe that the dataset has begun without."""

    @property
    def arguments(self) -> dict[str, Any]:
        """The settings as arguments of `gblend.preprocess`."""
        features = {name: getattr(self.features, name) for name in ("modalities", *STORED_MODALITIES)}
        return features | {"limits": self.limits}


def preprocess_settings(
    config: TrainConfig, modalities: Sequence[str] = (), *, has_frames: bool = False, left_out: Collection[str] = ()
) -> dict[str, Any]:
    """Return the flags of `gblend preprocess`, by dotted name, that store what the windows of a configuration read.

    ``modalities`` replace those of the configuration. With ``has_frames``, the dataset has frames besides these.

    >>> from gblend.recipes import ogm_resnet18, paper_r3d50
    >>> " ".join(to_flags(preprocess_settings(ogm_resnet18(), ["logmel"])))
    '--modalities logmel --rgb.fps 1.0 --logmel.recipe ast-128'
    >>> " ".join(to_flags(preprocess_settings(paper_r3d50().with_settings({"input.scale_px": 320}))))
    '--modalities rgb logmel --rgb.fps 15.0 --rgb.short-side-px 320 --rgb.codec h264'
    """
    entry, default = entry_of(config.base_recipe), FeatureSpec().rgb
    stored = [name for name in STORED_MODALITIES if name in (modalities or config.modalities or entry.modalities)]
    has_frames = has_frames or not VISUAL.isdisjoint(stored)
    sections = {*stored, "limits", *(["rgb"] if has_frames else [])}
    settings: dict[str, Any] = {"modalities": stored}
    for name, value in entry.dataset_settings(config, stored).items():
        section, _, last = name.partition(".")
        if name not in left_out and (section in sections or (name in TIMING and value != getattr(default, last))):
            settings[name] = value
    side_px, fixed_px = _side_px(config), settings.get("rgb.fixed_size_px")
    if fixed_px:
        settings["rgb.fixed_size_px"] = [max(each, side_px) for each in fixed_px]
    elif has_frames and side_px > settings.get("rgb.short_side_px", default.short_side_px):
        settings["rgb.short_side_px"] = side_px
    return settings


def dataset_of_recipe(recipe: Recipe, modalities: Sequence[str] = (), *, out: str = "") -> DatasetSettings:
    """Return the settings for ``preprocess --recipe``. ``modalities`` replace those of the recipe."""
    config, of_run = load_recipe(recipe), _features_of_run(recipe)
    if not (preprocess_settings(config)["modalities"] if of_run is None else of_run.modalities):
        raise InputError(
            f"the recipe {config.name} reads no frames, flow or audio, so it does not tell what to decode; leave "
            "--recipe out, or name a recipe or a run that reads media"
        )
    # Audio that joins a dataset with frames must repeat their size.
    info = find_dataset_info(out) if out and modalities and VISUAL.isdisjoint(modalities) else None
    has_frames = info is not None and not VISUAL.isdisjoint(info.features.modalities)
    settings = preprocess_settings(config, modalities, has_frames=has_frames)
    left_out = defaults_of_begun_dataset(out, config.base_recipe, settings) if out and of_run is None else ()
    if left_out:
        settings = preprocess_settings(config, modalities, has_frames=has_frames, left_out=left_out)
    dotted = {name if name.startswith("limits.") else f"features.{name}": value for name, value in settings.items()}
    chosen = with_settings(DatasetSettings(left_out=left_out), dotted)
    if of_run is None:
        return chosen
    stored = chosen.features.modalities if modalities else of_run.modalities
    return DatasetSettings(
        features=replace(of_run, modalities=stored, format_version=FORMAT_VERSION),
        limits=SPARSE_LIMITS if of_run.rgb.max_frames and not of_run.rgb.fixed_size_px else chosen.limits,
    )


def _features_of_run(recipe: Recipe) -> FeatureSpec | None:
    """Return the features of the dataset of a run; None if the recipe is no run directory."""
    stored = stored_recipe(recipe)
    if stored is None or not stored.is_of_run or not isinstance(recipe, str | os.PathLike):
        return None
    path = absolute(recipe)
    if path.endswith(".json") and not path.endswith(f"/{CONFIG_FILE}"):  # A copy is a file of settings.
        return None
    # Only here, because it loads PyTorch.
    from gblend.runs.identity.dataset_location import features_of_run

    return features_of_run(path.removesuffix(f"/{CONFIG_FILE}"))


def _side_px(config: TrainConfig) -> int:
    return config.input.scale_px or config.input.crop_px


def _stored_px(stored: FeatureSpec) -> int:
    return min(stored.rgb.fixed_size_px or (stored.rgb.short_side_px,))


def warn_of_former_dataset(left_out: Collection[str], stored: FeatureSpec, *, out: str) -> None:
    """Log which settings of its recipe a dataset lacks, because it has begun without them."""
    changed = changed_settings(asdict(FeatureSpec()), asdict(stored))
    if flags := to_flags({name: True for name in left_out if name not in changed}):
        logger.warning(
            f"note: {out} has begun without the recipe's {', '.join(flags)}, and stays so; for the recipe's dataset, "
            "choose another --out"
        )


def warn_of_small_frames(recipe: Recipe, stored: FeatureSpec) -> None:
    """Warn before any decoding if the user's settings give frames that the recipe will refuse."""
    config = load_recipe(recipe)
    if not VISUAL.isdisjoint(stored.modalities) and _stored_px(stored) < _side_px(config):
        logger.warning(
            f"warning: frames of {_stored_px(stored)} px are too small for the recipe {config.name}, unless you train "
            f"with an --input.scale-px and --input.crop-px of at most that, in place of {_side_px(config)}"
        )


def check_features(config: TrainConfig, read: Sequence[str], info: DatasetInfo, data: str) -> None:
    """Refuse a dataset that lacks a modality or has too small frames, and warn of too few. Both name the command.

    ``read`` are the modalities of the run.
    """
    stored, wanted = info.features, [name for name in read if name in STORED_MODALITIES]
    if not wanted:
        return
    settings = preprocess_settings(config, wanted)
    command = _command("NEW", settings)

    def listed(modalities: Iterable[str], side_px: int) -> str:
        return ", ".join(f"{name} of {side_px} px" if name in VISUAL else name for name in modalities)

    missing = [name for name in wanted if name not in stored.modalities]
    has_frames, is_for_sparse = not VISUAL.isdisjoint(stored.modalities), "rgb.max_frames" in settings
    is_small = has_frames and not VISUAL.isdisjoint(wanted) and _stored_px(stored) < _side_px(config)
    if missing or is_small:
        remedy = f"write another dataset with `{command}`"
        if stored.modalities and not (is_small or is_for_sparse or stored.is_sparse):
            remedy = f"add what it lacks with `{_command(data, _settings_to_add(stored, missing, settings))}`"
        other = "choose other --modalities" if missing else "lower --input.scale-px and --input.crop-px"
        raise InputError(
            f"the recipe {config.base_recipe or config.name} reads {listed(wanted, _side_px(config))}, and {data} has "
            f"{listed(info.stored_modalities, _stored_px(stored))}; {other}, or {remedy}"
        )
    rgb = stored.rgb
    fewest = max(min(MIN_FRAMES, rgb.max_frames), rgb.min_frames or 0) if rgb.max_frames else math.inf
    if is_for_sparse and "rgb" in wanted and fewest < config.input.frames:
        logger.warning(
            f"note: {data} has only {fewest} frames of a short clip, so a window of {config.input.frames} repeats "
            f"them; for more frames, write another dataset with `{command}`"
        )


def _settings_to_add(stored: FeatureSpec, missing: Collection[str], of_recipe: dict[str, Any]) -> dict[str, Any]:
    """Return the flags that add modalities to a dataset. They repeat how it samples frames."""
    sampling = {*flatten_settings(stored.describe_clips())}
    if VISUAL.isdisjoint(stored.modalities):
        sampling -= {f"rgb.{name}" for name in FRAME_SIZE}
    own = changed_settings(asdict(FeatureSpec()), asdict(stored))
    sections = (*missing, "limits", *(["rgb"] if VISUAL.isdisjoint(stored.modalities) else []))
    added = {name: value for name, value in of_recipe.items() if name.partition(".")[0] in sections}
    return (
        {"modalities": list(missing)}
        | {name: value for name, value in added.items() if name not in sampling}
        | {name: value for name, value in own.items() if name in sampling and name.startswith("rgb.")}
    )


def _command(out: str, settings: dict[str, Any]) -> str:
    return f"gblend preprocess --manifest MANIFEST --videos VIDEOS {shlex.join(['--out', out, *to_flags(settings)])}"
