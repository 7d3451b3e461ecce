"""The outputs of a model for every clip of a set, gathered from all workers.

The outputs for a split of any size are measured in pieces, and kept by worker 0 alone (`keep_on_first_worker`).
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, fields
from functools import partial
from typing import Literal

import numpy as np
import torch
from jaxtyping import Float
from torch import Tensor, nn

from gblend.data.batches import only_label
from gblend.data.stored_clip_dataset import WindowDataset
from gblend.networks import distributed
from gblend.networks.model import BlendModel
from gblend.schemas import FeatureSpec, Task
from gblend.schemas.heads import head_names, heads_by_task, task_key_of
from gblend.scoring.head_outputs import HeadOutputs, concatenate_outputs
from gblend.training.forward_pass import (
    MEASURE_BATCH,
    MeasuredBatch,
    branches_with_refit,
    forward_clips,
)
from gblend.training.mixed_precision import Precision

PIECE_BYTES = 16 << 20
"""Memory of every worker for the outputs of a split, which is measured piece by piece."""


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
    gathered = GatheredOutputs.empty(model, all_heads, data.tasks, len(chosen))
    counted = torch.zeros(len(all_heads), len(chosen), dtype=torch.int64, device=device)
    options = {"missing": missing, "without": without, "unlabelled": unlabelled}
    for batch in forward_clips(model, data, chosen, spec, refitted_head=refitted_head, precision=precision, **options):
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
    for batch in forward_clips(model, data, chosen, spec):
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
class GatheredOutputs:
    """Log-probabilities and labels of all clips. Each worker fills in its own clips; the others are 0.

    They stay on the model's device until the end, because a copy to the CPU would wait for every batch.
    """

    filled_log_probs: dict[str, Tensor]  # by head, float32 (clips, classes)
    filled_labels: dict[str, Tensor]  # by task key, int64 (clips) or multi-label int8 (clips, classes)

    @classmethod
    def empty(cls, model: BlendModel, heads: Sequence[str], tasks: Mapping[str, Task], clips: int) -> "GatheredOutputs":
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
