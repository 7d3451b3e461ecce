"""Scores of the same models under every predictor: the second table of a comparison.

The comparison table scores all methods by one predictor. But a model with several heads can predict in several ways,
without further training: by its fused head, by a new fused head on the frozen encoders, by the head that is best on V,
by the mean of all heads, or by their stack. This module scores each way, and compares it with the best unimodal model.
"""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass

from gblend.data.choose_window import CENTRAL
from gblend.data.split import MODALITY_TEXTS
from gblend.methods import label_of_row, method_of_row, method_order
from gblend.methods.average import Average
from gblend.results.noise import Spread, spread
from gblend.results.table import ComparisonTable
from gblend.results.text_format import PREDICTOR_NAMES, capitalize, decimal, join_words, verb_form
from gblend.results.trained_scores import without_trained_scores
from gblend.schemas.heads import select_task
from gblend.schemas.run import RunResult


@dataclass(frozen=True, kw_only=True, slots=True)
class PredictorRow:
    """A method whose models have several heads, with means over its seeds. The fields are keys of ``table.json``."""

    method: str
    seeds: tuple[int, ...]
    scores: dict[str, Spread]
    """Score per predictor, in the metric and on the split of the comparison table."""
    over_best_single: dict[str, Spread]
    """Per predictor, the score minus that of the best unimodal model with the same seed, if both were scored on the
    same clips."""


def predictor_rows(results: Sequence[RunResult], table: ComparisonTable) -> tuple[PredictorRow, ...]:
    """Compute one row per method whose models have several heads. ``table`` compares the same runs."""
    split, results = table.split, without_trained_scores(results)
    single_runs = {(run.fold, run.seed): run for run in results if run.method == table.best_single}
    runs: dict[str, list[RunResult]] = defaultdict(list)
    for run in sorted(results, key=lambda run: (run.seed, run.fold)):
        if run.predictions is not None and split in run.predictions.scores:
            runs[run.method].append(run)
    rows = []
    for method in method_order(runs):
        scores: dict[str, list[float]] = defaultdict(list)
        over_single: dict[str, list[float]] = defaultdict(list)
        for run in runs[method]:
            partner = single_runs.get((run.fold, run.seed))
            single = None if partner is None else partner.primary_score(split, table.task)
            assert run.predictions is not None
            for predictor, score in select_task(run.predictions.scores[split], table.task).items():
                scores[predictor].append(score.value)
                if single is not None and single.count == score.count:
                    over_single[predictor].append(score.value - single.value)
        rows.append(
            PredictorRow(
                method=method,
                seeds=tuple(run.seed for run in runs[method]),
                scores={name: spread(scores[name]) for name in PREDICTOR_NAMES if name in scores},
                over_best_single={name: spread(over_single[name]) for name in PREDICTOR_NAMES if name in over_single},
            )
        )
    return tuple(rows)


LARGE_LOSS = 0.1
"""A loss of accuracy without a modality for which users get advice."""


def left_without(
    results: Sequence[RunResult], table: ComparisonTable, method: str, *, modality_dropout: float = 0.0
) -> str:
    """Describe how good a method is on clips that lack a modality, and what to do if that is much less.

    If some clips have only one modality, nothing is left of them without it. The score on the others is not reported,
    because they may be easier. Empty for runs that do not tell. ``modality_dropout`` is the setting of the runs.
    These scores are those of the training, and so of the central window.
    """
    results = without_trained_scores(results)
    runs = [run for run in results if run.method == method and run.without and table.split in run.scores]
    if not runs:
        return ""
    complete = [run.primary_score(table.split, table.task) for run in runs]
    left: dict[str, list[float]] = {}
    predicts_all = True
    for name in runs[0].without:
        scores = [run.primary_score(table.split, table.task, without=name) for run in runs]
        predicts_all = predicts_all and any(scores)
        pairs = zip(scores, complete, strict=True)
        if same := [score.value for score, full in pairs if score and full and score.count == full.count]:
            left[MODALITY_TEXTS.get(name, name)] = same
    found = method_of_row(method)
    has_solver = found.has_solver or isinstance(found, Average)  # Modality dropout needs gradient steps.
    if not predicts_all:
        return (
            f"{capitalize(label_of_row(method))} {verb_form(method, 'predicts', 'predict')} only for clips that have "
            f"all modalities; `gblend train {'--missing zero' if has_solver else '--modality-dropout'}` changes that."
        )
    if not left:
        return ""
    (first, values), *others = left.items()
    parts = [f"without {name} {decimal(spread(of).mean)}" for name, of in others]
    reaches = f"{label_of_row(method)} {verb_form(method, 'reaches', 'reach')} {decimal(spread(values).mean)}"
    window = "" if table.windows.get(table.split, CENTRAL) == CENTRAL else ", by the central window"
    sentence = f"Without {first}, {join_words([f'{reaches} {table.metric_label}', *parts])}{window}."
    loss = spread(score.value for score in complete if score).mean - min(spread(of).mean for of in left.values())
    if loss < LARGE_LOSS or has_solver or found.is_ensemble or modality_dropout > 0:
        return sentence
    hint = "If clips may lack one, try `gblend train --modality-dropout 0.3`."
    return f"{sentence} {hint}"
