"""A configuration survives the ways in which programs store their settings."""

import copy
import io
import json
import pickle
from dataclasses import asdict, fields

import pytest
import torch
import yaml

from gblend import BlendConfig, TrainConfig
from gblend.config.dotted_names import setting_names
from gblend.config.settings import flatten_settings, settings_to_repeat
from gblend.config.versions import settings_to_hash
from gblend.methods import method_name
from gblend.methods.planning import default_method, unread_settings
from gblend.recipes import RECIPES, features, for_dataset, small_cpu


def through_checkpoint(values):
    file = io.BytesIO()
    torch.save(values, file)
    file.seek(0)
    return torch.load(file, weights_only=True)


WAYS = {
    "asdict": lambda values: values,
    "json": lambda values: json.loads(json.dumps(values)),
    "yaml": lambda values: yaml.safe_load(yaml.safe_dump(values)),
    "torch": through_checkpoint,
}


@pytest.mark.parametrize("way", WAYS.values(), ids=WAYS)
def test_every_recipe_and_its_sections_come_back_equal(way):
    for config in (recipe() for recipe in RECIPES.values()):
        values = way(asdict(config))
        assert TrainConfig(name="").with_settings(values) == config
        for name in ("blend", "optim", "loss"):
            assert type(getattr(config, name))(**values[name]) == getattr(config, name)


def test_every_field_is_a_setting_with_a_plain_value():
    assert all(item.compare for item in fields(TrainConfig))
    for config in (recipe() for recipe in RECIPES.values()):
        values = flatten_settings(asdict(config))
        assert values.keys() <= {*setting_names(config)}
        assert {*map(type, values.values())} <= {str, int, float, tuple, type(None)}
    assert through_checkpoint({"floor": BlendConfig().fused_floor}) == {"floor": None}


@pytest.mark.parametrize("way", [copy.deepcopy, lambda config: pickle.loads(pickle.dumps(config))])
def test_a_copy_keeps_its_automatic_batch_size(way):
    assert way(features()) == features()
    assert for_dataset(way(features()), clips=20_000).batch_size == 64


def test_to_jobs_an_open_floor_is_0():
    recipe, modalities = small_cpu(), ("rgb", "logmel")
    named = recipe.with_settings({"blend.fused_floor": 0.0})
    assert json.dumps(recipe.to_json()) == json.dumps(named.to_json())
    assert settings_to_hash(recipe)["blend"]["fused_floor"] == 0.0
    assert settings_to_repeat(recipe, named) == unread_settings(["equal"], named) == {}
    assert default_method(modalities, named, recipe) == "equal"
    assert method_name("online(fused_floor=0)") == "online(blend.fused_floor=0.0)"
