"""What counts as an event is chosen on val: by hand-made curves whose best rules are known."""

import numpy as np
import pytest

from gblend.detection.curves import Curves
from gblend.detection.find_events import (
    RULES,
    ChosenRules,
    EventRules,
    choose_rules,
    find_events,
    read_chosen_rules,
    rules_for,
)
from gblend.schemas import Task
from gblend.schemas.task import Event

TASK = Task(name="event", kind="multi", classes=("dog",))
BARKS = (Event(file="a", start_s=10, end_s=20, label="dog"), Event(file="a", start_s=40, end_s=50, label="dog"))


def video(values: np.ndarray) -> Curves:
    column = values.astype(np.float32)[:, None]
    return Curves(
        file="a", length_s=float(len(values)), every_s=1.0, tasks={"": TASK}, probabilities={"": column}, notes=()
    )


def barks(loud: float, quiet: float) -> np.ndarray:
    values = np.full(60, quiet)
    for event in BARKS:
        values[int(event.start_s) : int(event.end_s)] = loud
    return values


def test_defaults_stay_where_nothing_is_better():
    assert choose_rules([video(barks(0.9, 0.1))], {"a": BARKS}) == RULES


def test_a_network_that_is_never_sure_gets_a_lower_threshold():
    curves = video(barks(0.35, 0.05))
    assert find_events(curves) == []
    rules = choose_rules([curves], {"a": BARKS})
    assert rules.threshold < 0.35
    assert [(event.start_s, event.end_s) for event in find_events(curves, rules)] == [(10, 20), (40, 50)]


def test_short_false_alarms_are_left_out():
    values = barks(0.95, 0.0)
    values[[3, 25, 30, 35, 55]] = 0.95
    curves = video(values)
    rules = choose_rules([curves], {"a": BARKS})
    assert [(event.start_s, event.end_s) for event in find_events(curves, rules)] == [(10, 20), (40, 50)]


def test_an_event_is_as_likely_as_the_averages_that_made_it_one():
    (event,) = find_events(video(np.array([0.0, 0.8, 0.1, 0.8, 0.0])), EventRules(threshold=0.5, smooth=3))
    assert (event.start_s, event.end_s, event.probability) == (2, 3, pytest.approx(1.7 / 3))


def test_a_choice_is_kept_with_the_run_and_flags_win(tmp_path):
    run = str(tmp_path)
    flags = {"threshold": None, "smooth": None, "shortest_s": None}
    assert read_chosen_rules(run) is None
    rules, text = rules_for(run, every_s=1.0, **flags)
    assert rules == RULES
    assert "by default" in text
    chosen = ChosenRules(rules=EventRules(threshold=0.3, smooth=5, shortest_s=1.0), every_s=0.5, videos=2)
    chosen.save(run)
    assert read_chosen_rules(run) == chosen
    rules, text = rules_for(run, every_s=1.0, **flags)
    assert rules == EventRules(threshold=0.3, smooth=3, shortest_s=1.0)
    assert text == "events: --threshold 0.3 --smooth 3 --min-duration-s 1 (chosen on 2 videos of val)"
    rules, text = rules_for(run, every_s=0.5, **{**flags, "threshold": 0.8})
    assert rules == EventRules(threshold=0.8, smooth=5, shortest_s=1.0)
    assert text.endswith("(chosen on 2 videos of val, except for your flags)")
    (tmp_path / "evaluation" / "event-rules.json").write_text('{"threshold": 7}')
    with pytest.raises(ValueError, match=r"event-rules\.json is no choice of gblend evaluate"):
        rules_for(run, every_s=1.0, **flags)
