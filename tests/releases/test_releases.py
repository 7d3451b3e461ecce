"""Programs for the newest release keep working, and what any release stored opens. See `add_release.py`."""

import functools
import json
import shutil
from pathlib import Path

import numpy as np
import pyarrow as pa
import pytest
from torch.optim.optimizer import register_optimizer_step_post_hook

import gblend as gb
from gblend.jobs.cli import main
from tests.releases import interface
from tests.releases.archives import HERE, archived_releases, move_to_older, separate_archives, unpack_release
from tests.releases.previous_tests import only_documented
from tests.support.interrupted_runs import files_below
from tests.support.paths import ROOT

FORMATS = {
    "dbc30e1": 3,
    "e8f47f1": 4,
    "dc86350": 5,
    "4c9789b": 6,
    "867e47f": 5,
    "e15f595": 7,
    "9f80c55": 8,
    "33c0269": 9,
    "1108393": 10,
    "36f1e7f": 10,
    "a781359": 10,
    "a61dabe": 10,
    "62b0e23": 10,
    "ebf606a": 10,
    "5c4a36a": 10,
    "058d73c": 10,
    "f7d4264": 10,
}
OLDEST, *BETWEEN, NEWEST = FORMATS
CHANGED_DEFAULTS = json.loads((ROOT / "tests/changed_defaults.json").read_text())

REMOVED_FLAGS = set()
REMOVED_NAMES = {"gblend.embedding.column.kept_columns"}
"""What the newest release documents, and the changelog has an upgrade step for. Each release empties both."""

flags_today = functools.cache(interface.flags)


def read(path):
    return json.loads(Path(path).read_text())


@pytest.fixture(params=[OLDEST, *(pytest.param(commit, marks=pytest.mark.release) for commit in BETWEEN), NEWEST])
def release(request, tmp_path, monkeypatch):
    """Unpack the files of a release into the current directory, and return its description."""
    unpack_release(request.param, tmp_path)
    monkeypatch.chdir(tmp_path)
    assert read("data/dataset.json")["format_version"] == FORMATS[request.param]
    return read("release.json")


@pytest.fixture
def newest(tmp_path):
    """The description of the newest release, whose documented names and flags are promised."""
    unpack_release(NEWEST, tmp_path)
    return read(tmp_path / "release.json")


def is_declared(name, release):
    """A reason that the release gave itself does not cover a later change."""
    return CHANGED_DEFAULTS.get(name) not in (None, release["changed_defaults"].get(name))


def test_every_archive_is_tested_and_all_are_small():
    assert archived_releases() == FORMATS.keys()
    assert [*separate_archives()] == [NEWEST]
    assert sum(path.stat().st_size for path in HERE.rglob("*.tar.xz")) < 5e6


def test_releases_move_into_the_solid_archive_with_every_file_unchanged(tmp_path):
    files = {"release.json": b"{}", f"run/{'long' * 30}.pt": bytes(range(256))}
    commits = ("abc", "abc1", "def")
    for commit in commits:
        (tmp_path / commit / "run").mkdir(parents=True)
        for name, contents in files.items():
            (tmp_path / commit / name).write_bytes(commit.encode() + contents)
        previous = separate_archives(tmp_path)
        shutil.make_archive(str(tmp_path / commit), "xztar", tmp_path / commit)
        move_to_older(previous, tmp_path)
    assert [*separate_archives(tmp_path)] == ["def"]
    for commit in commits:
        unpack_release(commit, tmp_path / "unpacked" / commit, tmp_path)
        unpacked = {name: path.read_bytes() for name, path in files_below(tmp_path / "unpacked" / commit).items()}
        assert unpacked == {name: commit.encode() + contents for name, contents in files.items()}


def test_documented_names_take_the_same_arguments(newest):
    assert len(newest["names"]) > 300
    broken = []
    for path, before in newest["names"].items():
        try:
            now = interface.parameters(interface.resolve(path))
        except (ImportError, AttributeError):
            if path not in REMOVED_NAMES:
                broken.append(f"{path} is gone")
            continue
        if before is None:
            continue
        broken += [f"{path} needs {name}" for name in now.keys() - before if now[name]["default"] == interface.REQUIRED]
        for name, was in before.items():
            if f"{path}.{name}" in REMOVED_NAMES:
                continue
            may_change = name == "format_version" or is_declared(f"{path}.{name}", newest)
            if name not in now or was["position"] not in (None, now[name]["position"]):
                broken.append(f"{path} has lost or moved {name}")
            elif was["default"] not in (interface.REQUIRED, now[name]["default"]) and not may_change:
                broken.append(f"{path} has {name}={now[name]['default']}, and had {was['default']}")
    assert broken == []


