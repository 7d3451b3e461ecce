"""Read the outputs of a model's blocks, whichever library it comes from. Later blocks are not computed."""

import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from torch import Tensor, nn

from gblend.errors import InputError
from gblend.networks.backbones.encoder import repeated_blocks

_of_thread = threading.local()
"""Has the outputs of the current pass. As an attribute, it would keep an encoder from being copied or pickled."""


class _EnoughError(Exception):
    """Ends a forward pass after the last block that is needed."""


class LayerOutputs:
    """Some layers of a model. A layer is one of its repeated blocks, counted from 1.

    The last layer stands for the model's own output, with its final norm and pooling. So does an empty ``layers``.
    ``pool`` converts the output of any other block, at once, because the next block may overwrite it. The model keeps
    the hooks, so it must only run through `compute`.
    """

    def __init__(self, network: Any, layers: Sequence[int], *, pool: Callable[[Tensor], Tensor], name: str) -> None:
        blocks = list(repeated_blocks(network).values()) if layers and isinstance(network, nn.Module) else []
        if layers and layers[-1] > len(blocks):
            allowed = f"choose from 1 to {len(blocks)}" if blocks else "leave --layers out"
            raise InputError(f"layers has {layers[-1]}, and {name} has {len(blocks)} layers; {allowed}")
        self._pool = pool
        for layer in layers:
            if layer < len(blocks):
                blocks[layer - 1].register_forward_hook(partial(self._record, is_last=layer == layers[-1]))

    def compute(self, forward: Callable[[], Tensor]) -> list[Tensor]:
        """Call ``forward``, which runs the model, and return the output of every layer. Threads may do so at once."""
        outputs = _of_thread.outputs = list[Tensor]()
        try:
            with suppress(_EnoughError):
                outputs.append(forward())
        finally:
            del _of_thread.outputs
        return outputs

    def _record(self, _block: nn.Module, _inputs: Any, output: Any, *, is_last: bool) -> None:
        _of_thread.outputs.append(self._pool(output if isinstance(output, Tensor) else output[0]))
        if is_last:
            raise _EnoughError


def mean_over_positions(values: Tensor) -> Tensor:
    """Return (n, channels) of tokens (n, position, channels), or of square maps with the channels first or last.

    >>> import torch
    >>> [mean_over_positions(torch.ones(shape)).shape[1] for shape in [(2, 50, 8), (2, 8, 7, 7), (2, 7, 7, 8)]]
    [8, 8, 8]
    """
    if values.ndim == 3:
        return values.float().mean(dim=1)
    are_channels_last = values.shape[1] == values.shape[2] != values.shape[3]
    return values.float().mean(dim=(1, 2) if are_channels_last else (2, 3))
