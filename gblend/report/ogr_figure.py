"""Figure of the OGRs that loss weights were computed from, and of O against G with their standard errors.

In the panel of O against G, all points on a line through the origin have the same OGR. The steeper the line, the more a
head overfits for what it gains.
"""

import math
from collections.abc import Sequence

import numpy as np
from matplotlib.axes import Axes
from matplotlib.ticker import MaxNLocator

from gblend.report.figures import PAIR_PX, all_heads
from gblend.report.page import INK, MUTED, PAPER, Figure, head_ink, panel
from gblend.results.method_runs import HeadEstimate, SuperEpochEstimate, estimated_groups
from gblend.results.noise import Spread
from gblend.results.text_format import head_order, join_words, ogr_text
from gblend.runs.finished_runs import FinishedRun
from gblend.schemas.heads import FUSED

ISO_OGR = (0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 20.0)
"""OGRs for which the plane may have a line."""

Limits = tuple[tuple[float, float], tuple[float, float]]
"""Lower and upper end of the G axis, then of the O axis."""


def ogr_figure(runs: Sequence[FinishedRun]) -> Figure:
    """Draw two panels per method that estimated weights: OGR of every head, and O against G.

    With one estimate, the OGRs are bars; with several, lines over the epochs.
    """
    heads = all_heads(runs)
    panels, cut = [], False
    for index, (group, periods) in enumerate(estimated_groups(runs)):
        if len(periods) == 1:
            panels.append(_ogr_bars(f"ogr{index}", group.title, periods[0].heads, heads))
        else:
            panels.append(_ogr_lines(f"ogr{index}", group.title, periods, heads))
        panels.append(_plane(f"og{index}", group.title, periods, heads))
        values = [estimate.ogr for period in periods for estimate in period.heads]
        cut = cut or any(value > _ogr_top(values) for value in values)
    if not panels:
        return Figure(
            missing="No run estimated loss weights, so there is no OGR. The methods probe-free, offline and online do."
        )
    note = "An open bar or dot at the top means that the OGR is beyond the axis." if cut else ""
    return Figure(panels=tuple(panels), note=note, caption=_caption(runs))


