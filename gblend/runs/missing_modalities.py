"""Which heads predict for a clip that lacks a modality, in a run with ``missing="zero"``.

A fused head that has hardly seen such clips can be confident and wrong on them: its weights for one modality only
correct what the others get wrong. Then the heads of the remaining modalities stand in for it
(`gblend.networks.model.BlendModel.with_stand_in`). But only the fused head can learn a class that needs two of the
remaining modalities together, so the holdout clips decide. Training does not change.
"""

from collections.abc import Collection
from dataclasses import dataclass, replace
from typing import Literal

import numpy as np
import torch

from gblend.config import TrainConfig
from gblend.data.run_data import RunData
from gblend.data.stored_clip_dataset import StoredClipDataset
from gblend.methods import Method
from gblend.methods.average import Average
from gblend.networks.model import BlendModel
from gblend.runs.run_scores import measure_splits, scores_of_first_worker
from gblend.schemas.heads import FUSED
from gblend.schemas.run import MEAN, HeadScore
from gblend.scoring.combine_heads import log_probs_of
from gblend.scoring.compared_by import measured_by
from gblend.scoring.head_outputs import HELDOUT, HeadOutputs
from gblend.scoring.predictors import score_heads

MIN_LACKING_FRACTION = 0.1
"""The fused head counts as trained without a modality if at least this fraction of the training clips lack it."""


def rarely_missing(model: BlendModel, data: RunData, config: TrainConfig, method: Method) -> tuple[str, ...]:
    """Return the modalities that the fused head gets clips without, although its training had hardly any such clip."""
    if config.missing != "zero" or config.modality_dropout > 0 or len(model.modalities) == 1:
        return ()
    has_own_rule = method.has_solver or isinstance(method, Average)  # The mean, or a regression without audio.
    if has_own_rule or not isinstance(data.train, StoredClipDataset):
        return ()
    present = data.train.index.present
    return tuple(name for name in model.modalities if (~present[name]).mean() < MIN_LACKING_FRACTION)


def fused_and_stand_in(outputs: HeadOutputs) -> HeadOutputs:
    """Return the outputs of the fused head, and as `MEAN` the outputs of the mean logits of the unimodal heads."""
    fused = outputs.heads.index(FUSED)
    is_multi_label = outputs.labels.ndim == 2
    counted = np.delete(outputs.counted, fused, axis=0)[:, :, None]
    logits = np.delete(outputs.log_probs, fused, axis=0)  # For a softmax, log-probabilities are logits.
    if is_multi_label:
        logits = logits - np.log(np.maximum(-np.expm1(logits), np.finfo(logits.dtype).tiny))
    mean = np.where(counted, logits, 0.0).sum(axis=0) / np.maximum(counted.sum(axis=0), 1)
    log_probs = log_probs_of(torch.from_numpy(mean), multilabel=is_multi_label).numpy()
    return replace(
        outputs,
        heads=(FUSED, MEAN),
        log_probs=np.stack([outputs.log_probs[fused], log_probs]),
        counted=outputs.counted[[fused, fused]],
    )


@dataclass(frozen=True, kw_only=True, slots=True)
class StandInRule:
    """Chooses the modalities without which other heads stand in. All workers call its methods together."""

    model: BlendModel
    data: RunData
    setting: Literal["if-better", "never", "always"]
    metric: str
    candidates: tuple[str, ...]
    """The `rarely_missing` modalities."""

    def is_measured(self, untrained: Collection[str]) -> bool:
        """Return whether the holdout clips decide, given the heads that were never trained."""
        has_holdout = len(self.data.heldout) > 0 and not self.data.trains_on_heldout
        return self.setting == "if-better" and has_holdout and self.model.can_stand_in(untrained)

    def choose(self, untrained: Collection[str]) -> tuple[str, ...]:
        """Choose for the current parameters. This takes one pass over the holdout clips for each candidate."""
        if self.is_measured(untrained):
            return tuple(filter(self._is_better_without, self.candidates))
        return self.choose_without_measuring(untrained)

    def choose_without_measuring(self, untrained: Collection[str]) -> tuple[str, ...]:
        """Choose by the setting alone. Unlike the other methods, one worker may call this."""
        return self.candidates if self.setting == "always" and self.model.can_stand_in(untrained) else ()

    def choose_for_dataset(self, untrained: Collection[str]) -> tuple[str, ...]:
        """Choose only among the modalities that a clip of the dataset lacks, which is enough to score it."""
        parts = [self.data.train, self.data.heldout, *self.data.splits.values()]
        masks = [part.index.present for part in parts if isinstance(part, StoredClipDataset)]
        lacking = tuple(name for name in self.candidates if not all(present[name].all() for present in masks))
        return replace(self, candidates=lacking).choose(untrained)

    def _is_better_without(self, modality: str) -> bool:
        outputs = measure_splits(self.model, self.data, {HELDOUT: self.data.heldout}, without=(modality,))

        def score() -> dict[str, HeadScore]:
            return score_heads({key: fused_and_stand_in(task) for key, task in outputs[HELDOUT].items()})

        scores = scores_of_first_worker(score, self.model)
        stand_in = measured_by(scores[MEAN], self.metric)
        fused = measured_by(scores[FUSED], self.metric)
        return (stand_in.value, -stand_in.loss_nats) > (fused.value, -fused.loss_nats)
