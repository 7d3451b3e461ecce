"""A directory of a former release keeps its settings, until other clips replace its runs."""

import json
from dataclasses import replace

import numpy as np
import pytest

import gblend
from gblend.api.settings.resolve import resolve_config
from gblend.automl.directory import discard_outdated
from gblend.automl.settings import AutoSettings, read_settings, started_settings, update_settings
from gblend.data.run_data import load_run_data
from gblend.embedding.presets import FAST
from gblend.recipes import features

OF_0_5 = AutoSettings(encoders=FAST, clips="abc")
OF_0_4 = replace(OF_0_5, sparse=False, short_epochs=False, optional_audio=False)
OF_0_3 = replace(OF_0_4, encoders={"visual": FAST["visual"]}, loops_audio=False)
OF_0_2 = replace(OF_0_3, clips=None, seeds=(0, 1))


def write_directory(root, settings, **stored):
    for seed in settings.seeds:
        (root / f"runs/equal-s{seed}").mkdir(parents=True)
    encoders = {name: by.to_json() for name, by in settings.encoders.items()}
    (root / "auto.json").write_text(json.dumps({"encoders": encoders, **stored}))
    return str(root)


@pytest.mark.parametrize(
    ("expected", "stored"),
    [
        (OF_0_2, {}),
        (OF_0_3, {"clips": "abc"}),
        (OF_0_4, {"clips": "abc"}),
        (OF_0_5, {"clips": "abc", "sparse": True, "recipe": 2}),
    ],
)
def test_the_settings_of_a_release_are_named_and_survive_a_write(tmp_path, expected, stored):
    root = write_directory(tmp_path, expected, **stored)
    assert started_settings(root, FAST, is_chosen=False) == expected
    update_settings(root, videos="videos")
    assert read_settings(root) == replace(expected, videos="videos")
    assert stored.items() <= json.loads((tmp_path / "auto.json").read_text()).items()


def test_a_second_seed_that_the_user_has_added_stays_in_the_comparison(tmp_path):
    assert update_settings(str(tmp_path), videos="videos").seeds == (0,)
    (tmp_path / "runs/equal-s1").mkdir(parents=True)
    assert read_settings(str(tmp_path)).seeds == (0, 1)


@pytest.mark.parametrize("is_rewritten", [False, True])
def test_runs_on_unknown_clips_are_kept_unless_shards_were_rewritten(tmp_path, is_rewritten):
    arrays = dict(zip("ab", np.random.default_rng(0).normal(size=(2, 40, 3)), strict=True))
    data = gblend.Dataset.from_arrays(arrays, labels=["x", "y"] * 20, out=tmp_path / "data").path
    root, config = write_directory(tmp_path, OF_0_2), resolve_config(features(), data=data, out=str(tmp_path / "final"))
    settings = discard_outdated(root, load_run_data(data, config), config, is_rewritten=is_rewritten)
    assert (tmp_path / "runs/equal-s1").exists() == (1 in settings.seeds) == (not is_rewritten)
    assert settings.short_epochs == settings.optional_audio == is_rewritten
    assert not settings.sparse
