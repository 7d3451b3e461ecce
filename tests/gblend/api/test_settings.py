"""Python and the command line plan the same runs."""

from dataclasses import replace

import pytest

import gblend as gb
from gblend.jobs.cli import main
from gblend.jobs.compare import compare
from gblend.jobs.train import train
from gblend.recipes import features, small_cpu
from gblend.search.trial_config import write_schedule
from tests.support.custom_code import three_epochs

TUNED = {"optim.learning_rate": 0.0086, "blend.first_epochs": 2}


class PlannedError(Exception):
    pass


@pytest.fixture
def planned(monkeypatch):
    """Return a function that returns the settings and methods with which a call would train."""

    def stop(data, config, methods, *_, **__):
        raise PlannedError(config, tuple(methods))

    monkeypatch.setattr("gblend.api.training.make_plan", stop)
    monkeypatch.setattr("gblend.api.settings.resolve.check_features", lambda *_: None)  # The frames are tiny.

    def plan(call):
        with pytest.raises(PlannedError) as raised:
            call()
        return raised.value.args

    return plan


@pytest.fixture
def schedule(tmp_path):
    write_schedule(f"{tmp_path}/best.json", gb.TrialConfig(method="tracked", settings=TUNED), about={})
    return tmp_path / "best.json"


@pytest.mark.parametrize(("name", "job", "function"), [("train", train, gb.fit), ("compare", compare, gb.compare)])
def test_a_schedule_applies_below_the_users_changes(planned, schedule, tone_data, tmp_path, name, job, function):
    flags = [name, "small-cpu", "--data", tone_data.path, "--out", f"{tmp_path}/out", "--schedule", str(schedule)]
    config, paths = replace(small_cpu(), epochs=7), {"out": tmp_path / "out", "schedule": schedule}
    by_command = planned(lambda: main([*flags, "--epochs", "7"]))
    assert by_command[0] == config.with_settings(TUNED)
    assert by_command[1][-1] == "tracked"
    assert planned(lambda: job(config=config, data=tone_data, **paths)) == by_command
    assert planned(lambda: function(tone_data, config, **paths)) == by_command
    faster = config.with_settings({"optim.learning_rate": 0.1})
    assert planned(lambda: function(tone_data, faster, **paths))[0].optim.learning_rate == 0.1
    restored = planned(lambda: main([*flags, "--optim.learning-rate", "0.003"]))[0]
    assert (restored.optim.learning_rate, restored.blend.first_epochs) == (small_cpu().optim.learning_rate, 2)


def test_the_batch_size_of_features_follows_the_data_unless_it_is_chosen(planned, tone_data, tmp_path, monkeypatch):
    monkeypatch.setattr("gblend.recipes.small.MIN_STEPS", 0)
    config = features().with_settings({"modalities": ["rgb", "logmel"]})
    flags = ["train", "features", "--data", tone_data.path, "--out", str(tmp_path), "--modalities", "rgb", "logmel"]
    by_command = planned(lambda: main(flags))
    assert by_command[0].batch_size > features().batch_size
    assert planned(lambda: gb.fit(tone_data, config, out=tmp_path)) == by_command
    chosen = config.with_settings({"batch_size": int(features().batch_size)})
    assert planned(lambda: gb.fit(tone_data, chosen, out=tmp_path))[0].batch_size == features().batch_size


def test_a_custom_recipe_is_a_function_or_its_name(planned, tone_data, tmp_path):
    name = "tests.support.custom_code:three_epochs"
    by_command = planned(lambda: main(["train", name, "--data", tone_data.path, "--out", str(tmp_path)]))
    assert by_command[0] == three_epochs()
    for recipe in (name, three_epochs):
        assert planned(lambda recipe=recipe: gb.fit(tone_data, recipe, out=tmp_path)) == by_command
