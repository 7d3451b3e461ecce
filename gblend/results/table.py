"""The comparison table of a set of finished runs: scores, differences and cost of every method.

`gblend.results.comparison_table` computes every cell. With several tasks there is one table for all tasks together, and
one for each task. A table compares methods by one metric, and knows which differences may be chance.
"""

import math
from dataclasses import dataclass, field
from typing import Any, Literal

from gblend.data.choose_window import Views
from gblend.methods import method_of_row
from gblend.methods.names import find_row
from gblend.results.noise import LARGEST_DIFFERENCE, Spread, total_noise
from gblend.results.text_format import views_text
from gblend.schemas.heads import FUSED
from gblend.schemas.run import STACK
from gblend.scoring.head_metrics import MEAN_OF_TASKS, metric_text
from gblend.storage.documents import to_json


@dataclass(frozen=True, kw_only=True, slots=True)
class Difference:
    """Score of a method minus score of a baseline, for each seed that both were trained with."""

    against: str
    """Method that is the baseline, for example ``uni:rgb``."""
    seeds: tuple[int, ...]
    values: tuple[float, ...]
    mean: float
    sd: float | None
    """Sample standard deviation of ``values``. None for a single seed."""
    noise: float | None = None
    """A smaller ``mean`` may be chance (`gblend.results.noise.paired_noise`). None for a single seed."""

    @property
    def is_clear(self) -> bool:
        """Whether it is more than chance explains."""
        return self.noise is not None and abs(self.mean) > self.noise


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
    differences: dict[str, Difference]
    """Per baseline; without those that share no seed with this method, and without the method itself."""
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

    @property
    def is_mixed(self) -> bool:
        """Whether its primary score is a mean over different predictors."""
        return 0 < len(self.stacked_seeds) < len(self.seeds)

    @property
    def val_score(self) -> float:
        """Mean primary score on val, or NaN."""
        return self.val[self.primary].mean if self.primary in self.val else math.nan

    def scores(self, split: str) -> dict[str, Spread]:
        """Return the scores on val or test, per head."""
        return self.test if split == "test" else self.val


