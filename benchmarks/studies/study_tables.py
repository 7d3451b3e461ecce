"""Chooses learning rates and predictors on val and formats the tables of `benchmarks.studies.study`."""

import json
import math
import statistics
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import numpy as np

from benchmarks.shared.intervals import Hits, gain, hits_of
from benchmarks.shared.table import table
from benchmarks.studies.study_runs import CPU_FILE, TWICE, StudySet, Variant, all_variants, run_directory
from gblend.methods import RunSpec, needed_runs
from gblend.methods.planning import default_methods
from gblend.recipes import features
from gblend.results.choice import best_method
from gblend.results.comparison import compare_runs
from gblend.results.text_format import with_interval
from gblend.runs.finished_runs import FinishedRun, read_run
from gblend.runs.run_scores import join_runs
from gblend.schemas.heads import FUSED
from gblend.schemas.run import REFIT, HeadScore, PredictionScores, RunResult, run_result
from gblend.scoring.predictors import choice_of, combine_outputs
from gblend.storage.documents import read_json

SINGLE_RUN = "uni:"
"""Start of the names of unimodal variants."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Row:
    """A variant on one dataset, read by its best predictor."""

    variant: str
    """Name of the variant."""
    predictor: str
    """Predictor with the best mean on val."""
    rate: float
    """Learning rate with the best mean on val."""
    val: float
    """Mean accuracy on val."""
    test: tuple[float, ...]
    """Accuracy on test in every repeat."""
    hits: tuple[Hits, ...]
    """The right test clips in every repeat."""
    branch_epochs: float
    """Cost in branch epochs, with the runs that it builds on."""
    cpu_s: float
    """CPU seconds, with the runs that it builds on."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Cell:
    """Finished runs of the study on one dataset."""

    of: StudySet
    """The dataset."""
    out: str
    """Directory of the study."""
    modalities: tuple[str, ...]
    """Modalities of the joint models."""
    repeats: int
    """Number of repeats."""
    grid_repeats: int
    """Number of repeats for the choice of learning rates."""

    def result(self, variant: str, rate: float, repeat: int) -> RunResult:
        """Return the result of a finished run."""
        return run_result(read_json(str(run_directory(self.out, self.of, variant, rate, repeat) / "result.json")))

    def runs(self, variant: str) -> list[FinishedRun]:
        """Return the runs of a variant with its best learning rate."""
        rate = self.rate(variant)
        return [read_run(str(run_directory(self.out, self.of, variant, rate, i))) for i in range(self.repeats)]

    def hits(self, variant: str, predictor: str) -> list[Hits]:
        """Return the right test clips of these runs."""
        return [hits_of(run, predictor if run.result.predictions else "") for run in self.runs(variant)]

    def rate(self, variant: str) -> float:
        """Return the learning rate with the best mean accuracy on val, or the lowest of several best ones."""

        def on_val(rate: float) -> float:
            scores = [predictor_scores(self.result(variant, rate, i), "val") for i in range(self.grid_repeats)]
            return max(statistics.mean(score[name] for score in scores) for name in scores[0])

        return max(self.of.rates, key=on_val)

    def row(self, variant: str) -> Row:
        """Return the row of a trained variant."""
        rate = self.rate(variant)
        results = [self.result(variant, rate, repeat) for repeat in range(self.repeats)]
        return _best_row(
            variant,
            rate,
            {split: [predictor_scores(result, split) for result in results] for split in ("val", "test")},
            branch_epochs=statistics.mean(result.branch_epochs for result in results),
            cpu_s=self.cpu_s(variant, rate),
            hits_by=partial(self.hits, variant),
        )

    def cpu_s(self, variant: str, rate: float) -> float:
        """Return the CPU seconds of a variant with the runs that it builds on, mean over repeats."""
        method = all_variants(self.of, self.modalities)[variant].method
        config = self.of.config(Variant(method=method), rate=rate)
        needed = needed_runs(RunSpec(method=method, seed=0), self.modalities, config)
        return sum(
            statistics.mean(
                json.loads((run_directory(self.out, self.of, name, rate, repeat) / CPU_FILE).read_text())
                for repeat in range(self.repeats)
            )
            for name in (variant, *(run.method for run in needed.values()))
        )

    def ensemble_row(self, name: str, members: Sequence[str]) -> Row:
        """Return the row of an ensemble of trained variants, each with its own learning rate."""
        rates = {member: self.rate(member) for member in members}
        joined = [
            join_runs({m: str(run_directory(self.out, self.of, m, rates[m], i)) for m in members})
            for i in range(self.repeats)
        ]
        predictions = [one.predictions for one in joined if one.predictions is not None]
        assert len(predictions) == self.repeats, "an ensemble always has predictors"
        scores = {split: [_values(one.scores[split]) for one in predictions] for split in ("val", "test")}
        rows = [self.row(member) for member in members]
        branch_epochs, cpu_s = sum(row.branch_epochs for row in rows), sum(row.cpu_s for row in rows)

        def hits_by(predictor: str) -> Iterator[Hits]:
            for member, ensemble, fitted in zip(rows[0].hits, joined, predictions, strict=True):
                outputs = ensemble.outputs["test"][""]
                predicted = combine_outputs(predictor, outputs, choice_of(fitted, outputs.heads))
                is_right = predicted.log_probs.argmax(axis=1) == outputs.labels
                yield replace(member, values=np.where(predicted.has_prediction, is_right, np.nan))

        return _best_row(name, math.nan, scores, branch_epochs=branch_epochs, cpu_s=cpu_s, hits_by=hits_by)

    def rows(self) -> list[Row]:
        """Return all rows, single modalities first."""
        single = [f"{SINGLE_RUN}{name}" for name in self.modalities]
        trained = [self.row(variant) for variant in all_variants(self.of, self.modalities)]
        ensembles = [("ensemble", single), ("ensemble+naive", [*single, "naive"])]
        return [*trained, *(self.ensemble_row(name, members) for name, members in ensembles), self.recommended_row()]

    def recommended_row(self) -> Row:
        """Return the row of the method that a comparison of these runs recommends, read by its default predictor."""
        trained = all_variants(self.of, self.modalities)
        methods = [name for name in default_methods(self.modalities, features()) if name in trained]
        runs = {name: self.runs(name) for name in methods}
        chosen = best_method(compare_runs([run for of_method in runs.values() for run in of_method]).table)
        assert chosen is not None, "all runs are scored on val"
        row = self.row(chosen)
        scores = {split: [_primary_score(run.result, split) for run in runs[chosen]] for split in ("val", "test")}
        return _best_row(
            f"recommended: {chosen}",
            row.rate,
            scores,
            branch_epochs=row.branch_epochs,
            cpu_s=row.cpu_s,
            hits_by=partial(self.hits, chosen),
        )


