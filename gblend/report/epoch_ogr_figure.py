"""Figure and caption of the OGR of every epoch (Eq. 3), computed from the losses that every run records.

N and N + n of the paper are two consecutive measured epochs here. No probe is needed. A probe
(`gblend.estimation.estimate_weights`) measures how a head would overfit if it were trained alone from a checkpoint;
this figure shows how it did overfit in its run, and from which epoch on training cost more than it gave. O and G are
averaged over seeds before they are divided. A mean of OGRs would depend mostly on the seed whose G is nearest to 0.
"""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import numpy as np
from jaxtyping import Float
from matplotlib.axes import Axes
from matplotlib.ticker import LogLocator, MaxNLocator, NullLocator

from gblend.ogr import RELATIVE_TOLERANCE, overfitting_to_generalization_ratio, without_rounding
from gblend.report.figures import PAIR_PX, all_heads, compared_curves
from gblend.report.page import MUTED, PAPER, Figure, head_ink, panel
from gblend.results.method_runs import LossCurve, group_runs, loss_curves, task_keys, with_start_of_estimates
from gblend.runs.finished_runs import FinishedRun

DRAWN_OGR = (1e-2, 1e2)
"""Smallest and largest OGR on the axis. Values outside only say that O or G was almost 0, and are drawn at its ends."""

FROM_GUESSING = "For an untrained head that is far worse than guessing, O and G start from the loss of guessing."

Limits = tuple[float, float]
"""Lower and upper end of an axis."""


@dataclass(frozen=True, kw_only=True, slots=True)
class EpochRatios:
    """Overfitting and generalization of one head over training, from the mean losses of all seeds."""

    epochs: tuple[int, ...]
    """Measured epochs. The first is usually 0, the untrained model."""
    generalization: Float[np.ndarray, " epochs"]
    """G since the first epoch, in nats: how far the holdout loss has fallen."""
    overfitting: Float[np.ndarray, " epochs"]
    """O since the first epoch, in nats: how far the gap between holdout and training loss has grown."""
    step_generalization: Float[np.ndarray, " steps"]
    """G between consecutive epochs. Rounding errors are 0."""
    ogr: Float[np.ndarray, " steps"]
    """OGR between consecutive epochs. It is infinite if only G is 0, and NaN if O is 0 too or a loss is not finite."""

    @property
    def costly_epoch(self) -> int | None:
        """The first epoch whose OGR is at least 1 or whose holdout loss did not fall. None if there is none."""
        for epoch, ratio, gain in zip(self.epochs[1:], self.ogr, self.step_generalization, strict=True):
            if ratio >= 1 or gain <= 0:
                return epoch
        return None


def epoch_ratios(curve: LossCurve) -> EpochRatios:
    """Compute O, G and OGR of one head between its measured epochs.

    >>> curve = LossCurve(
    ...     epochs=(0, 1, 2, 3),
    ...     train=np.array([[1.8, 1.2, 0.9, 0.6]]),
    ...     heldout=np.array([[1.8, 1.4, 1.3, 1.3]]),
    ... )
    >>> ratios = epoch_ratios(curve)
    >>> ratios.ogr.round(2).tolist()  # 0.2 / 0.4, 0.2 / 0.1, 0.3 / 0
    [0.5, 2.0, inf]
    >>> ratios.overfitting.round(2).tolist(), ratios.costly_epoch
    ([0.0, 0.2, 0.4, 0.7], 2)
    """
    train, heldout = curve.train.mean(axis=0), curve.heldout.mean(axis=0)
    # Infinite losses give inf - inf = NaN, which is a valid result and needs no warning of NumPy.
    with np.errstate(invalid="ignore"):
        gap = heldout - train
        largest = np.nan_to_num(np.maximum(np.abs(train), np.abs(heldout)), posinf=0.0)
        rounding = RELATIVE_TOLERANCE * np.maximum(largest[1:], largest[:-1])
        step_generalization = without_rounding(-np.diff(heldout), rounding)
        step_overfitting = without_rounding(np.diff(gap), rounding)
        return EpochRatios(
            epochs=curve.epochs,
            generalization=heldout[0] - heldout,
            overfitting=gap - gap[0],
            step_generalization=step_generalization,
            ogr=overfitting_to_generalization_ratio(step_overfitting, step_generalization),
        )


def epoch_figure(runs: Sequence[FinishedRun]) -> Figure:
    """Draw two panels per method and task: the OGR of every epoch on a log axis, and O against G over training.

    All methods share the scales.
    """
    heads = all_heads(runs)
    measured = [run.history for run in runs]
    runs = with_start_of_estimates(runs)
    note = "" if measured == [run.history for run in runs] else FROM_GUESSING
    ratios = [
        (group, {head: epoch_ratios(curve) for head, curve in loss_curves(group.runs, group.task).items()})
        for group in group_runs(runs)
    ]
    ratios = [(group, by_head) for group, by_head in ratios if any(len(r.epochs) > 1 for r in by_head.values())]
    if not ratios:
        return Figure(missing="No run has recorded the losses of at least two epochs.")
    by_task = {
        task: [of_head for group, by_head in ratios if group.task == task for of_head in by_head.values()]
        for task in task_keys(runs)
    }
    ogr_limits = _ogr_limits([of_head for of_task in by_task.values() for of_head in of_task])
    panels = []
    for index, (group, by_head) in enumerate(ratios):
        plane_limits = _plane_limits(by_task[group.task])
        panels.append(_ogr_panel(f"epochs{index}", group.title, by_head, heads, ogr_limits))
        panels.append(_plane_panel(f"plane{index}", group.title, by_head, heads, plane_limits, group.unit))
    return Figure(panels=tuple(panels), note=note, caption=_caption(runs))


