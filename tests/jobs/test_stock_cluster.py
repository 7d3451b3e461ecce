"""The manual's way onto a cluster that has Ray, but no gblend.

By default, the cluster's Python sees the packages of the tests, so pip downloads nothing. For real downloads, set
``GBLEND_STOCK_PYTHON`` to the Python of an environment with only ``ray[default]``.
"""

import hashlib
import json
import os
import re
import runpy
import shlex
import subprocess
import sys
import sysconfig
import time
import tomllib
import venv
from importlib import metadata
from pathlib import Path

import pyarrow.parquet as pq
import pytest
import yaml
from packaging.requirements import Requirement

import gblend as gb
from gblend.config.settings import to_flags
from gblend.schemas import RgbSpec
from gblend.supported import RAY, version_error
from tests.support.job_server import stock_cluster
from tests.support.paths import ROOT
from tests.support.tone_videos import SETTINGS, write_videos
from tests.test_guides import with_flags

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
SETUP = ROOT / "jobs/cluster/environment/setup.py"

SUBMITTED = {"train": f"{shlex.join(to_flags(SETTINGS))} --epochs 6", "predict": "--clips 1"}
"""Their drivers, and the workers of Ray Train and Ray Data, must find gblend. test_demo_ray.py submits all jobs."""


@pytest.fixture
def requirements(monkeypatch):
    """Return a function that returns what the runtime environment would install now."""
    monkeypatch.setitem(sys.modules, "setuptools", type("Setuptools", (), {"setup": staticmethod(dict)}))
    return runpy.run_path(str(SETUP))["requirements"]


def test_the_environment_has_what_gblend_and_rays_libraries_need_but_no_ray(requirements):
    def names(lines, *extras):
        parsed = map(Requirement, lines)
        return {
            each.name
            for each in parsed
            if not each.marker or any(each.marker.evaluate({"extra": extra}) for extra in ("", *extras))
        }

    of_ray = names(metadata.requires("ray"), "data", "train", "tune") - names(metadata.requires("ray"), "default")
    assert names(requirements()) >= of_ray | names(PROJECT["dependencies"]) - {"ray"} | {"s3fs", "mlflow-skinny"}
    assert not names(requirements()) & {"ray", "gblend"}


def test_no_pin_replaces_the_ray_of_a_cluster_if_a_package_of_the_user_needs_ray():
    listed = yaml.safe_load((ROOT / "jobs/cluster/runtime-env.yaml").read_text())["pip"]
    (file,) = re.findall(r"--constraint \S+/(\S+)", " ".join(listed))
    pins = {Requirement(line).name for line in re.findall(r"^\w[^#\n]*", (ROOT / file).read_text(), flags=re.MULTILINE)}
    assert "torch" in pins
    assert "ray" not in pins


def test_ray_builds_a_new_environment_when_the_pins_or_the_dependencies_change(requirements):
    checksum = hashlib.sha256(repr(((ROOT / "constraints.txt").read_text(), requirements())).encode()).hexdigest()[:8]
    listed = yaml.safe_load((ROOT / "jobs/cluster/runtime-env.yaml").read_text())["pip"]
    assert listed[0].endswith(f"# {checksum}"), f"write {checksum} into jobs/cluster/runtime-env.yaml"


@pytest.mark.parametrize(
    ("python", "ray", "has_packages", "error"),
    [
        ((3, 11), "2.60.0", False, ""),
        ((3, 14), "2.61.1rc0", False, ""),
        ((3, 15), "2.60.0", True, ""),
        ((3, 15), "2.60.0", False, "the cluster has Python 3.15, and gblend needs 3.11 to 3.14"),
        ((3, 10), "2.60.0", True, "the cluster has Python 3.10, and gblend needs 3.11 to 3.14"),
        ((3, 12), "2.9.3", True, "the cluster has Ray 2.9.3, and gblend needs 2.55 or newer"),
        ((3, 12), "2.54.1", True, "the cluster has Ray 2.54.1, and gblend needs 2.55 or newer"),
        ((3, 12), "2.55.0", False, ""),
        ((3, 12), "2.100.0", False, ""),
        ((3, 12), "3.0.0.dev0", False, ""),
    ],
)
def test_versions_are_judged(python, ray, has_packages, error):
    assert version_error(python, ray, has_packages=has_packages).partition(";")[0] == error


