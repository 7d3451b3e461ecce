"""Notices a fused head that fits the training clips far worse than a unimodal head of its run.

It reads the same features, so the cause is its optimization, and not the overfitting that loss weights address.
"""

import math
from statistics import fmean

from gblend.config.settings import with_defaults
from gblend.runs.finished_runs import FinishedRun
from gblend.schemas.heads import FUSED, head_name, heads_by_task
from gblend.schemas.run import HeadScore

MIN_GAP = 0.2
"""The gap in the metric from which a head is far worse."""

MIN_GAP_CLIPS = 5
"""A gap of fewer clips may be chance."""

LOW_WEIGHT = 0.1
"""Below this fraction of its task's loss weights, the weight of the fused head is the likely cause."""


def is_far_worse(fused: HeadScore, unimodal: HeadScore) -> bool:
    """Whether that holds even if the fused head is wrong on all clips that lack the modality."""
    if not unimodal.count or not math.isfinite(fused.loss_nats):
        return False
    gap = unimodal.value - fused.value * fused.count / unimodal.count
    return gap >= max(MIN_GAP, MIN_GAP_CLIPS / unimodal.count)


def underfitting(run: FinishedRun) -> str:
    """Report such a head in the model that a run has kept, with the likely remedy. May be empty."""
    kept = [record for record in run.history if record.epoch == run.result.kept_epoch] or run.history[-1:]
    scores = kept[0].train if kept else {}
    for key, heads in heads_by_task(tuple(scores)).items():
        fused = head_name(key, FUSED)
        if fused not in heads or fused in run.result.untrained_heads:
            continue
        if better := [head for head in heads if is_far_worse(scores[fused], scores[head])]:
            best = max(better, key=lambda head: scores[head].value)
            return (
                f"the fused head underfits: on training clips, {fused} has {scores[fused].metric} "
                f"{scores[fused].value:.3f}, and {best} {scores[best].value:.3f}; try {_remedy(run, fused, heads)}"
            )
    return ""


def _remedy(run: FinishedRun, fused: str, heads: tuple[str, ...]) -> str:
    weights = {head: fmean(record.weights.get(head, 0.0) for record in run.history) for head in heads}
    if weights[fused] < LOW_WEIGHT * sum(weights.values()):
        return "--blend.fused-floor 0.2" if run.estimates else "a higher loss weight for it"
    model = with_defaults(run.config)["model"]
    if model["fused_layers"] and not model["fused_projection"]:
        return "--model.fused-projection 64 --model.fused-layers 1"
    return "more --epochs, or another --optim.learning-rate"
