"""The name of a configuration is a label, and decides nothing about its training."""

import json

import pytest

import gblend as gb
from gblend.jobs.cli import main
from tests.support.feature_tables import noisy_vectors, write_features
from tests.support.trained_runs import assert_same_parameters

SHORT = {"epochs": 1, "min_epoch_steps": 0}


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    return write_features(
        tmp_path_factory.mktemp("data"), {"a": noisy_vectors(8, seed=0), "b": noisy_vectors(4, seed=1)}
    )


@pytest.mark.in_process
@pytest.mark.parametrize("name", ["exp1", "paper-r3d50"])
def test_a_name_changes_neither_the_method_nor_the_model(data, tmp_path, name):
    train = ["train", "features", "--data", str(data.path), "--epochs", "1", "--min-epoch-steps", "0", "--in-process"]
    assert main([*train, "--out", f"{tmp_path}/plain"]) == 0
    assert main([*train, "--out", f"{tmp_path}/named", "--name", name]) == 0
    run = gb.load_run(tmp_path / "named")
    assert (run.method, run.config.name, run.config.modalities) == ("equal", name, ("a", "b"))
    assert_same_parameters(tmp_path / "plain", tmp_path / "named")
    assert main([*train, "--out", f"{tmp_path}/other", "--base-recipe", "demo"]) == 2


@pytest.mark.in_process
def test_a_renamed_run_of_an_earlier_release_is_kept(data, tmp_path):
    """Its name hid the recipe, so it stored no list of modalities."""
    config = gb.recipes.features().with_settings({**SHORT, "name": "exp1"})
    before = gb.fit(data, config.with_settings({"base_recipe": ""}), method="naive", out=tmp_path)
    stored = json.loads((tmp_path / "config.json").read_text())
    del stored["base_recipe"]
    (tmp_path / "config.json").write_text(json.dumps({**stored, "settings_version": 3}))
    assert gb.fit(data, config, out=tmp_path).to_json() == before.to_json()
