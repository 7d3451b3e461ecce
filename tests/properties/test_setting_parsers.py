"""Settings that are written are read back, and any other text gives a configuration or an `InputError`."""

import json
from contextlib import suppress
from dataclasses import asdict

from hypothesis import assume, example, given, strategies as st

from gblend.config import TrainConfig
from gblend.config.custom_code import format_call, parse_keywords
from gblend.config.setting_types import THRESHOLDS
from gblend.config.settings import CHANGEABLE, Change, check_later, parse_change, setting_names
from gblend.errors import InputError
from gblend.methods import method_name
from gblend.methods.own_settings import with_own_settings
from tests.support.strategies import JSON_VALUES, edited

CONFIG = TrainConfig(name="test")
SETTINGS = st.sampled_from(setting_names(CONFIG))
NUMBERS = st.floats(allow_nan=False, allow_infinity=False)
LITERALS = st.recursive(
    st.none() | st.booleans() | st.integers() | NUMBERS | st.text() | st.text("a.=,'\"\\() "),
    lambda inner: st.lists(inner, max_size=3) | st.lists(inner, max_size=3).map(tuple),
    max_leaves=4,
)


@given(st.dictionaries(SETTINGS, LITERALS, min_size=1, max_size=3))
def test_the_arguments_of_a_method_are_read_back(arguments):
    assert parse_keywords(format_call("naive", arguments).removeprefix("naive(")) == arguments


@given(edited("epochs=3,learning_rate=0.5,optim.name='sgd',visual_layers=[1,2])").map("naive({}".format))
@example("naive(epochs=" + "-" * 10_000 + "3)")
def test_any_arguments_give_a_stable_name_or_an_input_error(text):
    with suppress(InputError):
        name = method_name(text)
        assert method_name(name) == name
        assert with_own_settings(name, CONFIG) == with_own_settings(text, CONFIG)


@given(st.integers(0, 999), st.sampled_from(CHANGEABLE), NUMBERS | st.lists(NUMBERS) | st.text())
def test_a_later_change_is_read_back(epoch, name, value):
    change = Change(epoch=epoch, name=name, value=value)
    assert parse_change(str(change)) == change


@given(
    st.tuples(st.sampled_from(CHANGEABLE), st.sampled_from(["0.5", "[0.2, 0.8]"]))
    .map(" ".join)
    .map("3 {}".format)
    .flatmap(edited)
)
def test_any_text_gives_a_change_within_the_run_or_an_input_error(text):
    with suppress(InputError):
        check_later(CONFIG.with_settings({"later": [text]}))
        assert 0 < parse_change(text).epoch < CONFIG.epochs


@given(SETTINGS, JSON_VALUES)
def test_any_value_gives_settings_that_can_be_stored_or_an_input_error(name, value):
    assume(not (name.endswith(THRESHOLDS) and isinstance(value, float)))  # Only the type checks of tests refuse these.
    try:
        config = CONFIG.with_settings({name: value})
    except InputError:
        return
    assert CONFIG.with_settings(json.loads(json.dumps(asdict(config)))) == config
    assert CONFIG.with_settings(config.to_json()).to_json() == config.to_json()  # It has 0 for an open floor.
