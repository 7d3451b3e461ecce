"""Computes the frozen blocks of pre-trained encoders once for each input, for studies with many runs on few clips.

Frozen blocks are in eval mode, so their output depends on the frame or the audio alone. Only rounding differs.
"""

import hashlib
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any
from unittest import mock

import torch
from torch import Tensor, nn

from gblend.networks import encoders
from gblend.networks.backbones.encoder import PretrainedEncoder, make_pretrained_encoder, repeated_blocks


@dataclass(kw_only=True)
class FrozenBlocks:
    """The outputs of frozen transformer blocks in this process. All runs must have the same encoders."""

    last_blocks: int
    """Number of blocks that some runs train. The blocks before them are cached separately."""
    saved_s: float = 0.0
    """CPU time that the cached outputs took when they were computed, counted at each reuse."""
    _outputs: dict[tuple[str, bytes], tuple[Tensor, float]] = field(default_factory=dict)

    @contextmanager
    def in_use(self) -> Iterator[None]:
        """Let all pre-trained encoders that are made in a ``with`` block use the cache."""

        def make(*args: Any, **options: Any) -> PretrainedEncoder:
            return self._attach(make_pretrained_encoder(*args, **options))

        with mock.patch.object(encoders, "make_pretrained_encoder", make):
            yield

    def _attach(self, encoder: PretrainedEncoder) -> PretrainedEncoder:
        digests: list[bytes] = []

        def note_inputs(_: nn.Module, inputs: tuple[Tensor]) -> None:
            digests[:] = [hashlib.blake2b(each.numpy().tobytes()).digest() for each in inputs[0]]

        encoder.network.register_forward_pre_hook(note_inputs)
        blocks = [*repeated_blocks(encoder.network).items()]
        for part in (blocks[: -self.last_blocks], blocks[-self.last_blocks :]):
            if part and not any(each.requires_grad for _, block in part for each in block.parameters()):
                (name, first), *others = part
                first.forward = self._cached(name, [block.forward for _, block in part], digests)
                for _, block in others:
                    block.forward = lambda states, *_, **__: states
        return encoder

    def _cached(self, name: str, forwards: Sequence[Callable[..., Tensor]], digests: list[bytes]) -> Any:
        def forward(states: Tensor, *args: Any, **options: Any) -> Tensor:
            known = [self._outputs.get((name, digest)) for digest in digests]
            self.saved_s += sum(each[1] for each in known if each)
            if new := [at for at, each in enumerate(known) if each is None]:
                start_s, outputs = time.process_time(), states[new]
                for each in forwards:
                    outputs = each(outputs, *args, **options)
                cost_s = (time.process_time() - start_s) / len(new)
                self._outputs |= {(name, digests[at]): (row, cost_s) for at, row in zip(new, outputs, strict=True)}
            return torch.stack([self._outputs[name, digest][0] for digest in digests])

        return forward
