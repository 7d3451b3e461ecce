"""Differences in test accuracy between the runs of a study, with the 95 % intervals of `gblend compare`."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial

import numpy as np
from jaxtyping import Float, Shaped

from gblend.results.differences import ClipPredictions, Scoring
from gblend.results.paired_interval import Interval, Pair, paired_interval
from gblend.results.stored_predictions import StoredPredictions
from gblend.results.text_format import decimal, with_interval
from gblend.runs.finished_runs import FinishedRun
from gblend.scoring.block_metrics import block_mean
from gblend.scoring.head_metrics import ACCURACY
from gblend.scoring.metrics import top_k_right


@dataclass(frozen=True, kw_only=True, slots=True, eq=False)
class Hits:
    """The test clips of one run."""

    seed: int
    fold: str
    groups: Shaped[np.ndarray, " clips"]
    values: Float[np.ndarray, " clips"]
    """1 for a right prediction, 0 for a wrong one, and NaN without any."""


def clip_predictions(run: FinishedRun, predictor: str = "") -> ClipPredictions:
    """Read the test predictions of a head or predictor, by default the primary one, with the groups of the clips."""
    result = run.result
    stored = StoredPredictions([run])
    scoring = partial(Scoring, method=result.method, fold=result.fold, seed=result.seed)
    clips = stored.read(scoring(split="test", task="", predictor=predictor or result.primary, metric=ACCURACY))
    if clips is None or clips.groups is None:
        raise SystemExit(" ".join(stored.notes("test")))
    return clips


def hits_of(run: FinishedRun, predictor: str = "") -> Hits:
    """Return which test clips a head or predictor gets right."""
    clips = clip_predictions(run, predictor)
    assert clips.groups is not None
    (task,) = clips.tasks
    values = np.where(clips.counted[0], top_k_right(task.scores, task.labels, k=1), np.nan)
    return Hits(seed=run.result.seed, fold=run.result.fold, groups=clips.groups, values=values)


def mean_hits(tasks: Sequence[Sequence[Hits]]) -> list[Hits]:
    """Average the runs of several tasks that have the same test clips, seed by seed."""
    return [replace(runs[0], values=np.mean([run.values for run in runs], axis=0)) for runs in zip(*tasks, strict=True)]


def gain(runs: Sequence[Hits], baseline: Sequence[Hits]) -> Interval:
    """Subtract a baseline with the same folds and seeds, on the clips that both predict."""
    pairs = []
    for run, other in zip(runs, baseline, strict=True):
        gains = run.values - other.values
        is_scored = ~np.isnan(gains)
        difference = partial(block_mean, gains[is_scored])
        pairs.append(Pair(seed=run.seed, fold=run.fold, groups=run.groups[is_scored], difference=difference))
    return paired_interval(pairs)


def fold_gain_text(scores: Sequence[float], baseline: Sequence[float], *, folds: Sequence[str] = ()) -> str:
    """Format the gain over a baseline, given scores on folds that share no clips. By default, each has one score.

    >>> fold_gain_text([0.5, 0.6, 0.7], [0.4, 0.4, 0.4])
    '+0.200 ± 0.248'
    """
    gains = np.subtract(scores, baseline).tolist()
    pairs = [Pair.of_scores(each, seed=at, fold=folds[at] if folds else str(at)) for at, each in enumerate(gains)]
    return with_interval(paired_interval(pairs))


def marked(score: float, lead: Interval) -> str:
    """Format a score in Markdown: bold if it is clearly above its baseline, and italic if clearly below.

    >>> [marked(0.7, Interval(mean=mean, noise=0.1)) for mean in (0.2, 0.05, -0.2)]
    ['**0.700**', '0.700', '*0.700*']
    """
    if not lead.is_clear:
        return decimal(score)
    return f"**{decimal(score)}**" if lead.mean > 0 else f"*{decimal(score)}*"
