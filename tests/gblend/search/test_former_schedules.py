"""A schedule trains the model that was tuned, whichever release wrote it."""

import json
import shutil

import pytest

import gblend as gb
from gblend.config.settings import flatten_settings
from gblend.search.trial_config import read_schedule, write_schedule
from tests.support.paths import SHARED

TUNED = {"format": 1, "method": "tracked", "settings": {"optim.weight_decay": 0.5}}


def schedule_in(folder, *, about, search=None):
    (folder / "best.json").write_text(json.dumps({**TUNED, "about": about}))
    if search is not None:
        (folder / "search.json").write_text(json.dumps(search))
    return read_schedule(str(folder / "best.json"))


def test_the_schedule_of_a_released_search_has_the_settings_of_its_final_runs(tmp_path):
    search = SHARED / "compat" / "stored-e8f47f1" / "search"
    if not search.is_dir():
        pytest.skip(f"no stored search at {search}")
    trained = flatten_settings(json.loads(next(search.glob("final/found-*/tracked-*/config.json")).read_text()))
    shutil.copy(search / "best.json", tmp_path)
    for folder in (search, tmp_path):
        config = flatten_settings(read_schedule(f"{folder}/best.json").config(gb.recipes.features()).to_json())
        flags_of_search = {"epochs", "modalities", "annotations_file", "model.fused_hidden"}
        assert {name for name in config.keys() & trained.keys() if config[name] != trained[name]} <= flags_of_search
        assert (config["model.tensor_encoder"], config["model.fused_layers"], config["min_epoch_steps"]) == (
            "conv",
            2,
            0,
        )


def test_a_schedule_of_0_2_0_keeps_its_recipe(tmp_path):
    search = {"model.tensor_encoder": "mlp", "blend.holdout_max_clips": 20000}
    assert schedule_in(tmp_path, about={"recipe": "features"}, search=search).settings == TUNED["settings"]


def test_a_schedule_that_does_not_tell_its_release_warns(tmp_path, caplog):
    assert schedule_in(tmp_path, about={"recipe": "features"}).settings["model.tensor_encoder"] == "conv"
    assert 'add "settings_version": 2' in caplog.text


def test_a_learning_rate_that_was_tuned_for_the_mean_over_classes_keeps_that_loss(tmp_path):
    about = {"recipe": "small-cpu", "val": {"mAP": 0.3}}
    assert schedule_in(tmp_path, about=about).settings["loss.multi_label"] == "mean"
    write_schedule(f"{tmp_path}/best.json", gb.TrialConfig(method="tracked"), about=about)
    assert read_schedule(f"{tmp_path}/best.json").settings == {}


def test_a_schedule_of_a_later_version_is_refused(tmp_path):
    (tmp_path / "best.json").write_text(json.dumps({**TUNED, "settings_version": 99}))
    with pytest.raises(gb.InputError, match=r"settings_version is 99.*upgrade gblend"):
        read_schedule(f"{tmp_path}/best.json")
