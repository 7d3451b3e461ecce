"""The curves of ``steps.jsonl`` and the division of the time, for finished and unfinished runs."""

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from itertools import groupby

import numpy as np
from matplotlib.ticker import EngFormatter, MaxNLocator

from gblend.process.durations import duration_text
from gblend.report.figure_files import write_figures
from gblend.report.figures import PANEL_PX
from gblend.report.page import MUTED, Figure, Section, figure_section, head_ink, panel, render_page
from gblend.results.text_format import head_order
from gblend.runs.step_log import read_steps
from gblend.schemas.heads import branch_of, branches_of
from gblend.schemas.steps import ACTIVITIES, StepRecord

MAX_POINTS = 300
"""Points of a curve. A longer one shows the means of neighboring records."""

CURVES: dict[str, Callable[[StepRecord], Mapping[str, float]]] = {
    "training loss": lambda record: record.loss,
    "gradient norm": lambda record: record.gradient_norm,
    "learning rate": lambda record: {"": record.learning_rate},
    "clips per second": lambda record: {"": record.clips_per_s},
    "waiting for data (%)": lambda record: {"": 100 * record.waiting_fraction},
    "GPU memory (GiB)": lambda record: {"": record.gpu_memory_bytes / 2**30} if record.gpu_memory_bytes else {},
}
"""The values of each panel, by head or encoder."""


@dataclass(frozen=True, kw_only=True, slots=True)
class StepViews:
    """What the macro ``step_sections`` shows."""

    names: tuple[str, ...]
    """Heads in the order of their colors."""
    sections: Sequence[Section]
    times: Sequence[tuple[str, list[str]]]
    """For each run, its whole time and the percentage of each activity."""
    activities: Sequence[str] = ACTIVITIES


def step_views(finished: Sequence[str], unfinished: Sequence[str], *, names: tuple[str, ...] = ()) -> StepViews:
    """Read run directories. Curves are drawn for the unfinished runs, and for a finished one that is alone."""
    steps = {directory: records for directory in (*finished, *unfinished) if (records := read_steps(directory))}
    heads = [name for records in steps.values() for each in records for name in (*each.loss, *each.gradient_norm)]
    names = tuple(dict.fromkeys([*names, *head_order(branches_of(heads))]))
    sections, times = [], []
    for number, (directory, records) in enumerate(steps.items()):
        run = directory.rpartition("/")[2] + " (unfinished)" * (directory in unfinished)
        if directory in unfinished or (len(finished) == 1 and len(records) > 1):
            figure = step_figure(records, name=f"steps{number}", heads=names)
            legend = head_order(branches_of(name for each in records for name in (*each.loss, *each.gradient_norm)))
            sections.append(figure_section(f"Steps of {run}", figure, legend=legend, names=names))
        seconds = [records[-1].seconds[activity] for activity in ACTIVITIES]
        times.append((run, [duration_text(sum(seconds)), *(f"{100 * each / sum(seconds):.0f} %" for each in seconds)]))
    return StepViews(names=names, sections=sections, times=times)


def step_figure(records: Sequence[StepRecord], *, name: str, heads: tuple[str, ...]) -> Figure:
    """Draw a panel for each of `CURVES` that the run has. Steps of probes and of a refit are dotted."""
    size = math.ceil(len(records) / MAX_POINTS)
    stages = [list(of_stage) for _, of_stage in groupby(records, key=lambda record: record.stage)]
    panels = []
    for number, (title, values_of) in enumerate(CURVES.items()):
        if not any(map(values_of, records)):
            continue
        with panel(f"{name}-{number}", f"{title} by step", heads=heads, size_px=PANEL_PX) as drawn:
            for stage in stages:
                for key in dict.fromkeys(key for record in stage for key in values_of(record)):
                    points = np.array([(each.step, values_of(each)[key]) for each in stage if key in values_of(each)])
                    means = np.array([points[at : at + size].mean(axis=0) for at in range(0, len(points), size)])
                    style = "." if len(means) == 1 else "-" if stage[0].stage == "epochs" else ":"
                    drawn.axes.plot(*means.T, style, color=head_ink(branch_of(key), heads) if key else MUTED)
            drawn.axes.xaxis.set(major_locator=MaxNLocator(4, integer=True), major_formatter=EngFormatter(sep=""))
            drawn.axes.update_datalim([(0, 0)])
            drawn.axes.set(xlim=(0, None), ylim=(0, None), xlabel="step", title=title)
        panels.append(drawn.svg)
    caption = "Losses are those of the training batches, without loss weights. Gradient norms are before clipping."
    note = "Dotted lines are probes, or the refit at the end." * any(each.stage != "epochs" for each in records)
    return Figure(panels=tuple(panels), caption=caption, note=note)


def write_progress_report(unfinished: Sequence[str], *, out: str, title: str, figures: str = "") -> str:
    """Write a page about work that has no scores yet, and return its path."""
    steps = step_views((), unfinished)
    page = render_page("progress.html.jinja", names=steps.names, title=title, steps=steps)
    write_figures(page, figures)
    return page.write(out)
