"""gblend installed from its wheel, beside a `schemas/`, a `jobs/` and a `pipelines/` of the user's own.

Neither hides the other. `test_submit` has the same with a checkout on a cluster.
"""

import os
import shutil
import subprocess
import sys
import sysconfig
import venv
from pathlib import Path

import pytest

from gblend.runs.finished_runs import read_run
from tests.support.own_folders import LOSS, write_folders
from tests.support.paths import ROOT
from tests.support.tiny_search import write_data

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def packages(tmp_path_factory) -> Path:
    """The directory of packages of a Python in which gblend is installed, and all else comes from this one."""
    source, wheels = tmp_path_factory.mktemp("source"), tmp_path_factory.mktemp("wheels")
    for name in ("gblend", "jobs", "pipelines", "schemas"):
        shutil.copytree(ROOT / name, source / name, symlinks=True, ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("jobs", "pipelines", "schemas"):  # As Git writes links on Windows, and as a ZIP archive is unpacked.
        (source / "gblend" / name).unlink()
        (source / "gblend" / name).write_text(f"../{name}")
    for name in ("pyproject.toml", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, source)
    pip = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check"]
    subprocess.run([*pip, "wheel", "--no-deps", "--no-build-isolation", "--wheel-dir", wheels, source], check=True)
    environment = tmp_path_factory.mktemp("environment")
    venv.create(environment, symlinks=True)
    packages = next(environment.glob("lib/python*/site-packages"))
    (packages / "others.pth").write_text(sysconfig.get_path("purelib"))
    subprocess.run([*pip, "install", "--no-deps", "--target", packages, *wheels.glob("*.whl")], check=True)
    return packages


def run(packages: Path, *arguments: str, cwd: Path) -> str:
    """Run that Python in a directory, and return what it prints."""
    environment = {name: value for name, value in os.environ.items() if name not in ("PYTHONPATH", "RAY_ADDRESS")}
    python = str(packages.parents[2] / "bin" / "python")
    ended = subprocess.run([python, *arguments], cwd=cwd, env=environment, capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended.stdout


def test_the_wheel_has_every_module_and_template(packages):
    def files(root: Path) -> set[str]:
        """Return the files below a directory. Three folders of the checkout are links."""
        found = [Path(folder, name) for folder, _, names in os.walk(root, followlinks=True) for name in names]
        return {str(path.relative_to(root)) for path in found if path.suffix in (".py", ".pyi", ".jinja")}

    expected = files(ROOT / "gblend") - {"jobs/cluster/environment/setup.py"}  # It runs in a clone.
    assert files(packages / "gblend") == expected


@pytest.mark.release
def test_training_works_beside_them(packages, tmp_path):
    write_folders(tmp_path)
    line = f"train small-cpu --data {write_data(tmp_path / 'data')} --out {tmp_path}/run --method naive --epochs 1"
    line += f" --modalities rgb logmel --input.frames 2 --input.crop-px 8 --input.scale-px 8 {LOSS}"
    run(packages, "-m", "gblend", *line.split(), cwd=tmp_path)
    assert read_run(str(tmp_path / "run")).result.epochs == 1


def test_the_wheel_has_one_package_whose_import_adds_no_finder(packages, tmp_path):
    assert next(packages.glob("gblend-*.dist-info/top_level.txt")).read_text().split() == ["gblend"]
    program = "import sys; before = [*sys.meta_path]; import gblend; print(sys.meta_path == before)"
    assert run(packages, "-c", program, cwd=tmp_path) == "True\n"
