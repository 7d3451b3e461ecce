"""The Makefile chooses a supported Python, and is not misled by the environment or by a copy without links."""

import os
import shlex
import shutil
import subprocess
import sys

import pytest
import yaml

from gblend.supported import PYTHON
from tests.support.paths import ROOT

(_, OLDEST), (_, NEWEST) = PYTHON

OTHER_PYTHON = """#!/bin/sh
'''exec' {executable} -S "$0" "$@"
' '''
import sys
sys.version_info = (3, {minor}, 0)
exec(sys.argv[2]) if sys.argv[1] == "-c" else sys.exit("3.{minor} makes the environment")
"""


def make(folder, pythons, *arguments):
    """Run make with a PATH whose Pythons claim some minor versions. Return its lines on standard error."""
    for name, minor in pythons.items():
        (folder / name).write_text(OTHER_PYTHON.format(executable=shlex.quote(sys.executable), minor=minor))
        (folder / name).chmod(0o755)
    for tool in ("make", "sh", "touch", "echo"):
        (folder / tool).symlink_to(shutil.which(tool))
    command = ["make", *arguments, f"VENV={folder}"]
    ended = subprocess.run(command, cwd=ROOT, env={"PATH": str(folder)}, capture_output=True, text=True, check=False)
    return ended.stderr.splitlines()


@pytest.mark.parametrize(
    ("arguments", "pythons", "chosen"),
    [
        (["install"], {"python3": OLDEST, f"python3.{NEWEST}": NEWEST}, OLDEST),
        (["install"], {"python3": NEWEST}, NEWEST),
        (["install"], {"python3": OLDEST - 1, f"python3.{OLDEST}": OLDEST}, OLDEST),
        (["venv"], {"python3": NEWEST + 1, f"python3.{NEWEST}": NEWEST}, NEWEST),
        (["venv", "PYTHON=mine"], {"python3": OLDEST, "mine": NEWEST}, NEWEST),
        (["upper-bounds"], {"python3": OLDEST, f"python3.{NEWEST}": NEWEST}, NEWEST),
    ],
)
def test_a_supported_python_is_taken_from_the_path(tmp_path, arguments, pythons, chosen):
    assert make(tmp_path, pythons, *arguments)[0] == f"3.{chosen} makes the environment"


@pytest.mark.parametrize(
    ("arguments", "pythons"),
    [
        (["install"], {}),
        (["demo-ray"], {"python3": NEWEST + 1}),
        (["install", "PYTHON=mine"], {"python3": OLDEST, "mine": OLDEST - 1}),
        (["upper-bounds"], {"python3": NEWEST - 1}),
    ],
)
def test_without_one_a_line_tells_how_to_get_it(tmp_path, arguments, pythons):
    line, failure = make(tmp_path, pythons, *arguments)
    assert f"uv python install 3.{NEWEST}" in line
    assert failure.startswith("make: ***")


def test_an_existing_environment_keeps_its_python(tmp_path):
    (tmp_path / "bin").mkdir()
    for program in ("python", "pip"):
        (tmp_path / "bin" / program).symlink_to(shutil.which("true"))
    assert make(tmp_path, {"python3": NEWEST}, "install") == []


def test_the_workflow_tests_the_oldest_and_the_newest_python():
    matrix = yaml.safe_load((ROOT / ".github/workflows/test.yml").read_text())["jobs"]["test"]["strategy"]["matrix"]
    assert matrix["python"] == [f"3.{OLDEST}"]
    assert matrix["include"] == [{"python": f"3.{NEWEST}", "part": "test"}]


def test_the_packages_of_another_environment_are_ignored():
    other = {**os.environ, "PYTHONPATH": "/other", "PYTHONHOME": "/other"}
    command = ["make", "-s", "--no-print-directory", "-f", "Makefile", "-f", "-", "show"]
    shown = subprocess.check_output(command, input="show: ; env", cwd=ROOT, env=other, text=True)
    assert "PATH=" in shown
    assert "=/other" not in shown


@pytest.mark.parametrize(("target", "needs_links"), [("test", True), ("lint", True), ("demo-ray", False)])
def test_links_that_have_become_text_files_are_named_by_the_targets_that_need_them(target, needs_links, tmp_path):
    shutil.copy(ROOT / "Makefile", tmp_path)
    (tmp_path / "gblend").mkdir()
    for name in ("jobs", "pipelines", "schemas"):
        (tmp_path / "gblend" / name).write_text(f"../{name}")
        (tmp_path / name).mkdir()
    for name in ("pyproject.toml", "constraints.txt", "constraints-ray.txt"):
        (tmp_path / name).touch()
    ended = subprocess.run(["make", "--dry-run", target], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert ("symbolic links in gblend/" in ended.stderr) == (ended.returncode != 0) == needs_links
