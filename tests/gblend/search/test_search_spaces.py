"""Every point of a search space must give a run that gblend accepts and that uses all drawn settings."""

import itertools
import math
from dataclasses import replace

import pytest

from gblend.methods import check_methods
from gblend.recipes import RECIPES, small_cpu
from gblend.schedule import super_epochs
from gblend.search.sampling import grid_points, random_points
from gblend.search.search_spaces import SPACES, blends, schedules, weights

HEADS = ("rgb", "logmel", "fused")
TASKS = ("verb/rgb", "verb/logmel", "verb/fused", "noun/rgb", "noun/logmel", "noun/fused")


def space_of(config, *, space=blends, heads=HEADS):
    return lambda draw: space(draw, config, heads)


def short(epochs: int):
    return replace(small_cpu(), epochs=epochs, modalities=("rgb", "logmel"))


def schedules_and_probes(epochs: int):
    """Make a space that also returns the lengths of the super-epochs."""

    def space(draw):
        trial_config = schedules(draw, short(epochs), HEADS)
        first, following = (trial_config.settings.get(f"blend.{name}_epochs", 1) for name in ("first", "next"))
        return trial_config.method, trial_config.settings, super_epochs(epochs, first, following)

    return space


def test_the_grid_has_every_valid_schedule():
    drawn = {
        (sample.output[0], sample.point["blend.first_epochs"], sample.point.get("blend.next_epochs"))
        for sample in grid_points(schedules_and_probes(3))
    }
    expected = {
        (method, first, following)
        for method, first, following in itertools.product(("online", "tracked"), (1, 2, 3), (1, 2, 3, None))
        if not (method == "tracked" and first == 3)
        if (following is None) == (first == 3)
        if following is None or following <= 3 - first
    }
    assert drawn == expected


def test_settings_of_probes_are_drawn_only_for_runs_with_probes():
    for sample in grid_points(schedules_and_probes(4)):
        (method, settings, lengths), point = sample.output, sample.point
        probed = [] if method == "tracked" else lengths[point["blend.reuse"] == "offline" :]
        assert ("blend.probe_fraction" in point) == bool(probed)
        assert ("blend.probe_epochs" in point) == (max(probed, default=1) > 1)
        assert point.get("blend.probe_epochs", 1) <= max(probed, default=1)
        assert {"method": method, **settings} == point


def test_smoothing_is_drawn_only_for_several_estimates():
    config = short(3)
    for sample in random_points(space_of(config), seed=0, count=60):
        lengths = super_epochs(3, sample.point["blend.first_epochs"], sample.point.get("blend.next_epochs", 1))
        estimates = len(lengths) - (sample.output.method == "tracked")
        assert ("blend.smoothing" in sample.point) == (estimates > 1)


def test_the_end_of_probes_is_drawn_only_if_a_probe_has_several_epochs():
    seen = set()
    for sample in random_points(space_of(short(3)), seed=0, count=60):
        point, online = sample.point, sample.output.method == "online"
        lengths = super_epochs(3, point["blend.first_epochs"], point.get("blend.next_epochs", 1))
        longest = max(lengths if online else lengths[:-1])
        chooses = min(longest, point.get("blend.probe_epochs", longest)) > 1
        assert ("blend.probe_end" in point) == chooses
        seen.add(chooses)
    assert seen == {True, False}


@pytest.mark.parametrize("name", RECIPES)
@pytest.mark.parametrize("space", SPACES)
def test_random_points_of_every_recipe_are_accepted(name, space):
    config = replace(RECIPES[name](), modalities=("rgb", "logmel"))
    for sample in random_points(space_of(config, space=SPACES[space]), seed=0, count=25):
        check_methods([sample.output.method], ("rgb", "logmel"), sample.output.config(config))


def test_a_run_of_one_epoch_has_one_super_epoch_and_is_online():
    samples = random_points(space_of(short(1)), seed=0, count=20)
    assert {sample.output.method for sample in samples} == {"online"}
    assert not any("blend.next_epochs" in sample.point for sample in samples)


@pytest.mark.parametrize("heads", [HEADS, TASKS])
def test_the_weights_of_every_task_have_sum_1(heads):
    for sample in random_points(space_of(short(3), space=weights, heads=heads), seed=1, count=10):
        shares = sample.output.settings["blend.fixed_weights"]
        assert sample.output.method == "fixed"
        assert len(shares) == len(heads)
        for start in range(0, len(heads), 3):
            assert math.fsum(shares[start : start + 3]) == pytest.approx(1.0)
            ratio = sample.point[f"weight.{heads[start]}"] / sample.point[f"weight.{heads[start + 1]}"]
            assert shares[start] / shares[start + 1] == pytest.approx(ratio)