def _ogr_top(values: Sequence[float]) -> float:
    """Return the end of the OGR axis: the largest value, but at most six times the median."""
    finite = sorted(value for value in values if math.isfinite(value))
    return 1.25 * max(min(finite[-1], 6 * finite[len(finite) // 2]), 1e-3) if finite else 1.0


def _ogr_bars(name: str, method: str, estimates: Sequence[HeadEstimate], heads: tuple[str, ...]) -> str:
    label = f"{method}: OGR of {', '.join(estimate.head for estimate in estimates)}"
    with panel(name, label, heads=heads, size_px=PAIR_PX) as drawn:
        top = _ogr_top([estimate.ogr for estimate in estimates])
        for x, estimate in enumerate(estimates):
            color = head_ink(estimate.head, heads)
            if not math.isnan(estimate.ogr):
                drawn.axes.bar(
                    x,
                    min(estimate.ogr, top),
                    width=0.6,
                    facecolor=color if estimate.ogr <= top else "none",
                    edgecolor=color,
                    alpha=0.85,
                )
            seeds = [value for value in estimate.seed_ogr if value <= top]
            if len(estimate.seed_ogr) > 1:
                drawn.axes.plot([x] * len(seeds), seeds, "o", color=color, markersize=5, mec=PAPER, mew=1, zorder=3)
            text_y = 0.0 if math.isnan(estimate.ogr) else max([min(estimate.ogr, top), *seeds])
            drawn.axes.annotate(
                ogr_text(estimate.ogr),
                (x, text_y),
                (0, 6),
                textcoords="offset points",
                ha="center",
                annotation_clip=False,
            )
        drawn.axes.set_ylim(0, 1.1 * top)  # There must be room for a number above the highest dot.
        drawn.axes.set_ylabel("OGR")
        drawn.axes.set_title(f"{method}: OGR = |O / G|", pad=14)
        drawn.axes.set_xticks(range(len(estimates)), [estimate.head for estimate in estimates], color=INK)
        drawn.axes.set_xlim(-0.6, len(estimates) - 0.4)
        drawn.axes.grid(visible=False, axis="x")
    return drawn.svg


def _ogr_lines(name: str, method: str, periods: Sequence[SuperEpochEstimate], heads: tuple[str, ...]) -> str:
    estimates = [(period.epoch, estimate) for period in periods for estimate in period.heads]
    with panel(name, f"{method}: OGR at every estimate", heads=heads, size_px=PAIR_PX) as drawn:
        top = _ogr_top([estimate.ogr for _, estimate in estimates])
        for head in head_order(estimate.head for _, estimate in estimates):
            points = [(epoch, estimate.ogr) for epoch, estimate in estimates if estimate.head == head]
            color = head_ink(head, heads)
            epochs, values = zip(*points, strict=True)
            drawn.axes.plot(epochs, [min(value, top) for value in values], color=color, linewidth=1.8)
            for epoch, value in points:
                face = color if value <= top else "none"
                drawn.axes.plot(
                    epoch, min(value, top), "o", color=color, markersize=5.5, mfc=face, mew=1.4, clip_on=False
                )
        drawn.axes.xaxis.set_major_locator(MaxNLocator(6, integer=True))
        drawn.axes.set(ylim=(0, top), xlabel="epoch of the estimate", ylabel="OGR")
        drawn.axes.set_title(f"{method}: OGR = |O / G|", pad=14)
    return drawn.svg


def _plane(name: str, method: str, periods: Sequence[SuperEpochEstimate], heads: tuple[str, ...]) -> str:
    estimates = [estimate for period in periods for estimate in period.heads]
    label = f"{method}: overfitting O against generalization G with standard errors of {', '.join(heads)}"
    with panel(name, label, heads=heads, size_px=PAIR_PX) as drawn:
        axes, limits = drawn.axes, plane_limits(estimates)
        _draw_iso_lines(axes, limits)
        for head in head_order(estimate.head for estimate in estimates):
            of_head, color = [estimate for estimate in estimates if estimate.head == head], head_ink(head, heads)
            means = [(estimate.generalization.mean, estimate.overfitting.mean) for estimate in of_head]
            axes.plot(*zip(*means, strict=True), color=color, linewidth=1, alpha=0.6)
            for index, estimate in enumerate(of_head):
                axes.errorbar(
                    *means[index],
                    xerr=estimate.generalization_error,
                    yerr=estimate.overfitting_error,
                    fmt="o",
                    color=color,
                    markersize=5.5,
                    mfc=PAPER if index == 0 and len(of_head) > 1 else color,
                    mew=1.4,
                    elinewidth=1.2,
                    zorder=3,
                )
                g, o = estimate.generalization.values, estimate.overfitting.values
                if len(g) > 1:
                    axes.plot(g, o, "o", color=color, alpha=0.35, markersize=3, mec="none")
        axes.set(xlim=limits[0], ylim=limits[1], xlabel=f"G ({periods[0].unit})", ylabel=f"O ({periods[0].unit})")
        axes.xaxis.set_major_locator(MaxNLocator(5))
        axes.yaxis.set_major_locator(MaxNLocator(5))
        axes.grid(visible=False)
        axes.set_title(f"{method}: O against G", pad=20)  # The labels of the lines are below the title.
    return drawn.svg


def plane_limits(estimates: Sequence[HeadEstimate]) -> Limits:
    """Return limits that include the origin, all means with their errors, and all seeds."""
    return (
        _axis_limits([(estimate.generalization, estimate.generalization_error) for estimate in estimates]),
        _axis_limits([(estimate.overfitting, estimate.overfitting_error) for estimate in estimates]),
    )


def _axis_limits(values: Sequence[tuple[Spread, float]]) -> tuple[float, float]:
    """Return limits for these values and the standard errors of their means."""
    mean, error = np.array([of_seeds.mean for of_seeds, _ in values]), np.nan_to_num([error for _, error in values])
    ends = np.concatenate([[0.0], *(of_seeds.values for of_seeds, _ in values), mean - error, mean + error])
    ends = ends[np.isfinite(ends)]
    pad = 0.06 * max(float(ends.max() - ends.min()), 1e-3)
    return float(ends.min()) - pad, float(ends.max()) + pad


def iso_lines(limits: Limits) -> list[float]:
    """Choose the OGRs whose lines are drawn: those nearest to the line through the upper right corner of the panel.

    >>> iso_lines(((0.0, 2.0), (0.0, 1.0)))
    [0.2, 0.5, 1.0, 2.0]
    """
    corner = limits[1][1] / limits[0][1]
    inside = [value for value in ISO_OGR if 0.12 * corner <= value <= 8 * corner]
    nearest = sorted(inside, key=lambda value: abs(math.log(value / corner)))
    return sorted(nearest[:4])


def _draw_iso_lines(axes: Axes, limits: Limits) -> None:
    """Draw lines of equal OGR with their labels, and both axes through the origin."""
    (_, right), (_, top) = limits
    axes.axhline(0, color=MUTED, linewidth=0.8)
    axes.axvline(0, color=MUTED, linewidth=0.8)
    for ogr in iso_lines(limits):
        x = min(right, top / ogr)
        axes.plot([0, x], [0, x * ogr], color=MUTED, linewidth=0.9, linestyle=(0, (2, 2)), zorder=0.9)
        at_right = x >= right  # Otherwise the line ends at the top of the panel.
        axes.annotate(
            f"OGR {ogr:g}" if ogr == 1 or not at_right else f"{ogr:g}",
            (x, x * ogr),
            (3, 0) if at_right else (0, 2),
            textcoords="offset points",
            ha="left" if at_right else "center",
            va="center" if at_right else "bottom",
            color=MUTED,
            fontsize=9,
            annotation_clip=False,
        )


def _caption(runs: Sequence[FinishedRun]) -> str:
    """Explain the figure with the OGRs, and say how much faster one modality overfits than another.

    The numbers are those of the first estimate of each method.
    """
    parts = [
        "OGR = |O / G| (Eq. 3) is the overfitting that a head adds per unit by which its holdout loss falls. Lower is "
        "better. In the panels of O against G, all points on a dashed line have the same OGR. Bars are one standard "
        "error by the choice of clips, and faint dots are seeds. If there are several estimates, a line joins them, "
        "and the first dot is open."
    ]
    for group, periods in estimated_groups(runs):
        at = "" if len(periods) == 1 else f" at epoch {periods[0].epoch}"
        parts.append(f"{group.subject}{at}: {_ogr_comparison(periods[0].heads)}.")
    return " ".join(parts)


def _ogr_comparison(heads: Sequence[HeadEstimate]) -> str:
    useful = [head for head in heads if head.generalization.mean > 0 and math.isfinite(head.ogr)]
    modalities = sorted((head for head in useful if head.head != FUSED), key=lambda head: head.ogr)
    parts = []
    if len(modalities) > 1 and modalities[0].ogr > 0:
        slow, fast = modalities[0], modalities[-1]
        times = ogr_text(fast.ogr / slow.ogr)
        faster = f"as fast as {slow.head}" if times == "1.0" else f"{times} times faster than {slow.head}"
        chance = ", a difference that may come from the choice of clips" if _told_apart(slow, fast) is False else ""
        parts.append(f"{fast.head} overfits {faster} (OGR {ogr_text(fast.ogr)} against {ogr_text(slow.ogr)}{chance})")
    else:
        parts += [f"the OGR of {head.head} is {ogr_text(head.ogr)}" for head in modalities]
    parts += [f"the OGR of the fused head is {ogr_text(head.ogr)}" for head in useful if head.head == FUSED]
    not_better = [head.head for head in heads if head.generalization.mean <= 0]
    if not_better:
        parts.append(f"on average over seeds, the holdout loss of {join_words(not_better)} did not fall")
    not_finite = [head.head for head in heads if math.isnan(head.generalization.mean)]
    if not_finite:
        parts.append(f"the loss of {join_words(not_finite)} was not finite")
    return "; ".join(parts) or "no head has a finite OGR"


def _told_apart(slow: HeadEstimate, fast: HeadEstimate) -> bool | None:
    """Return whether two OGRs differ by more than chance, that is, by 1.96 standard errors of the log of their ratio.

    The relative errors of O and G of one head are added, which is the largest error they can have together, because
    both come from the same clips of V. The errors of the two heads are treated as independent. None if an error is
    unknown.
    """
    errors = [
        head.overfitting_error / abs(head.overfitting.mean) + head.generalization_error / abs(head.generalization.mean)
        for head in (slow, fast)
    ]
    if not all(map(math.isfinite, errors)):
        return None
    return math.log(fast.ogr / slow.ogr) > 1.96 * math.hypot(*errors)
