"""Step hooks: what a method changes in the training step. `gblend.training.step` calls them in the order below."""

from collections.abc import Mapping

import torch
from torch import Tensor

from gblend.data.batches import Batch
from gblend.networks.model import BlendModel


class StepHook:
    """A change of the training step. A subclass overrides the methods for the moments that concern it.

    A hook that keeps values between steps must also be a ``torch.nn.Module``. Its parameters are trained without weight
    decay, and its parameters and buffers are saved with the run, so that a resumed run continues exactly. With several
    workers, each has a hook of its own, and all call it in every step.
    """

    def before_forward(self, model: BlendModel, batch: Batch) -> None:
        """Prepare for a step, before its first forward pass. ``batch`` is this worker's part of the batch."""

    def loss_weights(self, weights: Mapping[str, float]) -> Mapping[str, float | Tensor]:
        """Return the loss weight of every head for one forward pass. ``weights`` are those of the run."""
        return weights

    def before_backward(self, losses: Mapping[str, Tensor], *, is_last: bool) -> Tensor | float:
        """Return what to add to the loss of a forward pass, given its weighted losses by head."""
        return 0.0

    def after_backward(self, model: BlendModel, batch: Batch, noise: torch.Generator) -> None:
        """Change the gradients, after the last backward pass. ``noise`` is in the same state on every worker."""
