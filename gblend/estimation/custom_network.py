"""Support for probes of a user's model, which only has to return logits by head.

An estimate needs three things from such a model: a copy of a branch to train, the loss of every sample, and a check
that nobody trained the model itself.
"""

import copy
from collections.abc import Callable, Iterable, Mapping
from contextlib import nullcontext
from dataclasses import dataclass
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn

from gblend.config.signatures import signature_of
from gblend.errors import InputError
from gblend.networks.model import BlendModel, eager
from gblend.scoring.combine_heads import head_mask
from gblend.training.loss import clip_losses, labelled

LogitsAndLabels = tuple[Any, Any]
"""Logits by head, float (batch, classes), and the labels of the batch, or a dict of labels by head."""

Forward = Callable[[nn.Module, Any], LogitsAndLabels]
"""Function from a model and a batch to logits and labels."""

SampleLoss = Callable[[Tensor, Tensor], Tensor]
"""Function from logits and labels to a loss per sample, float (batch)."""


def forward_batch(network: nn.Module, batch: Any) -> LogitsAndLabels:
    """Call ``network(*inputs)`` for a batch ``(*inputs, labels)``, which is first moved to the device of the model.

    A batch can also be a dict with ``labels`` or ``label``. The model then gets the other entries by name, or those
    of ``inputs`` if there is such a dict.

    >>> class Net(nn.Module):
    ...     def forward(self, audio, image):
    ...         return {"audio": audio, "image": image}
    >>> logits, labels = forward_batch(Net(), (torch.zeros(4, 2), torch.ones(4, 2), torch.tensor([0, 1, 0, 1])))
    >>> logits["image"].shape, labels.tolist()
    (torch.Size([4, 2]), [0, 1, 0, 1])
    """
    device = next((parameter.device for parameter in network.parameters()), torch.device("cpu"))
    if isinstance(batch, Mapping):
        return _forward_dict(network, _to_device(device, batch))
    *inputs, labels = _to_device(device, batch)
    if len(inputs) == 1 and isinstance(inputs[0], tuple | list):
        (inputs,) = inputs
    return network(*inputs), labels


def _forward_dict(network: nn.Module, batch: Mapping[str, Any]) -> LogitsAndLabels:
    key = next((name for name in ("labels", "label") if name in batch), None)
    if key is None:
        raise InputError(
            f"a batch is a dict without labels; it has {', '.join(batch)}; give a function forward= that returns "
            "logits and labels"
        )
    inputs = batch.get("inputs", {name: values for name, values in batch.items() if name != key})
    if isinstance(network, BlendModel):
        logits, present = network(inputs, batch.get("present")), batch.get("present")
        return logits, batch[key] if present is None else _labels_by_head(network, logits, batch[key], present)
    parameters = signature_of(network.forward).parameters
    takes_all = any(parameter.kind is parameter.VAR_KEYWORD for parameter in parameters.values())
    by_name = {name: values for name, values in inputs.items() if takes_all or name in parameters}
    return network(**by_name) if by_name else network(inputs), batch[key]


def _labels_by_head(
    network: BlendModel, heads: Iterable[str], labels: Any, present: Mapping[str, Tensor]
) -> dict[str, Tensor]:
    """Return the labels of every head, without those of samples that lack what it needs.

    These get -1, or NaN among labels that are not integers, because -1 may be a value to predict there.
    """
    masks = {name: present[name] for name in network.modalities}
    by_head = {}
    for head in heads:
        if isinstance(labels, Tensor) or head in labels:
            label = labels if isinstance(labels, Tensor) else labels[head]
            lacks = ~head_mask(head, masks).to(label.device).view(-1, *[1] * (label.ndim - 1))
            by_head[head] = label.masked_fill(lacks, float("nan") if label.is_floating_point() else -1)
    return by_head


def _to_device(device: torch.device, values: Any) -> Any:
    """Move all tensors in nested dicts, tuples and lists to a device."""
    if isinstance(values, Tensor):
        return values.to(device)
    if isinstance(values, Mapping):
        return {name: _to_device(device, value) for name, value in values.items()}
    if isinstance(values, tuple | list):
        return [_to_device(device, value) for value in values]
    return values


