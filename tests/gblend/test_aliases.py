"""Old module paths and names still work, warn nobody, and never hide a module of the user."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.paths import ROOT

IMPORT_ALL = """
from importlib import import_module

from gblend import aliases

for old_path, new_path in aliases.MODULES.items():
    old, new = import_module(old_path), import_module(new_path)
    for name in getattr(new, "__all__", vars(new)):
        if not name.startswith("__"):
            assert getattr(old, name) is getattr(new, name), (old_path, name)

for new_path, names in aliases.NAMES.items():
    paths = [old_path for old_path, target in aliases.MODULES.items() if target == new_path]
    for path in paths or [new_path]:
        old, new = import_module(path), import_module(new_path)
        for old_name, new_name in names.items():
            module, _, name = new_name.rpartition(".")
            assert getattr(old, old_name) is getattr(import_module(module) if module else new, name), (path, old_name)
"""

DOCUMENTED_IN_0_1_0 = """
from gblend.inputs import Window, choose_window, sound_mask
from gblend.metrics import score_multi_label
from gblend.search.trial_config import TrialConfig
from jobs.spaces import SPACES, Candidate, Draw
import gblend.metrics, jobs.spaces

assert Candidate is TrialConfig
"""


def run_python(program: str, *paths: Path, options: tuple[str, ...] = ()) -> str:
    """Run a program in a new process that looks for modules in these directories first, and return its output."""
    ended = subprocess.run(
        [sys.executable, *options, "-c", program],
        cwd=paths[0],
        env={**os.environ, "PYTHONPATH": os.pathsep.join(map(str, paths))},
        capture_output=True,
        text=True,
        check=False,
    )
    assert ended.returncode == 0, ended.stderr
    return ended.stdout.strip()


@pytest.mark.slow
def test_every_old_path_and_name_gives_the_same_objects_as_the_new_one_without_a_warning():
    """Names that the manual of 0.1.0 mentions come first, in a process that has imported nothing yet."""
    run_python(DOCUMENTED_IN_0_1_0 + IMPORT_ALL, ROOT, options=("-W", "error"))


@pytest.mark.parametrize("init", ["with", "without"])
@pytest.mark.parametrize("before", ["import gblend", "import gblend.jobs", "pass"])
def test_a_users_own_folder_jobs_is_left_alone(tmp_path, init, before):
    """Without ``__init__.py``, Python itself would prefer the package ``jobs`` of gblend."""
    (tmp_path / "jobs").mkdir()
    (tmp_path / "jobs" / "train.py").write_text("owner = 'user'\n")
    if init == "with":
        (tmp_path / "jobs" / "__init__.py").touch()
    assert run_python(f"{before}; import jobs.train; print(jobs.train.owner)", tmp_path, ROOT) == "user"


def test_old_names_work_beside_a_folder_that_has_no_such_module(tmp_path):
    (tmp_path / "jobs").mkdir()
    program = "import gblend.recipes, jobs.recipes; print(jobs.recipes.RECIPES is gblend.recipes.RECIPES)"
    assert run_python(program, tmp_path, ROOT) == "True"
