"""A built-in recipe is declared by its entry alone."""

import ast
import json
import shlex
from pathlib import Path

import pytest

import gblend as gb
from gblend.jobs.cli import main
from gblend.recipes import RECIPES
from gblend.recipes.entry import Entry
from gblend.runs.finished_runs import run_names
from tests.support.tone_videos import SETTINGS, write_videos

ROOT = Path(__file__).parents[2]

NAMES_OF_RECIPES = {*RECIPES, *(name.replace("-", "_") for name in RECIPES), "LARGE_DATASET_RECIPES"}


def comparisons_with_names(source: str) -> list[int]:
    """Return the lines that compare something with a recipe's name, or with a field of a call of its function."""

    def is_name(node: ast.AST) -> bool:
        if isinstance(node, ast.Tuple | ast.List | ast.Set | ast.Starred):
            return any(map(is_name, ast.iter_child_nodes(node)))
        if isinstance(node, ast.Attribute) and node.attr in ("name", "base_recipe"):
            return isinstance(node.value, ast.Call) and ast.unparse(node.value.func).split(".")[-1] in NAMES_OF_RECIPES
        if isinstance(node, ast.Constant):
            return node.value in RECIPES
        return isinstance(node, ast.Name) and node.id == "LARGE_DATASET_RECIPES"

    def operands(node: ast.AST) -> list[ast.expr]:
        if isinstance(node, ast.Compare):
            return [node.left, *node.comparators]
        if isinstance(node, ast.Call) and getattr(node.func, "attr", "") in ("startswith", "endswith"):
            return node.args
        return [node.value] if isinstance(node, ast.MatchValue) else []

    return [each.lineno for node in ast.walk(ast.parse(source)) for each in operands(node) if is_name(each)]


@pytest.mark.parametrize(
    "code",
    [
        'config.base_recipe == "features"',
        "config.base_recipe != recipes.epic_csn152().base_recipe",
        'settings["base_recipe"] in ("small-cpu", "demo")',
        "name in (other, *LARGE_DATASET_RECIPES)",
        'match name:\n  case "pretrained": pass',
    ],
)
def test_every_form_of_such_a_comparison_is_found(code):
    assert comparisons_with_names(code)


def test_only_recipes_and_upgrades_compare_the_name_of_a_recipe():
    files = {path.resolve() for folder in ("gblend", "jobs", "pipelines") for path in (ROOT / folder).rglob("*.py")}
    others = [path for path in files if path.parent.name != "recipes" and path.stem not in ("upgrades", "versions")]
    assert len(others) > 400
    texts = {path: path.read_text() for path in others}
    named = {path: text for path, text in texts.items() if any(name in text for name in NAMES_OF_RECIPES)}
    assert [f"{path}:{line}" for path, text in named.items() for line in comparisons_with_names(text)] == []


def made_up():
    own = {"name": "made-up", "base_recipe": "made-up", "modalities": ("rgb", "logmel"), "epochs": 1}
    own |= {"blend.fixed_weights": (0.2, 0.3, 0.5), "blend.holdout_share": 0.3}
    return gb.recipes.small_cpu().with_settings(SETTINGS | own)


@pytest.mark.slow
def test_all_jobs_follow_a_new_entry(tmp_path, monkeypatch, capsys):
    entry = Entry(
        settings=made_up,
        dataset={"rgb.fps": 5.0, "rgb.short_side_px": 20, "logmel.recipe": "vggish-64"},
        method="fixed",
        weighted_tasks=lambda tasks: len(tasks[0].classes) == 2,
    )
    monkeypatch.setitem(RECIPES, "made-up", entry)
    monkeypatch.chdir(tmp_path)
    write_videos(tmp_path / "videos")
    for command in (
        "manifest folder --videos videos --out clips.parquet",
        "preprocess --recipe made-up --manifest clips.parquet --videos videos --out data",
        "train made-up --data data --out run --in-process",
        "compare made-up --data data --out comparison --seeds 0 --in-process",
    ):
        assert main(shlex.split(command)) == 0, capsys.readouterr().err
    stored = json.loads(Path("data/dataset.json").read_text())["features"]
    found = stored["modalities"], stored["rgb"]["fps"], stored["rgb"]["short_side_px"], stored["logmel"]["recipe"]
    assert found == (["rgb", "logmel"], 5.0, 20, "vggish-64")
    weights = {row["head"]: row["weight"] for row in gb.load_run("run").history.to_pylist() if row["weight"]}
    assert weights == pytest.approx({"rgb": 0.2, "logmel": 0.3, "fused": 0.5})
    assert "fixed-s0" in run_names("comparison")

    monkeypatch.setitem(RECIPES, "made-up", Entry(settings=made_up, method="fixed", weighted_tasks=lambda _: False))
    assert main(shlex.split("train made-up --data data --out other --in-process")) == 1
    assert "--blend.fixed-weights" in capsys.readouterr().err
