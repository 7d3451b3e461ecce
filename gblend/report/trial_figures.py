"""Figures of a search as inline SVG: learning curves, parallel coordinates, cost and importance.

The color of a trial shows its method. The winner has a strong line and the others have faint ones, so that common
settings of good trials become visible.

`importance` says how much each setting influences the objective: functional ANOVA (Hutter et al., ICML 2014), with
Optuna. Some trials do not draw all settings. The importance of a setting is its share of the variance among the trials
that drew it. So the shares of different settings need not have the sum 1.
"""

import importlib.util
import logging
import math
import warnings
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from matplotlib.ticker import MaxNLocator

from gblend.process.global_state import log_levels
from gblend.report.page import INK, MUTED, RULE, Figure, head_ink, panel
from gblend.results.text_format import decimal
from gblend.search.point_text import method_text, setting_name, value_text
from gblend.search.sampling import Domain
from gblend.search.trial_results import Trial, best_trial, pareto_trials, scored_split

MIN_TRIALS = 6
"""With fewer finished trials, the estimate would be meaningless."""


def importance(trials: Sequence[Trial], domains: Mapping[int, Mapping[str, Domain]], *, seed: int) -> dict[str, float]:
    """Return the importance of each setting that has several values in enough finished trials.

    ``domains`` has the domain of each drawn setting by trial number. ``seed`` seeds the random forest that
    estimates the importance.
    """
    finished = [trial for trial in trials if trial.state == "finished" and math.isfinite(trial.objective)]
    names = dict.fromkeys(name for trial in finished for name in trial.point)
    drawn_by = {name: tuple(trial.number for trial in finished if name in trial.point) for name in names}
    shares: dict[str, float] = {}
    # Settings that the same trials drew share a forest, because growing one takes seconds.
    for numbers in dict.fromkeys(drawn_by.values()):
        group = [trial for trial in finished if trial.number in numbers]
        drawn = [name for name in names if set(drawn_by[name]) >= set(numbers)]
        common = [name for name in drawn if len({str(trial.point[name]) for trial in group}) > 1]
        measured = [name for name in common if drawn_by[name] == numbers]
        if len(group) >= MIN_TRIALS and measured and len({trial.objective for trial in group}) > 1:
            group_shares = _variance_shares(group, common, domains, seed)
            shares |= {name: group_shares[name] for name in measured}
    return {name: shares[name] for name in names if name in shares}


def why_no_importance(trials: Sequence[Trial], search: str) -> str:
    """Explain why the importance of settings cannot be computed. Empty if it can."""
    finished = sum(trial.state == "finished" for trial in trials)
    if search != "optuna":
        return "The importance of settings is shown after a search with Optuna (--search optuna)."
    if any(importlib.util.find_spec(name) is None for name in ("optuna", "sklearn")):
        return "The importance of settings needs the packages optuna and scikit-learn: pip install 'gblend[tune]'."
    if finished < MIN_TRIALS:
        return f"The importance of settings needs {MIN_TRIALS} finished trials, there are {finished}."
    return ""


def _variance_shares(
    trials: Sequence[Trial], names: Sequence[str], domains: Mapping[int, Mapping[str, Domain]], seed: int
) -> dict[str, float]:
    """Return the share of the objective's variance that each setting explains alone."""
    import optuna

    distributions = {name: _distribution([domains[trial.number][name] for trial in trials]) for name in names}
    with log_levels({"optuna": logging.WARNING}):
        study = optuna.create_study(direction="maximize")
    for trial in trials:
        of_trial = domains[trial.number]  # Choices as text, because Optuna takes no tuples.
        params = {n: repr(trial.point[n]) if of_trial[n].kind == "choice" else trial.point[n] for n in names}
        study.add_trial(optuna.trial.create_trial(params=params, distributions=distributions, value=trial.objective))
    evaluator = optuna.importance.FanovaImportanceEvaluator(seed=seed)
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", optuna.exceptions.ExperimentalWarning)
        return optuna.importance.get_param_importances(study, evaluator=evaluator, params=list(names), normalize=False)


def _distribution(domains: Sequence[Domain]) -> Any:
    """Return an Optuna distribution that covers the domains of all trials, which can depend on other settings."""
    import optuna

    first = domains[0]
    if first.kind == "choice":
        values = dict.fromkeys(repr(value) for domain in domains for value in domain.values)
        return optuna.distributions.CategoricalDistribution(list(values))
    low, high = min(domain.low for domain in domains), max(domain.high for domain in domains)
    log = first.scale == "log"
    if first.kind == "integer":
        return optuna.distributions.IntDistribution(int(low), int(high), log=log)
    return optuna.distributions.FloatDistribution(float(low), float(high), log=log)


