"""A setting has the value of the last origin that gives it one, in the order of `gblend.api.settings.resolve`.

Any origin may also repeat the value of the built-in recipe, which must count as a choice.
"""

import tempfile
from unittest import mock

import numpy as np
import pytest
from hypothesis import given, strategies as st

import gblend as gb
from gblend.api.settings.resolve import resolve_settings
from gblend.config.settings import setting_of
from gblend.config.versions import VERSION
from gblend.methods.own_settings import with_own_settings
from gblend.recipes import ChangedRecipe
from gblend.storage.documents import write_json
from tests.support.cases import examples

pytestmark = [pytest.mark.in_process, pytest.mark.slow]

DEFAULTS = {"micro_batches": 1, "batch_size": 32, "model.tensor_width": 256, "model.fused_layers": 0, "epochs": 20}
SOURCE = {"model.tensor_width": 5, "model.fused_layers": 5}


def choice_of(value, *, may_repeat=True):
    """Return a strategy for some settings, with a value that no other origin has."""
    values = {name: [value, default][: 1 + may_repeat] for name, default in DEFAULTS.items()}
    return st.fixed_dictionaries({}, optional={name: st.sampled_from(each) for name, each in values.items()})


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    features = dict(zip("ba", np.random.default_rng(0).normal(size=(2, 40, 3)), strict=True))
    return gb.Dataset.from_arrays(features, [0, 1] * 20, out=tmp_path_factory.mktemp("origins") / "data").path


@pytest.fixture(scope="module")
def source(data):
    config = gb.recipes.features().with_settings({**SOURCE, "epochs": 1, "min_epoch_steps": 0, "batch_size": 5})
    return gb.fit(data, config, method="equal", out=f"{data}-source").path


@examples(150)
@given(
    has_gpus=st.booleans(),
    begun_version=st.sampled_from([None, 1, VERSION]),
    has_source=st.booleans(),
    recipe=choice_of(6, may_repeat=False),
    schedule=choice_of(7),
    user=choice_of(8),
    method=st.sampled_from([{}, {"epochs": 9}, {"batch_size": 9}]),
)
def test_the_last_origin_wins(data, source, has_gpus, begun_version, has_source, recipe, schedule, user, method):
    hardware = {"micro_batches": 3} if has_gpus else {}
    kept = ["batch_size", *hardware, *(SOURCE if begun_version == 1 else ())] if begun_version else []
    built_in = gb.recipes.features()
    with (
        tempfile.TemporaryDirectory() as out,
        mock.patch("gblend.api.settings.resolve.gpu_settings", return_value=hardware),
    ):
        if begun_version:
            stored = built_in.with_settings(dict.fromkeys(DEFAULTS, 4)).to_json()
            write_json(f"{out}/config.json", {**stored, "settings_version": begun_version})
        resolved = resolve_settings(
            ChangedRecipe(recipe=built_in.with_settings(recipe), changes=user),
            data=data,
            out=out,
            compute=gb.ComputeConfig(gpus=1, gpus_per_worker=1.0) if has_gpus else gb.ComputeConfig(),
            schedule=gb.TrialConfig(method="online", settings=schedule) if schedule else None,
            init=source if has_source else None,
        )
    arguments = "".join(f"({name}={value})" for name, value in method.items())
    config = with_own_settings(f"equal{arguments}", resolved.config)
    origins = [DEFAULTS, hardware, dict.fromkeys(kept, 4), SOURCE if has_source else {}, recipe, schedule, user, method]
    expected = {name: value for origin in origins for name, value in origin.items()}
    assert {name: setting_of(config, name) for name in DEFAULTS} == expected
