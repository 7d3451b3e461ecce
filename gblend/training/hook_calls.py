"""Call the hooks of a forward pass, and check and scale what they return."""

from collections.abc import Mapping, Sequence
from dataclasses import replace

from torch import Tensor

from gblend.errors import InputError
from gblend.training.hook_arguments import ForwardPass
from gblend.training.step_hooks import StepHook, overriding


class FusionHooks:
    """Passes the features through `StepHook.before_fusion`, and keeps those of the encoders in ``forward``."""

    def __init__(self, hooks: Sequence[StepHook], forward: ForwardPass) -> None:
        self._hooks, self.forward = hooks, forward

    def __call__(self, features: Mapping[str, Tensor]) -> Mapping[str, Tensor]:
        """Return the features for the fusion, in the order of the encoders."""
        self.forward = replace(self.forward, features=dict(features))
        for hook in overriding(self._hooks, "before_fusion"):
            changed = hook.before_fusion(replace(self.forward, features=dict(features)))
            if not isinstance(changed, Mapping) or changed.keys() != features.keys():
                got = ", ".join(map(str, changed)) if isinstance(changed, Mapping) else type(changed).__name__
                raise InputError(
                    f"{type(hook).__name__}.before_fusion must return a dictionary with the features of "
                    f"{', '.join(features)}; got {got}"
                )
            features = {name: changed[name] for name in features}
        return features


class HookLosses:
    """Adds the losses of hooks to those of the forward passes of one step, so that each counts once for the batch."""

    def __init__(self, hooks: Sequence[StepHook]) -> None:
        self._hooks = hooks
        self._scale = 0.0
        self._with_earlier_loss: set[int] = set()

    def add_to(self, loss: Tensor, forward: ForwardPass, *, is_last: bool) -> Tensor:
        """Return the loss of a forward pass with those of all hooks."""
        self._scale += forward.scale
        for index, hook in enumerate(self._hooks):
            if (added := _loss_of(hook, "after_forward", forward)) is not None:
                loss = loss + added * forward.scale
            added = _loss_of(hook, "before_backward", forward.losses, is_last=is_last)
            if added is not None:
                is_for_step = is_last and index not in self._with_earlier_loss
                loss = loss + added * (self._scale if is_for_step else forward.scale)
                self._with_earlier_loss.add(index)
        return loss


def _loss_of(hook: StepHook, method: str, argument: object, **keywords: object) -> Tensor | None:
    """Return the loss of a hook; None if it is a plain number or nothing, which has no gradient."""
    loss = getattr(hook, method)(argument, **keywords)
    if not isinstance(loss, Tensor):
        return None
    if loss.numel() != 1:
        raise InputError(
            f"{type(hook).__name__}.{method} must return the mean loss of the clips; got shape {tuple(loss.shape)}"
        )
    return loss
