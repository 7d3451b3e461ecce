"""Predictors: ways to combine the heads of trained models to one prediction, without further training.

    fused       the fused head, as in the paper
    best-head   the head that is best on V
    mean        the mean of the heads' probabilities
    stack       a weighted combination of log-probabilities, fitted on V (`gblend.scoring.fit_stack`)
    refit       a fused head that was trained again on the frozen encoders (`gblend.training.loop`)

The heads may belong to one model, or to several models that form an ensemble. A clip is predicted by the heads that
it has: if some are missing, the others share their weight, and ``best-head`` uses the next best head. A diverged head
counts as missing. A clip without any head gets equal probabilities and is not scored.

Several tasks are scored alone and together. For example, a verb and a noun form an action (the paper's Table 8). The
tasks of a clip are treated as independent. So the probability of a combination of classes is the product of their
probabilities, and the loss is the sum of the tasks' losses. With a multi-label task, no combination can be right or
wrong, and there is none if no clip has labels for all tasks. The mean of the tasks' first metrics is reported instead,
each over its own clips. The number of clips is then the sum over tasks, so that runs with different clips differ in it.
A task whose classes no clip has is left out.
"""

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cache

import numpy as np
import torch
from jaxtyping import Bool, Float, Int

from gblend.schemas.heads import FUSED, head_name
from gblend.schemas.run import BEST_HEAD, REFIT, STACK, HeadScore, PredictionScores
from gblend.scoring.combine_heads import COMBINED, MaskedLogProbs, combine_by, log_complement, logits_of
from gblend.scoring.compared_by import measured_by
from gblend.scoring.fit_stack import fit_stack
from gblend.scoring.head_metrics import ACCURACY, MEAN_OF_TASKS, joint_metrics, metrics_of
from gblend.scoring.head_outputs import HeadOutputs
from gblend.scoring.metrics import chunks

LogProbs = Float[np.ndarray, "clips classes"]
Truth = Int[np.ndarray, " clips"] | Bool[np.ndarray, "clips classes"]

SplitOutputs = Mapping[str, HeadOutputs]
"""What some heads predict on the clips of one split, by task key (`gblend.schemas.heads`)."""

Count = Callable[[int], object]
"""Is told of each head or predictor that has been scored. For the val of AudioSet, one takes several seconds."""


def _ignore(_scored: int) -> None:
    pass


@dataclass(frozen=True, kw_only=True, slots=True)
class Choice:
    """Choices made on V."""

    ranking: list[int]
    """Positions of the heads, from best to worst. Untrained heads are left out."""
    stack_weights: Float[np.ndarray, " heads"]
    """Weight of every head in the stack, with sum 1."""
    stack_factor: float = 1.0
    """Common factor of these weights."""
    stack_clips: int
    """Number of clips that these weights were fitted on."""


def choose(valid: HeadOutputs, *, metric: str = ACCURACY, stack_sum: str) -> Choice:
    """Rank the heads by a metric and fit the stack on V, without heads that were never trained."""
    trained = np.array([head not in valid.untrained for head in valid.heads])
    stack = fit_stack(valid.log_probs, valid.usable() & trained[:, None], valid.labels, stack_sum=stack_sum)
    return Choice(
        ranking=[head for head in rank_heads(valid, metric) if trained[head]],
        stack_weights=stack.weights,
        stack_factor=stack.factor,
        stack_clips=stack.clips,
    )


def choice_of(scores: PredictionScores, heads: tuple[str, ...], task: str = "") -> Choice:
    """Return the choices that a finished run made on V, for its heads in this order."""
    names = [head_name(task, head) for head in heads]
    return Choice(
        ranking=[names.index(name) for name in scores.ranking if name in names],
        stack_weights=np.array([scores.stack_weights[name] for name in names]),
        stack_factor=scores.stack_factors.get(task, 1.0),
        stack_clips=scores.stack_clips,
    )


def predictors(
    outputs: HeadOutputs, choice: Choice, refitted: HeadOutputs | None = None
) -> Iterator[tuple[str, MaskedLogProbs]]:
    """Yield the name and the predictions of every predictor. ``refitted`` has the outputs of a refitted fused head."""
    if FUSED in outputs.heads:
        yield FUSED, prediction_of_head(outputs, FUSED)
    yield from ((name, combine_outputs(name, outputs, choice)) for name in COMBINED)
    if refitted is not None:
        yield REFIT, prediction_of_head(refitted, FUSED)


def combine_outputs(predictor: str, outputs: HeadOutputs, choice: Choice) -> MaskedLogProbs:
    """Return the predictions of a predictor that combines heads, in the precision of the outputs.

    They are computed in double precision, for some clips at a time.
    """
    heads, clips, classes = outputs.log_probs.shape
    log_probs, has_prediction = np.empty((clips, classes), outputs.log_probs.dtype), np.empty(clips, dtype=bool)
    weights = torch.tensor(choice.stack_weights, dtype=torch.float64)
    needs_logits = outputs.several and predictor != BEST_HEAD
    for part in chunks(clips, heads * classes):
        values = outputs.log_probs[:, part]
        combined = combine_by(
            predictor,
            torch.tensor(values, dtype=torch.float64),
            torch.tensor(outputs.counted[:, part]),
            ranking=choice.ranking,
            weights=weights,
            factor=choice.stack_factor,
            logits=torch.from_numpy(logits_of(values)).double() if needs_logits else None,
        )
        log_probs[part], has_prediction[part] = combined.log_probs, combined.has_prediction
    return MaskedLogProbs(log_probs=log_probs, has_prediction=has_prediction)


