"""The first sections of the report on a single run: scores, curves by epoch, loss weights and mistakes."""

import math
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from operator import attrgetter

from matplotlib.ticker import MaxNLocator

from gblend.report.figures import PAIR_PX, all_heads, loss_figure, loss_limit, weights_figure
from gblend.report.page import Figure, Section, figure_section, head_ink, panel
from gblend.results.advice import Advice
from gblend.results.comparison import ComparisonResult
from gblend.results.method_runs import loss_unit, task_keys
from gblend.results.table import ComparisonTable
from gblend.results.text_format import capitalize, decimal
from gblend.runs.finished_runs import FinishedRun
from gblend.schemas.heads import branch_of, task_key_of
from gblend.schemas.run import HeadScore
from gblend.scoring.head_metrics import metric_text


@dataclass(frozen=True, kw_only=True, slots=True)
class ScoreTable:
    """The scores of a run on one task, or on all together."""

    table: ComparisonTable
    primary: str
    titles: list[str]
    rows: dict[str, list[str]]
    """A cell for each split, by head or predictor."""
    others: str
    """The other metrics of the primary predictor."""
    clips: str
    """A sentence on the clips of the scores."""


@dataclass(frozen=True, kw_only=True, slots=True)
class RunOverview:
    """The first sections of the page. A figure that the run has no data for is None."""

    scores: list[ScoreTable]
    curves: Section | None
    weights: Section | None


def run_overview(comparison: ComparisonResult) -> RunOverview:
    """Describe the only run of a comparison."""
    (run,) = comparison.runs
    return RunOverview(
        scores=[each for each in map(_score_table, comparison.tables) if each.rows],
        curves=_curves(run) if run.history else None,
        weights=_weights(run) if len(run.history) > 1 and len(all_heads([run])) > 1 else None,
    )


def run_advice(comparison: ComparisonResult) -> Advice:
    """Return the verdict with the score as its headline, unless it warns."""
    advice, table = comparison.advice, comparison.table
    if advice.headline or not math.isfinite(score := table.score(table.rows[0])):
        return advice
    return replace(advice, headline=f"{decimal(score)} {table.label().title}")


def _score_table(table: ComparisonTable) -> ScoreTable:
    (row,) = table.rows
    splits = {split: scores for split in ("test", "val") if (scores := row.scores(split))}
    heads = sorted(dict.fromkeys(head for of in splits.values() for head in of), key=lambda head: head != row.primary)
    return ScoreTable(
        table=table,
        primary=row.primary,
        titles=[table.label(row, split).short_title for split in splits],
        rows={head: [decimal(of[head].mean) if head in of else "" for of in splits.values()] for head in heads},
        others=", ".join(f"{metric_text(name)} {decimal(score.mean)}" for name, score in row.others.items()),
        clips=f"Scores on {' and '.join(table.label(row, split).clips_text for split in splits)}.",
    )


def _curves(run: FinishedRun) -> Section:
    """Draw the main metric and the loss of every head, side by side for each task."""
    has_holdout, heads, tasks = run.result.heldout_clips > 0, all_heads([run]), task_keys([run])
    losses = loss_figure([run], size_px=PAIR_PX, title="Loss") if has_holdout else Figure()
    metrics, panels = list[str](), list[str]()
    for number, task in enumerate(tasks):
        scores = [score for head, score in run.history[-1].train.items() if task_key_of(head) == task]
        metrics.append(metric := metric_text(scores[0].metric))
        title = metric if metric != metric.lower() else capitalize(metric)  # mAP stays.
        panels.append(_score_panel(run, task, f"metric{number}", title, metric, partial(_value_by, scores[0].metric)))
        if losses.panels:
            panels.append(losses.panels[number])
        else:
            unit = f"loss ({loss_unit([run], task)})"
            top = loss_limit([run], task)
            panels.append(_score_panel(run, task, f"loss{number}", "Loss", unit, attrgetter("loss_nats"), top=top))
    caption = losses.caption or "The run has no holdout clips, so these are the scores on training clips."
    if (kept := run.result.kept_epoch) is not None:
        caption += f" The model is that of epoch {kept}."
    figure = replace(losses, panels=tuple(panels), caption=caption)
    title = "Accuracy and loss by epoch" if {*metrics} == {"accuracy"} else "Scores and loss by epoch"
    return figure_section(title, figure, legend=heads, layout="panels wide")


def _value_by(metric: str, score: HeadScore) -> float:
    """Return NaN for an epoch that a former release has measured without this metric."""
    return score.metrics.get(metric, math.nan)


def _score_panel(
    run: FinishedRun,
    task: str,
    name: str,
    title: str,
    unit: str,
    value_of: Callable[[HeadScore], float],
    *,
    top: float | None = None,
) -> str:
    heads, title = all_heads([run]), f"{title}, {task}" if task else title
    styles = {"train": (0, (3, 2)), **({"heldout": "-"} if run.result.heldout_clips else {})}
    with panel(name, f"{title} of every head by epoch", heads=heads, size_px=PAIR_PX) as drawn:
        for head in (head for head in run.result.heads if task_key_of(head) == task):
            for clips, style in styles.items():
                scores = {each.epoch: of[head] for each in run.history if head in (of := getattr(each, clips))}
                values, color = [*map(value_of, scores.values())], head_ink(branch_of(head), heads)
                drawn.axes.plot([*scores], values, color=color, linewidth=1.8, linestyle=style)
        drawn.axes.xaxis.set_major_locator(MaxNLocator(6, integer=True))
        drawn.axes.set(ylim=(0, top), xlabel="epoch", ylabel=unit, title=title)
    return drawn.svg


def _weights(run: FinishedRun) -> Section:
    """Plot the loss weights as a comparison does. Constant weights get a sentence."""
    figure = weights_figure([run], size_px=PAIR_PX)
    if not figure.panels:
        weights = ", ".join(f"{head} {decimal(weight, 2)}" for head, weight in run.history[-1].weights.items())
        figure = Figure(missing=f"The weights are the same in all epochs: {weights}.")
    return figure_section("Loss weights over time", figure, legend=all_heads([run]), layout="panels wide")