@dataclass(frozen=True, kw_only=True, slots=True)
class ComparisonTable:
    """The whole table. Its fields are keys of ``table.json``, where ``seeds_95`` has its former name ``noise_95``."""

    task: str
    """Name of the task. Empty if there is only one task, or for all tasks together."""
    tasks: tuple[str, ...]
    """Names of all tasks. Empty if there is only one."""
    metric: str
    """Metric that methods are compared by (`gblend.scoring.head_metrics`)."""
    split: Literal["test", "val"]
    """Split of the scores that are compared: val only if no run has a score on test."""
    heads: tuple[str, ...]
    """Heads of all runs, then predictors that join heads, as far as they are primary for a run."""
    best_single: str | None
    """The ``uni:`` method with the highest mean on the table's split, of those that were scored on the most clips."""
    seeds_95: float | None
    """Differences below this may come from the choice of seeds (`gblend.results.noise.seed_noise`)."""
    clips_95: float | None
    """Differences below this may come from the choice of clips (`gblend.results.noise.clip_noise`)."""
    val_noise: float | None
    """Same as `noise`, for the validation split, on which methods are chosen."""
    val_clips_95: float | None
    """Same as ``clips_95``, for the validation split."""
    heldout_clips: int
    """Number of clips in V; the smallest of all runs."""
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

    @property
    def repeat(self) -> str:
        """What the runs of a method differ in."""
        has_one_run_per_fold = all(len(row.seeds) <= self.folds for row in self.rows)
        return "fold" if has_one_run_per_fold else "seed"

    @property
    def noise(self) -> float | None:
        """Differences below this may be chance, by seeds and clips together. None if every method has one seed.

        If the noise of the clips is unknown, this is the noise of the seeds alone.
        """
        return total_noise(self.seeds_95, self.clips_95)

    @property
    def comparable(self) -> list[MethodRow]:
        """Methods with a score on val, without those that were scored on fewer clips than others."""
        scored = [row for row in self.rows if math.isfinite(row.val_score) and math.isfinite(self.score(row))]
        clips = {row.method: (row.fold_clips, *row.clips.values()) for row in scored}
        most_clips = max(clips.values(), default=())
        return [row for row in scored if clips[row.method] == most_clips]

    @property
    def networks(self) -> list[MethodRow]:
        """Those of `comparable` that are single models, which ensembles are not."""
        return [row for row in self.comparable if not method_of_row(row.method).is_ensemble]

    @property
    def known_val_noise(self) -> float | None:
        """`val_noise` as far as it is known.

        If neither seeds nor clips tell, it is that of the clips for an accuracy of 0.5. None without clips.
        """
        if self.val_noise is not None or self.val_clips_95 is not None:
            return self.val_clips_95 if self.val_noise is None else self.val_noise
        clips = min((row.clips["val"] for row in self.networks), default=0)
        return min(1.96 * math.sqrt(0.5 / clips), LARGEST_DIFFERENCE) if clips else None

    def plain_score(self, row: MethodRow) -> float:
        """Return the score of a model by its fused or only head, the one predictor that every method has."""
        fused = self.scores(row).get(FUSED)
        # A fused head that was never trained is no prediction.
        is_untrained = row.primary == STACK and self.joint_predictor == FUSED
        return self.score(row) if fused is None or is_untrained else fused.mean

    def val_noise_between(self, first: MethodRow, second: MethodRow) -> float | None:
        """Return the noise between two methods on val. That of the clips is smaller if one is nearly always right."""
        noise, clips_95 = self.known_val_noise, self.val_clips_95
        if noise is None or clips_95 is None:
            return noise
        clips = {row.method: row.clips["val"] * max(row.folds, 1) for row in (first, second)}
        variance = sum(row.val_score * (1 - row.val_score) / clips[row.method] for row in (first, second))
        seeds_95 = math.sqrt(max(0.0, noise**2 - clips_95**2))
        return min(noise, math.hypot(seeds_95, 1.96 * math.sqrt(variance)))

    @property
    def clips_text(self) -> str:
        """`clips` for a sentence."""
        return self._clips_text(self.clips, max(row.folds for row in self.rows))

    def clips_text_of(self, row: MethodRow) -> str:
        """Return the number of clips behind the score of a row. Others may have more clips, or more folds."""
        return self._clips_text(row.fold_clips or row.clips[self.split], row.folds)

    def _clips_text(self, clips: int, folds: int) -> str:
        in_folds = f" in {'one fold' if folds == 1 else f'{folds} folds'}" if folds else ""
        unit = "clip" if clips == 1 else "clips"
        summed = " (sum over tasks)" if self.metric == MEAN_OF_TASKS else ""
        windows = f" ({views_text(self.windows[self.split])})" if self.split in self.windows else ""
        return f"{clips} {self.split} {unit}{in_folds}{summed}{windows}"

    @property
    def windows_text(self) -> str:
        """A sentence on the windows behind the scores of each split; empty for features of whole clips."""
        parts = [f"{split}, {views_text(views)}" for split, views in self.windows.items()]
        return f"Scores per clip: {'; '.join(parts)}." if parts else ""

    @property
    def predictor_notes(self) -> list[str]:
        """A sentence for each row with runs that are not scored by the predictor that was asked for."""
        return [
            f"'{row.method}' {'averages two predictors: it ' if row.is_mixed else ''}is scored by {STACK} in "
            f"{len(row.stacked_seeds)} of {len(row.seeds)} runs, whose fused head was never trained."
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
        metric = metric_text(self.metric)
        if self.task:
            return f"{self.task} {metric}"
        return f"{metric} of {' and '.join(self.tasks)} together" if self.tasks else metric

    @property
    def scored_tasks(self) -> tuple[str, ...]:
        """Keys of the tasks that the scores are about."""
        return (self.task,) if self.task else self.tasks or ("",)

    def row(self, method: str) -> MethodRow | None:
        """Return the row of a method, or None."""
        method = find_row(method, {row.method: row.val_score for row in self.rows})
        return next((row for row in self.rows if row.method == method), None)

    def scores(self, row: MethodRow) -> dict[str, Spread]:
        """Return the scores of a row on the table's split, per head."""
        return row.scores(self.split)

    def score(self, row: MethodRow) -> float:
        """Return the mean primary score of a row on the table's split, or NaN."""
        score = self.scores(row).get(row.primary)
        return math.nan if score is None else score.mean

    def to_json(self) -> dict[str, Any]:
        """Return JSON values for ``table.json``. Numbers that are not finite become null."""
        return {"noise_95" if name == "seeds_95" else name: value for name, value in to_json(self).items()}
