"""Settings can be read and changed by their dotted names, with all checks."""

import pytest

from gblend.config import TrainConfig
from gblend.config.settings import setting_differences, setting_of, with_settings
from gblend.errors import InputError

CONFIG = TrainConfig(name="base")


def test_with_settings_changes_only_the_given_settings():
    changed = with_settings(CONFIG, {"epochs": 7, "blend.first_epochs": 3, "optim.name": "adamw"})
    assert (changed.epochs, changed.blend.first_epochs, changed.optim.name) == (7, 3, "adamw")
    assert setting_differences(CONFIG.to_json(), changed.to_json()) == [
        "blend.first_epochs: 10 there, 3 now",
        "epochs: 12 there, 7 now",
        "optim.name: sgd there, adamw now",
    ]


def test_settings_of_one_section_are_checked_together():
    changed = with_settings(CONFIG, {"blend.fused_floor": 0.5, "blend.weight_cap": 0.6})
    assert (changed.blend.fused_floor, changed.blend.weight_cap) == (0.5, 0.6)
    with pytest.raises(ValueError, match=r"blend.fused_floor \(0.9\) must not be above blend.weight_cap \(0.6\)"):
        with_settings(CONFIG, {"blend.fused_floor": 0.9, "blend.weight_cap": 0.6})


def test_lists_from_json_become_tuples():
    assert with_settings(CONFIG, {"blend.fixed_weights": [0.2, 0.8]}).blend.fixed_weights == (0.2, 0.8)


@pytest.mark.parametrize(
    ("name", "message"),
    [
        ("blend.frist_epochs", r"there is no setting blend.frist_epochs; did you mean blend.first_epochs\?"),
        ("learning_rate", "there is no setting learning_rate"),
        ("blend", "there is no setting blend"),
        ("optim.name.x", "there is no setting optim.name.x"),
    ],
)
def test_a_setting_that_does_not_exist_is_refused(name, message):
    with pytest.raises(ValueError, match=message):
        with_settings(CONFIG, {name: 1})
    with pytest.raises(ValueError, match=message):
        setting_of(CONFIG, name)


@pytest.mark.parametrize(
    ("name", "value", "allowed"),
    [
        ("epochs", 2.5, "a whole number"),
        ("optim.learning_rate", "1e-3", "a number"),
        ("optim.clip_norm", "none", "a number or None"),
        ("modalities", "rgb", "a list of values, each text"),
        ("input.time_masks", [1], "a list of 2 values, each a whole number"),
    ],
)
def test_a_value_of_the_wrong_type_is_one_line(name, value, allowed):
    with pytest.raises(InputError, match=f"^{name} has the wrong type or value; it must be {allowed}, got "):
        TrainConfig(name="test").with_settings({name: value})


def test_a_whole_number_may_be_a_float():
    assert repr(TrainConfig(name="test").with_settings({"epochs": 3.0}).epochs) == "3"


def test_a_milestone_may_lie_within_an_epoch():
    config = TrainConfig(name="test").with_settings({"optim": {"schedule": "step", "milestones": [1.5, 3]}})
    assert config.optim.milestones == (1.5, 3)
