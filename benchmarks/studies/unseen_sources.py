"""The part ``--sources`` of `benchmarks.studies.blending_worth`: does joint training hurt on unseen sources?

Each modality alone, ``naive`` and the main methods train with five seeds on every fold of a dataset whose groups are
its sources. Methods share their seeds, so differences are paired by clip and seed. No setting is tuned.

Each fold is one comparison, and ``gb.load_comparison(*folders, predict_by="fused")`` joins them.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

import matplotlib.figure
import numpy as np
from jaxtyping import Float, Shaped

import gblend as gb
from benchmarks.shared.intervals import Hits, gain, hits_of
from benchmarks.shared.table import table
from gblend.data.annotations import read_folds
from gblend.data.run_data import resolve_modalities
from gblend.data.stored_clip_dataset import StoredClipDataset
from gblend.methods import method_name
from gblend.results.text_format import with_interval
from gblend.runs.finished_runs import read_run
from gblend.schemas.heads import FUSED
from gblend.schemas.run import STACK
from gblend.storage.dataset_files import read_dataset_info

CONFIG = gb.recipes.small_cpu().with_settings({"missing": "zero", "epochs": 20, "input.flip": "horizontal"})

REPEATS = 5

FIRST_SEED = 30
"""A pilot study on streets had lower seeds."""

NAIVE, EQUAL = "naive", "equal"


@dataclass(frozen=True, kw_only=True, slots=True)
class Fold:
    """The runs that are tested on one fold."""

    sources: Shaped[np.ndarray, " clips"]
    """The group of each test clip."""
    runs: Mapping[str, Sequence[gb.Run]]
    """By the title of their method, in the order of their seeds."""


def train_folds(data: str, column: str, methods: Mapping[str, str], *, out: Path, repeats: int = REPEATS) -> list[Fold]:
    """Train the unimodal models, ``naive``, and methods that are given by their titles. No two folds share a seed."""
    info = read_dataset_info(data)
    unimodal = {f"{name} alone": f"uni:{name}" for name in resolve_modalities(info, CONFIG.modalities)}
    names = {title: method_name(method) for title, method in {**unimodal, NAIVE: NAIVE, **methods}.items()}
    folds = []
    for number, value in enumerate(read_folds(data, info, column).clips):
        config = CONFIG.with_settings({"fold": f"{column}={value}"})
        seeds = [FIRST_SEED + number * repeats + repeat for repeat in range(repeats)]
        comparison = gb.compare(data, config, methods=[*names.values()], seeds=seeds, out=out / f"fold-{number}")
        runs = {(run.method, run.seed): run for run in comparison.runs}
        by_title = {title: [runs[name, seed] for seed in seeds] for title, name in names.items()}
        test = gb.load_run_data(data, config).splits["test"]
        assert isinstance(test, StoredClipDataset)
        folds.append(Fold(sources=np.array([*test.index.groups]), runs=by_title))
    return folds


def hits(folds: Sequence[Fold], title: str, predictor: str = FUSED) -> list[Hits]:
    """Return which test clips each run of a method gets right."""
    return [hits_of(read_run(run.path, predictor)) for fold in folds for run in fold.runs[title]]


def scores_text(folds: Sequence[Fold]) -> str:
    """Format the accuracies, and the differences to the controls. Val chooses the best modality."""
    sources = np.concatenate([fold.sources for fold in folds])
    first_runs = {title: read_run(runs[0].path).result for title, runs in folds[0].runs.items()}
    rows = {title: hits(folds, title) for title in first_runs}
    rows |= {f"{title}, {STACK}": hits(folds, title, STACK) for title, run in first_runs.items() if run.predictions}
    best_modality = max(
        (title for title, run in first_runs.items() if FUSED not in run.heads),
        key=lambda title: np.mean([run.scores["val"] for fold in folds for run in fold.runs[title]]),
    )
    controls = (NAIVE, EQUAL, best_modality)

    cells = []
    for title, runs in rows.items():
        gains = ["" if title == other else with_interval(gain(runs, rows[other])) for other in controls]
        cells.append([title, f"{np.mean([np.nanmean(run.values) for run in runs]):.3f}", *gains])
    return (
        f"{table(['', 'accuracy', *(f'minus {title}' for title in controls)], cells)}\n"
        f"± is a 95 % interval over the seeds and the {len(folds)} folds of {len(set(sources))} sources."
    )


def loss_weights(folds: Sequence[Fold], title: str) -> dict[str, Float[np.ndarray, "runs epochs"]]:
    """Return the loss weights of each head in all runs of a method."""
    runs = [read_run(run.path) for fold in folds for run in fold.runs[title]]
    return {
        head: np.array([[epoch.weights[head] for epoch in run.history[1:]] for run in runs])
        for head in runs[0].result.heads
    }


def weights_text(folds: Sequence[Fold], titles: Sequence[str]) -> str:
    """Format the mean loss weights, and in how many runs each modality has a larger mean than all others.

    The raw estimates are those of the paper's formula, before the rules against noise.
    """
    cells = []
    for title in titles:
        estimates = [each for fold in folds for run in fold.runs[title] for each in read_run(run.path).estimates]
        raw = dict(zip(estimates[0].heads, np.mean([each.raw_weights for each in estimates], axis=0), strict=True))
        means = {head: weights.mean(axis=1) for head, weights in loss_weights(folds, title).items()}
        for head, by_run in means.items():
            others = np.max([each for name, each in means.items() if name not in (head, FUSED)], axis=0)
            leads = "" if head == FUSED else f"{(by_run > others).sum()} of {len(by_run)}"
            cells.append([title, head, float(by_run.mean()), leads, float(raw[head])])
    return table(["", "head", "mean loss weight", "runs in which this modality leads", "mean raw estimate"], cells)


def weights_figure(folds: Sequence[Fold], titles: Sequence[str]) -> matplotlib.figure.Figure:
    """Draw the loss weights over the epochs: their mean over the runs, and the band between their quartiles."""
    figure = matplotlib.figure.Figure(figsize=(7.6, 3.2), layout="constrained")
    (panels,) = figure.subplots(1, len(titles), sharey=True, squeeze=False)
    for axes, title in zip(panels, titles, strict=True):
        for number, (head, weights) in enumerate(loss_weights(folds, title).items()):
            low, high = np.quantile(weights, [0.25, 0.75], axis=0)
            axes.stairs(high, baseline=low, fill=True, color=f"C{number}", alpha=0.15, linewidth=0)
            axes.stairs(weights.mean(axis=0), baseline=None, color=f"C{number}", linewidth=2, label=head)
        axes.set(title=title, xlabel="epoch", xticks=range(0, CONFIG.epochs + 1, 5))
        axes.spines[["top", "right"]].set_visible(False)
    panels[0].set(ylabel="loss weight", ylim=(0, None))
    figure.legend(*panels[0].get_legend_handles_labels(), frameon=False, loc="outside right center")
    return figure
