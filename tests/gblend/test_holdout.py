"""The holdout clips V are whole groups, have about the wanted share of every class, and depend only on the seed."""

import time

import numpy as np
import pytest

from gblend.holdout import hold_out


def several_labels(clips: int, classes: int, *, seed: int = 0) -> list[list[int]]:
    """Return one or a few classes for each clip. Class c is 1 / (c + 1) as frequent as class 0."""
    rng = np.random.default_rng(seed)
    common = 1 / np.arange(1, classes + 1)
    drawn = rng.choice(classes, size=(clips, 8), p=common / common.sum())
    return [sorted(set(row[:count])) for row, count in zip(drawn.tolist(), 1 + rng.poisson(1.5, clips), strict=True)]


def counts_of(labels: list[list[int]], classes: int, chosen: np.ndarray) -> np.ndarray:
    return np.bincount(
        [label for clip, take in zip(labels, chosen, strict=True) if take for label in clip], minlength=classes
    )


@pytest.mark.parametrize("seed", range(5))
def test_no_group_is_on_both_sides(seed):
    rng = np.random.default_rng(seed)
    groups = rng.integers(0, 40, 300).tolist()
    held = hold_out(rng.integers(0, 5, 300).tolist(), groups, 0.2, seed=seed)
    assert {g for g, h in zip(groups, held, strict=True) if h}.isdisjoint(
        g for g, h in zip(groups, held, strict=True) if not h
    )


@pytest.mark.parametrize("seed", range(5))
def test_every_class_is_held_out_to_within_a_group_of_its_share(seed):
    """Each group has four clips of one class, like the clips of one video."""
    labels = np.repeat(np.random.default_rng(seed).integers(0, 6, 150), 4)
    held = hold_out(labels.tolist(), np.repeat(np.arange(150), 4).tolist(), 0.25, seed=seed)
    for label in range(6):
        assert abs(held[labels == label].sum() - 0.25 * (labels == label).sum()) <= 4


@pytest.mark.parametrize("share", [0.08, 0.2, 0.31])
def test_independent_clips_are_held_out_exactly_by_their_share(share):
    labels = np.random.default_rng(0).integers(0, 7, 251)
    held = hold_out(labels.tolist(), range(251), share, seed=3)
    assert held.sum() == round(share * 251)
    for label in range(7):
        assert abs(held[labels == label].sum() - share * (labels == label).sum()) < 1


def test_classes_too_small_for_a_clip_each_still_give_their_share_together():
    labels = np.repeat(np.arange(100), 2)
    held = hold_out(labels.tolist(), range(200), 0.2, seed=0)
    assert held.sum() == 40
    assert np.bincount(labels[held]).max() == 1


def test_groups_that_mix_classes_come_near_the_share_of_every_class():
    rng = np.random.default_rng(1)
    labels, groups = rng.integers(0, 4, 800), rng.integers(0, 80, 800)
    held = hold_out(labels.tolist(), groups.tolist(), 0.2, seed=0)
    shares = [held[labels == label].mean() for label in range(4)]
    assert max(abs(share - 0.2) for share in shares) < 0.03


def test_groups_larger_than_any_class_target_still_give_their_share_together():
    labels, groups = np.repeat(np.arange(30) % 10, 2), np.repeat(np.arange(30), 2)
    assert hold_out(labels.tolist(), groups.tolist(), 0.1, seed=0).sum() == 6  # targets of 0 or 1, groups of 2


def test_the_seed_decides_and_nothing_else():
    labels, groups = [0, 1] * 50, list(range(100))
    np.random.seed(1)  # noqa: NPY002  # the global generator, on purpose
    first = hold_out(labels, groups, 0.2, seed=7)
    np.random.seed(2)  # noqa: NPY002
    np.testing.assert_array_equal(first, hold_out(labels, groups, 0.2, seed=7))
    assert (first != hold_out(labels, groups, 0.2, seed=8)).any()


