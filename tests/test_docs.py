import importlib
import importlib.util
import json
import re

import numpy as np
import pytest

import gblend as gb
from gblend.api.settings.resolve import resolve_settings
from gblend.demo import keypad_jobs
from gblend.jobs.cli import main
from gblend.ogr import LossPair, blend_weights
from gblend.recipes import small_cpu
from tests.support.commands import assert_taken, commands_in, require_fitting_data
from tests.support.paths import ROOT
from tests.support.tiny_search import write_data

DOCS = ROOT / "docs"

PAGES = (
    "quickstart",
    "command-line",
    "method",
    "manifests",
    "data",
    "serving",
    "events",
    "encoders",
    "clusters",
    "training",
    "models",
    "data-loading",
    "monitoring",
    "resuming",
    "evaluation",
    "parallel",
    "gpus",
    "tuning",
    "tutorial",
    "results",
    "guides/large-datasets",
)
"""Those with commands, except for the pages that tests/test_guides.py runs."""


def make_tables():
    spec = importlib.util.spec_from_file_location("make_tables", DOCS / "make_tables.py")
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def test_the_tables_of_the_data_page_are_what_the_code_says():
    page = (DOCS / "dataset-format.md").read_text()
    assert make_tables().filled(page) == page, "run python docs/make_tables.py"


def test_every_table_is_on_the_page():
    page = (DOCS / "dataset-format.md").read_text()
    assert set(re.findall(r"<!-- table: ([a-z-]+) -->", page)) == set(make_tables().TABLES)


def test_every_name_on_the_method_page_can_be_imported():
    names = set(re.findall(r"`((?:gblend|jobs)(?:\.\w+)+)`", (DOCS / "method.md").read_text()))
    assert len(names) > 30
    for name in names:
        try:
            importlib.import_module(name)
        except ModuleNotFoundError:
            module, _, attribute = name.rpartition(".")
            assert hasattr(importlib.import_module(module), attribute), name


def test_the_method_page_has_every_equation_algorithm_table_and_figure_of_the_paper_once_in_order():
    page = (DOCS / "method.md").read_text()
    rows = re.findall(r"^\| (Eq\. \d|Algorithm \d|Table \d|Fig\. \d)", page, flags=re.MULTILINE)
    for kind, count in (("Eq.", 7), ("Algorithm", 3), ("Table", 8), ("Fig.", 6)):
        numbers = [int(row[-1]) for row in rows if row.startswith(kind)]
        assert list(dict.fromkeys(numbers)) == list(range(1, count + 1))


@pytest.mark.parametrize("page", [ROOT / "README.md", *(DOCS / f"{name}.md" for name in PAGES)], ids=lambda p: p.stem)
def test_every_command_on_a_page_is_one_the_program_takes_on_the_data_it_makes_before(
    page, monkeypatch, capsys, tmp_path
):
    (tmp_path / keypad_jobs.SETTINGS_FILE).write_text(json.dumps(keypad_jobs.SETTINGS))  # As the tutorial's $OUT has.
    text = page.read_text().replace("$OUT", str(tmp_path))
    text = text.replace("$DIR/comparison/runs/naive-s0", "paper-r3d50")  # test_guides.py gives it that run.
    blocks = re.findall(r"```sh\n(.*?)```", text, flags=re.DOTALL)
    taken = assert_taken(commands_in("\n".join(blocks)), monkeypatch, capsys)
    read = require_fitting_data(taken)
    assert read > 0 or not any("rgb" in each for each in taken)


def test_every_flag_on_the_method_page_is_a_setting_of_a_recipe():
    flags = re.findall(r"`--([a-z]+)\.([a-z0-9-]+)", (DOCS / "method.md").read_text())
    assert len(flags) > 20
    for section, name in flags:
        assert hasattr(getattr(small_cpu(), section), name.replace("-", "_")), f"--{section}.{name}"


def test_the_worked_estimate_of_the_concepts_page_is_what_the_code_computes():
    page = (DOCS / "concepts.md").read_text()
    (before,) = re.findall(r"losses are ([\d.]+) before the probes", page)
    rows = re.findall(r"^\| (?:frames|audio|fused) \| (.*) \|$", page, flags=re.MULTILINE)
    train, holdout, *shown = np.array([row.split(" | ") for row in rows], dtype=float).T
    start = LossPair(train=[float(before)] * 3, valid=[float(before)] * 3)
    found = blend_weights(start, LossPair(train=train, valid=holdout))
    computed = [found.generalization, found.overfitting, found.generalization / found.overfitting**2, found.weights]
    np.testing.assert_array_equal(np.round(computed, 2), shown)


@pytest.mark.parametrize(
    ("change", "note"),
    [
        ({}, ""),
        ({"base_recipe": "small_cpu"}, "has base_recipe 'small_cpu'"),
        ({"base_recipe": ""}, "has no base_recipe"),
    ],
)
def test_the_file_of_settings_on_the_training_page_gets_a_note_only_without_its_recipe(tmp_path, lines, change, note):
    section = (DOCS / "training.md").read_text().partition("## Settings in a file")[2]
    settings = json.loads(re.search(r"```json\n(.*?)```", section, flags=re.DOTALL)[1])
    (file := tmp_path / "settings.json").write_text(json.dumps(settings | change))
    data = write_data(tmp_path / "data")
    options = {"data": data, "out": str(tmp_path / "out"), "compute": gb.ComputeConfig(), "checks_inputs": False}
    config = resolve_settings(file, **options).config
    assert (config.epochs, config.optim.learning_rate, config.input.crop_px) == (30, 0.02, 40 if note else 32)
    notes = [line for line in lines if "base_recipe" in line]
    assert [note in line and "paper-r3d50" in line for line in notes] == [True] * bool(note)

    lines.clear()
    file.write_text(json.dumps({**config.to_json(), "data_fingerprint": "of a run"}))
    resolve_settings(file, **options)
    assert not [line for line in lines if "base_recipe" in line]


def test_a_yaml_file_is_refused_as_such(tmp_path, capsys):
    (tmp_path / "settings.yaml").write_text("epochs: 3")
    assert main(["train", f"{tmp_path}/settings.yaml", "--data", "data", "--out", f"{tmp_path}/out"]) != 0
    assert "settings.yaml is YAML, which gblend does not read" in capsys.readouterr().err
