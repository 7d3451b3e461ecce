"""What is trained, and how far it is: models with their loss weights, optimizers and random generators.

A `TrainState` goes through `gblend.training.loop`, which updates it after every step. Checkpoints hold its
``state_dict``, as plain values: tensors, numbers, text, lists and dictionaries. Reading such values back runs no code
(`torch.load` with ``weights_only``). A state is a flat dictionary. Its keys are fixed names joined by dots; names from
users occur only inside the values.

Parameters, optimizers and records are the same on every worker. Buffers (BatchNorm's statistics, which are averaged
only at the end of an epoch) and random generators differ, so each worker saves its own; `PER_WORKER` tells them from
the others.
"""

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import torch
from torch import Tensor, nn

from gblend.errors import InputError
from gblend.networks.model import BlendModel
from gblend.schemas.heads import FUSED, branches_of
from gblend.training.epoch_means import EpochMeans
from gblend.training.loss import trained_heads
from gblend.training.step_hooks import StepHook, overriding
from gblend.training.step_trace import StepTrace

State = dict[str, Any]
"""Values by dotted name. Tensors are not copied, so write a state before the next step."""

APPENDED = "appended"
"""Key of a list of states that only grows. Each of its items is saved once."""

PER_WORKER = ("buffers", "generators")
"""Last parts of the names of values that differ between workers."""

RATE_FACTOR = "lr_scale"
"""Key of an optimizer's group of parameters: its learning rate relative to that of the run. Without it, 1."""

