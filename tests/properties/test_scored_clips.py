"""A comparison counts each scored clip once, however many seeds it has on each fold."""

from dataclasses import replace

import pytest
from hypothesis import given, strategies as st

from gblend.results.advice import advise
from gblend.results.comparison_table import comparison_table
from tests.support.cases import examples
from tests.support.synthetic import result, score

CLIPS = score(0.5).count


@given(st.lists(st.sampled_from("abc"), min_size=2, max_size=8))
def test_further_seeds_on_a_fold_add_no_clips(fold_of_seed):
    runs = [
        replace(result(method, seed, {"fused": 0.5}), fold=f"place={fold}")
        for method in ("naive", "equal")
        for seed, fold in enumerate(fold_of_seed)
    ]
    table, folds = comparison_table(runs), len(set(fold_of_seed))
    _, equal = table.rows
    text = f"{CLIPS * folds} test clips in {'one fold' if folds == 1 else f'{folds} folds'}"
    assert table.label().clips_text == table.label(equal).clips_text == text
    assert (table.repeat == "fold") == (folds == len(fold_of_seed))
    assert equal.differences["naive"].clips == CLIPS * folds


ACCURACIES = st.lists(st.integers(40, 60).map(lambda percent: percent / 100), min_size=1, max_size=4)


@examples(40)
@given(st.fixed_dictionaries(dict.fromkeys(("linear", "naive", "equal", "online"), ACCURACIES)))
def test_one_fold_is_judged_like_the_splits_of_a_dataset(accuracies):
    runs = [
        result(method, seed, {"fused": accuracy}, branch_epochs=10.0 * cost)
        for cost, (method, by_seed) in enumerate(accuracies.items(), start=1)
        for seed, accuracy in enumerate(by_seed)
    ]
    plain, on_fold = comparison_table(runs), comparison_table([replace(run, fold="place=a") for run in runs])
    assert [row.differences for row in on_fold.rows] == [row.differences for row in plain.rows]
    assert advise(on_fold, None).method == advise(plain, None).method


def test_folds_may_share_their_seeds():
    runs = [
        replace(result(method, seed, {"fused": 0.3 * fold + 0.1 * seed + gain}), fold=f"place={fold}")
        for method, gain in (("naive", 0.0), ("equal", 0.05))
        for fold in range(3)
        for seed in range(2)
    ]
    assert comparison_table(runs).rows[1].differences["naive"].values == pytest.approx([0.05] * 6)
