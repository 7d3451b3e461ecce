"""What the recipe ``pretrained`` needs of a dataset, and the `gblend preprocess` command that stores it."""

import math
import shlex
from typing import Any

from gblend.config import TrainConfig
from gblend.config.settings import to_flags
from gblend.data.choose_window import audio_length_s
from gblend.errors import InputError
from gblend.schemas import DatasetInfo, FeatureSpec
from gblend.schemas.features import STORED_MODALITIES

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


def require_features(config: TrainConfig, info: DatasetInfo, data: str) -> None:
    """Raise `InputError` with the whole command, if a dataset lacks a modality or its frames are too small."""
    features, wanted_px = info.features, config.input.scale_px or config.input.crop_px
    stored_px = min(features.rgb.fixed_size_px or (features.rgb.short_side_px,))
    wanted = [name for name in config.modalities if name in STORED_MODALITIES]
    if {*wanted} <= {*features.modalities} and ("rgb" not in wanted or stored_px >= wanted_px):
        return

    def listed(modalities: list[str], side_px: int) -> str:
        return ", ".join(f"rgb of {side_px} px" if name == "rgb" else name for name in modalities)

    command = f"gblend preprocess --manifest MANIFEST --videos VIDEOS --out NEW {shlex.join(preprocess_flags(config))}"
    raise InputError(
        f"the recipe {config.base_recipe} reads {listed(wanted, wanted_px)}, and {data} has "
        f"{listed([*info.stored_modalities], stored_px)}; write another dataset with `{command}`"
    )
