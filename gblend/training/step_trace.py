"""What a training step leaves for the log. Tensors and times stay on the device, so that no step waits for a GPU."""

import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar

import torch
from torch import Tensor

Item = TypeVar("Item")

Mark = Any
"""A moment: seconds, or a CUDA event."""


@dataclass(frozen=True, kw_only=True, slots=True)
class LossTerms:
    """The losses of one forward pass on this worker."""

    heads: tuple[str, ...]
    values: tuple[Tensor, Tensor, Tensor]
    """The result, the weights and the counts of `gblend.training.loss.weighted_losses`, each float32 (heads)."""


@dataclass(frozen=True, kw_only=True, slots=True)
class StepOutcome:
    """The step of one model."""

    terms: Sequence[LossTerms]
    clipped_by: Tensor | None
    """Norm of the gradient over its limit; None without a limit. Above 1, the gradient was divided by it."""


@dataclass(frozen=True, kw_only=True, slots=True)
class StepTrace:
    """The step of all models that share a batch."""

    outcomes: Sequence[StepOutcome]
    epoch: float
    """Finished epochs after it."""
    learning_rate: float
    clips: int
    """Size of the batch on all workers together."""
    marks: tuple[Mark, Mark, Mark]
    """When the batch was requested, when it arrived, and when the step ended."""


def mark(device: torch.device) -> Mark:
    """Return the moment at which a device finishes the work that it has got so far.

    So loading that overlaps the queued work of a GPU does not count as waiting.
    """
    if device.type != "cuda":
        return time.perf_counter()
    event: Any = torch.cuda.Event(enable_timing=True)
    event.record(torch.cuda.current_stream(device))
    return event


def has_passed(moment: Mark) -> bool:
    """Return whether the device has reached a mark, without waiting for it."""
    return isinstance(moment, float) or moment.query()


def seconds_between(start: Mark, end: Mark) -> float:
    """Return the time between two marks. It waits if the device has not reached the second."""
    if not has_passed(end):
        end.synchronize()
    return end - start if isinstance(start, float) else start.elapsed_time(end) / 1000


def with_marks(items: Iterable[Item], device: torch.device) -> Iterator[tuple[Item, Mark, Mark]]:
    """Yield each item with the moments at which it was requested and arrived."""
    requested = mark(device)
    for item in items:
        yield item, requested, mark(device)
        requested = mark(device)
