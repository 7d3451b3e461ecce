"""The pooling of ``paper-r3d50`` has no parameters, so work from before it must keep its network by other means."""

import json
import shutil

import pytest
import torch

import gblend as gb
from gblend.api.settings.resolve import resolve_settings
from gblend.recipes import ChangedRecipe, paper_r3d50
from gblend.report.commands import changed_flags
from gblend.runs.finished_runs import read_run
from gblend.schemas import FeatureSpec, RgbSpec
from tests.support.shards import gradient_clip, write_dataset

pytestmark = pytest.mark.in_process

POOLING = "model.visual_pooling"
NARROW = {
    "epochs": 1,
    "batch_size": 4,
    "input.frames": 2,
    "input.crop_px": 16,
    "input.scale_px": 16,
    "input.jitter_px": (),
    "model.visual_depth": None,
    "model.visual_width": 4,
    "optim.warmup_epochs": 0.0,
    "optim.milestones": (),
    "optim.schedule": "cosine",
    "modalities": ("rgb",),
}


def recipe(**changes):
    return ChangedRecipe(recipe=paper_r3d50(), changes=NARROW | changes)


@pytest.fixture(scope="module")
def work(tmp_path_factory):
    """A dataset, a pooled run, and a run as release 0.6.0 stored it."""
    root = tmp_path_factory.mktemp("pooling")
    clips = {
        split: [gradient_clip(f"{split}{at}", seed=at, label=at % 3) for at in range(24)] for split in ("train", "test")
    }
    write_dataset(root / "data", clips, spec=FeatureSpec(rgb=RgbSpec(fps=20.0)))
    gb.fit(root / "data", recipe(), method="uni:rgb", out=root / "new")
    gb.fit(root / "data", recipe(**{POOLING: "auto"}), method="uni:rgb", out=root / "old")
    stored = json.loads((root / "old/config.json").read_text()) | {"settings_version": 4}
    del stored["model"]["visual_pooling"]
    (root / "old/config.json").write_text(json.dumps(stored))
    return root


def pooling(work, out="unused", schedule=None, **changes):
    paths = {"data": f"{work}/data", "out": f"{work}/{out}"}
    return resolve_settings(
        recipe(**changes), **paths, compute=gb.ComputeConfig(), schedule=schedule
    ).config.model.stem_pooling


def test_each_run_loads_into_its_own_network(work):
    for name, expected in (("old", False), ("new", True)):
        modules = gb.load_network(work / name).modules()
        assert any(isinstance(module, torch.nn.MaxPool3d) for module in modules) == expected
    assert {"--model.visual-pooling", "auto"} <= {*changed_flags(read_run(f"{work}/old").config)}


def test_begun_work_keeps_its_network_and_refuses_another(work):
    assert (pooling(work), pooling(work, "old")) == ("max", "none")
    changed_ns = (work / "old/checkpoint.pt").stat().st_mtime_ns
    gb.fit(work / "data", recipe(), method="uni:rgb", out=work / "old")
    assert (work / "old/checkpoint.pt").stat().st_mtime_ns == changed_ns
    with pytest.raises(gb.InputError, match=r"model\.visual_pooling: auto there, max now"):
        gb.fit(work / "data", recipe(**{POOLING: "max"}), method="uni:rgb", out=work / "old")


def test_a_begun_search_keeps_its_network(work):
    (work / "search").mkdir()
    (work / "search/search.json").write_text(json.dumps({"name": "paper-r3d50", "settings_version": 4}))
    assert pooling(work, "search") == "none"


@pytest.mark.parametrize(
    ("version", "name", "expected"), [(4, "paper-r3d50", "none"), (4, "exp1", "none"), (5, "paper-r3d50", "max")]
)
def test_a_schedule_trains_the_network_that_was_tuned(work, tmp_path, version, name, expected):
    stored = {"format": 1, "settings_version": version, "method": "online", "settings": {}, "about": {"recipe": name}}
    (tmp_path / "best.json").write_text(json.dumps(stored))
    assert pooling(work, schedule=tmp_path / "best.json") == expected


@pytest.mark.parametrize("setting", ["init", "model.visual_weights"])
def test_weights_of_a_run_bring_their_pooling_or_the_log_names_the_difference(work, tmp_path, lines, setting):
    assert [pooling(work, **{setting: f"{work}/{run}"}) for run in ("old", "new")] == ["none", "max"]
    gb.fit(work / "data", recipe(**{setting: f"{work}/old", POOLING: "max"}), method="uni:rgb", out=tmp_path)
    (line,) = (line for line in lines if "visual-pooling" in line and "max" in line)
    assert "none" in line


def test_weights_without_their_run_get_no_pooling_and_a_note(work, tmp_path, lines):
    assert pooling(work, **{"model.visual_weights": f"{work}/new/checkpoint.pt"}) == "max"
    assert lines == []
    weights = {"model.visual_weights": str(shutil.copy(work / "old/checkpoint.pt", tmp_path))}
    assert (pooling(work, **weights), pooling(work, **weights, **{POOLING: "max"})) == ("none", "max")
    (note,) = lines
    assert note.endswith("add --model.visual-pooling max")
