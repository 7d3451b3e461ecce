"""What a model takes from the training clips before its first step. Every worker reads all clips itself."""

from collections.abc import Iterator, Mapping, Sequence

import numpy as np
import torch

from gblend.config import LossConfig
from gblend.data.batches import Batch, read_batch
from gblend.data.run_data import RunData
from gblend.data.sampler import class_frequencies
from gblend.data.stored_clip_dataset import StoredClipDataset, WindowDataset
from gblend.networks.model import BlendModel
from gblend.networks.tensor_encoders import TemporalPooling

CLIPS_AT_ONCE = 128

STATISTICS_CLIPS = 4096
"""Number of training clips that are enough to standardize pooled values."""


def read_features(clips: WindowDataset, positions: Sequence[int], modalities: Sequence[str]) -> Iterator[Batch]:
    """Yield batches of some modalities, on the CPU."""
    selected = clips.select_modalities(tuple(modalities))
    for start in range(0, len(positions), CLIPS_AT_ONCE):
        yield read_batch(selected, (positions[start : start + CLIPS_AT_ONCE], None))


def mean_features(clips: StoredClipDataset) -> np.ndarray:
    """Return the standardized means over time of all modalities, side by side."""

    def means(arrays: Mapping[str, torch.Tensor]) -> torch.Tensor:
        return torch.cat([values if values.dim() == 2 else values.mean(dim=2) for values in arrays.values()], dim=1)

    features = torch.cat([means(batch.arrays) for batch in read_features(clips, range(len(clips)), clips.modalities)])
    return features.sub_(features.mean(dim=0)).div_(features.std(dim=0).clamp(min=1e-6)).numpy()


def fit_pooling(model: BlendModel, data: RunData, *, fitted: Sequence[str] = ()) -> None:
    """Let every `TemporalPooling` of a model on the CPU standardize by training clips that have its modality."""
    for name, encoder in model.encoders.items():
        if name in fitted:
            continue
        for pooling in (part for part in encoder.modules() if isinstance(part, TemporalPooling) and part.needs_fit):
            positions = range(0, len(data.train), -(-len(data.train) // STATISTICS_CLIPS))
            batches = read_features(data.train, positions, [name])
            pooled = torch.cat([pooling.pool(batch.arrays[name][batch.present[name]]) for batch in batches])
            if len(pooled):
                pooling.fit(pooled)


@torch.no_grad()
def start_at_class_frequencies(model: BlendModel, data: RunData, loss: LossConfig) -> None:
    """Set the biases of multi-label heads to the log-odds of the classes (Lin et al., Focal Loss, ICCV 2017).

    From a probability of 0.5 for hundreds of absent classes, the first gradients would be large enough to end the
    learning of many ReLUs. And G would mostly measure that each head has learned how rare the classes are.
    """
    log_odds = class_log_odds(data, loss)
    for at, key in enumerate(data.tasks):
        if key in log_odds:
            for head in model.heads.values():
                *_, bias = head.parameters()
                bias.split(list(model.classes.values()))[at].copy_(log_odds[key])


def class_log_odds(data: RunData, loss: LossConfig) -> dict[str, torch.Tensor]:
    """Return these log-odds by task key, float32 (classes), for the tasks whose heads start at them."""
    if loss.multi_label != "sum" or loss.callable is not None or not isinstance(data.train, StoredClipDataset):
        return {}
    labels = data.train.index.labels
    return {
        key: torch.from_numpy(class_frequencies(labels[key], task, data.sampling_weights)).logit().float()
        for key, task in data.tasks.items()
        if task.kind == "multi"
    }
