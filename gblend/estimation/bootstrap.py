"""Paired bootstrap: how much O, G and the weights would change with another choice of holdout clips.

A resample draws clips from V with replacement, as many as there are, and likewise from T'. The same draw serves all
heads and both ends of their probes, so clips that are hard for all heads stay hard for all. Clips of one group, such as
a video or a person, depend on each other and are drawn together. Each resample then goes
through all rules for the weights, except for the choice of the share of ``shrinkage="noise"``, which would need
resamples of resamples.

Standard errors of O and G need no resamples, because they have a closed form: `LossChanges.squared_se`.

The mean over a resample depends only on how often each clip was drawn. So all resamples together are one matrix product
of these counts and the changes per clip. It is computed in chunks to limit memory.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass

import numpy as np
from jaxtyping import Bool, Float

from gblend.config import BlendConfig
from gblend.ogr import measured, weights_of, without_rounding

RESAMPLES = 1000
"""Number of resamples. A standard error from 1000 resamples has an error of about 2 % itself."""

CHUNK_BYTES = 16 * 2**20
"""Memory for the counts of one chunk."""

BOOTSTRAP_STREAM = 0xB0075
"""Separates the random numbers of the bootstrap from other uses of the hold-out seed."""


@dataclass(frozen=True, kw_only=True, slots=True)
class LossChanges:
    """Change of the losses during the probes, on V or on T'."""

    values: Float[np.ndarray, "heads clips"]
    """Loss at the end minus loss at the start."""
    counted: np.ndarray
    """Whether the clip counts for the head, bool (heads, clips)."""
    groups: np.ndarray | None = None
    """Number of the group of each clip. None: no two clips are of one group."""

    def squared_se(self) -> Float[np.ndarray, " heads"]:
        """Compute the squared standard error of each head's mean change. NaN with fewer than two clips or groups."""
        return squared_errors(self.values, self.counted, self.groups)


def squared_errors(
    changes: Float[np.ndarray, "heads clips"], counted: Bool[np.ndarray, "heads clips"], groups: np.ndarray | None
) -> Float[np.ndarray, " heads"]:
    """Compute the squared standard error of each head's mean, from the sums of the deviations in every group.

    >>> changes, all_count = np.array([[1.0, 1.0, 3.0, 3.0]]), np.ones((1, 4), dtype=bool)
    >>> twins = np.array([0, 0, 1, 1])  # two independent values: variance 2 / 2
    >>> squared_errors(changes, all_count, None).round(2), squared_errors(changes, all_count, twins)
    (array([0.33]), array([1.]))
    """
    errors = []
    with np.errstate(invalid="ignore"):
        for values, mask in zip(changes, counted, strict=True):
            drawn = mask.sum() if groups is None else len(np.unique(groups[mask]))
            if drawn < 2:
                errors.append(np.nan)
            elif groups is None:
                errors.append(values[mask].var(ddof=1) / drawn)
            else:
                sums = np.bincount(groups[mask], weights=values[mask] - values[mask].mean())
                errors.append((sums**2).sum() / mask.sum() ** 2 * drawn / (drawn - 1))
    return np.array(errors)


@dataclass(frozen=True, kw_only=True, slots=True)
class ResampledWeights:
    """Weights of every resample by the formula alone, before any rule against noise."""

    weights: Float[np.ndarray, "resamples heads"]
    alive: Bool[np.ndarray, "resamples heads"]
    """Whether the losses of the head are finite."""


def resample_weights(
    changes: Mapping[str, LossChanges],
    config: BlendConfig,
    *,
    rounding: np.ndarray,
    epoch: int,
) -> ResampledWeights:
    """Compute the weights of every resample of V and T' by the formula that is used for the original clips."""
    rng = np.random.default_rng((BOOTSTRAP_STREAM, config.holdout_seed, epoch))
    heldout, train = (
        resample_means(
            changes[part].values, changes[part].counted, groups=changes[part].groups, rng=rng, resamples=RESAMPLES
        )
        for part in ("heldout", "train")
    )
    generalization = without_rounding(-heldout.mean, rounding)
    overfitting = without_rounding(heldout.mean - train.mean, rounding)
    discounted, floored = (
        rule == "standard-error" for rule in (config.generalization_discount, config.overfitting_floor)
    )
    weights = weights_of(
        generalization,
        overfitting,
        generalization_se=np.sqrt(heldout.squared_se) if discounted else None,
        overfitting_se=np.sqrt(heldout.squared_se + train.squared_se) if floored else None,
    )
    return ResampledWeights(weights=weights, alive=measured(generalization, overfitting))


