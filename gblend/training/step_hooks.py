"""Step hooks: what a method changes in the training. Its methods are called in the order below."""

from collections.abc import Iterable, Mapping

import torch
from torch import Tensor

from gblend.config.overrides import overrides
from gblend.data.batches import Batch
from gblend.networks.model import BlendModel
from gblend.training.hook_arguments import Epoch, ForwardPass, Step


class StepHook:
    """A change of the training. A subclass overrides the methods for the moments that concern it.

    A hook that keeps values between steps must also be a ``torch.nn.Module``. Its parameters are trained without weight
    decay, and its parameters and buffers are saved with the run, so that a resumed run continues exactly. A buffer may
    start as None or change its shape. With several workers, each has a hook of its own, and all call it in every step.
    """

    updates_per_batch: int = 1
    """Number of steps with each batch. Each has its own forward and backward passes, and updates the parameters."""

    def before_epoch(self, epoch: Epoch) -> None:
        """Look at the training clips, and change the model or the sampler. A run that resumes within the epoch does not
        repeat this call.
        """

    def before_step(self, step: Step) -> None:
        """Prepare for a step."""

    def before_forward(self, model: BlendModel, batch: Batch) -> None:
        """As `before_step`, with its model and batch alone."""

    def before_fusion(self, forward: ForwardPass) -> Mapping[str, Tensor]:
        """Return the features that the fusion reads, by modality. The unimodal heads read the unchanged ones."""
        return forward.features

    def loss_weights(self, weights: Mapping[str, float]) -> Mapping[str, float | Tensor]:
        """Return the loss weight of every head for one forward pass. ``weights`` are those of the run.

        A head with the number 0 gets no gradient. ``history.jsonl`` has the mean weights of an epoch.
        """
        return weights

    def after_forward(self, forward: ForwardPass) -> Tensor | float:
        """Return a loss to add, as a mean over the clips of this forward pass. It counts with `ForwardPass.scale`."""
        return 0.0

    def before_backward(self, losses: Mapping[str, Tensor], *, is_last: bool) -> Tensor | float:
        """As `after_forward`, with `ForwardPass.losses` alone. A loss that only the last micro-batch of a step returns
        counts for all of them.
        """
        return 0.0

    def after_backward(self, model: BlendModel, batch: Batch, noise: torch.Generator) -> None:
        """Change the gradients, after the last backward pass. ``noise`` is in the same state on every worker."""


def overriding(hooks: Iterable[StepHook], name: str) -> list[StepHook]:
    """Return the hooks that override a method."""
    return [hook for hook in hooks if overrides(hook, StepHook, name)]
