"""Sequences of embeddings that are pooled once, before the steps of a training.

`TemporalPooling` has no parameters, and only augmentation changes its input. Yet on a CPU, copying and pooling the
sequences of a batch takes as long as the rest of a step.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace

import torch
from torch import Tensor

from gblend.config import TrainConfig
from gblend.data.batches import Batch
from gblend.data.stored_clip_dataset import StoredClipDataset, WindowDataset
from gblend.networks.model import BlendModel
from gblend.networks.tensor_encoders import PooledMlp, TemporalPooling
from gblend.training.feature_pass import read_features
from gblend.training.train_state import Learner

MAX_VALUES = 2**25
"""Pooled values of a modality that a process keeps: 128 MiB, or 14,000 clips of 1,152 channels."""


@dataclass(frozen=True, kw_only=True, slots=True)
class PooledInputs:
    """The results of `TemporalPooling.statistics` for all training clips, by modality."""

    values: dict[str, Tensor]
    present: dict[str, Tensor]
    detailed: dict[str, TemporalPooling]
    """Poolings that still need the sequences of each batch, for their segments."""

    def replaces(self, modality: str) -> bool:
        """Whether batches are read without a modality."""
        return modality in self.values and modality not in self.detailed

    def add_to(self, batch: Batch) -> Batch:
        """Return a batch with the results of `TemporalPooling.pool` for these modalities."""
        arrays = {name: values[batch.position] for name, values in self.values.items()}
        arrays |= {name: each.with_segments(arrays[name], batch.arrays[name]) for name, each in self.detailed.items()}
        return replace(
            batch,
            arrays=batch.arrays | arrays,
            present=batch.present | {name: present[batch.position] for name, present in self.present.items()},
        )


def pool_inputs(
    learners: Sequence[Learner], clips: WindowDataset, config: TrainConfig, device: torch.device
) -> PooledInputs:
    """Pool the modalities for which that changes no bit of the training. Hooks may read the sequences of a batch."""
    pooled = PooledInputs(values={}, present={}, detailed={})
    needs_sequences = config.input.mixup_alpha > 0 or any(each.hooks for each in learners)
    if device.type != "cpu" or not isinstance(clips, StoredClipDataset) or needs_sequences:
        return pooled
    # `add_to` computes segment means in float32 for the whole batch. Other shapes or kernels would round differently.
    is_compiled = any(model.compiled for model in _models(learners))
    reads_whole_batches = config.precision == "fp32" and config.micro_batches == 1 and not is_compiled
    for name in clips.inputs_in_memory():
        pooling = _pooling_of(name, learners)
        if pooling is None or len(clips) * pooling.output_dim > MAX_VALUES:
            continue
        if not pooling.has_details or (reads_whole_batches and clips.index.present[name].all()):
            batches = read_features(clips, range(len(clips)), [name])
            pooled.values[name] = torch.cat([pooling.statistics(batch.arrays[name]) for batch in batches])
            pooled.present[name] = torch.tensor(clips.index.present[name])
            if pooling.has_details:
                pooled.detailed[name] = pooling
    return pooled


def _models(learners: Sequence[Learner]) -> list[BlendModel]:
    return [part for each in learners for part in each.model.modules() if isinstance(part, BlendModel)]


def _pooling_of(modality: str, learners: Sequence[Learner]) -> TemporalPooling | None:
    """Return the pooling with which every model begins to read a modality, if there is one."""
    models = _models(learners)
    encoders = [model.encoders[modality] for model in models if modality in model.encoders]
    poolings = [encoder.pooling for encoder in encoders if type(encoder) is PooledMlp]
    if not poolings or len(poolings) < len(encoders) or any(type(model) is not BlendModel for model in models):
        return None
    return poolings[0] if poolings[0].needs_fit else None
