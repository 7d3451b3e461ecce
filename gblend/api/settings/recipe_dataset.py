"""The dataset that a recipe needs: the settings of `gblend preprocess` for it, and refusals of other datasets."""

import logging
import math
import os
import shlex
from collections.abc import Collection, Iterable, Sequence
from dataclasses import asdict, dataclass, field, replace
from typing import Any

from gblend.config import TrainConfig
from gblend.config.dotted_names import with_settings
from gblend.config.settings import changed_settings, flatten_settings, to_flags
from gblend.config.versions import LARGE_DATASET_RECIPES
from gblend.data.choose_window import audio_length_s
from gblend.errors import InputError
from gblend.pipelines.decoding.clip_types import SPARSE_LIMITS, DecodeLimits
from gblend.recipes import Recipe, epic_csn152, features, load_recipe, paper_r3d50, pretrained, stored_recipe
from gblend.schemas import DatasetInfo, FeatureSpec
from gblend.schemas.bursts import MIN_FRAMES
from gblend.schemas.features import FORMAT_VERSION, MODALITIES, STORED_MODALITIES
from gblend.schemas.run import CONFIG_FILE
from gblend.storage.dataset_files import find_dataset_info
from gblend.storage.paths import absolute

logger = logging.getLogger(__name__)

FRAMES_PER_SEGMENT = 2, 4
"""Fewest and most stored frames for each frame of a window, among which training chooses at random."""

PAPER_FRAMES = {"rgb.fps": 15.0, "rgb.short_side_px": 256, "rgb.codec": "h264"}
"""Rate and size follow the code of the paper's authors. As JPEG, such frames take several times the space."""

EPIC_MAX_DECODE_S = 1800.0
"""The longest segment of EPIC-KITCHENS has 297 s of 1080p."""

VISUAL = frozenset({"rgb", "flow"})


@dataclass(frozen=True, kw_only=True, slots=True)
class DatasetSettings:
    """The settings of `gblend preprocess` that a recipe decides."""

    features: FeatureSpec = field(default_factory=FeatureSpec)
    limits: DecodeLimits = field(default_factory=DecodeLimits)


def preprocess_settings(
    config: TrainConfig, modalities: Sequence[str] = (), *, has_frames: bool = False
) -> dict[str, Any]:
    """Return the flags of `gblend preprocess`, by dotted name, that store what the windows of a configuration read.

    ``modalities`` replace those of the configuration. With ``has_frames``, the dataset has frames besides these.

    >>> " ".join(to_flags(preprocess_settings(pretrained(), ["waveform"])))
    '--modalities waveform --waveform.max-duration-s 10'
    >>> " ".join(to_flags(preprocess_settings(paper_r3d50().with_settings({"input.scale_px": 320}))))
    '--modalities rgb logmel --rgb.fps 15.0 --rgb.short-side-px 320 --rgb.codec h264'
    """
    window, is_paper = config.input, config.base_recipe in (paper_r3d50().base_recipe, *LARGE_DATASET_RECIPES)
    default = ("rgb", "logmel") if is_paper else () if config.base_recipe == features().base_recipe else MODALITIES
    stored = [name for name in STORED_MODALITIES if name in (modalities or config.modalities or default)]
    settings: dict[str, Any] = {"modalities": stored}
    side_px, has_frames = _side_px(config), has_frames or not VISUAL.isdisjoint(stored)
    if config.base_recipe == pretrained().base_recipe:
        settings |= {"rgb.fixed_size_px": [side_px] * 2} if has_frames else {}
        if window.frame_sampling == "segments" and "flow" not in stored:
            if has_frames:
                settings["rgb.min_frames"], settings["rgb.max_frames"] = (n * window.frames for n in FRAMES_PER_SEGMENT)
            if "waveform" in stored:
                settings["waveform.max_duration_s"] = math.ceil(audio_length_s(window, FeatureSpec()))
        return settings
    if is_paper and has_frames:
        settings |= PAPER_FRAMES
    if has_frames and side_px > settings.get("rgb.short_side_px", FeatureSpec().rgb.short_side_px):
        settings["rgb.short_side_px"] = side_px
    if is_paper and "flow" in stored:
        settings["flow.downscale"] = 2
    if config.base_recipe == epic_csn152().base_recipe:
        settings["limits.max_decode_s"] = EPIC_MAX_DECODE_S
    return settings


def dataset_of_recipe(recipe: Recipe, modalities: Sequence[str] = (), *, out: str = "") -> DatasetSettings:
    """Return the settings for ``preprocess --recipe``. ``modalities`` replace those of the recipe."""
    config, of_run = load_recipe(recipe), _features_of_run(recipe)
    if not (preprocess_settings(config)["modalities"] if of_run is None else of_run.modalities):
        raise InputError(
            f"the recipe {config.name} reads no frames, flow or audio, so it does not tell what to decode; leave "
            "--recipe out, or name a recipe or a run that reads media"
        )
    # Audio that joins a dataset with frames must repeat how these are sampled. No other job asks the store here.
    info = find_dataset_info(out) if out and modalities and VISUAL.isdisjoint(modalities) else None
    has_frames = info is not None and not VISUAL.isdisjoint(info.features.modalities)
    settings = preprocess_settings(config, modalities, has_frames=has_frames)
    dotted = {name if name.startswith("limits.") else f"features.{name}": value for name, value in settings.items()}
    chosen = with_settings(DatasetSettings(), dotted)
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
    is_small = not VISUAL.isdisjoint(wanted) and _stored_px(stored) < _side_px(config)
    if missing or is_small:
        remedy = f"write another dataset with `{command}`"
        is_pretrained = config.base_recipe == pretrained().base_recipe
        if stored.modalities and not (is_small or is_pretrained or stored.is_sparse):
            remedy = f"add what it lacks with `{_command(data, _settings_to_add(stored, missing, settings))}`"
        other = "choose other --modalities" if missing else "lower --input.scale-px and --input.crop-px"
        raise InputError(
            f"the recipe {config.base_recipe or config.name} reads {listed(wanted, _side_px(config))}, and {data} has "
            f"{listed(info.stored_modalities, _stored_px(stored))}; {other}, or {remedy}"
        )
    rgb = stored.rgb
    fewest = max(min(MIN_FRAMES, rgb.max_frames), rgb.min_frames or 0) if rgb.max_frames else math.inf
    if config.base_recipe == pretrained().base_recipe and "rgb" in wanted and fewest < config.input.frames:
        logger.warning(
            f"note: {data} has only {fewest} frames of a short clip, so a window of {config.input.frames} repeats "
            f"them; for more frames, write another dataset with `{command}`"
        )


def _settings_to_add(stored: FeatureSpec, missing: Collection[str], of_recipe: dict[str, Any]) -> dict[str, Any]:
    """Return the flags that add modalities to a dataset. They repeat how it samples frames."""
    sampling = flatten_settings(stored.describe_clips())
    own = changed_settings(asdict(FeatureSpec()), asdict(stored))
    added = {name: value for name, value in of_recipe.items() if name.partition(".")[0] in (*missing, "limits")}
    return (
        {"modalities": list(missing)}
        | {name: value for name, value in added.items() if name not in sampling}
        | {name: value for name, value in own.items() if name in sampling and name.startswith("rgb.")}
    )


def _command(out: str, settings: dict[str, Any]) -> str:
    return f"gblend preprocess --manifest MANIFEST --videos VIDEOS {shlex.join(['--out', out, *to_flags(settings)])}"
