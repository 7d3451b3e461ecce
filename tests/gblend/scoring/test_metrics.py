"""Metrics are compared with scikit-learn, torchmetrics and exhaustive search."""

import itertools
import tracemalloc
import warnings

import numpy as np
import pytest
import scipy.stats
import sklearn.metrics
import torch
import torchmetrics.functional.classification as torchmetrics

from gblend.scoring.metrics import (
    class_averages,
    d_prime,
    joint_top_k_right,
    label_ranking,
    rank_clips,
    ranks,
    score_multi_label,
    top_k_right,
)


def random_scores(clips=200, classes=12, *, seed=0, steps=0):
    """Return scores of a model that is better than chance.

    With ``steps``, they are rounded so that many are equal.
    """
    rng = np.random.default_rng(seed)
    truth = rng.random((clips, classes)) < rng.uniform(0.05, 0.5, classes)
    scores = rng.normal(size=(clips, classes)) + truth
    return (np.round(scores * steps) / steps if steps else scores), truth


@pytest.mark.parametrize("k", [1, 3, 5])
def test_top_k_is_what_scikit_learn_and_torchmetrics_count(k):
    rng = np.random.default_rng(k)
    labels, scores = rng.integers(0, 9, 300), rng.normal(size=(300, 9))
    share = top_k_right(scores, labels, k=k).mean()
    assert share == pytest.approx(sklearn.metrics.top_k_accuracy_score(labels, scores, k=k, labels=range(9)))
    expected = torchmetrics.multiclass_accuracy(
        torch.tensor(scores), torch.tensor(labels), num_classes=9, top_k=k, average="micro"
    )
    assert share == pytest.approx(float(expected))


@pytest.mark.parametrize(("classes", "rare"), [(2, 0.1), (3, 0.5), (40, 0.02)])
def test_balanced_accuracy_and_f1_are_those_of_scikit_learn(classes, rare):
    rng = np.random.default_rng(classes)
    labels = np.where(rng.random(300) < rare, rng.integers(0, classes, 300), 0)  # Of 40 classes, some have no clip.
    scores = rng.normal(size=(300, classes)) + 2 * np.eye(classes)[labels]
    balanced, f1 = class_averages(scores, labels)
    with warnings.catch_warnings(action="ignore"):  # scikit-learn mentions classes that are only predicted.
        assert balanced == pytest.approx(sklearn.metrics.balanced_accuracy_score(labels, scores.argmax(axis=1)))
    assert f1 == pytest.approx(sklearn.metrics.f1_score(labels, scores.argmax(axis=1), average="macro"))


def test_equal_scores_are_ordered_as_in_argmax():
    scores = np.random.default_rng(0).integers(0, 3, (500, 6)).astype(float)
    labels = np.random.default_rng(1).integers(0, 6, 500)
    np.testing.assert_array_equal(top_k_right(scores, labels, k=1), scores.argmax(axis=1) == labels)


def test_nan_predictions_are_never_right_for_any_k():
    scores = np.array([[np.nan, 0.0], [0.0, np.nan], [-np.inf, 0.0], [np.inf, 0.0], [0.0, -np.inf]])
    assert top_k_right(scores, np.zeros(5, dtype=int), k=2).tolist() == [False, False, False, False, True]


def test_a_label_beyond_the_classes_is_an_error():
    with pytest.raises(ValueError, match=r"labels must be in 0..1, got -1 to 1; leave unlabelled clips out"):
        ranks(np.zeros((2, 2)), np.array([-1, 1]))


def test_k_below_one_is_an_error():
    with pytest.raises(ValueError, match="k must be at least 1, got 0"):
        top_k_right(np.zeros((1, 2)), np.array([0]), k=0)


def brute_force_joint(log_probs, labels, k):
    """Sort all combinations of classes for each clip by decreasing probability, then by the ranks of their classes."""
    is_right = []
    for clip, truth in enumerate(zip(*labels, strict=True)):
        tables = [values[clip] for values in log_probs]
        ranks_of_classes = [np.argsort(np.argsort(-table, kind="stable"), kind="stable").tolist() for table in tables]

        def key(classes, tables=tables, ranks_of_classes=ranks_of_classes):
            likelihood = np.sum([tables[task][label] for task, label in enumerate(classes)])
            return -likelihood, [ranks_of_classes[task][label] for task, label in enumerate(classes)]

        combinations = sorted(itertools.product(*(range(len(table)) for table in tables)), key=key)
        is_right.append(tuple(int(label) for label in truth) in combinations[:k])
    return np.array(is_right)


