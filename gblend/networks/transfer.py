"""Start a model from a trained one: copy the parameters that fit."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import cast

import torch
from torch import Tensor, nn

from gblend.networks.average import BothLogits
from gblend.networks.backbones.encoder import EXTRA_STATE
from gblend.networks.fusion import FEATURE_MEANS, FillingFusion
from gblend.networks.model import AddedLogits, BlendModel
from gblend.networks.resnet3d import RENORMALIZATION
from gblend.schemas import Task
from gblend.schemas.heads import FUSED

DERIVED = (EXTRA_STATE, "segments", FEATURE_MEANS)
"""Entries of a state dict that follow from the architecture, from the length of the sequences that are pooled, or from
the features. They do not decide whether a layer fits."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Transfer:
    """The parts of a model that were copied from a source model."""

    encoders: tuple[str, ...]
    partial_encoders: tuple[str, ...]
    """Encoders of which only some layers fit."""
    heads: tuple[str, ...]
    """Heads whose hidden layers were copied, and the rows of the last layer for the classes that both models know."""


def class_rows(tasks: Iterable[Task], source_tasks: Iterable[Task]) -> dict[int, int]:
    """Return, by row of a last layer, the source's row for the same class. The name of an only task does not matter.

    >>> new, old = (Task(name=letters, kind="single", classes=tuple(letters)) for letters in ("bc", "ab"))
    >>> class_rows([new], [old])
    {0: 1}
    """
    both = [*tasks], [*source_tasks]
    has_names = max(map(len, both)) > 1
    new, old = ([(task.name * has_names, task.kind, name) for task in each for name in task.classes] for each in both)
    known = {key: row for row, key in enumerate(old)}
    return {row: known[key] for row, key in enumerate(new) if key in known}


@torch.no_grad()
def transfer(model: BlendModel, source: BlendModel, *, modalities: Iterable[str], rows: Mapping[int, int]) -> Transfer:
    """Copy the encoders of some modalities into a new joint model, and the heads that then read the same features."""
    fractions = {name: copy_fitting(model.whole_encoder(name), source.whole_encoder(name)) for name in modalities}
    encoders = tuple(name for name, fraction in fractions.items() if fraction == 1)
    heads = [n for n in encoders if n in source.heads and _copy_head(model.heads[n], source.heads[n], rows)]
    if FUSED in source.heads and encoders == model.modalities == source.modalities:
        fusion, head = source.fusion, source.heads[FUSED]
        fusion, head = (fusion.fusion, fusion.head) if isinstance(fusion, BothLogits) else (fusion, head)
        assert model.fusion is not None
        assert fusion is not None
        if type(fusion) is type(model.fusion) and copy_fitting(model.fusion, fusion) == 1:
            if isinstance(fusion, FillingFusion) and fusion.feature_means is not None:
                cast(FillingFusion, model.fusion).set_means(fusion.feature_means)
            heads += [FUSED] * _copy_head(
                model.heads[FUSED], head.head if isinstance(head, AddedLogits) else head, rows
            )
    partial = tuple(name for name, fraction in fractions.items() if 0 < fraction < 1)
    return Transfer(encoders=encoders, partial_encoders=partial, heads=tuple(heads))


def copy_fitting(module: nn.Module, source: nn.Module) -> float:
    """Copy the layers with the same names and shapes, and return their fraction of the layers of the larger module."""
    new, old = _layers(module), _layers(source)
    fitting = [name for name in new if _shapes(new[name]) == _shapes(old.get(name, {}))]
    state = module.state_dict()  # Unlike a plain dictionary, it has the versions of PyTorch's modules.
    state.clear()
    state.update({key: values for name in fitting for key, values in old[name].items()})
    module.load_state_dict(state, strict=False)
    return len(fitting) / max(len(new), len(old)) if new or old else 1.0


def _layers(module: nn.Module) -> dict[str, dict[str, Tensor]]:
    layers: dict[str, dict[str, Tensor]] = {}
    for name, values in module.state_dict().items():
        if not name.endswith(DERIVED):
            layers.setdefault(name.rpartition(".")[0], {})[name] = values
    return layers


def _shapes(layer: Mapping[str, Tensor]) -> dict[str, torch.Size]:
    # A new layer gets this buffer when it is loaded.
    return {name: values.shape for name, values in layer.items() if not name.endswith(RENORMALIZATION)}


def _copy_head(head: nn.Module, source: nn.Module, rows: Mapping[int, int]) -> bool:
    """Copy the hidden layers and the ``rows`` of the last layer.

    Return False if the heads differ in more than classes.
    """
    new, old = [*head.parameters()], [*source.parameters()]
    if [each.shape[1:] for each in new] != [each.shape[1:] for each in old]:
        return False
    for values, stored in zip(new[:-2], old[:-2], strict=True):
        values.copy_(stored)
    for values, stored in zip(new[-2:], old[-2:], strict=True):
        values[[*rows]] = stored[[*rows.values()]]
    return True
