"""The checksums of releases up to 0.2.0, which hashed the names of parameters together with their values."""

import re
from collections.abc import Callable, Iterable, Mapping

from torch import nn

from gblend.networks.backbones.parameter_names import published_names

FORMER_OF_PRESETS: Mapping[str, tuple[str, ...]] = {
    # facebook/dinov2-small, with transformers up to 5.17 and from 5.18 on
    "3a697b872089933d345fd71087af86e85ff31886cf1e2654763dc1884ef2af27": (
        "43a683f23870ad9184beba78882b8a25f471619f27e3d60b9fb6474df0982a1c",
        "edc7d24e6fb381c434b2d4faed7b48d49a6989434a406defd5025b924022f36a",
    ),
    # the encoder of openai/whisper-tiny
    "dfc55edbac05fe0230ae9177d8d93fd9152bef267ba15fe0afe3fcd2e032613d": (
        "76dad0bff1cd8aa4e0d1185005ab830385d27724fc753270ce25e5986c33a7f1",
    ),
}
"""Checksums that 0.2.0 stored for the default encoders of `auto`, by today's. They outlast later renamings."""


def former_checksums(network: nn.Module, checksum: str, digest: Callable[..., str]) -> tuple[str, ...]:
    """Return the ``digest`` of a model's named tensors, with each set of names that they may have had."""
    renamed = published_names(network)
    state = {renamed.get(name, name): value for name, value in network.state_dict().items()}
    orders = {tuple(state), tuple(in_former_order(state))} if renamed else ()
    published = (digest((name, state[name]) for name in names) for names in orders)
    return tuple(sorted({digest(network.state_dict().items()), *published, *FORMER_OF_PRESETS.get(checksum, ())}))


def in_former_order(names: Iterable[str]) -> list[str]:
    """Sort published names as ViT and its relatives had them before their renaming: the norms of a layer come last.

    >>> in_former_order(["cls", "layer.0.layernorm_before.bias", "layer.0.output.bias", "layer.1.output.bias"])
    ['cls', 'layer.0.output.bias', 'layer.0.layernorm_before.bias', 'layer.1.output.bias']
    """
    layers: dict[str, list[str]] = {}
    for name in names:
        layer = re.match(r".*?\.\d+\.", name)
        layers.setdefault(layer[0] if layer else name, []).append(name)
    return [name for layer in layers.values() for name in sorted(layer, key=lambda name: ".layernorm_" in name)]
