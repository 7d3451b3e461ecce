"""A seeded share of `benchmarks.studies.calibration`. A rate fails if it misses its limit by more than chance."""

import pytest
from scipy.stats import binom

from benchmarks.studies.calibration import CHOICES, DESIGNS, MAIN, MAX_FALSE_CLAIMS, MIN_POWER, claims, right_choices
from tests.support.cases import DEEP_FACTOR, DEEP_SEED, case_seed

TRIALS = 40 if DEEP_SEED is None else 40 * DEEP_FACTOR
CHANCE = 1e-3


@pytest.mark.release
def test_differences_between_equal_methods_are_rarely_called_clear():
    rates = {name: claims(design, gain=0.0, trials=TRIALS, seed=case_seed()) for name, (design, _) in DESIGNS.items()}
    assert max(rates.values()) <= binom.isf(CHANCE, TRIALS, MAX_FALSE_CLAIMS) / TRIALS, rates
    assert sum(rates.values()) / len(rates) <= MAX_FALSE_CLAIMS


@pytest.mark.guarantee("calibrated-verdict")
def test_a_true_gain_is_found():
    design, gain = DESIGNS[MAIN]
    # The rate is about 0.65, which is four standard errors of these trials above the limit.
    assert claims(design, gain=gain, trials=4 * TRIALS, seed=case_seed()) >= MIN_POWER


@pytest.mark.slow
@pytest.mark.parametrize("name", CHOICES)
def test_a_best_method_is_recommended(name):
    design, limit = CHOICES[name]
    trials = 2 * TRIALS // design.folds
    assert right_choices(design, trials=trials, seed=case_seed()) >= binom.ppf(CHANCE, trials, limit) / trials