@pytest.mark.parametrize("sizes", [(7,), (5, 7), (3, 4, 2), (2, 2, 2, 2)])
@pytest.mark.parametrize("k", [1, 2, 5])
@pytest.mark.parametrize("steps", [0, 2])
def test_joint_top_k_equals_an_exhaustive_search(sizes, k, steps):
    rng = np.random.default_rng(sum(sizes) + k)
    labels = [rng.integers(0, size, 60) for size in sizes]
    log_probs = [
        rng.normal(size=(60, size)) + 0.5 * np.eye(size)[label] for size, label in zip(sizes, labels, strict=True)
    ]
    log_probs = [np.round(values * steps) / steps if steps else values for values in log_probs]
    is_right = joint_top_k_right(log_probs, labels, k=k)
    np.testing.assert_array_equal(is_right, brute_force_joint(log_probs, labels, k))
    assert 0 < is_right.mean() < 1


def test_joint_top_1_is_right_if_every_task_is():
    rng = np.random.default_rng(0)
    labels, log_probs = [rng.integers(0, 3, 400) for _ in range(3)], [rng.normal(size=(400, 3)) for _ in range(3)]
    by_task = [top_k_right(values, label, k=1) for values, label in zip(log_probs, labels, strict=True)]
    np.testing.assert_array_equal(joint_top_k_right(log_probs, labels, k=1), np.all(by_task, axis=0))


def test_nan_in_one_task_makes_the_joint_prediction_wrong():
    fine, broken = np.array([[0.0, -1.0]]), np.array([[np.nan, np.nan]])
    zero = np.array([0])
    assert not joint_top_k_right([fine, broken], [zero, zero], k=4)[0]


def test_joint_top_k_needs_little_memory():
    """EPIC-Kitchens-100 has 97 verbs and 300 nouns. All pairs for 4,000 clips would be 116 million numbers."""
    rng = np.random.default_rng(0)
    labels = [rng.integers(0, size, 4000) for size in (97, 300)]
    log_probs = [rng.normal(size=(4000, size)).astype(np.float32) for size in (97, 300)]
    tracemalloc.start()
    share = joint_top_k_right(log_probs, labels, k=5).mean()
    _, peak_bytes = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert share < 0.01
    assert peak_bytes < 5 * sum(values.astype(np.float64).nbytes for values in log_probs)


@pytest.mark.parametrize("steps", [0, 2])
def test_average_precision_equals_scikit_learn(steps):
    scores, truth = random_scores(steps=steps)
    expected = [sklearn.metrics.average_precision_score(truth[:, c], scores[:, c]) for c in range(truth.shape[1])]
    np.testing.assert_allclose(rank_clips(scores, truth).average_precision, expected, atol=1e-6)


@pytest.mark.parametrize("steps", [0, 2])
def test_the_area_under_the_curve_equals_scikit_learn(steps):
    scores, truth = random_scores(steps=steps)
    expected = [sklearn.metrics.roc_auc_score(truth[:, c], scores[:, c]) for c in range(truth.shape[1])]
    np.testing.assert_allclose(rank_clips(scores, truth).roc_auc, expected, atol=1e-6)


def test_nan_and_infinite_scores_have_defined_ranks():
    """NaN ranks below -inf if the clip has the class, and above inf if it has not."""
    scores, truth = random_scores(clips=300, classes=6, steps=2)
    rng = np.random.default_rng(1)
    for value in (np.nan, np.inf, -np.inf):
        scores[rng.random(scores.shape) < 0.1] = value
    finite_scores = np.where(np.isnan(scores), np.where(truth, -200.0, 200.0), np.clip(scores, -100.0, 100.0))
    ranking = rank_clips(scores, truth)
    for c in range(6):
        assert ranking.average_precision[c] == pytest.approx(
            sklearn.metrics.average_precision_score(truth[:, c], finite_scores[:, c]), abs=1e-6
        )
        assert ranking.roc_auc[c] == pytest.approx(
            sklearn.metrics.roc_auc_score(truth[:, c], finite_scores[:, c]), abs=1e-6
        )


