"""The interval of a difference is SciPy's t interval wherever one applies, and its metrics are scikit-learn's."""

from functools import partial

import numpy as np
import pytest
import scipy.stats
from hypothesis import given, strategies as st
from sklearn.metrics import accuracy_score, average_precision_score, balanced_accuracy_score, f1_score

from gblend.results.paired_interval import Pair, paired_interval
from gblend.scoring.block_metrics import TaskScores, block_mean, block_metric
from tests.support.cases import SEEDS, examples


def t_interval(values):
    # Our quantiles have four digits.
    return pytest.approx(np.ptp(scipy.stats.ttest_1samp(values, 0).confidence_interval()) / 2, rel=1e-3)


def on_one_split(gains, groups):
    return [Pair(seed=seed, groups=groups, difference=partial(block_mean, own)) for seed, own in enumerate(gains)]


@examples(20)
@given(SEEDS, st.integers(3, 20), st.integers(1, 4))
def test_a_group_counts_once_and_equal_seeds_add_nothing(seed, groups, seeds):
    rng = np.random.default_rng(seed)
    by_group = rng.normal(100, 1, groups)
    group_of = rng.permutation(np.arange(100 * groups) % groups)
    interval = paired_interval(on_one_split([by_group[group_of]] * seeds, group_of))
    assert (interval.mean, interval.noise) == (pytest.approx(by_group.mean()), t_interval(by_group))
    assert interval.is_clear == (seeds > 1 and groups >= 5)


@examples(20)
@given(SEEDS, st.integers(3, 6), st.integers(2, 4))
def test_the_luck_of_a_seed_does_not_shrink_with_clips_or_folds(seed, seeds, folds):
    luck = np.random.default_rng(seed).normal(size=seeds)
    on_clips = on_one_split(np.outer(luck, np.ones(1000)), np.arange(1000))
    on_folds = [Pair.of_scores(luck[at], seed=at, fold=str(fold)) for at, fold in np.ndindex(seeds, folds)]
    assert [paired_interval(pairs).noise for pairs in (on_clips, on_folds)] == [t_interval(luck)] * 2


@examples(20)
@given(SEEDS, st.lists(st.integers(1, 3), min_size=2, max_size=25))
def test_a_fold_counts_once_with_any_number_of_own_seeds(seed, seeds_by_fold):
    fold_of = np.repeat(np.arange(len(seeds_by_fold)), seeds_by_fold)
    gains = np.random.default_rng(seed).normal(size=len(fold_of))
    interval = paired_interval([Pair.of_scores(gains[at], seed=at, fold=str(fold)) for at, fold in enumerate(fold_of)])
    means = np.bincount(fold_of, gains) / seeds_by_fold
    assert (interval.mean, interval.noise) == (pytest.approx(means.mean()), t_interval(means))


@pytest.mark.parametrize("clips", [6, 30, 700])
def test_agreement_on_all_clips_leaves_the_exact_binomial_bound(clips):
    bound = scipy.stats.binomtest(0, clips, alternative="less").proportion_ci().high
    assert bound <= paired_interval(on_one_split(np.zeros((3, clips)), np.arange(clips))).noise <= 1.3 * bound
    agree = partial(block_mean, np.zeros(clips // 2))
    on_folds = [Pair(seed=at, fold=str(at), groups=np.arange(at, clips, 2), difference=agree) for at in range(2)]
    assert bound <= paired_interval(on_folds).noise <= 1.3 * bound


def reference(task, metric, clips):
    scores = task.scores[clips]
    labels = task.labels[clips]
    if labels.ndim == 2:
        return np.mean(
            [average_precision_score(*pair) for pair in zip(labels.T, scores.T, strict=True) if pair[0].any()]
        )
    by_name = {"balanced_accuracy": balanced_accuracy_score, "f1": partial(f1_score, average="macro")}
    return by_name.get(metric, accuracy_score)(labels, scores.argmax(axis=1))


@pytest.mark.filterwarnings("ignore:y_pred contains classes")
@pytest.mark.parametrize("metric", ["accuracy", "balanced_accuracy", "f1", "mAP", "mean"])
@examples(5)
@given(SEEDS)
def test_block_metrics_with_ties_rare_classes_and_missing_clips(metric, seed):
    rng = np.random.default_rng(seed)
    frequencies = [0.5, 0.45, 0.03, 0.02]
    single = TaskScores(scores=rng.random((60, 4)).round(1), labels=rng.choice(4, 60, p=frequencies))
    multi = TaskScores(scores=rng.random((60, 4)).round(1), labels=rng.random((60, 4)) < frequencies)
    tasks = {"mAP": [multi], "mean": [single, multi]}.get(metric, [single])
    counted = rng.random((len(tasks), 60)) < 0.8
    blocks = rng.permutation(60) % 3
    expected = [
        np.mean([reference(task, metric, mask & (blocks != block)) for task, mask in zip(tasks, counted, strict=True)])
        for block in range(-1, 3)
    ]
    assert block_metric(tasks, metric=metric, counted=counted, blocks=blocks) == pytest.approx(expected)
