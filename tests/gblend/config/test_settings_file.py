"""Mistakes in a file of settings that a user has written."""

import numpy as np
import pytest

import gblend as gb
from gblend.jobs.cli import main
from gblend.recipes import load_recipe


@pytest.mark.parametrize("name", ["settings.json", "config.json"])
@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b'{\n  "epochs": 1,\n}', r"at line [23], column .* no comma after the last entry"),
        (b'{\n  // short\n  "epochs": 1\n}', r"at line 2, column 3 .* no comments"),
        (b"", "at line 1, column 1"),
        (b"[1]", "write the settings as an object"),
        ('{"name": "é"}'.encode("latin-1"), "save it as UTF-8"),
    ],
)
def test_the_error_has_the_place_of_the_mistake_and_advises_no_deletion(name, content, message, tmp_path):
    (tmp_path / name).write_bytes(content)
    with pytest.raises(gb.InputError, match=message) as caught:
        load_recipe(tmp_path / name)
    assert "delete" not in str(caught.value).replace(str(tmp_path), "")


@pytest.mark.parametrize("recipe", ["", "config.json"])
def test_the_damaged_file_of_a_run_keeps_its_advice(recipe, tmp_path):
    (tmp_path / "config.json").write_text('{"epochs": ')
    (tmp_path / "history.jsonl").touch()
    with pytest.raises(gb.InputError, match=r"is damaged: .* restore it"):
        load_recipe(tmp_path / recipe)


@pytest.mark.in_process
def test_the_last_of_two_equal_keys_counts_and_a_warning_names_it(tmp_path, capsys):
    labels = np.arange(24) % 2
    splits = np.repeat(["train", "val"], 12)
    gb.Dataset.from_arrays({"a": np.eye(2)[labels]}, labels, splits=splits, out=tmp_path / "data")
    (tmp_path / "settings.json").write_text(
        """{"base_recipe": "features", "name": "mine", "optim": {"learning_rate": 0.5}, "epochs": 1,
        "min_epoch_steps": 0, "optim": {"name": "adamw", "weight_decay": 0.1, "weight_decay": 0.2}}"""
    )
    assert main(f"train {tmp_path}/settings.json --data {tmp_path}/data --out {tmp_path}/run".split()) == 0
    lines = capsys.readouterr().err.splitlines()
    assert [line.split("'")[1] for line in lines if "more than once" in line] == ["optim", "optim.weight_decay"]
    optim = load_recipe(tmp_path / "run").optim
    assert (optim.learning_rate, optim.weight_decay) == (gb.recipes.features().optim.learning_rate, 0.2)