def predictor_scores(result: RunResult, split: str) -> dict[str, float]:
    """Return the accuracy of a run by predictor. A model with one head has only one."""
    predictions: PredictionScores | None = result.predictions
    if predictions is not None:
        return _values(predictions.scores[split])
    (only,) = result.scores[split].values()
    return {FUSED: only.value}


def _primary_score(result: RunResult, split: str) -> dict[str, float]:
    """Return the accuracy that a comparison shows for a run, by the name of its predictor."""
    score = result.primary_score(split)
    assert score is not None, "the study scores every run on both splits"
    return {result.primary: score.value}


def _values(scores: Mapping[str, HeadScore]) -> dict[str, float]:
    """Leave out the refitted head: runs do not store its predictions, which an interval needs."""
    return {name: score.value for name, score in scores.items() if name != REFIT}


def _best_row(
    variant: str,
    rate: float,
    scores: Mapping[str, Sequence[dict[str, float]]],
    *,
    branch_epochs: float,
    cpu_s: float,
    hits_by: Callable[[str], Iterable[Hits]],
) -> Row:
    on_val = {name: statistics.mean(one[name] for one in scores["val"]) for name in scores["val"][0]}
    best = max(on_val, key=lambda name: on_val[name])
    return Row(
        variant=variant,
        predictor=best,
        hits=tuple(hits_by(best)),
        rate=rate,
        val=on_val[best],
        test=tuple(one[best] for one in scores["test"]),
        branch_epochs=branch_epochs,
        cpu_s=cpu_s,
    )


def table_of(rows: Sequence[Row]) -> str:
    """Return the table of a dataset, with paired differences from the best unimodal model and from equal weights."""
    single = max((row for row in rows if row.variant.startswith(SINGLE_RUN)), key=lambda row: row.val)
    baselines = {"best single": single}
    baselines |= {row.variant: row for row in rows if row.variant in ("equal", f"equal{TWICE}")}
    lines: list[list[Any]] = [
        [
            row.variant,
            row.predictor,
            f"{row.rate:g}",
            f"{row.val:.3f}",
            spread(row.test),
            *(with_interval(gain(row.hits, other.hits)) for other in baselines.values()),
            f"{row.branch_epochs:.0f}",
            f"{row.cpu_s:.0f}",
        ]
        for row in rows
    ]
    headers = ["variant", "predictor", "rate", "val", "test", *(f"- {name}" for name in baselines)]
    return table([*headers, "branch epochs", "cpu s"], lines)


def spread(values: Sequence[float]) -> str:
    """Format the mean and sample standard deviation.

    >>> spread([0.5, 0.52]), spread([])
    ('0.510 (SD 0.014)', '')
    """
    if not values:
        return ""
    sd = statistics.stdev(values) if len(values) > 1 else math.nan
    return f"{statistics.mean(values):.3f} (SD {sd:.3f})"
