"""Who enters the race, who wins it, and which schedule is the cheapest that is as good."""

import pytest

from gblend.search.race import Race, entrants, race_seeds
from gblend.search.verdict import verdict
from gblend.search.winner import select
from tests.gblend.search.test_trial_results import trial

TRIALS = [
    trial(0, 0.80),
    trial(1, 0.79, cost=1.0),
    trial(2, 0.90),
    trial(3, 0.85),
    trial(4, 0.84),
    trial(5, 0.95, state="stopped"),
    trial(6, 0.70, cost=0.5),
]


def numbers(trials):
    return sorted(each.number for each in trials)


def selection(scores):
    race = Race.from_json(Race(seeds=(0, 1000, 1001), scores={0: (0.80, 0.82, 0.78), **scores}).to_json())
    return select(TRIALS, race, starts_from_recipe=True)


def test_the_two_best_and_a_cheap_one_meet_the_recipe():
    assert numbers(entrants(TRIALS)) == [0, 1, 2, 3]
    assert numbers(entrants(TRIALS, former_winner=4)) == [0, 1, 2, 3, 4]
    assert numbers(entrants([trial(0, 0.9), *TRIALS[1:]])) == [0]
    assert entrants([trial(0, 0.1, state="running"), *TRIALS[1:]]) == []
    assert numbers(entrants([*TRIALS, trial(7, 0.9), trial(8, 0.895, cost=2.0)])) == [0, 2, 7, 8]


def test_a_recipe_that_diverges_with_a_further_seed_loses():
    assert selection({0: (0.8, 0.0, 0.8), 3: (0.81, 0.81, 0.78)}).winner.number == 3


def test_fewer_final_seeds_do_not_reopen_a_race():
    assert race_seeds(0, [4], selection({}).race) == (1000, 1001)


@pytest.mark.parametrize(
    "scores",
    [
        pytest.param((0.90, 0.81, 0.78), id="lucky with the first seed"),
        pytest.param((0.90, 0.83, 0.77), id="level on the further seeds"),
        pytest.param((0.81, 0.92, 0.70), id="ahead by 0.01 with a standard error of 0.05"),
        pytest.param((0.90, 0.92, 0.0), id="diverged once"),
    ],
)
@pytest.mark.guarantee("search-control")
def test_without_a_lead_the_recipe_stays_and_the_verdict_says_so(scores):
    chosen = selection({2: scores})
    assert chosen.winner.number == 0
    assert "so best.json is the recipe's own schedule" in verdict(chosen, None)[0]


def test_a_steady_lead_wins_over_the_best_trial():
    assert selection({2: (0.99, 0.81, 0.78), 3: (0.85, 0.84, 0.81)}).winner.number == 3


@pytest.mark.parametrize(("scores", "cheapest"), [((0.79, 0.81, 0.77), 1), ((0.79, 0.80, 0.77), 0)])
def test_the_cheapest_schedule_loses_at_most_a_hundredth(scores, cheapest):
    assert selection({1: scores}).cheapest.number == cheapest


def test_before_the_race_the_recipe_is_the_winner_but_not_in_a_search_without_one():
    assert [select(TRIALS, None, starts_from_recipe=each).winner.number for each in (True, False)] == [0, 2]


def test_if_the_recipe_fails_the_others_race_alone():
    trials = [trial(0, 0.99, state="failed"), *TRIALS[2:4]]
    assert numbers(entrants(trials)) == [2, 3]
    race = Race(seeds=(0, 1000), scores={2: (0.9, 0.7), 3: (0.85, 0.85)})
    assert select(trials, race, starts_from_recipe=True).winner.number == 3


def test_a_lead_of_exactly_one_standard_error_never_wins_by_rounding():
    for right in range(1, 36):
        for more in range(right + 1, 37):
            assert Race(seeds=(0, 1000), scores={0: (0.75, right / 36), 1: (0.75, more / 36)}).winner == 0