def _caption(runs: Sequence[FinishedRun]) -> str:
    """Explain the panels, and name for every head the first epoch that was not worth its cost."""
    text = (
        "OGR per epoch is Eq. 3 between one measured epoch and the next, on a log axis. An open mark means that the "
        "holdout loss did not fall, a triangle that the value is beyond the axis. O against G shows both since the "
        "first measured epoch; the dot is the last one. The slope of a line from the origin to a point is the OGR so "
        "far. On the dashed lines OGR is 1: the head overfits as much as its holdout loss falls."
    )
    for task in task_keys(runs):
        start, curves = compared_curves(runs, task)
        ratios = {head: epoch_ratios(curve) for head, curve in curves.items()}
        parts = [_costly_text(head, of_head) for head, of_head in ratios.items() if len(of_head.epochs) > 1]
        text += f" {start}, {'; '.join(parts)}." if parts else ""
    return text


def _costly_text(head: str, ratios: EpochRatios) -> str:
    epoch = ratios.costly_epoch
    if epoch is not None:
        return f"training {head} first costs more than it gives in epoch {epoch}"
    if np.isnan(ratios.ogr).all():
        return f"the OGR of {head} is undefined"
    return f"the OGR of {head} stays below 1 in all {ratios.epochs[-1]} epochs"


def _ogr_limits(ratios: Sequence[EpochRatios]) -> Limits:
    values = np.concatenate([of_head.ogr for of_head in ratios])
    values = values[np.isfinite(values) & (values > 0)]
    low, high = (float(values.min()), float(values.max())) if values.size else (1.0, 1.0)
    return max(min(low, 0.5), DRAWN_OGR[0]), min(max(high, 2.0), DRAWN_OGR[1])


def _plane_limits(ratios: Sequence[EpochRatios]) -> tuple[Limits, Limits]:
    """Return the limits of the G axis and of the O axis.

    The curve of a head that diverges leaves the panel, so that it does not flatten the others.
    """
    generalization = np.concatenate([of_head.generalization for of_head in ratios])
    overfitting = np.concatenate([of_head.overfitting for of_head in ratios])
    finite = np.isfinite(generalization) & np.isfinite(overfitting)
    right = max(float(generalization[finite].max(initial=0.0)), 1e-3)
    left, top = float(generalization[finite].min(initial=0.0)), float(overfitting[finite].max(initial=0.0))
    bottom = float(overfitting[finite].min(initial=0.0))
    pad = 0.06 * right
    return (
        (max(left, -right) - pad, right + pad),
        (max(bottom, -right) - pad, min(max(top, right / 2), 3 * right) + pad),
    )


def _ogr_panel(
    name: str, method: str, ratios: Mapping[str, EpochRatios], heads: tuple[str, ...], limits: Limits
) -> str:
    label = f"{method}: OGR of every epoch of {', '.join(ratios)}"
    with panel(name, label, heads=heads, size_px=PAIR_PX) as drawn:
        low, high = limits
        drawn.axes.set_yscale("log")
        drawn.axes.axhline(1.0, color=MUTED, linewidth=1, linestyle=(0, (2, 2)), zorder=0.9)
        for head, of_head in ratios.items():
            color, epochs = head_ink(head, heads), of_head.epochs[1:]
            drawn_ogr = np.clip(of_head.ogr, low, high)  # NaN stays NaN and interrupts the line.
            drawn.axes.plot(epochs, drawn_ogr, color=color, linewidth=1.4)
            for epoch, y, ogr, gain in zip(epochs, drawn_ogr, of_head.ogr, of_head.step_generalization, strict=True):
                marker = "^" if ogr > high else "v" if ogr < low else "o"
                face = color if gain > 0 else PAPER
                drawn.axes.plot(epoch, y, marker, color=color, markersize=5, mfc=face, mew=1.3, zorder=3, clip_on=False)
        drawn.axes.yaxis.set_major_locator(LogLocator(subs=(1.0,)))
        drawn.axes.yaxis.set_major_formatter(lambda value, _: f"{value:g}")
        drawn.axes.yaxis.set_minor_locator(NullLocator())
        drawn.axes.xaxis.set_major_locator(MaxNLocator(6, integer=True))
        drawn.axes.set(ylim=(low / 1.15, high * 1.15), xlabel="epoch", ylabel="OGR", title=f"{method}: OGR per epoch")
    return drawn.svg


def _plane_panel(
    name: str,
    method: str,
    ratios: Mapping[str, EpochRatios],
    heads: tuple[str, ...],
    limits: tuple[Limits, Limits],
    unit: str,
) -> str:
    label = f"{method}: overfitting O against generalization G of {', '.join(ratios)}, since the first measured epoch"
    with panel(name, label, heads=heads, size_px=PAIR_PX) as drawn:
        _draw_ogr_1(drawn.axes)
        for head, of_head in ratios.items():
            color, g, o = head_ink(head, heads), of_head.generalization, of_head.overfitting
            drawn.axes.plot(g, o, color=color, linewidth=1.8)
            if math.isfinite(g[-1]) and math.isfinite(o[-1]):
                drawn.axes.plot(g[-1], o[-1], "o", color=color, markersize=5.5, mec=PAPER)
        drawn.axes.set(xlim=limits[0], ylim=limits[1], title=f"{method}: O against G")
        drawn.axes.set(xlabel=f"G ({unit})", ylabel=f"O ({unit})")
    return drawn.svg


def _draw_ogr_1(axes: Axes) -> None:
    """Draw the line on which O and G are equal, and both axes through the origin."""
    axes.axhline(0, color=MUTED, linewidth=0.8)
    axes.axvline(0, color=MUTED, linewidth=0.8)
    axes.axline((0, 0), slope=1, color=MUTED, linewidth=1, linestyle=(0, (2, 2)), zorder=0.9)
