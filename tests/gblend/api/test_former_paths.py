"""Stored work that names a module path of an earlier release: in its settings, or in an import of its custom code."""

import importlib
import json
import re
import shutil
import sys

import pytest

import gblend as gb
import gblend.networks.fusion
from gblend.config.custom_code import import_object
from gblend.methods.baselines import Equal
from gblend.search.search_spaces import weights
from gblend.training.loss import clip_losses
from tests.support.interrupted_runs import StoppedError, after_update
from tests.support.paths import ROOT
from tests.support.tone_videos import SETTINGS
from tests.support.trained_runs import assert_same_parameters

CODE = """
from gblend.fusion import Concat

import gblend as gb


def fusion(dims, config):
    return Concat(dims)


class Loudness(gb.Extractor):
    reads = "logmel"

    def __call__(self, clip):
        return clip.logmel.mean(axis=0)[: Concat([1, 2]).output_dim]
"""


@pytest.fixture
def project(tmp_path, monkeypatch):
    """A directory of modules, which are forgotten after the test."""
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.chdir(tmp_path)
    yield tmp_path
    forget_modules()


def forget_modules():
    for name in ("former_lab", "former_paths", "gblend.fusion", "jobs", "jobs.spaces"):
        sys.modules.pop(name, None)
    importlib.invalidate_caches()


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("gblend.loss:clip_losses", clip_losses),
        ("gblend.config.methods:Equal", Equal),
        ("gblend.config.methods.baselines:Equal", Equal),
        ("jobs.spaces:weights", weights),
    ],
)
def test_a_setting_finds_built_in_code_by_its_former_path(name, expected, project):
    assert import_object("setting", name) is expected


def test_a_users_module_at_such_a_path_comes_first_also_if_it_is_broken(project):
    (project / "jobs").mkdir()
    (project / "jobs/__init__.py").touch()
    (project / "jobs/spaces.py").write_text("import missing_library")
    forget_modules()
    with pytest.raises(gb.InputError, match="missing_library"):
        import_object("space", "jobs.spaces:weights")


@pytest.mark.parametrize(
    ("statement", "named"),
    [
        ("import gblend.loop", "gblend.loop"),
        ("from gblend import Position", "gblend"),
        ("import jobs.recipes", "jobs"),
        ("import missing_library", ""),
    ],
)
def test_a_failed_import_of_a_former_path_points_to_upgrading(statement, named, project):
    (project / "former_lab.py").write_text(statement)
    with pytest.raises(gb.InputError) as error:
        import_object("method", "former_lab:Mine")
    assert (f"imports {named}" in str(error.value) and "Upgrading" in str(error.value)) == bool(named)
    assert ("current directory" in str(error.value)) == (not named.startswith("gblend"))


@pytest.mark.slow
@pytest.mark.in_process
def test_the_step_of_upgrading_keeps_a_stopped_run_and_an_extractor(project, tone_data, tone_videos):
    data = gb.Dataset(shutil.copytree(tone_data, project / "data"))
    config = gb.recipes.small_cpu().with_settings(
        SETTINGS | {"modalities": ["rgb", "loudness"], "model.fusion": "former_lab:fusion", "epochs": 3}
    )

    def embed():
        return data.embed("former_lab:Loudness", name="loudness")

    def fit(out):
        return gb.fit(data, config, method="equal", out=out, compute=gb.ComputeConfig(checkpoint_every=1))

    def stop(_optimizer):
        raise StoppedError

    (project / "former_lab.py").write_text(CODE)
    sys.modules["gblend.fusion"] = gblend.networks.fusion  # As up to 0.14.0.
    embed()
    fit("whole")
    with after_update(3, stop)[0], pytest.raises(StoppedError):
        fit("stopped")
    shards = {path: path.stat().st_mtime_ns for path in project.glob("data/**/loudness*.arrow")}

    forget_modules()
    with pytest.raises(gb.InputError, match=r"gblend\.fusion .* Upgrading"):
        fit("stopped")

    (step,) = re.findall(r"```python\n(.*?)```", (ROOT / "docs/upgrading.md").read_text(), re.DOTALL)
    (project / "former_paths.py").write_text(step)
    (project / "former_lab.py").write_text(f"import former_paths{CODE}")
    forget_modules()
    embed()
    assert shards
    assert {path: path.stat().st_mtime_ns for path in shards} == shards
    handle, updates = after_update(0, stop)
    with handle:
        resumed = fit("stopped")
    total = json.loads((project / "whole/steps.jsonl").read_text().splitlines()[-1])["step"]
    assert 0 < len(updates) < total
    assert_same_parameters(project / "stopped", project / "whole")
    assert all(each.label for each in resumed.predict(tone_videos / "test"))
