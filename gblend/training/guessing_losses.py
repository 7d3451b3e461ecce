"""The losses of guessing on T' and V: those of constant logits, measured as the losses of a head are.

They need only the labels. So every worker computes them all, and a resumed run computes them again.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

import numpy as np
import torch
from torch import Tensor

from gblend.config import LossConfig
from gblend.data.randomness import preserve_random_state
from gblend.data.run_data import RunData
from gblend.data.split import label_values
from gblend.data.stored_clip_dataset import StoredClipDataset, WindowDataset
from gblend.schemas.heads import task_key_of
from gblend.training.feature_pass import CLIPS_AT_ONCE, class_log_odds, read_features
from gblend.training.loss import clip_losses
from gblend.training.snapshots import SETS, LossSnapshot


@dataclass(frozen=True, kw_only=True, slots=True)
class GuessingLosses:
    """The loss of every clip by task key, on T' (``train``) and on V."""

    train: dict[str, np.ndarray]
    heldout: dict[str, np.ndarray]

    def of(self, head: str, part: str) -> np.ndarray:
        """Return the losses in the task of a head on one part, "train" or "heldout"."""
        return getattr(self, part)[task_key_of(head)]

    def means(self, snapshot: LossSnapshot) -> dict[str, dict[str, float]]:
        """Return, by head and part, the mean over the clips that count for the head; NaN if there are none."""

        def mean(head: str, part: str) -> float:
            losses = self.of(head, part)[getattr(snapshot, part)[head].counted]
            return float(losses.mean()) if losses.size else float("nan")

        return {head: {part: mean(head, part) for part in SETS} for head in snapshot.heldout}


@torch.no_grad()
def guessing_losses(data: RunData, loss: LossConfig, device: torch.device) -> GuessingLosses:
    """Measure logits of zero, or the `class_log_odds` of the tasks whose heads start at them."""
    logits = {key: torch.zeros(count) for key, count in data.classes.items()} | class_log_odds(data, loss)

    def measure(clips: WindowDataset, positions: Sequence[int]) -> dict[str, np.ndarray]:
        losses = {key: [torch.zeros(0, device=device)] for key in logits}
        for labels in _labels(clips, positions, data.modalities[0]):
            for key, constant in logits.items():
                batch = constant.to(device).repeat(len(labels[key]), 1)
                losses[key].append(clip_losses(batch, labels[key].to(device), custom_loss=loss.callable))
        return {key: torch.cat(parts).cpu().double().numpy() for key, parts in losses.items()}

    with preserve_random_state():  # A custom loss or dataset may draw random numbers.
        return GuessingLosses(
            train=measure(data.train, data.train_slice), heldout=measure(data.heldout, range(len(data.heldout)))
        )


def _labels(clips: WindowDataset, positions: Sequence[int], modality: str) -> Iterator[Mapping[str, Tensor]]:
    """Yield batches of labels by task key. Clips from no dataset directory must be read for that, with one modality."""
    if not isinstance(clips, StoredClipDataset):
        yield from (batch.labels for batch in read_features(clips, positions, [modality]))
        return
    for start in range(0, len(positions), CLIPS_AT_ONCE):
        rows = np.asarray(positions[start : start + CLIPS_AT_ONCE])
        yield {
            key: torch.from_numpy(label_values(clips.index.labels[key].take(rows), task))
            for key, task in clips.tasks.items()
        }
