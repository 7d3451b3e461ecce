"""The trials of the built-in spaces start from the recipe. Begun searches and custom spaces keep their draws."""

from dataclasses import replace

import pytest

from gblend.recipes import RECIPES, small_cpu
from gblend.schemas import Task
from gblend.search.near_recipe import with_optimizer_of
from gblend.search.optuna_search import OptunaPoints
from gblend.search.population_based_training import _decide
from gblend.search.recipe_spaces import RATE, RECIPE_SPACES
from gblend.search.sampling import random_points
from gblend.search.search_config import SearchOptions, search_options
from gblend.search.search_file import with_rules
from gblend.search.search_spaces import blends
from gblend.search.trial_files import begin_trial, trial_directory, write_reached
from gblend.search.trial_points import draw_points, require_not_drawn, require_usable_points
from gblend.storage.documents import write_json
from tests.gblend.search.test_trial_results import reached
from tests.support.tiny_search import make_search

OPTIONS = SearchOptions(search="random", scheduler="asha", samples=16)
TASKS = {"": Task(name="action", kind="single", classes=("a", "b"))}

FLAGS = [
    {"epochs": 1},
    {"epochs": 2},
    {"blend.first_epochs": 10},
    {"blend.first_epochs": 7, "blend.next_epochs": 30, "blend.probe_epochs": 50},
    {"blend.probe_epochs": 3, "blend.probe_fraction": 0.3, "blend.staleness": 1, "blend.probes": "sequential"},
    {"blend.shrinkage": 0.1, "blend.smoothing": 0.5, "blend.fused_floor": 0.6, "blend.scale": "heads"},
    {"blend.reuse": "offline", "blend.encoder_rates": "weighted", "optim.weight_decay": 0.0},
]


def new_search(out, **changes):
    return with_rules(make_search(out, **{"recipe": small_cpu(), **changes}))


@pytest.mark.parametrize("space", RECIPE_SPACES)
@pytest.mark.parametrize(("name", "flags"), [("paper-r3d50", {}), *(("small-cpu", flags) for flags in FLAGS)])
@pytest.mark.slow
def test_the_first_trial_is_the_recipe_with_its_flags_and_is_never_cut(tmp_path, space, name, flags):
    recipe = RECIPES[name]().with_settings(flags)
    search = new_search(tmp_path, recipe=recipe, space=space, first_cut=1)
    points = draw_points(search, OPTIONS)
    assert (points[0].output.method, points[0].output.config(recipe)) == ("online", recipe)
    assert search.first_cut_of(points[0].output) > recipe.epochs
    assert recipe.epochs == 1 or search.first_cut_of(points[-1].output) == 1
    require_not_drawn(search, points, recipe=RECIPES[name]())
    require_usable_points(search, OPTIONS, points, TASKS)


def test_grids_and_optuna_start_from_the_recipe_too(tmp_path):
    search = new_search(tmp_path, space="schedules", recipe=replace(small_cpu(), epochs=3))
    near, grid = (draw_points(search, replace(OPTIONS, search=name, samples=99)) for name in ("random", "grid"))
    assert [at for at, each in enumerate(grid) if each.point == near[0].point] == [0]
    suggested = {}
    OptunaPoints(search, suggested, spare=near, make_config=lambda *_: {}).suggest("first")
    assert suggested == {0: near[0]}


@pytest.mark.parametrize("seed", range(3))
def test_trials_change_little_and_only_one_has_more_than_twice_the_step_size(tmp_path, seed):
    search = new_search(tmp_path, seed=seed)
    points = draw_points(search, OPTIONS)
    starts = {each.output.method: each.point for each in points[:2]}
    for each in points:
        assert sum(starts[each.output.method].get(name, value) != value for name, value in each.point.items()) <= 2
    configs = [each.output.config(search.recipe) for each in points]
    assert [step for each in configs if (step := each.optim.learning_rate * each.blend.total(3)) > 6.01e-3] == [12e-3]
    assert draw_points(search, replace(OPTIONS, samples=40))[:16] == points


def test_a_trial_takes_the_rate_of_the_best_one_unless_it_has_its_own_or_would_repeat_a_trial(tmp_path):
    search = new_search(tmp_path)
    points = draw_points(search, OPTIONS)
    known = [each.point for each in points]
    moved = [with_optimizer_of(known[2], each, search.draw_trial, search.recipe, known=known) for each in points]
    assert [each.output.settings[RATE] for each in moved[1:7]] == [3e-3, 6e-3, 1.5e-3, 12e-3, 6e-3, 6e-3]


@pytest.mark.parametrize(("objectives", "copies"), [((0.1, 0.9), []), ((0.9, 0.1), [1])])
def test_in_a_population_the_recipe_is_copied_but_never_replaced(tmp_path, objectives, copies):
    search = new_search(tmp_path)
    for number, sample in enumerate(search.points_near_recipe(2)):
        directory = trial_directory(search.out, number)
        begin_trial(directory, number=number, point=sample.point, trial_config=sample.output, seed=0)
        write_reached(directory, "accuracy", reached(objectives[number]))
    assert [copy["trial"] for copy in _decide(search, 0, 1)["taken_over"]] == copies


def test_a_begun_search_and_a_custom_space_keep_their_draws_and_their_number_of_trials(tmp_path):
    new, custom = new_search(tmp_path), new_search(tmp_path, space="gblend.search.search_spaces:blends")
    write_json(f"{tmp_path}/search.json", {"space": "blends", "settings_version": 4})
    begun = new_search(tmp_path)
    former = random_points(lambda draw: blends(draw, small_cpu(), begun.heads), seed=0, count=16)
    assert draw_points(begun, OPTIONS) == draw_points(custom, OPTIONS) == former
    assert [search_options(each, "random", "asha", None).samples for each in (new, custom, begun)] == [8, 16, 16]
    assert [each.scales_paper_schedule for each in (new, custom, begun)] == [True, True, False]