NOT_DRAWN = -0.14
"""Height at which the line of a trial passes the axis of a setting that it did not draw."""

TIED_AXIS = 0.01
"""Length of the objective's axis if all trials have the same."""

MAX_AXES = 12
"""Maximum number of parallel axes. If there are more, the settings that the most trials drew are shown."""

MAX_EQUIDISTANT = 5
"""Up to this many different numbers are equidistant on an axis. More numbers are drawn to scale."""

ONE_COLOUR = ("all",)
"""The names for `head_ink` in a figure with one color."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ParallelAxis:
    """An axis of the parallel coordinates, which shows one setting."""

    name: str
    ticks: tuple[tuple[float, str], ...]
    """Heights from 0 to 1, and their labels."""
    heights: dict[int, float]
    """Height from 0 to 1 for each trial that drew the setting, by trial number."""


def methods_of(trials: Sequence[Trial]) -> tuple[str, ...]:
    """Return the sorted methods of the trials. Their positions in the ``names`` of a page decide their colors."""
    return tuple(sorted({method_text(trial.trial_config) for trial in trials}))


def parallel_axes(trials: Sequence[Trial]) -> list[ParallelAxis]:
    """Make an axis for each setting that has several values, in the order of the draws.

    Words and up to `MAX_EQUIDISTANT` numbers are equidistant. More numbers are drawn to scale, which is logarithmic if
    the largest is more than ten times the smallest.
    """
    values: dict[str, dict[int, Any]] = {}
    for trial in trials:
        for name, value in trial.point.items():
            is_method = name == "method" and value == trial.trial_config.method
            values.setdefault(name, {})[trial.number] = method_text(trial.trial_config) if is_method else value
    varied = [name for name, by_trial in values.items() if len(set(by_trial.values())) > 1]
    shown = sorted(varied, key=lambda name: -len(values[name]))[:MAX_AXES]
    return [_make_axis(name, values[name]) for name in varied if name in shown]


def _make_axis(name: str, values: Mapping[int, Any]) -> ParallelAxis:
    different = _sorted_values(values.values())
    low, high = different[0], different[-1]
    if not isinstance(high, int | float) or len(different) <= MAX_EQUIDISTANT:
        heights = {value: position / (len(different) - 1) for position, value in enumerate(different)}
        ticks = tuple((height, value_text(value)) for value, height in heights.items())
        return ParallelAxis(name=name, ticks=ticks, heights={trial: heights[value] for trial, value in values.items()})
    log = low > 0 and high > 10 * low

    def height(value: Any) -> float:
        return math.log(value / low) / math.log(high / low) if log else (value - low) / (high - low)

    ticks = ((0.0, value_text(low)), (1.0, value_text(high)))
    return ParallelAxis(name=name, ticks=ticks, heights={trial: height(value) for trial, value in values.items()})


def _sorted_values(values: Collection[Any]) -> list[Any]:
    """Return the different values: numbers in ascending order, then the others in alphabetical order."""
    return sorted(
        set(values), key=lambda value: (0, value) if isinstance(value, int | float) else (1, value_text(value))
    )


def curves_figure(trials: Sequence[Trial], metric: str, names: tuple[str, ...], winner: Trial | None = None) -> Figure:
    """Plot the objective after every epoch.

    Finished trials end with a dot, stopped and failed trials with a cross.
    """
    shown = [trial for trial in trials if trial.reached]
    if not shown:
        return Figure(missing="No trial has come to the end of an epoch.")
    best = winner or best_trial(trials)
    with panel("trial-curves", "Objective by epoch", heads=names, size_px=(440, 300)) as drawing:
        axes = drawing.axes
        for trial in shown:
            colour, is_best = head_ink(method_text(trial.trial_config), names), trial == best
            epochs, values = [results.epoch for results in trial.reached], [results.value for results in trial.reached]
            axes.plot(epochs, values, color=colour, alpha=1.0 if is_best else 0.35, linewidth=2.4 if is_best else 1)
            marker = {"finished": "o", "stopped": "x", "failed": "x", "running": ""}[trial.state]
            axes.plot(epochs[-1], values[-1], marker, color=colour, alpha=1.0 if is_best else 0.6, markersize=5)
        axes.xaxis.set_major_locator(MaxNLocator(8, integer=True))
        axes.set(xlabel="epoch", ylabel=f"{scored_split(trials)} {metric}")
    return Figure(panels=(drawing.svg,))


def parallel_figure(trials: Sequence[Trial], names: tuple[str, ...], winner: Trial | None = None) -> Figure:
    """Draw the settings of each trial as a line through parallel axes. The last axis shows the objective."""
    shown = [trial for trial in trials if trial.state in ("finished", "stopped") and math.isfinite(trial.objective)]
    settings = parallel_axes(shown)
    if len(shown) < 2 or not settings:
        return Figure(missing="Parallel coordinates need two trials that differ.")
    best = winner or best_trial(trials)
    # Stopped trials have no place on the last axis, so they do not decide its ends.
    objectives = [trial.objective for trial in shown if trial.state == "finished"] or [t.objective for t in shown]
    low = min(objectives)
    high = max(objectives)
    if decimal(low) == decimal(high):
        low -= TIED_AXIS
    objective_heights = {trial.number: (trial.objective - low) / (high - low) for trial in shown}
    size_px = (120 + 78 * len(settings), 330)
    with panel("parallel", "Settings of every trial", heads=names, size_px=size_px) as drawing:
        axes = drawing.axes
        label = {"xytext": (4, 0), "textcoords": "offset points", "va": "center"}
        for x, setting in enumerate(settings):
            axes.plot([x, x], [0, 1], color=RULE, linewidth=1.2, zorder=1)
            for height, text in setting.ticks:
                axes.annotate(text, (x, height), color=MUTED, **label)
        axes.plot([len(settings)] * 2, [0, 1], color=MUTED, linewidth=1.2, zorder=1)
        for height, value in ((0.0, low), (1.0, high)):
            axes.annotate(decimal(value), (len(settings), height), color=INK, **label)
        for trial in shown:
            heights = [setting.heights.get(trial.number, NOT_DRAWN) for setting in settings]
            if trial.state == "finished":
                heights.append(objective_heights[trial.number])
            is_best = trial == best
            quality = min(max(objective_heights[trial.number], 0.0), 1.0)
            axes.plot(
                range(len(heights)),
                heights,
                color=head_ink(method_text(trial.trial_config), names),
                alpha=1.0 if is_best else 0.12 + 0.38 * quality,
                linewidth=2.6 if is_best else 1.1,
                zorder=3 if is_best else 2,
            )
        titles = [setting_name(setting.name).replace("_", "\n") for setting in settings]
        axes.set_xticks(range(len(settings) + 1), [*titles, "objective"], fontsize=9)
        axes.set_yticks([])
        axes.set_ylim(NOT_DRAWN - 0.04, 1.04)
        axes.grid(visible=False)
        axes.spines[["left", "bottom"]].set_visible(False)
    has_gaps = any(trial.number not in setting.heights for setting in settings for trial in shown)
    note = "If a line passes below an axis, the trial did not draw that setting." if has_gaps else ""
    return Figure(panels=(drawing.svg,), note=note)


def cost_figure(trials: Sequence[Trial], metric: str, names: tuple[str, ...]) -> Figure:
    """Draw the objective and cost of finished trials, and a line along the Pareto front."""
    finished = [trial for trial in trials if trial.state == "finished" and math.isfinite(trial.objective)]
    if not finished:
        return Figure(missing="No trial was finished.")
    front = pareto_trials(trials)
    with panel("cost", "Objective by cost", heads=names, size_px=(440, 300)) as drawing:
        axes = drawing.axes
        costs, values = [trial.branch_epochs for trial in front], [trial.objective for trial in front]
        axes.step(costs, values, where="post", color=MUTED, linewidth=1.2)
        for trial in finished:
            colour, on_front = head_ink(method_text(trial.trial_config), names), trial in front
            axes.plot(trial.branch_epochs, trial.objective, "o", color=colour, alpha=1.0 if on_front else 0.4)
            if on_front:
                point = (trial.branch_epochs, trial.objective)
                axes.annotate(str(trial.number), point, (5, 5), textcoords="offset points")
        axes.set(xlabel="branch epochs, estimates included", ylabel=f"{scored_split(trials)} {metric}")
        axes.margins(0.08)
    return Figure(panels=(drawing.svg,))


def importance_figure(shares: Mapping[str, float], missing: str) -> Figure:
    """Draw the importance of settings as bars. ``missing`` says why there is none."""
    if not shares:
        return Figure(missing=missing)
    ordered = sorted(shares.items(), key=lambda item: item[1])
    size_px = (440, 60 + 24 * len(ordered))
    with panel("importance", "Importance of settings", heads=ONE_COLOUR, size_px=size_px) as drawing:
        widths = [share for _, share in ordered]
        drawing.axes.barh(range(len(ordered)), widths, color=head_ink(ONE_COLOUR[0], ONE_COLOUR), alpha=0.8)
        drawing.axes.set_yticks(range(len(ordered)), [name for name, _ in ordered], color=INK)
        drawing.axes.grid(visible=False, axis="y")
        drawing.axes.set_xlabel("share of the variance")
    return Figure(panels=(drawing.svg,))
