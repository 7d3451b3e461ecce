"""Describe for the log which layers of the pre-trained encoders a run trains."""

from torch import nn

from gblend.config import EncodersConfig
from gblend.networks.flow_kernels import first_weight
from gblend.networks.model import BlendModel

WHOLE = {"all": "all layers", "norms": "all norms"}


def describe_trained_layers(model: BlendModel, config: EncodersConfig) -> list[str]:
    """Return a line for each pre-trained encoder. Layers are named as in the checkpoint, after the encoder's prefix."""
    lines = []
    for modality in model.pretrained_modalities:
        encoder = model.whole_encoder(modality)
        trained = sum(each.numel() for each in encoder.parameters() if each.requires_grad)
        if not trained:
            lines.append(f"the encoder of {modality} is frozen")
            continue
        total = sum(each.numel() for each in encoder.parameters())
        layers = WHOLE.get(config.trained) or ", ".join(name.removeprefix("network.") for name in _trained(encoder))
        if config.trained == "norms" and modality == "flow" and _trains_first_layer(encoder):
            layers += " and the first layer"
        line = f"the encoder of {modality} trains {trained:,} of {total:,} parameters: {layers or WHOLE['all']}"
        has_statistics = any(getattr(part, "track_running_stats", False) for part in encoder.modules())
        if has_statistics and model.keeps_measured_features:
            line += "; BatchNorm keeps its statistics"
        lines.append(line)
    return lines


def _trains_first_layer(encoder: nn.Module) -> bool:
    parameters = dict(encoder.named_parameters())
    name = first_weight(parameters)
    return name is not None and parameters[name].requires_grad


def _trained(module: nn.Module, prefix: str = "") -> list[str]:
    """Name the largest modules inside a module whose parameters are all trained, and the other trained parameters."""
    names = [prefix + name for name, each in module.named_parameters(recurse=False) if each.requires_grad]
    for name, child in module.named_children():
        is_trained = [each.requires_grad for each in child.parameters()]
        names += [prefix + name] if is_trained and all(is_trained) else _trained(child, f"{prefix}{name}.")
    return names
