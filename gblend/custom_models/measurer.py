"""Measurements of a copy on the training samples and on the holdout set, in one process or on all ranks."""

import sys
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn.modules.batchnorm import _NormBase
from torch.nn.parallel import DistributedDataParallel

from gblend.custom_models.batch_norm import initial_norms, set_statistics
from gblend.custom_models.batches import Forward, first_batch, forward_batch
from gblend.custom_models.copies import copy_model
from gblend.custom_models.losses import NO_BATCH, MeasuredHead, SampleLoss, measure_samples, pair_by_head
from gblend.custom_models.ranks import broadcast_buffers, join_ranks
from gblend.data.randomness import preserve_random_state
from gblend.errors import InputError
from gblend.sample_losses import SampleLosses

Measurement = Mapping[str, Mapping[str, MeasuredHead]]
"""Losses of this rank's samples, by part (``train``, ``valid``) and head."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Measurer:
    """Measures copies with the user's batches, ``forward`` and ``loss``. With ``ddp``, all ranks call it together."""

    batches: Mapping[str, Iterable[Any]]
    """Batches by part."""
    forward: Forward
    loss: SampleLoss
    ddp: DistributedDataParallel | None

    def first_logits(self, copy: nn.Module) -> dict[str, Tensor]:
        """Return the logits of the first batch by head, without waiting for other ranks."""
        copy.eval()  # An override of train may return nothing.
        with torch.no_grad(), preserve_random_state(), _uncompiled(), first_batch(self.batches["train"]) as batch:
            if batch is None:
                raise InputError(NO_BATCH)
            try:
                logits, labels = self.forward(copy, batch)
            except (RuntimeError, TypeError, ValueError) as error:
                if self.forward is forward_batch and not isinstance(error, InputError):
                    error.add_note("OnlineBlend gave the model a batch as it is; to prepare it first, give forward=")
                raise
            # The logits may be a part of the batch, whose memory an iterator can use again.
            return {head: values.clone() for head, (values, _) in pair_by_head(logits, labels, loss=self.loss).items()}

    def measure_start(
        self, network: nn.Module, *, norms: Collection[str] | None = None
    ) -> tuple[Measurement, set[str]]:
        """Measure a copy of the model, and also return the names of the BatchNorm layers that first got statistics.

        These are ``norms``, or by default the layers in training mode that have initial statistics.
        """
        copy = copy_model(network)
        if self.ddp is not None:
            broadcast_buffers(self.ddp, copy)
        layers = {
            name: layer
            for name, layer in initial_norms(copy).items()
            if (layer.training if norms is None else name in norms)
        }
        names = self._set_statistics(copy, layers) if layers else set()
        return self.measure(copy), names

    def measure(self, copy: nn.Module) -> Measurement:
        """Measure all heads of a copy."""
        if self.ddp is not None:
            broadcast_buffers(self.ddp, copy)
        return {
            part: measure_samples(copy, batches, forward=self.forward, loss=self.loss)
            for part, batches in self.batches.items()
        }

    def join(self, *times: Measurement) -> list[SampleLosses]:
        """Return the losses of each measurement, with the samples of all ranks."""
        parts = {}
        for part, batches in self.batches.items():
            own = [{head: measured.losses for head, measured in time[part].items()} for time in times]
            parts[part] = own if self.ddp is None else join_ranks(self.ddp, own, batches)
        return [
            SampleLosses(train=train, valid=valid) for train, valid in zip(parts["train"], parts["valid"], strict=True)
        ]

    def _set_statistics(self, copy: nn.Module, norms: Mapping[str, _NormBase]) -> set[str]:
        """Run a copy in this thread and uncompiled, where `set_statistics` sees its layers."""
        devices = {layer: layer.device_ids for layer in copy.modules() if isinstance(layer, nn.DataParallel)}
        for layer, ids in devices.items():
            layer.device_ids = ids[:1]
        copy.eval()
        with torch.no_grad(), _uncompiled():
            names = set_statistics(norms, self.batches["train"], run=partial(self.forward, copy), ddp=self.ddp)
        for layer, ids in devices.items():
            layer.device_ids = ids
        return names


def _uncompiled() -> AbstractContextManager[object]:
    """Return a context without compiled code. Importing the compiler only to switch it off would take seconds."""
    return torch.compiler.set_stance("force_eager") if "torch._dynamo" in sys.modules else nullcontext()


def guessing_of(measurement: Measurement) -> Measurement:
    """Return the measurement of a model that guesses, on the same samples."""
    return {
        part: {head: replace(measured, losses=measured.guessing) for head, measured in heads.items()}
        for part, heads in measurement.items()
    }


def require_finite(start: SampleLosses) -> None:
    """Raise `InputError` if a loss is not finite before any training, which only the samples or the model can cause."""
    for name, head, losses in _by_batches_and_head(start):
        if (samples := np.flatnonzero(~np.isfinite(np.ma.filled(losses, 0.0)))).size:
            raise InputError(
                f"the loss of {head} is not finite before any training for {samples.size} of {losses.size} samples of "
                f"{name}, first for sample {samples[0]} (counted from 0); remove NaN and inf from the inputs, or leave "
                "these samples out"
            )


def left_out(start: SampleLosses) -> list[str]:
    """Describe in one line how many samples have no label, if any."""
    counts = [
        f"{np.ma.count_masked(losses)} of {losses.size} of {name} for {head}"
        for name, head, losses in _by_batches_and_head(start)
        if np.ma.is_masked(losses)
    ]
    line = (
        f"samples are left out because their labels are negative or NaN, or a modality is missing: {', '.join(counts)}"
        "; if negative labels are scores, give them as floats, with loss="
    )
    return [line] if counts else []


def _by_batches_and_head(losses: SampleLosses) -> Iterator[tuple[str, str, np.ndarray]]:
    for name, heads in (("train_batches", losses.train), ("valid_batches", losses.valid)):
        for head, values in heads.items():
            yield name, head, values
