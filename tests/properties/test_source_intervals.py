"""The intervals of the study on unseen sources contain the true mean, whether sources, seeds or clips are noisy."""

import numpy as np
import pytest
import scipy.stats

from benchmarks.studies.source_intervals import estimate
from gblend.results.model_score import RESAMPLES
from tests.support.cases import case_seed

REPEATS, SOURCES, STUDIES = 5, 30, 80


@pytest.mark.parametrize(("source_sd", "seed_sd"), [(2.0, 0.0), (0.0, 1.0), (1.0, 0.3)])
def test_the_interval_covers_the_true_mean(source_sd, seed_sd):
    rng, covered = np.random.default_rng(case_seed()), 0
    for _ in range(STUDIES):
        sources = np.repeat(np.arange(SOURCES), rng.integers(1, 20, SOURCES))
        values = rng.normal(0, source_sd, SOURCES)[sources] + rng.normal(0, seed_sd, (REPEATS, 1))
        result = estimate(rng.normal(values), sources)
        covered += abs(result.mean) <= result.total_95
    assert covered >= scipy.stats.binom.ppf(1e-5, STUDIES, 0.95)


def test_its_parts_are_those_of_t_tests_and_clips_without_a_prediction_are_left_out():
    values = np.random.default_rng(case_seed()).normal(size=(REPEATS, SOURCES, 4))
    values[:, 0] = np.nan
    result = estimate(values.reshape(REPEATS, -1), np.repeat(np.arange(SOURCES), 4))

    def half_width(axes):
        return np.ptp(scipy.stats.ttest_1samp(values[:, 1:].mean(axis=axes), 0).confidence_interval()) / 2

    assert result.mean == pytest.approx(np.nanmean(values))
    assert result.seeds_95 == pytest.approx(half_width((1, 2)), rel=1e-3)  # The quantiles have four digits.
    # A standard deviation from n resamples has a relative standard error of 1 / sqrt(2 n).
    assert result.sources_95 == pytest.approx(half_width((0, 2)), rel=5 / (2 * RESAMPLES) ** 0.5)