def prediction_of_head(outputs: HeadOutputs, head: str) -> MaskedLogProbs:
    """Return the predictions of one head."""
    i = outputs.heads.index(head)
    return MaskedLogProbs(log_probs=outputs.log_probs[i], has_prediction=np.asarray(outputs.counted[i]))


def score(log_probs: LogProbs, labels: Truth, counted: Bool[np.ndarray, " clips"]) -> HeadScore:
    """Return the mean loss and the metrics over the counted clips; NaN if there are none.

    >>> score(np.log([[0.5, 0.5], [0.75, 0.25]]), np.array([0, 1]), np.array([True, True])).value
    0.5
    """
    selected, truth = (log_probs, labels) if counted.all() else (log_probs[counted], labels[counted])
    loss = clip_losses(selected, truth)
    return HeadScore(
        loss_nats=float(loss.mean()) if loss.size else float("nan"),
        metrics=metrics_of(selected, truth),
        count=loss.size,
    )


def clip_losses(log_probs: LogProbs, labels: Truth) -> Float[np.ndarray, " clips"]:
    """Return the cross-entropy of every clip in nats.

    For a multi-label task, this is the mean binary cross-entropy over the classes.

    >>> clip_losses(np.log([[0.5, 0.25]]), np.array([[True, False]])).round(4)  # (ln 2 + ln 4/3) / 2
    array([0.4904])
    """
    if labels.ndim == 1:
        return -log_probs[np.arange(len(labels)), labels].astype(np.float64)
    losses = np.empty(len(labels))
    for part in chunks(len(labels), labels.shape[1]):
        of_outcome = np.where(labels[part], log_probs[part], log_complement(log_probs[part]))
        losses[part] = -of_outcome.mean(axis=1, dtype=np.float64)
    return losses


def rank_heads(valid: HeadOutputs, metric: str = ACCURACY) -> list[int]:
    """Return the positions of the heads from best to worst by a metric. Equal heads are ordered by loss.

    Heads for several labels per clip are compared by their first metric.

    They are compared on the clips that every head has an output for, or each on its own clips if there are none.

    >>> outputs = HeadOutputs(
    ...     heads=("a", "b"), log_probs=np.log([[[0.6, 0.4]], [[0.3, 0.7]]]), counted=np.ones((2, 1), dtype=bool),
    ...     labels=np.array([1]), positions=np.array([0]))
    >>> rank_heads(outputs)
    [1, 0]
    """
    usable = valid.usable()
    shared = usable.all(axis=0)
    scores = [
        measured_by(score(valid.log_probs[i], valid.labels, np.asarray(shared if shared.any() else usable[i])), metric)
        for i in range(len(valid.heads))
    ]

    def sort_key(head: int) -> tuple[bool, float, float]:
        head_score = scores[head]
        if head_score.count == 0 or not np.isfinite(head_score.loss_nats):
            return True, 0.0, 0.0
        return False, -float(np.nan_to_num(head_score.value)), head_score.loss_nats

    return sorted(range(len(valid.heads)), key=sort_key)


def score_predictions(valid: HeadOutputs, splits: Mapping[str, HeadOutputs]) -> PredictionScores:
    """Fit all predictors on V and score them on every split.

    The weights of the stack have a sum of at most 1, also for the outputs of runs whose own stack has the sum 1.

    Args:
        valid: Outputs of the heads on V.
        splits: Outputs of the same heads on the splits to score.
    """
    return fit_and_score({"": valid}, {split: {"": each} for split, each in splits.items()}, stack_sum="at-most-one")


def fit_and_score(
    heldout: SplitOutputs,
    splits: Mapping[str, SplitOutputs],
    refitted: Mapping[str, SplitOutputs] | None = None,
    *,
    metric: str = ACCURACY,
    stack_sum: str,
    count: Count = _ignore,
) -> PredictionScores:
    """Fit all predictors on V, task by task, and score them on every split.

    ``metric`` chooses the best head, and ``stack_sum`` is the setting of that name.
    """
    choices = {key: choose(outputs, metric=metric, stack_sum=stack_sum) for key, outputs in heldout.items()}
    return PredictionScores(
        scores={
            split: score_predictors(outputs, choices, (refitted or {}).get(split), count=count)
            for split, outputs in splits.items()
        },
        ranking=tuple(head_name(key, heldout[key].heads[i]) for key, choice in choices.items() for i in choice.ranking),
        stack_weights={
            head_name(key, head): weight
            for key, choice in choices.items()
            for head, weight in zip(heldout[key].heads, choice.stack_weights.tolist(), strict=True)
        },
        stack_factors={key: choice.stack_factor for key, choice in choices.items()},
        stack_clips=min(choice.stack_clips for choice in choices.values()),
    )


