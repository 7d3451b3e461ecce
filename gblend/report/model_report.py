"""The first part of the report of `gblend auto`: the score of its model, its classes, confusions and mistakes."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import numpy as np

from gblend.data.clip_index import ClipIndex
from gblend.report.confusion_figure import Confusion, confusion_figure, count_pairs
from gblend.report.page import Figure
from gblend.results.model_score import ModelScore
from gblend.schemas import Task
from gblend.schemas.heads import FUSED
from gblend.scoring.head_outputs import HeadOutputs
from gblend.scoring.metrics import rank_clips

SHOWN_MISTAKES = 20


@dataclass(frozen=True, kw_only=True, slots=True)
class WrongClip:
    """A clip for which the model has predicted a class that it does not have."""

    clip: str
    label: str
    prediction: str
    probability: float


@dataclass(frozen=True, kw_only=True, slots=True)
class TaskDetails:
    """The predictions of one task."""

    task: str
    metric: str
    """What ``classes`` has for each class."""
    classes: list[tuple[str, int, float]]
    """Name, number of clips and score of the classes that have clips, from the worst on."""
    confusion: Figure | None
    mistakes: list[WrongClip]
    """The most confident ones."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ModelReport:
    """What the page says about the model."""

    scores: Sequence[ModelScore]
    tasks: Sequence[TaskDetails]
    encoders: Mapping[str, str]
    """By modality."""
    command: str
    notes: Sequence[str]
    has_single_label: bool


def task_details(key: str, task: Task, outputs: HeadOutputs, index: ClipIndex, *, method: str) -> TaskDetails:
    """Describe the predictions for clips that the model has not seen."""
    rows = np.flatnonzero(outputs.counted[0])
    log_probs, labels, confusion = outputs.log_probs[0][rows], outputs.labels[rows], None
    truth = labels if outputs.several else labels[:, None] == np.arange(len(task.classes))
    if outputs.several:
        values, wrong = rank_clips(log_probs, labels).average_precision, np.where(truth, -np.inf, log_probs)
        is_wrong = wrong.max(axis=1) > np.log(0.5)
    else:
        counts, wrong = count_pairs(log_probs, labels, np.ones(len(rows), dtype=bool)), log_probs
        values, is_wrong = counts.diagonal() / counts.sum(axis=1).clip(min=1), log_probs.argmax(axis=1) != labels
        pairs = Confusion(
            method=method, predictor=FUSED, split="held-out", seeds=(0,), names=task.classes, counts=counts
        )
        confusion = confusion_figure(pairs, name=f"model-confusion-{len(key)}-{key.encode().hex()}")
    confident = [at for at in np.argsort(-wrong.max(axis=1), kind="stable") if is_wrong[at]][:SHOWN_MISTAKES]
    classes = zip(task.classes, truth.sum(axis=0).tolist(), values.tolist(), strict=True)
    return TaskDetails(
        task=key,
        metric="average precision" if outputs.several else "accuracy",
        classes=sorted((each for each in classes if each[1]), key=lambda each: each[2]),
        confusion=confusion if is_wrong.any() else None,
        mistakes=[
            WrongClip(
                clip=index.clip_ids[int(rows[at])],
                label=", ".join(task.classes[each] for each in np.flatnonzero(truth[at])),
                prediction=task.classes[wrong[at].argmax()],
                probability=float(np.exp(wrong[at].max())),
            )
            for at in confident
        ],
    )
