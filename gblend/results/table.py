"""The comparison table of a set of finished runs: scores, differences and cost of every method.

`gblend.results.comparison_table` computes every cell. With several tasks there is one table for all tasks together, and
one for each task. A table compares methods by one metric, and knows which differences may be chance.
"""

import math
from dataclasses import dataclass, field, replace
from typing import Any, Literal

from gblend.data.choose_window import CENTRAL, Views
from gblend.methods import Equal, Naive
from gblend.results.differences import Difference
from gblend.results.noise import Spread
from gblend.results.score_label import ScoreLabel
from gblend.results.trained_scores import Exposure
from gblend.results.training_summary import TrainingSummary
from gblend.schemas.heads import FUSED
from gblend.schemas.run import STACK
from gblend.scoring.head_metrics import MEAN_OF_TASKS
from gblend.storage.documents import to_json

NAIVE, EQUAL, BEST_SINGLE = Naive().name, Equal().name, "best single"

BASELINES = (NAIVE, EQUAL, BEST_SINGLE)
"""Every method is compared with these. ``best single`` is the best unimodal model."""

MIXED = "fused or stack"
"""Stands for the predictor of means over both (`MethodRow.is_mixed`)."""


@dataclass(frozen=True, kw_only=True, slots=True)
class MethodRow:
    """One row of the table: a method, with means over its seeds."""

    method: str
    seeds: tuple[int, ...]
    primary: str
    """Head or predictor whose score counts. If only some runs have a trained fused head, the others count by their
    stack, under the same name: see ``stacked_seeds``."""
    test: dict[str, Spread]
    """Score per head on the test split, in the table's metric."""
    val: dict[str, Spread]
    others: dict[str, Spread]
    """Further metrics of the primary predictor, on the table's split."""
    val_others: dict[str, Spread] = field(default_factory=dict)
    """The same on val."""
    differences: dict[str, Difference]
    """Per baseline; without those that share no seed with this method, and without the method itself."""
    val_difference: Difference | None
    """To the table's ``best_on_val``, by the primary predictors. None for it, and if the method cannot be chosen."""
    plain_score: float
    """Mean score of the fused or only head on the table's split, or NaN."""
    plain_val_score: float = math.nan
    """The same on val."""
    training: TrainingSummary
    branch_epochs: float
    """Training epochs of all models, with those of probes and borrowed runs, without those of refitted heads."""
    borrowed_epochs: float
    """The part of ``branch_epochs`` that other runs of the comparison had already trained."""
    seconds: float
    """Duration of a run, without what it borrowed."""
    clips: dict[str, int]
    """Number of clips per split that the primary predictor was scored on; the smallest of all seeds."""
    fold_clips: int = 0
    """Number of clips on the table's split, added up over the scored folds of the method; 0 without folds."""
    folds: int = 0
    """Number of these folds. Each may have several seeds."""
    stacked_seeds: tuple[int, ...] = ()
    """Seeds that are scored by ``stack`` in place of the fused head, because its loss weight was always 0."""
    gain_over_unimodal: Difference | None = None
    """Of a joint model that can be recommended: its primary predictor minus the best unimodal model."""
    baseline_difference: Difference | None = None
    """To the table's ``baseline``, like `differences`."""
    exposure: dict[str, Exposure] = field(default_factory=dict)
    """By split, the clips of the primary score, also if it is left out because most of them are trained ones."""

    @property
    def is_mixed(self) -> bool:
        """Whether its primary score is a mean over different predictors."""
        return 0 < len(self.stacked_seeds) < len(self.seeds)

    @property
    def predictor(self) -> str:
        """What its primary scores come from."""
        return MIXED if self.is_mixed else self.primary

    @property
    def val_score(self) -> float:
        """Mean primary score on val, or NaN."""
        return self.val[self.primary].mean if self.primary in self.val else math.nan

    def scores(self, split: str) -> dict[str, Spread]:
        """Return the scores on val or test, per head."""
        return self.test if split == "test" else self.val


