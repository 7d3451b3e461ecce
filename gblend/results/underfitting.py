"""Notices a fused head that fits the training clips far worse than a unimodal head of its run.

It reads the same features, so the cause is its optimization, and not the overfitting that loss weights address. A fused
head that an estimate has left almost untrained may lag behind its encoders on val alone, which ``stack`` reveals.
"""

import math
from statistics import fmean

from gblend.config.settings import with_defaults
from gblend.runs.finished_runs import FinishedRun
from gblend.schemas.heads import FUSED, head_name, heads_by_task
from gblend.schemas.run import STACK, HeadScore

MIN_GAP = 0.2
"""The gap in the metric from which a head is far worse."""

MIN_GAP_CLIPS = 5
"""A gap of fewer clips may be chance."""

LOW_WEIGHT = 0.1
"""Below this fraction of its task's loss weights, the weight of the fused head is the likely cause."""

MIN_STACK_LEAD = 0.1
"""The lead of ``stack`` on val from which such a fused head is the wrong predictor."""


def is_far_worse(fused: HeadScore, unimodal: HeadScore) -> bool:
    """Whether that holds even if the fused head is wrong on all clips that lack the modality."""
    if not unimodal.count or not math.isfinite(fused.loss_nats):
        return False
    gap = unimodal.value - fused.value * fused.count / unimodal.count
    return gap >= max(MIN_GAP, MIN_GAP_CLIPS / unimodal.count)


def underfitting(run: FinishedRun) -> str:
    """Report such a head in the model that a run has kept, with the likely remedy. May be empty."""
    scores = run.kept_train_scores
    for key, heads in heads_by_task(tuple(scores)).items():
        fused = head_name(key, FUSED)
        if fused not in heads or fused in run.result.untrained_heads:
            continue
        lag = _lag_behind_stack(run, key)
        if better := [head for head in heads if is_far_worse(scores[fused], scores[head])]:
            best = max(better, key=lambda head: scores[head].value)
            return (
                f"the fused head underfits: on training clips, {fused} has {scores[fused].metric} "
                f"{scores[fused].value:.3f}, and {best} {scores[best].value:.3f}; try {_remedy(run, fused, heads)}"
                f"{lag and f'; {lag}'}"
            )
        if lag:
            return f"the fused head underfits: {lag}, or train with --blend.fused-floor 0.2"
    return ""


def _lag_behind_stack(run: FinishedRun, task: str) -> str:
    """Report that the fused head predicts, although an estimate gave it little weight and the stack is far better."""
    result, fused = run.result, head_name(task, FUSED)
    weights = [each.weights[each.heads.index(fused)] for each in run.estimates if fused in each.heads]
    if result.primary != FUSED or result.predictions is None or min(weights, default=1.0) >= LOW_WEIGHT:
        return ""
    own = result.primary_score("val", task)
    stack = result.predictions.scores.get("val", {}).get(head_name(task, STACK))
    if own is None or stack is None or not math.isfinite(own.loss_nats):
        return ""
    if not round(stack.value - own.value, 9) >= MIN_STACK_LEAD:  # In floating point, 0.9 - 0.8 is below 0.1.
        return ""
    return (
        f"an estimate gave {fused} a loss weight of only {min(weights):.2f}, and on val it has {own.metric} "
        f"{own.value:.3f}, where {STACK} has {stack.value:.3f}; give --predict-by {STACK}"
    )


def _remedy(run: FinishedRun, fused: str, heads: tuple[str, ...]) -> str:
    weights = {head: fmean(record.weights.get(head, 0.0) for record in run.history) for head in heads}
    if weights[fused] < LOW_WEIGHT * sum(weights.values()):
        return "--blend.fused-floor 0.2" if run.estimates else "a higher loss weight for it"
    model = with_defaults(run.config)["model"]
    if model["fused_layers"] and not model["fused_projection"]:
        return "--model.fused-projection 64 --model.fused-layers 1"
    return "more --epochs, or another --optim.learning-rate"
