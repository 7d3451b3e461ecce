"""Renders the HTML report about finished runs.

All its findings are computed in `gblend.results`.
"""

from collections.abc import Sequence
from typing import Any

from markupsafe import Markup

from gblend.data.dataset_summary import DatasetCounts
from gblend.methods import label_of_row, method_of_row
from gblend.methods.names import variant_legend
from gblend.report.class_figure import class_figure, load_gains
from gblend.report.confusion_figure import confusion_figure, load_confusion
from gblend.report.epoch_ogr_figure import epoch_figure
from gblend.report.figures import all_heads, loss_figure, weights_figure
from gblend.report.flow_colour import flow_image, flow_scale_px, flow_wheel
from gblend.report.model_report import ModelReport
from gblend.report.ogr_figure import ogr_figure
from gblend.report.page import Figure, Page, Section, figure_section, render_page, setting_texts, settings
from gblend.report.run_mistakes import TaskMistakes
from gblend.report.run_overview import run_advice, run_overview
from gblend.report.sample_clips import SampleClip, SamplePredictions, animation, logmel_svg, right_counts
from gblend.report.score_figures import accuracy_figure, advice_caption, advice_figure
from gblend.report.step_figures import step_views
from gblend.results.advice import NEXT_COMPARISON_TITLE
from gblend.results.choice import best_joint_method, best_method
from gblend.results.comparison import ComparisonResult, next_steps_title
from gblend.results.method_runs import ACCURACY_UNITS, estimated_groups
from gblend.results.table import ComparisonTable
from gblend.results.table_columns import (
    Column,
    clips_caption,
    comparison_columns,
    predictor_columns,
    same_seeds,
    verdict_caption,
    verdict_columns,
    views_columns,
)
from gblend.results.text_format import PREDICTOR_MEANINGS, PREDICTOR_NAMES, decimal, ogr_text, seeds_text
from gblend.runs.environment import distinct
from gblend.runs.finished_runs import FinishedRun
from gblend.runs.stack_notes import factor_notes
from gblend.runs.trained_network import stored_inputs
from gblend.runs.upgrades import UNRECORDED
from gblend.schemas.heads import FUSED, tasks_by_key
from gblend.scoring.head_metrics import ACCURACY, TOP5, metric_text

RUN_FIGURES = ("confusion", "epochs", "ogr")
"""The figures of a comparison that also tell something about a single run, beyond its overview."""


