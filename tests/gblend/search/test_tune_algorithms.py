from unittest.mock import MagicMock

import pytest
from ray.tune.schedulers import ASHAScheduler, MedianStoppingRule, TrialScheduler

from gblend.search.run_search import make_scheduler
from gblend.search.trial_relay import OBJECTIVE
from gblend.search.trial_results import TrialEpoch
from gblend.search.trial_task import epoch_result


@pytest.mark.parametrize("epochs", [2, 3, 9, 10, 45])
def test_no_trial_stops_before_a_ninth_of_its_epochs_or_after_the_last(epochs):
    asha, median = make_scheduler("asha", epochs), make_scheduler("median", epochs)
    assert isinstance(asha, ASHAScheduler)
    assert isinstance(median, MedianStoppingRule)
    (bracket,) = asha._brackets
    ninth = -(-epochs // 9)
    assert sorted(rung for rung, _ in bracket._rungs if rung < epochs) == [e for e in (ninth, 3 * ninth) if e < epochs]
    assert median._grace_period == ninth


@pytest.mark.parametrize(
    ("name", "objectives", "last_epochs"),
    [
        ("asha", [0.9, 0.2, 0.95], [9, 1, 9]),
        ("median", [0.9, 0.8, 0.85, 0.1], [9, 9, 9, 1]),
        ("none", [0.9, 0.2], [9, 9]),
    ],
)
def test_bad_trials_are_stopped_after_a_ninth_of_their_epochs(name, objectives, last_epochs):
    """Every epoch of a trial has the same objective, and one trial runs after another."""
    scheduler = make_scheduler(name, 9)
    scheduler.set_search_properties(OBJECTIVE, "max")

    def run(trial: MagicMock, objective: float) -> int:
        scheduler.on_trial_add(MagicMock(), trial)
        for epoch in range(1, 10):
            results = TrialEpoch(epoch=epoch, super_epoch=1, value=objective, branch_epochs=1.0, seconds=0.1)
            if scheduler.on_trial_result(MagicMock(), trial, epoch_result(results)) == TrialScheduler.STOP:
                break
        return epoch

    trials = [MagicMock(trial_id=str(number)) for number in range(len(objectives))]
    assert [run(trial, objective) for trial, objective in zip(trials, objectives, strict=True)] == last_epochs
