"""Measurement of a model between epochs: losses, metrics and outputs of every head, clip by clip.

Every clip is measured once, in eval mode and in its central window, and the model stays unchanged. Each worker
measures its own clips and fills in their values in a vector for all clips, and the vectors are added. So means are
taken over the same numbers in the same order with any number of workers, and two measurements can be compared clip by
clip.

Metrics that are not means over clips (mAP and mAUC of multi-label tasks) need the outputs for all clips, which are
gathered in the same way. This takes 4 bytes per clip and class: for all heads on every worker, and for one head at a
time on the device. The workers then share the classes and clips to rank. That is for V and T', whose size is limited.
The outputs for a split of any size are kept by worker 0 alone (`keep_on_first_worker`).
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, fields, replace
from functools import partial
from typing import Any, Literal

import numpy as np
import torch
from jaxtyping import Bool, Float
from torch import Tensor, nn

from gblend.data.batches import Batch, measuring_loader, only_label
from gblend.data.inputs import to_inputs
from gblend.data.stored_clip_dataset import WindowDataset
from gblend.networks import distributed
from gblend.networks.model import BeforeFusion, BlendModel, eager
from gblend.networks.tensor_encoders import PooledMlp, TemporalPooling, TensorEncoder
from gblend.schemas import FeatureSpec, Task
from gblend.schemas.heads import FUSED, head_names, heads_by_task, task_key_of
from gblend.schemas.run import REFIT, HeadScore
from gblend.scoring.combine_heads import head_mask, log_probs_of
from gblend.scoring.head_metrics import ACCURACY, CLASSES_FOR_TOP5, TOP5, metrics_of, multi_label_metrics
from gblend.scoring.head_outputs import HeadOutputs, concatenate_outputs
from gblend.scoring.metrics import ClassRanking, label_ranking, rank_clips, summarise
from gblend.training.loss import clip_losses, labelled
from gblend.training.mixed_precision import Precision, bf16_autocast

MEASURE_BATCH = 16
"""Clips per forward pass. In eval mode, it changes the use of memory but not the results."""

VECTORS_AT_ONCE, SEQUENCES_AT_ONCE = 1024, 128
"""Clips per forward pass of a model that reads only tensors of the user. They are small, so starting the operations
takes most of the time. Both are multiples of `MEASURE_BATCH`."""

MEMORY_PER_INPUT = 200
"""A measurement's batch is divided until a GPU has this many times the bytes of its input. The activations of R3D-50
without pooling then take about a third of the memory."""

PIECE_BYTES = 16 << 20
"""Memory of every worker for the outputs of a split, which is measured piece by piece."""


@dataclass(frozen=True, kw_only=True, slots=True)
class HeadLosses:
    """Losses of one head on a set of clips, clip by clip."""

    loss_nats: Float[np.ndarray, " clips"]
    """Loss of each clip, or 0 if it does not count. A custom loss has its own unit."""
    correct: Bool[np.ndarray, " clips"] | Float[np.ndarray, " clips"]
    """Whether the highest logit is that of the label and the loss is finite. In a multi-label task, the LRAP of the
    clip (`gblend.scoring.metrics.label_ranking`)."""
    counted: Bool[np.ndarray, " clips"]
    """Whether the clip has a label and the input that the head needs."""
    metrics: dict[str, float] | None = None
    """All metrics over the counted clips. None means accuracy alone, the mean of ``correct``."""

    def per_clip(self, measure: Literal["loss", "accuracy"]) -> Float[np.ndarray, " clips"]:
        """Return the values from which O and G are computed: the loss, or the error rate 1 - ``correct``.

        The error rate of a clip whose loss is not finite is NaN, because a model that returns NaN has no prediction.
        """
        if measure == "loss":
            return self.loss_nats
        wrong = np.where(self.counted, 1.0 - self.correct.astype(np.float64), 0.0)
        return np.where(np.isfinite(self.loss_nats), wrong, np.nan)

    def mean(self, measure: Literal["loss", "accuracy"]) -> float:
        """Return the mean of `per_clip` over the counted clips, or NaN if there are none."""
        return float(self.per_clip(measure)[self.counted].mean()) if self.counted.any() else float("nan")

    def score(self) -> HeadScore:
        """Return the mean loss and the metrics over the counted clips. They are NaN if there are none.

        >>> losses = HeadLosses(
        ...     loss_nats=np.array([1.0, 0.0, 3.0]), correct=np.array([True, False, False]),
        ...     counted=np.array([True, False, True]))
        >>> losses.score()
        HeadScore(loss_nats=2.0, metrics={'accuracy': 0.5}, count=2)
        """
        count = int(self.counted.sum())
        return HeadScore(
            loss_nats=float(self.loss_nats[self.counted].mean()) if count else float("nan"),
            metrics=self.metrics or {ACCURACY: float(self.correct[self.counted].mean()) if count else float("nan")},
            count=count,
        )


def measure(
    model: BlendModel,
    data: WindowDataset,
    positions: Sequence[int] | None = None,
    *,
    spec: FeatureSpec,
    custom_loss: str | None = None,
    metric: str = ACCURACY,
) -> dict[str, HeadLosses]:
    """Measure the loss of every clip for every head. The model, gradients and random state stay the same.

    ``positions`` select the clips to measure, in the order of the result; None means all clips. ``metric`` comes first
    among the metrics of single-label tasks. Any other than accuracy needs the outputs for all clips.
    """
    chosen = list(range(len(data))) if positions is None else list(positions)
    heads, multilabel = model.head_names, {key: task for key, task in data.tasks.items() if task.kind == "multi"}
    device = next(model.parameters()).device
    # For each head and clip: loss, correct, counted, correct among five. Adding zeros is exact in double precision.
    filled = torch.zeros(len(heads), 4, len(chosen), dtype=torch.float64, device=device)
    gathered_tasks = multilabel if metric == ACCURACY else data.tasks
    outputs = _GatheredOutputs.empty(model, heads, gathered_tasks, len(chosen))
    for batch in _forward_clips(model, data, chosen, spec):
        outputs.add(batch)
        for index, head in enumerate(heads):
            log_probs, counted, label = batch.log_probs[head], batch.counted[head], batch.labels[task_key_of(head)]
            loss = clip_losses(batch.logits[head], label, custom_loss=custom_loss)
            filled[index, 0, batch.indices] = torch.where(counted, loss, 0.0).double()
            filled[index, 2, batch.indices] = counted.double()
            if label.dim() == 1:
                valid = counted & loss.isfinite()
                filled[index, 1, batch.indices] = ((log_probs.argmax(dim=1) == label) & valid).double()
                filled[index, 3, batch.indices] = (_in_top(log_probs, label, 5) & valid).double()
    values = distributed.all_reduce_sum(filled).cpu().numpy()
    labels = {key: outputs.labels(key) for key in gathered_tasks}
    losses = {}
    for index, head in enumerate(heads):
        loss, correct, counted, top5 = values[index, 0], values[index, 1] > 0, values[index, 2] > 0, values[index, 3]
        if task_key_of(head) in multilabel:
            log_probs, label = outputs.log_probs(head), labels[task_key_of(head)]
            ranking, clip_rankings = _rank_together(log_probs[counted], label[counted], device)
            correct = np.zeros(len(chosen))
            correct[counted] = clip_rankings
            metrics = multi_label_metrics(summarise(ranking, clip_rankings))
        else:
            shares = {ACCURACY: correct, TOP5: top5}
            if model.classes[task_key_of(head)] < CLASSES_FOR_TOP5:
                del shares[TOP5]
            metrics = {name: float(hits[counted].mean()) if counted.any() else np.nan for name, hits in shares.items()}
            if metric != ACCURACY:
                of_outputs = metrics_of(outputs.log_probs(head)[counted], labels[task_key_of(head)][counted])
                metrics = {metric: of_outputs[metric]} | of_outputs | metrics
        losses[head] = HeadLosses(loss_nats=loss, correct=correct, counted=counted, metrics=metrics)
    return losses


def measure_outputs(
    model: BlendModel,
    data: WindowDataset,
    positions: Sequence[int] | None = None,
    *,
    spec: FeatureSpec,
    missing: Literal["zero", "drop"] = "zero",
    without: Collection[str] = (),
    unlabelled: Literal["skip", "predict"] = "skip",
    refitted_head: nn.Module | None = None,
    precision: Precision = "fp32",
) -> dict[str, HeadOutputs]:
    """Return the log-probabilities of every head for every clip, by task key, as `measure` gets them.

    ``missing`` matters only for clips that were not selected by the policy of the run
    (`gblend.scoring.combine_heads.head_mask`). ``without`` names modalities that all clips are taken to lack. With
    ``unlabelled="predict"``, clips without a label count, too. The outputs of a ``refitted_head`` come last
    (`gblend.scoring.head_outputs.split_refit`).
    """
    chosen = list(range(len(data))) if positions is None else list(positions)
    device, branches = next(model.parameters()).device, branches_with_refit(model, refitted_head)
    all_heads = head_names(model.classes, branches)
    gathered = _GatheredOutputs.empty(model, all_heads, data.tasks, len(chosen))
    counted = torch.zeros(len(all_heads), len(chosen), dtype=torch.int64, device=device)
    options = {"missing": missing, "without": without, "unlabelled": unlabelled}
    for batch in _forward_clips(model, data, chosen, spec, refitted_head=refitted_head, precision=precision, **options):
        gathered.add(batch)
        for index, head in enumerate(all_heads):
            counted[index, batch.indices] = batch.counted[head].long()
    counted_by_head = dict(zip(all_heads, distributed.all_reduce_sum(counted).cpu().numpy() > 0, strict=True))
    return {
        key: HeadOutputs(
            heads=branches,
            log_probs=np.stack([gathered.log_probs(head) for head in heads]),
            counted=np.stack([counted_by_head[head] for head in heads]),
            labels=gathered.labels(key),
            positions=np.array(chosen, dtype=np.int64),
        )
        for key, heads in heads_by_task(all_heads).items()
    }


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
class ClipOutputs:
    """A model's outputs for a set of clips, on its device and without gradients.

    Every clip has one row.
    """

    features: dict[str, Tensor]
    """Output of every encoder by modality, float32. It is zero for a clip that lacks the modality."""
    logits: dict[str, Tensor]
    """Logits by head, float32 (clips, classes)."""
    labels: dict[str, Tensor]
    """Labels by task, as in `gblend.Batch`."""
    present: dict[str, Tensor]
    """Whether the clip has the modality, bool (clips) by modality."""

    @property
    def label(self) -> Tensor:
        """The labels of the only task."""
        return only_label(self.labels)


def measure_features(
    model: BlendModel, data: WindowDataset, positions: Sequence[int] | None = None, *, spec: FeatureSpec
) -> ClipOutputs:
    """Return the features, logits and labels of the clips at ``positions``, or of all clips, on every worker."""
    chosen = list(range(len(data))) if positions is None else list(positions)
    device = next(model.parameters()).device
    filled: dict[str, dict[str, Tensor]] = {part.name: {} for part in fields(ClipOutputs)}
    for batch in _forward_clips(model, data, chosen, spec):
        for part, tensors in filled.items():
            for name, values in getattr(batch, part).items():
                if name not in tensors:
                    tensors[name] = torch.zeros(len(chosen), *values.shape[1:], device=device)
                tensors[name][batch.indices] = values.to(device, torch.float32, non_blocking=True)
    # Worker 0 has clips, and another one may have none.
    shapes = {part: {name: list(values.shape) for name, values in tensors.items()} for part, tensors in filled.items()}
    for part, of_part in distributed.broadcast_object(shapes, device=device).items():
        for name, shape in of_part.items():
            if name not in filled[part]:
                filled[part][name] = torch.zeros(shape, device=device)
            distributed.all_reduce_sum(filled[part][name])
    return ClipOutputs(
        features=filled["features"],
        logits=filled["logits"],
        labels={key: values.long() if values.dim() == 1 else values for key, values in filled["labels"].items()},
        present={name: values > 0 for name, values in filled["present"].items()},
    )


def pieces_of(clips: int, model: BlendModel, *, views: int = 1) -> Iterator[range]:
    """Divide clips into pieces whose outputs take about `PIECE_BYTES`.

    Pieces are whole batches on every worker. So with one window per clip, the batches equal those of a single pass.
    """
    bytes_per_clip = 4 * views * sum(model.classes.values()) * len(model.branches)
    group = MEASURE_BATCH * distributed.world_size()
    size = group * max(1, PIECE_BYTES // (bytes_per_clip * group))
    return (range(first, min(first + size, clips)) for first in range(0, clips, size))


def keep_on_first_worker(pieces: Iterable[Mapping[str, HeadOutputs]], clips: int) -> dict[str, HeadOutputs]:
    """Join the outputs of the pieces (`pieces_of`) on worker 0.

    Other workers help to compute them, and return none.
    """
    return concatenate_outputs((piece for piece in pieces if distributed.rank() == 0), clips)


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


def _forward_clips(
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
    features: dict[str, Tensor] = {}
    with torch.no_grad(), eager(model), bf16_autocast(device) if precision == "bf16" else nullcontext():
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
            name: head_mask(name, present, missing=missing).to(device, non_blocking=True)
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


@dataclass(frozen=True, kw_only=True, slots=True)
class _GatheredOutputs:
    """Log-probabilities and labels of all clips. Each worker fills in its own clips; the others are 0.

    They stay on the model's device until the end, because a copy to the CPU would wait for every batch.
    """

    filled_log_probs: dict[str, Tensor]  # by head, float32 (clips, classes)
    filled_labels: dict[str, Tensor]  # by task key, int64 (clips) or multi-label int8 (clips, classes)

    @classmethod
    def empty(
        cls, model: BlendModel, heads: Sequence[str], tasks: Mapping[str, Task], clips: int
    ) -> "_GatheredOutputs":
        """Allocate the values for some tasks. This comes before the first batch, because a worker may have no clip."""
        zeros = partial(torch.zeros, device=next(model.parameters()).device)
        return cls(
            filled_log_probs={
                head: zeros(clips, model.classes[task_key_of(head)]) for head in heads if task_key_of(head) in tasks
            },
            filled_labels={
                key: zeros(clips, dtype=torch.int64)
                if task.kind == "single"
                else zeros(clips, len(task.classes), dtype=torch.int8)
                for key, task in tasks.items()
            },
        )

    def add(self, batch: MeasuredBatch) -> None:
        """Fill in the clips of a batch. Log-probabilities are 0 where the clip does not count for the head."""
        for head, values in self.filled_log_probs.items():
            values[batch.indices] = torch.where(batch.counted[head][:, None], batch.log_probs[head], 0.0)
        for key, values in self.filled_labels.items():
            values[batch.indices] = batch.labels[key].to(values.dtype)

    def log_probs(self, head: str) -> Float[np.ndarray, "clips classes"]:
        """Gather the log-probabilities of a head from all workers."""
        return distributed.all_reduce_sum(self.filled_log_probs[head]).cpu().numpy()

    def labels(self, key: str) -> np.ndarray:
        """Gather the labels of a task from all workers: class of each clip (-1: none), or bool (clips, classes)."""
        labels = distributed.all_reduce_sum(self.filled_labels[key]).cpu().numpy()
        return labels > 0 if labels.ndim == 2 else labels


def _rank_together(
    log_probs: Float[np.ndarray, "clips classes"], labels: Bool[np.ndarray, "clips classes"], device: torch.device
) -> tuple[ClassRanking, Float[np.ndarray, " clips"]]:
    """Compute `rank_clips` and `label_ranking`, with every n-th class and every n-th clip on each of n workers.

    Each value comes from one worker and is added to zeros, so the result does not depend on the number of workers.
    """
    clips, classes = log_probs.shape
    part = slice(distributed.rank(), None, distributed.world_size())
    ranking = rank_clips(log_probs[:, part], labels[:, part])
    filled = torch.zeros(2 * classes + clips, dtype=torch.float64)
    precision, area, clip_rankings = (values.numpy() for values in filled.split([classes, classes, clips]))
    precision[part], area[part] = ranking.average_precision, ranking.roc_auc
    clip_rankings[part] = label_ranking(log_probs[part], labels[part])
    values = distributed.all_reduce_sum(filled.to(device)).cpu().numpy()
    precision, area, clip_rankings = np.split(values, [classes, 2 * classes])
    return ClassRanking(average_precision=precision, roc_auc=area), clip_rankings


def _in_top(log_probs: Tensor, label: Tensor, count: int) -> Tensor:
    """Return whether the label is among the ``count`` most likely classes, bool (batch). Ties go to earlier classes."""
    own = log_probs.gather(1, label.clamp(min=0)[:, None])
    earlier = torch.arange(log_probs.shape[1], device=label.device) < label[:, None]
    return ((log_probs > own) | ((log_probs == own) & earlier)).sum(dim=1) < count