MODALITY = "weighted_modality"
"""Key of a group with the parameters of one encoder, whose learning rate follows the loss weight of this modality."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Learner:
    """A model to train, with its loss weights and its optimizer."""

    model: BlendModel
    """Model on its device, the same on every worker. A part with only frozen parameters also keeps its buffers."""
    weights: Mapping[str, float]
    """Loss weight of every head of ``model``. Empty until the run has decided them."""
    optimizer: torch.optim.Optimizer
    """Optimizer of the parameters of the model and of the hooks."""
    hooks: Sequence[StepHook] = ()
    """What the method changes in every step, in this order."""
    loss_weights: EpochMeans = field(default_factory=EpochMeans)
    """Loss weights in the current epoch, if hooks change them."""
    values: EpochMeans = field(default_factory=EpochMeans)
    """What hooks have recorded in the current epoch."""

    @property
    def possible_heads(self) -> list[str]:
        """Heads that a step may train: those with a weight, or all if hooks change the weights."""
        return list(self.weights) if overriding(self.hooks, "loss_weights") else trained_heads(self.weights)

    def has_finite_branch(self) -> bool:
        """Return whether a trained head, and all that it reads, has finite parameters. This waits for a GPU."""
        model = self.model
        for branch in branches_of(self.possible_heads):
            encoders = [encoder for name, encoder in model.encoders.items() if branch in (name, FUSED)]
            parameters = model.parameters_of(branch).union(*(encoder.parameters() for encoder in encoders))
            if are_finite(each for each in parameters if each.requires_grad):
                return True
        return False

    def mean_weights(self) -> dict[str, float]:
        """Return the mean loss weights of the current epoch."""
        return self.loss_weights.values() or dict(self.weights)

    def weights_after_hooks(self) -> Mapping[str, float | Tensor]:
        """Return the loss weights of the next forward pass, after all hooks."""
        weights: Mapping[str, Any] = self.weights
        for hook in overriding(self.hooks, "loss_weights"):
            weights = hook.loss_weights(weights)
            if not self.weights.keys() <= weights.keys():
                raise InputError(
                    f"{type(hook).__name__}.loss_weights must return a weight for each of {', '.join(self.weights)}; "
                    f"got {', '.join(map(str, weights))}"
                )
        return weights


@dataclass(kw_only=True)
class TrainState:
    """Models trained on the same batches, with their position. It decides the rest of the training."""

    learners: Sequence[Learner]
    epoch: int = 0
    """Finished epochs, on the scale of `gblend.training.loop.EpochRange`."""
    step: int = 0
    """Finished steps of the current epoch."""
    generators: list[list[Tensor]] = field(default_factory=list)
    """States of the random generators of each learner on this worker. Empty at the start of an epoch, and if training
    continues with another number of workers; the generators are then seeded anew."""
    sample_weights: Tensor | None = None
    """How often the current epoch draws each clip, if a hook has changed that (`gblend.Epoch.sample_weights`)."""
    last_step: StepTrace | None = None
    """For the log. It is not saved."""
    has_diverged: bool = False
    """If set, the loop skips all further steps."""

    def state_dict(self) -> State:
        """Return all values that the rest of the training depends on, besides the settings."""
        state: State = {"position": [self.epoch, self.step], "generators": self.generators}
        if self.sample_weights is not None:
            state["sample_weights"] = self.sample_weights
        for index, learner in enumerate(self.learners):
            if learner.hooks:
                state[f"{index}.means"] = [learner.loss_weights.state_dict(), learner.values.state_dict()]
            state[f"{index}.parameters"] = _values(learner.model.named_parameters())
            state[f"{index}.buffers"] = _values(learner.model.named_buffers())
            state[f"{index}.optimizer"] = learner.optimizer.state_dict()
            for name, hook in _stateful_hooks(learner).items():
                state[f"{index}.{name}"] = _values(hook.named_parameters())
                state[f"{index}.{name}.buffers"] = _values(hook.named_buffers())
        return state

    def load_state_dict(self, state: State) -> None:
        """Restore the training from `state_dict`, in place. The learners must have been created in the same way."""
        self.epoch, self.step = state["position"]
        self.generators, self.sample_weights = state["generators"], state.get("sample_weights")
        for index, learner in enumerate(self.learners):
            for means, saved in zip(
                (learner.loss_weights, learner.values), state.get(f"{index}.means", ()), strict=False
            ):
                means.sums, means.counts = dict(saved["sums"]), dict(saved["counts"])
            _fill(learner.model.named_parameters(), state[f"{index}.parameters"])
            _fill(learner.model.named_buffers(), state[f"{index}.buffers"])
            learner.optimizer.load_state_dict(state[f"{index}.optimizer"])
            _match_memory_formats(learner.optimizer)
            for name, hook in _stateful_hooks(learner).items():
                _fill(hook.named_parameters(), state[f"{index}.{name}"])
                buffers = state[f"{index}.{name}.buffers"]
                _resize_buffers(hook, buffers, next(learner.model.parameters()).device)
                _fill(hook.named_buffers(), buffers)

    def progress_text(self, start_epoch: int, epochs: int) -> str:
        """Describe how much of these epochs is done.

        >>> TrainState(learners=[], epoch=5, step=40).progress_text(4, 3)
        '1 of 3 epochs and 40 steps'
        >>> TrainState(learners=[], epoch=5, step=1).progress_text(4, 3)
        '1 of 3 epochs and 1 step'
        """
        steps = f" and {self.step} step{'s' if self.step > 1 else ''}" if self.step else ""
        return f"{self.epoch - start_epoch} of {epochs} epochs{steps}"


def are_finite(tensors: Iterable[Tensor]) -> bool:
    """Return whether all values are finite. This waits for a GPU once."""
    floats = [each.detach() for each in tensors if each.is_floating_point() and each.numel()]
    return bool(nn.utils.get_total_norm(floats, math.inf).isfinite())


def _stateful_hooks(learner: Learner) -> dict[str, nn.Module]:
    """Return the hooks that have parameters or buffers, by their name in a state."""
    modules = [hook for hook in learner.hooks if isinstance(hook, nn.Module)]
    return {f"learned{number or ''}": hook for number, hook in enumerate(modules)}


def with_prefix(name: str, state: State) -> State:
    """Add a prefix to all names, to store the state as a part of a larger one.

    >>> with_prefix("run", {"position": [2, 0]})
    {'run.position': [2, 0]}
    """
    return {f"{name}.{key}": value for key, value in state.items()}


def without_prefix(state: State, name: str) -> State:
    """Select the part of a state with this prefix and remove the prefix. The result is empty if there is no such part.

    >>> without_prefix({"run.position": [2, 0], "refit.position": [0, 1]}, "run")
    {'position': [2, 0]}
    """
    start = f"{name}."
    return {key.removeprefix(start): value for key, value in state.items() if key.startswith(start)}


def split_per_worker(state: State) -> tuple[State, State]:
    """Split a state into the values that all workers share and those of this worker.

    >>> split_per_worker({"run.0.parameters": 1, "run.0.buffers": 2, "run.generators": 3})
    ({'run.0.parameters': 1}, {'run.0.buffers': 2, 'run.generators': 3})
    """
    per_worker = {key: value for key, value in state.items() if key.rpartition(".")[2] in PER_WORKER}
    return {key: value for key, value in state.items() if key not in per_worker}, per_worker


def merge_per_worker(states: Sequence[State]) -> State:
    """Combine the per-worker values of all workers (`split_per_worker`) into one set, for workers of another number.

    Floating-point buffers are the mean over the workers, as at the end of an epoch. Other buffers, such as counters,
    are those of worker 0. Random generators are left out, and training seeds them anew.

    >>> states = [{"0.buffers": {"mean": torch.tensor([x])}, "generators": [[torch.tensor([7])]]} for x in (1.0, 4.0)]
    >>> merge_per_worker(states)
    {'0.buffers': {'mean': tensor([2.5000])}, 'generators': []}
    """
    return {
        key: []
        if key.rpartition(".")[2] == "generators"
        else {
            name: torch.stack([state[key][name] for state in states]).mean(dim=0)
            if value.is_floating_point()
            else value
            for name, value in values.items()
        }
        for key, values in states[0].items()
    }


def _values(named: Any) -> dict[str, Tensor]:
    """Return named parameters or buffers without their gradients."""
    return {name: values.detach() for name, values in named}


def _match_memory_formats(optimizer: torch.optim.Optimizer) -> None:
    """Store moments in the memory format of their parameters, which may have changed since they were saved.

    Fused optimizers go through both in the order of memory.
    """
    for parameter, moments in optimizer.state.items():
        for name, values in moments.items():
            if isinstance(values, Tensor) and values.shape == parameter.shape:
                moments[name] = torch.empty_like(parameter).copy_(values)


def _resize_buffers(hook: nn.Module, saved: Mapping[str, Tensor], device: torch.device) -> None:
    """Give the buffers of a new hook the shapes and types that they had when they were saved."""
    buffers = dict(hook.named_buffers())
    for path, module in hook.named_modules():
        for name in list(module._buffers):  # `named_buffers` leaves out those that are None.
            key = f"{path}.{name}" if path else name
            now, before = buffers.get(key), saved.get(key)
            if before is not None and (now is None or (now.shape, now.dtype) != (before.shape, before.dtype)):
                setattr(module, name, torch.empty_like(before, device=device))


def _fill(named: Any, values: Mapping[str, Tensor]) -> None:
    """Copy values into the parameters or buffers of a model."""
    tensors = dict(named)
    saved, expected = ({name: tuple(t.shape) for name, t in group.items()} for group in (values, tensors))
    if saved != expected:
        differing = sorted(dict(set(saved.items()) ^ set(expected.items())))
        raise InputError(
            f"the saved state belongs to another model: {', '.join(differing[:5])} differ; if you changed the code "
            "of your model, delete the directory of the saved states to train from the start"
        )
    with torch.no_grad():
        for name, tensor in tensors.items():
            tensor.copy_(values[name])