def score_predictors(
    outputs: SplitOutputs,
    choices: Mapping[str, Choice],
    refitted: SplitOutputs | None = None,
    *,
    count: Count = _ignore,
) -> dict[str, HeadScore]:
    """Score all predictors, with the choices made on V by task key."""

    @cache
    def scores_of(name: str) -> dict[str | None, HeadScore]:
        if name in COMBINED:
            return _score_tasks(outputs, [combine_outputs(name, task, choices[key]) for key, task in outputs.items()])
        with_fused = refitted if refitted and name == REFIT else outputs
        return _score_tasks(outputs, [prediction_of_head(task, FUSED) for task in with_fused.values()])

    has_fused = FUSED in next(iter(outputs.values())).heads
    names = [*([FUSED] if has_fused else []), *COMBINED, *([REFIT] if refitted else [])]
    # For example without one of two modalities, all combinations are the only head that is left.
    has_one_head = all(task.counted[choices[key].ranking].any(axis=1).sum() == 1 for key, task in outputs.items())
    like_best_head = set(COMBINED) if has_one_head else set()
    if any(choices[key].stack_factor != 1 for key in outputs):  # The factor also damps a single head.
        like_best_head.discard(STACK)
    scores = {}
    for name in names:
        scores[name] = scores_of(BEST_HEAD if name in like_best_head else name)
        count(1)
    return _by_head_name(scores)


def score_heads(outputs: SplitOutputs, *, count: Count = _ignore) -> dict[str, HeadScore]:
    """Score every head on its own clips.

    Losses and accuracies equal those of `gblend.training.measure.measure` on the same clips.
    """
    scores = {}
    for head in next(iter(outputs.values())).heads:
        scores[head] = _score_tasks(outputs, [prediction_of_head(task, head) for task in outputs.values()])
        count(1)
    return _by_head_name(scores)


def _score_tasks(outputs: SplitOutputs, predictions: Sequence[MaskedLogProbs]) -> dict[str | None, HeadScore]:
    """Score a prediction for each task, by task key. With several tasks, None has the score of all of them together."""
    scores: dict[str | None, HeadScore] = {
        key: score(prediction.log_probs, task.labels, prediction.has_prediction)
        for (key, task), prediction in zip(outputs.items(), predictions, strict=True)
    }
    return scores | ({None: joint_score(predictions, outputs)} if len(outputs) > 1 else {})


def _by_head_name(scores: Mapping[str, Mapping[str | None, HeadScore]]) -> dict[str, HeadScore]:
    """Return the results of `_score_tasks` for some heads or predictors in one dictionary, task by task."""
    keys = next(iter(scores.values()))
    return {name if key is None else head_name(key, name): of[key] for key in keys for name, of in scores.items()}


def joint_score(predictions: Sequence[MaskedLogProbs], tasks: SplitOutputs) -> HeadScore:
    """Score one model on all tasks together.

    The clips are those with labels and predictions for every task. With a multi-label task, or if no clip has labels
    for every task, every task has its own clips.

    >>> prediction = MaskedLogProbs(log_probs=np.log([[0.5, 0.5]]), has_prediction=np.array([True]))
    >>> task = HeadOutputs(
    ...     heads=("a",), log_probs=prediction.log_probs[None], counted=np.array([[True]]), labels=np.array([0]),
    ...     positions=np.array([0]))
    >>> joint_score([prediction, prediction], {"verb": task, "noun": task}).metrics
    {'accuracy': 1.0}
    """
    labels = [outputs.labels for outputs in tasks.values()]
    # The labels alone decide which tasks have a score, so that all methods average the same ones.
    labelled = [each.any(axis=1) if each.ndim == 2 else each >= 0 for each in labels]
    scorable = [clips.any() for clips in labelled]
    no_common_clip = any(scorable) and not np.all(labelled, axis=0).any()
    if no_common_clip or any(task_labels.ndim == 2 for task_labels in labels):
        scores = [
            score(prediction.log_probs, task_labels, prediction.has_prediction)
            for prediction, task_labels, has_score in zip(predictions, labels, scorable, strict=True)
            if has_score or not any(scorable)
        ]
        return HeadScore(
            loss_nats=math.fsum(task_score.loss_nats for task_score in scores),
            metrics={MEAN_OF_TASKS: math.fsum(task_score.value for task_score in scores) / len(scores)},
            count=sum(task_score.count for task_score in scores),
        )
    has_prediction = np.all([prediction.has_prediction for prediction in predictions], axis=0)
    log_probs = [prediction.log_probs[has_prediction] for prediction in predictions]
    truth = [task_labels[has_prediction] for task_labels in labels]
    losses = np.sum([clip_losses(*task) for task in zip(log_probs, truth, strict=True)], axis=0)
    return HeadScore(
        loss_nats=float(losses.mean()) if losses.size else math.nan,
        metrics=joint_metrics(log_probs, truth),
        count=int(losses.size),
    )