def test_the_supported_rays_are_those_that_pip_accepts():
    (wanted,) = (each for each in map(Requirement, PROJECT["dependencies"]) if each.name == "ray")
    accepted = [minor for minor in range(200) if f"2.{minor}.0" in wanted.specifier]
    assert accepted == list(range(RAY[0][1], 200))
    assert "3.0.0" in wanted.specifier


def test_a_cluster_with_another_ray_installs_nothing_and_its_job_ends_with_one_line(
    requirements, tmp_path, monkeypatch
):
    venv.create(tmp_path, symlinks=True)
    (installed := next(tmp_path.glob("lib/*/site-packages")) / "ray-2.49.1.dist-info").mkdir()
    (installed / "METADATA").write_text("Name: ray\nVersion: 2.49.1\n")
    monkeypatch.setattr(sys, "executable", str(tmp_path / "bin/python"))
    assert requirements() == []
    line, submitted = [sys.executable, "-m", "gblend", "train"], {"RAY_JOB_CONFIG_JSON_ENV_VAR": "{}"}
    ended = subprocess.run(line, cwd=ROOT, env=submitted, capture_output=True, text=True, check=False)
    assert ended.returncode == 1
    assert re.fullmatch(r"error: the cluster has Ray 2\.49\.1, and gblend needs .*\n", ended.stderr)


def stock_python(folder: Path) -> tuple[Path, dict[str, str]]:
    """Return the Python of the cluster, and the variables for its pip."""
    if python := os.environ.get("GBLEND_STOCK_PYTHON"):
        return Path(python), {}
    # Ray copies this environment, so it only points to the packages. It does not follow the pointer to gblend there.
    venv.create(folder, symlinks=True)
    (next(folder.glob("lib/*/site-packages")) / "tests.pth").write_text(sysconfig.get_path("purelib"))
    return folder / "bin/python", {"PIP_NO_INDEX": "1", "PIP_NO_BUILD_ISOLATION": "0"}  # For pip, 0 turns it off.


@pytest.mark.release
@pytest.mark.timeout(2400)
def test_the_commands_of_the_manual_lead_from_videos_to_right_predictions(tmp_path):
    python, variables = stock_python(tmp_path / "environment")
    assert subprocess.run([python, "-I", "-c", "import gblend"], capture_output=True, check=False).returncode == 1
    clips = gb.Manifest.from_folder(write_videos(tmp_path / "videos"))
    gb.preprocess(clips, out=tmp_path / "data", modalities=["rgb", "logmel"], rgb=RgbSpec(short_side_px=16))
    section = (ROOT / "docs/clusters.md").read_text().split("## A cluster that has only Ray")[1].split("\n## ")[0]
    lines = re.findall(r"^ray job submit (.*)", section.replace("\\\n", " "), flags=re.MULTILINE)
    commands = [shlex.split(line.replace("/shared", str(tmp_path))) for line in lines]
    by_job = {words[words.index("gblend") + 1]: words for words in commands}
    assert [*by_job] == ["preprocess", "train", "tune", "predict"]
    assert len({tuple(words[: words.index("gblend")]) for words in commands}) == 1
    with stock_cluster(python, variables) as cluster:
        for job, flags in SUBMITTED.items():
            started_s = time.monotonic()
            ended = cluster.as_typed(*with_flags(by_job[job], flags))
            print(f"{job} has taken {time.monotonic() - started_s:.0f} s:\n{ended.stdout}")
            assert ended.returncode == 0, ended.stderr
    assert json.loads((tmp_path / "run/result.json").read_text())["workers"] == 2
    rows = pq.read_table(tmp_path / "predictions.parquet").to_pylist()
    assert [row["label"] for row in rows] == [Path(row["file"]).parent.name for row in rows]
    assert len(rows) == 4