def render_report(
    comparison: ComparisonResult,
    *,
    title: str,
    samples: Sequence[SampleClip] = (),
    predictions: SamplePredictions | None = None,
    mistakes: Sequence[TaskMistakes] = (),
    dataset_summary: DatasetCounts | None = None,
    command: str = "",
    notes: Sequence[str] = (),
    next_steps: Sequence[str] = (),
    model: ModelReport | None = None,
    checksum: str = "",
    unfinished: Sequence[str] = (),
) -> Page:
    """Return the report.

    Without samples, predictions or a summary of the dataset, the page lacks their sections. ``command`` has the
    commands that train the runs and write the page, shown at its end. ``next_steps`` train and use the recommended
    method. The page of `gblend auto` begins with its ``model``, and leaves out sections that would only say why they
    are empty. So does the page of a single run, which begins with its `run_overview` and its ``mistakes``.
    ``unfinished`` are the directories of further runs, whose steps are shown.
    """
    runs, table, advice = comparison.runs, comparison.table, comparison.advice
    read = {name for run in runs for name in run.config.get("modalities") or ("rgb", "flow", "logmel")}
    stored = [name for name in ("rgb", "flow", "logmel") if any(getattr(s, name) is not None for s in samples)]
    shown = [name for name in stored if name in read] or stored  # Features were computed from what is stored.
    steps = step_views([run.directory for run in runs if run.directory and not model], unfinished, names=table.heads)
    is_run = len(runs) == 1 and model is None
    figures = _figures(comparison, dataset_summary, keys=RUN_FIGURES if is_run else None)
    headline = Figure(panels=tuple(filter(None, [advice_figure(advice, table)])), caption=advice_caption(table))
    return render_page(
        "run.html.jinja" if is_run else "report.html.jinja",
        overview=run_overview(comparison) if is_run else None,
        mistakes=mistakes,
        names=steps.names,
        steps=steps,
        title=title,
        subtitle=_subtitle(comparison, dataset_summary),
        notes=notes,
        advice=run_advice(comparison) if is_run else advice,
        figure=figure_section(table.label().title, headline),
        verdict_columns=verdict_columns(table, comparison.predictors[0]) if len(table.rows) > 1 else [],
        verdict_labels=[label_of_row(row.method) for row in table.rows],
        verdict_caption=verdict_caption(table, advice.guess),
        variant_legend=variant_legend(row.method for row in table.rows),
        next_comparison_title=NEXT_COMPARISON_TITLE,
        next_intro=next_steps_title(next_steps),
        next_steps=next_steps,
        joint_predictor=PREDICTOR_NAMES[table.joint_predictor],
        predictors=PREDICTOR_MEANINGS,
        tables=[(table, _column_groups(table)) for table in comparison.tables],
        label_of_row=label_of_row,
        clips_caption=clips_caption,
        predictor_tables=[
            (table, [row.method for row in rows], predictor_columns(rows))
            for table, rows in zip(comparison.tables, comparison.predictors, strict=True)
            if rows
        ],
        factor_notes=factor_notes(run.result for run in comparison.runs),
        view_tables=[
            (table, *views_columns(comparison.views, table, metrics=(table.metric, TOP5, "mAUC")))
            for table in comparison.tables
            if comparison.views
        ],
        model=model,
        checksum=checksum,
        figures={key: each for key, each in figures.items() if each.panels or not (model or is_run)},
        estimates=estimated_groups(runs),
        accuracy_units=ACCURACY_UNITS,
        samples=[_sample_view(sample, index, predictions) for index, sample in enumerate(samples)],
        shown=shown,
        predictions=predictions,
        correct_predictions="" if predictions is None else right_counts(predictions.clips),
        wheel=flow_wheel() if "flow" in shown else "",
        dataset=dataset_summary,
        features=_features(dataset_summary),
        runs=runs,
        settings=settings([run.config for run in runs]),
        environments=_environments(runs),
        versions=dataset_summary.versions if dataset_summary else {},
        command=command,
        decimal=decimal,
        ogr_text=ogr_text,
    )


def _environments(runs: Sequence[FinishedRun]) -> list[tuple[str, dict[str, str]]]:
    """Return each set of versions and device, with the runs that it has trained."""
    trained = {run.name: run.result.environments or (UNRECORDED,) for run in runs if run.history}
    described = []
    for environment in distinct([each for of_run in trained.values() for each in of_run]):
        names = [name for name, of_run in trained.items() if environment in of_run]
        described.append(("all runs" if len(names) == len(trained) else ", ".join(names), environment))
    return described


def _column_groups(table: ComparisonTable) -> list[list[tuple[str, list[Column]]]]:
    """Return the columns of a table with the titles of their groups, in parts that each fit the width of the page.

    Those that matter most come first, so that they are visible on a phone and on paper.
    """
    columns = comparison_columns(table)
    main = [
        ("", columns["score"]),
        ("", columns["clips"]),
        ("", columns["predictor"] if table.joint_predictor != FUSED or table.predictor_notes else []),
        ("difference of the fused or only heads", columns["differences"]),
        ("cost of one run", columns["cost"]),
        ("", [] if same_seeds(table) else columns["repeats"]),
    ]
    details = [
        (f"{table.label().title} of each head", columns["other heads"]),
        ("other metrics", columns["metrics"]),
    ]
    parts = [[(title, of_group) for title, of_group in groups if of_group] for groups in (main, details)]
    return [part for part in parts if part]


