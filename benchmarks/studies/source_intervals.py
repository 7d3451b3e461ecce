"""Means over cross-validated clips, with intervals that cover the seeds and the sample of sources."""

import math
from dataclasses import dataclass

import numpy as np
from jaxtyping import Float, Shaped

from gblend.results.model_score import bootstrap_variance
from gblend.results.noise import student_t_95


@dataclass(frozen=True, kw_only=True, slots=True)
class Estimate:
    """A mean, and the half-widths of its 95 % intervals."""

    mean: float
    seeds_95: float
    """For other seeds on the same clips."""
    sources_95: float
    """For the same models on clips of other sources."""

    @property
    def total_95(self) -> float:
        """For both. The luck of a seed on one source counts in each part, so this is somewhat too wide."""
        return math.hypot(self.seeds_95, self.sources_95)


def estimate(values: Float[np.ndarray, "repeats clips"], sources: Shaped[np.ndarray, " clips"]) -> Estimate:
    """Average a value of every clip, such as the difference between the hits of two methods. NaN leaves a clip out.

    A repeat is a whole cross-validation with seeds of its own. Clips of one source resemble each other, so the
    bootstrap resamples sources. No model trains again for a resample, so other training clips are not covered.
    """
    is_scored = ~np.isnan(values).any(axis=0)
    names, codes = np.unique(sources[is_scored], return_inverse=True)
    by_repeat, by_clip = values[:, is_scored].mean(axis=1), values[:, is_scored].mean(axis=0)
    seed_variance = by_repeat.var(ddof=1) / len(by_repeat)
    source_variance = bootstrap_variance(lambda clips: float(by_clip[clips].mean()), codes)
    return Estimate(
        mean=float(by_clip.mean()),
        seeds_95=student_t_95(len(by_repeat) - 1) * math.sqrt(seed_variance),
        sources_95=student_t_95(len(names) - 1) * math.sqrt(source_variance),
    )
