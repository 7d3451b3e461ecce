"""Figures of the losses and loss weights during training, with captions that are computed from the runs.

A figure consists of small panels of equal size. The page arranges them side by side or below each other, so that no
panel has to shrink on a phone. Means over seeds are drawn strong, single seeds faint. A figure without data has no
panel and gives the reason in ``missing``.
"""

import math
from collections.abc import Iterable, Sequence
from dataclasses import replace

import numpy as np
from matplotlib.ticker import MaxNLocator

from gblend.methods import Naive, label_of_row, method_of_row, modality_of_row
from gblend.report.page import PAPER, Figure, head_ink, panel
from gblend.results.method_runs import (
    LossCurve,
    RunGroup,
    SuperEpochEstimate,
    estimated_groups,
    estimated_super_epochs,
    group_runs,
    loss_curves,
    loss_unit,
    runs_by_method,
    task_keys,
    with_start_of_estimates,
)
from gblend.results.text_format import decimal, head_order, join_words
from gblend.runs.finished_runs import FinishedRun
from gblend.schemas.heads import FUSED, branch_of, branches_of, task_key_of

PANEL_PX = (300, 220)
"""Width and height of a panel."""

PAIR_PX = (400, 230)
"""Width and height of a panel in figures with two panels per method, which stand side by side on a wide page."""

SAME_WEIGHT = 1e-5
"""Loss weights that differ by less only differ by the rounding of their means over an epoch."""


def all_heads(runs: Sequence[FinishedRun]) -> tuple[str, ...]:
    """Return all branches that were trained. The position of a branch decides its color.

    The comparison table has the same heads in the same order, and predictors after them.
    """
    trained = (run.result.heads for run in runs if not method_of_row(run.result.method).is_ensemble)
    return head_order(branches_of(head for heads in trained for head in heads))


def loss_figure(runs: Sequence[FinishedRun], *, size_px: tuple[int, int] = PANEL_PX, title: str = "") -> Figure:
    """Draw the training loss (dashed) and the holdout loss (solid) of every head, with one panel per method.

    The panels of a task have the same scale. ``title`` takes the place of the method's name.
    """
    heads = all_heads(runs)
    curves = [(group, of_group) for group in group_runs(runs) if (of_group := loss_curves(group.runs, group.task))]
    if not curves:
        return Figure(missing="No run has recorded its losses on holdout clips.")
    limits = {task: loss_limit(runs, task) for task in {group.task for group, _ in curves}}
    panels = []
    for index, (group, of_group) in enumerate(curves):
        label = f"{group.title}: training and holdout loss of {', '.join(of_group)}"
        named = replace(group, method=title or group.method)
        with panel(f"loss{index}", label, heads=heads, size_px=size_px) as drawn:
            for head, curve in of_group.items():
                color = head_ink(head, heads)
                for losses, dashes in ((curve.train, (0, (3, 2))), (curve.heldout, "-")):
                    if len(losses) > 1:
                        drawn.axes.plot(curve.epochs, losses.T, color=color, alpha=0.3, linewidth=0.8, linestyle=dashes)
                    drawn.axes.plot(curve.epochs, losses.mean(axis=0), color=color, linewidth=1.8, linestyle=dashes)
                lowest = float(curve.heldout.mean(axis=0)[curve.epochs.index(curve.best_epoch)])
                drawn.axes.plot(curve.best_epoch, lowest, "o", color=color, markersize=5.5, mec=PAPER, mew=1, zorder=3)
            drawn.axes.xaxis.set_major_locator(MaxNLocator(6, integer=True))
            drawn.axes.set(
                ylim=(0, limits[group.task]), xlabel="epoch", ylabel=f"loss ({group.unit})", title=named.title
            )
        panels.append(drawn.svg)
    cut = any(_finite_losses(of_group.values()).max(initial=0) > limits[group.task] for group, of_group in curves)
    note = "Some curves are cut at the top of the panel." if cut else ""
    key = "Dashed lines are training clips, solid lines holdout clips. The circle is the lowest holdout loss."
    caption = " ".join([key, *filter(None, (_gap_text(runs, task) for task in task_keys(runs)))])
    return Figure(panels=tuple(panels), note=note, caption=caption)


