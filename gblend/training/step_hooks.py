"""Step hooks: what a method changes in the training. Its methods are called in the order below."""

import inspect
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any

import torch
from torch import Tensor

from gblend.config.overrides import IF_HELPER, check_overrides, overrides
from gblend.data.batches import Batch
from gblend.errors import InputError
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
LATER_CALLBACKS = {
    "before_epoch": Epoch,
    "before_step": Step,
    "before_fusion": ForwardPass,
    "after_forward": ForwardPass,
}
"""With the type of their argument. Release 0.2.0 lacked these, so its hooks may have helpers with the same names."""


def overriding(hooks: Iterable[StepHook], name: str) -> list[StepHook]:
    """Return the hooks that override a method."""
    return [hook for hook in hooks if overrides(hook, StepHook, name)]


def check_hook(hook: StepHook) -> None:
    """Raise `InputError` for a callback that gblend cannot call, and let a clash of names fail with its cause.

    That a helper has both the name and the signature of a callback shows only in a call: it cannot use gblend's
    argument, or the hook passes it an argument of its own.
    """
    defined = [
        name
        for name in (*FIRST_CALLBACKS, *LATER_CALLBACKS)
        if getattr(type(hook), name) is not getattr(StepHook, name)
    ]
    unusable = [name for name in defined if not overrides(hook, StepHook, name)]
    # Without any callback, nothing could call a helper.
    if mistakes := [name for name in unusable if name in FIRST_CALLBACKS or unusable == defined]:
        expected = ", ".join(inspect.signature(getattr(StepHook, mistakes[0])).parameters)
        raise InputError(f"{type(hook).__name__}.{mistakes[0]} must take the arguments ({expected})")
    check_overrides(hook, StepHook)
    if any(name in FIRST_CALLBACKS for name in defined):
        for name, kind in LATER_CALLBACKS.items():
            if name not in vars(hook) and overrides(hook, StepHook, name):
                clash = f"gblend calls {type(hook).__name__}.{name} with a gblend.{kind.__name__}; {IF_HELPER}"
                vars(hook)[name] = partial(_call_checked, getattr(hook, name), kind, clash)


def _call_checked(method: Callable[..., Any], kind: type, clash: str, /, *given: Any, **named: Any) -> Any:
    if not any(isinstance(argument, kind) for argument in (*given, *named.values())):
        raise InputError(f"a hook calls one of its callbacks with other arguments: {clash}")
    try:
        return method(*given, **named)
    except (AttributeError, KeyError, TypeError) as error:
        error.add_note(clash)
        raise
