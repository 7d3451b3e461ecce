"""Only `gblend.methods` knows the names of the methods."""

import ast

from gblend.methods.names import BUILT_IN
from tests.support.paths import ROOT

OTHER_MEANINGS = {
    "gblend/search/tune_space.py": {"linear"},
    "gblend/config/blend_config.py": {"offline", "equal"},  # Values of blend.reuse and blend.encoder_rates.
    "gblend/recipes/paper.py": {"online"},  # A recipe declares its default method, and compares no name.
    "gblend/search/near_recipe.py": {"equal"},
    "gblend/search/recipe_spaces.py": {"equal"},
    "gblend/search/search_spaces.py": {"offline"},
    "gblend/config/train_config.py": {"equal"},  # A value of loss.class_weights.
    "gblend/scoring/compared_by.py": {"equal"},
    "gblend/training/loss.py": {"equal"},
    "gblend/report/confusion_figure.py": {"equal"},  # The aspect ratio.
    "pipelines/sources/crema_d.py": {"ogm-ge"},  # The split of that paper.
    "gblend/embedding/sentence_model.py": {"linear"},  # A layer.
    "gblend/demo/audio_mlp.py": {"linear"},  # The gain of an initialization.
    "gblend/search/sampling.py": {"linear"},  # A scale.
    "jobs/demo.py": {*BUILT_IN, "uni:rgb", "uni:flow", "uni:logmel"},  # It names its methods, as a user would.
    "gblend/demo/keypad_jobs.py": {"uni:rgb", "naive", "equal", "online"},  # Likewise.
    "gblend/demo/check_verdict.py": {"naive", "equal", "online"},  # The fields of its scores.
}


def test_no_other_module_has_the_name_of_a_method():
    found = {}
    for path in (path for folder in ("gblend", "jobs", "pipelines") for path in (ROOT / folder).rglob("*.py")):
        name = path.resolve().relative_to(ROOT.resolve()).as_posix()
        if not name.startswith("gblend/methods/"):
            texts = {node.value for node in ast.walk(ast.parse(path.read_text())) if isinstance(node, ast.Constant)}
            names = {text for text in texts if text in BUILT_IN or str(text).startswith("uni:")}
            found[name] = names - OTHER_MEANINGS.get(name, set())
    assert {name: names for name, names in found.items() if names} == {}
