"""Mixup (Zhang et al., ICLR 2018) of multimodal clips: one partner and one weight for all inputs and labels of a clip.

Partners have the same modalities, and labels for the same tasks. Otherwise a head would have to predict the class of a
clip that it does not see, or would see a clip whose class is unknown. A clip without such a partner stays as it is.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor

from gblend.data.batches import Batch
from gblend.data.stored_clip_dataset import StoredClipDataset, WindowDataset
from gblend.schemas import Task
from gblend.training.loss import labelled


@dataclass(frozen=True, kw_only=True, slots=True)
class Mixup:
    """The draws for one batch, on the CPU."""

    partners: Tensor
    """int64 (batch): the row of each clip's partner."""
    weights: Tensor
    """float32 (batch): the weight of that partner."""

    def apply(self, batch: Batch, tasks: Mapping[str, Task]) -> Batch:
        """Mix the inputs of the models and the labels. Those of a single-label task become class probabilities."""
        arrays = {  # A clip of one frame lacks flow, which only its batch tells.
            name: self._mix(values, self.weights * batch.present[name][self.partners])
            for name, values in batch.arrays.items()
        }
        labels = {key: self._mix(_targets(label, tasks[key]), self.weights) for key, label in batch.labels.items()}
        return replace(batch, arrays=arrays, labels=labels)

    def _mix(self, values: Tensor, weights: Tensor) -> Tensor:
        partners, weights = (each.to(values.device, non_blocking=True) for each in (self.partners, weights))
        return torch.lerp(values, values[partners], weights.view(-1, *[1] * (values.ndim - 1)))


def draw_mixup(batch: Batch, clips: WindowDataset, *, alpha: float, rng: np.random.Generator) -> Mixup:
    """Pair the clips of a batch on the CPU. All modalities of ``clips`` count, also if a probe reads only one."""
    has = [each.numpy() for each in map(labelled, batch.labels.values())]
    if isinstance(clips, StoredClipDataset):
        has += [clips.index.present[name][batch.position.numpy()] for name in clips.modalities]
    else:
        has += [present.numpy() for present in batch.present.values()]
    _, kinds = np.unique(np.stack(has, axis=1), axis=0, return_inverse=True)
    partners = np.empty(len(batch.position), np.int64)
    for kind in range(kinds.max() + 1):
        rows = rng.permutation(np.flatnonzero(kinds == kind))
        partners[rows] = np.roll(rows, 1)
    weights = rng.beta(alpha, alpha, len(partners)).astype(np.float32)
    return Mixup(partners=torch.from_numpy(partners), weights=torch.from_numpy(weights))


def _targets(label: Tensor, task: Task) -> Tensor:
    """Return labels as float32 (batch, classes), with -1 for an unlabelled clip."""
    if task.kind == "multi":
        return label
    return torch.where(labelled(label)[:, None], F.one_hot(label.clamp(min=0), len(task.classes)).float(), -1.0)
