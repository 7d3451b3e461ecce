"""Chooses the score by which runs are compared: that of a predictor, in a metric. The settings of a run name both."""

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

from gblend.config.automatic_rules import HARDLY_TRAINED
from gblend.schemas.heads import FUSED, branch_of, branches_of, head_name, heads_by_task
from gblend.schemas.run import MEAN, HeadScore, RunResult, ScoresBySplit


def as_compared(result: RunResult, settings: Mapping[str, Any]) -> RunResult:
    """Return the same run, compared by the predictor and the metric that the settings of a run choose."""
    predictor = settings.get("predict_by")
    if result.hardly_trained_fused and predictor is not None:
        result = replace(result, hardly_trained_fused=settings.get(HARDLY_TRAINED, result.hardly_trained_fused))
    return with_metric(result if predictor is None else with_predictor(result, predictor), chosen_metric(settings))


def predicting_by(result: RunResult, predictor: str | None) -> RunResult:
    """Return the same run with the predictor that a user names, even a hardly trained fused head. None: its own."""
    if predictor is None:
        return result
    return with_predictor(replace(result, hardly_trained_fused=result.hardly_trained_fused and "kept"), predictor)


def with_predictor(result: RunResult, predictor: str) -> RunResult:
    """Return the same run, compared by another predictor.

    A model with one head has only one predictor. An ensemble has no fused head, so its mean takes this place.
    """
    if result.predictions is None or len(branches_of(result.heads)) > 1:
        return replace(result, predict_by=predictor)
    selected = MEAN if predictor == FUSED else predictor
    return replace(
        result,
        heads=tuple(head_name(key, selected) for key in heads_by_task(result.heads)),
        scores={
            split: {name: score for name, score in by_predictor.items() if branch_of(name) == selected}
            for split, by_predictor in result.predictions.scores.items()
        },
        predict_by=predictor,
    )


def chosen_metric(settings: Mapping[str, Any]) -> str:
    """Return the metric by which the settings of a run compare methods on single-label tasks.

    Whoever gives rare classes more weight in training accepts a lower accuracy.

    >>> chosen_metric({"measure_by": "auto", "loss": {"class_weights": "balanced"}}), chosen_metric({})
    ('balanced_accuracy', 'accuracy')
    """
    measure_by = settings.get("measure_by", "auto")
    if measure_by != "auto":
        return measure_by.replace("-", "_")
    weighted = (
        settings.get("loss", {}).get("class_weights", "equal") != "equal" or settings.get("sampling") == "balanced"
    )
    return "balanced_accuracy" if weighted else "accuracy"


def with_metric(result: RunResult, metric: str) -> RunResult:
    """Return the same run, compared by another metric. Scores that lack it stay as they are."""

    def reorder(scores: ScoresBySplit) -> ScoresBySplit:
        return {
            split: {name: measured_by(score, metric) for name, score in heads.items()}
            for split, heads in scores.items()
        }

    return change_scores(result, reorder)


def measured_by(score: HeadScore, metric: str) -> HeadScore:
    """Return the same score with this metric as the first, if it has it.

    >>> measured_by(HeadScore(loss_nats=1.0, metrics={"accuracy": 0.9, "f1": 0.5}, count=9), "f1").value
    0.5
    """
    if metric not in score.metrics:
        return score
    return replace(score, metrics={metric: score.metrics[metric], **score.metrics})


def change_scores(result: RunResult, change: Callable[[ScoresBySplit], ScoresBySplit]) -> RunResult:
    """Change all scores of a run: of its heads, of the predictors, and without single modalities."""
    predictions = result.predictions
    if predictions is not None:
        predictions = replace(predictions, scores=change(predictions.scores))
    without = {name: change(scores) for name, scores in result.without.items()}
    return replace(result, scores=change(result.scores), predictions=predictions, without=without)
