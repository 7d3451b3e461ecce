"""The score of a model on clips that it has not seen, with an interval, and what kind of new data it stands for."""

import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Literal

import numpy as np
from jaxtyping import Int

from gblend.results.noise import student_t_95
from gblend.results.text_format import capitalize, decimal
from gblend.scoring.head_metrics import metric_text

RESAMPLES, RESAMPLED_CLIPS = 200, 5000
"""Size of the bootstrap. Of more clips, a resample has fewer groups, and its variance is scaled."""

CLEAR_DIFFERENCE = 0.02
"""Smallest loss of score on unlike clips that is worth a warning, if it is also more than chance."""

Source = Literal["cross-validation", "one split", "val", "test", "files"]

Metric = Callable[[Int[np.ndarray, " _rows"]], float]
"""The score of some clips, which may repeat."""


def bootstrap_variance(metric: Metric, groups: Int[np.ndarray, " clips"]) -> float:
    """Return the variance of a metric over resamples of whole groups, whose clips depend on each other."""
    _, codes = np.unique(groups, return_inverse=True)
    members = np.split(np.argsort(codes, kind="stable"), np.cumsum(np.bincount(codes))[:-1])
    if len(members) < 2:
        return math.inf
    drawn = max(2, min(len(members), len(members) * RESAMPLED_CLIPS // len(groups)))
    draws = np.random.default_rng(0).integers(len(members), size=(RESAMPLES, drawn))
    values = [metric(np.concatenate([members[group] for group in draw])) for draw in draws]
    return float(np.nanvar(values)) * drawn / (len(members) - 1)


def interval(value: float, variance: float, *, clips: int, groups: int) -> tuple[float, float]:
    """Return the 95 % interval of a score between 0 and 1.

    It is Wilson's, for the number of independent clips that would have this variance (Korn and Graubard, 1998). A score
    of 0 or 1 has no variance to tell that by, so every group then counts as one clip.

    >>> [round(end, 2) for end in interval(0.9, 0.9 * 0.1 / 100, clips=100, groups=100)]
    [0.82, 0.95]
    >>> [round(end, 2) for end in interval(1.0, 0.0, clips=500, groups=20)]
    [0.82, 1.0]
    """
    if groups < 2 or math.isnan(value):
        return 0.0, 1.0
    independent = min(clips, value * (1 - value) / variance) if variance > 0 and 0 < value < 1 else groups
    spread = student_t_95(groups - 1) ** 2 / independent
    half = math.sqrt(spread * value * (1 - value) + spread**2 / 4)
    return max(0.0, (value + spread / 2 - half) / (1 + spread)), min(1.0, (value + spread / 2 + half) / (1 + spread))


@dataclass(frozen=True, kw_only=True, slots=True)
class ScoreWarning:
    """A reason why a score may mislead."""

    kind: Literal[
        "guessing",
        "classes-not-found",
        "shortcut",
        "near-duplicates",
        "similar",
        "one-group",
        "splits",
        "trained-on",
        "perhaps-trained-on",
        "unknown-classes",
        "unscored-classes",
        "not-predicted",
    ]
    text: str


@dataclass(frozen=True, kw_only=True, slots=True)
class ModelScore:
    """What to expect of the model of `gblend.auto` on one task."""

    task: str
    """Name of the task; empty if there is only one."""
    metric: str
    value: float
    low: float
    """Lower end of the 95 % interval."""
    high: float
    """Upper end of the 95 % interval."""
    clips: int
    """Number of clips that were scored."""
    groups: int | None
    """Number of their groups. None if most clips have no group."""
    source: Source
    """Where the clips come from: all folds, a fifth of a large dataset, a given split, or new files."""
    unlike: float | None = None
    """The score if clusters of similar clips are held out together. Only without groups and without a given test."""
    is_unlike_worse: bool = False
    """Whether that score is clearly lower."""
    guessing: float | None = None
    """The score of guessing on the same clips; for accuracy, of always predicting the most frequent class."""
    warnings: tuple[ScoreWarning, ...] = ()
    """Reasons why the score may mislead."""
    former: float | None = None
    """The score of the model that this one has replaced, on the clips and labels of that time."""

    @property
    def headline(self) -> str:
        """The score with its interval, and the former score."""
        name = f"{metric_text(self.metric)}{f' of {self.task}' if self.task else ''}"
        name = name if name.startswith("mAP") else capitalize(name)
        former = "" if self.former is None else f" The former model had {decimal(self.former)}."
        return f"{name} {decimal(self.value)} (95 % interval {decimal(self.low)} to {decimal(self.high)}).{former}"

    @property
    def baseline(self) -> str:
        """The score of guessing, in a sentence."""
        return "" if self.guessing is None else f"Guessing scores {decimal(self.guessing)}."

    @property
    def meaning(self) -> str:
        """What kind of new data the score stands for, and how it was measured."""
        clips = f"{self.clips} clips{f' of {self.groups} groups' if self.groups else ''}"
        if self.source == "files" and any(each.kind in ("trained-on", "perhaps-trained-on") for each in self.warnings):
            return f"It comes from {clips}, some of which may not be new to the model."
        if self.source == "files":
            return f"It stands for new data like these {clips}."
        if self.source == "test":
            return f"It stands for new data like your test split: {clips}, on which the model was not trained."
        kind = "clips of new groups" if self.groups else "new clips from the same sources, such as speakers or places"
        kind = "new data like your val split" if self.source == "val" else kind
        how = "cross-validation over" if self.source == "cross-validation" else "a model that was trained without"
        return f"It stands for {kind}, and comes from {how} {clips}. The model itself is trained on all clips."

    @property
    def caution(self) -> str:
        """The score on unlike clips, in sentences; empty without one."""
        if self.unlike is None:
            return ""
        second = f"With clusters of similar clips held out together, it is {decimal(self.unlike)}"
        if not self.is_unlike_worse:
            return f"{second}, which is not clearly lower."
        return (
            f"{second}. So the model profits from clips that resemble its training clips, probably of the same "
            "speaker, object or recording. Expect about this score for new sources. To measure it, name the sources "
            "with --groups, or in a column 'group' of a table."
        )

    def __str__(self) -> str:
        text = " ".join(filter(None, [self.headline, self.meaning, self.caution, self.baseline]))
        return "\n".join([text, *(f"Warning: {warning.text}" for warning in self.warnings)])