def test_flags_remain_with_their_defaults(newest):
    assert len(newest["flags"]["train small-cpu"]) > 80
    broken = []
    for command, before in newest["flags"].items():
        now = flags_today(command)
        broken += [f"{command} needs {flag}" for flag in now.keys() - before if now[flag] == interface.REQUIRED]
        for flag in before.keys() - REMOVED_FLAGS:
            default = before[flag]
            may_change = default == interface.REQUIRED or is_declared(f"gblend {command.split()[0]} {flag}", newest)
            if flag not in now or not (now[flag] == default or may_change):
                broken.append(f"{command} {flag} is {now.get(flag, 'gone')}, and was {default}")
    assert broken == []


@pytest.mark.report
def test_preprocess_keeps_the_dataset_and_train_the_finished_run(release):
    kept = [*Path("data").glob("*/*/*.arrow"), Path("finished/checkpoint.pt")]
    before = [path.stat().st_mtime_ns for path in kept]
    assert main(release["preprocess"].split()) == 0
    assert main([*release["train"].split(), "--out", "finished"]) == 0
    assert [path.stat().st_mtime_ns for path in kept] == before
    assert "<svg" in Path("finished/report.html").read_text()


def test_a_lost_table_of_clips_is_made_again_in_the_oldest_format(tmp_path, monkeypatch):
    unpack_release(OLDEST, tmp_path)
    monkeypatch.chdir(tmp_path)
    file = Path("data/train/00000/clips.arrow")
    expected = pa.ipc.open_file(file.read_bytes()).read_all()
    file.unlink()
    assert main(read("release.json")["preprocess"].split()) == 0
    assert pa.ipc.open_file(file.read_bytes()).read_all().equals(expected)


def test_a_finished_run_repeats_its_losses_and_classifies_videos(release):
    result = read("finished/result.json")
    stored = result["scores"]["test"]
    with gb.load_run("finished") as run:
        run.evaluate("data", views=1, out="scores.json")
        predictions = run.predict("videos/test", data="data")
    now = read("scores.json")["heads"]
    heads = [*read("finished/config.json")["modalities"], "fused"]
    losses = [[scores[head]["loss_nats"] for head in heads] for scores in (now, stored)]
    np.testing.assert_allclose(*losses, atol=1e-3)  # Processors round float32 differently, by about 1e-6 in each layer.
    if result.get("predictions"):
        stack = result["predictions"]["scores"]["test"]["stack"]
        assert read("scores.json")["ways"]["stack"]["loss_nats"] == pytest.approx(stack["loss_nats"], abs=1e-3)
    assert [each.label for each in predictions] == ["high", "high", "low", "low"]


def test_a_stopped_run_trains_only_its_remaining_epochs(release):
    steps = []
    with register_optimizer_step_post_hook(lambda *_: steps.append(1)):
        assert main([*release["train"].split(), "--out", "stopped", "--in-process"]) == 0
    assert 0 < len(steps) <= 6 * 2  # At least 6 of 12 epochs were saved, each of two steps.
    assert len(Path("stopped/history.jsonl").read_text().splitlines()) == 13
    assert gb.load_run("stopped").scores == gb.load_run("finished").scores == {"val": 1.0, "test": 1.0}


def test_of_a_release_only_the_tests_of_documented_names_are_kept():
    source = """
from gblend.api import fit, resolve
LIMIT = resolve()
def data(): return LIMIT
def test_by_fixture(data): fit(data)
def test_by_patch(monkeypatch): monkeypatch.setattr("gblend.api.resolve", None)
def test_kept(): fit("gblend.json")
"""
    assert only_documented(source, {"fit"}) == "from gblend.api import fit\n\ndef test_kept():\n    fit('gblend.json')"


def test_a_finished_run_is_a_source_for_init(release):
    recipe = read("finished/config.json")["name"]
    assert main(f"train {recipe} --data data --init finished --out next --epochs 1 --in-process".split()) == 0
    first, last = (
        json.loads(Path(run, "history.jsonl").read_text().splitlines()[at])
        for run, at in (("next", 0), ("finished", -1))
    )
    assert first["heldout"]["fused"]["loss_nats"] == pytest.approx(last["heldout"]["fused"]["loss_nats"], abs=1e-3)
