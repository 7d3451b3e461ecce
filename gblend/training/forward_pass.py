"""The forward pass of a measurement or a prediction: in eval mode, without gradients, and for all heads at once."""

from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import nullcontext
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Literal

import torch
from torch import Tensor, nn

from gblend.data.batches import Batch, measuring_loader
from gblend.data.inputs import to_inputs
from gblend.data.stored_clip_dataset import WindowDataset
from gblend.networks import distributed
from gblend.networks.model import BeforeFusion, BlendModel
from gblend.networks.tensor_encoders import PooledMlp, TemporalPooling, TensorEncoder
from gblend.schemas import FeatureSpec
from gblend.schemas.heads import FUSED, branch_of, task_key_of
from gblend.schemas.run import REFIT
from gblend.scoring.combine_heads import head_mask, log_probs_of
from gblend.training.loss import labelled
from gblend.training.mixed_precision import Precision, bf16_autocast

MEASURE_BATCH = 16
"""Clips per forward pass. In eval mode, it changes the use of memory but not the results."""

VECTORS_AT_ONCE, SEQUENCES_AT_ONCE = 1024, 128
"""Clips per forward pass of a model that reads only tensors of the user. They are small, so starting the operations
takes most of the time. Both are multiples of `MEASURE_BATCH`."""

MEMORY_PER_INPUT = 200
"""A measurement's batch is divided until a GPU has this many times the bytes of its input. The activations of R3D-50
without pooling then take about a third of the memory."""


def branches_with_refit(model: BlendModel, refitted_head: nn.Module | None) -> tuple[str, ...]:
    """Return the names of a model's branches, followed by that of a refitted head if there is one."""
    return model.branches if refitted_head is None else (*model.branches, REFIT)


def logits_with_refit(
    model: BlendModel,
    refitted_head: nn.Module | None,
    inputs: Mapping[str, Tensor],
    present: Mapping[str, Tensor],
    before_fusion: BeforeFusion | None = None,
) -> dict[str, Tensor]:
    """Return the logits of all heads from one pass through the encoders.

    A refitted head was trained on the frozen encoders and fusion of the model, so it has the input of the fused head.
    """
    if refitted_head is None:
        return model(inputs, present, None, before_fusion)
    outputs = {}
    for name, values in model.read(inputs, present, None, before_fusion):
        outputs[name] = model.heads[name](values)
        if name == FUSED:
            outputs[REFIT] = refitted_head(values)
    return model.split_by_task(model.with_stand_in(outputs, present))


@dataclass(frozen=True, kw_only=True, slots=True)
class MeasuredBatch:
    """Outputs of the model for a batch of clips, on its device."""

    indices: Tensor  # int64 (batch): `Batch.position`; in a measurement, indices among the chosen clips
    labels: dict[str, Tensor]  # by task key, int64 (batch) or multi-label float32 (batch, classes); -1: unlabelled
    present: dict[str, Tensor]  # by modality, bool (batch), on the CPU
    features: dict[str, Tensor]  # by modality
    logits: dict[str, Tensor]  # by head, float (batch, classes)
    log_probs: dict[str, Tensor]  # by head, float32 (batch, classes); multi-label: log-probability of having the label
    counted: dict[str, Tensor]  # by head, bool (batch)


def forward_clips(
    model: BlendModel, data: WindowDataset, chosen: list[int], spec: FeatureSpec, **options: Any
) -> Iterator[MeasuredBatch]:
    """Run the model on this worker's part of the chosen clips, in eval mode. Options are those of `measure_batch`."""
    index_of = {position: index for index, position in enumerate(chosen)}
    was_training = model.training
    model.eval()
    try:
        for batch in fitting_gpu(_load_clips(model, data, chosen), next(model.parameters()).device):
            indices = torch.tensor([index_of[position] for position in batch.position.tolist()])
            yield measure_batch(model, replace(batch, position=indices), spec=spec, **options)
    finally:
        model.train(was_training)