def _figures(
    comparison: ComparisonResult, summary: DatasetCounts | None, *, keys: Sequence[str] | None
) -> dict[str, Section]:
    """Draw the figures with these keys, or all."""
    runs, tables, main = comparison.runs, comparison.tables, comparison.table
    heads, wide = all_heads(runs), "panels wide"
    with_holdout = [run for run in runs if run.result.heldout_clips]
    by_steps = [
        run for run in with_holdout if not method_of_row(run.result.method).has_solver
    ]  # Others have no epochs.
    # The classes of the dataset may have changed since the runs, or between them.
    method = runs[0].result.method if len(runs) == 1 else best_method(main)
    shown = [run.directory for run in runs if run.directory and run.result.method == method]
    inputs = stored_inputs(shown[0]) if shown else None
    tasks = tasks_by_key(() if summary is None else summary.tasks) if inputs is None else inputs.by_key
    by_task = [(table, tasks[table.task].classes if table.task in tasks else None) for table in tables[1:] or tables]
    # All tasks show the same method, the best one.
    joint = best_joint_method(main)
    gains = (
        load_gains(runs, table, classes, joint=joint, evaluations=comparison.evaluations) for table, classes in by_task
    )
    confusions = [
        load_confusion(runs, table, classes, method=method, evaluations=comparison.evaluations)
        for table, classes in by_task
    ]
    scores = "Accuracy" if main.metric == ACCURACY else "Scores" if len(tables) > 1 else metric_text(main.metric)
    draw = {
        "accuracy": lambda: figure_section(scores, *map(accuracy_figure, tables), legend=main.heads, layout=wide),
        "losses": lambda: figure_section("How each head overfits", loss_figure(with_holdout), legend=heads),
        "epochs": lambda: figure_section(
            "Overfitting epoch by epoch", epoch_figure(by_steps), legend=heads, layout=wide
        ),
        "ogr": lambda: figure_section(
            "Overfitting against generalization", ogr_figure(runs), legend=heads, layout=wide
        ),
        "weights": lambda: figure_section("Loss weights over training", weights_figure(runs), legend=heads),
        "classes": lambda: figure_section(
            "Gains by class",
            *(class_figure(of_task, name=f"classes{i or ''}") for i, of_task in enumerate(gains)),
            layout=wide,
        ),
        "confusion": lambda: figure_section(
            "Confusions between classes",
            *(confusion_figure(of_task, name=f"confusion{i or ''}") for i, of_task in enumerate(confusions)),
            layout=wide,
        ),
    }
    return {key: draw[key]() for key in keys or draw}


def _subtitle(comparison: ComparisonResult, summary: DatasetCounts | None) -> str:
    runs, table = comparison.runs, comparison.table
    methods = len(table.rows)
    epochs = sorted({run.result.epochs for run in runs})
    parts = [
        *([] if len(runs) == 1 else ["1 method" if methods == 1 else f"{methods} methods"]),
        _repeats_text(runs),
        f"{epochs[0]} epochs" if len(epochs) == 1 else f"{epochs[0]} to {epochs[-1]} epochs",
    ]
    if table.clips:
        parts.append(table.label().clips_text)
    for task in () if summary is None else summary.tasks:
        classes = len(task.classes)
        name = f"{task.name}: " if summary is not None and len(summary.tasks) > 1 else ""
        parts.append(f"{name}{classes} classes{'' if task.kind == 'single' else ', several labels per clip'}")
    return " · ".join(parts)


def _repeats_text(runs: Sequence[FinishedRun]) -> str:
    """Count seeds and folds. Each fold has seeds of its own, so the seeds of all runs would count the folds, too."""
    by_fold: dict[str, set[int]] = {}
    for run in runs:
        by_fold.setdefault(run.result.fold, set()).add(run.result.seed)
    fewest, most = min(map(len, by_fold.values())), max(map(len, by_fold.values()))
    if len(by_fold) == 1:
        return f"seed {runs[0].result.seed}" if most == 1 else seeds_text(most)
    folds = seeds_text(len(by_fold), "fold")
    if most == 1:
        return folds
    return f"{f'{fewest} to ' if fewest < most else ''}{most} seeds on each of {folds}"


def _sample_view(sample: SampleClip, index: int, predictions: SamplePredictions | None) -> dict[str, Any]:
    scale_px = None if sample.flow is None else flow_scale_px(sample.flow)
    return {
        "clip": sample,
        "rgb": None if sample.rgb is None else animation(sample.rgb, fps=sample.fps),
        "flow": None
        if sample.flow is None or scale_px is None
        else animation(flow_image(sample.flow, scale_px=scale_px), fps=sample.fps),
        "scale_px": scale_px,
        "predictions": () if predictions is None else predictions.clips.get(sample.clip_id, ()),
        "logmel": None
        if sample.logmel is None
        else Markup(logmel_svg(sample.logmel, name=f"mel{index}", duration_s=sample.mel_s)),
    }


def _features(summary: DatasetCounts | None) -> list[tuple[str, str]]:
    if summary is None:
        return []
    return [
        (name, ", ".join(f"{key} {value}" for key, value in setting_texts(spec).items() if value != "null"))
        for name, spec in summary.features.items()
    ]
