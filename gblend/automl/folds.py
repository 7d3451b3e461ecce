"""Predictions for clips that the model of `auto` has not seen."""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import cast

import numpy as np
import torch

from gblend.automl.clip_checks import FOLDS
from gblend.config import TrainConfig
from gblend.config.data_basis import DataBasis
from gblend.data.batches import MIN_CLIPS
from gblend.data.clip_contents import MutedClips
from gblend.data.clip_index import ClipIndex
from gblend.data.folds import CLIPS_PER_CLUSTER, group_folds, join_sets, similar_clusters, strata_codes
from gblend.data.run_data import RunData
from gblend.data.split import label_values, strata
from gblend.data.stored_clip_dataset import StoredClipDataset
from gblend.holdout import Label
from gblend.networks.checkpoint import read_checkpoint
from gblend.results.model_score import Source
from gblend.results.score_warnings import class_masks, classes_of_one_group
from gblend.runs.trained_network import load_trained
from gblend.schemas.heads import FUSED
from gblend.schemas.run import CHECKPOINT_FILE, HeadScore
from gblend.scoring.combine_heads import log_probs_of
from gblend.scoring.head_outputs import HeadOutputs
from gblend.scoring.predictors import score_heads
from gblend.training.feature_pass import mean_features
from gblend.workers.cross_validation import Fold, all_clips, logits_by_modality, predict_folds

ONE_SPLIT_CLIPS = 20_000
"""From this size on, only one fold is predicted. Its interval is then about as narrow as 0.01."""

MAX_MOVED = 0.02
"""Up to this fraction of the clips move to the folds of their near-duplicates, so that one pair does not change all
folds, and the score with them. More would unbalance the folds, which are then drawn anew."""

MIN_CLUSTERS = 2 * FOLDS
"""Fewer clusters give a score that says more about their draw than about the model."""


@dataclass(frozen=True, kw_only=True, slots=True)
class UnseenClips:
    """Clips with the predictions of models that were not trained on them."""

    index: ClipIndex
    outputs: dict[str, HeadOutputs]
    """By task key. The first head is the one that is scored, and the others are single modalities."""
    source: Source
    unlike: "UnseenClips | None" = None
    """The predictions if clusters of similar clips are held out together."""
    clusters: np.ndarray | None = None
    """A number for each clip, which those share that were held out together."""
    one_group: Mapping[str, list[int]] = field(default_factory=dict)
    """By task key, the classes that the fold of their clips could not learn."""

    def head_scores(self) -> dict[str, HeadScore]:
        """Return all metrics of the scored head."""
        return score_heads({key: _main_head(each) for key, each in self.outputs.items()})


@dataclass(frozen=True, kw_only=True, slots=True)
class Validation:
    """The ways to predict the clips of the dataset at ``path``. The logits of folds are saved in ``out``."""

    data: RunData
    path: str
    config: TrainConfig
    basis: DataBasis | None = None
    """That of the final run, if it has begun."""
    run: str
    """The final run, whose temperature the folds get."""
    out: str
    duplicates: np.ndarray
    muted: MutedClips

    def of_test_split(self) -> UnseenClips:
        """Return what the finished run predicts for the test split."""
        clips = cast(StoredClipDataset, self.data.splits["test"])
        logits = logits_by_modality(load_trained(self.run).model, clips, self.muted)
        outputs = _outputs(logits, self.muted.masked(clips.index), self.data, [1.0] * len(self.data.tasks))
        return UnseenClips(index=clips.index, outputs=outputs, source="test")

    def of_training_clips(self, scored: UnseenClips) -> list[UnseenClips]:
        """Cross-validate the clips outside the user's split, for their wrong labels. Empty if there are none."""
        index = all_clips(self.data).index
        is_scored = index.clip_ids.is_in(scored.index.clip_ids)
        if is_scored.all() or len(index) >= ONE_SPLIT_CLIPS:
            return []
        groups = with_duplicates(index.groups.codes(), self.duplicates, strata_codes(strata(index)))
        fold_of = np.full(len(index), -1)
        fold_of[~is_scored] = group_folds(strata(index.take(~is_scored)), groups[~is_scored], FOLDS, seed=0)
        masks = [fold_of == fold for fold in np.unique(fold_of[~is_scored])]
        if any((~is_scored & ~mask).sum() < MIN_CLIPS for mask in masks):
            return []
        folds = [replace(self._fold(mask, groups), is_test=is_scored) for mask in masks]
        return [self._join(folds, predict_folds(folds, meanwhile=lambda: None), groups, "cross-validation")]

    def cross_validate(self, train_run: Callable[[], object], *, on_val: bool) -> UnseenClips:
        """Predict every clip by a model of the other folds.

        ``train_run`` finishes the run. It uses one core, so the folds are trained at the same time. With ``on_val``,
        the only fold is the split val, which the user has set apart. Otherwise, ``duplicates`` stay in one fold.
        """
        clips = all_clips(self.data)
        labels, is_large = strata(clips.index), len(clips) >= ONE_SPLIT_CLIPS
        groupings = [clips.index.groups.codes()]
        on_val = on_val and "val" in self.data.splits
        if not on_val and not has_groups(clips.index) and len(clips) >= MIN_CLUSTERS * CLIPS_PER_CLUSTER:
            groupings.append(similar_clusters(mean_features(clips), strata_codes(labels)))
        plans = []
        for given in groupings:
            joined = with_duplicates(given, self.duplicates, strata_codes(labels))
            groups, fold_of = assign_folds(labels, given, joined)
            masks = [fold_of == fold for fold in np.unique(fold_of)[: 1 if is_large else None]]
            if on_val:
                masks = [clips.index.clip_ids.is_in(cast(StoredClipDataset, self.data.splits["val"]).index.clip_ids)]
            plans.append(([self._fold(mask, groups) for mask in masks], joined))
        logits = iter(predict_folds([fold for folds, _ in plans for fold in folds], meanwhile=train_run))
        source = "val" if on_val else "one split" if is_large else "cross-validation"
        first, *unlike = (self._join(folds, [next(logits) for _ in folds], joined, source) for folds, joined in plans)
        if not unlike:
            return first
        if source == "cross-validation":  # Both scores are paired, and so count the same clips.
            counted = {key: each.counted[:1] for key, each in first.outputs.items()}
            outputs = {key: replace(_main_head(each), counted=counted[key]) for key, each in unlike[0].outputs.items()}
            unlike = [replace(unlike[0], outputs=outputs)]
        return replace(first, unlike=unlike[0])

    def _fold(self, mask: np.ndarray, groups: np.ndarray) -> Fold:
        return Fold(
            data=self.path,
            config=self.config,
            basis=self.basis,
            is_held_out=mask,
            groups=groups,
            out=self.out,
            muted=self.muted,
        )

    def _join(self, folds: list[Fold], logits: list[np.ndarray], groups: np.ndarray, source: Source) -> UnseenClips:
        rows, heads = np.concatenate([np.flatnonzero(fold.is_held_out) for fold in folds]), min(map(len, logits))
        joined = np.concatenate([each[:heads] for each in logits], axis=1)[:, np.argsort(rows)]
        index, clusters = all_clips(self.data).index.take(np.sort(rows)), groups[np.sort(rows)]
        temperatures = read_checkpoint(f"{self.run}/{CHECKPOINT_FILE}")[f"heads.{FUSED}.temperature"]
        outputs, one_group = _outputs(joined, self.muted.masked(index), self.data, temperatures.tolist()), {}
        for key, each in outputs.items() if source == "cross-validation" else ():
            truth = class_masks(each.labels, self.data.classes[key])
            one_group[key] = classes_of_one_group(truth, clusters)
            if not each.several and truth.any(axis=0).sum() - len(one_group[key]) >= 2:
                outputs[key] = replace(each, counted=each.counted & ~truth[:, one_group[key]].any(axis=1))
        return UnseenClips(index=index, outputs=outputs, source=source, clusters=clusters, one_group=one_group)