@dataclass(frozen=True, kw_only=True, slots=True)
class ResampledMeans:
    """Mean change of the loss of every head in every resample."""

    mean: Float[np.ndarray, "resamples heads"]
    """Mean change. NaN if no drawn clip counts for the head, or if a loss is not finite."""
    squared_se: Float[np.ndarray, "resamples heads"]
    """Squared standard error of the mean within the resample: variance (n - 1 in the denominator) / n. NaN if n < 2.
    With groups, it is larger by the same factor as that of the original clips."""


def resample_means(
    changes: Float[np.ndarray, "heads clips"],
    counted: Bool[np.ndarray, "heads clips"],
    *,
    rng: np.random.Generator,
    resamples: int = RESAMPLES,
    groups: np.ndarray | None = None,
) -> ResampledMeans:
    """Compute means over resamples of the clips, or of their groups, with the same draws for all heads.

    Clips that do not count for a head can be drawn, but are left out of its mean.

    >>> changes, counted = np.array([[1.0, 2.0, 3.0, 4.0]]), np.ones((1, 4), dtype=bool)
    >>> means = resample_means(changes, counted, rng=np.random.default_rng(0), resamples=100_000)
    >>> round(float(means.mean.std()), 2)  # sqrt(variance 1.25 / 4 clips)
    0.56
    """
    clips = changes.shape[1]
    if clips == 0:
        nothing = np.full((resamples, changes.shape[0]), np.nan)
        return ResampledMeans(mean=nothing, squared_se=nothing)
    diverged = (counted & ~np.isfinite(changes)).any(axis=1, keepdims=True)
    usable = counted & ~diverged
    kept = np.where(usable, changes, 0.0)
    # The variance is computed from deviations, because a difference of large squares would lose precision.
    centre = kept.sum(axis=1) / np.maximum(usable.sum(axis=1), 1)
    deviations = np.where(usable, kept - centre[:, None], 0.0)
    terms = np.concatenate([usable, deviations, deviations**2])  # (3 heads, clips)
    # After `@`, the threads of OpenBLAS would spin on all cores, for longer than the whole estimate takes.
    sums = np.concatenate([np.einsum("rc,tc->rt", each, terms) for each in _draw_counts(clips, resamples, rng, groups)])
    number, first, second = np.split(sums, 3, axis=1)
    with np.errstate(divide="ignore", invalid="ignore"):
        mean = centre + first / number
        variance = np.maximum(second - first**2 / number, 0.0) / (number - 1)
        squared_se = np.where(number > 1, variance / number, np.nan)
        if groups is not None:
            squared_se *= squared_errors(changes, counted, groups) / squared_errors(changes, counted, None)
    return ResampledMeans(mean=mean, squared_se=squared_se)


def _draw_counts(
    clips: int, resamples: int, rng: np.random.Generator, groups: np.ndarray | None
) -> Iterator[Float[np.ndarray, "some clips"]]:
    """Draw resamples and yield how often each clip was drawn, in chunks of shape (some resamples, clips)."""
    units = clips if groups is None else int(groups.max()) + 1
    rows = max(1, CHUNK_BYTES // (8 * clips))
    for start in range(0, resamples, rows):
        count = min(rows, resamples - start)
        drawn = rng.integers(0, units, (count, units)) + units * np.arange(count)[:, None]
        counts = np.bincount(drawn.ravel(), minlength=count * units).reshape(count, units).astype(np.float64)
        yield counts if groups is None else counts[:, groups]
