"""A user's batches: how to read only the first one, and the default way from a batch to logits and labels."""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils.data import BatchSampler, DataLoader, DistributedSampler, SequentialSampler

from gblend.config.signatures import signature_of
from gblend.custom_models.copies import unwrap
from gblend.errors import InputError
from gblend.networks.model import BlendModel
from gblend.scoring.combine_heads import head_mask

LogitsAndLabels = tuple[Any, Any]
"""Logits by head, float (batch, classes), and the labels of the batch, or a dict of labels by head."""

Forward = Callable[[nn.Module, Any], LogitsAndLabels]
"""Function from a model and a batch to logits and labels."""

Convert = Callable[[Any], Any]
"""Function that gives the inputs of a batch the precision of the model."""


@contextmanager
def first_batch(batches: Iterable[Any]) -> Iterator[Any]:
    """Give the first batch, or None, and then finish the pass. Iterators such as DALI's rewind only at its end."""
    rest = iter(batches)
    batch = next(rest, None)
    try:
        yield batch
    finally:
        if batch is not None and not _starts_anew(batches):
            deque(rest, maxlen=0)


def _starts_anew(batches: Iterable[Any]) -> bool:
    """Whether every pass is known to begin with the first batch."""
    batching = batches.batch_sampler if type(batches) is DataLoader else None
    return type(batching) is BatchSampler and type(batching.sampler) in (SequentialSampler, DistributedSampler)


def forward_batch(network: nn.Module, batch: Any, *, convert: Convert = lambda inputs: inputs) -> LogitsAndLabels:
    """Call ``network(*inputs)`` for a batch ``(*inputs, labels)``, which is first moved to the device of the model.

    A batch can also be a dict with ``labels`` or ``label``. The model then gets the other entries by name, or those
    of ``inputs`` if there is such a dict. ``convert`` gets the inputs first, and never the labels.

    >>> class Net(nn.Module):
    ...     def forward(self, audio, image):
    ...         return {"audio": audio, "image": image}
    >>> logits, labels = forward_batch(Net(), (torch.zeros(4, 2), torch.ones(4, 2), torch.tensor([0, 1, 0, 1])))
    >>> logits["image"].shape, labels.tolist()
    (torch.Size([4, 2]), [0, 1, 0, 1])
    """
    devices = (parameter.device for parameter in network.parameters() if not parameter.is_meta)  # Meta: offloaded.
    device = next(devices, torch.device("cpu"))
    if isinstance(batch, Mapping):
        return _forward_dict(network, _to_device(device, batch), convert)
    *inputs, labels = _to_device(device, batch)
    if len(inputs) == 1 and isinstance(inputs[0], tuple | list):
        (inputs,) = inputs
    return network(*convert(inputs)), labels


def _forward_dict(network: nn.Module, batch: Mapping[str, Any], convert: Convert) -> LogitsAndLabels:
    key = next((name for name in ("labels", "label") if name in batch), None)
    if key is None:
        raise InputError(
            f"a batch is a dict without labels; it has {', '.join(batch)}; give a function forward= that returns "
            "logits and labels"
        )
    inputs = convert(batch.get("inputs", {name: values for name, values in batch.items() if name != key}))
    inner = unwrap(network)  # The signature of a wrapper takes everything.
    if isinstance(inner, BlendModel):
        logits, present = network(inputs, batch.get("present")), batch.get("present")
        return logits, batch[key] if present is None else _labels_by_head(inner, logits, batch[key], present)
    parameters = signature_of(inner.forward).parameters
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
