"""Step hooks: what a method changes in the training. Its methods are called in the order below."""

import inspect
from collections.abc import Iterable, Mapping
from functools import cache

import torch
from torch import Tensor

from gblend.config.overrides import names_used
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


FIRST_CALLBACKS = ("before_forward", "loss_weights", "before_backward", "after_backward")
LATER_CALLBACKS = ("before_epoch", "before_step", "before_fusion", "after_forward")
"""Release 0.2.0 lacked these, so its hooks may have helpers with the same names."""


def overriding(hooks: Iterable[StepHook], name: str) -> list[StepHook]:
    """Return the hooks that override a method."""
    return [
        hook
        for hook in hooks
        if getattr(getattr(hook, name), "__func__", None) is not getattr(StepHook, name)
        and not _is_helper(type(hook), name)
    ]


@cache
def _is_helper(hook: type, name: str) -> bool:
    """Whether a hook calls this method itself, where it cannot have the argument that gblend would pass."""
    method = inspect.getattr_static(hook, name)
    if name not in LATER_CALLBACKS or not inspect.isfunction(method):
        return False
    try:
        inspect.signature(method).bind("self", "argument")
    except TypeError:
        return any(name in names_used(each) for each in hook.__mro__)
    return any(name in names_used(getattr(hook, callback)) for callback in FIRST_CALLBACKS)
