"""Pairs the runs of two methods by fold and seed, and scores them on the clips that both predict.

The predictions of all runs may not fit into memory. So only their block metrics are kept, and a run is read again if
another method lacks some of its clips.
"""

import math
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass, replace
from functools import partial, reduce
from statistics import fmean

import numpy as np
from jaxtyping import Bool, Int, Shaped

from gblend.results.noise import spread
from gblend.results.paired_interval import MIN_GROUPS, Interval, Pair, blocks_of, paired_interval
from gblend.schemas.heads import FUSED, branches_of
from gblend.schemas.run import HeadScore, RunResult
from gblend.scoring.block_metrics import TaskScores, block_metric
from gblend.scoring.head_metrics import MEAN_OF_TASKS


@dataclass(frozen=True, kw_only=True, slots=True)
class Difference(Interval):
    """Score of a method minus score of a baseline, on the folds, seeds and clips that both have."""

    against: str
    """Method that is the baseline, for example ``uni:rgb``."""
    seeds: tuple[int, ...]
    values: tuple[float, ...]
    """One for each pair of runs, like ``seeds``."""
    sd: float | None
    """Sample standard deviation of ``values``. None for a single pair."""
    baseline_score: float
    clips: int


@dataclass(frozen=True, kw_only=True, slots=True)
class Scoring:
    """Names one score of a run."""

    method: str
    fold: str
    seed: int
    split: str
    task: str
    """Empty for the only task, or for all together."""
    predictor: str
    """A head or a predictor."""
    metric: str


@dataclass(frozen=True, kw_only=True, slots=True, eq=False)
class ClipPredictions:
    """The predictions behind a score."""

    clip_ids: Shaped[np.ndarray, " clips"]
    groups: Shaped[np.ndarray, " clips"] | None
    """None if they cannot be found."""
    counted: Bool[np.ndarray, "tasks clips"]
    """Whether a clip has a label and a prediction."""
    tasks: Sequence[TaskScores]


@dataclass(frozen=True, kw_only=True, slots=True, eq=False)
class _CommonClips:
    """The clips that count for all of some runs."""

    rows: dict[Scoring, np.ndarray]
    """Their positions in the predictions of each run."""
    counted: Bool[np.ndarray, "tasks clips"]
    groups: Shaped[np.ndarray, " clips"]
    """Without known groups, the ids of the clips."""
    knows_groups: bool


def plain_predictor(run: RunResult) -> str:
    """Return the fused or only head, which every method has. Without a trained one, return the primary predictor."""
    has_fused = FUSED in branches_of(run.heads) and FUSED not in branches_of(run.untrained_heads)
    return FUSED if has_fused else run.primary


def with_predictors(run: RunResult) -> RunResult:
    """Add the scores of the predictors to those of the heads."""
    predictors = {} if run.predictions is None else run.predictions.scores
    return replace(run, scores={split: predictors.get(split, {}) | heads for split, heads in run.scores.items()})


def scores_by(
    predictor_of: Callable[[RunResult], str], runs: Sequence[RunResult], *, split: str, task: str = ""
) -> dict[Scoring, HeadScore]:
    """Return the scores of runs by a head or predictor, under whose name they must be in ``RunResult.scores``."""
    scores = {}
    for run in runs:
        predictor = predictor_of(run)
        score = run.scores.get(split, {}).get(predictor)
        if score is not None and score.count:
            of_run = partial(Scoring, method=run.method, fold=run.fold, seed=run.seed)
            scores[of_run(split=split, task=task, predictor=predictor, metric=score.metric)] = score
    return scores


