"""The recipe that fine-tunes pre-trained encoders of frames and audio."""

import math
from collections.abc import Sequence

from gblend.config import BlendConfig, EncodersConfig, InputConfig, ModelConfig, OptimConfig, TrainConfig
from gblend.config.blend_config import ROBUST
from gblend.config.model_config import AFTER_REGRESSION
from gblend.config.settings import Settings
from gblend.recipes.entry import Entry
from gblend.schemas.logmel import LogmelSpec

FRAMES_PER_SEGMENT = 2, 4
"""Fewest and most stored frames for each frame of a window, among which training chooses at random."""


def pretrained() -> TrainConfig:
    """Fine-tune SigLIP 2 on frames and the Audio Spectrogram Transformer on the waveform, for a few thousand videos.

    A window has eight frames from the whole clip, and 10 s of audio. The heads are fitted first, and then train
    together with the last two blocks of each encoder. With these settings, ``tracked`` equals ``probe-free``.
    docs/guides/own-videos.md has the dataset that it needs, and its results.
    """
    return TrainConfig(
        name="pretrained",
        base_recipe="pretrained",
        modalities=("rgb", "waveform"),
        missing="zero",
        epochs=3,
        batch_size=16,
        input=InputConfig(
            frames=8, frame_sampling="segments", scale_px=224, crop_px=224, mel_frames=1000, mel_alignment="clip"
        ),
        model=ModelConfig(
            encoders=EncodersConfig(
                rgb="transformers:google/siglip2-base-patch16-224",
                waveform="transformers:MIT/ast-finetuned-audioset-10-10-0.4593",
                whisper_padding="none",
                **AFTER_REGRESSION,
            ),
            fused_layers=0,
            head_init="regression",
        ),
        optim=OptimConfig(name="adamw", learning_rate=3e-5, weight_decay=0.05, warmup_epochs=0.5, clip_norm=1.0),
        blend=BlendConfig(
            holdout_share=0.0,
            first_epochs=1,
            next_epochs=1,
            track_since="start",
            encoder_rates="weighted",
            refit_epochs=0,
            **ROBUST,
        ),
    )


def _dataset(config: TrainConfig, stored: Sequence[str]) -> Settings:
    """Store square frames, and no more of a clip than its windows read. Flow needs all frames."""
    window = config.input
    size = {"rgb.fixed_size_px": [window.scale_px or window.crop_px] * 2}
    if window.frame_sampling != "segments" or "flow" in stored:
        return size
    fewest, most = (count * window.frames for count in FRAMES_PER_SEGMENT)
    audio_s = math.ceil(window.mel_frames * LogmelSpec().hop_s)
    return {**size, "rgb.min_frames": fewest, "rgb.max_frames": most, "waveform.max_duration_s": audio_s}


PRETRAINED = Entry(settings=pretrained, dataset=_dataset)