def measure_batch(
    model: BlendModel,
    batch: Batch,
    *,
    spec: FeatureSpec,
    missing: Literal["zero", "drop"] = "zero",
    without: Collection[str] = (),
    unlabelled: Literal["skip", "predict"] = "skip",
    refitted_head: nn.Module | None = None,
    precision: Precision = "fp32",
) -> MeasuredBatch:
    """Run a model in eval mode on a batch, without gradients, and without waiting for a GPU.

    The options are those of `measure_outputs`.
    """
    device = next(model.parameters()).device
    moved = batch.to(device)
    inputs = to_inputs({name: moved.arrays[name] for name in model.modalities}, spec)
    present = {name: moved.present[name] & (name not in without) for name in model.modalities}
    shown = {name: mask for name, mask in present.items() if name not in without}  # All that a fused head can need.
    features: dict[str, Tensor] = {}
    with torch.no_grad(), bf16_autocast(device) if precision == "bf16" else nullcontext():
        logits = logits_with_refit(model, refitted_head, inputs, present, partial(_keep_features, features))
    labels = {name: moved.labels[task_key_of(name)] for name in logits}
    return MeasuredBatch(
        indices=moved.position,
        labels=moved.labels,
        present=present,
        features=features,
        logits=logits,
        log_probs={name: log_probs_of(values, multilabel=labels[name].dim() == 2) for name, values in logits.items()},
        counted={
            name: head_mask(name, present if branch_of(name) in present else shown, missing=missing).to(
                device, non_blocking=True
            )
            & (labelled(label) | (unlabelled == "predict"))
            for name, label in labels.items()
        },
    )


def clips_to_measure(*, input_bytes: int, gpu_bytes: int) -> int:
    """Return the most clips of a forward pass on a GPU, given the size of one clip's input in float32.

    >>> [clips_to_measure(input_bytes=4 * 3 * 16 * 224**2, gpu_bytes=gigabytes * 10**9) for gigabytes in (16, 80)]
    [8, 41]
    """
    return max(1, gpu_bytes // (MEMORY_PER_INPUT * input_bytes))


def fitting_gpu(batches: Iterable[Batch], device: torch.device) -> Iterator[Batch]:
    """Yield the batches, divided where a forward pass would not fit the memory of a GPU."""
    if device.type != "cuda":
        yield from batches
        return
    gpu_bytes = torch.cuda.get_device_properties(device).total_memory
    for batch in batches:
        input_bytes = 4 * sum(values[0].numel() for values in batch.arrays.values())
        yield from batch.split(
            -(-len(batch.position) // clips_to_measure(input_bytes=input_bytes, gpu_bytes=gpu_bytes))
        )


def _keep_features(kept: dict[str, Tensor], features: Mapping[str, Tensor]) -> Mapping[str, Tensor]:
    kept.update(features)
    return features


def _load_clips(model: BlendModel, data: WindowDataset, chosen: list[int]) -> Iterator[Batch]:
    """Load this worker's part of the chosen clips in the batches of a forward pass.

    PyTorch rounds products of fewer than four rows in another way. So larger batches must not add clips to what would
    be the last batch of `MEASURE_BATCH`, nor, if clips lack a modality, to the few that have it.
    """
    rank, world = distributed.rank(), distributed.world_size()
    clips, size = data.select_modalities(model.modalities), min(map(_clips_at_once, model.encoders.values()))
    whole = len(chosen) - len(chosen) % (MEASURE_BATCH * world) if size > MEASURE_BATCH else 0
    if whole:
        for batch in measuring_loader(clips, chosen[:whole], batch_size=size, rank=rank, world=world):
            yield from [batch] if batch.is_complete else batch.split(len(batch.position) // MEASURE_BATCH)
    if whole < len(chosen):
        yield from measuring_loader(clips, chosen[whole:], batch_size=MEASURE_BATCH, rank=rank, world=world)


def _clips_at_once(encoder: nn.Module) -> int:
    """Return the number of clips that an encoder reads in one forward pass of a measurement."""
    encoder = encoder.pooling if isinstance(encoder, PooledMlp) else encoder
    if not isinstance(encoder, TensorEncoder | TemporalPooling):
        return MEASURE_BATCH
    reads_vectors = encoder.reads_vectors if isinstance(encoder, TensorEncoder) else not encoder.needs_fit
    return VECTORS_AT_ONCE if reads_vectors else SEQUENCES_AT_ONCE
