"""The settings that a run takes from its weight files, and the notes on what the weights expect."""

import logging
from dataclasses import replace
from typing import Any

from gblend.config import ModelConfig, TrainConfig
from gblend.config.model_config import AUDIO_WIDTH, DEFAULT_EPS, EPS, FINE_TUNING, POOLING
from gblend.config.origins import Origin, TracedConfig
from gblend.errors import InputError
from gblend.networks.pretrained import width_of_weights
from gblend.networks.weight_layouts import TrainedWith
from gblend.runs.source_run import APPLIES_TO

logger = logging.getLogger(__name__)

BLOCKS_OF_VMZ = ("r2plus1d", "ip_csn", "ir_csn")
"""The blocks whose public weights may have another eps than `DEFAULT_EPS`, and so the runs that began with them."""


def with_network_of_weights(traced: TracedConfig, begun: dict[str, Any], trained: TrainedWith | None) -> TracedConfig:
    """Fill in the pooling and the eps that ``model.visual_weights`` were trained with, or that work began with."""
    model = traced.config.model
    if model.visual_weights is None:
        return traced
    if begun:
        return traced.fill({POOLING: begun.get(POOLING, "auto"), EPS: begun.get(EPS)}, Origin.BEGUN)
    usual_pooling = replace(model, visual_pooling="auto").stem_pooling
    pooling = usual_pooling if trained is None else trained.pooling
    eps = DEFAULT_EPS if trained is None else trained.eps
    settings = {POOLING: "auto" if pooling == usual_pooling else pooling, EPS: None if eps == DEFAULT_EPS else eps}
    filled = traced.fill(settings, Origin.WEIGHTS)
    if trained is None:
        _warn_of_unknown_network(model, filled.config.model, has_open_eps=traced.is_open(EPS))
    else:
        _log_what_is_taken(model, filled.config.model, trained)
        if trained.has_either_pooling and traced.is_open(POOLING):
            _warn_of_assumed_pooling(model.visual_weights, trained)
    return filled


def with_width_of_audio_weights(traced: TracedConfig, begun: dict[str, Any]) -> TracedConfig:
    """Fill in the width of ``model.audio_weights``, which may be of a run whose recipe had another one."""
    model = traced.config.model
    if model.audio_weights is None or not traced.is_open(AUDIO_WIDTH):
        return traced
    if AUDIO_WIDTH in begun:  # Finished work does not need the file.
        return traced.fill({AUDIO_WIDTH: begun[AUDIO_WIDTH]}, Origin.BEGUN)
    width = width_of_weights(model.audio_weights, modality="logmel") or model.audio_width
    if width != model.audio_width:
        logger.info(f"{model.audio_weights} gets its own width: --model.audio-width {width}")
    return traced.fill({AUDIO_WIDTH: width}, Origin.WEIGHTS)


def _log_what_is_taken(before: ModelConfig, now: ModelConfig, trained: TrainedWith) -> None:
    taken = []
    if now.stem_pooling != before.stem_pooling:
        taken.append(f"--model.visual-pooling {now.stem_pooling}")
    if now.visual_eps != before.visual_eps:
        taken.append(f"--model.visual-batch-norm-eps {now.visual_eps:g}")
    if normalization := trained.normalization:
        mean, std = (" ".join(f"{value:g}" for value in each) for each in (normalization.mean, normalization.std))
        taken.append(f"RGB normalized with mean {mean} and standard deviation {std}")
    if taken:
        logger.info(f"{now.visual_weights} gets the settings of {trained.source}: {', '.join(taken)}")


def _warn_of_assumed_pooling(path: str, trained: TrainedWith) -> None:
    other = "none" if trained.pooling == "max" else "max"
    logger.warning(
        f"note: {path} does not tell its pooling, so it gets {trained.pooling}, like the published weights; if it was "
        f"trained with the default network of {trained.source}, add --model.visual-pooling {other}"
    )


def _warn_of_unknown_network(before: ModelConfig, now: ModelConfig, *, has_open_eps: bool) -> None:
    start = f"note: {now.visual_weights} has no config.json beside it that tells its"
    if now.stem_pooling != before.stem_pooling:
        logger.warning(
            f"{start} pooling, so it gets that of torchvision's models, {now.stem_pooling}; if it was trained with "
            "pooling, add --model.visual-pooling max"
        )
    if has_open_eps and now.visual_block in BLOCKS_OF_VMZ:
        logger.warning(
            f"{start} eps of BatchNorm, so it gets {DEFAULT_EPS:g}; if its run started from weights of VMZ or "
            "MMAction2, add --model.visual-batch-norm-eps 0.001"
        )


def warn_of_other_windows(config: TrainConfig, trained: TrainedWith, *, stored_fps: float) -> None:
    """Log the windows of the library's published models if the run has others. The user's windows stay."""
    theirs, ours = trained.windows, config.input
    if theirs is None:
        return
    fps, has_rate = stored_fps / ours.frame_step, ours.frame_sampling == "consecutive"
    if has_rate and ours.frames in theirs.frames and (round(fps), ours.crop_px) == (theirs.fps, theirs.crop_px):
        return
    logger.warning(
        f"note: the published models of {trained.source} with the layout of {config.model.visual_weights} read "
        f"{' or '.join(map(str, theirs.frames))} frames of {theirs.crop_px} px at {theirs.fps:g} frames/s, and this "
        f"run reads {ours.frames} of {ours.crop_px} px {f'at {fps:g} frames/s' if has_rate else 'from segments'}; "
        "see --input.frames, --input.crop-px and --input.frame-step"
    )


def with_weight_files(traced: TracedConfig) -> TracedConfig:
    """Apply a fine-tuning flag to the encoders with weight files, even if the flag repeats its default."""
    model = traced.config.model
    if model.encoders.applies_to == "loaded" and not model.weight_files():
        raise InputError(f"{APPLIES_TO} loaded needs --init or a file of weights; leave it out").about(APPLIES_TO)
    is_asked = any(traced.origin(f"model.encoders.{name}") is Origin.USER for name in FINE_TUNING)
    if is_asked and model.weight_files() and not model.encoders.pretrained():
        return traced.fill({APPLIES_TO: "loaded"}, Origin.USER)
    return traced
