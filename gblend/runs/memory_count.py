"""Count the memory that a worker needs on its GPU, by running a step on meta tensors, which have no values."""

import copy
import weakref
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import torch
import torch.nn.functional as F
from torch import Tensor
from torch.utils._python_dispatch import TorchDispatchMode

from gblend.config import TrainConfig
from gblend.data.empty_inputs import MEASURED_CLIPS
from gblend.networks.model import BlendModel
from gblend.networks.resnet import Trunk
from gblend.training.forward_pass import MEASURE_BATCH, clips_to_measure

CONTEXT_BYTES = 2 * 2**30
"""Allowance for the CUDA context, NCCL and the workspace of cuDNN."""

FRAGMENTATION = 1.1

TRAINED_COPIES = 3.5
"""Copies of a trained parameter, besides the optimizer's moments.
These are the parameter, its gradient, the bucket of DistributedDataParallel, and autocast's copy."""

MODELS = 3
"""Copies of the model: the probes of `online` add two.
They always count, so that methods can be added later."""


@dataclass(frozen=True, kw_only=True, slots=True)
class MemoryCount:
    """Memory of one model in fp32.

    All byte counts but ``model_bytes`` are per clip.
    """

    model_bytes: float
    """Parameters with their gradients and the optimizer."""
    input_bytes: int
    training_bytes: float
    measuring_bytes: float
    bf16_factor: float
    """The fraction of ``training_bytes`` that remains with mixed precision."""
    input_copies: int = 1
    """Copies of a training batch in memory.
    Mixup also holds the partner clips and the mixed batch."""

    def peak_bytes(self, *, clips: int, micro_batches: int, precision: str, gpu_bytes: int) -> float:
        """Return the peak memory of a worker with this number of clips in a step, on a GPU of this size."""
        factor = self.bf16_factor if precision == "bf16" else 1.0
        training = (
            self.input_copies * clips * self.input_bytes + -(-clips // micro_batches) * factor * self.training_bytes
        )
        measured = min(MEASURE_BATCH, clips_to_measure(input_bytes=self.input_bytes, gpu_bytes=gpu_bytes))
        measuring = measured * (self.input_bytes + self.measuring_bytes)
        return CONTEXT_BYTES + FRAGMENTATION * (MODELS * self.model_bytes + max(training, measuring))


def count_memory(
    model: BlendModel, inputs: Mapping[str, Tensor], config: TrainConfig, *, copies: int = 1
) -> MemoryCount:
    """Count the memory of a model, which must not be trained afterwards.

    A method may have ``copies`` of its encoders.
    """
    try:
        training, measuring = _peaks(
            copy.deepcopy(model).to("meta"), {name: x.to("meta") for name, x in inputs.items()}
        )
    except (RuntimeError, TypeError):  # An encoder reads the values of its tensors, so it has to compute them.
        training, measuring = _peaks(model, inputs)
    per_trained = TRAINED_COPIES + (2 if config.optim.name in ("adam", "adamw") else 1)
    return MemoryCount(
        model_bytes=sum(each.nbytes * (per_trained if each.requires_grad else 1) for each in model.parameters()),
        input_bytes=sum(values[0].nbytes for values in inputs.values()),
        input_copies=3 if config.input.mixup_alpha else 1,
        training_bytes=copies * training / MEASURED_CLIPS,
        measuring_bytes=measuring / MEASURED_CLIPS,
        # Autocast ignores meta tensors. It halves the maps of a ResNet, but keeps LayerNorm and softmax in fp32.
        bf16_factor=0.5 if all(isinstance(encoder, Trunk) for encoder in model.encoders.values()) else 0.75,
    )


def _peaks(model: BlendModel, inputs: Mapping[str, Tensor]) -> tuple[int, int]:
    """Return the bytes of the activations of a training step, and of a measurement."""
    for parameter in (each for each in model.parameters() if each.requires_grad):
        parameter.grad = torch.zeros_like(parameter)
    existing = [*model.parameters(), *model.buffers(), *(p.grad for p in model.parameters() if p.grad is not None)]
    with torch.random.fork_rng(devices=[]), _fused_attention():
        with _PeakBytes(existing) as measuring, torch.no_grad():
            model.eval()(inputs)
        with _PeakBytes(existing) as training, torch.enable_grad():
            torch.stack([logits.sum() for logits in model.train()(inputs).values()]).sum().backward()
    return training.peak, measuring.peak


@contextmanager
def _fused_attention() -> Iterator[None]:
    """Give meta tensors the fused attention of GPUs. By default, they keep a weight for each pair of tokens.

    A `TorchFunctionMode` would miss the call inside of `torch.nn.MultiheadAttention`.
    """
    usual = F.scaled_dot_product_attention

    def attend(
        query: Tensor, key: Tensor, value: Tensor, attn_mask: Tensor | None = None, *rest: Any, **named: Any
    ) -> Tensor:
        has_kernel = query.dim() == 4 and query.shape[:2] == key.shape[:2] and key.shape == value.shape
        if query.is_meta and has_kernel and not (attn_mask is not None and attn_mask.requires_grad):
            return torch.ops.aten._scaled_dot_product_flash_attention_for_cpu(query, key, value, attn_mask=attn_mask)[0]
        return usual(query, key, value, attn_mask, *rest, **named)

    F.scaled_dot_product_attention = attend
    try:
        yield
    finally:
        F.scaled_dot_product_attention = usual


class _PeakBytes(TorchDispatchMode):
    """Tracks the peak bytes held by the results of operations, without views of existing tensors."""

    def __init__(self, existing: list[Tensor]) -> None:
        super().__init__()
        self.peak, self._live = 0, {id(each.untyped_storage()): 0 for each in existing}

    def __torch_dispatch__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        results = func(*args, **(kwargs or {}))
        for each in results if isinstance(results, tuple | list) else [results]:
            if isinstance(each, Tensor) and id(storage := each.untyped_storage()) not in self._live:
                self._live[id(storage)] = storage.nbytes()
                weakref.finalize(storage, self._live.pop, id(storage))
        self.peak = max(self.peak, sum(self._live.values()))
        return results
