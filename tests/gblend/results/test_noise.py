"""Quantiles and lucky guesses, against SciPy."""

from functools import partial

import numpy as np
import pytest
import scipy.stats
from sklearn.metrics import average_precision_score, balanced_accuracy_score, f1_score

from gblend.results.noise import student_t_95
from gblend.scoring.guessing import guess


@pytest.mark.parametrize("freedom", [1, 2, 7, 15, 16, 30, 31, 40, 100, 5000])
def test_student_t_agrees_with_scipy(freedom):
    assert student_t_95(freedom) == pytest.approx(scipy.stats.t.ppf(0.975, freedom), abs=2e-3)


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
