"""The lists of stored rules follow from one table."""

import pytest

import gblend as gb
from gblend.config.automatic_rules import RULES, RULES_WITHOUT_FLAG, idle_rules, repeats_windows
from gblend.config.settings import setting_of
from gblend.config.versions import VERSION, former_rules

TODAY = gb.TrainConfig(name="")


def test_former_values_are_those_that_earlier_work_has_stored_in_this_order():
    of_11 = [("hardly_trained_fused", "kept")]
    of_10 = [("untrained_start", "measured"), *of_11]
    of_9 = [("model.flow_first_layer", "frozen"), ("input.segment_flow", "own-segments"), ("stack_sum", "one"), *of_10]
    of_8 = [("pass_windows", "repeated"), *of_9]
    of_7 = [("model.fused_dropout_position", "before-projection"), *of_8]
    names = ["keep_epoch_0", "stand_in", "default_windows", "model.fitted_features", "model.block_order"]
    of_6 = [*zip(names, ["if-better", "always", "encoders", "eval", "forward"], strict=True), *of_7]
    of_5 = [*zip(names, ["never", "never", "recipe", "train", "registered"], strict=True), *of_7]
    expected = [*[of_5] * 5, of_6, of_7, of_8, of_9, of_10, of_11, []]
    assert [[*former_rules(version).items()] for version in range(1, 13)] == expected


@pytest.mark.parametrize("name", RULES)
def test_a_rule_is_a_setting_that_takes_its_former_values(name):
    for version, value in RULES[name].former.items():
        assert version < VERSION
        assert setting_of(TODAY.with_settings({name: value}), name) == value


@pytest.mark.parametrize("name", RULES_WITHOUT_FLAG)
def test_a_rule_without_a_flag_takes_no_other_value(name):
    with pytest.raises(gb.InputError, match=rf"{name} must be {setting_of(TODAY, name)} or \S+, got 'other'"):
        TODAY.with_settings({name: "other"})


@pytest.mark.parametrize(
    ("settings", "applying"),
    [
        ({}, set()),
        ({"missing": "zero"}, {"stand_in"}),
        ({"missing": "zero", "modality_dropout": 0.3}, set()),
        ({"model.head_init": "regression"}, {"keep_epoch_0", "model.fitted_features"}),
        ({"model.fused_projection": 4}, {"model.fused_dropout_position"}),
        ({"min_epoch_steps": 8}, {"pass_windows"}),
        ({"min_epoch_steps": 8, "modalities": ["pose"]}, set()),
        ({"input.frame_sampling": "segments", "input.mel_alignment": "clip"}, {"input.segment_flow"}),
        ({"model.visual_weights": "run", "model.encoders.trained": "norms"}, {"model.flow_first_layer"}),
        ({"model.visual_weights": "run", "model.encoders.trained": "norms", "modalities": ["rgb"]}, set()),
    ],
)
def test_a_rule_is_idle_unless_the_settings_use_it(settings, applying):
    always = {"stack_sum", "untrained_start"}
    assert RULES.keys() - idle_rules(TODAY.with_settings(settings).to_json()) == always | applying


def test_balanced_sampling_has_never_repeated_its_windows():
    former = TODAY.with_settings({"min_epoch_steps": 8, "pass_windows": "repeated"}).to_json()
    assert repeats_windows(former)
    assert not repeats_windows(former | {"sampling": "balanced"})
