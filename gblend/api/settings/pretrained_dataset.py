"""What the recipe ``pretrained`` needs of a dataset, and the `gblend preprocess` command that stores it."""

import logging
import math
import shlex
from collections.abc import Iterable
from typing import Any

from gblend.config import TrainConfig
from gblend.config.settings import to_flags
from gblend.data.choose_window import audio_length_s
from gblend.errors import InputError
from gblend.schemas import DatasetInfo, FeatureSpec
from gblend.schemas.bursts import MIN_FRAMES
from gblend.schemas.features import STORED_MODALITIES

logger = logging.getLogger(__name__)

FRAMES_PER_SEGMENT = 2, 4
"""Fewest and most stored frames for each frame of a window, among which training chooses at random."""


def preprocess_flags(config: TrainConfig) -> list[str]:
    """Return the flags of `gblend preprocess` that store what the windows of a configuration read.

    >>> from gblend.recipes import pretrained
    >>> " ".join(preprocess_flags(pretrained().with_settings({"modalities": ["waveform"]})))
    '--modalities waveform --waveform.max-duration-s 10'
    """
    window, modalities = config.input, [name for name in config.modalities if name in STORED_MODALITIES]
    flags: dict[str, Any] = {"modalities": modalities}
    if "rgb" in modalities:
        flags["rgb.fixed_size_px"] = [window.scale_px or window.crop_px] * 2
    if window.frame_sampling == "segments" and "flow" not in modalities:
        if "rgb" in modalities:
            flags["rgb.min_frames"], flags["rgb.max_frames"] = (each * window.frames for each in FRAMES_PER_SEGMENT)
        if "waveform" in modalities:
            flags["waveform.max_duration_s"] = math.ceil(audio_length_s(window, FeatureSpec()))
    return to_flags(flags)


def check_features(config: TrainConfig, info: DatasetInfo, data: str) -> None:
    """Refuse a dataset that lacks a modality or has too small frames, and warn of too few. Both name the command."""
    rgb, wanted_px = info.features.rgb, config.input.scale_px or config.input.crop_px
    stored_px = min(rgb.fixed_size_px or (rgb.short_side_px,))
    wanted = [name for name in config.modalities if name in STORED_MODALITIES]
    command = f"gblend preprocess --manifest MANIFEST --videos VIDEOS --out NEW {shlex.join(preprocess_flags(config))}"

    def listed(modalities: Iterable[str], side_px: int) -> str:
        return ", ".join(f"rgb of {side_px} px" if name == "rgb" else name for name in modalities)

    if not {*wanted} <= {*info.features.modalities} or ("rgb" in wanted and stored_px < wanted_px):
        raise InputError(
            f"the recipe {config.base_recipe} reads {listed(wanted, wanted_px)}, and {data} has "
            f"{listed(info.stored_modalities, stored_px)}; write another dataset with `{command}`"
        )
    fewest = max(min(MIN_FRAMES, rgb.max_frames), rgb.min_frames or 0) if rgb.max_frames else math.inf
    if "rgb" in wanted and fewest < config.input.frames:
        logger.warning(
            f"note: {data} has only {fewest} frames of a short clip, so a window of {config.input.frames} repeats "
            f"them; for more frames, write another dataset with `{command}`"
        )
