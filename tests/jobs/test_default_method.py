"""The method of `gblend train` if the user names none, and settings that no method would use."""

from dataclasses import replace

import pytest

from gblend.jobs.train import default_method, note_late_changes
from gblend.recipes import RECIPES, small_cpu
from gblend.search.trial_config import TrialConfig, write_schedule
from gblend.storage.documents import write_json


@pytest.mark.parametrize("recipe", RECIPES)
def test_it_is_the_same_for_every_recipe(tmp_path, recipe):
    assert default_method(str(tmp_path), RECIPES[recipe]()) == "pretrain+equal"


@pytest.mark.parametrize(
    "setting", [{"probe_epochs": 2}, {"staleness": 1}, {"first_epochs": 2}, {"probe_end": "last", "shrinkage": 0.0}]
)
def test_a_setting_of_estimated_weights_chooses_the_method_that_uses_it(tmp_path, setting):
    config = small_cpu()
    assert default_method(str(tmp_path), replace(config, blend=replace(config.blend, **setting))) == "online"


@pytest.mark.parametrize("change", ["blend.smoothing 0.3", "blend.scale heads"])
def test_a_later_change_of_such_a_setting_does_so_too(tmp_path, change):
    """Equal weights have a scale as well, but decide on it only once."""
    config = replace(small_cpu(), later=(f"6 {change}",))
    assert default_method(str(tmp_path), config) == "online"


@pytest.mark.parametrize(("stored", "method"), [({"method": "online"}, "online"), ({"hidden": 3}, "pretrain+equal")])
def test_a_run_that_has_begun_keeps_its_method(tmp_path, stored, method):
    write_json(f"{tmp_path}/config.json", stored)
    assert default_method(str(tmp_path), small_cpu()) == method


def test_a_note_names_rules_of_weights_that_change_after_the_last_estimate(tmp_path, capsys):
    """Weights are estimated after 0, 4 and 7 epochs of 10."""
    recipe = replace(small_cpu(), epochs=10, blend=replace(small_cpu().blend, first_epochs=4, next_epochs=3))
    later = ("7 blend.smoothing 0.3", "9 blend.fixed_weights [1, 1, 1]", "9 optim.learning_rate 0.1")
    note_late_changes(replace(recipe, later=later), "")
    late = replace(recipe, later=(*later, "8 blend.shrinkage 0.5"))
    assert not capsys.readouterr().err
    note_late_changes(late, "")
    assert "'8 blend.shrinkage 0.5' changes nothing" in (logged := capsys.readouterr().err)
    assert "last estimated after epoch 7" in logged
    write_schedule(f"{tmp_path}/best.json", TrialConfig(method="online", settings={"later": late.later}), about={})
    note_late_changes(late, f"{tmp_path}/best.json")
    assert not capsys.readouterr().err
    note_late_changes(replace(late, epochs=4, later=("1 blend.shrinkage 0.5",)), "")
    assert "estimated once" in capsys.readouterr().err
