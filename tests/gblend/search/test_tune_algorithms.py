"""Ray Tune's schedulers and Optuna, without a cluster."""

import pytest

from benchmarks.studies.replay_cuts import TuneTrial, replay
from gblend.recipes import paper_r3d50
from gblend.search.sampling import random_points
from gblend.search.schedulers import make_scheduler
from gblend.search.search_file import with_rules
from gblend.search.trial_config import TrialConfig
from gblend.search.trial_relay import OBJECTIVE, epoch_result
from tests.support.tiny_search import make_search


@pytest.mark.parametrize("scheduler", ["asha", "median"])
@pytest.mark.parametrize(
    ("method", "settings", "flag", "epochs"),
    [
        ("online", {}, None, 23),
        ("online", {}, 5, 5),
        ("equal", {"epochs": 100}, None, 50),
        ("equal", {"epochs": 14}, None, 11),
        ("equal", {"epochs": 9}, None, 9),
        ("equal", {"optim.warmup_epochs": 29.5}, None, 31),
        ("equal", {"optim.milestones": (20, 35, 40)}, None, 36),
        ("equal", {"later": ("33 optim.learning_rate 0.1",)}, None, 34),
        ("tracked", {"blend.first_epochs": 30}, None, 31),
        ("online", {"blend.first_epochs": 45}, None, 23),
    ],
)
def test_a_bad_trial_stops_only_when_its_settings_have_applied(tmp_path, scheduler, method, settings, flag, epochs):
    search = make_search(tmp_path, recipe=paper_r3d50(), first_cut=flag)
    trial = TrialConfig(method=method, settings=settings)
    whole = search.epochs_of(trial)
    curves = [[value] * whole for value in (0.7, 0.8, 0.9, 0.1)]
    assert replay(scheduler, curves, [search.first_cut_of(trial)] * 4) == [whole, whole, whole, epochs]


def rising(level, epochs=12):
    return [level * epoch / epochs for epoch in range(1, epochs + 1)]


@pytest.mark.parametrize("scheduler", ["asha", "median"])
@pytest.mark.parametrize(
    ("others_cut", "curve", "cut", "epochs"),
    [
        (11, rising(0.42), 6, 12),
        (6, rising(0.2), 11, 11),
        (6, [0.0] * 10 + [0.5, 0.5], 11, 12),
        (6, rising(0.35, epochs=30), 15, 30),
    ],
    ids=["leads among late trials", "late and behind", "late and then the best", "longer and ahead"],
)
def test_trials_are_compared_at_equal_fractions_of_their_epochs(scheduler, others_cut, curve, cut, epochs):
    others = [rising(level) for level in (0.32, 0.33, 0.34)]
    assert replay(scheduler, [*others, curve], [*[others_cut] * 3, cut], 0.5) == [12, 12, 12, epochs]


def test_a_rung_between_two_epochs_has_the_value_between_them():
    """After 2 of 3 epochs, the second trial has 0.2, and the first had 0.17 at its half."""
    assert replay("asha", [rising(0.34), rising(0.3, epochs=3)], [6, 2], 0.5) == [12, 2]


def test_a_search_of_0_4_0_keeps_comparing_each_trial_at_its_own_cut(tmp_path):
    assert [with_rules(make_search(tmp_path, first_cut=cut)).rung_fraction for cut in (None, 3)] == [0.5, 3 / 9]
    (tmp_path / "search.json").write_text('{"scheduler": "asha", "first_cut_epoch": null}')
    assert replay("asha", [rising(0.34), rising(0.42)], [11, 6], with_rules(make_search(tmp_path)).rung_fraction) == [
        12,
        6,
    ]


def test_the_second_cut_of_asha_is_at_three_times_the_first():
    assert replay("asha", [[0.5] * 45, [0.9] * 5 + [0.1] * 40], [5, 5]) == [45, 15]


@pytest.mark.parametrize(("name", "next_decision"), [("asha", "CONTINUE"), ("median", "STOP")])
def test_a_restart_of_the_search_keeps_past_decisions_and_makes_the_next_one(name, next_decision):
    """ASHA has no rung at the fourth epoch, and the median rule decides after every epoch."""
    scheduler = make_scheduler(name)
    for value in (0.7, 0.8, 0.9, 0.1):
        trial = TuneTrial(trial_id=str(value))
        scheduler.on_trial_add(None, trial)
        results = [epoch_result(epoch, value, first_cut=2, is_decided=epoch < 4) for epoch in range(1, 5)]
        decisions = [scheduler.on_trial_result(None, trial, result) for result in results]
    assert decisions == ["CONTINUE"] * 3 + [next_decision]


def nested_choices(draw, config, heads):
    """Has 15 points, and a choice whose values depend on another draw."""
    width = draw.integer("width", 1, 5)
    draw.choice("layers", [None, (width,), [width, width]])
    return TrialConfig(method="equal")


def test_optuna_suggests_begun_points_first_and_then_every_other_point_once(tmp_path):
    pytest.importorskip("optuna")
    from gblend.search.optuna_search import OptunaPoints

    search = make_search(tmp_path, space=f"{__name__}:nested_choices")
    spare = random_points(search.draw_trial, seed=0, count=99)
    points = {0: spare[7]}
    searcher = OptunaPoints(search, points, spare=spare, make_config=lambda number, _: {"number": number})
    for number in range(15):
        assert searcher.suggest(str(number)) == {"number": number}
        searcher.on_trial_complete(str(number), {OBJECTIVE: points[number].point["width"]})
    assert points[0] == spare[7]
    assert len({str(sample.point) for sample in points.values()}) == len(spare) == 15