@pytest.mark.parametrize("steps", [0, 2])
def test_label_ranking_of_every_clip_equals_scikit_learn(steps):
    scores, truth = random_scores(steps=steps)
    truth[:5] = False
    truth[5:10] = True
    expected = [
        sklearn.metrics.label_ranking_average_precision_score(truth[clip : clip + 1], scores[clip : clip + 1])
        for clip in range(len(truth))
    ]
    np.testing.assert_allclose(label_ranking(scores, truth), expected, rtol=1e-12)


def test_mean_label_ranking_equals_torchmetrics():
    scores, truth = random_scores()
    expected = torchmetrics.multilabel_ranking_average_precision(
        torch.tensor(scores).sigmoid(), torch.tensor(truth).long(), num_labels=truth.shape[1]
    )
    assert score_multi_label(scores, truth).label_ranking == pytest.approx(float(expected), abs=1e-6)


@pytest.mark.parametrize(("clips", "positive"), [(14, 3), (20, 7), (400, 3)])
def test_a_perfectly_separated_class_has_an_area_of_one_and_an_infinite_d_prime(clips, positive):
    truth = (np.arange(clips) < positive)[:, None]
    metrics = score_multi_label(-np.arange(clips, dtype=float)[:, None], truth)
    assert (metrics.mean_auc, metrics.mean_average_precision, metrics.d_prime) == (1.0, 1.0, np.inf)


def test_only_the_order_of_scores_matters():
    scores, truth = random_scores()
    metrics = score_multi_label(scores, truth)
    assert score_multi_label(40 + scores, truth) == metrics  # as probabilities in single precision, all 1
    assert score_multi_label(scores.astype(np.float32) / 100, truth).mean_auc == pytest.approx(metrics.mean_auc)


def test_means_leave_out_classes_without_positive_or_negative_clips():
    scores, truth = random_scores(classes=4)
    truth[:, 1], truth[:, 2] = False, True
    metrics = score_multi_label(scores, truth)
    precision = [sklearn.metrics.average_precision_score(truth[:, c], scores[:, c]) for c in (0, 2, 3)]
    area = [sklearn.metrics.roc_auc_score(truth[:, c], scores[:, c]) for c in (0, 3)]
    assert metrics.mean_average_precision == pytest.approx(np.mean(precision), abs=1e-6)
    assert metrics.mean_auc == pytest.approx(np.mean(area), abs=1e-6)
    assert metrics.clips == 200


def test_without_positive_clips_the_means_are_nan():
    metrics = score_multi_label(np.zeros((3, 2)), np.zeros((3, 2), dtype=bool))
    assert np.isnan([metrics.mean_average_precision, metrics.mean_auc, metrics.d_prime]).all()
    assert metrics.label_ranking == 1.0


def test_without_clips_the_means_are_nan():
    metrics = score_multi_label(np.zeros((0, 2)), np.zeros((0, 2), dtype=bool))
    assert np.isnan([metrics.mean_average_precision, metrics.mean_auc, metrics.label_ranking]).all()


def test_nan_scores_are_the_worst_possible():
    truth = np.array([[True, False], [False, True], [False, True]])
    metrics = score_multi_label(np.full((3, 2), np.nan), truth)
    assert metrics.mean_auc == 0.0
    assert metrics.d_prime == -np.inf
    assert metrics.label_ranking == 0.0
    assert metrics.mean_average_precision == pytest.approx((1 / 3 + 2 / 3) / 2)  # its clips come last, together


def test_nan_ranks_on_the_wrong_side_of_infinite_scores():
    scores = np.array([[np.nan], [-np.inf], [np.inf]])
    assert rank_clips(scores, np.array([[True], [False], [False]])).roc_auc.tolist() == [0.0]
    assert rank_clips(scores, np.array([[False], [True], [True]])).roc_auc.tolist() == [0.0]


@pytest.mark.parametrize("auc", [0.1, 0.5, 0.8, 0.973])
def test_d_prime_is_the_normal_quantile(auc):
    assert d_prime(auc) == pytest.approx(np.sqrt(2) * scipy.stats.norm.ppf(auc))