@dataclass(frozen=True, kw_only=True, slots=True)
class ComparisonTable:
    """The whole table. Its fields are keys of ``table.json``."""

    task: str
    """Name of the task. Empty if there is only one task, or for all tasks together."""
    tasks: tuple[str, ...]
    """Names of all tasks. Empty if there is only one."""
    metric: str
    """Metric that methods are compared by (`gblend.scoring.head_metrics`)."""
    split: Literal["test", "val"]
    """Split of the scores that are compared: val only if no run has a usable score on test."""
    heads: tuple[str, ...]
    """Heads of all runs, then predictors that join heads, as far as they are primary for a run."""
    controls: dict[str, str]
    """The method that serves as each baseline: of its variants, the best on val."""
    best_on_val: str | None
    """Of the methods that can be recommended."""
    heldout_clips: int
    """Number of clips in the holdout set; the smallest of all runs."""
    clips: int
    """Number of clips that were scored; the smallest of all runs, 0 without scores. For the mean metric of several
    tasks, the sum over tasks. With folds, the sum over folds."""
    min_seeds: int
    """Smallest number of seeds of any method."""
    rows: tuple[MethodRow, ...]
    """One row per method, in the order of `gblend.methods.method_order`."""
    folds: int = 0
    """Number of folds that were test splits; 0 if the dataset decides the splits."""
    windows: dict[str, Views] = field(default_factory=dict)
    """By split, the windows of a clip whose probabilities were averaged. Empty for features of whole clips."""
    baseline: str = ""
    """The method that the user wants the differences to; empty if none was named."""

    @property
    def best_single(self) -> str | None:
        """The ``uni:`` method that is best on val."""
        return self.controls.get(BEST_SINGLE)

    @property
    def reference(self) -> str:
        """The name of what the differences beside the verdict are to: `baseline`, or a control. May be empty."""
        return self.baseline or next(iter(self.controls), "")

    @property
    def reference_row(self) -> MethodRow | None:
        """The row of the `reference`."""
        return self.row(self.baseline) if self.baseline else self.control(self.reference)

    def shown_difference(self, row: MethodRow) -> Difference | None:
        """Return the difference of a row to the `reference`."""
        return row.baseline_difference if self.baseline else row.differences.get(self.reference)

    @property
    def repeat(self) -> str:
        """The word for one of the runs of a method."""
        has_one_run_per_fold = all(len(row.seeds) <= self.folds for row in self.rows)
        if has_one_run_per_fold:
            return "fold"
        return "run" if self.folds > 1 else "seed"

    def label(self, row: MethodRow | None = None, split: str = "") -> ScoreLabel:
        """Return the label of a row's primary score, or without a row, of what all have. Default: the table's split."""
        split = split or self.split
        label = ScoreLabel(
            split=split, task=self.task, tasks=self.tasks, metric=self.metric, windows=self.windows.get(split)
        )
        if row is None:
            return replace(
                label, clips=self.clips if split == self.split else 0, folds=max(each.folds for each in self.rows)
            )
        label = replace(label, predictor=row.predictor)
        exposure = row.exposure.get(split)
        return (
            replace(label, clips=exposure.clips, folds=exposure.folds, trained=exposure.trained) if exposure else label
        )

    def train_label(self, row: MethodRow) -> ScoreLabel:
        """Return the label of a row's score on training clips. A history has no score of all tasks together."""
        training = row.training
        return ScoreLabel(
            split="train",
            task=self.task,
            tasks=self.tasks,
            averages_tasks=bool(self.tasks) and not self.task and training.metric != MEAN_OF_TASKS,
            predictor=FUSED if FUSED in row.val or FUSED in row.test else row.predictor,
            metric=training.metric,
            windows=CENTRAL if self.windows else None,
            clips=round(training.clips),
        )

    def clips_of(self, row: MethodRow) -> int:
        """Return the number of clips behind the score of a row, or 0. Others may have more clips, or more folds."""
        return row.fold_clips or row.clips[self.split]

    @property
    def predictor_notes(self) -> list[str]:
        """A sentence for each row with runs that are not scored by the predictor that was asked for."""
        return [
            f"'{row.method}' {'averages two predictors: it ' if row.is_mixed else ''}is scored by {STACK} in "
            f"{len(row.stacked_seeds)} of {len(row.seeds)} runs, whose fused head was hardly or never trained."
            for row in self.rows
            if row.stacked_seeds
        ]

    @property
    def joint_predictor(self) -> str:
        """Primary predictor of the models with several heads."""
        return next((row.primary for row in self.rows if len(self.scores(row)) > 1), FUSED)

    @property
    def metric_label(self) -> str:
        """The metric with the task it belongs to, for a sentence."""
        return self.label().metric_text

    @property
    def scored_tasks(self) -> tuple[str, ...]:
        """Keys of the tasks that the scores are about."""
        return (self.task,) if self.task else self.tasks or ("",)

    def row(self, method: str | None) -> MethodRow | None:
        """Return the row of a method, or None."""
        return next((row for row in self.rows if row.method == method), None)

    def control(self, baseline: str) -> MethodRow | None:
        """Return the row that serves as a baseline, or None."""
        return self.row(self.controls.get(baseline))

    def scores(self, row: MethodRow) -> dict[str, Spread]:
        """Return the scores of a row on the table's split, per head."""
        return row.scores(self.split)

    def score(self, row: MethodRow) -> float:
        """Return the mean primary score of a row on the table's split, or NaN."""
        score = self.scores(row).get(row.primary)
        return math.nan if score is None else score.mean

    def to_json(self) -> dict[str, Any]:
        """Return JSON values for ``table.json``. Numbers that are not finite become null.

        Released keys give one noise for the whole table. They have the largest of its differences.
        """
        scored = [difference for row in self.rows for difference in row.differences.values()]
        on_val = [row.val_difference for row in self.rows if row.val_difference]
        widths = {
            "noise_95": [each.seeds_95 for each in scored if len(each.seeds) > 1],
            "clips_95": [each.clips_95 for each in scored],
            "val_noise": [each.noise for each in on_val if len(each.seeds) > 1],
            "val_clips_95": [each.clips_95 for each in on_val],
        }
        largest = {key: max((each for each in of if each is not None), default=None) for key, of in widths.items()}
        return {**to_json(self), "best_single": self.best_single, **largest}
