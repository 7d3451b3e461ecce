"""Runs with simulated predictions, whose true scores are known, for `benchmarks.studies.calibration`.

A model's evidence for a clip is a sum of normal effects: of the clip, its group, the method and the run. The clip is
right if the evidence is positive. In a multi-label task, the evidence is the score of a class.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from statistics import NormalDist

import numpy as np

from gblend.methods import modality_of_row
from gblend.results.comparison_table import comparison_table
from gblend.results.differences import ClipPredictions, Differences
from gblend.results.table import ComparisonTable
from gblend.schemas.heads import FUSED
from gblend.schemas.run import HeadScore, RunResult
from gblend.scoring.block_metrics import TaskScores, block_metric

EPOCHS = 10

Predictions = dict[tuple[str, str, int, str], ClipPredictions]
"""By method, fold, seed and split."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Design:
    """The size of a comparison, and the fractions of the variance of the evidence. The clip has the rest."""

    group_sizes: tuple[int, ...] = (1,) * 700
    seeds: int = 3
    folds: int = 1
    metric: str = "accuracy"
    class_frequencies: tuple[float, ...] = (0.5, 0.5)
    of_group: float = 0.0
    of_method_on_group: float = 0.0
    of_method_on_clip: float = 0.15
    of_run_on_clip: float = 0.1
    of_run: float = 0.0004


def simulate(
    design: Design, truth: Mapping[str, float], rng: np.random.Generator, *, splits: Sequence[str] = ("test",)
) -> Predictions:
    """Draw the predictions of all runs. ``truth`` has the expected accuracy of each method, or for mAP its d'."""
    groups = np.repeat(np.arange(len(design.group_sizes)), design.group_sizes)
    fold_of = groups * design.folds // len(design.group_sizes)
    classes = len(design.class_frequencies)
    luck = rng.normal(0, design.of_run**0.5, (len(truth), design.seeds, design.folds))[..., fold_of]
    predictions = {}
    for split in splits:
        if design.metric == "mAP":
            labels = rng.random((len(groups), classes)) < design.class_frequencies
            noise = np.stack([_noise(design, groups, len(truth), rng) for _ in range(classes)], axis=-1)
            scores = noise + labels * (luck + np.reshape([*truth.values()], (-1, 1, 1)))[..., None]
        else:
            labels = rng.choice(classes, len(groups), p=design.class_frequencies)
            skill = np.reshape([NormalDist().inv_cdf(accuracy) for accuracy in truth.values()], (-1, 1, 1))
            is_right = skill + luck + _noise(design, groups, len(truth), rng) > 0
            mistakes = (labels + rng.integers(1, classes, len(labels))) % classes
            scores = np.eye(classes, dtype=np.float32).take(np.where(is_right, labels, mistakes), axis=0)
        for method, of_method in zip(truth, scores, strict=True):
            for seed, fold in np.ndindex(design.seeds, design.folds):
                clips = np.flatnonzero(fold_of == fold)
                name = f"fold={fold}" if design.folds > 1 else ""
                predictions[method, name, seed * design.folds + fold, split] = ClipPredictions(
                    clip_ids=clips,
                    groups=groups[clips],
                    counted=np.ones((1, len(clips)), dtype=bool),
                    tasks=[TaskScores(scores=of_method[seed].take(clips, axis=0), labels=labels[clips])],
                )
    return predictions


def _noise(design: Design, groups: np.ndarray, methods: int, rng: np.random.Generator) -> np.ndarray:
    """Return all effects but that of the run, by method, seed and clip."""
    of_groups = design.of_group + design.of_method_on_group
    of_clip = 1 - of_groups - design.of_method_on_clip - design.of_run_on_clip - design.of_run
    noise = rng.normal(0, design.of_run_on_clip**0.5, (methods, design.seeds, len(groups)))
    noise += rng.normal(0, design.of_method_on_clip**0.5, (methods, 1, len(groups)))
    noise += rng.normal(0, of_clip**0.5, len(groups))
    noise += rng.normal(0, design.of_group**0.5, len(design.group_sizes))[groups]
    return noise + rng.normal(0, design.of_method_on_group**0.5, (methods, 1, len(design.group_sizes)))[..., groups]


def results_of(predictions: Predictions, metric: str = "accuracy") -> list[RunResult]:
    """Return the results that runs with these predictions would have stored."""
    runs: dict[tuple[str, str, int], RunResult] = {}
    for (method, fold, seed, split), clips in predictions.items():
        run = runs.setdefault((method, fold, seed), replace(unscored_run(method), fold=fold, seed=seed))
        one_block = np.zeros(len(clips.clip_ids), dtype=int)
        value = float(block_metric(clips.tasks, metric=metric, counted=clips.counted, blocks=one_block)[0])
        score = HeadScore(loss_nats=1.0, metrics={metric: value}, count=int(clips.counted.sum()))
        run.scores[split] = {run.primary: score}
    return list(runs.values())


def table_of(predictions: Predictions, metric: str = "accuracy") -> ComparisonTable:
    """Return the table that `gblend.compare` computes for these predictions."""
    differences = Differences(lambda run: predictions[run.method, run.fold, run.seed, run.split])
    return comparison_table(results_of(predictions, metric), differences=differences)


def unscored_run(method: str) -> RunResult:
    """Return a result of a method on three modalities, with its cost."""
    return RunResult(
        method=method,
        seed=0,
        heads=(modality_of_row(method) or FUSED,),
        epochs=EPOCHS,
        scores={},
        train_clips=1000,
        heldout_clips=200,
        excluded_clips={},
        branch_epochs=EPOCHS * (5.0 if method == "online" else 1.0),
        borrowed_epochs=0.0,
        train_samples=1000 * EPOCHS,
        seconds=1.0,
        workers=1,
    )