def _main_head(outputs: HeadOutputs) -> HeadOutputs:
    return replace(outputs, heads=outputs.heads[:1], log_probs=outputs.log_probs[:1], counted=outputs.counted[:1])


def assign_folds(
    labels: Sequence[int] | Sequence[Collection[Label]], given: np.ndarray, joined: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """Return the groups that were drawn, and the fold of every clip. ``joined`` are unions of the ``given`` groups.

    >>> labels, given = [0, 1] * 50, np.arange(100)
    >>> before = assign_folds(labels, given, given)[1]
    >>> copy = np.flatnonzero(before != before[0])[0]
    >>> after = assign_folds(labels, given, np.where(given == copy, 0, given))[1]
    >>> int((after != before).sum()), bool(after[copy] == after[0])
    (1, True)
    >>> np.bincount(assign_folds(labels, given, given // 4)[1]).tolist()
    [20, 20, 20, 20, 20]
    """
    _, firsts, sets = np.unique(joined, return_index=True, return_inverse=True)
    groups = given if (given[firsts[sets]] != given).mean() <= MAX_MOVED else joined
    return groups, group_folds(labels, groups, FOLDS, seed=0)[firsts[sets]]


def with_duplicates(groups: np.ndarray, duplicates: np.ndarray, classes: np.ndarray) -> np.ndarray:
    """Join the groups of near-duplicates, unless they would have most of a class, which no other fold could learn."""
    joined = join_sets(groups, duplicates)
    (sets, labels), counts = np.unique([joined, classes], axis=1, return_counts=True)
    return np.where(np.isin(joined, sets[2 * counts > np.bincount(classes)[labels]]), groups, joined)


def has_groups(index: ClipIndex) -> bool:
    """Return whether most clips share their group, or have one that was named. By default, it is their path.

    A few copies of files do not say where the others come from.
    """
    codes = index.groups.codes()
    is_named = np.array([group != uri for group, uri in zip(index.groups, index.uris, strict=True)])
    return bool((is_named | (np.bincount(codes)[codes] > 1)).mean() > 0.5)


def _outputs(logits: np.ndarray, index: ClipIndex, data: RunData, temperatures: list[float]) -> dict[str, HeadOutputs]:
    """Divide the result of `logits_by_modality` by task."""
    heads, outputs = (FUSED, *data.modalities)[: len(logits) if len(data.modalities) > 1 else 1], {}
    has_input = np.stack([np.ones(len(index), bool), *(index.present[name] for name in heads[1:])])
    parts = torch.from_numpy(logits[: len(heads)]).split(list(data.classes.values()), dim=2)
    for (key, task), part, temperature in zip(data.tasks.items(), parts, temperatures, strict=True):
        labels = label_values(index.labels[key], task)
        outputs[key] = HeadOutputs(
            heads=heads,
            log_probs=log_probs_of(part / temperature, multilabel=task.kind == "multi").numpy(),
            counted=has_input & index.labels[key].is_valid().to_numpy(zero_copy_only=False),
            labels=labels > 0 if task.kind == "multi" else labels,
            positions=np.arange(len(index)),
        )
    return outputs