def test_names_of_groups_and_classes_do_not_matter():
    labels, groups = [0, 1, 2] * 20, [i // 2 for i in range(60)]
    plain = hold_out(labels, groups, 0.2, seed=0)
    renamed = hold_out([10 * label for label in labels], [f"video {g}" for g in groups], 0.2, seed=0)
    np.testing.assert_array_equal(plain, renamed)


def test_a_single_group_cannot_be_split():
    with pytest.raises(ValueError, match=r"cannot hold out 20% of 10 clips in 1 groups: it would be none"):
        hold_out([0] * 10, ["video"] * 10, 0.2, seed=0)


def test_too_few_clips_for_the_share_are_an_error():
    with pytest.raises(ValueError, match=r"cannot hold out 10% of 2 clips.*another blend.holdout_share"):
        hold_out([0, 1], ["a", "b"], 0.1, seed=0)


def test_no_clip_at_all_is_an_error():
    with pytest.raises(ValueError, match="no training clip"):
        hold_out([], [], 0.2, seed=0)


def test_sets_with_one_label_are_treated_as_single_labels():
    labels, groups = np.random.default_rng(0).integers(0, 5, 300).tolist(), [i // 3 for i in range(300)]
    plain = hold_out(labels, groups, 0.2, seed=4)
    np.testing.assert_array_equal(plain, hold_out([{label} for label in labels], groups, 0.2, seed=4))
    np.testing.assert_array_equal(plain, hold_out([[("act", label)] for label in labels], groups, 0.2, seed=4))


def test_the_choice_for_single_labels_is_the_same_in_every_version():
    """With another choice, runs could not be compared with those of earlier versions."""
    held = hold_out([0, 1, 2] * 8, [i // 2 for i in range(24)], 0.25, seed=5)
    assert np.flatnonzero(held).tolist() == [0, 1, 6, 7, 14, 15]


@pytest.mark.parametrize("seed", range(3))
def test_skewed_multilabel_clips_are_held_out_much_more_evenly_than_at_random(seed):
    labels = several_labels(3000, 80)
    targets = 0.13 * counts_of(labels, 80, np.ones(3000, dtype=bool))
    errors = np.abs(counts_of(labels, 80, hold_out(labels, range(3000), 0.13, seed=seed)) - targets)
    random = np.abs(counts_of(labels, 80, np.random.default_rng(seed).random(3000) < 0.13) - targets)
    assert errors.max() < 1.5
    assert errors.mean() < random.mean() / 5


def test_every_class_with_a_target_of_one_clip_or_more_is_in_v():
    labels = several_labels(3000, 200)
    all_of_them = counts_of(labels, 200, np.ones(3000, dtype=bool))
    held = counts_of(labels, 200, hold_out(labels, range(3000), 0.13, seed=0))
    assert (held[0.13 * all_of_them >= 1] > 0).all()
    assert (held < all_of_them).all()  # and T keeps some of all


@pytest.mark.parametrize("seed", range(3))
def test_groups_of_clips_with_several_labels_stay_whole_and_near_the_share(seed):
    """Some videos have hundreds of clips, but most have a few."""
    rng = np.random.default_rng(seed)
    size = rng.pareto(1.2, 200) + 1
    groups = rng.choice(200, 6000, p=size / size.sum())
    labels = several_labels(6000, 60)
    held = hold_out(labels, groups.tolist(), 0.13, seed=seed)
    assert set(groups[held]).isdisjoint(groups[~held])
    assert held.mean() == pytest.approx(0.13, abs=0.005)
    shares = counts_of(labels, 60, held) / counts_of(labels, 60, np.ones(6000, dtype=bool))
    assert np.abs(shares - 0.13).mean() < 0.03


def test_every_task_is_in_proportion():
    rng = np.random.default_rng(0)
    verbs, nouns = rng.geometric(0.2, 2000) % 20, rng.geometric(0.1, 2000) % 40
    labels = [[("verb", v), ("noun", n)] for v, n in zip(verbs.tolist(), nouns.tolist(), strict=True)]
    held = hold_out(labels, range(2000), 0.2, seed=0)
    for classes in (verbs, nouns):
        assert np.abs(np.bincount(classes[held], minlength=40) - 0.2 * np.bincount(classes, minlength=40)).max() < 1.5


def test_moving_any_single_group_does_not_lower_the_cost():
    """The choice is a local minimum of the documented cost, which is computed anew here for every move."""
    labels, groups = several_labels(120, 12), np.repeat(np.arange(60), 2)
    everything = counts_of(labels, 12, np.ones(120, dtype=bool))
    targets = 0.25 * np.append(everything, 120)

    def distance(chosen):
        held = counts_of(labels, 12, chosen)
        errors = np.append(held, chosen.sum()) - targets
        return (errors**2 / np.maximum(targets, 1)).sum() + (held == everything).sum()

    held = hold_out(labels, groups.tolist(), 0.25, seed=0)
    assert all(distance(held ^ (groups == group)) >= distance(held) - 1e-6 for group in range(60))


def verbs_and_nouns(seed):
    """Return labels of which most classes have one or two clips, as in EPIC-Kitchens."""
    rng = np.random.default_rng(seed)
    verbs, nouns = np.minimum(rng.zipf(1.4, 2000), 5000) % 400, 400 + np.minimum(rng.zipf(1.3, 2000), 9000) % 900
    return [list(pair) for pair in zip(verbs.tolist(), nouns.tolist(), strict=True)]


def lost_classes(labels, held):
    return int(((counts_of(labels, 1300, held) > 0) & (counts_of(labels, 1300, ~held) == 0)).sum())


@pytest.mark.parametrize("seed", range(3))
def test_no_class_of_independent_clips_is_held_out_wholly(seed):
    labels = verbs_and_nouns(seed)
    held = hold_out(labels, range(2000), 0.2, seed=seed)
    assert lost_classes(labels, held) == 0
    assert held.mean() == pytest.approx(0.19, abs=0.01)


def test_whole_groups_remove_fewer_classes_from_training_than_at_random():
    labels = verbs_and_nouns(0)
    groups = np.random.default_rng(0).integers(0, 200, 2000)
    held = hold_out(labels, groups.tolist(), 0.2, seed=0)
    chance = [
        lost_classes(labels, np.isin(groups, np.random.default_rng(seed).permutation(200)[:37])) for seed in range(5)
    ]
    assert held.mean() == pytest.approx(0.19, abs=0.01)
    assert lost_classes(labels, held) < min(chance) / 3


def test_clips_without_any_label_are_held_out_in_proportion():
    labels = [[] if i % 2 else [i % 3, 3] for i in range(400)]
    held = hold_out(labels, range(400), 0.2, seed=0)
    assert held[1::2].sum() == pytest.approx(40, abs=1)
    assert held[::2].sum() == pytest.approx(40, abs=1)


def test_the_order_of_a_clips_labels_does_not_matter():
    labels = several_labels(300, 20)
    first = hold_out(labels, range(300), 0.2, seed=1)
    np.testing.assert_array_equal(first, hold_out([clip[::-1] for clip in labels], range(300), 0.2, seed=1))
    assert (first != hold_out(labels, range(300), 0.2, seed=2)).any()


def test_the_time_is_proportional_to_the_number_of_labels():
    """Sixteen times the clips may take 64 times as long. If the time grew with their square, it would be 256 times."""

    def time_s(clips: int) -> float:
        labels, times_s = several_labels(clips, 500), []
        for _ in range(3):
            begun_s = time.process_time()
            hold_out(labels, range(clips), 0.13, seed=0)
            times_s.append(time.process_time() - begun_s)
        return min(times_s)

    assert time_s(4800) < 64 * time_s(300)


def test_a_single_group_of_clips_with_several_labels_cannot_be_split():
    with pytest.raises(ValueError, match=r"cannot hold out 20% of 10 clips in 1 groups: it would be none"):
        hold_out([[0, 1]] * 10, ["video"] * 10, 0.2, seed=0)
