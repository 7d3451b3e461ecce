"""Create the joint model from its settings."""

from collections.abc import Mapping
from dataclasses import replace
from typing import cast

import torch
from torch import Tensor, nn

from gblend.config import EncodersConfig, ModelConfig
from gblend.config.model_config import FINE_TUNING
from gblend.config.settings import nest_settings
from gblend.config.versions import VERSION, former_rules
from gblend.errors import InputError
from gblend.networks.backbones.encoder import (
    PretrainedEncoder,
)
from gblend.networks.encoders import DIMS, make_encoder
from gblend.networks.fused_head import fused_head
from gblend.networks.fusion import (
    FEATURE_MEANS,
    LATE_FUSIONS,
    FillingFusion,
    MidConcat,
    make_late_fusion,
)
from gblend.networks.model import BlendModel
from gblend.networks.resnet import Trunk
from gblend.networks.resnet3d import last_stages
from gblend.networks.unimodal_head import unimodal_head
from gblend.schemas.heads import FUSED


def make_model(
    modalities: tuple[str, ...],
    classes: int | Mapping[str, int],
    config: ModelConfig,
    *,
    seed: int,
    shapes: Mapping[str, tuple[int, ...]] | None = None,
    stored: Mapping[str, Tensor] | None = None,
    architectures: Mapping[str, Tensor] | None = None,
    settings_version: int = VERSION,
) -> BlendModel:
    """Create the joint model. The seed and pre-trained weights alone decide its parameters (phi^0 in the paper).

    Args:
        modalities: Their names. A model of one modality has a fused head too, which nobody needs.
        classes: Number of classes; with several tasks, the number per task name.
        config: Settings of the models.
        seed: Seed of all random parameters.
        shapes: Per custom modality, the shape of one clip's input, channels first.
        stored: State of a model with the same settings, which the caller loads afterwards. Pre-trained encoders are
            then made without their weights, so nothing is downloaded.
        architectures: The same for the pre-trained encoders of some modalities: the extra state of each.
        settings_version: An earlier version brings its rules, such as ``block_order``
            (`gblend.config.versions`).

    Raises:
        InputError: There is no modality, one comes twice or has no encoder, weights do not fit, or the fusion is not
            possible with these encoders.
    """
    if not modalities or len(set(modalities)) < len(modalities):
        raise InputError(f"a model needs at least one modality, each once, got {list(modalities)}")
    custom_shapes = shapes or {}
    reserved = [name for name in modalities if hasattr(nn.ModuleDict(), name)]
    if reserved:
        raise InputError(
            f"torch has its own use for the name {reserved[0]!r}; give the modality another one "
            "(`gblend column --name`)"
        )
    per_task = {"": classes} if isinstance(classes, int) else dict(classes)
    outputs = sum(per_task.values())
    config = replace(config, **nest_settings(former_rules(settings_version)).get("model", {}))
    with torch.random.fork_rng(devices=[]):
        torch.default_generator.manual_seed(seed)  # torch.manual_seed would also seed all CUDA devices
        encoders = {
            name: make_encoder(
                name,
                config,
                shape=custom_shapes.get(name),
                architecture=(stored or {}).get(f"encoders.{name}._extra_state", (architectures or {}).get(name)),
                traces=stored is None and config.block_order == "forward",
            )
            for name in modalities
        }
        if stored is None:
            _require_used_settings(encoders, config)
        heads: dict[str, nn.Module] = {
            name: unimodal_head(encoder.output_dim, outputs, dropout=config.unimodal_dropout)
            for name, encoder in encoders.items()
        }
        dims = [encoder.output_dim for encoder in encoders.values()]
        if config.fusion == "mid":
            trunks = _require_trunks(encoders)
            starts = {name: trunk.start(config.mid_stages) for name, trunk in trunks.items()}
            ends = {name: trunk.end(config.mid_stages) for name, trunk in trunks.items()}
            fusion: nn.Module = MidConcat(
                last_stages(config, inputs=sum(start.output_dim for start in starts.values()), first=config.mid_stages)
            )
        else:
            starts, ends = encoders, {}
            fusion = make_late_fusion(dims, config)
        heads[FUSED] = fused_head(cast(int, fusion.output_dim), outputs, config, dims)
    has_means = (stored is None and config.has_fitted_start) or f"fusion.{FEATURE_MEANS}" in (stored or {})
    if has_means and isinstance(fusion, FillingFusion):
        fusion.set_means()
    model = BlendModel(encoders=starts, heads=heads, classes=per_task, fusion=fusion, ends=ends)
    if config.fine_tunes_loaded:
        model.fine_tune(config.with_weight_file(modalities), config.encoders)
    if stored is None:
        model.unfreeze_blind_layer(config)
    return model


def _require_used_settings(encoders: Mapping[str, nn.Module], config: ModelConfig) -> None:
    """Raise `InputError` if no encoder uses the settings of custom and pre-trained models."""
    unused = [name for name in config.encoders.paths() if name not in encoders]
    if unused:
        raise InputError(
            f"model.encoders has a model for {', '.join(unused)}, and the run's modalities are "
            f"{', '.join(encoders)}; leave it out, or add the modality"
        )
    changed = [name for name in FINE_TUNING if getattr(config.encoders, name) != getattr(EncodersConfig(), name)]
    if changed and not (config.encoders.pretrained() or config.fine_tunes_loaded):
        raise InputError(
            f"model.encoders.{changed[0]} is for pre-trained encoders, and the run has none; leave it out, or name one "
            "with --model.encoders.rgb or --init"
        )
    if config.encoders.size_px is not None and config.encoders.pretrained() in ((), ("waveform",)):
        raise InputError(
            "model.encoders.size_px is for pre-trained encoders of frames, and the run has none; leave it out"
        )
    for dims, setting in ((3, "visual_weights"), (2, "audio_weights")):
        is_used = any(isinstance(encoder, Trunk) and DIMS[name] == dims for name, encoder in encoders.items())
        if getattr(config, setting) is not None and not is_used:
            raise InputError(
                f"model.{setting} are for a {dims}D trunk, and none of {', '.join(encoders)} has one; leave them out"
            )


def _require_trunks(encoders: Mapping[str, nn.Module]) -> dict[str, Trunk]:
    """Return all encoders after checking that each is a trunk, which can be truncated."""
    trunks = {name: encoder for name, encoder in encoders.items() if isinstance(encoder, Trunk)}
    others = [name for name in encoders if name not in trunks]
    if others:
        raise InputError(
            f"fusion mid cuts trunks in two, and the encoder of {others[0]} is "
            f"{'pre-trained' if isinstance(encoders[others[0]], PretrainedEncoder) else 'a model of your own'}; "
            f"choose a fusion of vectors: {', '.join(LATE_FUSIONS)}"
        )
    return trunks
