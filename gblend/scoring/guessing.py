"""What guessing reaches. A model has learned something if it scores higher than a lucky guess."""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from statistics import fmean

import numpy as np
from jaxtyping import Bool, Float, Int

from gblend.scoring.head_metrics import ACCURACY

Labels = Int[np.ndarray, " _clips"] | Bool[np.ndarray, "_clips classes"]

USEFUL_LEAD = 0.15
"""A model only counts as guessing if it cannot be this far ahead. On 20 clips, a good one often scores like a guess."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Guess:
    """What is reached without any model."""

    score: float
    limit: float
    """The best of as many guesses as there are methods scores higher in 1 of 40 cases at most, by luck."""
    balanced_limit: float = math.inf
    """Same for balanced accuracy, if methods are compared by accuracy; otherwise infinite."""
    balanced_score: float = 0.0
    """Balanced accuracy of any guess, 1 / classes, if methods are compared by accuracy; otherwise 0."""

    def rules_out_lead(self, value: float, *, clips: int) -> bool:
        """Whether a score on so many clips is two standard errors below that of a useful model.

        >>> [Guess(score=0.5, limit=0.7).rules_out_lead(0.5, clips=clips) for clips in (20, 200)]
        [False, True]
        """
        useful = min(self.score + USEFUL_LEAD, (1 + self.score) / 2)
        return not value > useful - 2 * math.sqrt(useful * (1 - useful) / clips)  # True for NaN.


def guess(labels_by_fold: Sequence[Labels], metric: str, *, methods: int = 1) -> Guess:
    """Return the score of guessing on clips with these labels, as a mean over folds.

    For accuracy, a guess names the most frequent class, and the number of right clips is binomial. For other metrics,
    the predictions are the labels of other clips. ``methods`` is the number of methods, the best of which is judged.

    >>> by_accuracy = guess([np.repeat([0, 1, 2], 100)], "accuracy")
    >>> round(by_accuracy.score, 3), round(by_accuracy.limit, 2)
    (0.333, 0.39)
    >>> round(guess([np.repeat([0, 1, 2], 100)], "accuracy", methods=10).limit, 2)
    0.41
    """
    return Guess(
        score=fmean(score_of_guessing(labels, metric) for labels in labels_by_fold),
        limit=_lucky(labels_by_fold, metric, methods),
        balanced_limit=_lucky(labels_by_fold, "", methods) if metric == ACCURACY else math.inf,
        balanced_score=fmean(score_of_guessing(each, "") for each in labels_by_fold) if metric == ACCURACY else 0.0,
    )


def score_of_guessing(labels: Labels, metric: str = ACCURACY) -> float:
    """Return the accuracy of always naming the most frequent class, or the expected score of random predictions.

    Random predictions reach 1 / classes by balanced accuracy and F1, and for a multi-label task the mean frequency by
    mAP.

    >>> score_of_guessing(np.array([0, 1, 1, 2])), score_of_guessing(np.array([0, 1, 1, 1]), "f1")
    (0.5, 0.5)
    >>> score_of_guessing(np.array([[True, False], [True, True], [False, False], [True, False]]), "mAP")
    0.5
    """
    if labels.ndim == 2:
        frequencies = labels.mean(axis=0)
        return float(frequencies[frequencies > 0].mean())
    counts = np.bincount(labels)
    return float(counts.max() / len(labels)) if metric == ACCURACY else 1 / int(np.count_nonzero(counts))


def _lucky(labels_by_fold: Sequence[Labels], metric: str, methods: int) -> float:
    """Return the score that the best of some guesses exceeds in 1 of 40 cases at most (Bonferroni)."""
    rng = np.random.default_rng(0)
    scores = np.mean([_guessed_scores(labels, metric, rng) for labels in labels_by_fold], axis=0)
    return float(np.quantile(scores, 1 - 1 / (40 * methods), method="higher"))


def _guessed_scores(labels: Labels, metric: str, rng: np.random.Generator) -> Float[np.ndarray, " guesses"]:
    clips = len(labels)
    if metric == ACCURACY:
        return rng.binomial(clips, score_of_guessing(labels), size=10_000) / clips
    if labels.ndim == 2:
        counts = labels.sum(axis=0).tolist()
        return np.array([fmean(_random_precision(clips, n, rng) for n in counts if n) for _ in range(100)])
    counts = np.bincount(labels)
    right = np.array(
        [np.bincount(labels[labels == rng.permutation(labels)], minlength=counts.size) for _ in range(200)]
    )
    return (right[:, counts > 0] / counts[counts > 0]).mean(axis=1)  # Predictions have the frequencies of the labels.


def _random_precision(clips: int, of_class: int, rng: np.random.Generator) -> float:
    """Return the average precision of a random order of the clips for a class with this number of clips."""
    ranks = np.sort(rng.choice(clips, of_class, replace=False, shuffle=False)) + 1
    return float((np.arange(1, of_class + 1) / ranks).mean())
