"""The method of `gblend train` if the user names none, and settings that no method would use."""

from dataclasses import replace

import pytest

from gblend.api.settings.method_choice import method_to_fit
from gblend.api.settings.resolve import warn_of_late_changes
from gblend.recipes import RECIPES, small_cpu
from gblend.search.trial_config import TrialConfig
from gblend.storage.documents import write_json
from tests.support.tiny_search import write_data

pytestmark = pytest.mark.in_process


def default_method(folder, config):
    return method_to_fit(write_data(folder / "data"), str(folder), config, None)


@pytest.mark.parametrize("recipe", RECIPES)
def test_on_frames_and_audio_it_is_online_only_for_the_datasets_of_the_paper(tmp_path, recipe):
    expected = "online" if recipe in ("kinetics-r3d50", "audioset-r3d50", "epic-csn152") else "equal"
    assert default_method(tmp_path, RECIPES[recipe]().with_settings({"modalities": ["rgb", "logmel"]})) == expected


@pytest.mark.parametrize(
    "setting", [{"probe_epochs": 2}, {"staleness": 1}, {"first_epochs": 2}, {"probe_end": "last", "shrinkage": 0.0}]
)
def test_a_setting_of_estimated_weights_chooses_the_method_that_uses_it(tmp_path, setting):
    config = small_cpu()
    assert default_method(tmp_path, replace(config, blend=replace(config.blend, **setting))) == "online"


@pytest.mark.parametrize("change", ["blend.smoothing 0.3", "blend.scale heads"])
def test_a_later_change_of_such_a_setting_does_so_too(tmp_path, change):
    """Equal weights have a scale as well, but decide on it only once."""
    config = replace(small_cpu(), later=(f"6 {change}",))
    assert default_method(tmp_path, config) == "online"


@pytest.mark.parametrize(("stored", "method"), [({"method": "online"}, "online"), ({"settings_version": 4}, "equal")])
def test_a_run_that_has_begun_keeps_its_method(tmp_path, stored, method):
    write_json(f"{tmp_path}/config.json", stored)
    assert default_method(tmp_path, small_cpu()) == method


@pytest.mark.parametrize(("version", "method"), [(3, "pretrain+equal"), (4, "equal")])
def test_a_run_that_stopped_in_its_unimodal_runs_keeps_the_default_of_its_release(tmp_path, version, method):
    write_json(f"{tmp_path}/probes/uni-rgb-s0/config.json", {"method": "uni:rgb", "settings_version": version})
    assert default_method(tmp_path, small_cpu()) == method


def test_a_warning_names_rules_of_weights_that_change_after_the_last_estimate(lines):
    """Weights are estimated after 0, 4 and 7 epochs of 10."""
    recipe = replace(small_cpu(), epochs=10, blend=replace(small_cpu().blend, first_epochs=4, next_epochs=3))
    later = ("7 blend.smoothing 0.3", "9 blend.fixed_weights [1, 1, 1]", "9 optim.learning_rate 0.1")
    late = replace(recipe, later=(*later, "8 blend.shrinkage 0.5"))
    warn_of_late_changes(replace(recipe, later=later), None)
    warn_of_late_changes(late, TrialConfig(method="online", settings={"later": late.later}))
    assert not lines
    warn_of_late_changes(late, None)
    assert "'8 blend.shrinkage 0.5' changes nothing" in lines[0]
    assert "last estimated after epoch 7" in lines[0]
    warn_of_late_changes(replace(late, epochs=4, later=("1 blend.shrinkage 0.5",)), None)
    assert "estimated once" in lines[1]
