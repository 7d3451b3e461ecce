"""Noise of seeds and clips, against SciPy."""

import math
from dataclasses import replace
from functools import partial

import numpy as np
import pytest
import scipy.stats
from sklearn.metrics import average_precision_score, balanced_accuracy_score, f1_score

from gblend.results.comparison_table import comparison_table
from gblend.results.noise import student_t_95
from gblend.scoring.guessing import guess
from tests.gblend.results.test_comparison_table import RESULTS
from tests.support.synthetic import result


def test_seed_noise_is_the_least_significant_difference_of_a_pooled_t_test():
    table = comparison_table(RESULTS)
    groups = [[0.52, 0.56], [0.50, 0.48], [0.55, 0.55], [0.45, 0.47], [0.51, 0.57]]
    pooled = math.sqrt(np.mean([np.var(group, ddof=1) for group in groups]))
    assert table.seeds_95 == pytest.approx(scipy.stats.t.ppf(0.975, df=5) * pooled, rel=1e-3)  # sqrt(2 / 2) = 1


def test_a_t_test_on_a_difference_as_large_as_the_noise_gives_five_percent():
    naive = [0.50, 0.52, 0.54]
    gain = comparison_table(
        [result(m, s, {"fused": a}) for m in ("naive", "equal") for s, a in enumerate(naive)]
    ).seeds_95
    assert gain is not None
    assert scipy.stats.ttest_ind([a + gain for a in naive], naive).pvalue == pytest.approx(0.05, abs=1e-4)


def test_with_folds_a_difference_as_large_as_the_noise_has_five_percent_in_a_paired_t_test():
    naive, equal = [0.50, 0.80, 0.61, 0.72], [0.52, 0.81, 0.65, 0.73]  # Some folds are easier, for both methods.
    scores = {"naive": naive, "equal": equal}
    runs = [
        replace(result(method, fold, {"fused": accuracy}), fold=f"place={fold}")
        for method, of_method in scores.items()
        for fold, accuracy in enumerate(of_method)
    ]
    noise = comparison_table(runs).seeds_95
    assert noise is not None
    gains = np.subtract(equal, naive)
    assert scipy.stats.ttest_1samp(gains - gains.mean() + noise, 0).pvalue == pytest.approx(0.05, abs=1e-4)
    unscored = [replace(run, seed=4, fold="place=4", scores={"test": {}, "val": {}}) for run in (runs[0], runs[-1])]
    assert comparison_table([*runs, *unscored]).seeds_95 == noise
    # A fold on which one method failed tells nothing about the others, and cannot be paired.
    assert comparison_table(runs[1:]).seeds_95 == comparison_table([replace(run, fold="") for run in runs[1:]]).seeds_95


def test_clip_noise_is_that_of_the_difference_of_two_binomial_shares():
    table = comparison_table([result("naive", 0, {"fused": 0.5})])
    assert table.clips_95 == pytest.approx(1.96 * math.sqrt(2 * 0.25 / 200))


@pytest.mark.parametrize("freedom", [1, 2, 7, 15, 16, 30, 31, 40, 100, 5000])
def test_student_t_agrees_with_scipy(freedom):
    assert student_t_95(freedom) == pytest.approx(scipy.stats.t.ppf(0.975, freedom), abs=2e-3)


def test_the_variances_of_both_kinds_of_noise_add_up():
    runs = [result("naive", seed, {"fused": 0.5 + 0.02 * seed}) for seed in (0, 1, 2)]
    table = comparison_table(runs)
    assert table.noise == pytest.approx(math.sqrt(table.seeds_95**2 + table.clips_95**2))


def test_the_same_scores_have_the_same_noise_on_val_as_on_test():
    values = {"naive": (0.5, 0.58), "equal": (0.61, 0.6)}
    runs = [
        result(method, seed, {"fused": 0.7}, val={"fused": value})
        for method, scores in values.items()
        for seed, value in enumerate(scores)
    ]
    same = [result(run.method, run.seed, {"fused": run.scores["val"]["fused"].value}) for run in runs]
    assert comparison_table(runs).val_noise == pytest.approx(comparison_table(same).noise)


def test_with_one_seed_the_noise_is_unknown():
    runs = [result(method, 0, {"fused": accuracy}) for method, accuracy in (("naive", 0.5), ("equal", 0.9))]
    assert comparison_table(runs).noise is None


@pytest.mark.parametrize(("classes", "clips"), [(3, 300), (2, 20), (10, 1000)])
def test_one_of_forty_guesses_names_more_clips_than_the_binomial_bound(classes, clips):
    labels = np.arange(clips) % classes
    bound = scipy.stats.binom.ppf(39 / 40, clips, 1 / classes) / clips
    assert guess([labels], "accuracy").limit == pytest.approx(bound, abs=1.5 / clips)


@pytest.mark.parametrize("metric", ["balanced_accuracy", "f1"])
def test_random_predictions_exceed_the_bound_in_one_of_forty_cases(metric):
    rng = np.random.default_rng(1)
    labels = (np.arange(500) % 10 == 0).astype(int)  # 10 % alarms
    score = {"balanced_accuracy": balanced_accuracy_score, "f1": partial(f1_score, average="macro")}[metric]
    scores = [score(labels, rng.permutation(labels)) for _ in range(300)]
    found = guess([labels], metric)
    assert found.score == pytest.approx(np.mean(scores), abs=0.01)
    assert np.mean(np.array(scores) > found.limit) == pytest.approx(0.025, abs=0.025)


def test_random_scores_of_events_exceed_the_bound_in_one_of_forty_cases():
    rng = np.random.default_rng(1)
    labels = rng.random((60, 3)) < 0.2
    scores = [average_precision_score(labels, rng.random(labels.shape)) for _ in range(200)]
    assert np.mean(np.array(scores) > guess([labels], "mAP").limit) == pytest.approx(0.025, abs=0.03)


def test_no_noise_is_larger_than_a_difference_can_be():
    runs = [result("naive", seed, {"fused": accuracy}) for seed, accuracy in enumerate((0.1, 0.9))]
    assert comparison_table(runs).noise == 1.0