@dataclass(frozen=True, kw_only=True, slots=True)
class MeasuredHead:
    """Losses of one head on a set of samples."""

    losses: np.ndarray
    """Loss of each sample, float64 (samples). Samples without a label are masked."""
    labels: np.ndarray
    """Labels as they came. They show whether the samples are the same as in an earlier measurement."""


def measure_samples(
    network: nn.Module, batches: Iterable[Any], *, forward: Forward = forward_batch, loss: SampleLoss = clip_losses
) -> dict[str, MeasuredHead]:
    """Measure the loss of every sample for every head, without gradients. The model stays in eval mode.

    Samples with a negative integer label are masked; for `clip_losses`, also those with a row of -1 (multi-label).
    """
    network.eval()
    parts_by_head: dict[str, list[tuple[np.ndarray, np.ndarray, np.ndarray]]] = {}
    with torch.no_grad(), eager(network) if isinstance(network, BlendModel) else nullcontext():
        for batch in batches:
            logits, labels = forward(network, batch)
            if not isinstance(logits, Mapping):
                raise InputError(f"the model must return a dict of logits by head; got {type(logits).__name__}")
            for head, values in logits.items():
                if not isinstance(labels, Tensor) and head not in labels:
                    raise InputError(
                        f"labels must have one entry for every head, and there is none for {head}; they have "
                        f"{', '.join(labels) or 'none'}"
                    )
                label = labels if isinstance(labels, Tensor) else labels[head]
                has_label = ~label.isnan().flatten(1).any(dim=1) if label.ndim > 1 else ~label.isnan()
                if loss is clip_losses or not label.is_floating_point():
                    has_label &= labelled(label)
                losses = torch.zeros(len(label), dtype=torch.float64)  # On the CPU: Apple's MPS has no float64.
                if has_label.any():
                    losses[has_label.cpu()] = _losses_of(values[has_label], label[has_label], loss).cpu().double()
                parts_by_head.setdefault(head, []).append(
                    (losses.numpy(), has_label.cpu().numpy(), label.cpu().numpy())
                )
    if not parts_by_head:
        raise InputError("there is no batch to measure; batches must be there each time they are iterated over")
    return {
        head: MeasuredHead(
            losses=np.ma.masked_array(
                np.concatenate([losses for losses, _, _ in parts]),
                mask=~np.concatenate([has_label for _, has_label, _ in parts]),
            ),
            labels=np.concatenate([label for _, _, label in parts]),
        )
        for head, parts in parts_by_head.items()
    }


def _losses_of(logits: Tensor, labels: Tensor, loss: SampleLoss) -> Tensor:
    losses = loss(logits, labels)
    if not (isinstance(losses, Tensor) and losses.shape == labels.shape[:1]):
        got = tuple(losses.shape) if isinstance(losses, Tensor) else type(losses).__name__
        raise InputError(
            f"loss must return one number for each of {len(labels)} samples, got {got}; use reduction='none'"
        )
    return losses


def copy_model(network: nn.Module) -> nn.Module:
    """Return a deep copy of a model, or raise `InputError`."""
    try:
        return copy.deepcopy(network)
    except torch.cuda.OutOfMemoryError:
        raise
    except (AssertionError, RuntimeError, TypeError) as error:
        raise InputError(
            f"probes train copies of the model, and copy.deepcopy fails for {type(network).__name__} "
            f"({' '.join(str(error).split())}); give a model that can be copied, with DDP in place of FSDP"
        ) from error


def copy_branch(network: nn.Module, head: str, *, branch: Callable[[nn.Module, str], nn.Module] | None) -> nn.Module:
    """Return a copy of a model in training mode, to train it for one head.

    ``branch`` is the user's function that copies a branch. If it is None, a `BlendModel` is copied in part and any
    other model as a whole. In a whole copy, parameters that the head does not use get no gradient and stay the same.
    """
    if branch is not None:
        copied = branch(network, head)
        if {id(p) for p in network.parameters()} & {id(p) for p in copied.parameters()}:
            raise InputError(
                f"branch must return a deep copy; what it returned for {head} shares parameters with the model"
            )
    else:
        copied = network.branch(head) if isinstance(network, BlendModel) else copy.deepcopy(network)
    return copied.train()


def tensor_versions(network: nn.Module) -> list[int]:
    """Return PyTorch's version counter of every parameter and buffer, which increases with each change in place."""
    return [values._version for values in (*network.parameters(), *network.buffers())]