class Differences:
    """Computes the differences between the methods of one comparison. ``read`` returns None without predictions."""

    def __init__(self, read: Callable[[Scoring], ClipPredictions | None] = lambda _: None) -> None:
        self._read = read
        self._clips: dict[Scoring, ClipPredictions | None] = {}
        self._metrics: dict[tuple[Scoring, bytes], np.ndarray] = {}

    def between(self, scores: dict[Scoring, HeadScore], baseline: dict[Scoring, HeadScore]) -> Difference | None:
        """Subtract a baseline. None without a common seed and clip, or if a paired run has no finite score."""
        partners = {(each.fold, each.seed): each for each in baseline}
        paired = {each: partners[each.fold, each.seed] for each in scores if (each.fold, each.seed) in partners}
        if not all(math.isfinite(scores[one].value - baseline[other].value) for one, other in paired.items()):
            return None
        folds = []
        for fold in dict.fromkeys(each.fold for each in paired):
            of_fold = {one: other for one, other in paired.items() if one.fold == fold}
            common = self._common_clips([*of_fold, *of_fold.values()])
            result = _pair_scores(of_fold, scores, baseline) if common is None else self._pair_clips(of_fold, common)
            if result is not None:
                folds.append(result)
        if not folds:
            return None
        pairs = [pair for fold in folds for pair in fold.pairs]
        interval = paired_interval(pairs)
        if len(folds) < MIN_GROUPS:  # Otherwise, the folds are groups enough.
            if not all(fold.has_predictions for fold in folds):
                interval = replace(interval, lacks="predictions")
            elif not all(fold.knows_groups for fold in folds):
                interval = replace(interval, lacks="known groups")
        values = spread(value for fold in folds for value in fold.values)
        return Difference(
            **asdict(interval),
            against=next(iter(baseline)).method,
            seeds=tuple(pair.seed for pair in pairs),
            values=values.values,
            sd=values.sd,
            baseline_score=fmean(fold.baseline_score for fold in folds),
            clips=sum(fold.clips for fold in folds),
        )

    def _pair_clips(self, paired: dict[Scoring, Scoring], common: _CommonClips) -> "_FoldPairs | None":
        if not len(common.groups):
            return None

        def subtract(one: Scoring, blocks: np.ndarray) -> np.ndarray:
            return self._metric(one, common, blocks) - self._metric(paired[one], common, blocks)

        blocks = blocks_of(common.groups)
        values = [float(subtract(one, blocks)[0]) for one in paired]
        if not np.isfinite(values).all():  # No common clip has a class of a multi-label task.
            return None
        is_summed = next(iter(paired)).metric == MEAN_OF_TASKS
        return _FoldPairs(
            pairs=[
                Pair(seed=one.seed, fold=one.fold, groups=common.groups, difference=partial(subtract, one))
                for one in paired
            ],
            values=values,
            baseline_score=fmean(self._metric(other, common, blocks)[0] for other in paired.values()),
            clips=int(common.counted.sum()) if is_summed else len(blocks),
            has_predictions=True,
            knows_groups=common.knows_groups,
        )

    def _common_clips(self, scorings: Sequence[Scoring]) -> _CommonClips | None:
        clips = {each: of_run for each in scorings if (of_run := self._clips_of(each)) is not None}
        has_like_ids = len({of_run.groups is None for of_run in clips.values()}) == 1  # Ids come with the groups.
        return _intersect(clips) if has_like_ids and clips.keys() == set(scorings) else None

    def _clips_of(self, scoring: Scoring) -> ClipPredictions | None:
        """Return the clips without their class scores. The first call also scores them, while these are in memory."""
        if scoring not in self._clips:
            predictions = self._read(scoring)
            self._clips[scoring] = None
            if predictions is not None:
                self._clips[scoring] = replace(predictions, tasks=())
                own = _intersect({scoring: predictions})
                if len(own.groups):
                    self._metric(scoring, own, blocks_of(own.groups), predictions)
        return self._clips[scoring]

    def _metric(
        self,
        scoring: Scoring,
        common: _CommonClips,
        blocks: Int[np.ndarray, " clips"],
        predictions: ClipPredictions | None = None,
    ) -> np.ndarray:
        rows = common.rows[scoring]
        key = (scoring, rows.tobytes() + common.counted.tobytes() + blocks.tobytes())
        if key not in self._metrics:
            predictions = predictions or self._read(scoring)
            assert predictions is not None, "they have been read before"
            tasks = [TaskScores(scores=task.scores[rows], labels=task.labels[rows]) for task in predictions.tasks]
            self._metrics[key] = block_metric(tasks, metric=scoring.metric, counted=common.counted, blocks=blocks)
        return self._metrics[key]


@dataclass(frozen=True, kw_only=True, slots=True)
class _FoldPairs:
    """The pairs of runs on one fold, with their part of a `Difference`."""

    pairs: list[Pair]
    values: list[float]
    baseline_score: float
    clips: int
    has_predictions: bool = False
    knows_groups: bool = False


def _pair_scores(
    paired: dict[Scoring, Scoring], scores: dict[Scoring, HeadScore], baseline: dict[Scoring, HeadScore]
) -> _FoldPairs | None:
    """Pair runs without predictions. None if their numbers of clips differ, because some may have had easier ones."""
    if any(scores[one].count != baseline[other].count for one, other in paired.items()):
        return None
    values = {one: scores[one].value - baseline[other].value for one, other in paired.items()}
    return _FoldPairs(
        pairs=[Pair.of_scores(value, seed=one.seed, fold=one.fold) for one, value in values.items()],
        values=list(values.values()),
        baseline_score=fmean(baseline[other].value for other in paired.values()),
        clips=min(scores[one].count for one in paired),
    )


def _intersect(runs: dict[Scoring, ClipPredictions]) -> _CommonClips:
    scoring, first = next(iter(runs.items()))
    if all(np.array_equal(run.clip_ids, first.clip_ids) for run in runs.values()):
        rows = dict.fromkeys(runs, np.arange(len(first.clip_ids)))
    else:
        ids = reduce(np.intersect1d, (run.clip_ids for run in runs.values()))
        rows = {key: np.intersect1d(run.clip_ids, ids, return_indices=True)[1] for key, run in runs.items()}
    counted = np.all([run.counted[:, rows[key]] for key, run in runs.items()], axis=0)
    is_scored = counted.any(axis=0) if scoring.metric == MEAN_OF_TASKS else counted.all(axis=0)
    groups = first.clip_ids if first.groups is None else first.groups
    return _CommonClips(
        rows={key: of_run[is_scored] for key, of_run in rows.items()},
        counted=counted[:, is_scored],
        groups=groups[rows[scoring][is_scored]],
        knows_groups=first.groups is not None,
    )