def loss_limit(runs: Sequence[FinishedRun], task: str) -> float:
    """Return the upper end of the loss axis of a task.

    It is at most 2.5 times the losses before training, so that one diverging head does not flatten the others. An
    untrained head that is far worse than guessing would do the same, so it counts as guessing.
    """
    by_method = runs_by_method(with_start_of_estimates(runs))
    curves = [curve for of_method in by_method.values() for curve in loss_curves(of_method, task).values()]
    losses = _finite_losses(curves)
    if not losses.size:
        return 1.0
    start = np.concatenate([part[:, 0] for curve in curves for part in (curve.train, curve.heldout)])
    ceiling = 2.5 * float(np.nanmax(start)) if np.isfinite(start).any() else math.inf
    return 1.05 * max(min(float(losses.max()), ceiling), 1e-3)


def _finite_losses(curves: Iterable[LossCurve]) -> np.ndarray:
    losses = np.concatenate([[], *(part.ravel() for curve in curves for part in (curve.train, curve.heldout))])
    return losses[np.isfinite(losses)]


def compared_curves(runs: Sequence[FinishedRun], task: str = "") -> tuple[str, dict[str, LossCurve]]:
    """Return the loss curves that show best how each head overfits by itself, and the start of a sentence about them.

    These are the curves of single modalities and, with them, of the fused head after naive training. If no modality was
    trained alone, they are the curves of all heads of the first method.
    """
    by_method = runs_by_method(runs)
    alone = {
        modality_of_row(method): loss_curves(of_method, task)
        for method, of_method in by_method.items()
        if modality_of_row(method)
    }
    curves = {head: of_method[head] for head, of_method in alone.items() if head in of_method}
    naive = loss_curves(by_method.get(Naive().name, []), task).get(FUSED)
    if curves and naive is not None:
        start, curves = "trained alone (the fused head by naive training)", {**curves, FUSED: naive}
    elif curves:
        start = "trained alone"
    else:
        of_methods = ((method, loss_curves(of_method, task)) for method, of_method in by_method.items())
        method, curves = next(((method, of_method) for method, of_method in of_methods if of_method), ("", {}))
        start = f"in {label_of_row(method)}"
    start = f"For {task}, {start}" if task else start[0].upper() + start[1:]
    return start, curves


def _gap_text(runs: Sequence[FinishedRun], task: str) -> str:
    (start, curves), unit = compared_curves(runs, task), loss_unit(runs, task)
    finite = [(curve, head) for head, curve in curves.items() if math.isfinite(curve.gap)]
    by_gap = sorted(finite, key=lambda item: item[0].gap)
    if not by_gap:
        return ""
    (narrowest, narrowest_head), (widest, widest_head) = by_gap[0], by_gap[-1]
    details = f"{widest.gap:.2f} {unit} after {widest.epochs[-1]} epochs"
    if widest.rise >= 0.005:
        details += f"; its holdout loss is lowest after epoch {widest.best_epoch} and ends {widest.rise:.2f} above that"
    gap = f"{start}, the gap between the two losses"
    if len(by_gap) == 1:
        return f"{gap} of {widest_head} is {details}."
    return f"{gap} is widest for {widest_head} ({details}) and narrowest for {narrowest_head} ({narrowest.gap:.2f})."


def weights_figure(runs: Sequence[FinishedRun], *, size_px: tuple[int, int] = PANEL_PX) -> Figure:
    """Draw the mean loss weights of the methods that estimate or change them.

    Estimated weights sum to 1. They are stacked bars, one per super-epoch and as wide as it is long. Others are lines.
    """
    heads = all_heads(runs)
    panels = []
    for index, (group, periods) in enumerate(estimated_groups(runs)):
        last_epoch = max(period.end_epoch for period in periods)
        label = f"{group.title}: loss weight of every head over training"
        with panel(f"weights{index}", label, heads=heads, size_px=size_px) as drawn:
            for period in periods:
                epochs = max(period.end_epoch - period.epoch, 1)
                bottom = 0.0
                for estimate in period.heads:
                    weight = estimate.weight.mean
                    if not weight > 0:
                        continue
                    drawn.axes.bar(
                        period.epoch,
                        weight,
                        epochs,
                        bottom,
                        align="edge",
                        facecolor=head_ink(estimate.head, heads),
                        edgecolor=PAPER,
                        linewidth=1.2,
                    )
                    if weight >= 0.08 and epochs > 0.1 * last_epoch:  # There is room for the number.
                        center = (period.epoch + epochs / 2, bottom + weight / 2)
                        drawn.axes.annotate(decimal(weight, 2), center, color=PAPER, ha="center", va="center")
                    bottom += weight
            drawn.axes.grid(visible=False)
            drawn.axes.xaxis.set_major_locator(MaxNLocator(6, integer=True))
            drawn.axes.set(xlim=(0, max(last_epoch, 1)), ylim=(0, 1))
            drawn.axes.set(xlabel="epoch", ylabel="loss weight", title=group.title)
        panels.append(drawn.svg)
    captions = [_weights_caption(runs)] if panels else []
    changing = [group for group in group_runs(runs) if _changes_weights(group)]
    for group in changing:
        panels.append(_weight_lines(group, f"weights{len(panels)}", heads=heads, size_px=size_px))
    if changing:
        captions.append("Lines are the mean weight of each head's loss over the steps of an epoch.")
    if not panels:
        return Figure(
            missing="No run estimated loss weights, or changed its own. The methods probe-free, offline and online do."
        )
    return Figure(panels=tuple(panels), caption=" ".join(captions))


