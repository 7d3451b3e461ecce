"""Tells a new model from the one that a training has had so far, without keeping either alive."""

import weakref

from torch import nn


class KnownModel:
    """The parameters of a model at one time, by identity."""

    def __init__(self, network: nn.Module) -> None:
        self._all = [weakref.ref(parameter) for parameter in network.parameters()]
        self._trainable = [weakref.ref(parameter) for parameter in _trainable(network)]

    def is_replaced_by(self, network: nn.Module) -> bool:
        """Whether a model has none of these parameters, or trains new ones in place of some that were trained.

        So two models differ also if they share an encoder. A model stays the same if it is wrapped, frozen or extended.
        """
        before, now = {id(known()) for known in self._all}, set(map(id, network.parameters()))
        has_new = any(id(parameter) not in before for parameter in _trainable(network))
        has_lost = any(id(known()) not in now for known in self._trainable)
        return before.isdisjoint(now) or (has_new and has_lost)


def _trainable(network: nn.Module) -> list[nn.Parameter]:
    """Offloaded parameters are on the meta device, and are new objects after every forward pass."""
    return [parameter for parameter in network.parameters() if parameter.requires_grad and not parameter.is_meta]
