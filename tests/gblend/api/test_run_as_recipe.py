"""A run directory, or its config.json, is a recipe."""

import json
import tarfile
from pathlib import Path

import pytest

import gblend as gb
from gblend.jobs.cli import main
from tests.support.feature_tables import CLASSES, SPLITS, noisy_vectors
from tests.support.paths import ROOT

pytestmark = pytest.mark.in_process

FLAGS = ["--data", "data", "--in-process"]


@pytest.fixture
def run(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    gb.Dataset.from_arrays({n: noisy_vectors(8, seed=ord(n)) for n in "ab"}, CLASSES, splits=SPLITS, out="data")
    settings = {"epochs": 2, "min_epoch_steps": 5, "model.tensor_width": 8, "model.fused_dropout": 0.125}
    return gb.fit("data", gb.recipes.features().with_settings(settings), method="naive", seed=3, out="run")


def read(directory):
    return json.loads(Path(f"{directory}/config.json").read_text())


def test_a_run_is_repeated_to_the_bit(run):
    features = gb.recipes.features()  # The source must not replace a stored value that equals the built-in one.
    changes = {"epochs": 1, "min_epoch_steps": 5, "model.fused_dropout": features.model.fused_dropout}
    tuned = gb.fit("data", gb.recipes.ChangedRecipe(recipe=features, changes=changes), init=run, out="tuned")
    assert main(["train", "run/config.json", "--out", "by-file", *FLAGS]) == 0
    assert main(["train", "run", "--out", "by-directory", *FLAGS]) == 0
    gb.fit("data", tuned, out="in-python")
    for again, first in (("by-file", "run"), ("by-directory", "run"), ("in-python", "tuned")):
        assert read(again) == read(first)
        assert Path(again, "checkpoint.pt").read_bytes() == Path(first, "checkpoint.pt").read_bytes()


def test_flags_override_an_edited_copy(run):
    edited = {name: value for name, value in read("run").items() if name != "optim"} | {"epochs": 1}
    Path("own.json").write_text(json.dumps(edited | {"method": "naive(epochs=3)"}))
    assert main(["train", "own.json", "--out", "own", "--epochs", "2", *FLAGS]) == 0
    assert read("own")["epochs"] == 2
    Path("copy.json").write_text(json.dumps(edited))
    flags = ["--seed", "0", "--method", "equal", "--model.tensor-width", "4"]
    assert main(["train", "copy.json", "--out", "other", *flags, *FLAGS]) == 0
    other = read("other")
    assert (other["epochs"], other["seed"], other["method"], other["model"]["tensor_width"]) == (1, 0, "equal", 4)
    assert other["optim"] == read("run")["optim"]
    assert main(["compare", "run", "--out", "comparison", "--methods", "equal", "--seeds", "1", *FLAGS]) == 0
    assert read("comparison/runs/equal-s1")["epochs"] == 2


@pytest.mark.parametrize(
    ("edit", "named"),
    [
        ({"epochs": -1}, "epochs"),
        ({"epochs": "many"}, "many"),
        ({"epoks": 3}, "epoks"),
        ({"optim": {"name": "adamm"}}, "adamm"),
        ({"optim": 3}, "optim"),
        ({"blend": 3}, "blend"),
        ({"seed": 1.5}, "seed"),
        ({"settings_version": 99}, "upgrade gblend"),
    ],
)
def test_a_wrong_edit_gets_one_line(tmp_path, capsys, edit, named):
    (file := tmp_path / "copy.json").write_text(json.dumps(gb.recipes.features().to_json() | edit))
    assert main(["train", str(file), "--out", str(tmp_path / "run"), *FLAGS]) == 1
    (line,) = capsys.readouterr().err.splitlines()
    assert line.startswith(f"error: {file}: ")
    assert named in line


@pytest.mark.parametrize("archive", sorted((ROOT / "tests/releases").glob("*.tar.xz")), ids=lambda path: path.name)
def test_the_settings_of_every_release_are_a_recipe(archive, tmp_path):
    with tarfile.open(archive) as stored:
        files = [stored.extractfile(each).read() for each in stored if each.name.endswith("/config.json")]
    runs = [each for each in map(json.loads, files) if "method" in each]
    assert runs
    for settings in runs:
        (file := tmp_path / "config.json").write_text(json.dumps(settings))
        assert gb.recipes.load_recipe(file).epochs == settings["epochs"]