def _weights_by_epoch(run: FinishedRun, task: str) -> dict[str, dict[int, float]]:
    """Return the loss weights of a task's heads. Epoch 0 has no step."""
    heads = dict.fromkeys(head for each in run.history[1:] for head in each.weights if task_key_of(head) == task)
    return {
        head: {each.epoch: each.weights[head] for each in run.history[1:] if head in each.weights} for head in heads
    }


def _changes_weights(group: RunGroup) -> bool:
    """Whether a method changes its weights during a run, without estimates."""
    curves = [curve for run in group.runs for curve in _weights_by_epoch(run, group.task).values()]
    changes = any(max(curve.values()) - min(curve.values()) > SAME_WEIGHT for curve in curves)
    return changes and not estimated_super_epochs(group.runs, group.task)


def _weight_lines(group: RunGroup, name: str, *, heads: tuple[str, ...], size_px: tuple[int, int]) -> str:
    of_runs = [_weights_by_epoch(run, group.task) for run in group.runs]
    with panel(name, f"{group.title}: loss weight of every head by epoch", heads=heads, size_px=size_px) as drawn:
        for head in dict.fromkeys(head for of_run in of_runs for head in of_run if branch_of(head) in heads):
            curves, color = [of_run[head] for of_run in of_runs if head in of_run], head_ink(branch_of(head), heads)
            for curve in curves if len(curves) > 1 else ():
                drawn.axes.plot([*curve], [*curve.values()], color=color, alpha=0.3, linewidth=0.8)
            epochs = sorted(set.intersection(*map(set, curves)))  # Runs may have stopped early.
            means = np.mean([[curve[epoch] for epoch in epochs] for curve in curves], axis=0)
            drawn.axes.plot(epochs, means, color=color, linewidth=1.8)
        drawn.axes.xaxis.set_major_locator(MaxNLocator(6, integer=True))
        drawn.axes.set(ylim=(0, None), xlabel="epoch", ylabel="loss weight", title=group.title)
    return drawn.svg


def _weights_caption(runs: Sequence[FinishedRun]) -> str:
    parts = ["Weight = (G / O²) / Σ (G / O²) (Eq. 5-6, Proposition 1), so the weights sum to 1."]
    for group, periods in estimated_groups(runs):
        text = f"{group.subject} gives {_largest_weight(periods[0])}"
        if len(periods) > 1:
            text += f" in the first super-epoch and {_largest_weight(periods[-1])} in the last"
        parts.append(f"{text}.")
        reasons = list(dict.fromkeys(reason for period in periods for reason in period.reasons))
        if len(reasons) == 1:
            parts.append(f"A rule changed the weights: {reasons[0]}.")
        elif reasons:
            parts.append("Rules changed the weights; the table of G and O lists them.")
        warnings = [warning for period in periods for warning in period.warnings]
        if warnings:
            more = f" (and {len(warnings) - 1} similar warnings)" if len(warnings) > 1 else ""
            parts.append(f"Caution: {warnings[0]}{more}.")
    return " ".join(parts)


def _largest_weight(period: SuperEpochEstimate) -> str:
    largest = decimal(max(head.weight.mean for head in period.heads), 2)
    heads = [head.head for head in period.heads if decimal(head.weight.mean, 2) == largest]
    if len(heads) == len(period.heads):
        return f"all heads the same weight ({largest})"
    return f"the largest weight to {join_words(heads)} ({largest})"
