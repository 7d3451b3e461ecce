"""The 95 % interval of the difference between two methods, by any metric: a paired jackknife, and the seeds.

The folds, or on one split the groups, form blocks. The differences without each block give a t interval, to which the
variance between seeds is added as far as the blocks do not show it. `benchmarks.studies.calibration` measures how often
the interval is right. It does not cover other training clips, and is not corrected for multiple comparisons.
"""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Literal

import numpy as np
from jaxtyping import Float, Int, Shaped

from gblend.results.noise import student_t_95

MAX_BLOCKS = 20
"""More blocks would narrow the interval by 7 % at most, and each costs an evaluation of the metric."""

MIN_GROUPS = 5
"""With fewer groups, the t interval relies on normal group effects, which so few cannot show."""

UNSEEN_CLIPS = 3
"""Models that agree on all n clips may still differ on 3 in n new ones (the rule of three)."""

ROUNDING = 1e-9
"""Scores that differ by less are equal."""


@dataclass(frozen=True, kw_only=True, slots=True, eq=False)
class Pair:
    """The runs of two methods with one seed on one fold. All pairs of a fold have the same clips."""

    seed: int
    fold: str = ""
    groups: Shaped[np.ndarray, " clips"]
    """The group of each clip."""
    difference: Callable[[np.ndarray], np.ndarray]
    """Maps the block of each clip to the difference in the metric: on all clips, and then without each block."""
    has_clips: bool = True
    """False if one entry of ``groups`` stands for all clips."""

    @classmethod
    def of_scores(cls, difference: float, *, seed: int, fold: str) -> "Pair":
        """Return a pair without predictions. Its clips count as one group, so only several folds give an interval."""
        return cls(
            seed=seed,
            fold=fold,
            groups=np.array([fold]),
            difference=lambda _: np.array([difference, math.nan]),
            has_clips=False,
        )


@dataclass(frozen=True, kw_only=True, slots=True)
class Interval:
    """A mean difference and its uncertainty. Widths are None if all clips lie in one block."""

    mean: float
    noise: float | None = None
    """Half the width of the 95 % interval."""
    standard_error: float | None = None
    clips_95: float | None = None
    """The part of ``noise`` that remains with any number of seeds. Its square and that of ``seeds_95`` add up."""
    seeds_95: float | None = None
    lacks: Literal["", "seeds", "groups", "known groups", "predictions"] = ""
    """What the interval needs before it can prove a difference between the methods."""

    @property
    def is_clear(self) -> bool:
        """Whether the difference is more than chance explains."""
        return not self.lacks and self.noise is not None and abs(self.mean) > self.noise + ROUNDING


def paired_interval(pairs: Sequence[Pair]) -> Interval:
    """Return the mean difference of the pairs with its interval. Every fold has the same weight.

    >>> gains = [0.02, 0.05, 0.03, 0.04, 0.06]
    >>> interval = paired_interval([Pair.of_scores(gain, seed=at, fold=str(at)) for at, gain in enumerate(gains)])
    >>> round(interval.mean, 3), round(interval.noise, 3), interval.is_clear
    (0.04, 0.02, True)
    """
    folds: dict[str, list[Pair]] = {}
    for pair in sorted(pairs, key=lambda pair: (pair.fold, pair.seed)):
        folds.setdefault(pair.fold, []).append(pair)
    blocks = {fold: blocks_of(own[0].groups) for fold, own in folds.items()}
    by_fold = [np.stack([pair.difference(blocks[fold]) for pair in own], axis=1) for fold, own in folds.items()]
    if len(folds) == 1:
        values = by_fold[0]
        freedom = _degrees_of_freedom(blocks[pairs[0].fold])
    else:
        values = _without_each_fold([of_fold[0] for of_fold in by_fold])
        freedom = len(folds) - 1
    clips = sum(len(of_fold[0].groups) for of_fold in folds.values())
    least = min(UNSEEN_CLIPS / clips, 1.0) if all(pair.has_clips for pair in pairs) else 0.0
    seeds = len({pair.seed for pair in pairs})
    interval = _jackknife(values, freedom=freedom, least=least, shares_seeds=seeds == values.shape[1])
    groups = len(np.unique(np.concatenate([of_fold[0].groups for of_fold in folds.values()])))
    if groups < MIN_GROUPS or interval.noise is None:
        return replace(interval, lacks="groups")
    return replace(interval, lacks="seeds") if seeds == 1 else interval


def blocks_of(groups: Shaped[np.ndarray, " clips"]) -> Int[np.ndarray, " clips"]:
    """Deal whole groups into at most `MAX_BLOCKS` blocks. They are shuffled, because their names may follow classes."""
    names, codes = np.unique(groups, return_inverse=True)
    return np.random.default_rng(0).permutation(len(names))[codes] % MAX_BLOCKS


def _degrees_of_freedom(blocks: Int[np.ndarray, " clips"]) -> int:
    """A few large groups decide the variance alone, so their effective number (Kish) is the limit.

    >>> [_degrees_of_freedom(np.repeat(range(6), sizes)) for sizes in (50, [500, 500, 5, 5, 5, 5])]
    [5, 2]
    """
    sizes = np.bincount(blocks)
    return min(len(sizes) - 1, int(sizes.sum() ** 2 // np.square(sizes).sum()))


def _without_each_fold(by_fold: Sequence[np.ndarray]) -> Float[np.ndarray, "subsets seeds"]:
    """Return the mean over all folds, and then without each, given the differences of each fold's seeds."""
    if len({len(by_seed) for by_seed in by_fold}) > 1:
        by_fold = [by_seed.mean(keepdims=True) for by_seed in by_fold]
    values = np.stack(by_fold)
    return np.vstack([values.mean(axis=0), (values.sum(axis=0) - values) / (len(values) - 1)])


def _jackknife(
    values: Float[np.ndarray, "subsets seeds"], *, freedom: int, least: float, shares_seeds: bool
) -> Interval:
    """Return the interval, given the differences on all clips and without each block. ``least`` is its least noise.

    Unless all blocks share their seeds, the variance between blocks has all of the variance between seeds.
    """
    whole = values[0]
    left_out = values[1:]
    blocks, seeds = left_out.shape
    if blocks < 2 or not np.isfinite(values).all():
        return Interval(mean=float(whole.mean()))
    by_block = left_out.mean(axis=1)
    block_variance = (blocks - 1) * by_block.var()
    block_t = student_t_95(freedom)
    counted = 0.0  # The part of the block variance that is the luck of a seed on single blocks.
    seed_variance = 0.0
    if seeds > 1:
        counted = (blocks - 1) * (left_out - by_block[:, None]).var(axis=0).sum() / (seeds - 1) / seeds
        if shares_seeds:
            seed_variance = max(whole.var(ddof=1) / seeds - counted, 0.0)
    squared = block_t**2 * block_variance + student_t_95(max(seeds - 1, 1)) ** 2 * seed_variance
    of_clips = block_t**2 * max(block_variance - counted, 0.0)
    shortfall = max(least**2 - squared, 0.0)
    return Interval(
        mean=float(whole.mean()),
        noise=math.sqrt(squared + shortfall),
        standard_error=math.sqrt(block_variance + seed_variance),
        clips_95=math.sqrt(of_clips + shortfall),
        seeds_95=math.sqrt(squared - of_clips),
    )
