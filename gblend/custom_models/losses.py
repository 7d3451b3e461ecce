"""The loss of every sample for every head of a user's model, and which outputs and labels a loss can mean."""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn

from gblend.custom_models.batches import Forward, forward_batch
from gblend.errors import InputError
from gblend.training.loss import clip_losses

SampleLoss = Callable[[Tensor, Tensor], Tensor]
"""Function from logits and labels to a loss per sample, float (batch)."""

NO_BATCH = "there is no batch to measure; batches must be there each time they are iterated over"

IGNORE_INDEX = -100
"""PyTorch's label for a sample that does not count."""


@dataclass(frozen=True, kw_only=True, slots=True)
class MeasuredHead:
    """Losses of one head on a set of samples."""

    losses: np.ndarray
    """Loss of each sample, float64 (samples). Samples without a label are masked."""
    labels: np.ndarray
    """All labels in one row. They show whether the samples are the same as in an earlier measurement."""
    guessing: np.ndarray
    """Like ``losses``, for logits of zero. NaN with a user's loss, for which guessing is unknown."""


def measure_samples(
    network: nn.Module, batches: Iterable[Any], *, forward: Forward = forward_batch, loss: SampleLoss = clip_losses
) -> dict[str, MeasuredHead]:
    """Measure the loss of every sample for every head, without gradients. The model stays in eval mode."""
    network.eval()
    parts_by_head: dict[str, list[MeasuredHead]] = {}
    with torch.no_grad():
        for batch in batches:
            for head, (logits, labels) in pair_by_head(*forward(network, batch), loss=loss).items():
                parts_by_head.setdefault(head, []).append(_measure_batch(head, logits, labels, loss))
    if not parts_by_head:
        raise InputError(NO_BATCH)
    return {
        head: MeasuredHead(
            losses=np.ma.concatenate([part.losses for part in parts]),
            labels=np.concatenate([part.labels for part in parts]),
            guessing=np.ma.concatenate([part.guessing for part in parts]),
        )
        for head, parts in parts_by_head.items()
    }


def pair_by_head(logits: Any, labels: Any, *, loss: SampleLoss) -> dict[str, tuple[Tensor, Tensor]]:
    """Return the logits and labels of every head. Raise `InputError` if an output cannot be a head."""
    if not isinstance(logits, Mapping):
        raise InputError(
            f"the model must return a dict of logits by head; got {type(logits).__name__}; or give a function forward= "
            "that returns such a dict and the labels"
        )
    by_head = labels if isinstance(labels, Mapping) else dict.fromkeys(logits, labels)
    if missing := [head for head in logits if head not in by_head]:
        raise InputError(
            f"labels must have one entry for every head, and there is none for {missing[0]}; they have "
            f"{', '.join(labels) or 'none'}"
        )
    pairs = {head: (values, by_head[head]) for head, values in logits.items()}
    for head, (_, label) in pairs.items():
        if not (isinstance(label, Tensor) and label.ndim):
            raise InputError(
                f"labels of {head} must be a tensor (batch, ...), got {_describe(label)}; give a function forward= "
                "that returns logits and such labels"
            )
    are_rows = all(
        isinstance(values, Tensor) and values.shape[:1] == label.shape[:1] for values, label in pairs.values()
    )
    must_be_alike = loss is clip_losses and isinstance(labels, Tensor)
    if not are_rows or (must_be_alike and len({values.shape for values in logits.values()}) > 1):
        raise InputError(
            f"every output counts as a head, so all must be logits {'of one shape ' * must_be_alike}with a row for "
            f"each label, got {', '.join(f'{head} {_describe(values)}' for head, values in logits.items())}; give a "
            "function forward= that returns only the heads, and the labels"
        )
    return pairs


def _measure_batch(head: str, logits: Tensor, labels: Tensor, loss: SampleLoss) -> MeasuredHead:
    rows = labels.flatten(1) if labels.ndim > 1 else labels[:, None]
    if loss is clip_losses:
        has_label = _labelled_for_default_loss(head, logits, labels)
        labels = labels if labels.is_floating_point() else labels.long()
    else:
        has_label = ~rows.isnan().any(dim=1) if labels.is_floating_point() else (rows >= 0).any(dim=1)

    def losses_for(outputs: Tensor) -> np.ndarray:
        losses = torch.zeros(len(labels), dtype=torch.float64)  # On the CPU: Apple's MPS has no float64.
        if has_label.any():
            losses[has_label.cpu()] = _losses_of(outputs[has_label], labels[has_label], loss).cpu().double()
        return np.ma.masked_array(losses.numpy(), mask=~has_label.cpu().numpy())

    return MeasuredHead(
        losses=losses_for(logits),
        guessing=losses_for(torch.zeros_like(logits)) if loss is clip_losses else np.full(len(labels), np.nan),
        labels=rows.flatten().cpu().to(torch.promote_types(rows.dtype, torch.float32)).numpy(),  # NumPy has no bf16.
    )


def _labelled_for_default_loss(head: str, logits: Tensor, labels: Tensor) -> Tensor:
    """Return which samples have a label. Raise `InputError` unless labels are classes or multi-label targets."""
    if logits.ndim == 2 and labels.ndim == 1 and not labels.is_floating_point():
        if logits.shape[1] > 1 and (labels.long() < logits.shape[1]).all():
            return labels >= 0
    elif logits.ndim == 2 and labels.shape == logits.shape:
        rows = labels.float()
        has_label = ~(rows.isnan().any(dim=1) | (rows == -1).all(dim=1) | (rows == IGNORE_INDEX).all(dim=1))
        if torch.allclose(rows[has_label], rows[has_label].clamp(0, 1)):  # Soft targets may exceed 1 by rounding.
            return has_label
    known = labels[~labels.isnan()].float()
    span = f" from {known.min():g} to {known.max():g}" if len(known) else ""
    raise InputError(
        f"the default loss cannot take labels {_describe(labels)}{span} for the logits {_describe(logits)} of {head}; "
        "for logits (batch, classes) it takes the indices of two or more classes, int64 (batch), or multi-label "
        "targets from 0 to 1, float (batch, classes), and -1 or a row of -1 for no label; give loss= for other labels, "
        "such as scores, or reshape them in forward="
    )


def _losses_of(logits: Tensor, labels: Tensor, loss: SampleLoss) -> Tensor:
    losses = loss(logits, labels)
    if not (isinstance(losses, Tensor) and losses.shape == labels.shape[:1]):
        raise InputError(
            f"loss must return one number for each of {len(labels)} samples, got {_describe(losses)}; use "
            "reduction='none'"
        )
    return losses


def _describe(values: object) -> str:
    if isinstance(values, Tensor):
        return f"{str(values.dtype).removeprefix('torch.')} {tuple(values.shape)}"
    return type(values).__name__
