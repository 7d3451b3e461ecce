"""Windows that suit the pre-trained encoders: as many frames as a model of videos reads, and no more audio."""

import logging
from typing import Any

from gblend.config import TrainConfig
from gblend.config.origins import Origin, TracedConfig
from gblend.config.settings import to_flags
from gblend.errors import InputError
from gblend.networks.backbones.audio_from_transformers import longest_audio_s
from gblend.networks.backbones.encoder import fewest_frames
from gblend.schemas import FeatureSpec

logger = logging.getLogger(__name__)

FRAMES, MEL_FRAMES = "input.frames", "input.mel_frames"


def with_windows_of_encoders(traced: TracedConfig, begun: dict[str, Any], features: FeatureSpec) -> TracedConfig:
    """Fill in the number of frames and the length of the audio, where the recipe's do not suit an encoder."""
    if traced.config.default_windows == "recipe":
        return traced
    for modality in traced.config.model.encoders.pretrained():
        name = MEL_FRAMES if modality == "waveform" else FRAMES
        path = traced.config.model.encoders.paths()[modality]
        is_of_recipe = traced.is_open(f"model.encoders.{modality}")  # It suits the recipe's windows.
        if is_of_recipe or traced.origin(name) not in (Origin.DEFAULT, Origin.ENCODER):
            continue
        try:
            settings = _suitable(traced.config, path, name, features)
        except InputError:  # Finished work outlives the files of its encoders. For other work, the model reports it.
            traced = traced.fill({name: begun[name]} if name in begun else {}, Origin.BEGUN)
            continue
        if settings:
            logger.info(f"windows have {' '.join(to_flags(settings))}, which suits {path}")
            traced = traced.set({Origin.ENCODER: settings})
    return traced


def _suitable(config: TrainConfig, path: str, name: str, features: FeatureSpec) -> dict[str, int]:
    """Return the setting with the value that an encoder needs; nothing if the present value suits it."""
    window = config.input
    if name == FRAMES:
        frames = fewest_frames(path)
        return {name: frames} if frames > window.frames else {}
    if window.mel_alignment == "stretch":  # The frames decide the length of the audio.
        return {}
    most = round(longest_audio_s(path) / features.logmel.hop_s, 6)
    return {name: int(most)} if most < window.mel_frames else {}
