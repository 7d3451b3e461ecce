"""Figures of scores: the figure below the first sentence of a report, and the scores of all methods and heads."""

import math
from collections.abc import Sequence

from matplotlib.ticker import MaxNLocator

from gblend.methods import label_of_row
from gblend.report.page import INK, MUTED, PAPER, Figure, head_ink, name_rows, panel
from gblend.results.advice import Advice
from gblend.results.table import ComparisonTable, MethodRow
from gblend.results.text_format import decimal, wrap_name
from gblend.schemas.heads import FUSED

NAME_COLUMNS = 26
"""Longer names of methods get further lines."""

ROW_PX, WIDTH_PX = 28, 350
"""Height of a row and width of the figure, so that it fits a phone. On wider pages, it is enlarged."""


def advice_figure(advice: Advice, table: ComparisonTable) -> str:
    """Draw a dot for each method, with the interval of its difference to the reference. Empty without two scores."""
    rows = [row for row in table.rows if math.isfinite(row.plain_score)]
    if len(rows) < 2:
        return ""
    metric = table.label().title
    described = ", ".join(f"{label_of_row(row.method)} {decimal(row.plain_score)}" for row in rows)
    reference = table.reference_row
    highest = 0.0
    with panel("headline", f"{metric}: {described}", heads=(), size_px=(WIDTH_PX, 60 + ROW_PX * len(rows))) as drawn:
        axes = drawn.axes
        for y, row in enumerate(rows):
            color, weight = (INK, "bold") if row.method == advice.method else (MUTED, "normal")
            difference = table.shown_difference(row)
            noise = 0.0
            # On other clips, the distance between two dots is not their difference.
            if difference and reference and table.clips_of(row) == table.clips_of(reference):
                noise = difference.noise or 0.0
            high = min(row.plain_score + noise, 1.0)
            highest = max(highest, high)
            axes.plot([max(row.plain_score - noise, 0.0), high], [y, y], color=color, linewidth=2)
            axes.plot(row.plain_score, y, "o", color=color, markersize=6, mec=PAPER)
            at_right = {"xycoords": ("axes fraction", "data"), "ha": "right", "va": "center"}
            axes.annotate(decimal(row.plain_score), (1.0, y), color=color, fontweight=weight, **at_right)
        if reference is not None and math.isfinite(reference.plain_score):
            axes.axvline(reference.plain_score, color=MUTED, linewidth=1, zorder=0.9)
        if advice.guess is not None:
            axes.axvline(advice.guess, color=MUTED, linewidth=1, linestyle=(0, (2, 2)))
            above = {"xytext": (0, 3), "textcoords": "offset points", "ha": "center"}
            axes.annotate(f"guessing {decimal(advice.guess)}", (advice.guess, -0.6), color=MUTED, **above)
        name_rows(axes, [wrap_name(label_of_row(row.method), NAME_COLUMNS) for row in rows])
        axes.set_xlim(0.0, (highest or 1.0) * 1.4)
        axes.set_xticks([tick for tick in axes.get_xticks() if tick <= min(1.0, axes.get_xlim()[1])])
        axes.xaxis.set_major_formatter(lambda value, _: decimal(value, 1))
        axes.set_xlabel(metric)
    return drawn.svg


def advice_caption(table: ComparisonTable) -> str:
    """Explain the lines of the figure."""
    text = "Scores of the fused or only head."
    if (reference := table.reference_row) is None:
        return text
    return f"{text} Bars are 95 % intervals of the difference to {label_of_row(reference.method)}, the solid line."


def accuracy_figure(table: ComparisonTable) -> Figure:
    """Plot the scores of all methods: primary scores in one panel, and the heads of joint models in another."""
    joint_rows = [row for row in table.rows if len(table.scores(row)) > 1]
    rows = [row for row in table.rows if math.isfinite(table.score(row))]
    if not rows:
        return Figure(missing=f"No run has a score on the {table.split} split.")
    index = "" if not table.task else str(table.tasks.index(table.task))
    panels = [_accuracy_panel(table, rows, f"accuracy{index}", "Score of each method", primary_only=True)]
    if joint_rows:
        panels.append(_accuracy_panel(table, joint_rows, f"heads{index}", "Heads of joint models", primary_only=False))
    return Figure(panels=tuple(panels), caption=_caption(table), task=table.task)


def _accuracy_panel(
    table: ComparisonTable, rows: Sequence[MethodRow], name: str, title: str, *, primary_only: bool
) -> str:
    label = f"{title}: {table.label().title}, {', '.join(row.method for row in rows)}"
    with panel(name, label, heads=table.heads, size_px=(440, 86 + 30 * len(rows))) as drawn:
        axes = drawn.axes
        for y, row in enumerate(rows):
            for head, score in table.scores(row).items():
                if primary_only and head != row.primary:
                    continue
                color = head_ink(head, table.heads)
                axes.plot(score.values, [y] * len(score.values), "o", color=color, alpha=0.4, markersize=6, mec="none")
                axes.plot([score.mean] * 2, [y - 0.28, y + 0.28], color=color, linewidth=2.5, solid_capstyle="butt")
                if primary_only:
                    axes.annotate(
                        decimal(score.mean), (max(score.values), y), (8, 0), textcoords="offset points", va="center"
                    )
        best = table.row(table.best_single) if table.best_single else None
        if best is not None and math.isfinite(table.score(best)):
            x = table.score(best)
            axes.axvline(x, color=MUTED, linewidth=1, linestyle=(0, (2, 2)), zorder=0.9)
        name_rows(axes, [wrap_name(row.method, NAME_COLUMNS) for row in rows])
        axes.margins(x=0.14)
        low, high = axes.get_xlim()  # The margin for the numbers may reach beyond 1, which no metric does.
        axes.set_xticks([tick for tick in MaxNLocator(5).tick_values(low, high) if low <= tick <= min(high, 1.0)])
        axes.xaxis.set_major_formatter(lambda value, _: decimal(value, 2))
        axes.set(xlim=(low, high), xlabel=table.label().title, title=title)
    return drawn.svg


def _caption(table: ComparisonTable) -> str:
    """Explain the figure, and compare a modality inside a joint model with the same modality trained alone."""
    text = "Each dot is a run; the bar is their mean."
    if not table.best_single:
        return text
    line = f"The dashed line is {label_of_row(table.best_single)}, the best unimodal model."
    return f"{text} {line} {_inside_joint(table)}".rstrip()


def _inside_joint(table: ComparisonTable) -> str:
    """Compare the best modality's head inside joint models with its unimodal model."""
    best = table.row(table.best_single) if table.best_single else None
    alone = None if best is None else table.scores(best).get(best.primary)
    if best is None or alone is None:
        return ""
    joint = [(row.method, table.scores(row).get(best.primary)) for row in table.rows if FUSED in table.scores(row)]
    reached = [(score.mean, method) for method, score in joint if score is not None and math.isfinite(score.mean)]
    if not reached:
        return ""
    mean, method = max(reached)
    return (
        f"Inside joint models, the {best.primary} head reaches {decimal(mean)} at most ({label_of_row(method)}); "
        f"trained alone, it reaches {decimal(alone.mean)}."
    )
